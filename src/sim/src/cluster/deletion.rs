//! What happens to a deleted pod: its kubelet stops it, and its controller replaces it.

use jiff::{SignedDuration, Timestamp};
use pooldeck_cluster::api::Refusal;

use super::{PodController, SimCluster, SimDeletion, SimPod};

/// How long containers take to exit, unless [`SimCluster::exit_seconds`] has their workload.
const EXIT_TIME: SignedDuration = SignedDuration::from_millis(700);

const MAX_ENDED_PODS: usize = 200;

/// The default of a Job's `backoffLimit`.
const BACKOFF_LIMIT: u32 = 6;

/// What keeps the pods of a workload from being released, evicted or deleted.
#[derive(Debug, Clone, Default)]
pub struct Obstacles {
    /// A further PDB, `NAME-2`, selects them too.
    pub has_second_budget: bool,
    /// The answer of an admission webhook or policy to every eviction.
    pub eviction: Option<Refusal>,
    /// Likewise, for a deletion.
    pub deletion: Option<Refusal>,
    /// The kubelet fails to stop them, as with a hung NFS mount.
    pub never_stops: bool,
    /// Its Deployment has the strategy `Recreate`.
    pub is_recreated: bool,
}

/// A Job object. Its pods run until they are deleted.
#[derive(Debug, Clone)]
pub struct SimJob {
    pub uid: u64,
    pub backoff_limit: u32,
    pub failed_pods: u32,
    /// When it has succeeded or failed, or is going to.
    pub ends_at: Option<Timestamp>,
}

impl SimJob {
    pub(crate) const fn new(uid: u64) -> Self {
        Self {
            uid,
            backoff_limit: BACKOFF_LIMIT,
            failed_pods: 0,
            ends_at: None,
        }
    }

    pub const fn has_failed(&self) -> bool {
        self.failed_pods > self.backoff_limit
    }
}

impl SimCluster {
    /// Deletes the pod at `index`. `grace_seconds` overrides its grace period, but cannot extend one
    /// that has begun.
    pub(crate) fn delete_pod(&mut self, index: usize, grace_seconds: Option<u32>, now: Timestamp) {
        let pod = &self.pods[index];
        let grace_seconds = match pod.node {
            Some(_) => grace_seconds.unwrap_or_else(|| pod.termination(self).grace_seconds),
            None => 0,
        };
        if pod.deletion.is_some() && grace_seconds > 0 {
            return;
        }

        let exit_time = match self.exit_seconds.get(&pod.workload) {
            Some(seconds) => SignedDuration::from_secs((*seconds).into()),
            None => EXIT_TIME,
        };
        let grace = SignedDuration::from_secs(grace_seconds.into());

        let pod = &mut self.pods[index];
        pod.terminates_at = Some(now + exit_time.min(grace));
        pod.deletion = Some(SimDeletion {
            at: now,
            grace_seconds,
        });
    }

    /// Replaces the pods that are terminating, and removes those that have terminated.
    pub(super) fn reap_pods(&mut self, now: Timestamp) {
        let mut index = 0;
        while let Some(pod) = self.pods.get(index) {
            if pod.terminates_at.is_none() {
                index += 1;
                continue;
            }

            let has_stopped = self.has_stopped(pod, now);
            let is_gone = has_stopped && (pod.deletion.is_none() || pod.finalizer.is_none());
            if !pod.is_replaced && (is_gone || pod.owner != PodController::StatefulSet) {
                self.replace(index, now);
            }

            if is_gone {
                self.ended_pods.push_back(self.pods.remove(index));
                continue;
            }
            if has_stopped && let Some(deletion) = &mut self.pods[index].deletion {
                deletion.grace_seconds = 0;
            }
            index += 1;
        }

        while self.ended_pods.len() > MAX_ENDED_PODS {
            self.ended_pods.pop_front();
        }
    }

    /// Returns whether the API server no longer waits for the containers of a terminating pod.
    fn has_stopped(&self, pod: &SimPod, now: Timestamp) -> bool {
        if pod.terminates_at.is_none_or(|at| now < at) {
            return false;
        }
        if pod
            .deletion
            .is_none_or(|deletion| deletion.grace_seconds == 0)
        {
            return true;
        }

        let node = pod.node.as_ref().and_then(|node| self.nodes.get(node));
        let obstacles = self.obstacles.get(&pod.workload);
        node.is_none_or(|node| node.last_heartbeat == now)
            && obstacles.is_none_or(|obstacles| !obstacles.never_stops)
    }

    /// Has the controller of the pod at `index` create a pending one in its place.
    pub(super) fn replace(&mut self, index: usize, now: Timestamp) {
        self.pods[index].is_replaced = true;
        let old = self.pods[index].clone();

        match old.owner {
            PodController::Node | PodController::None => return,
            PodController::Deployment | PodController::StatefulSet => (),
            PodController::Job => {
                let Some(job) = self.jobs.get_mut(&old.workload) else {
                    return;
                };
                job.failed_pods += 1;
                if job.has_failed() {
                    job.ends_at.get_or_insert(now);
                    return;
                }
            }
        }

        let new = self.add_pod(&old.workload, old.owner, old.millicores, old.memory);
        if old.owner == PodController::StatefulSet {
            new.name = old.name;
        }
        new.created_at = now;
        new.local = old.local;
        new.volume = old.volume;
        new.finalizer = old.finalizer;
        new.gpus = old.gpus;
        new.node_selector = old.node_selector;
        new.tolerates_cordon = old.tolerates_cordon;
    }
}
