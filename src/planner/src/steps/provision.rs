//! Steps that turn a spare server into a node.

use super::{Action, AppliesTo, Implementation, NodeEffect, Phase, RunsOn, StepSpec, Undo};

pub(super) const CLAIM: StepSpec = StepSpec {
    description: "Write this fleet's claim to the server",
    label: "claiming",
    hint: "check /var/lib/pooldeck on the server for another fleet's claim or a full disk",
    timeout_s: 30,
    applies_to: AppliesTo::Joining,
    ..StepSpec::new(
        script!("provision", "claim"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Preflight,
    )
};

pub(super) const ADOPT: StepSpec = StepSpec {
    description: "Verify that the server is a node of the cluster, and write this fleet's claim",
    label: "adopting",
    hint: "fix the reported problem and adopt the cluster again; its nodes are unchanged",
    variables: &["CA", "API"],
    // Scripts cannot use a control plane until it is claimed.
    effect: NodeEffect::Starts,
    ..StepSpec::new(
        script!("provision", "adopt"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Preflight,
    )
};

pub(super) const PREFLIGHT: StepSpec = StepSpec {
    description: "Check the node requirements, the repositories and the images",
    label: "preflight",
    hint: "fix the reported problem and retry; nothing was installed",
    // Allows for three attempts to verify a slow repository.
    timeout_s: 900,
    waits_only: true,
    applies_to: AppliesTo::Joining,
    after: &[Action::Claim],
    ..StepSpec::new(
        script!("provision", "preflight"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Preflight,
    )
};

pub(super) const PREPARE: StepSpec = StepSpec {
    description: "Install packages, configure containerd and the kernel, and pull images",
    label: "preparing",
    hint: "check that the server can reach the package repositories and the image registry",
    // About 500 MB from a possibly slow mirror, plus waiting for the apt lock.
    timeout_s: 1800,
    applies_to: AppliesTo::Joining,
    after: &[Action::Preflight],
    variables: &["ENDPOINT", "ENDPOINT_IP"],
    ..StepSpec::new(
        script!("provision", "prepare"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Prepare,
    )
};

pub(super) const PREWARM: StepSpec = StepSpec {
    description: "Install packages and pull images, then restore the configuration",
    label: "prewarming",
    implementation: Implementation::Script(script!("provision", "prewarm")),
    variables: &["VERSION", "IMAGES"],
    ..PREPARE
};

pub(super) const INIT: StepSpec = StepSpec {
    description: "Create the cluster with kubeadm init",
    label: "init",
    hint: "check `journalctl -u kubelet` and /var/log/pods on the server",
    // The sum of kubeadm's own timeouts, plus resetting a failed attempt.
    timeout_s: 900,
    applies_to: AppliesTo::Joining,
    after: &[Action::Prepare],
    variables: &["KUBEADM", "KUBELET_PATCH"],
    effect: NodeEffect::Starts,
    ..StepSpec::new(
        script!("provision", "init"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Join,
    )
};

pub(super) const JOIN: StepSpec = StepSpec {
    description: "Join the cluster with kubeadm join",
    label: "joining",
    hint: "check that the server reaches the control plane on port 6443, and `journalctl -u kubelet`",
    // The sum of kubeadm's own timeouts, plus resetting a failed attempt.
    timeout_s: 480,
    // Many concurrent joins time out: kubernetes/kubeadm#3181, kubernetes/kubernetes#112170.
    max_parallel: Some(24),
    applies_to: AppliesTo::Joining,
    after: &[Action::Prepare],
    variables: &["KUBEADM", "KUBELET_PATCH"],
    effect: NodeEffect::Starts,
    needs_token: true,
    ..StepSpec::new(
        script!("provision", "join"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Join,
    )
};
