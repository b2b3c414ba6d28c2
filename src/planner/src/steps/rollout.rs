//! Steps that upgrade or reconfigure a running cluster.

use super::{Action, AppliesTo, Outage, Phase, RunsOn, StepSpec, Undo, node};

/// kubeadm waits up to five minutes for each of the four static pods.
const STATIC_PODS_SECONDS: u32 = 1800;

pub(super) const CHECK_CONTROL_PLANE: StepSpec = StepSpec {
    description: "Check the control plane's health, its manifests and the APIs in use",
    label: "checking",
    hint: "fix the reported problem and resume; nothing was changed",
    timeout_s: 300,
    variables: &["ETCD", "NODE_IP", "VERSION"],
    ..StepSpec::new(
        script!("rollout", "check-control-plane"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Preflight,
    )
};

pub(super) const PREPARE_UPGRADE: StepSpec = StepSpec {
    description: "Check that the new packages exist, and download what needs no restart",
    label: "preparing",
    hint: "check the server's package sources and, for an upgrade, that the repository and the registry have the new version",
    // Includes 20 minutes for the downloads that the step can do without.
    timeout_s: 3000,
    after: &[Action::CheckControlPlane],
    ..StepSpec::new(
        script!("rollout", "prepare-upgrade"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Prepare,
    )
};

pub(super) const UPGRADE_CONTAINERD: StepSpec = StepSpec {
    description: "Upgrade containerd and runc, and wait until the node reports the new version",
    label: "upgrading",
    hint: "check `journalctl -u containerd` on the server",
    timeout_s: 1800,
    after: &[Action::PrepareUpgrade, Action::Drain],
    variables: &["NODE", "CONTAINERD"],
    ..StepSpec::new(
        script!("rollout", "upgrade-containerd"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Update,
    )
};

pub(super) const UPGRADE_PACKAGES: StepSpec = StepSpec {
    description: "Upgrade the distribution's runc, or HAProxy and keepalived",
    label: "upgrading",
    hint: "check the package sources on the server, and its apt or dnf log",
    timeout_s: 1800,
    variables: &["NODE", "UPGRADE"],
    ..StepSpec::new(
        script!("rollout", "upgrade-packages"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Update,
    )
};

pub(super) const UPGRADE_FLANNEL: StepSpec = StepSpec {
    description: "Replace the node's Flannel pod with one of the new version",
    label: "upgrading",
    hint: "check `kubectl -n kube-flannel get pods,events`",
    timeout_s: 600,
    variables: &["NODE"],
    ..StepSpec::new(
        script!("rollout", "upgrade-flannel"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Network,
    )
};

pub(super) const UPGRADE_CONTROL_PLANE: StepSpec = StepSpec {
    description: "Upgrade etcd and the control-plane components with kubeadm",
    label: "upgrading",
    hint: "check `journalctl -u kubelet` and /var/log/pods on the server",
    timeout_s: STATIC_PODS_SECONDS,
    outage: Outage::Etcd,
    after: &[Action::PrepareUpgrade, Action::Drain],
    variables: &["ETCD", "NODE", "NODE_IP"],
    ..StepSpec::new(
        script!("rollout", "upgrade-control-plane"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Update,
    )
};

pub(super) const UPGRADE_KUBELET: StepSpec = StepSpec {
    description: "Upgrade the kubelet and wait until the node is Ready with the new version",
    label: "upgrading",
    hint: "check `journalctl -u kubelet` on the server",
    timeout_s: 1800,
    // A new kubelet may recreate the static pods.
    outage: Outage::Etcd,
    after: &[
        Action::PrepareUpgrade,
        Action::Drain,
        Action::UpgradeControlPlane,
    ],
    variables: &["NODE"],
    ..StepSpec::new(
        script!("rollout", "upgrade-kubelet"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Update,
    )
};

pub(super) const UPDATE_CONFIG_MAP: StepSpec = StepSpec {
    description: "Apply the changed overrides to the ConfigMap of kubeadm or kube-proxy",
    label: "updating",
    hint: "check the overrides in `pooldeck_kubernetes`",
    timeout_s: 300,
    variables: &["CONFIG_MAP", "PATCH"],
    ..StepSpec::new(
        script!("rollout", "update-config-map"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const RECONFIGURE_CONTROL_PLANE: StepSpec = StepSpec {
    description: "Restart the control-plane components whose settings have changed",
    label: "updating",
    hint: "check `cluster_configuration` and /var/log/pods on the server",
    timeout_s: STATIC_PODS_SECONDS,
    outage: Outage::Etcd,
    after: &[Action::CheckControlPlane],
    variables: &["ETCD", "NODE", "NODE_IP"],
    ..StepSpec::new(
        script!("rollout", "reconfigure-control-plane"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const RECONFIGURE_KUBELET: StepSpec = StepSpec {
    description: "Restart the kubelet if its settings have changed",
    label: "updating",
    hint: "check `kubelet_configuration` and `journalctl -u kubelet` on the server",
    timeout_s: 1200,
    after: &[Action::Drain, Action::UpdateSources],
    variables: &["NODE", "KUBELET_PATCH"],
    ..StepSpec::new(
        script!("rollout", "reconfigure-kubelet"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const RETEST_NODE: StepSpec = StepSpec {
    description: "Test the node's system pods, GPUs and network before it is uncordoned",
    phase: Phase::Retest,
    applies_to: AppliesTo::AnyMember,
    after: &[Action::UpgradeKubelet, Action::ReconfigureKubelet],
    ..node::SMOKE_TEST
};

pub(super) const VERIFY_ROLLOUT: StepSpec = StepSpec {
    description: "Verify the API servers, the nodes, kube-proxy and CoreDNS",
    label: "verifying",
    hint: "check `kubectl get nodes` and the pods in `kube-system`",
    // kube-proxy rolls out one node at a time.
    timeout_s: 3600,
    waits_only: true,
    variables: &["ETCD", "VERSION"],
    ..StepSpec::new(
        script!("rollout", "verify-rollout"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Verify,
    )
};
