//! `pool set-sources`: applies the inventory's `pooldeck_kubernetes` settings to an existing pool.
//!
//! The pool's record changes when the run starts. The steps do not depend on the previous settings,
//! so repeating the operation completes a cancelled run or distributes a changed password.

use pooldeck_model::{Cni, Pool, PoolName, Repos, Role, ServerName};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::{
    plan::{
        OnFailure, PlanContext, PlanError, PlanSummary, WarningKind,
        builder::{self, StepBuilder},
        command::CommandLine,
        config::{
            flannel,
            repos::{ResolvedRepos, parse_version},
        },
        context::current_version,
        format,
        script::env,
    },
    steps::Action,
};

/// Gives a pool the settings that the inventory has for its first control plane.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct SetSources {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
}

impl Operation for SetSources {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let old = context.pool(&self.pool)?;
        context.cluster(old)?;

        let control_planes = builder::control_planes(old);
        let is_enabled =
            |name: &&ServerName| context.server(name).is_ok_and(|server| server.enabled);
        let Some(first) = control_planes.iter().find(is_enabled) else {
            return Err(PlanError::precondition(
                format!(
                    "no control plane of pool \"{}\" is enabled in the inventory",
                    old.name
                ),
                "list it with `pooldeck_use: true` and the new `pooldeck_kubernetes`",
            ));
        };

        // The version and the overrides stay, because `pool upgrade` and `pool reconfigure` apply
        // them.
        let wanted = &context.server(first)?.repos;
        let pool = Pool {
            version: current_version(context, old, &[])?,
            repos: Repos {
                version: old.repos.version.clone(),
                cluster_configuration: old.repos.cluster_configuration.clone(),
                kubelet_configuration: old.repos.kubelet_configuration.clone(),
                kube_proxy_configuration: old.repos.kube_proxy_configuration.clone(),
                ..wanted.clone()
            },
            ..old.clone()
        };
        let repos = ResolvedRepos::of(&pool.repos, &parse_version(&pool.version)?)?;

        // One at a time and workers first, so that a bad setting affects a single worker.
        let members = pool
            .with_role(Role::Worker)
            .chain(pool.with_role(Role::ControlPlane));
        let (targets, skipped): (Vec<_>, Vec<_>) =
            members.partition(|(name, _)| context.can_change(name));
        let mut builder = StepBuilder::new(OnFailure::Pause);
        let mut previous = Vec::new();
        for (name, member) in &targets {
            let env = env::prepare(&pool, member);
            previous = builder.chain(name, &previous, [(Action::UpdateSources, env)]);
        }

        if pool.cni == Cni::Flannel {
            previous = builder.chain(first, &previous, [(Action::Network, env::Env::new())]);
        }
        let images = env::env([("IMAGES", repos.images)]);
        builder.chain(first, &previous, [(Action::UpdateImages, images)]);

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.policy.must_be_enabled = targets.iter().map(|(name, _)| (*name).clone()).collect();
        draft.baseline(context, old);
        draft.allow_node_networks(context);
        draft.note_rollback("the run pauses at the first failure");
        draft.note_rollback(
            "cancelling reverts nothing; restore the inventory and repeat this command",
        );

        let summary = &mut draft.summary;
        let servers = format::count(targets.len(), "server");
        summary.title = format!("set sources of {}: {servers}", pool.name);
        summary
            .notes
            .push(format!("settings are those of {first} in the inventory"));
        describe_effects(summary, &old.repos, &pool.repos, wanted);

        if pool.cni == Cni::Flannel && flannel::routing(&old.repos) != flannel::routing(&pool.repos)
        {
            // Until both ends have restarted, their ports differ, or their routes are asymmetric, which
            // `rp_filter=1` rejects.
            let message = "restarts Flannel on one node at a time; pod traffic between nodes can be interrupted until all have restarted";
            summary.warn(WarningKind::Disruption, &pool.name, message.to_owned());
        }
        if !skipped.is_empty() {
            let names = format::list(skipped.iter().map(|(name, _)| name), usize::MAX);
            let message = format!(
                "skips {names} (disabled, unreachable or in maintenance); repeat this command later"
            );
            summary.warn(WarningKind::Disruption, &names, message);
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool set-sources", &self.pool)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }
}

/// Lists the changed settings and their effects. `wanted` is what the inventory has, and `new` is
/// the part of it that takes effect.
fn describe_effects(summary: &mut PlanSummary, old: &Repos, new: &Repos, wanted: &Repos) {
    let changes = old.changes(new);

    let mut effects = Vec::new();
    if changes.is_empty() {
        effects.push("no setting changes; the current settings and passwords are applied again");
    }
    effects.push("restarts containerd where its settings change; pods keep running");
    if old.images != new.images {
        effects.push("restarts kube-proxy and CoreDNS from the new registry; control-plane pods keep their images until the next upgrade");
    }
    if old.flannel_image != new.flannel_image
        || old.flannel_cni_plugin_image != new.flannel_cni_plugin_image
    {
        effects.push("restarts Flannel, if pooldeck installed it, with the new images");
    }
    if !new.changes(wanted).is_empty() {
        effects.push("changes to the kubeadm, kubelet and kube-proxy overrides are not applied; use `pool reconfigure` for them");
    }

    summary.cautions = changes;
    summary
        .cautions
        .extend(effects.into_iter().map(str::to_owned));
}
