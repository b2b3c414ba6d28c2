//! Simulated CPU and memory usage for live probes and the demo's history.
//!
//! A worker's usage is proportional to the requests of its pods, by a factor that varies over time.
//! The same pods therefore load a larger pool less.

use std::f64::consts::TAU;

use jiff::Timestamp;
use pooldeck_model::{Role, usage::Ratio};

use crate::{host::SimHost, prng::mix, simulator::SimState};

const HOUR: i32 = 3600;
const DAY: i32 = 24 * HOUR;
/// Hosts share this many curves per workload, which bounds the cost of generating their history.
const VARIANTS: u64 = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Workload {
    Idle,
    Light,
    /// Follows a daily cycle.
    Service,
    /// Comes in bursts. The last one begins shortly before the simulation and does not end.
    Batch,
}

impl Workload {
    /// Returns the percentages of CPU and memory that pods request on a typical worker.
    const fn typical_requests(self) -> (f64, f64) {
        match self {
            Self::Idle | Self::Light => (30.0, 35.0),
            Self::Service => (65.0, 52.0),
            Self::Batch => (85.0, 72.0),
        }
    }
}

/// A host's usage over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadCurve {
    workload: Workload,
    variant: u64,
    /// The percentages of a worker's CPU and memory that its pods request. `None` for a typical load.
    requested: Option<(u8, u8)>,
}

impl LoadCurve {
    /// Returns the curve of a host with the pods that it has now.
    pub fn of(world: &SimState, host: &SimHost) -> Self {
        Self {
            requested: requested_percent(world, host),
            ..Self::typical(host)
        }
    }

    /// Returns the curve of a typical host with the same role and pool.
    pub fn typical(host: &SimHost) -> Self {
        let node = host.disk.kubernetes.as_ref();
        let workload = match node.map(|kubeadm| (kubeadm.role, kubeadm.pool.as_str())) {
            Some((Role::Worker, "web")) => Workload::Service,
            Some((Role::Worker, "batch")) => Workload::Batch,
            None if host.foreign.containers == 0 => Workload::Idle,
            _ => Workload::Light,
        };
        Self {
            workload,
            variant: host.hardware.seed % VARIANTS,
            requested: None,
        }
    }

    /// Returns a plausible fraction of the disk in use.
    pub fn disk(self) -> f64 {
        let typical = match self.workload {
            Workload::Idle => 0.04,
            Workload::Light => 0.2,
            Workload::Service => 0.35,
            Workload::Batch => 0.55,
        };
        typical * (1.0 + 0.2 * noise(self.variant, 0, 1))
    }

    /// Returns the fractions of CPU and memory in use, in a simulation that began at `start`.
    pub fn at(self, at: Timestamp, start: Timestamp) -> (f64, f64) {
        let Some((cpu_percent, memory_percent)) = self.requested else {
            return self.typical_at(at, start);
        };

        let idle = Self {
            workload: Workload::Idle,
            ..self
        };
        let (idle_cpu, idle_memory) = idle.typical_at(at, start);
        let (cpu, memory) = self.per_request(at, start);
        (
            (idle_cpu + cpu * f64::from(cpu_percent) / 100.0).min(1.0),
            (idle_memory + memory * f64::from(memory_percent) / 100.0).min(1.0),
        )
    }

    /// Returns the fractions of their CPU and memory requests that pods use. They can exceed 1.
    pub fn per_request(self, at: Timestamp, start: Timestamp) -> (f64, f64) {
        let (cpu, memory) = self.typical_at(at, start);
        let (cpu_percent, memory_percent) = self.workload.typical_requests();
        (cpu * 100.0 / cpu_percent, memory * 100.0 / memory_percent)
    }

    /// Like [`Self::at`], for a host with typical requests.
    fn typical_at(self, at: Timestamp, start: Timestamp) -> (f64, f64) {
        let elapsed = at.as_second() - start.as_second();

        // All hosts of a workload follow the `shared` noise, and differ by their `own`.
        let shared = |period| noise(self.workload as u64, elapsed, period);
        let own = |period| noise(mix(self.variant + 1), elapsed, period);

        let (cpu, memory) = match self.workload {
            Workload::Idle => (0.012 + 0.006 * own(20), 0.03),
            Workload::Light => {
                let demand = 0.08 * shared(9 * HOUR) + 0.07 * shared(420);
                (0.22 + demand + 0.04 * own(15), 0.3 + demand / 2.0)
            }
            Workload::Service => {
                // Peaks at 14:00 UTC.
                let daily = (TAU * (phase(at.as_second(), DAY) - 14.0 / 24.0)).cos();
                let common = 0.11 * daily + 0.07 * shared(3 * DAY) + 0.12 * shared(330);
                let demand = common + 0.1 * own(5 * DAY);
                (
                    0.5 + demand + 0.03 * shared(70) + 0.05 * own(12),
                    0.42 + demand / 2.5,
                )
            }
            Workload::Batch => {
                let earlier = (0.5 + 2.0 * shared(2 * HOUR) + shared(2 * DAY)).clamp(0.0, 1.0);
                let minutes = at.duration_since(start).as_secs_f64() / 60.0;
                let ramp = |minutes: f64| (minutes / 6.0).clamp(0.0, 1.0);

                // Earlier bursts end 70 minutes before the start. The last begins 28 minutes later.
                let burst = earlier * ramp(-70.0 - minutes) + ramp(minutes + 42.0);
                let cpu = 0.24 + 0.67 * burst + 0.03 * shared(150) + 0.03 * own(12);
                (cpu, 0.3 + 0.42 * burst + 0.04 * own(600))
            }
        };

        (cpu.clamp(0.0, 1.0), memory.clamp(0.0, 1.0))
    }
}

/// Returns the percentages of its CPU and memory that a worker's pods request. `None` for other hosts.
fn requested_percent(world: &SimState, host: &SimHost) -> Option<(u8, u8)> {
    let kubeadm = host.disk.kubernetes.as_ref()?;
    if kubeadm.role != Role::Worker {
        return None;
    }

    let cluster = world.clusters.get(&kubeadm.cluster)?;
    let (mut millicores, mut bytes) = (0, 0);
    for pod in cluster.pods_on(host.hardware.name.as_str()) {
        millicores += pod.millicores;
        bytes += pod.memory.0;
    }

    let capacity = host.hardware.capacity;
    let percent = |used, total| Ratio::new(used, total).map_or(0, Ratio::percent);
    Some((
        percent(millicores, u64::from(capacity.cores) * 1000),
        percent(bytes, capacity.memory.0),
    ))
}

/// Returns `fraction` of `total`.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an approximate value between 0 and `total`"
)]
pub fn share(total: u64, fraction: f64) -> u64 {
    (total as f64 * fraction) as u64
}

/// Value noise in `-1.0..1.0`: a smooth curve through one random value every `period` seconds.
pub(crate) fn noise(seed: u64, seconds: i64, period: i32) -> f64 {
    let index = seconds.div_euclid(period.into());
    let before = noise_point(seed, period, index);
    let after = noise_point(seed, period, index + 1);

    // Smoothstep interpolation.
    let phase = phase(seconds, period);
    let weight = phase * phase * (3.0 - 2.0 * phase);
    before * (1.0 - weight) + after * weight
}

/// Returns the value of [`noise`] at the start of the period with this `index`.
fn noise_point(seed: u64, period: i32, index: i64) -> f64 {
    let curve = mix(seed ^ u64::from(period.unsigned_abs()));
    let [byte, ..] = mix(curve ^ index.cast_unsigned()).to_le_bytes();
    f64::from(byte) / 128.0 - 1.0
}

/// Returns the position within a period, in `0.0..1.0`.
fn phase(seconds: i64, period: i32) -> f64 {
    f64::from(i32::try_from(seconds.rem_euclid(period.into())).unwrap_or(0)) / f64::from(period)
}
