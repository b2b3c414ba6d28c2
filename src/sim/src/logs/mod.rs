//! Generates the logs of a host's services and pods, in the formats of the real programs.
//!
//! No log is stored. Each read derives the entries from the simulated state, such as the time at which
//! a pod started, and draws no random number. The errors of a fault therefore vanish when it ends.

mod control_plane;
mod node;
mod pod;

use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::cluster::logs::LogSource;

use crate::{
    cluster::SimCluster,
    host::SimHost,
    pool_usage::hash,
    prng::{Prng, mix},
    simulator::SimState,
};

/// How often a recurring message appears at most, as if older entries had been rotated away.
const MAX_REPEATS: usize = 500;

/// One message, without the prefix that the journal or the container runtime adds.
pub struct LogEntry {
    pub at: Timestamp,
    pub text: String,
}

/// Builds the part of one log that lies within a period.
pub struct SimLog<'a> {
    world: &'a SimState,
    host: &'a SimHost,
    /// In Unix seconds.
    period: RangeInclusive<i64>,
    /// When the program started. Earlier events are logged at that time.
    started: Timestamp,
    pid: u32,
    entries: Vec<LogEntry>,
}

impl<'a> SimLog<'a> {
    pub fn new(world: &'a SimState, host: &'a SimHost, period: RangeInclusive<i64>) -> Self {
        let joined = host.disk.kubernetes.as_ref();
        Self {
            world,
            host,
            period,
            started: joined.map_or(host.up_from, |kubeadm| kubeadm.since.max(host.up_from)),
            pid: 1,
            entries: Vec::new(),
        }
    }

    /// Returns the entries of a service or static pod, oldest first. Outside a cluster, only the kernel
    /// has any.
    pub fn of_component(mut self, source: LogSource) -> Vec<LogEntry> {
        self.pid = pid(source);
        match (source, self.cluster()) {
            (LogSource::Kernel, _) => node::kernel(&mut self),
            (LogSource::Kubelet, Some(cluster)) => node::kubelet(&mut self, cluster),
            (LogSource::Containerd, Some(cluster)) => node::containerd(&mut self, cluster),
            (LogSource::Etcd, Some(cluster)) => control_plane::etcd(&mut self, cluster),
            (LogSource::KubeApiserver, Some(cluster)) => {
                control_plane::api_server(&mut self, cluster);
            }
            (LogSource::KubeScheduler, Some(cluster)) => {
                control_plane::scheduler(&mut self, cluster);
            }
            (LogSource::KubeControllerManager, Some(cluster)) => {
                control_plane::controller_manager(&mut self, cluster);
            }
            _ => (),
        }
        self.finish()
    }

    /// Returns the entries of the pod `NAMESPACE/NAME`, or `None` if it has not started on this host.
    pub fn of_pod(mut self, name: &str) -> Option<Vec<LogEntry>> {
        let cluster = self.cluster()?;
        let pod = cluster.pods_on(self.node()).find(|pod| pod.name == name)?;
        if cluster.is_failing(pod) {
            return None;
        }

        self.started = self.started.max(pod.ready_at);
        pod::write(&mut self, cluster, pod);
        Some(self.finish())
    }

    fn finish(mut self) -> Vec<LogEntry> {
        self.entries.sort_by_key(|entry| entry.at);
        self.entries
    }

    fn cluster(&self) -> Option<&'a SimCluster> {
        let kubeadm = self.host.disk.kubernetes.as_ref()?;
        self.world.clusters.get(&kubeadm.cluster)
    }

    fn node(&self) -> &'a str {
        self.host.hardware.name.as_str()
    }

    /// Returns the installed Kubernetes version.
    fn version(&self) -> &'a str {
        self.host.disk.packages.as_deref().unwrap_or_default()
    }

    /// Adds a message, unless it lies outside the period.
    fn write(&mut self, at: Timestamp, text: impl Into<String>) {
        let at = at.max(self.started);
        if self.period.contains(&at.as_second()) {
            self.entries.push(LogEntry {
                at,
                text: text.into(),
            });
        }
    }

    /// Adds a message in klog's format. `severity` is `I`, `W` or `E`, and `caller` is `FILE:LINE`.
    fn klog(&mut self, at: Timestamp, severity: char, caller: &str, message: &str) {
        let time = at.max(self.started).strftime("%m%d %H:%M:%S%.6f");
        self.write(
            at,
            format!("{severity}{time} {:>7} {caller}] {message}", self.pid),
        );
    }

    /// Returns the times of a message that has recurred every `seconds` from `since` on.
    fn every(&self, seconds: i64, since: Timestamp) -> Vec<Timestamp> {
        let since = since.max(self.started);
        let rounds = self.period.start() / seconds..=self.period.end() / seconds;
        rounds
            .rev()
            .take(MAX_REPEATS)
            .filter_map(|round| Timestamp::from_second(round * seconds).ok())
            .map(|at| at + SignedDuration::from_micros(self.number(at, 1_000_000).cast_signed()))
            .filter(|at| since < *at)
            .collect()
    }

    /// Returns a number below `limit` that depends only on the host and `at`.
    fn number(&self, at: Timestamp, limit: u64) -> u64 {
        mix(self.host.hardware.seed ^ at.as_microsecond().cast_unsigned()) % limit
    }
}

/// Returns the process ID under which a component logs. A container's is 1.
pub const fn pid(source: LogSource) -> u32 {
    match source {
        LogSource::Containerd => 655,
        LogSource::Kubelet => 812,
        _ => 1,
    }
}

/// Returns the name of the only container in the pods of the workload `NAMESPACE/NAME`.
pub fn container_name(workload: &str) -> &str {
    workload.rsplit('/').next().unwrap_or(workload)
}

/// Returns a hexadecimal ID that depends only on `name`.
fn hex_id(name: &str, digits: usize) -> String {
    Prng::new(hash(name)).hex(digits)
}
