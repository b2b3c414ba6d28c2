//! The inputs of one scan, and the safety rules that auto-heal and autoscale share.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, ClusterStatus, Diagnostic, ErrorKind, Pool, PoolName, Role, ServerName,
    ServerStatus, fleet::open_run::NewRun, pool::automation::is_mass_failure,
};
use pooldeck_planner::{
    ops,
    ops::{Plan, Request},
    plan::{
        ControlPlaneCount, PlanContext, Site,
        sizing::{candidates::Candidate, placement, reach_target},
    },
};
pub(super) use pooldeck_state::rules::heal::HISTORY;
use pooldeck_state::{
    run::Run,
    store::{
        command::CommandResult,
        decision::{AutomaticChange, DecisionState, Verdict},
        snapshot::Snapshot,
    },
};

/// A live watch reports at least every 10 seconds.
const MAX_CLUSTER_AGE: SignedDuration = SignedDuration::from_secs(30);

/// Time for the last change of a run to arrive through the watch.
const WATCH_DELAY: SignedDuration = SignedDuration::from_secs(2);

/// Cluster Autoscaler's `--scale-down-delay-after-failure`, applied to every automatic run.
pub(super) const FAILURE_BACKOFF: SignedDuration = SignedDuration::from_mins(3);

/// Time until an action that the captain has rejected is submitted again.
const REJECTION_BACKOFF: SignedDuration = SignedDuration::from_mins(1);

/// A worker that failed this long before another is not part of the same outage.
const OLD_FAILURE: SignedDuration = SignedDuration::from_hours(24);

/// Servers that went down this long before a worker, such as idle spares, are unrelated to it.
const UNRELATED_OUTAGE: SignedDuration = SignedDuration::from_mins(15);

/// The kind of decision for which a spare is held. Decisions are made in order of precedence, so a
/// later one may select the spare only if it has the same automation and priority.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SpareHolder {
    automation: Automation,
    priority: i32,
}

impl SpareHolder {
    fn new(pool: &Pool, automation: Automation) -> Self {
        Self {
            automation,
            priority: pool.settings.automation.priority,
        }
    }
}

/// The state that one scan reads, and what its earlier decisions pass on to later ones.
pub(super) struct Scan<'a> {
    pub snapshot: &'a Snapshot,
    pub context: PlanContext<'a>,
    pub now: Timestamp,
    /// Spares that a decision of this scan needs.
    pub held: BTreeMap<ServerName, SpareHolder>,
    /// Pools in which auto-heal is about to restore a worker, with that worker.
    pub healing: BTreeMap<PoolName, ServerName>,
    /// Why no run can start, if that is so.
    halted: Option<&'a str>,
    /// Observations from before this time are ignored.
    started_at: Timestamp,
}

impl<'a> Scan<'a> {
    pub fn new(
        snapshot: &'a Snapshot,
        site: &'a Site,
        halted: Option<&'a str>,
        started_at: Timestamp,
        now: Timestamp,
    ) -> Self {
        let context = PlanContext {
            fleet: &snapshot.fleet,
            observed: &snapshot.observed,
            now,
            site,
            simulates_drains: true,
        };
        Self {
            snapshot,
            context,
            now,
            held: BTreeMap::new(),
            healing: BTreeMap::new(),
            halted,
            started_at,
        }
    }

    /// Returns whether `at` is less than `age` ago. A date far in the future is not.
    pub fn is_within(&self, at: Timestamp, age: SignedDuration) -> bool {
        self.now.duration_since(at).abs() < age
    }

    /// Returns the pool's cluster if this captain has observed it recently.
    pub fn current_cluster(&self, pool: &Pool) -> Option<&'a ClusterStatus> {
        let cluster = self.snapshot.observed.pools.get(&pool.name)?;
        let is_current = cluster.error.is_none()
            && cluster.last_attempt.is_some_and(|at| self.started_at <= at)
            && cluster
                .last_seen
                .is_some_and(|at| self.is_within(at, MAX_CLUSTER_AGE));
        is_current.then_some(cluster)
    }

    /// Returns whether the captain has just started, and has no current data on the pool yet.
    pub fn awaits_first_update(&self, pool: &Pool) -> bool {
        self.is_within(self.started_at, MAX_CLUSTER_AGE) && self.current_cluster(pool).is_none()
    }

    /// Returns the pool's cluster, or the reason why it must not be acted on.
    pub fn cluster(&self, pool: &Pool) -> Result<&'a ClusterStatus, Verdict> {
        let wait = |reason| Err(Verdict::waiting(reason, None));
        let Some(cluster) = self.current_cluster(pool) else {
            return wait("no recent data from the API server");
        };

        // A majority of the control planes must be Ready.
        let ControlPlaneCount { ready, total } = self.context.healthy(pool);
        if ready <= total / 2 {
            return wait("waiting for a healthy control plane");
        }
        if self.snapshot.observed.awaits_cni(pool) {
            return wait("waiting for a CNI");
        }

        Ok(cluster)
    }

    /// Returns whether the server is in maintenance, quarantined or being changed by a run.
    pub fn is_handled_elsewhere(&self, name: &ServerName) -> bool {
        let fleet = &self.snapshot.fleet;
        fleet.maintenance_windows.contains_key(name)
            || fleet.quarantined.contains_key(name)
            || fleet.changed_by(name).is_some()
    }

    /// Returns the NotReady members with this role that are neither in maintenance nor being changed by a run
    /// other than their own repair or replacement.
    pub fn failed_members(
        &self,
        pool: &'a Pool,
        cluster: &ClusterStatus,
        role: Role,
    ) -> Vec<&'a ServerName> {
        let fleet = &self.snapshot.fleet;
        pool.with_role(role)
            .map(|(name, _)| name)
            .filter(|name| {
                let run = fleet
                    .changed_by(name)
                    .and_then(|id| self.snapshot.runs.get(&id));
                let node = cluster.nodes.get(name.as_str());
                node.is_some_and(|node| !node.ready)
                    && !fleet.maintenance_windows.contains_key(*name)
                    && run.is_none_or(|run| run.plan().request.heal_target() == Some(name))
            })
            .collect()
    }

    /// Describes an outage that is too large to be a series of independent server faults.
    ///
    /// It checks the pool's workers, then the whole fleet, then for a network partition. `failed`
    /// comes from [`Self::failed_members`]; a pool without failed members has no outage.
    pub fn mass_failure(
        &self,
        pool: &Pool,
        cluster: &ClusterStatus,
        failed: &[&ServerName],
    ) -> Option<String> {
        if failed.is_empty() {
            return None;
        }

        let failed_at = |name: &&ServerName| {
            cluster.nodes[name.as_str()]
                .not_ready_since
                .unwrap_or(self.now)
        };
        let mut recent = failed.to_vec();
        recent.retain(|name| self.is_expected_up(name));
        let mut total = pool
            .with_role(Role::Worker)
            .filter(|(name, _)| self.is_expected_up(name))
            .count();

        // A worker that stays broken must not turn the next single failure into an outage. Old
        // failures therefore count only if they are a mass failure by themselves.
        let latest = recent.iter().map(failed_at).max().unwrap_or(self.now);
        let is_old = |name: &&ServerName| {
            !pool.is_control_plane(name) && latest.duration_since(failed_at(name)) >= OLD_FAILURE
        };
        let old = recent.iter().copied().filter(is_old).count();
        if !is_mass_failure(old, total) {
            recent.retain(|name| !is_old(name));
            total -= old;
        }

        let down = recent
            .iter()
            .filter(|name| !pool.is_control_plane(name))
            .count();
        if is_mass_failure(down, total) {
            return Some(format!("{down} of {total} workers are NotReady"));
        }

        let first_failure = recent.iter().map(failed_at).min().unwrap_or(self.now);
        if let Some(outage) = self.fleet_outage(pool, first_failure) {
            return Some(outage);
        }

        if self.snapshot.captain.as_ref()?.partition.is_some() {
            return Some("a network partition is suspected".to_owned());
        }
        None
    }

    /// Describes a fleet-wide outage that may explain the pool's failures since `first_failure`.
    fn fleet_outage(&self, pool: &Pool, first_failure: Timestamp) -> Option<String> {
        let fleet = &self.snapshot.fleet;

        let mut down = Vec::new();
        let mut total = 0;
        for (name, status) in &self.snapshot.observed.servers {
            if !self.is_expected_up(name)
                || status.last_seen.is_none()
                || !self.snapshot.is_enabled(name)
            {
                continue;
            }
            let down_since = self.down_since(name, status);
            if down_since.is_some_and(|at| first_failure.duration_since(at) >= UNRELATED_OUTAGE) {
                continue;
            }

            total += 1;
            // A run may have taken the server down on purpose.
            if down_since.is_some() && fleet.changed_by(name).is_none() {
                down.push(name);
            }
        }

        // A tenant must not be able to stop the repairs of others by stopping its own servers.
        let (own, others): (Vec<_>, Vec<_>) = down
            .into_iter()
            .partition(|name| pool.members.contains_key(*name));
        let is_other_tenant = fleet
            .common_scope(&others)
            .is_some_and(|scope| !scope.covers(&pool.name));
        let down = own.len() + if is_other_tenant { 0 } else { others.len() };

        if !is_mass_failure(down, total) {
            return None;
        }
        Some(format!("{down} of {total} servers in the fleet are down"))
    }

    /// Returns false for a server that is quarantined, in maintenance or powered off on purpose.
    fn is_expected_up(&self, name: &ServerName) -> bool {
        let fleet = &self.snapshot.fleet;
        !fleet.quarantined.contains_key(name)
            && !fleet.maintenance_windows.contains_key(name)
            && !fleet.powered_off.contains_key(name)
    }

    /// Returns since when the server has been offline for SSH, or else its kubelet has been down.
    fn down_since(&self, name: &ServerName, status: &ServerStatus) -> Option<Timestamp> {
        if let Some(error) = &status.error
            && error.kind.is_offline()
        {
            return Some(error.since);
        }

        let pool = self.snapshot.fleet.pool_of(name)?;
        let cluster = self.snapshot.observed.pools.get(&pool.name)?;
        let node = cluster.nodes.get(name.as_str())?;
        if node.is_kubelet_up() {
            return None;
        }
        node.not_ready_since
    }

    /// Returns the pool's runs, newest first.
    pub fn runs(&self, pool: &'a Pool) -> impl Iterator<Item = &'a Run> + use<'a> {
        self.snapshot
            .runs
            .values()
            .rev()
            .filter(|run| run.plan().request.pool() == Some(&pool.name))
    }

    /// Returns the runs of the whole fleet that were active within [`HISTORY`].
    pub fn recent_runs(&self) -> impl Iterator<Item = &'a Run> {
        self.snapshot
            .runs
            .values()
            .filter(|run| run.is_open() || self.is_within(run.last_event_at, HISTORY))
    }

    /// Waits for the pool's runs to end, and for the cluster's status to include their changes.
    pub fn await_run(&self, pool: &'a Pool, cluster: &ClusterStatus) -> Result<(), Verdict> {
        self.await_runs(pool, cluster, |_| false)
    }

    /// Like [`Self::await_run`], for the repair of `server` or else of the pool itself. It passes idle
    /// runs, except one that is making the same repair.
    pub fn await_repair(
        &self,
        pool: &'a Pool,
        cluster: &ClusterStatus,
        server: Option<&ServerName>,
    ) -> Result<(), Verdict> {
        self.await_runs(pool, cluster, |run| match &run.plan().request {
            // These are how auto-heal repairs the pool itself.
            Request::RepairPool(_) | Request::ResizeControlPlanes(_) => server.is_some(),
            // No repair passes the replacement of a control plane.
            Request::Replace(replace) if pool.is_control_plane(&replace.server) => false,
            request => server.is_none() || request.heal_target() != server,
        })
    }

    /// Like [`Self::await_run`], but passes the idle runs for which `may_pass` holds.
    ///
    /// This concerns only the open runs that a repair can pass, such as a paused reboot.
    pub fn await_runs(
        &self,
        pool: &'a Pool,
        cluster: &ClusterStatus,
        may_pass: impl Fn(&Run) -> bool,
    ) -> Result<(), Verdict> {
        let fleet = &self.snapshot.fleet;
        let runs = &self.snapshot.runs;

        // Find the run to wait for: an open one, or else the newest. An open one need not be among
        // the pool's own runs, because a move reserves its second pool while its first run is open.
        let open = fleet.runs_of(pool).into_iter().rev();
        let mut candidates = open.filter_map(|id| runs.get(&id)).chain(self.runs(pool));
        let is_passable = |run: &Run| fleet.passage(run.id(), NewRun::Repair).is_some();
        let Some(run) = candidates.find(|run| !(is_passable(run) && may_pass(run))) else {
            return Ok(());
        };

        let id = run.id();
        if run.is_open() {
            let state = if self.snapshot.stop_of(run).is_some() {
                "is halted until `pooldeck resume`"
            } else if run.needs_operator() {
                "needs operator action"
            } else {
                "is in progress"
            };
            return Err(Verdict::waiting(format!("run {id} {state}"), None));
        }

        // The run has ended, but the watch may not have delivered its last change yet.
        if self.is_within(run.last_event_at, MAX_CLUSTER_AGE * 2)
            && cluster.last_seen < Some(run.last_event_at + WATCH_DELAY)
        {
            return Err(Verdict::waiting(
                format!("observing the result of run {id}"),
                None,
            ));
        }

        Ok(())
    }

    /// Describes the pool's hourly limit if it forbids healing another server.
    pub fn repair_limit(&self, pool: &Pool, server: &ServerName) -> Option<String> {
        self.snapshot.repair_limit(pool, server, 0, self.now)
    }

    /// Describes a recent cancellation of an automatic run, which must not simply start again.
    pub fn cancellation(&self, pool: &'a Pool, automation: Automation) -> Option<String> {
        self.snapshot.cancellation(pool, automation, self.now)
    }

    /// Returns the spares that can join the pool, warm ones first and those in standby last. Omits
    /// those that recently failed to join and those that are held for a decision with precedence.
    pub fn spares(&self, pool: &Pool, automation: Automation) -> Vec<Candidate<'a>> {
        let mut survey = self.context.survey();
        placement::retain_compatible(&self.context, pool, &mut survey);

        let requester = SpareHolder::new(pool, automation);
        let failed: BTreeSet<_> = self.recent_runs().flat_map(Run::suspect_spares).collect();
        survey.candidates.retain(|spare| {
            let holder = self.held.get(spare.name());
            !failed.contains(spare.name()) && holder.is_none_or(|holder| *holder == requester)
        });

        survey.candidates.sort_by_cached_key(|spare| {
            reach_target::join_delay(&self.context, Some(pool), spare.name())
        });
        survey.candidates
    }

    /// Withholds `spares` from the decisions of this scan that have a lower precedence.
    pub fn hold<'n>(
        &mut self,
        pool: &Pool,
        automation: Automation,
        spares: impl IntoIterator<Item = &'n ServerName>,
    ) {
        let holder = SpareHolder::new(pool, automation);
        for name in spares {
            self.held.insert(name.clone(), holder);
        }
    }

    /// Plans `request` on the state of this scan.
    pub fn plan(&self, request: &Request) -> Result<Plan, Diagnostic> {
        let context = &self.context;
        Ok(ops::plan(
            context.fleet,
            context.observed,
            request,
            self.now,
            context.site,
        )?)
    }

    /// Withdraws the verdict's action if it cannot start now.
    pub fn check(&self, verdict: Verdict) -> Verdict {
        let Some(action) = &verdict.action else {
            return verdict;
        };

        // These two concern only what the captain submits, so a proposal stays on offer.
        if verdict.state == DecisionState::Acting {
            if let Some(halted) = self.halted {
                return Verdict::waiting(
                    format!("{}; on hold because {halted}", verdict.reason),
                    None,
                );
            }
            if let Some(error) = self.recent_rejection(action) {
                return failed_to_start(&verdict, error.clone());
            }
        }

        if let Some(request) = verdict.request()
            && let Err(error) = self.plan(request)
        {
            return failed_to_start(&verdict, error);
        }

        verdict
    }

    /// Returns the error with which the captain has rejected `action` within [`REJECTION_BACKOFF`].
    fn recent_rejection(&self, action: &AutomaticChange) -> Option<&'a Diagnostic> {
        for command in self.snapshot.commands.values() {
            // An action that became obsolete before it started is `Cancelled`, which is no failure.
            if let Some(CommandResult::Rejected(error)) = &command.result
                && error.kind != ErrorKind::Cancelled
                && command.by.automation().is_some()
                && action.matches(&command.kind)
                && self.is_within(command.at, REJECTION_BACKOFF)
            {
                return Some(error);
            }
        }
        None
    }
}

fn failed_to_start(verdict: &Verdict, error: Diagnostic) -> Verdict {
    Verdict::blocked(
        format!("{}; failed to start: {}", verdict.reason, error.summary()),
        error
            .hint
            .unwrap_or_else(|| "fix the cause; it is retried automatically".into()),
    )
}
