//! `pool reboot`: drains, reboots and uncordons a pool's servers in batches.
//!
//! Control planes go first, one at a time. The run pauses at the first failure.

use std::num::NonZeroUsize;

use jiff::Timestamp;
use pooldeck_model::{
    Pool, PoolName, Role, ServerName, fleet::open_run::NewRun, hint, shell, suggest,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Request};
use crate::{
    plan::{
        ControlPlaneCount, IfBlocked, OnFailure, PlanContext, PlanError, StepId, builder,
        checks::{
            removal,
            skip::{self, Skipped},
        },
        command::CommandLine,
        format,
        pods::{self, PodImpact},
        procedures::gates,
        script::env::{self, Env},
    },
    steps::Action,
};

/// Reboots the servers of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Reboot {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Number of workers to reboot at a time
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_batch_size)]
    pub max_unavailable: NonZeroUsize,
    /// Upgrade OS packages before each reboot, except Kubernetes and containerd
    #[arg(long)]
    pub update_os: bool,
    /// Skip the servers that have no pending updates and need no reboot
    #[arg(long)]
    pub if_needed: bool,
    /// Stop when the pool's maintenance window closes, and uncordon the node after a failure
    #[arg(long)]
    pub in_window: bool,
    /// Reboot only this server (repeatable)
    #[arg(long = "server", value_name = "SERVER")]
    pub servers: Vec<ServerName>,
}

impl Operation for Reboot {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        // Patching in a window may pass idle runs, so that a forgotten one cannot prevent it.
        let kind = if self.in_window {
            NewRun::Repair
        } else {
            NewRun::Ordinary
        };
        let pool = context.pool_for(&self.pool, kind)?;
        let until = self.window_end(context, pool)?;

        let (mut targets, skipped) = self.select(context, pool)?;
        if targets.is_empty() {
            let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), Vec::new());
            draft.baseline(context, pool);
            draft.summary.title = format!("no server of {} is known to need a reboot", pool.name);
            draft.summary.unknown.extend(self.unchecked(context, pool));
            return Ok(draft);
        }

        self.sort_by_priority(context, pool, &mut targets);
        let (control_planes, workers): (Vec<_>, Vec<_>) = targets
            .iter()
            .cloned()
            .partition(|name| pool.is_control_plane(name));
        let batches: Vec<Vec<ServerName>> = control_planes
            .chunks(1)
            .chain(workers.chunks(self.max_unavailable.get()))
            .map(<[_]>::to_vec)
            .collect();

        let pods = PodImpact::temporary(context, pool, &batches);
        let mut builder = builder::StepBuilder::new(OnFailure::Pause);
        let losses = pods.accepted_losses();
        let work = |name: &_| self.steps_for(pool, name);
        let ready = self.check_package_sources(&mut builder, &targets);
        let done = builder::roll(&mut builder, context, pool, &batches, &ready, &losses, work);
        if until.is_some() && !pool.settings.patching.gates.is_empty() {
            // Nobody is watching, so the run must not succeed before the pool's own gates are open again.
            let last_first: Vec<_> = batches.concat().into_iter().rev().collect();
            gates::gate(&mut builder, pool, &last_first, &done);
        }

        let mut draft = Draft::for_pool(Request::Reboot(self.clone()), pool.clone(), builder.steps);
        draft.policy.must_be_enabled = targets.iter().cloned().collect();
        draft.policy.failed_before = targets
            .iter()
            .filter(|name| self.retries_update(context, name))
            .cloned()
            .collect();
        draft.policy.if_blocked = IfBlocked::Wait;
        draft.baseline(context, pool);

        skip::describe(&mut draft, &skipped);
        match until {
            Some(until) => confine_to_window(&mut draft, until),
            None => draft.note_rollback("the run pauses at the first failure"),
        }
        draft.note_rollback("cancelling finishes reboots in progress and uncordons the nodes");

        let summary = &mut draft.summary;
        summary.title = format!(
            "reboot {}: {}",
            pool.name,
            match &targets[..] {
                [only] => only.to_string(),
                all => format::count(all.len(), "server"),
            }
        );
        summary.pods = pods;
        summary.unknown = pods::unknown(context, pool, &targets);
        summary.unknown.extend(self.unchecked(context, pool));
        summary.notes = self.notes(&control_planes, &workers);
        if self.update_os {
            let caution =
                "OS packages are upgraded, except Kubernetes and containerd; this cannot be undone";
            summary.cautions.push(caution.to_owned());
            summary
                .cautions
                .extend(package_source_caution(context, &targets));
        }
        removal::note_if_blocked(summary, draft.policy.if_blocked);

        if let Some(first) = control_planes.first() {
            require_ready_control_planes(context, pool, first)?;
        }
        let protected = pool
            .settings
            .protected
            .then(|| format!("{} is protected", pool.name));
        removal::require_name_if_risky(&mut draft, pool, protected);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let max_unavailable = Some(self.max_unavailable).filter(|count| count.get() > 1);
        CommandLine::new("pool reboot", &self.pool)
            .option("max-unavailable", max_unavailable)
            .option("server", &self.servers)
            .flag("update-os", self.update_os)
            .flag("if-needed", self.if_needed)
            .flag("in-window", self.in_window)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "rebooting"
    }
}

/// How many servers a note names before it abbreviates.
const LISTED_SERVERS: usize = 8;
const TIME_FORMAT: &str = "%a %-d %b at %H:%M UTC";

impl Reboot {
    /// Returns a request to reboot every server, one at a time.
    pub const fn new(pool: PoolName) -> Self {
        Self {
            pool,
            max_unavailable: NonZeroUsize::MIN,
            update_os: false,
            if_needed: false,
            in_window: false,
            servers: Vec::new(),
        }
    }

    /// Orders the servers for the run. The sorts are stable, so each takes precedence over the
    /// previous one.
    fn sort_by_priority(&self, context: &PlanContext<'_>, pool: &Pool, targets: &mut [ServerName]) {
        if self.if_needed {
            // The longest overdue go first, or a short window would never reach the last servers.
            let due = |name: &ServerName| context.fleet.updates_due.get(name).copied();
            targets.sort_by_key(|name| due(name).unwrap_or(Timestamp::MAX));
        }
        gates::idle_first(context, pool, targets);

        // A server whose update has failed before goes last, so that it does not hold up the
        // others.
        targets.sort_by_key(|name| self.retries_update(context, name));
    }

    /// Returns whether the run repeats an OS update that has failed on this server.
    fn retries_update(&self, context: &PlanContext<'_>, name: &ServerName) -> bool {
        self.update_os && context.fleet.failed_updates.contains(name)
    }

    /// Returns whether `--server` and `--if-needed` include the member.
    fn is_selected(&self, context: &PlanContext<'_>, name: &ServerName) -> bool {
        if !self.servers.is_empty() && !self.servers.contains(name) {
            return false;
        }
        if !self.if_needed {
            return true;
        }

        if self.update_os {
            context.needs_patching(name) == Some(true)
        } else {
            context
                .observed
                .facts(name)
                .is_some_and(|facts| facts.reboot_required)
        }
    }

    /// Returns when the open window closes, if the request is limited to it.
    fn window_end(
        &self,
        context: &PlanContext<'_>,
        pool: &Pool,
    ) -> Result<Option<Timestamp>, PlanError> {
        if !self.in_window {
            return Ok(None);
        }

        let name = &pool.name;
        let Some(window) = &pool.settings.patching.window else {
            return Err(PlanError::precondition(
                format!("pool \"{name}\" has no maintenance window"),
                hint!(
                    "set one with {}",
                    suggest!("pool set", "{name} --window WINDOW")
                ),
            ));
        };

        let next = window.next(context.now)?;
        if context.now < next.start {
            return Err(PlanError::precondition(
                format!("the maintenance window of pool \"{name}\" is closed"),
                format!("it opens on {}", next.start.strftime(TIME_FORMAT)),
            ));
        }
        Ok(Some(next.end))
    }

    /// Returns the members to reboot, and those that are skipped.
    ///
    /// # Errors
    /// If a named server cannot be rebooted, or every selected member is skipped.
    pub(super) fn select(
        &self,
        context: &PlanContext<'_>,
        pool: &Pool,
    ) -> Result<(Vec<ServerName>, Skipped), PlanError> {
        let show_pool = format!("see {}", shell!("pooldeck pool show {}", pool.name));
        if let Some(name) = self
            .servers
            .iter()
            .find(|name| !pool.members.contains_key(*name))
        {
            let reason = format!("it is not a member of pool \"{}\"", pool.name);
            return Err(PlanError::cannot("reboot", name, reason, show_pool));
        }
        context.cluster(pool)?;

        let mut targets: Vec<_> = pool
            .members
            .keys()
            .filter(|name| self.is_selected(context, name))
            .cloned()
            .collect();

        // A server that the operator named is never skipped: its obstacle is an error.
        if !self.servers.is_empty() {
            for name in &targets {
                if let Some(obstacle) = skip::reboot_obstacle(context, pool, name) {
                    return Err(obstacle.reject("reboot", name));
                }
            }
            return Ok((targets, Skipped::new()));
        }

        let mut skipped = skip::members(context, pool, skip::reboot_obstacle);
        skipped.retain(|name, _| self.is_selected(context, name));
        targets.retain(|name| !skipped.contains_key(name));
        match skipped.first_key_value() {
            Some((name, obstacle)) if targets.is_empty() => Err(obstacle.reject("reboot", name)),
            _ => Ok((targets, skipped)),
        }
    }

    /// Names the members that `--if-needed` skips because their updates are unknown.
    fn unchecked(&self, context: &PlanContext<'_>, pool: &Pool) -> Option<String> {
        if !self.if_needed || !self.update_os {
            return None;
        }

        let unknown = pool.members.keys().filter(|name| {
            (self.servers.is_empty() || self.servers.contains(name))
                && context.needs_patching(name).is_none()
        });
        let names = format::list(unknown, LISTED_SERVERS);
        if names.is_empty() {
            return None;
        }
        Some(format!(
            "the OS updates of {names} are unknown, so those servers are skipped; see `pooldeck server show NAME`"
        ))
    }

    /// Adds a step for each of `targets` that fetches its package lists, so that a failed source
    /// pauses the run before any node is drained. Returns those steps.
    fn check_package_sources(
        &self,
        builder: &mut builder::StepBuilder,
        targets: &[ServerName],
    ) -> Vec<StepId> {
        // A run in a window does not pause. It uncordons a server whose update fails, and continues.
        if !self.update_os || self.in_window {
            return Vec::new();
        }

        let variables = env::env([
            ("KEEPS_KUBERNETES", "1".to_owned()),
            ("UPDATES_OS", "1".to_owned()),
        ]);
        targets
            .iter()
            .map(|name| builder.add(Action::PrepareUpgrade, name, &[], variables.clone()))
            .collect()
    }

    /// Returns the steps between a server's drain and its uncordon.
    pub(super) fn steps_for(&self, pool: &Pool, name: &ServerName) -> Vec<(Action, Env)> {
        let mut env = env::node_name(name);
        if pool.is_control_plane(name) {
            let members = pool.with_role(Role::ControlPlane);
            let addresses: Vec<_> = members.map(|(_, member)| member.address).collect();
            env.extend(env::etcd_members(&addresses));
        }

        let mut steps = Vec::new();
        if self.update_os {
            steps.push((Action::UpdateOs, env::proxy(&pool.repos)));
        }
        steps.push((Action::Reboot, env));
        steps
    }

    /// Describes the order and the batch sizes for the preview.
    fn notes(&self, control_planes: &[ServerName], workers: &[ServerName]) -> Vec<String> {
        let mut notes = Vec::new();
        for (role, names, limit) in [
            ("control planes", control_planes, 1),
            ("workers", workers, self.max_unavailable.get()),
        ] {
            if !names.is_empty() {
                let batch_size = limit.min(names.len());
                notes.push(format!(
                    "{role}, {batch_size} at a time: {}",
                    format::list(names, LISTED_SERVERS)
                ));
            }
        }
        notes
    }
}

/// Returns a caution that names the `targets` whose last package check could not list their updates.
fn package_source_caution(context: &PlanContext<'_>, targets: &[ServerName]) -> Option<String> {
    let failures = targets.iter().filter_map(|name| {
        let report = context.observed.servers.get(name)?.packages.as_ref()?;
        Some((name, report.updates.as_ref().err()?))
    });
    let (first, error) = failures.clone().next()?;
    let names = format::list(failures.map(|(name, _)| name), LISTED_SERVERS);
    Some(format!(
        "the update may fail on {names}, whose OS updates could not be listed ({first}: {error})"
    ))
}

/// Limits the run to the window that ends at `until`. The run is unattended, so a failure uncordons
/// the node instead of pausing.
fn confine_to_window(draft: &mut Draft, until: Timestamp) {
    draft.policy.until = Some(until);
    draft.policy.if_blocked = IfBlocked::Revert;
    for step in &mut draft.steps {
        step.policy.pauses_on_timeout = false;
        step.policy.on_failure = match step.action {
            // A node that fails its test stays cordoned, so that no pod moves to it.
            Action::Gate | Action::RetestNode => OnFailure::RollBack,
            Action::Drain => OnFailure::RevertServer,
            Action::UpdateOs => OnFailure::Continue,
            _ => OnFailure::Abort,
        };
    }

    if draft.steps.iter().any(crate::plan::Step::updates_os) {
        draft.note_rollback(
            "a server whose update fails is uncordoned and skipped, and a second one ends the run",
        );
    }
    draft.note_rollback(
        "any other failure ends the run, and uncordons the node unless it failed its test",
    );
    draft.summary.cautions.push(format!(
        "the window closes on {}; servers that are not drained by then are uncordoned and skipped",
        until.strftime(TIME_FORMAT)
    ));
}

pub(super) fn parse_batch_size(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse()
        .map_err(|_| "expected a whole number of at least 1")
}

/// Fails if another control plane is down already. `reboot.sh` waits for all of them.
pub(super) fn require_ready_control_planes(
    context: &PlanContext<'_>,
    pool: &Pool,
    first: &ServerName,
) -> Result<(), PlanError> {
    let ControlPlaneCount { ready, total } = context.healthy(pool);
    if ready == total {
        return Ok(());
    }

    let reason = format!("only {ready} of {total} control planes are Ready");
    let health = context.health(pool);
    let mut control_planes = pool.with_role(Role::ControlPlane);
    if let Some(fault) = control_planes.find_map(|(name, _)| health.node_fault(name)) {
        let reason = format!("{reason}; {fault}");
        return Err(PlanError::cannot("reboot", first, reason, fault.hint()));
    }

    let hint = "repair the other control planes first";
    Err(PlanError::cannot("reboot", first, reason, hint))
}
