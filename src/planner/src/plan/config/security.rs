//! Turns a pool's security settings into flags, files and RBAC objects.
//!
//! A file's name depends on its content. A change to it is therefore a change of a flag, which
//! `pool reconfigure` rolls through the control planes, and reverts on one that does not start.

use std::collections::BTreeSet;

use pooldeck_model::{
    Cni, Hint, Pool, Repos, ServerName,
    addon::Capability,
    auth::access::AccessRole,
    pool::{
        overrides::Overrides,
        security::{
            GroupBinding, OidcProvider, POOL_PLACEHOLDER, PoolSecurity, SecurityRequest,
            SingleSignOn,
        },
    },
    text::checksum,
};
use serde_json::{Value, json};

use super::{
    config_patch,
    kubeadm::{self, API_SERVER_FILES},
};
use crate::plan::{
    Action, PlanContext, PlanError, PlanSummary, StepId, StepScope,
    builder::StepBuilder,
    command::CommandLine,
    format,
    script::env::{Env, env},
};

/// The add-on that enforces NetworkPolicy in a Flannel pool.
pub(crate) const POLICY_ADDON: &str = "network-policy";

/// The prefix of OIDC user and group names. It keeps a provider from asserting `system:masters`.
const OIDC_PREFIX: &str = "oidc:";

const AUTHENTICATION_FLAG: &str = "authentication-config";
const ADMISSION_FLAG: &str = "admission-control-config-file";

/// Makes an API server notice a new encryption key within a minute, without a restart.
pub(crate) const RELOAD_FLAG: &str = "encryption-provider-config-automatic-reload";

/// How many hex digits of its content's checksum are in the name of a file or a role binding.
const CHECKSUM_DIGITS: usize = 12;

/// Each component, flag and value. The first four are checks 1.2.15, 1.3.2, 1.4.1 and 1.2.30 of the CIS
/// Kubernetes Benchmark 1.12.
const DEFAULT_FLAGS: [(&str, &str, &str); 5] = [
    ("apiServer", "profiling", "false"),
    ("controllerManager", "profiling", "false"),
    ("scheduler", "profiling", "false"),
    (
        "apiServer",
        "service-account-extend-token-expiration",
        "false",
    ),
    ("apiServer", RELOAD_FLAG, "true"),
];

/// Returns the settings of `pool` after `request`, with the provider of the inventory's `repos`.
///
/// # Errors
/// If the request is invalid, the inventory has no provider, or its overrides would replace a flag.
pub(crate) fn resolve(
    pool: &Pool,
    request: &SecurityRequest,
    repos: &Repos,
) -> Result<PoolSecurity, PlanError> {
    let hardened = request.hardened.unwrap_or(pool.security.hardened);
    if hardened && pool.adopted {
        return Err(PlanError::precondition(
            format!("cannot harden pool \"{}\": it was adopted", pool.name),
            "label its namespaces with `pod-security.kubernetes.io/enforce=baseline` instead",
        ));
    }

    let groups = request
        .groups()?
        .unwrap_or_else(|| pool.security.groups().cloned().collect());
    let oidc = match repos.oidc.clone() {
        // Without groups, single sign-on is off even if the inventory has a provider.
        _ if groups.is_empty() => None,
        Some(mut provider) => {
            provider.client_id = provider
                .client_id
                .replace(POOL_PLACEHOLDER, pool.name.as_str());
            Some(SingleSignOn { provider, groups })
        }
        None => {
            return Err(PlanError::precondition(
                format!(
                    "pool \"{}\" would have OIDC groups, but the inventory has no provider",
                    pool.name
                ),
                "set `oidc` in `pooldeck_kubernetes`, or end single sign-on with `--oidc-group ''`",
            ));
        }
    };

    // The operator's flags take precedence, so they would silently replace these settings.
    let conflict = overridden(repos, "apiServer").find(|&name| {
        let is_authentication = name == AUTHENTICATION_FLAG || name.starts_with("oidc-");
        (hardened && name == ADMISSION_FLAG) || (oidc.is_some() && is_authentication)
    });
    if let Some(name) = conflict {
        return Err(PlanError::precondition(
            format!(
                "the API server's flag `{name}` conflicts with the security settings of pool \"{}\"",
                pool.name
            ),
            "remove it from `cluster_configuration`",
        ));
    }

    Ok(PoolSecurity {
        has_default_flags: !pool.adopted,
        hardened,
        oidc,
        is_unverified: false,
    })
}

/// Returns the names of the flags that the operator sets for `component`.
pub(crate) fn overridden<'a>(
    repos: &'a Repos,
    component: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let flags = repos.cluster_configuration.0[component]["extraArgs"].as_array();
    flags
        .into_iter()
        .flatten()
        .filter_map(|flag| flag["name"].as_str())
}

/// Fails if `pool` is hardened, and pooldeck manages its network but nothing enforces NetworkPolicy.
pub(crate) fn require_network_policy(pool: &Pool, hint: Hint) -> Result<(), PlanError> {
    let mut capabilities = pool.addons.values().flat_map(|addon| &addon.provides);
    if pool.security.hardened
        && pool.cni != Cni::None
        && !capabilities.any(|provided| *provided == Capability::NetworkPolicy)
    {
        let message = format!(
            "nothing would enforce NetworkPolicy in the hardened pool \"{}\"",
            pool.name
        );
        return Err(PlanError::precondition(message, hint));
    }
    Ok(())
}

/// A configuration file of the API server.
struct ApiServerFile {
    /// The flag that points to the file.
    flag: &'static str,
    name: String,
    json: String,
}

impl ApiServerFile {
    fn new(flag: &'static str, kind: &str, document: &Value) -> Self {
        let json = document.to_string();
        let name = format!(
            "{kind}-{}.json",
            &checksum::sha256(&json)[..CHECKSUM_DIGITS]
        );
        Self { flag, name, json }
    }
}

/// Returns the files that the settings give the API server.
fn files(security: &PoolSecurity) -> Vec<ApiServerFile> {
    let mut files = Vec::new();
    if security.hardened {
        let document = admission_configuration();
        files.push(ApiServerFile::new(ADMISSION_FLAG, "admission", &document));
    }
    if let Some(oidc) = &security.oidc {
        let document = authentication_configuration(&oidc.provider);
        files.push(ApiServerFile::new(
            AUTHENTICATION_FLAG,
            "authentication",
            &document,
        ));
    }
    files
}

fn admission_configuration() -> Value {
    json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AdmissionConfiguration",
        "plugins": [{"name": "PodSecurity", "configuration": {
            "apiVersion": "pod-security.admission.config.k8s.io/v1",
            "kind": "PodSecurityConfiguration",
            "defaults": {"enforce": "baseline", "warn": "baseline", "audit": "baseline"},
            "exemptions": {"namespaces": ["kube-system"]},
        }}],
    })
}

/// Returns the `AuthenticationConfiguration` that trusts `provider`.
///
/// An API server contacts the issuer in the background, so it starts, and accepts certificates and
/// ServiceAccount tokens, while the provider is down. See "Authentication configuration from a file" in
/// the Kubernetes documentation.
fn authentication_configuration(provider: &OidcProvider) -> Value {
    let mut issuer = json!({"url": provider.issuer, "audiences": [provider.client_id]});
    if let Some(authority) = provider.authority() {
        issuer["certificateAuthority"] = authority.into();
    }

    json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "jwt": [{"issuer": issuer, "claimMappings": {
            "username": {"claim": provider.username_claim, "prefix": OIDC_PREFIX},
            "groups": {"claim": provider.groups_claim, "prefix": OIDC_PREFIX},
        }}],
    })
}

/// Adds a flag to `document`, which overrides `ClusterConfiguration`, unless the operator sets it.
fn add_flag(document: &mut Value, pool: &Pool, component: &str, name: &str, value: &str) {
    if overridden(&pool.repos, component).any(|other| other == name) {
        return;
    }
    let flag = json!({component: {"extraArgs": [{"name": name, "value": value}]}});
    *document = Overrides(flag).apply(document.take());
}

/// Returns what the security settings alone change in the `ClusterConfiguration`.
fn own_overrides(pool: &Pool) -> Value {
    let mut document = Value::Null;
    if pool.security.has_default_flags {
        for (component, name, value) in DEFAULT_FLAGS {
            add_flag(&mut document, pool, component, name, value);
        }
    }
    for file in files(&pool.security) {
        let path = format!("{API_SERVER_FILES}/{}", file.name);
        add_flag(&mut document, pool, "apiServer", file.flag, &path);
    }

    // Only a configuration that pooldeck generated already mounts the directory of these files.
    if pool.adopted && pool.security.oidc.is_some() {
        document["apiServer"]["extraVolumes"] = json!([kubeadm::api_server_files_volume()]);
    }
    document
}

/// Returns what the security settings and the operator change in the generated `ClusterConfiguration`.
pub(crate) fn cluster_overrides(pool: &Pool) -> Overrides {
    Overrides(pool.repos.cluster_configuration.apply(own_overrides(pool)))
}

/// Returns what the security settings and the operator change in the `KubeletConfiguration`.
pub(crate) fn kubelet_overrides(pool: &Pool) -> Overrides {
    let own = if pool.security.hardened {
        json!({"seccompDefault": true})
    } else {
        Value::Null
    };
    Overrides(pool.repos.kubelet_configuration.apply(own))
}

/// Returns the variable with the API server's files, one `NAME JSON` per line. Empty if there are none.
pub(crate) fn files_env(pool: &Pool) -> Env {
    let lines: Vec<_> = files(&pool.security)
        .into_iter()
        .map(|file| format!("{} {}", file.name, file.json))
        .collect();
    if lines.is_empty() {
        Env::new()
    } else {
        env([("API_SERVER_FILES", lines.join("\n"))])
    }
}

/// Returns the edit of a `ClusterConfiguration` from the overrides `old` to `new`. It also removes
/// the security files that an incomplete change or a backup has left in the flags.
pub(crate) fn edit(pool: &Pool, generated: &Value, old: &Overrides, new: &Overrides) -> Env {
    let mut reverted = Value::Null;
    let mut required = Value::Null;
    if !pool.adopted {
        // As an old override, the flag returns to its generated value unless `new` sets it.
        add_flag(&mut reverted, pool, "apiServer", ADMISSION_FLAG, "");

        // The edit sets the admission flag even if it was removed by hand, so its file must be mounted.
        required = json!({"apiServer": {"extraVolumes": [kubeadm::api_server_files_volume()]}});
    }

    let old = Overrides(old.apply(reverted));
    let new = Overrides(new.apply(required));
    let mut variables = config_patch::between(generated, &old, &new);

    // An adopted cluster can have this flag with a file of its own, so the value decides.
    if overridden(&pool.repos, "apiServer").all(|flag| flag != AUTHENTICATION_FLAG) {
        let others = &variables["POOLDECK_LIST_EDITS"];
        let edits = format!("apiServer.extraArgs\t\t{API_SERVER_FILES}/authentication-\n{others}");
        variables.extend(env([("LIST_EDITS", edits)]));
    }
    variables
}

/// Returns the variables that give a backup's configuration the pool's current security settings, so
/// that a restore neither ends its hardening nor trusts a former provider again. If they are unknown,
/// the backup keeps its own.
pub(crate) fn restore_env(pool: &Pool, generated: &Value) -> Env {
    if pool.security == PoolSecurity::UNKNOWN {
        return Env::new();
    }

    let mut variables = edit(
        pool,
        generated,
        &Overrides(Value::Null),
        &Overrides(own_overrides(pool)),
    );
    variables.extend(files_env(pool));
    variables
}

/// Returns the variable with the namespaces in which `new` lets more groups write than `old`.
pub(crate) fn writable_env(old: &PoolSecurity, new: &PoolSecurity) -> Env {
    let added = new.groups().filter(|group| {
        group.role != AccessRole::View
            && (old.is_unverified || old.groups().all(|other| other != *group))
    });
    let namespaces: Vec<_> = added
        .filter_map(|group| group.namespace.as_deref())
        .collect();
    env([("WRITABLE", namespaces.join(" "))])
}

/// Returns the variable that lists the groups which lose all of their roles, if there are any.
pub(crate) fn removed_env(old: &PoolSecurity, new: &PoolSecurity) -> Option<Env> {
    // Without single sign-on, nobody is a member of these groups.
    new.oidc.as_ref()?;

    let removed: BTreeSet<_> = old
        .groups()
        .filter(|binding| new.groups().all(|kept| kept.group != binding.group))
        .map(|binding| format!("{OIDC_PREFIX}{}", binding.group))
        .collect();
    if removed.is_empty() {
        return None;
    }
    Some(env([("REMOVED", Vec::from_iter(removed).join("\n"))]))
}

/// Returns the variables with which a step verifies that the pool's provider responds, if it has one.
pub(crate) fn provider_env(pool: &Pool) -> Env {
    let Some(provider) = provider(&pool.security) else {
        return Env::new();
    };
    env([
        ("OIDC_ISSUER", provider.issuer.clone()),
        ("OIDC_CA", provider.authority().unwrap_or_default()),
    ])
}

fn provider(security: &PoolSecurity) -> Option<&OidcProvider> {
    security.oidc.as_ref().map(|oidc| &oidc.provider)
}

/// Adds the step that gives the pool's groups their roles, and removes those of other groups.
pub(crate) fn bind_groups(
    builder: &mut StepBuilder,
    pool: &Pool,
    server: &ServerName,
    needs: &[StepId],
    mut variables: Env,
) -> StepId {
    let lines: Vec<_> = pool.security.groups().map(binding).collect();
    variables.extend(env([("BINDINGS", lines.join("\n"))]));
    let step = builder.add(Action::BindGroups, server, needs, variables);
    builder.policy(step).scope = StepScope::Pool;
    step
}

/// Returns `NAMESPACE/NAME JSON`. A binding's role cannot change, so its name depends on it. The
/// script recognizes pooldeck's bindings by the form of this name.
fn binding(binding: &GroupBinding) -> String {
    let name = format!(
        "pooldeck-oidc-{}",
        &checksum::sha256(binding.to_string())[..CHECKSUM_DIGITS]
    );

    let namespace = binding.namespace.as_deref().unwrap_or_default();
    let group = "rbac.authorization.k8s.io";
    let object = json!({
        "apiVersion": format!("{group}/v1"),
        "kind": if namespace.is_empty() { "ClusterRoleBinding" } else { "RoleBinding" },
        "metadata": {"name": name, "namespace": namespace, "labels": {"pooldeck/oidc": "true"}},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": binding.role},
        "subjects": [{"apiGroup": group, "kind": "Group", "name": format!("{OIDC_PREFIX}{}", binding.group)}],
    });
    format!("{namespace}/{name} {object}")
}

/// Appends the flags that make `request`.
pub(crate) fn add_options(command: CommandLine, request: &SecurityRequest) -> CommandLine {
    let command = command
        .flag("hardened", request.hardened == Some(true))
        .flag("hardened=false", request.hardened == Some(false));

    match request.oidc_groups.as_deref() {
        None => command,
        // An empty value removes all groups, whereas omitting the flag keeps them.
        Some([]) => command.option("oidc-group", [""]),
        Some(groups) => command.option("oidc-group", groups),
    }
}

/// Adds to the preview how the settings of `pool` differ from `old`.
pub(crate) fn describe(
    summary: &mut PlanSummary,
    context: &PlanContext<'_>,
    old: &PoolSecurity,
    pool: &Pool,
) {
    let new = &pool.security;
    let lines = &mut summary.cautions;

    if old.is_unverified {
        lines.push(format!(
            "the cluster's security settings are unknown, and are replaced; hardened: {}, single sign-on: {}",
            new.describe_hardened(),
            new.describe_oidc()
        ));
    }

    match (old.hardened, new.hardened) {
        (false, true) => lines.push(
            "hardened: rejects pods that violate Pod Security `baseline`, except in kube-system and in namespaces with their own level, and gives new containers the default seccomp profile".to_owned(),
        ),
        (true, false) => lines.push("no longer hardened: any user who can create pods can become root on a node".to_owned()),
        _ => (),
    }
    if !new.hardened && !writable_env(old, new)["POOLDECK_WRITABLE"].is_empty() {
        lines.push("`edit` and `admin` can become root on a node, unless their namespace enforces Pod Security".to_owned());
    }
    if new.hardened && !old.hardened && pool.cni == Cni::None {
        lines.push("NetworkPolicy is enforced only if your CNI does so".to_owned());
    }

    if provider(old) != provider(new) {
        if let Some(provider) = provider(new) {
            describe_new_provider(lines, context, pool, provider);
        } else if let Some(provider) = provider(old) {
            lines.push(format!("no longer trusts {}", provider.issuer));
        }
    }
    describe_groups(lines, old, new);
}

/// Describes the provider that `pool` starts to trust, and whether another pool accepts its tokens.
fn describe_new_provider(
    lines: &mut Vec<String>,
    context: &PlanContext<'_>,
    pool: &Pool,
    new: &OidcProvider,
) {
    let OidcProvider {
        issuer,
        client_id,
        username_claim,
        groups_claim,
        ..
    } = new;
    lines.push(format!(
        "trusts {issuer} for the client {client_id}; users are named by `{username_claim}` and grouped by `{groups_claim}`"
    ));

    let shares_client = context
        .fleet
        .pools
        .values()
        .filter(|other| other.name != pool.name)
        .filter_map(|other| provider(&other.security))
        .any(|other| other.issuer == *issuer && other.client_id == *client_id);
    if shares_client {
        lines.push(format!(
            "another pool accepts the same tokens, so root on a control plane of one can reuse them in the other; put `{POOL_PLACEHOLDER}` into `client_id`"
        ));
    }
}

/// Returns the group bindings of `security` that `other` lacks.
fn groups_not_in<'a>(security: &'a PoolSecurity, other: &PoolSecurity) -> Vec<&'a GroupBinding> {
    security
        .groups()
        .filter(|group| other.groups().all(|binding| binding != *group))
        .collect()
}

/// Describes the roles that are granted and revoked, and the namespaces that the new ones need.
fn describe_groups(lines: &mut Vec<String>, old: &PoolSecurity, new: &PoolSecurity) {
    let granted = groups_not_in(new, old);
    if !granted.is_empty() {
        lines.push(format!("grants {}", format::list(&granted, usize::MAX)));
    }

    let revoked = groups_not_in(old, new);
    if !revoked.is_empty() {
        lines.push(format!("revokes {}", format::list(&revoked, usize::MAX)));
    }

    let namespaces: BTreeSet<_> = granted
        .iter()
        .filter_map(|group| group.namespace.as_ref())
        .collect();
    if !namespaces.is_empty() {
        let namespaces = format::list(namespaces, usize::MAX);
        lines.push(format!(
            "creates these namespaces if they are missing: {namespaces}"
        ));
    }
}
