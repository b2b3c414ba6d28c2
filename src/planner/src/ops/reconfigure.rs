//! `pool reconfigure`: rolls the inventory's kubeadm, kube-proxy, kubelet and containerd settings
//! through a pool, in that order, together with the pool's security settings.
//!
//! The pool's record says which overrides to revert, so each kind is recorded only once it has been
//! applied. The steps on the nodes are always planned and change only what differs. That lets a
//! later run finish or revert a cancelled one.

use std::num::NonZeroUsize;

use pooldeck_model::{
    Pool, PoolName, Repos, ServerName, hint,
    pool::security::{PoolSecurity, SecurityRequest},
    shell, suggest,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Draft, Operation, reboot::parse_batch_size};
use crate::{
    plan::{
        OnFailure, PlanContext, PlanError, StateChange, StepId,
        builder::{self, StepBuilder},
        checks::etcd_upgrade::EtcdUpgrade,
        command::CommandLine,
        config::{
            config_patch, kubeadm,
            repos::{ResolvedRepos, parse_version},
            security,
        },
        context::current_version,
        format,
        pods::PodImpact,
        procedures::rollout::{Rollout, VerifyScope},
        script::env::{self, Env},
    },
    steps::Action,
};

/// kubeadm's certificates, each with the JSON pointer of its extra names in `ClusterConfiguration`.
const CERTIFICATES: [(&str, &str); 3] = [
    ("apiserver", "/apiServer/certSANs"),
    ("etcd-server", "/etcd/local/serverCertSANs"),
    ("etcd-peer", "/etcd/local/peerCertSANs"),
];

/// Fields of `ClusterConfiguration` that do not affect a running control plane, and when they apply.
const DEFERRED: [(&str, &str); 5] = [
    ("certificateValidityPeriod", "to certificates issued later"),
    ("encryptionAlgorithm", "to keys generated later"),
    ("caCertificateValidityPeriod", "only to new pools"),
    ("dns", "at the next upgrade"),
    ("proxy", "at the next upgrade"),
];

/// Gives a pool the configuration that the inventory has for its first control plane.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Reconfigure {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Number of workers to reconfigure at a time, after the canary
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_batch_size)]
    pub max_unavailable: NonZeroUsize,
    #[command(flatten)]
    #[serde(
        default,
        skip_serializing_if = "pooldeck_model::cluster::scheduling::is_default"
    )]
    pub security: SecurityRequest,
}

impl Reconfigure {
    /// Returns a request that changes one worker at a time, and keeps the security settings.
    pub fn new(pool: PoolName) -> Self {
        Self {
            pool,
            max_unavailable: NonZeroUsize::MIN,
            security: SecurityRequest::default(),
        }
    }
}

impl Operation for Reconfigure {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let stored = context.pool(&self.pool)?;
        require_stated_security(stored, &self.security)?;

        let pool = Pool {
            version: current_version(context, stored, &[])?,
            ..stored.clone()
        };
        let rollout = Rollout::new(context, &pool, "reconfigure", self.max_unavailable, |_| {
            true
        })?;
        rollout.require_control_planes("reconfigure")?;

        // Take only the overrides and containerd's settings. `pool set-sources` applies the rest.
        let old = &pool.repos;
        let wanted = &context.server(&rollout.coordinator)?.repos;
        let new = Repos {
            cluster_configuration: wanted.cluster_configuration.clone(),
            kube_proxy_configuration: wanted.kube_proxy_configuration.clone(),
            kubelet_configuration: wanted.kubelet_configuration.clone(),
            ..with_containerd_settings(old, wanted)
        };
        let version = parse_version(&pool.version)?;
        let repos = ResolvedRepos::of(&new, &version)?;
        let target = Pool {
            security: security::resolve(&pool, &self.security, wanted)?,
            repos: new.clone(),
            ..pool.clone()
        };

        let hint = hint!(
            "run {} first",
            suggest!("addon enable", "{} {}", pool.name, security::POLICY_ADDON)
        );
        security::require_network_policy(&target, hint)?;

        // kubeadm replaces etcd's image together with the other manifests.
        let etcd_upgrade = if EtcdUpgrade::pinned_tag(&pool) == EtcdUpgrade::pinned_tag(&target) {
            None
        } else {
            Some(EtcdUpgrade::check(context, &target, &version)?)
        };

        // Restarting containerd keeps pods running, but a restarted kubelet may reject them.
        let needs_drains = security::kubelet_overrides(&pool)
            != security::kubelet_overrides(&target)
            || (pool.security.is_unverified && target.security.hardened);
        let pods = needs_drains.then(|| PodImpact::temporary(context, &pool, &rollout.batches()));

        let mut builder = StepBuilder::new(OnFailure::Pause);
        let needs = reconfigure_control_planes(&mut builder, &rollout, &target, &repos);
        let needs = reconfigure_kube_proxy(&mut builder, &rollout, &needs, &new);
        let needs = reconfigure_nodes(&mut builder, &rollout, &needs, &target, pods.as_ref());
        let verified = rollout.verify(&mut builder, &needs, &pool.version, VerifyScope::AllNodes);
        record_repos(&mut builder, verified, new.clone());
        record_security(&mut builder, verified, target.security.clone());

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        rollout.describe(&mut draft, context, pods);
        draft.allow_node_networks(context);
        draft
            .note_rollback("a control plane or kubelet that fails gets its previous settings back");
        draft.note_rollback(describe_cancellation(&pool, &target));

        let summary = &mut draft.summary;
        let servers = format::count(rollout.batches().concat().len(), "server");
        summary.title = format!("reconfigure {}: {servers}", pool.name);
        summary.notes.push(format!(
            "settings are those of {} in the inventory",
            rollout.coordinator
        ));
        security::describe(summary, context, &pool.security, &target);
        summary.cautions.extend(effects(&pool, &target, wanted));
        if let Some(upgrade) = etcd_upgrade {
            upgrade.describe(summary, &target);
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let max_unavailable = Some(self.max_unavailable).filter(|count| count.get() > 1);
        let command = CommandLine::new("pool reconfigure", &self.pool)
            .option("max-unavailable", max_unavailable);
        security::add_options(command, &self.security)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "updating"
    }
}

/// Fails if `request` leaves out a security setting whose current value is unknown. Such a setting
/// cannot be kept, so the run would turn it off.
fn require_stated_security(pool: &Pool, request: &SecurityRequest) -> Result<(), PlanError> {
    if pool.security != PoolSecurity::UNKNOWN {
        return Ok(());
    }

    let mut missing = Vec::new();
    // An adopted pool cannot have been hardened.
    if request.hardened.is_none() && !pool.adopted {
        missing.push("`--hardened` or `--hardened=false`");
    }
    if request.oidc_groups.is_none() {
        missing.push("`--oidc-group` for each group, or `--oidc-group ''` for no single sign-on");
    }
    if missing.is_empty() {
        return Ok(());
    }

    Err(PlanError::precondition(
        format!(
            "the security settings of pool \"{}\" are unknown, so they cannot be kept",
            pool.name
        ),
        format!("give `pool reconfigure` {}", missing.join(", and ")),
    ))
}

/// Says what cancelling leaves, and how to return from `target` to the settings of `pool`.
fn describe_cancellation(pool: &Pool, target: &Pool) -> &'static str {
    let changes_inventory_settings = pool.repos != target.repos;
    let changes_options = pool.security.hardened != target.security.hardened
        || pool.security.groups().ne(target.security.groups());

    match (changes_inventory_settings, changes_options) {
        (true, true) => {
            "cancelling reverts nothing else; restore the inventory and repeat this command with the previous values"
        }
        (true, false) => {
            "cancelling reverts nothing else; restore the inventory and repeat this command"
        }
        (false, true) => {
            "cancelling reverts nothing else; repeat this command with the previous values"
        }
        (false, false) => "cancelling reverts nothing else",
    }
}

/// Returns `repos` with the settings of `source` that configure containerd.
fn with_containerd_settings(repos: &Repos, source: &Repos) -> Repos {
    Repos {
        registry_mirrors: source.registry_mirrors.clone(),
        registry_credentials: source.registry_credentials.clone(),
        insecure_registry: source.insecure_registry,
        proxy: source.proxy.clone(),
        ca_certificates: source.ca_certificates.clone(),
        ..repos.clone()
    }
}

/// Makes `step` store `repos` in the pool's record when it succeeds.
fn record_repos(builder: &mut StepBuilder, step: StepId, repos: Repos) {
    let change = StateChange::SetRepos(Box::new(repos));
    builder.policy(step).on_success.push(change);
}

/// Makes `step` store `security` in the pool's record when it succeeds.
fn record_security(builder: &mut StepBuilder, step: StepId, security: PoolSecurity) {
    let change = StateChange::SetSecurity(Box::new(security));
    builder.policy(step).on_success.push(change);
}

/// Adds the step that applies `edit` to the `ConfigMap` called `name`.
fn update_config_map(
    builder: &mut StepBuilder,
    rollout: &Rollout<'_>,
    needs: &[StepId],
    name: &str,
    mut edit: Env,
) -> StepId {
    edit.extend(env::env([("CONFIG_MAP", name.to_owned())]));
    builder.add(Action::UpdateConfigMap, &rollout.coordinator, needs, edit)
}

/// Adds the steps that back up the pool and give `kubeadm-config` the overrides of `target`.
/// Returns the last one, or `None` if the overrides are known to be in place.
fn update_cluster_configuration(
    builder: &mut StepBuilder,
    rollout: &Rollout<'_>,
    target: &Pool,
    repos: &ResolvedRepos,
) -> Option<StepId> {
    let pool = rollout.pool;
    let before = &security::cluster_overrides(pool);
    let after = &security::cluster_overrides(target);
    if before == after && !pool.security.is_unverified {
        return None;
    }

    // The manifests must be regenerated, and so must each certificate whose extra names change.
    let certificates = CERTIFICATES
        .into_iter()
        .filter(|(_, names)| before.0.pointer(names) != after.0.pointer(names));
    let pending = certificates
        .map(|(name, _)| name)
        .chain(["manifests"])
        .collect::<Vec<_>>();
    let checks = env::env([
        ("VERSION", pool.version.clone()),
        ("PENDING", pending.join(" ")),
        ("MANAGED", managed_settings(&after.0).join(" ")),
    ]);
    let backup = rollout.check_and_back_up(builder, &checks);
    let prepared = prepare_api_servers(builder, rollout, &backup, target);

    let generated = if pool.adopted {
        Value::Null
    } else {
        kubeadm::cluster_configuration(pool, &pool.members[&rollout.coordinator], repos)
    };
    let edit = security::edit(target, &generated, before, after);
    let updated = update_config_map(builder, rollout, &prepared, "kubeadm-config", edit);

    let recorded = Repos {
        cluster_configuration: target.repos.cluster_configuration.clone(),
        ..pool.repos.clone()
    };
    record_repos(builder, updated, recorded);
    if pool.security != target.security {
        // A control plane that joins from now on needs the new files, but nothing is in effect yet.
        let pending = PoolSecurity {
            is_unverified: true,
            ..target.security.clone()
        };
        record_security(builder, updated, pending);
    }
    Some(updated)
}

/// Adds the steps that update the cluster's configuration and OIDC role bindings, and then each
/// control plane in turn.
fn reconfigure_control_planes(
    builder: &mut StepBuilder,
    rollout: &Rollout<'_>,
    target: &Pool,
    repos: &ResolvedRepos,
) -> Vec<StepId> {
    let updated = update_cluster_configuration(builder, rollout, target, repos);
    let mut needs = Vec::from_iter(updated);

    let old = &rollout.pool.security;
    let new = &target.security;
    if old.oidc.is_some() || new.oidc.is_some() || old.is_unverified {
        let variables = security::writable_env(old, new);
        let bound = security::bind_groups(builder, target, &rollout.coordinator, &needs, variables);
        // If only the groups change, this step alone puts the new settings into effect.
        if updated.is_none() {
            record_security(builder, bound, new.clone());
        }
        needs = vec![bound];
    }

    for name in rollout.control_planes.iter().flatten() {
        let step = (Action::ReconfigureControlPlane, rollout.node_env(name));
        needs = builder.chain(name, &needs, [step]);
    }

    // Any namespace admin can bind a removed group again. The search for such bindings has a step of
    // its own, so that cancelling the run there does not leave the group in the pool's settings.
    if let Some(removed) = security::removed_env(old, new) {
        let server = &rollout.coordinator;
        needs = vec![security::bind_groups(
            builder, target, server, &needs, removed,
        )];
    }
    needs
}

/// Adds the steps that write the files for the new flags, once they have checked that those will work.
fn prepare_api_servers(
    builder: &mut StepBuilder,
    rollout: &Rollout<'_>,
    needs: &[StepId],
    target: &Pool,
) -> Vec<StepId> {
    let old = rollout.pool;
    let mut variables = security::files_env(target);
    if variables.is_empty() {
        return needs.to_vec();
    }

    // An outage of the provider must not block other changes.
    if security::provider_env(old) != security::provider_env(target) {
        variables.extend(security::provider_env(target));
    }
    if target.security.hardened && !old.security.is_enforced() {
        variables.extend(env::env([("ENFORCES", "baseline".to_owned())]));
    }

    target
        .with_role(pooldeck_model::Role::ControlPlane)
        .map(|(name, _)| builder.add(Action::PrepareApiServer, name, needs, variables.clone()))
        .collect()
}

/// Returns the flags and mount paths that a `ClusterConfiguration` gives the static pods.
fn managed_settings(configuration: &Value) -> Vec<String> {
    let mut settings = Vec::new();
    for component in [
        &configuration["etcd"]["local"],
        &configuration["apiServer"],
        &configuration["controllerManager"],
        &configuration["scheduler"],
    ] {
        for (list, key, prefix) in [
            ("extraArgs", "name", "--"),
            ("extraVolumes", "mountPath", ""),
        ] {
            let items = component[list].as_array();
            let values = items
                .into_iter()
                .flatten()
                .filter_map(|item| item[key].as_str());
            settings.extend(values.map(|value| format!("{prefix}{value}")));
        }
    }
    settings
}

/// Adds the steps that apply kube-proxy's overrides, if they have changed.
fn reconfigure_kube_proxy(
    builder: &mut StepBuilder,
    rollout: &Rollout<'_>,
    needs: &[StepId],
    new: &Repos,
) -> Vec<StepId> {
    let pool = rollout.pool;
    let before = &pool.repos.kube_proxy_configuration;
    let after = &new.kube_proxy_configuration;
    if before == after {
        return needs.to_vec();
    }

    let edit = config_patch::between(&Value::Null, before, after);
    let updated = update_config_map(builder, rollout, needs, "kube-proxy", edit);

    // This replaces all recorded settings, so it must include the cluster overrides of the earlier
    // steps.
    let recorded = Repos {
        cluster_configuration: new.cluster_configuration.clone(),
        kube_proxy_configuration: after.clone(),
        ..pool.repos.clone()
    };
    record_repos(builder, updated, recorded);
    vec![rollout.verify(
        builder,
        &[updated],
        &pool.version,
        VerifyScope::ControlPlanes,
    )]
}

/// Adds the steps that reconfigure containerd and the kubelet. Workers go first, so that a bad
/// setting affects only the canary. Nodes are drained if `pods` is set.
fn reconfigure_nodes(
    builder: &mut StepBuilder,
    rollout: &Rollout<'_>,
    needs: &[StepId],
    target: &Pool,
    pods: Option<&PodImpact>,
) -> Vec<StepId> {
    let pool = rollout.pool;
    let new = &target.repos;

    // pooldeck takes over the containerd configuration of an adopted node only on request.
    let updates_containerd =
        !pool.adopted || with_containerd_settings(&pool.repos, new) != pool.repos;
    let work = |name: &ServerName| {
        let member = &pool.members[name];
        let mut kubelet = rollout.node_env(name);
        kubelet.extend(env::env([
            ("KUBELET_PATCH", kubeadm::kubelet_drop_in(member, target)),
            ("KUBELET_OVERRIDES", kubeadm::kubelet_overrides(target)),
        ]));

        let mut steps = Vec::new();
        if updates_containerd {
            steps.push((Action::UpdateSources, env::prepare(pool, member)));
        }
        steps.push((Action::ReconfigureKubelet, kubelet));
        steps
    };

    let batches = [&rollout.workers[..], &rollout.control_planes[..]].concat();
    if let Some(pods) = pods {
        return builder::roll(
            builder,
            rollout.context,
            pool,
            &batches,
            needs,
            &pods.accepted_losses(),
            work,
        );
    }
    builder::roll_in_place(builder, rollout.context, pool, &batches, needs, work)
}

/// Returns the API server's `encryption-provider-config` argument in a `ClusterConfiguration`.
fn encryption_file(configuration: &Value) -> Option<&Value> {
    let mut arguments = configuration["apiServer"]["extraArgs"].as_array()?.iter();
    arguments.find(|argument| argument["name"] == "encryption-provider-config")
}

/// Lists the changed settings and their effects. `wanted` is what the inventory has, and `target`
/// has the part of it that takes effect.
fn effects(pool: &Pool, target: &Pool, wanted: &Repos) -> Vec<String> {
    let old = &pool.repos;
    let new = &target.repos;
    let mut lines = old.changes(new);
    let before = &security::cluster_overrides(pool).0;
    let after = &security::cluster_overrides(target).0;

    let mut effects = Vec::new();
    if lines.is_empty() && pool.security == target.security {
        effects.push(
            "no setting changes; only nodes that differ from the current settings are updated",
        );
    }
    if target.security.has_default_flags && !pool.security.has_default_flags {
        effects.push("applies the current secure defaults: profiling is off, and a pod's ServiceAccount token expires after an hour, so clients must read it again");
    }

    if before != after {
        effects.push(
            "backs up the pool, then restarts the control-plane components whose settings change",
        );
        if encryption_file(before) != encryption_file(after) {
            effects.push("`encryption-provider-config` changes: Secrets become unreadable unless the new file has every key that is in use");
        }
        if pool.adopted {
            effects.push("a removed override returns to kubeadm's default, not to its value before the adoption");
        }
    }

    if old.kube_proxy_configuration != new.kube_proxy_configuration {
        effects.push("restarts kube-proxy, one node at a time");
    }
    if security::kubelet_overrides(pool) != security::kubelet_overrides(target) {
        effects.push("drains each node and restarts its kubelet");
    }
    if with_containerd_settings(old, new) != *old {
        effects.push("restarts containerd where its settings change; pods keep running");
    }
    lines.extend(effects.into_iter().map(str::to_owned));

    for (field, when) in DEFERRED {
        if before[field] != after[field] {
            lines.push(format!("`{field}` applies {when}"));
        }
    }
    if !new.changes(wanted).is_empty() {
        lines.push(format!(
            "other settings differ too; apply them with {}",
            shell!("pooldeck pool set-sources {}", pool.name)
        ));
    }
    lines
}
