//! Which pods must leave a node, what each of them loses, and whether the operator has consented.

use pooldeck_model::cluster::blocked_pod::{BlockCause, BlockedPod, PodLoss};

use super::settings::Settings;
use crate::objects::{Budget, Node, Pod, Volume};

/// How many of a pod's overlapping budgets are kept.
const MAX_BUDGETS: usize = 4;

/// A pod that must leave the node.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub pod: Pod,
    /// Its controller started it after the cordon, which it ignores. Evicting it would only create another.
    pub is_recreated: bool,
    /// It mounts a PersistentVolume whose data is only on this node.
    pub has_local_volume: bool,
    /// The PodDisruptionBudgets that select it.
    pub budgets: Vec<Budget>,
}

/// Returns those of a node's pods that must leave it.
///
/// The pods of a DaemonSet and static pods stay. So do those that the operator has chosen to leave
/// behind, which are killed when the server is reset or rebooted.
pub fn select(pods: Vec<Pod>, node: Option<&Node>, settings: &Settings<'_>) -> Vec<Candidate> {
    let cordoned_at = node.and_then(Node::cordoned_at);
    let mut candidates = Vec::new();

    for mut pod in pods {
        if pod.workload.is_node_bound() {
            continue;
        }
        pod.has_local_data |= settings.protects_empty_dirs && pod.has_scratch_space;

        // Any other new pod is evicted: after an API server restart, the scheduler can see a cordon late.
        let is_recreated = pod.is_active()
            && pod.ignores_cordon
            && !pod.workload.is_bare_pod()
            && cordoned_at.is_some_and(|at| pod.created_at > at);
        let candidate = Candidate {
            pod,
            is_recreated,
            has_local_volume: false,
            budgets: Vec::new(),
        };
        if !candidate.is_left_behind(settings) {
            candidates.push(candidate);
        }
    }
    candidates
}

/// Returns the pods whose eviction would do harm that the operator has neither confirmed nor forced.
pub fn without_consent(candidates: &[Candidate], settings: &Settings<'_>) -> Vec<BlockedPod> {
    let mut blocked = Vec::new();
    for candidate in candidates {
        let pod = &candidate.pod;
        if let Some(loss) = candidate.loss()
            && !settings.has_consent(&pod.workload, loss)
        {
            blocked.push(candidate.blocked_by(BlockCause::DataLoss { loss }));
        }

        let is_evicted = pod.is_active() && !candidate.is_recreated;
        if is_evicted && pod.has_eviction_veto && !settings.may_disrupt(&pod.workload) {
            blocked.push(candidate.blocked_by(BlockCause::Annotation));
        }
    }

    blocked.retain(|report| !settings.is_forced(report));
    blocked
}

impl Candidate {
    /// Finds the pod's local volumes and its budgets.
    pub fn add_details(&mut self, volumes: &[Volume], budgets: &[Budget], node: &str) {
        let pod = &self.pod;
        self.has_local_volume = pod.mounts_local_volume(volumes, node);

        let covering = budgets.iter().filter(|budget| {
            budget.namespace == pod.namespace && budget.selects(|key| pod.label(key))
        });
        self.budgets = covering.take(MAX_BUDGETS).cloned().collect();
    }

    /// Returns the worst that evicting the pod loses.
    pub fn loss(&self) -> Option<PodLoss> {
        if self.is_recreated {
            return None;
        }
        self.pod.loss(self.has_local_volume)
    }

    pub const fn is_terminating(&self) -> bool {
        self.pod.deletion.is_some()
    }

    /// Returns a value that changes when the drain makes progress with this pod.
    pub fn progress(&self) -> (String, bool) {
        (self.pod.uid.clone(), self.is_terminating())
    }

    pub fn blocked_by(&self, cause: BlockCause) -> BlockedPod {
        let workload = &self.pod.workload;
        BlockedPod {
            pod: self.pod.path(),
            owner: format!("{} {}", workload.kind, workload.name),
            cause,
        }
    }

    fn is_left_behind(&self, settings: &Settings<'_>) -> bool {
        let refused = BlockCause::ForceRefused {
            message: String::new(),
        };
        if settings.is_forced(&self.blocked_by(refused)) {
            return true;
        }

        self.is_recreated
            && (settings.destroys_pool()
                || settings.is_forced(&self.blocked_by(BlockCause::Recreated)))
    }
}
