//! Steps that inspect or change Node objects through the Kubernetes API.

use super::{Action, AppliesTo, ClusterStep, NodeEffect, Phase, RunsOn, StepSpec, Undo};

/// How long a drain waits for blocked evictions.
pub const DRAIN_SECONDS: u32 = 900;

/// Long enough to outlast the restart of a pool's only API server.
const API_RESTART_SECONDS: u32 = 300;

/// Needs no undo: the objects belong to the cluster, not to the step's server.
pub(super) const NETWORK: StepSpec = StepSpec {
    description: "Install Flannel, or update it if the pool's images or routing have changed",
    label: "network",
    hint: "check `kubectl -n kube-flannel get daemonsets,events`",
    timeout_s: API_RESTART_SECONDS,
    waits_only: true,
    after: &[Action::Prepare, Action::Init],
    ..StepSpec::new(
        script!("node", "network"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Join,
    )
};

pub(super) const AWAIT_READY: StepSpec = StepSpec {
    description: "Label the node and wait until it is Ready",
    label: "starting",
    hint: "check the node's conditions and pods with `kubectl describe node`",
    timeout_s: API_RESTART_SECONDS,
    awaits_pods: true,
    waits_only: true,
    after: &[Action::Init, Action::Join],
    variables: &["NODE", "CNI", "MACHINE_ID", "NODE_IP", "VERSION"],
    ..StepSpec::in_cluster(ClusterStep::AwaitReady, Undo::Reversible, Phase::Ready)
};

/// Needs no undo: undoing [`AWAIT_READY`] deletes the Node and the test pod.
pub(super) const SMOKE_TEST: StepSpec = StepSpec {
    description: "Test pod, Service and DNS traffic from the node, then remove its startup taint",
    label: "testing",
    hint: "check `kubectl -n kube-system get pods,events`, and the firewalls between the nodes",
    timeout_s: API_RESTART_SECONDS,
    awaits_pods: true,
    applies_to: AppliesTo::Joining,
    after: &[Action::AwaitReady],
    variables: &["NODE", "MACHINE_ID", "SMOKE_IMAGE"],
    ..StepSpec::in_cluster(ClusterStep::SmokeTest, Undo::NotNeeded, Phase::Test)
};

pub(super) const AWAIT_GPUS: StepSpec = StepSpec {
    description: "Wait until the node advertises its GPUs",
    label: "testing",
    hint: "check the GPU driver, and the log of the device plugin's pod on the node",
    timeout_s: API_RESTART_SECONDS,
    awaits_pods: true,
    waits_only: true,
    applies_to: AppliesTo::Joining,
    after: &[Action::AwaitReady],
    variables: &["NODE", "GPUS"],
    ..StepSpec::in_cluster(ClusterStep::AwaitGpus, Undo::NotNeeded, Phase::Test)
};

/// Has no undo: repeating the operation with the former settings reverts it.
pub(super) const LABEL_NODE: StepSpec = StepSpec {
    description: "Update the node's labels and taints",
    label: "labelling",
    hint: "check that the pool's Kubernetes API is reachable and accepts writes",
    timeout_s: API_RESTART_SECONDS,
    variables: &["NODE", "MACHINE_ID"],
    ..StepSpec::in_cluster(ClusterStep::LabelNode, Undo::NotNeeded, Phase::Ready)
};

/// Waits until the pool's gates are open. The pool's gate timeout replaces `timeout_s`.
pub(super) const GATE: StepSpec = StepSpec {
    description: "Wait until the workloads are available again and the pool's gates are open",
    label: "at gate",
    hint: "fix what the gate waits for and resume the run, or skip it with `pooldeck run resolve`",
    waits_only: true,
    variables: &["BATCH"],
    effect: NodeEffect::Holds,
    ..StepSpec::in_cluster(ClusterStep::Gate, Undo::NotNeeded, Phase::Gate)
};

/// Ends every run that evicts pods. The pool's gate timeout replaces `timeout_s`.
pub(super) const VERIFY_WORKLOADS: StepSpec = StepSpec {
    description: "Verify that the workloads have as many available pods as before the run",
    label: "verifying",
    hint: "check that the pool's Kubernetes API is reachable, and `kubectl get pods -A`",
    variables: &["FINAL"],
    phase: Phase::Verify,
    ..GATE
};

/// Waits for the `--wait-for` pods on a cordoned node. The pool's wait limit replaces `timeout_s`.
pub(super) const AWAIT_PODS: StepSpec = StepSpec {
    description: "Wait for the pods that may finish before the drain",
    label: "waiting",
    hint: "check that the pool's Kubernetes API is reachable",
    waits_only: true,
    after: &[Action::Cordon],
    variables: &["NODE"],
    effect: NodeEffect::Holds,
    ..StepSpec::in_cluster(ClusterStep::AwaitPods, Undo::NotNeeded, Phase::Drain)
};

pub(super) const CORDON: StepSpec = StepSpec {
    description: "Mark the node unschedulable",
    label: "cordoning",
    hint: "check that the pool's Kubernetes API is reachable and accepts writes",
    timeout_s: API_RESTART_SECONDS,
    variables: &["NODE", "MACHINE_ID"],
    effect: NodeEffect::Cordons,
    ..StepSpec::in_cluster(ClusterStep::Cordon, Undo::Reversible, Phase::Cordon)
};

pub(super) const DRAIN: StepSpec = StepSpec {
    description: "Evict the node's pods, respecting PodDisruptionBudgets",
    label: "draining",
    hint: "check the step's log for what holds the remaining pods",
    // The step gives up first, so that it can report the blocked pods.
    timeout_s: DRAIN_SECONDS + 60,
    after: &[Action::Cordon, Action::AwaitPods],
    variables: &["NODE", "MACHINE_ID", "DEADLINE"],
    effect: NodeEffect::Evicts,
    ..StepSpec::in_cluster(ClusterStep::Drain, Undo::Irreversible, Phase::Drain)
};

pub(super) const UNCORDON: StepSpec = StepSpec {
    description: "Mark the node schedulable",
    label: "uncordoning",
    hint: "check that the pool's Kubernetes API is reachable and accepts writes",
    timeout_s: API_RESTART_SECONDS,
    after: &[Action::Cordon, Action::Drain, Action::AwaitReady],
    variables: &["NODE", "MACHINE_ID"],
    effect: NodeEffect::Uncordons,
    ..StepSpec::in_cluster(ClusterStep::Uncordon, Undo::Irreversible, Phase::Uncordon)
};

pub(super) const REMOVE_NODE: StepSpec = StepSpec {
    description: "Delete the Node object",
    label: "leaving",
    hint: "check that the pool's Kubernetes API is reachable and accepts writes",
    applies_to: AppliesTo::Leaving,
    after: &[Action::StopKubelet],
    variables: &["NODE", "MACHINE_ID"],
    ..StepSpec::in_cluster(ClusterStep::RemoveNode, Undo::Irreversible, Phase::Leave)
};

pub(super) const VERIFY_POOL: StepSpec = StepSpec {
    description: "Verify the pool's membership, its new nodes and CoreDNS",
    label: "verifying",
    hint: "check `kubectl get nodes` for a node that is NotReady or has another version",
    timeout_s: API_RESTART_SECONDS,
    awaits_pods: true,
    waits_only: true,
    variables: &["VERSION"],
    ..StepSpec::in_cluster(ClusterStep::VerifyPool, Undo::NotNeeded, Phase::Verify)
};
