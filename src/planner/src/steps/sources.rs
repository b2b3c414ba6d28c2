//! Steps that apply changed sources to an existing pool.

use super::{Action, Phase, RunsOn, StepSpec, Undo};

pub(super) const UPDATE_SOURCES: StepSpec = StepSpec {
    description: "Update the proxy, CA certificates, registry mirrors and credentials",
    label: "updating",
    hint: "check `pooldeck_kubernetes` and `journalctl -u containerd`",
    timeout_s: 1800,
    variables: &["ENDPOINT", "ENDPOINT_IP"],
    ..StepSpec::new(
        script!("sources", "update-sources"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const UPDATE_IMAGES: StepSpec = StepSpec {
    description: "Point kube-proxy, CoreDNS and kubeadm at the pool's registry",
    label: "updating",
    hint: "check `kubectl -n kube-system get daemonsets,deployments -o wide`",
    // DaemonSets roll out one node at a time.
    timeout_s: 1800,
    after: &[Action::UpdateSources],
    variables: &["IMAGES"],
    ..StepSpec::new(
        script!("sources", "update-images"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Update,
    )
};
