//! Steps that turn a node back into a spare server.

use super::{Action, AppliesTo, NodeEffect, Phase, RunsOn, StepSpec, Undo};

pub(super) const STOP_KUBELET: StepSpec = StepSpec {
    description: "Stop and disable kubelet",
    label: "leaving",
    hint: "check `systemctl status kubelet` on the server; something may be restarting it",
    applies_to: AppliesTo::Leaving,
    after: &[
        Action::Claim,
        Action::Cordon,
        Action::Drain,
        Action::RemoveEtcdMember,
    ],
    ..StepSpec::new(
        script!("teardown", "stop-kubelet"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Leave,
    )
};

pub(super) const RESET: StepSpec = StepSpec {
    description: "Remove the cluster state with kubeadm reset",
    label: "resetting",
    hint: "check `findmnt | grep kubelet` on the server for busy mounts, then retry",
    // Containers are stopped in batches and get 30 seconds each.
    timeout_s: 300,
    applies_to: AppliesTo::Leaving,
    after: &[Action::StopKubelet, Action::RemoveNode],
    ..StepSpec::new(
        script!("teardown", "reset"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Reset,
    )
};

pub(super) const CLEAN: StepSpec = StepSpec {
    description: "Remove pooldeck's files and restore the original configuration",
    label: "cleaning",
    hint: "remove the items listed in the step's log, then retry",
    // Releasing the package holds waits up to ten minutes for the apt lock.
    timeout_s: 720,
    applies_to: AppliesTo::Leaving,
    after: &[Action::Reset],
    ..StepSpec::new(
        script!("teardown", "clean"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Clean,
    )
};

pub(super) const CLEAR_KERNEL_STATE: StepSpec = StepSpec {
    description: "Reboot the server to remove the pod network's state from the kernel",
    label: "rebooting",
    hint: "check the server's console",
    effect: NodeEffect::Reboots,
    // Excludes the time during which the server is unreachable.
    timeout_s: 900,
    applies_to: AppliesTo::Leaving,
    after: &[Action::Clean],
    ..StepSpec::new(
        script!("teardown", "clear-kernel-state"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Clean,
    )
};

pub(super) const VERIFY_CLEAN: StepSpec = StepSpec {
    description: "Verify that nothing of the pool remains",
    label: "verifying",
    hint: "remove the items listed in the step's log, then retry",
    waits_only: true,
    applies_to: AppliesTo::Leaving,
    after: &[Action::Clean, Action::ClearKernelState],
    ..StepSpec::new(
        script!("teardown", "verify-clean"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Clean,
    )
};

pub(super) const RELEASE: StepSpec = StepSpec {
    description: "Remove this fleet's claim from the server",
    label: "releasing",
    hint: "check that /var/lib/pooldeck on the server is writable",
    timeout_s: 30,
    applies_to: AppliesTo::Leaving,
    after: &[Action::VerifyClean],
    ..StepSpec::new(
        script!("teardown", "release"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Clean,
    )
};
