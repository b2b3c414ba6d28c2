//! Decides whether auto-heal acts on a failed member by itself. Auto-heal and what-if both ask here.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, ClusterStatus, Diagnostic, Pool, ServerName,
    auth::quota::Joining,
    host::power::{Fencing, fencing},
};
use pooldeck_planner::{
    ops::Request,
    plan::{PlanContext, checks::stored_data, format},
};

use crate::{
    run::{RollbackCause, Run},
    store::snapshot::Snapshot,
};

/// How long failed, cancelled and completed runs affect decisions.
pub const HISTORY: SignedDuration = SignedDuration::from_hours(1);

/// After this many failures the cause is unlikely to be in the spares.
pub const MAX_FAILED_REPLACEMENTS: usize = 3;

/// Pairs each of `spares` with the capacity that it reports.
pub fn with_capacities<'n>(
    context: &PlanContext<'_>,
    spares: impl IntoIterator<Item = &'n ServerName>,
) -> Vec<Joining<'n>> {
    spares
        .into_iter()
        .filter_map(|name| Some((name, context.facts(name)?.capacity)))
        .collect()
}

/// Fails if a quota of `pool` does not allow `joining` in place of the `failed` member.
pub fn check_quotas(
    context: &PlanContext<'_>,
    pool: &Pool,
    joining: &[Joining<'_>],
    failed: &ServerName,
) -> Result<(), Diagnostic> {
    let quotas = context.fleet.quotas_of(&pool.name);
    quotas
        .iter()
        .try_for_each(|usage| usage.check(joining, Some(failed)))
}

/// The failure of some members of a pool, observed or assumed.
pub struct Outage<'a> {
    pub snapshot: &'a Snapshot,
    pub context: &'a PlanContext<'a>,
    pub pool: &'a Pool,
    pub cluster: &'a ClusterStatus,
    /// One run replaces all of these.
    pub failed_control_planes: &'a [&'a ServerName],
}

impl Outage<'_> {
    /// Returns why auto-heal would only propose the repair of `name`, or `None` if it would start it.
    /// `earlier` counts the repairs that start first but are not runs yet.
    pub fn inhibitor(&self, name: &ServerName, earlier: usize) -> Option<String> {
        let node = self.cluster.nodes.get(name.as_str());
        let is_cordoned = node.is_some_and(|node| node.cordoned);

        let reason = match self.pool.settings.automation.auto_heal {
            AutomationMode::Off => "auto-heal is off",
            AutomationMode::Propose => "auto-heal only proposes it",
            AutomationMode::Auto if !self.snapshot.is_enabled(name) => "it is not enabled",
            AutomationMode::Auto if is_cordoned => "it is cordoned",
            AutomationMode::Auto if self.may_run_pods_twice(name) => {
                "it holds data or may still run application pods"
            }
            AutomationMode::Auto => return self.history_inhibitor(name, earlier),
        };
        Some(reason.to_owned())
    }

    /// Returns why the pool's recent runs keep auto-heal from repairing `name`, if they do.
    fn history_inhibitor(&self, name: &ServerName, earlier: usize) -> Option<String> {
        let Self { snapshot, pool, .. } = *self;
        let now = self.context.now;

        if let Some(limit) = snapshot.repair_limit(pool, name, earlier, now) {
            return Some(limit);
        }
        if snapshot.failed_replacements(pool, name, now).count() >= MAX_FAILED_REPLACEMENTS {
            return Some(format!("{MAX_FAILED_REPLACEMENTS} attempts failed"));
        }
        snapshot.cancellation(pool, Automation::AutoHeal, now)
    }

    /// Returns whether `name` is a control plane whose replacement could start a second copy of a
    /// running pod, or lose a local volume or a storage replica.
    ///
    /// Replacing a control plane deletes the Nodes of all failed ones at once. Leaving etcd fences
    /// their Kubernetes components, but not the applications that tolerate their taint.
    fn may_run_pods_twice(&self, name: &ServerName) -> bool {
        let failed = self.failed_control_planes;
        failed.contains(&name) && failed.iter().any(|name| self.may_host_applications(name))
    }

    /// Returns whether a failed server may hold data or run application pods.
    fn may_host_applications(&self, name: &ServerName) -> bool {
        let context = self.context;
        if stored_data::removal_obstacle(context, self.cluster, name).is_some() {
            return true;
        }
        if fencing(context.fleet, context.observed, name, context.now) == Fencing::Off {
            return false;
        }

        let Some(node) = self.cluster.nodes.get(name.as_str()) else {
            return false;
        };
        self.cluster.pods_on(node).any(|(pod, _)| {
            !pod.workload.is_node_bound() && pod.workload.namespace != "kube-system"
        })
    }
}

impl Snapshot {
    /// Returns the pool's runs that were active within [`HISTORY`], newest first.
    fn recent_runs<'a>(&'a self, pool: &'a Pool, now: Timestamp) -> impl Iterator<Item = &'a Run> {
        self.runs.values().rev().filter(move |run| {
            run.plan().request.pool() == Some(&pool.name)
                && (run.is_open() || now.duration_since(run.last_event_at).abs() < HISTORY)
        })
    }

    /// Returns the recent runs that did not complete the replacement of `server`, newest first.
    pub fn failed_replacements<'a>(
        &'a self,
        pool: &'a Pool,
        server: &'a ServerName,
        now: Timestamp,
    ) -> impl Iterator<Item = &'a Run> {
        self.recent_runs(pool, now).filter(move |run| {
            matches!(&run.plan().request, Request::Replace(replace) if replace.server == *server)
                && !run.is_complete()
        })
    }

    /// Describes the pool's hourly limit if it forbids healing `server` after `earlier` other repairs.
    pub fn repair_limit(
        &self,
        pool: &Pool,
        server: &ServerName,
        earlier: usize,
        now: Timestamp,
    ) -> Option<String> {
        let healed: BTreeSet<_> = self
            .recent_runs(pool, now)
            .filter(|run| run.automation() == Some(Automation::AutoHeal))
            .filter_map(|run| run.plan().request.heal_target())
            .collect();

        // The limit counts servers, so a further remedy for the same server is always allowed.
        let limit = self.fleet.settings.max_repairs_per_hour as usize;
        if healed.len() + earlier < limit || healed.contains(server) {
            return None;
        }
        Some(format!(
            "the limit of {} per hour is reached",
            format::count(limit, "repair")
        ))
    }

    /// Describes a recent cancellation of an automatic run, which must not simply start again.
    pub fn cancellation(
        &self,
        pool: &Pool,
        automation: Automation,
        now: Timestamp,
    ) -> Option<String> {
        let latest = self.recent_runs(pool, now).find(|run| {
            run.automation().is_some_and(|other| {
                other == automation || (other.resizes() && automation.resizes())
            })
        })?;
        let rollback = latest.rollback.as_ref()?;
        if rollback.cause == RollbackCause::Failure {
            return None;
        }
        Some(format!("{} cancelled run {}", rollback.by, latest.id()))
    }
}
