//! Steps for single sign-on, hardening and the encryption of Secrets.

use super::{Phase, RunsOn, StepSpec, Undo};

/// Rewriting 100,000 Secrets takes about this long.
const REWRITE_SECONDS: u32 = 3600;

pub(super) const PREPARE_API_SERVER: StepSpec = StepSpec {
    description: "Check the OIDC provider and the running pods, and write the API server's files",
    label: "checking",
    hint: "fix the reported problem and resume; nothing was changed",
    timeout_s: 300,
    variables: &["API_SERVER_FILES"],
    ..StepSpec::new(
        script!("security", "prepare-api-server"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const BIND_GROUPS: StepSpec = StepSpec {
    description: "Give the OIDC groups their roles, and remove those of former groups",
    label: "updating",
    hint: "check `kubectl get clusterrolebindings,rolebindings -A -o wide` for the groups",
    timeout_s: 300,
    ..StepSpec::new(
        script!("security", "bind-groups"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const CHANGE_ENCRYPTION_KEYS: StepSpec = StepSpec {
    description: "Add the new encryption key, start to use it, or rewrite the Secrets and remove the old key",
    label: "updating",
    hint: "check the API servers' logs for errors about the encryption configuration",
    timeout_s: REWRITE_SECONDS,
    variables: &["KEYS"],
    ..StepSpec::new(
        script!("security", "change-encryption-keys"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const COPY_ENCRYPTION_KEYS: StepSpec = StepSpec {
    description: "Copy the encryption keys from the first control plane",
    label: "updating",
    hint: "check that the first control plane is reachable",
    needs_token: true,
    ..StepSpec::new(
        script!("security", "copy-encryption-keys"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const VERIFY_ENCRYPTION: StepSpec = StepSpec {
    description: "Verify that the API servers have only the new key, and that every stored Secret uses it",
    label: "verifying",
    hint: "cancel the run and rotate the key again",
    timeout_s: REWRITE_SECONDS,
    waits_only: true,
    ..StepSpec::new(
        script!("security", "verify-encryption"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Verify,
    )
};
