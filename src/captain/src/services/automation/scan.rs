//! The inputs of one scan, and the safety rules that auto-heal and autoscale share.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, ClusterStatus, Diagnostic, ErrorKind, Pool, PoolName, Role, ServerName,
    pool::automation::is_mass_failure,
};
use pooldeck_planner::{
    ops::{self, Plan, Request},
    plan::{
        PlanContext, Site,
        sizing::{candidates::Candidate, placement},
    },
};
pub(super) use pooldeck_state::rules::heal::HISTORY;
use pooldeck_state::{
    run::Run,
    store::{
        command::CommandResult,
        decision::{DecisionState, Verdict},
        snapshot::Snapshot,
    },
};

/// A live watch reports at least every 10 seconds.
const MAX_CLUSTER_AGE: SignedDuration = SignedDuration::from_secs(30);

/// Time for the last change of a run to arrive through the watch.
const WATCH_DELAY: SignedDuration = SignedDuration::from_secs(2);

/// Cluster Autoscaler's `--scale-down-delay-after-failure`, applied to every automatic run.
pub(super) const FAILURE_BACKOFF: SignedDuration = SignedDuration::from_mins(3);

const REJECTION_BACKOFF: SignedDuration = SignedDuration::from_mins(1);

/// A worker that failed this long before another is not part of the same outage.
const OLD_FAILURE: SignedDuration = SignedDuration::from_hours(24);

/// Servers that went down this long before a worker, such as idle spares, are unrelated to it.
const UNRELATED_OUTAGE: SignedDuration = SignedDuration::from_mins(15);

pub(super) struct Scan<'a> {
    pub snapshot: &'a Snapshot,
    pub context: PlanContext<'a>,
    pub now: Timestamp,
    /// Spares that a decision of this scan needs, with the priority of its pool.
    pub held: BTreeMap<ServerName, (Automation, i32)>,
    /// Pools in which auto-heal is about to restore a worker, with that worker.
    pub healing: BTreeMap<PoolName, ServerName>,
    halted: Option<&'a str>,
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
        let is_current = |it: &&ClusterStatus| {
            it.error.is_none()
                && it.last_attempt.is_some_and(|at| self.started_at <= at)
                && it
                    .last_seen
                    .is_some_and(|at| self.is_within(at, MAX_CLUSTER_AGE))
        };
        let observed = self.snapshot.observed.pools.get(&pool.name);
        observed.filter(is_current)
    }

    /// Returns the pool's cluster, or the reason why it must not be acted on.
    pub fn cluster(&self, pool: &Pool) -> Result<&'a ClusterStatus, Verdict> {
        let wait = |reason| Err(Verdict::waiting(reason, None));
        let Some(cluster) = self.current_cluster(pool) else {
            return wait("no recent data from the API server");
        };
        let (ready, total) = self.context.healthy(pool);
        if ready <= total / 2 {
            return wait("waiting for a healthy control plane");
        }
        if self.snapshot.observed.awaits_cni(pool) {
            return wait("waiting for a CNI");
        }
        Ok(cluster)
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
                cluster
                    .nodes
                    .get(name.as_str())
                    .is_some_and(|node| !node.ready)
                    && !fleet.maintenance_windows.contains_key(*name)
                    && run.is_none_or(|run| run.plan().request.heal_target() == Some(name))
            })
            .collect()
    }

    /// Describes an outage that is too large to be a series of independent server faults.
    pub fn mass_failure(
        &self,
        pool: &Pool,
        cluster: &ClusterStatus,
        failed: &[&ServerName],
    ) -> Option<String> {
        let (fleet, observed) = (&self.snapshot.fleet, &self.snapshot.observed);
        let counts = |name: &&ServerName| {
            !fleet.quarantined.contains_key(*name)
                && !fleet.maintenance_windows.contains_key(*name)
                && !fleet.powered_off.contains_key(*name)
        };
        let failed_at = |name: &&ServerName| {
            cluster.nodes[name.as_str()]
                .not_ready_since
                .unwrap_or(self.now)
        };
        let mut recent: Vec<_> = failed.iter().copied().filter(counts).collect();
        let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
        let mut total = workers.filter(counts).count();
        // A worker that stays broken must not turn the next single failure into an outage.
        let latest = recent.iter().map(failed_at).max().unwrap_or(self.now);
        let is_old = |name: &&ServerName| {
            !pool.is_control_plane(name) && latest.duration_since(failed_at(name)) >= OLD_FAILURE
        };
        let old = recent.iter().copied().filter(is_old).count();
        if !is_mass_failure(old, total) {
            recent.retain(|name| !is_old(name));
            total -= old;
        }
        let first_failure =
            (recent.iter().map(failed_at).min()).or(failed.first().map(|_| self.now))?;
        let down = recent
            .iter()
            .filter(|name| !pool.is_control_plane(name))
            .count();
        if is_mass_failure(down, total) {
            return Some(format!("{down} of {total} workers are NotReady"));
        }

        let (mut down, mut total) = (Vec::new(), 0);
        for (name, status) in &observed.servers {
            if !counts(&name) || status.last_seen.is_none() || !self.snapshot.is_enabled(name) {
                continue;
            }
            let offline = status.error.as_ref().filter(|it| it.kind.is_offline());
            let node = fleet
                .pool_of(name)
                .and_then(|it| observed.pools.get(&it.name)?.nodes.get(name.as_str()));
            let not_ready = node
                .filter(|it| !it.is_kubelet_up())
                .and_then(|it| it.not_ready_since);
            let since = offline.map(|it| it.since).or(not_ready);
            if since.is_none_or(|since| first_failure.duration_since(since) < UNRELATED_OUTAGE) {
                total += 1;
                down.extend((since.is_some() && fleet.changed_by(name).is_none()).then_some(name));
            }
        }
        // A tenant must not be able to stop the repairs of others by stopping its own servers.
        let (own, others): (Vec<_>, Vec<_>) = down
            .into_iter()
            .partition(|it| pool.members.contains_key(*it));
        let scope = fleet.common_scope(&others);
        let is_foreign = scope.is_some_and(|it| !it.covers(&pool.name));
        let down = own.len() + if is_foreign { 0 } else { others.len() };
        if is_mass_failure(down, total) {
            return Some(format!("{down} of {total} servers in the fleet are down"));
        }
        let partition = self.snapshot.captain.as_ref()?.partition.as_ref();
        partition.map(|_| "a network partition is suspected".to_owned())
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
            Request::RepairPool(_) | Request::ResizeControlPlanes(_) => server.is_some(),
            Request::Replace(replace) if pool.is_control_plane(&replace.server) => false,
            request => server.is_none() || request.heal_target() != server,
        })
    }

    /// Like [`Self::await_run`], but passes the idle runs for which `may_pass` holds.
    pub fn await_runs(
        &self,
        pool: &'a Pool,
        cluster: &ClusterStatus,
        may_pass: impl Fn(&Run) -> bool,
    ) -> Result<(), Verdict> {
        let (fleet, runs) = (&self.snapshot.fleet, &self.snapshot.runs);
        // A move reserves its second pool while its first run is open.
        let reserved = pool
            .members
            .keys()
            .filter_map(|name| runs.get(fleet.busy.get(name)?));
        let idle = fleet
            .idle_runs_of(&pool.name)
            .filter_map(|(id, _)| runs.get(&id));
        let mut candidates = reserved.chain(idle).chain(self.runs(pool));
        let Some(run) =
            candidates.find(|run| !(fleet.idle_runs.contains_key(&run.id()) && may_pass(run)))
        else {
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

    /// Returns the spares that can join the pool, warm ones first and those in standby last. Omits those that recently failed
    /// to join and those that are held for a decision with precedence.
    pub fn spares(&self, pool: &Pool, automation: Automation) -> Vec<Candidate<'a>> {
        let mut survey = self.context.survey();
        placement::retain_compatible(&self.context, pool, &mut survey);
        let failed: BTreeSet<_> = self.recent_runs().flat_map(Run::suspect_spares).collect();
        survey.candidates.retain(|spare| {
            !failed.contains(spare.name())
                && self
                    .held
                    .get(spare.name())
                    .is_none_or(|held| *held == (automation, pool.automation.priority))
        });
        survey.candidates.sort_by_key(|spare| {
            (
                self.snapshot.fleet.is_in_standby(spare.name()),
                !spare.is_warm_for(pool),
            )
        });
        survey.candidates
    }

    pub fn hold<'n>(
        &mut self,
        pool: &Pool,
        automation: Automation,
        spares: impl IntoIterator<Item = &'n ServerName>,
    ) {
        self.held.extend(
            spares
                .into_iter()
                .map(|name| (name.clone(), (automation, pool.automation.priority))),
        );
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
        let is_acting = verdict.state == DecisionState::Acting;
        if let Some(halted) = self.halted.filter(|_| is_acting) {
            return Verdict::waiting(
                format!("{}; on hold because {halted}", verdict.reason),
                None,
            );
        }
        let rejection = self
            .snapshot
            .commands
            .values()
            .find_map(|command| match &command.result {
                Some(CommandResult::Rejected(error))
                    if is_acting
                        && error.kind != ErrorKind::Cancelled
                        && command.by.automation().is_some()
                        && action.matches(&command.kind)
                        && self.is_within(command.at, REJECTION_BACKOFF) =>
                {
                    Some(error.clone())
                }
                _ => None,
            });
        let plan_error = || self.plan(verdict.request()?).err();
        match rejection.or_else(plan_error) {
            None => verdict,
            Some(error) => Verdict::blocked(
                format!("{}; failed to start: {}", verdict.reason, error.summary()),
                error
                    .hint
                    .unwrap_or_else(|| "fix the cause; it is retried automatically".into()),
            ),
        }
    }
}
