//! Steps that renew certificates. They have no undo, because renewed certificates are always kept.

use super::{Action, Outage, Phase, RunsOn, StepSpec, Undo};

pub(super) const RENEW_CERTS: StepSpec = StepSpec {
    description: "Renew the control plane's certificates and restart the static pods that use them",
    label: "renewing",
    hint: "check `kubeadm certs check-expiration` and `journalctl -u kubelet` on the server",
    timeout_s: 600,
    outage: Outage::ApiServer,
    variables: &["NODE", "KUBEADM"],
    ..StepSpec::new(
        script!("certificates", "renew-certs"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const VERIFY_CERTS: StepSpec = StepSpec {
    description: "Wait until etcd and the API server are healthy and serve the new certificates",
    label: "verifying",
    hint: "check `journalctl -u kubelet` and /var/log/pods on the server",
    // The script gives up after seven minutes.
    timeout_s: 600,
    waits_only: true,
    outage: Outage::ApiServer,
    after: &[Action::RenewCerts],
    variables: &["NODE_IP"],
    ..StepSpec::new(
        script!("certificates", "verify-certs"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Verify,
    )
};

pub(super) const RENEW_KUBELET_CERT: StepSpec = StepSpec {
    description: "Request a new client certificate for the kubelet, if it has expired",
    label: "renewing",
    hint: "check `kubectl get csr`, and `journalctl -u kubelet` on the server",
    timeout_s: 480,
    // The same limit as for joins, which also request a certificate.
    max_parallel: Some(24),
    needs_token: true,
    ..StepSpec::new(
        script!("certificates", "renew-kubelet-cert"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};
