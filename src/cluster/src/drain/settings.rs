//! What the plan and the operator contribute to a drain.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use pooldeck_model::cluster::{
    blocked_pod::{BlockedPod, PodLoss},
    scheduling::Workload,
};

use crate::variables::Variables;

#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Settings<'a> {
    pub node: &'a str,
    /// The nodes that are drained together, including this one.
    pub batch: BTreeSet<&'a str>,
    /// Evictions wait for replacements. They do not in a destroy, or on a node that is down.
    pub is_paced: bool,
    /// The node leaves its pool, so a pod that finds no other node cannot return to it.
    pub removes_node: bool,
    /// Every disk-backed `emptyDir` counts as data.
    pub protects_empty_dirs: bool,
    /// How long the drain may take, over all of its attempts.
    pub deadline: Duration,
    /// The consent keys of the workloads whose loss the operator has confirmed, or `*` in a destroy.
    consents: BTreeSet<&'a str>,
    /// How many pods of each workload the preview expects to have no replacement.
    predicted_losses: BTreeMap<Workload, u32>,
    /// The pool lets the replacement of a Deployment's last Ready pod start first.
    replaces_first: bool,
    /// The keys of the Deployments for which the preview has promised that.
    promised: BTreeSet<&'a str>,
    /// The keys of those for which it has predicted that it cannot work.
    interrupted: BTreeSet<&'a str>,
    /// The keys of the workloads whose eviction takes down an admission webhook.
    webhook_backends: BTreeSet<&'a str>,
    /// The keys of those whose annotation against evictions the preview has shown.
    disruptable: BTreeSet<&'a str>,
    variables: Variables<'a>,
}

impl<'a> Settings<'a> {
    pub fn new(variables: Variables<'a>) -> Self {
        let mut batch = variables.words("BATCH");
        batch.insert(variables.node());

        Self {
            node: variables.node(),
            batch,
            is_paced: variables.flag("PACED"),
            removes_node: variables.flag("REMOVES"),
            protects_empty_dirs: variables.flag("PROTECT_EMPTY_DIRS"),
            deadline: variables.seconds("DEADLINE"),
            consents: variables.words("MAY_LOSE"),
            predicted_losses: variables.pod_counts(&["PREDICTED_LOSSES", "PREDICTED_WAITS"]),
            replaces_first: variables.flag("REPLACE_FIRST"),
            promised: variables.words("REPLACED_FIRST"),
            interrupted: variables.words("INTERRUPTED"),
            webhook_backends: variables.words("WEBHOOK_BACKENDS"),
            disruptable: variables.words("MAY_DISRUPT"),
            variables,
        }
    }

    pub fn destroys_pool(&self) -> bool {
        self.consents.contains("*")
    }

    /// Returns whether the operator has confirmed this loss in the preview.
    pub fn has_consent(&self, workload: &Workload, loss: PodLoss) -> bool {
        let key = workload.consent_key(loss == PodLoss::Volume);
        self.destroys_pool() || self.consents.contains(key.as_str())
    }

    /// Returns whether the workload's pods may be evicted although an annotation asks otherwise.
    pub fn may_disrupt(&self, workload: &Workload) -> bool {
        !self.is_paced || self.disruptable.contains(workload.key().as_str())
    }

    pub fn predicted_losses(&self, workload: &Workload) -> u32 {
        self.predicted_losses.get(workload).copied().unwrap_or(0)
    }

    /// Returns whether the drain tries to start the replacement of the workload's last Ready pod first.
    pub fn replaces_first(&self, workload: &Workload) -> bool {
        self.replaces_first
            && workload.is_deployment()
            && !self.interrupted.contains(workload.key().as_str())
    }

    /// Returns whether the preview has said that the workload's new pod starts first.
    pub fn is_promised(&self, workload: &Workload) -> bool {
        self.promised.contains(workload.key().as_str())
    }

    pub fn serves_webhook(&self, workload: &Workload) -> bool {
        self.webhook_backends.contains(workload.key().as_str())
    }

    /// Returns whether the operator has answered this report with `force`.
    pub fn is_forced(&self, blocked: &BlockedPod) -> bool {
        self.variables.is_overridden(&blocked.override_key())
    }

    /// Returns whether the operator has forced the drain to continue without the workload's pods.
    pub fn has_given_up(&self, workload: &Workload) -> bool {
        self.variables.has_given_up(workload)
    }
}
