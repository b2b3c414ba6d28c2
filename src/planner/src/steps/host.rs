//! Steps that service the operating system of a node.

use super::{Action, NodeEffect, Outage, Phase, RunsOn, StepSpec, Undo};

pub(super) const UPDATE_OS: StepSpec = StepSpec {
    description: "Upgrade OS packages, except Kubernetes and containerd",
    label: "updating",
    hint: "check the package sources on the server, and its apt or dnf log",
    timeout_s: 3600,
    after: &[Action::Drain],
    ..StepSpec::new(
        script!("host", "update-os"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const REBOOT: StepSpec = StepSpec {
    description: "Reboot the server and wait until its node is Ready with a new boot ID",
    label: "rebooting",
    hint: "check the server's console and `journalctl -b -u kubelet`",
    effect: NodeEffect::Reboots,
    outage: Outage::Etcd,
    // Excludes the time during which the server is unreachable.
    timeout_s: 900,
    after: &[Action::Drain, Action::UpdateOs],
    variables: &["NODE"],
    ..StepSpec::new(
        script!("host", "reboot"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Reboot,
    )
};
