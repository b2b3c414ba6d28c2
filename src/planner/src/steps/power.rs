//! Steps that shut down and start pools and spares.

use super::{Action, ClusterStep, NodeEffect, Phase, RunsOn, StepSpec, Undo};

pub(super) const CORDON_POOL: StepSpec = StepSpec {
    description: "Record which workloads are unavailable, and mark every node unschedulable",
    label: "cordoning",
    hint: "check that the pool's Kubernetes API is reachable and accepts writes",
    timeout_s: 300,
    ..StepSpec::in_cluster(ClusterStep::CordonPool, Undo::Reversible, Phase::Cordon)
};

pub(super) const STOP_PODS: StepSpec = StepSpec {
    description: "Stop the kubelet and the applications' containers, without evicting their pods",
    label: "stopping pods",
    hint: "check `systemctl status kubelet containerd` on the server",
    timeout_s: 600,
    ..StepSpec::new(
        script!("power", "stop-pods"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Stop,
    )
};

pub(super) const POWER_OFF: StepSpec = StepSpec {
    description: "Stop the remaining containers, and shut the server down",
    label: "powering off",
    hint: "check the server's console, and `systemctl list-jobs` if it still responds",
    effect: NodeEffect::PowersOff,
    timeout_s: 600,
    after: &[Action::StopPods],
    ..StepSpec::new(
        script!("power", "power-off"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Off,
    )
};

pub(super) const POWER_ON: StepSpec = StepSpec {
    description: "Power the server on, and wait for SSH and, in a pool, for its node to be Ready",
    label: "powering on",
    hint: "check that the server has power and has booted, and allow more time with `--boot-timeout`",
    effect: NodeEffect::PowersOn,
    // Memory tests make some servers take ten minutes to boot.
    timeout_s: 900,
    // Limits the inrush current on a circuit that has only just been restored.
    max_parallel: Some(16),
    ..StepSpec::new(
        script!("power", "power-on"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Wake,
    )
};

pub(super) const UNCORDON_POOL: StepSpec = StepSpec {
    description: "Mark the nodes that the shutdown cordoned as schedulable",
    label: "uncordoning",
    hint: "check that the pool's Kubernetes API is reachable and accepts writes",
    timeout_s: 300,
    ..StepSpec::in_cluster(ClusterStep::UncordonPool, Undo::NotNeeded, Phase::Uncordon)
};
