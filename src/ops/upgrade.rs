//! `pool upgrade`: upgrades the control planes one at a time, then a canary worker, then batches.
//!
//! A node's kubelet is upgraded last, so a node that reports the new version is done. Repeating the
//! request plans only the others. The pool's record changes once all API servers are upgraded.

use std::{collections::BTreeMap, num::NonZeroUsize};

use semver::Version;
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, reboot::parse_batch_size, surge::Surge};
use crate::{
    model::{Pool, PoolName, Role, ServerName, release},
    plan::{
        OnFailure, PlanContext, PlanError, StateChange, Step,
        builder::{self, StepBuilder},
        command::CommandLine,
        env, format,
        pods::PodImpact,
        repos::{self, ResolvedRepos, parse_version},
        rollout::Rollout,
    },
    steps::Action,
};

/// How many minor versions a kubelet may be behind the API servers. See
/// <https://kubernetes.io/releases/version-skew-policy/>.
const MAX_KUBELET_SKEW: u64 = 3;

/// Upgrades a pool to a newer patch release or to the next minor version.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Upgrade {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Kubernetes version, such as 1.37.3; a minor version selects its default patch release
    #[arg(long)]
    pub version: String,
    /// Number of workers to upgrade at a time, after the canary
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_batch_size)]
    pub max_unavailable: NonZeroUsize,
    /// Borrow spares during the upgrade, so that capacity never drops
    #[arg(long)]
    pub surge: bool,
    /// Continue even if clients have used APIs that the new version removes
    #[arg(long)]
    pub allow_removed_apis: bool,
}

impl Operation for Upgrade {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool(&self.pool)?;
        let target = parse_version(&self.version)?;
        release::require_supported(&target)?;
        if !target.pre.is_empty() || !target.build.is_empty() {
            let message = format!("v{target} is not a stable release");
            return Err(PlanError::invalid(message, "use a version such as 1.37.3"));
        }
        let versions = kubelet_versions(context, pool)?;
        let is_outdated = |name: &ServerName| versions.get(name).is_some_and(|it| *it < target);
        let rollout = Rollout::new(context, pool, "upgrade", self.max_unavailable, is_outdated)?;
        check_skew(pool, &versions, &target)?;
        let repos = ResolvedRepos::of(&pool.repos, &target)?;
        for name in rollout.batches().iter().flatten() {
            check_host(context, pool, name, &repos)?;
        }
        if !self.surge || rollout.workers.is_empty() {
            return Ok(self.draft(context, &rollout, &versions, &repos, None));
        }

        // The spares join first, and must not be newer than any API server.
        let control_planes = versions.iter().filter(|it| pool.is_control_plane(it.0));
        let oldest = control_planes.map(|it| it.1).min().unwrap_or(&target);
        let surge = Surge::select(context, pool, &rollout.workers, format!("v{oldest}"))?;
        let rollout = Rollout {
            pool: &surge.pool,
            ..rollout
        };
        let without_surge = Self {
            surge: false,
            ..self.clone()
        };
        let upgrade = without_surge.draft(context, &rollout, &versions, &repos, Some(&surge));
        surge.around(context, self.clone().into(), upgrade, &format!("v{target}"))
    }

    fn command(&self) -> CommandLine {
        let max_unavailable = Some(self.max_unavailable).filter(|count| count.get() > 1);
        CommandLine::new("pool upgrade", &self.pool)
            .option("version", [&self.version])
            .option("max-unavailable", max_unavailable)
            .flag("surge", self.surge)
            .flag("allow-removed-apis", self.allow_removed_apis)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "upgrading"
    }
}

impl Upgrade {
    /// Returns a request with the default options.
    pub fn new(pool: PoolName, version: &str) -> Self {
        Self {
            pool,
            version: version.to_owned(),
            max_unavailable: NonZeroUsize::MIN,
            surge: false,
            allow_removed_apis: false,
        }
    }

    fn draft(
        &self,
        context: &PlanContext<'_>,
        rollout: &Rollout<'_>,
        versions: &BTreeMap<&ServerName, Version>,
        repos: &ResolvedRepos,
        surge: Option<&Surge>,
    ) -> Draft {
        let (pool, target, batches) = (rollout.pool, &repos.version, rollout.batches());
        if batches.is_empty() && pool.version == format!("v{target}") {
            let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), Vec::new());
            draft.baseline(context, pool);
            draft.summary.title = format!("{} already runs v{target}", pool.name);
            return draft;
        }
        let spares = surge.map(Surge::nodes).unwrap_or_default();
        let own_pool = context.fleet.pools.get(&pool.name).unwrap_or(pool);
        let pods = PodImpact::temporary_with(context, own_pool, &batches, &spares);
        let steps = self.steps(rollout, target, &pods.accepted_losses());
        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), steps);
        rollout.describe(&mut draft, context, Some(pods));
        draft.note_rollback("an upgraded node cannot be downgraded");
        draft.note_rollback(
            "cancelling finishes the nodes in progress; repeat the command to upgrade the rest",
        );

        let summary = &mut draft.summary;
        let oldest = versions.values().min().unwrap_or(target);
        let servers = format::count(batches.concat().len(), "server");
        summary.title = format!(
            "upgrade {} from v{oldest} to v{target}: {servers}",
            pool.name
        );
        summary.notes.insert(0, repos.describe());
        summary.unknown.extend(repos::untested(target));
        summary
            .cautions
            .extend(release::end_of_life(target, context.now, 0));
        if !rollout.control_planes.is_empty() {
            let removed_apis = if self.allow_removed_apis {
                "does not check for removed APIs"
            } else {
                "checks for removed APIs in use"
            };
            summary.cautions.extend([
                format!("the run first {removed_apis}, backs up the pool and pulls the images"),
                "kubeadm also upgrades etcd, CoreDNS and kube-proxy, and renews the certificates; the CNI and other add-ons are not upgraded".to_owned(),
            ]);
        }
        draft
    }

    fn steps(&self, rollout: &Rollout<'_>, target: &Version, accepted_losses: &str) -> Vec<Step> {
        let (pool, version) = (rollout.pool, format!("v{target}"));
        let mut builder = StepBuilder::new(OnFailure::Pause);
        let mut checks = env::env([("VERSION", version.clone())]);
        if !self.allow_removed_apis {
            checks.extend(env::env([("REMOVED_IN", release::minor(target))]));
        }
        let backup = if rollout.control_planes.is_empty() {
            Vec::new()
        } else {
            rollout.check_and_back_up(&mut builder, &checks)
        };
        let mut prepared = Vec::new();
        for name in rollout.batches().iter().flatten() {
            let env = rollout.node_env(name);
            prepared.push(builder.add(Action::PrepareUpgrade, name, &backup, env));
        }

        let work = |name: &ServerName| {
            let control_plane = pool
                .is_control_plane(name)
                .then_some(Action::UpgradeControlPlane);
            let actions = control_plane.into_iter().chain([Action::UpgradeKubelet]);
            let steps = actions.map(|action| (action, rollout.node_env(name)));
            steps.chain(rollout.canary_test(name)).collect()
        };
        let roll = |builder: &mut StepBuilder, batches, needs: &[_]| {
            builder::roll(builder, pool, batches, needs, accepted_losses, work)
        };
        let upgraded = roll(&mut builder, &rollout.control_planes, &prepared);
        // No kubelet may be newer than an API server, even if a control plane was skipped.
        let verified = rollout.verify(&mut builder, &upgraded, &version, false);
        let changes = &mut builder.policy(verified).on_success;
        changes.push(StateChange::SetVersion(version.clone()));
        if !rollout.workers.is_empty() {
            let upgraded = roll(&mut builder, &rollout.workers, &[verified]);
            rollout.verify(&mut builder, &upgraded, &version, true);
        }
        builder.steps
    }
}

/// Returns the versions of the members that have a Node.
fn kubelet_versions<'a>(
    context: &PlanContext<'_>,
    pool: &'a Pool,
) -> Result<BTreeMap<&'a ServerName, Version>, PlanError> {
    let nodes = &context.cluster(pool)?.nodes;
    let mut versions = BTreeMap::new();
    for name in pool.members.keys() {
        if let Some(node) = nodes.get(name.as_str()) {
            versions.insert(name, parse_version(&node.version)?);
        }
    }
    Ok(versions)
}

fn check_skew(
    pool: &Pool,
    versions: &BTreeMap<&ServerName, Version>,
    target: &Version,
) -> Result<(), PlanError> {
    for (name, version) in versions {
        let (allowed_skew, rule) = match pool.members[*name].role {
            Role::ControlPlane => (1, "a control plane cannot skip a minor version"),
            Role::Worker => (MAX_KUBELET_SKEW, "its kubelet would be too far behind"),
        };
        let (reason, hint) = if version > target {
            (
                "downgrades are not supported",
                format!("use v{version} or newer"),
            )
        } else if version.minor + allowed_skew < target.minor {
            let next = format!("{}.{}", version.major, version.minor + allowed_skew);
            (rule, format!("upgrade to {next} first"))
        } else {
            continue;
        };
        let reason = format!("it runs v{version}, and {reason}");
        return Err(PlanError::cannot("upgrade", name, reason, hint));
    }
    Ok(())
}

/// Fails if the server's runtime or cgroup version cannot run the new kubelet.
fn check_host(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
    repos: &ResolvedRepos,
) -> Result<(), PlanError> {
    let status = context.observed.servers.get(name);
    let Some(facts) = status.and_then(|it| it.facts.as_ref()) else {
        return Ok(());
    };
    if let Some(installed) = repos.outdated_containerd(facts) {
        let (version, minimum) = (&repos.version, repos.min_containerd());
        let reason = format!("Kubernetes v{version} needs containerd {minimum}, not {installed}");
        let hint = "drain the node and upgrade containerd, or replace the server";
        return Err(PlanError::cannot("upgrade", name, reason, hint));
    }
    repos::incompatibility(&repos.version, &pool.repos, facts).map_or(Ok(()), |reason| {
        let hint = format!("then run `pooldeck pool set-sources {}`", pool.name);
        Err(PlanError::cannot("upgrade", name, reason, hint))
    })
}
