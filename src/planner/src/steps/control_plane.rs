//! Steps that change etcd's membership or the API endpoint.

use super::{Action, AppliesTo, NodeEffect, Phase, RunsOn, StepSpec, Undo};

pub(super) const CHECK_ETCD: StepSpec = StepSpec {
    description: "Verify that all etcd members are healthy",
    label: "checking etcd",
    hint: "check the etcd pods on the other control planes",
    timeout_s: 300,
    waits_only: true,
    applies_to: AppliesTo::Joining,
    variables: &["ETCD"],
    ..StepSpec::new(
        script!("control-plane", "check-etcd"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Join,
    )
};

pub(super) const REMOVE_ETCD_MEMBER: StepSpec = StepSpec {
    description: "Remove the etcd member, if the remaining ones are healthy",
    label: "leaving etcd",
    hint: "check the etcd pods on the other control planes",
    timeout_s: 300,
    effect: NodeEffect::LeavesEtcd,
    applies_to: AppliesTo::Leaving,
    after: &[Action::Drain],
    variables: &["NODE", "NODE_IP", "ETCD"],
    ..StepSpec::new(
        script!("control-plane", "remove-etcd-member"),
        RunsOn::ControlPlane,
        Undo::Irreversible,
        Phase::Leave,
    )
};

pub(super) const LOAD_BALANCER: StepSpec = StepSpec {
    description: "Configure keepalived and HAProxy for the virtual IP",
    label: "load balancer",
    hint: "check `journalctl -u kube-api-haproxy -u kube-api-keepalived` on the server",
    // Includes waiting for the package lock.
    timeout_s: 1200,
    after: &[Action::Prepare],
    variables: &["NODE_IP", "ENDPOINT_IP"],
    ..StepSpec::new(
        script!("control-plane", "load-balancer"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Prepare,
    )
};

pub(super) const API_CERTIFICATE: StepSpec = StepSpec {
    description: "Add the endpoint to the API server's certificate",
    label: "certificate",
    hint: "check the log of kube-apiserver on the server",
    timeout_s: 300,
    variables: &["API", "ENDPOINT", "NODE_IP", "SANS"],
    ..StepSpec::new(
        script!("control-plane", "api-certificate"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const CONFIGURE_ENDPOINT: StepSpec = StepSpec {
    description: "Point the node at the API endpoint",
    label: "updating",
    hint: "check that the server reaches the endpoint, then run `pooldeck pool set-endpoint`",
    timeout_s: 300,
    // A restarted kubelet lists all its pods and their volumes again.
    max_parallel: Some(10),
    variables: &["API", "ENDPOINT", "ENDPOINT_IP", "NODE_IP"],
    ..StepSpec::new(
        script!("control-plane", "configure-endpoint"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const PUBLISH_ENDPOINT: StepSpec = StepSpec {
    description: "Point kubeadm, cluster-info, kube-proxy and Flannel at the API endpoint",
    label: "updating",
    hint: "check the pods of kube-proxy and Flannel, then run `pooldeck pool set-endpoint`",
    timeout_s: 3600,
    variables: &["API", "REVISION"],
    ..StepSpec::new(
        script!("control-plane", "publish-endpoint"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Update,
    )
};
