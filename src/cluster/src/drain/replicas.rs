//! How many healthy pods each workload has during a drain, and how many it needs.
//!
//! The drain counts pods itself, because a controller's status lags behind an eviction.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::cluster::scheduling::Workload;

use super::{record::Record, settings::Settings};
use crate::objects::{Job, Pod};

/// How long a pod outside the batch must have been Ready to count. A crashing pod is briefly Ready.
const MIN_READY_TIME: SignedDuration = SignedDuration::from_secs(3);

/// A pod that claims to have become Ready further ahead than this has a node with a wrong clock.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_secs(1);

/// The state of one workload.
#[derive(Debug, Clone, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a workload"
)]
pub struct Replicas {
    /// Its healthy pods, in the batch and elsewhere. A released pod does not count.
    pub healthy: u32,
    /// Those of them on nodes outside the batch.
    pub healthy_elsewhere: u32,
    /// The first node of the batch, by name, that has a healthy pod.
    pub first_node: Option<String>,
    /// Its healthy pods before the first eviction in the batch, or now if there has been none.
    pub before: u32,
    /// `before`, less the predicted losses, and at most what its controller still wants.
    pub needed: u32,
    /// What counts towards `needed`: the healthy pods and, for a Job, those that have succeeded since.
    pub available: u32,

    /// This drain has evicted one of its pods, or tried to.
    pub is_evicted: bool,
    /// An evicted pod is still terminating in the batch.
    pub is_leaving: bool,
    /// A healthy pod in the batch is released, and serves until another is healthy elsewhere.
    pub has_released_pod: bool,
    /// A pod outside the batch is Ready, and counts as healthy in a few seconds.
    pub has_new_ready_pod: bool,
    /// The scheduler finds no node for one of its pods.
    pub has_unschedulable_pod: bool,
    /// Its replacement may depend on the rest of the drain, which therefore no longer waits for it.
    pub is_abandoned: bool,
    /// It no longer waits for its turn after another node of the batch.
    pub is_unordered: bool,
}

impl Replicas {
    pub const fn is_short(&self) -> bool {
        self.available < self.needed
    }
}

/// The state of the workloads that a drain affects, by [`Pod::replaced_by`]. It is empty if the drain
/// is not paced.
#[derive(Debug, Default)]
pub struct Workloads {
    all: BTreeMap<Workload, Replicas>,
    unknown: Replicas,
}

impl Workloads {
    /// Counts `pods`, and compares them with this drain's `record` and those of its `peers`.
    pub fn count(
        pods: &[Pod],
        jobs: &BTreeMap<Workload, Job>,
        record: &Record,
        peers: &[Record],
        settings: &Settings<'_>,
        now: Timestamp,
    ) -> Self {
        let mut all = BTreeMap::<Workload, Replicas>::new();
        for workload in record.evicted.keys() {
            all.entry(workload.clone()).or_default().is_evicted = true;
        }
        for pod in pods {
            add_pod(
                all.entry(pod.replaced_by()).or_default(),
                pod,
                settings,
                now,
            );
        }

        for (workload, replicas) in &mut all {
            let recorded = peers
                .iter()
                .chain([record])
                .filter_map(|drain| drain.evicted.get(workload));
            replicas.before = recorded
                .map(|baseline| baseline.healthy)
                .max()
                .unwrap_or(replicas.healthy.max(replicas.has_released_pod.into()));
            replicas.is_abandoned = record.abandoned.contains(workload);
            replicas.is_unordered = record.unordered.contains(workload);

            if workload.is_job() {
                let progress = jobs
                    .get(workload)
                    .and_then(|job| record.job_progress(job, replicas.healthy));
                let progress = progress.unwrap_or_default();
                (replicas.needed, replicas.available) = (progress.wanted, progress.available);
            } else {
                let wanted = record.wanted.get(workload).copied().unwrap_or(u32::MAX);
                let expected = replicas.before.min(wanted);
                replicas.needed = expected.saturating_sub(settings.predicted_losses(workload));
                replicas.available = replicas.healthy;
            }

            if settings.has_given_up(workload) {
                replicas.needed = 0;
            }
        }

        Self {
            all,
            unknown: Replicas::default(),
        }
    }

    /// Returns a workload's state. One that is unknown needs no pods.
    pub fn get(&self, workload: &Workload) -> &Replicas {
        self.all.get(workload).unwrap_or(&self.unknown)
    }

    /// Returns the workloads that this drain has evicted.
    pub fn evicted(&self) -> impl Iterator<Item = (&Workload, &Replicas)> {
        self.all.iter().filter(|(_, replicas)| replicas.is_evicted)
    }
}

fn add_pod(replicas: &mut Replicas, pod: &Pod, settings: &Settings<'_>, now: Timestamp) {
    replicas.has_unschedulable_pod |= pod.is_active() && pod.is_unschedulable;

    let Some(node) = &pod.node else {
        return;
    };
    let is_in_batch = settings.batch.contains(node.as_str());
    if pod.release.is_some() {
        replicas.has_released_pod |= is_in_batch && pod.is_healthy(now);
        return;
    }

    if !is_in_batch {
        if !pod.is_healthy(now) {
            return;
        }
        if has_just_become_ready(pod, now) {
            replicas.has_new_ready_pod = true;
        } else {
            replicas.healthy += 1;
            replicas.healthy_elsewhere += 1;
        }
        return;
    }

    replicas.is_leaving |= pod.deletion.is_some() && !pod.phase.has_ended();
    if pod.is_healthy(now) {
        replicas.healthy += 1;
        if replicas
            .first_node
            .as_ref()
            .is_none_or(|first| node < first)
        {
            replicas.first_node = Some(node.clone());
        }
    }
}

fn has_just_become_ready(pod: &Pod, now: Timestamp) -> bool {
    let ready_for = pod
        .readiness
        .ready_since
        .map(|since| now.duration_since(since));
    ready_for.is_some_and(|time| (-MAX_CLOCK_SKEW..MIN_READY_TIME).contains(&time))
}
