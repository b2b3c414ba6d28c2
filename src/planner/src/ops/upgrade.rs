//! `pool upgrade`: upgrades the control planes one at a time, then a canary worker, then batches.
//!
//! A node's kubelet is upgraded last, so a node that reports the new version is done. Repeating the
//! request plans only the others. The pool's record changes once all API servers are upgraded.
//! The virtual IP's services and Flannel follow in passes of their own, which drain nothing.

use std::{collections::BTreeMap, num::NonZeroUsize};

use jiff::SignedDuration;
use pooldeck_model::{
    Cni, FlannelRelease, Observed, Pool, PoolName, Repos, Role, ServerName, hint,
    host::packages::ContainerdVersion, pool::release, shell, suggest,
};
use semver::Version;
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, reboot::parse_batch_size, surge::Surge};
use crate::{
    plan::{
        OnFailure, PlanContext, PlanError, StateChange, StepId, StepScope,
        builder::{self, StepBuilder},
        checks::etcd_upgrade::EtcdUpgrade,
        command::CommandLine,
        config::{
            flannel,
            repos::{self, ResolvedRepos, parse_version},
        },
        format,
        pods::PodImpact,
        procedures::rollout::{Rollout, VerifyScope},
        script::env::{self, Env},
    },
    steps::Action,
};

/// How many minor versions a kubelet may be behind the API servers. See
/// <https://kubernetes.io/releases/version-skew-policy/>.
const MAX_KUBELET_SKEW: u64 = 3;

/// Maximum age of a package report that lets the upgrade skip a node. An older one may miss a new package.
const MAX_REPORT_AGE: SignedDuration = SignedDuration::from_mins(15);

/// How many servers a caution names before it abbreviates.
const LISTED_SERVERS: usize = 8;

/// Upgrades Kubernetes to a newer patch release or the next minor version, and the other components.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "command-line flags")]
pub struct Upgrade {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Kubernetes version, such as 1.37.3; a minor version selects its default patch release
    #[arg(long)]
    pub version: Option<String>,
    /// Version of containerd.io, which includes runc, such as 2.3.7 or 2.3.7-2
    #[arg(long, value_name = "VERSION")]
    pub containerd: Option<ContainerdVersion>,
    /// Upgrade runc where it is a package of the distribution
    #[arg(long)]
    pub runc: bool,
    /// Upgrade Flannel to the inventory's images, or else to the release that new pools get
    #[arg(long)]
    pub flannel: bool,
    /// Upgrade HAProxy and keepalived, which serve the virtual IP
    #[arg(long)]
    pub load_balancer: bool,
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

/// The components to upgrade on one drained node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct NodeWork {
    containerd: bool,
    runc: bool,
    kubernetes: bool,
}

/// The target versions and per-node work of a validated request.
struct Targets<'a> {
    /// The repositories of the target Kubernetes version.
    repos: ResolvedRepos,
    /// The oldest kubelet version before the upgrade. `None` if Kubernetes is not upgraded.
    from: Option<Version>,
    nodes: BTreeMap<&'a ServerName, NodeWork>,
    /// The pool's sources with the new images, if Flannel is upgraded.
    flannel: Option<Repos>,
    /// `None` unless a control plane gets another version of Kubernetes.
    etcd: Option<EtcdUpgrade>,
}

impl Targets<'_> {
    /// Returns the nodes whose work matches `is_selected`.
    fn names(&self, is_selected: impl Fn(&NodeWork) -> bool) -> Vec<&ServerName> {
        self.nodes
            .iter()
            .filter(|(_, work)| is_selected(work))
            .map(|(name, _)| *name)
            .collect()
    }
}

impl Operation for Upgrade {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        // Use the inventory's current list of releases, which may have more than the pool's record.
        let stored = context.pool(&self.pool)?;
        let mut pool = stored.clone();
        pool.repos.releases = context.fleet.inventory_repos(stored).releases.clone();
        let pool = &pool;

        let versions = kubelet_versions(context, pool)?;
        let mut targets = self.targets(context, pool, &versions)?;
        let is_drained = |name: &ServerName| targets.nodes.contains_key(name);
        let rollout = Rollout::new(context, pool, "upgrade", self.max_unavailable, is_drained)?;
        if targets.from.is_some() || self.flannel || self.load_balancer {
            rollout.require_control_planes("upgrade")?;
        }
        targets
            .nodes
            .retain(|name, _| !rollout.skipped.contains_key(*name));
        if upgrades_control_plane(pool, &targets) {
            targets.etcd = Some(EtcdUpgrade::check(context, pool, &targets.repos.version)?);
        }

        if !self.surge || rollout.workers.is_empty() {
            let mut draft = self.draft(&rollout, &targets, None);
            if self.surge && !draft.steps.is_empty() {
                let caution = "`--surge` borrows no spare, because no worker is drained";
                draft.summary.cautions.push(caution.to_owned());
            }
            return Ok(draft);
        }

        // The spares join first, and must not be newer than any API server.
        let target = &targets.repos.version;
        let oldest = versions
            .iter()
            .filter(|(name, _)| pool.is_control_plane(name))
            .map(|(_, version)| version)
            .min()
            .unwrap_or(target);
        let surge = Surge::select(context, pool, &rollout.workers, format!("v{oldest}"))?;
        let rollout = Rollout {
            pool: &surge.pool,
            ..rollout
        };

        let without_surge = Self {
            surge: false,
            ..self.clone()
        };
        let upgrade = without_surge.draft(&rollout, &targets, Some(&surge));
        surge.around(context, self.clone().into(), upgrade, &format!("v{target}"))
    }

    fn command(&self) -> CommandLine {
        let max_unavailable = Some(self.max_unavailable).filter(|count| count.get() > 1);
        CommandLine::new("pool upgrade", &self.pool)
            .option("version", &self.version)
            .option("containerd", &self.containerd)
            .flag("runc", self.runc)
            .flag("flannel", self.flannel)
            .flag("load-balancer", self.load_balancer)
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
    /// Returns a request to upgrade Kubernetes, with the default options.
    pub fn new(pool: PoolName, version: &str) -> Self {
        Self {
            version: Some(version.to_owned()),
            ..Self::nothing(pool)
        }
    }

    /// Returns a request that selects no component.
    pub const fn nothing(pool: PoolName) -> Self {
        Self {
            pool,
            version: None,
            containerd: None,
            runc: false,
            flannel: false,
            load_balancer: false,
            max_unavailable: NonZeroUsize::MIN,
            surge: false,
            allow_removed_apis: false,
        }
    }

    /// Returns whether the request selects any component.
    pub const fn has_target(&self) -> bool {
        self.version.is_some()
            || self.containerd.is_some()
            || self.runc
            || self.flannel
            || self.load_balancer
    }

    /// Returns whether a member still lacks a component that this request upgrades. Flannel's
    /// `DaemonSet` replaces a skipped pod by itself.
    pub fn is_pending_on(&self, observed: &Observed, pool: &Pool, name: &ServerName) -> bool {
        let lacks_kubernetes = self.version.as_ref().is_some_and(|wanted| {
            let node = observed
                .pools
                .get(&pool.name)
                .and_then(|cluster| cluster.nodes.get(name.as_str()));
            let installed = node.and_then(|node| parse_version(&node.version).ok());
            installed < pool.repos.releases.parse(wanted).ok()
        });

        let status = observed.servers.get(name);
        let runc = status.and_then(|status| status.packages.as_ref()?.installed.get("runc"));
        lacks_kubernetes
            || observed.containerd(pool, name) < self.containerd
            || (self.runc && runc.is_some_and(|runc| runc.candidate != runc.version))
    }

    /// Validates the requested versions, and finds the work for each node. `versions` are those of
    /// the kubelets.
    fn targets<'a>(
        &self,
        context: &PlanContext<'_>,
        pool: &'a Pool,
        versions: &BTreeMap<&ServerName, Version>,
    ) -> Result<Targets<'a>, PlanError> {
        self.check_components(context, pool)?;
        let version = match &self.version {
            Some(text) => kubernetes_target(pool, versions, text)?,
            None => parse_version(&pool.version)?,
        };
        let repos = ResolvedRepos::of(&pool.repos, &version)?;

        let minimum = repos.min_containerd();
        if let Some(wanted) = &self.containerd
            && wanted.release < *minimum
        {
            let message = format!("Kubernetes v{version} needs containerd {minimum}, not {wanted}");
            return Err(PlanError::invalid(message, "choose a newer containerd"));
        }

        let mut nodes = BTreeMap::new();
        for name in pool.members.keys() {
            let kubernetes = self.version.is_some()
                && versions.get(name).is_some_and(|kubelet| *kubelet < version);
            if kubernetes {
                check_host(context, pool, name, &repos)?;
            }

            let installed = context.observed.containerd(pool, name);
            let containerd = match (&self.containerd, installed) {
                (Some(wanted), Some(installed)) if installed.release > wanted.release => {
                    let reason =
                        format!("it runs containerd {installed}, and downgrades are not supported");
                    let hint = format!("use {} or newer", installed.release);
                    return Err(PlanError::cannot("upgrade", name, reason, hint));
                }
                (Some(wanted), installed) => installed.is_none_or(|installed| installed < *wanted),
                // Without `--containerd`, it is upgraded only where the new kubelet needs that.
                (None, installed) => {
                    kubernetes && installed.is_some_and(|installed| installed.release < *minimum)
                }
            };

            let work = NodeWork {
                containerd,
                // The containerd.io package brings its own runc.
                runc: self.runc && !containerd && may_have_outdated_runc(context, name),
                kubernetes,
            };
            if work != NodeWork::default() {
                nodes.insert(name, work);
            }
        }

        let oldest = versions.values().min().unwrap_or(&version);
        let inventory = context.fleet.inventory_repos(pool);
        Ok(Targets {
            from: self.version.is_some().then(|| oldest.clone()),
            repos,
            nodes,
            etcd: None,
            flannel: self.flannel.then(|| Repos {
                flannel_image: inventory.flannel_image.clone(),
                flannel_cni_plugin_image: inventory.flannel_cni_plugin_image.clone(),
                ..pool.repos.clone()
            }),
        })
    }

    /// Fails if no component is selected, or the pool lacks one that is.
    fn check_components(&self, context: &PlanContext<'_>, pool: &Pool) -> Result<(), PlanError> {
        let name = &pool.name;
        let list = hint!("see {}", suggest!("pool upgrade", "{name} --list"));
        if !self.has_target() {
            let hint = hint!(
                "name a Kubernetes or containerd version, or another component; {}",
                list
            );
            return Err(PlanError::invalid("nothing to upgrade", hint));
        }

        let bundles_runc = |name| bundles_runc(context, name);
        let reason = if self.flannel && pool.cni != Cni::Flannel {
            "pooldeck did not install Flannel in it"
        } else if self.load_balancer && pool.endpoint.vip().is_none() {
            "it has no virtual IP, and so no HAProxy or keepalived"
        } else if self.runc && self.containerd.is_none() && pool.members.keys().all(bundles_runc) {
            "its runc is part of containerd.io, which `--containerd` upgrades"
        } else {
            return Ok(());
        };

        let message = format!("cannot upgrade pool \"{name}\": {reason}");
        Err(PlanError::precondition(message, list))
    }

    /// Describes a requested containerd that the last package check did not find. It may have been
    /// published since.
    fn unoffered_containerd(&self, context: &PlanContext<'_>, pool: &Pool) -> Option<String> {
        let wanted = self.containerd.as_ref()?;
        let report = |name| context.observed.servers.get(name)?.packages.as_ref();
        let reports = pool.members.keys().filter_map(report);
        let offered: Vec<_> = reports.flat_map(|report| &report.containerd).collect();
        let is_offered = offered
            .iter()
            .any(|version| version.release == wanted.release && *version >= wanted);
        if offered.is_empty() || is_offered {
            return None;
        }

        Some(format!(
            "the repository had no containerd {wanted} at the last check; see {}",
            shell!("pooldeck pool upgrade {} --list", pool.name)
        ))
    }

    /// Returns the empty draft for a pool that already has every requested component.
    fn up_to_date(&self, context: &PlanContext<'_>, pool: &Pool, target: &Version) -> Draft {
        let mut components = Vec::new();
        if self.version.is_some() {
            components.push(format!("v{target}"));
        }
        if let Some(version) = &self.containerd {
            components.push(format!("containerd {version}"));
        }
        if self.runc {
            components.push("the newest runc".to_owned());
        }
        let components = format::list(components, usize::MAX);

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), Vec::new());
        draft.baseline(context, pool);
        draft.summary.title = format!("{} already runs {components}", pool.name);
        draft
    }

    /// Builds the upgrade's steps and preview: first the work that needs a drain, then the load
    /// balancers, then Flannel.
    fn draft(&self, rollout: &Rollout<'_>, targets: &Targets<'_>, surge: Option<&Surge>) -> Draft {
        let Rollout { context, pool, .. } = *rollout;
        let batches = rollout.batches();
        let target = &targets.repos.version;
        if batches.is_empty()
            && pool.version == format!("v{target}")
            && !self.flannel
            && !self.load_balancer
        {
            return self.up_to_date(context, pool, target);
        }

        // With a surge, `pool` includes spares that are not nodes yet. The prediction takes them
        // separately.
        let own_pool = context.fleet.pools.get(&pool.name).unwrap_or(pool);
        let spares = surge.map(Surge::nodes).unwrap_or_default();

        // The control planes are upgraded first, so the new scheduler places the workers' pods.
        let upgraded = Pool {
            version: format!("v{target}"),
            ..own_pool.clone()
        };
        let pods = PodImpact::temporary_with(context, &upgraded, &batches, &spares);

        let mut builder = StepBuilder::new(OnFailure::Pause);
        let mut done = self.prepare(&mut builder, rollout, targets);
        done = self.upgrade_nodes(
            &mut builder,
            rollout,
            targets,
            &done,
            &pods.accepted_losses(),
        );

        let is_target = |name: &ServerName| self.flannel || pool.is_control_plane(name);
        let in_place = rollout.select(self.max_unavailable, is_target);
        let drained_steps = builder.steps.len();
        if self.load_balancer {
            let work = |name: &_| vec![upgrade_packages(&in_place, name, "haproxy keepalived")];
            done = builder::roll_in_place(
                &mut builder,
                context,
                pool,
                &in_place.control_planes,
                &done,
                work,
            );
        }
        if let Some(repos) = &targets.flannel {
            upgrade_flannel(&mut builder, &in_place, repos, &done);
        }

        // A cancelled run finishes the servers that it has drained, but must not start these passes on them.
        for step in &mut builder.steps[drained_steps..] {
            step.policy.scope = StepScope::Pool;
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        if batches.is_empty() && (self.flannel || self.load_balancer) {
            in_place.describe(&mut draft, context, None);
        } else {
            rollout.describe(&mut draft, context, Some(pods));
        }
        self.describe(&mut draft, rollout, targets);
        draft
    }

    /// Describes the upgrade of each component, and names all of them in the title.
    fn describe(&self, draft: &mut Draft, rollout: &Rollout<'_>, targets: &Targets<'_>) {
        let pool = rollout.pool;
        let repos = &targets.repos;

        if !targets.nodes.is_empty() {
            draft.note_rollback("an upgraded node cannot be downgraded");
        }
        draft.note_rollback(
            "cancelling finishes the nodes in progress; repeat the command to upgrade the rest",
        );

        let summary = &mut draft.summary;
        let target = &repos.version;
        let mut changes = Vec::new();
        summary.notes.insert(0, repos.describe());
        if let Some(oldest) = &targets.from {
            changes.push(format!("from v{oldest} to v{target}"));
            summary.unknown.extend(repos::untested(target));
            let end_of_life = pool
                .repos
                .releases
                .end_of_life(target, rollout.context.now, 0);
            summary.cautions.extend(end_of_life);
        }

        if let Some(etcd) = &targets.etcd {
            let check = if self.allow_removed_apis {
                summary
                    .cautions
                    .push("the run does not check for removed APIs".to_owned());
                ""
            } else {
                "checks for removed APIs in use, "
            };
            summary.effects.extend([
                format!("the run first {check}backs up the pool and pulls the images"),
                "kubeadm also upgrades etcd, CoreDNS and kube-proxy, and renews the certificates; add-ons are not upgraded".to_owned(),
            ]);
            etcd.describe(summary, pool);
        }

        let names = format::list(targets.names(|work| work.containerd), LISTED_SERVERS);
        if !names.is_empty() {
            let version = match &self.containerd {
                Some(version) => version.to_string(),
                None => format!("{} or newer", repos.min_containerd()),
            };
            summary.cautions.push(format!(
                "containerd.io {version} replaces containerd and runc on {names}; their configuration is kept"
            ));
            changes.push(format!("to containerd {version}"));
            summary
                .cautions
                .extend(self.unoffered_containerd(rollout.context, pool));
        }
        if !targets.names(|work| work.runc).is_empty() {
            changes.push("to the newest runc".to_owned());
        }

        if self.load_balancer {
            changes.push("to the newest HAProxy and keepalived".to_owned());
            let caution =
                "the virtual IP moves when keepalived restarts, which ends open API connections";
            summary.cautions.push(caution.to_owned());
        }

        if let Some(sources) = &targets.flannel {
            let old = flannel::images(&pool.repos, pool.flannel);
            let new = flannel::images(sources, FlannelRelease::LATEST);
            changes.push(format!("to Flannel {}", flannel::tag(new[0])));
            summary.cautions.push(format!(
                "Flannel's pods are replaced without a drain, workers first: {} replace {}",
                new.join(" and "),
                old.join(" and ")
            ));
        }

        let servers = if self.flannel {
            pool.members.len()
        } else {
            let is_changed = |name: &&ServerName| {
                targets.nodes.contains_key(*name)
                    || (self.load_balancer && pool.is_control_plane(name))
            };
            pool.members.keys().filter(is_changed).count()
        };
        let changes = changes.join(", ");
        let servers = format::count(servers, "server");
        summary.title = format!("upgrade {} {changes}: {servers}", pool.name);
    }

    /// Adds the backup, and the checks and downloads that precede the first drain.
    fn prepare(
        &self,
        builder: &mut StepBuilder,
        rollout: &Rollout<'_>,
        targets: &Targets<'_>,
    ) -> Vec<StepId> {
        let pool = rollout.pool;
        let target = &targets.repos.version;
        let mut checks = env::env([("VERSION", format!("v{target}"))]);
        if !self.allow_removed_apis {
            checks.extend(env::env([("REMOVED_IN", release::minor(target))]));
        }
        if let Some(release) = targets.repos.releases().of(target) {
            let gates = release.removed_feature_gates.join(" ");
            checks.extend(env::env([("REMOVED_GATES", gates)]));
        }
        let backup = if upgrades_control_plane(pool, targets) {
            rollout.check_and_back_up(builder, &checks)
        } else {
            Vec::new()
        };

        let mut names = rollout.batches().concat();
        if self.flannel {
            // The nodes that are not drained need Flannel's new images too.
            let skipped = rollout.select(self.max_unavailable, |_| true).skipped;
            let others = pool
                .members
                .keys()
                .filter(|name| !targets.nodes.contains_key(*name) && !skipped.contains_key(*name));
            names.extend(others.cloned());
        }

        let images = targets
            .flannel
            .as_ref()
            .map(|repos| flannel::images(repos, FlannelRelease::LATEST).join(" "));
        let mut prepared = Vec::new();
        let mut previous_control_plane = None;
        for name in &names {
            let work = targets.nodes.get(name).copied().unwrap_or_default();
            let mut variables = self.node_env(rollout, name, work);
            if let Some(images) = &images {
                variables.insert("POOLDECK_FLANNEL_IMAGES".to_owned(), images.clone());
            }

            // Unpacking packages and images competes with etcd for the disk and the CPU. Control
            // planes therefore take turns, so that a majority of the members stays responsive.
            let is_control_plane = pool.is_control_plane(name);
            let mut needs = backup.clone();
            if is_control_plane {
                needs.extend(previous_control_plane);
            }

            let step = builder.add(Action::PrepareUpgrade, name, &needs, variables);
            if is_control_plane {
                previous_control_plane = Some(step);
            }
            prepared.push(step);
        }
        prepared
    }

    /// Returns the variables that tell a script what is upgraded on the node.
    fn node_env(&self, rollout: &Rollout<'_>, name: &ServerName, work: NodeWork) -> Env {
        let mut variables = rollout.node_env(name);
        if !work.kubernetes {
            variables.extend(env::env([("KEEPS_KUBERNETES", "1".to_owned())]));
        }
        if work.containerd {
            let version = self
                .containerd
                .as_ref()
                .map_or_else(|| "default".to_owned(), ToString::to_string);
            variables.extend(env::env([("CONTAINERD", version)]));
        }
        variables
    }

    /// Returns the steps that upgrade one drained node.
    fn node_steps(
        &self,
        rollout: &Rollout<'_>,
        name: &ServerName,
        work: NodeWork,
    ) -> Vec<(Action, Env)> {
        let step = |action| (action, self.node_env(rollout, name, work));
        let mut steps = Vec::new();
        if work.containerd {
            steps.push(step(Action::UpgradeContainerd));
        }
        if work.runc {
            steps.push(upgrade_packages(rollout, name, "runc"));
        }

        if work.kubernetes {
            if rollout.pool.is_control_plane(name) {
                steps.push(step(Action::UpgradeControlPlane));
            }
            // The kubelet goes last, so that a node that reports the new version is done.
            steps.push(step(Action::UpgradeKubelet));
        }
        steps
    }

    /// Adds the steps that drain and upgrade the nodes. Returns the dependencies for whatever follows.
    fn upgrade_nodes(
        &self,
        builder: &mut StepBuilder,
        rollout: &Rollout<'_>,
        targets: &Targets<'_>,
        needs: &[StepId],
        accepted_losses: &str,
    ) -> Vec<StepId> {
        let pool = rollout.pool;
        let version = format!("v{}", targets.repos.version);
        let work = |name: &ServerName| self.node_steps(rollout, name, targets.nodes[name]);
        let roll = |builder: &mut StepBuilder, batches, needs: &[_]| {
            builder::roll(
                builder,
                rollout.context,
                pool,
                batches,
                needs,
                accepted_losses,
                work,
            )
        };

        let upgraded = roll(builder, &rollout.control_planes, needs);
        if targets.from.is_none() {
            return roll(builder, &rollout.workers, &upgraded);
        }

        // No kubelet may be newer than an API server, even if a control plane was skipped.
        let mut verified = rollout.verify(builder, &upgraded, &version, VerifyScope::ControlPlanes);
        let changes = &mut builder.policy(verified).on_success;
        changes.push(StateChange::SetVersion(version.clone()));

        if !rollout.workers.is_empty() {
            let upgraded = roll(builder, &rollout.workers, &[verified]);
            verified = rollout.verify(builder, &upgraded, &version, VerifyScope::AllNodes);
        }
        vec![verified]
    }
}

fn upgrades_control_plane(pool: &Pool, targets: &Targets<'_>) -> bool {
    let names = targets.names(|work| work.kubernetes);
    names.into_iter().any(|name| pool.is_control_plane(name))
}

fn upgrade_packages(rollout: &Rollout<'_>, name: &ServerName, packages: &str) -> (Action, Env) {
    let mut variables = rollout.node_env(name);
    variables.extend(env::env([("UPGRADE", packages.to_owned())]));
    (Action::UpgradePackages, variables)
}

/// Adds the steps that update Flannel's `DaemonSet` without restarting it, replace its pods in
/// batches, and restore its usual update strategy.
fn upgrade_flannel(
    builder: &mut StepBuilder,
    rollout: &Rollout<'_>,
    repos: &Repos,
    needs: &[StepId],
) {
    let apply = |builder: &mut StepBuilder, needs: &[StepId], strategy: &str| {
        let variables = [(flannel::STRATEGY.to_owned(), strategy.to_owned())].into();
        builder.add(Action::Network, &rollout.coordinator, needs, variables)
    };
    let staged = apply(builder, needs, "OnDelete");

    let work = |name: &ServerName| vec![(Action::UpgradeFlannel, env::node_name(name))];
    let batches = [&rollout.workers[..], &rollout.control_planes[..]].concat();
    let replaced = builder::roll_in_place(
        builder,
        rollout.context,
        rollout.pool,
        &batches,
        &[staged],
        work,
    );

    let finished = apply(builder, &replaced, "RollingUpdate");
    builder.policy(finished).on_success = vec![
        StateChange::SetRepos(Box::new(repos.clone())),
        StateChange::SetFlannel(FlannelRelease::LATEST),
    ];
}

/// Returns whether the server's runc is part of its containerd.io package.
fn bundles_runc(context: &PlanContext<'_>, name: &ServerName) -> bool {
    let facts = context.observed.facts(name);
    facts.is_some_and(|facts| facts.containerd_revision.is_some())
}

/// Returns whether runc is a separate package for which an update cannot be ruled out.
fn may_have_outdated_runc(context: &PlanContext<'_>, name: &ServerName) -> bool {
    if bundles_runc(context, name) {
        return false;
    }

    let status = context.observed.servers.get(name);
    let Some(report) = status.and_then(|status| status.packages.as_ref()) else {
        return true;
    };
    if report.updates.is_err() || context.now.duration_since(report.at) >= MAX_REPORT_AGE {
        return true;
    }

    report
        .installed
        .get("runc")
        .is_some_and(|runc| runc.candidate != runc.version)
}

/// Parses the requested Kubernetes version, and checks that every node can be upgraded to it.
fn kubernetes_target(
    pool: &Pool,
    versions: &BTreeMap<&ServerName, Version>,
    text: &str,
) -> Result<Version, PlanError> {
    let target = pool.repos.releases.parse(text)?;
    pool.repos.releases.require(&target)?;
    if !target.pre.is_empty() || !target.build.is_empty() {
        let message = format!("v{target} is not a stable release");
        return Err(PlanError::invalid(message, "use a version such as 1.37.3"));
    }

    check_skew(pool, versions, &target)?;
    Ok(target)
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

/// Fails if `target` would downgrade a node, or break Kubernetes' version skew policy.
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

/// Fails if the server's cgroup version cannot run the new kubelet.
fn check_host(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
    repos: &ResolvedRepos,
) -> Result<(), PlanError> {
    let status = context.observed.servers.get(name);
    let Some(facts) = status.and_then(|status| status.facts.as_ref()) else {
        return Ok(());
    };

    if let Some(reason) = repos::incompatibility(&repos.version, &pool.repos, facts) {
        let hint = hint!("then run {}", suggest!("pool set-sources", "{}", pool.name));
        return Err(PlanError::cannot("upgrade", name, reason, hint));
    }
    Ok(())
}
