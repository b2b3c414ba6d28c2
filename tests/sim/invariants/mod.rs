//! Safety properties, checked against the simulated servers after every commit and remote command.

mod drain;
mod power;
mod quota;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Automation, AutomationMode, Epoch, PoolName, Role, RunId, Script, ServerName,
};
use pooldeck_planner::{
    ops::Request,
    plan::{Action, Step, StepId},
};
use pooldeck_sim::{
    Simulator,
    cluster::{PodController, SimPod},
    host::SimHost,
    prng::CANARY,
    session::PodRemoval,
};
use pooldeck_state::{
    run::{Event, EventKind, Outcome, Run, StepProgress, StepState},
    store::{
        record::{ServerRecord, key},
        snapshot::Snapshot,
    },
};
use secrecy::ExposeSecret;

use self::{power::PowerHistory, quota::Quota};

/// Longest delay between a check and the commit of its result. A suspended captain can still
/// commit until its lease expires.
const MAX_COMMIT_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// A property that must hold in every simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// A server is in at most one pool.
    OnePool,
    /// Every server with our claim is a pool member, part of a run or pending cleanup.
    NoOrphanedClaim,
    /// Servers that are disabled or used by others are never modified.
    Untouched,
    /// A run adds only servers that are enabled when it is accepted.
    OnlyEnabled,
    /// Every change to a server is a step of a plan that names that server.
    Planned,
    /// A step's start is journaled before it executes.
    JournaledFirst,
    /// A step is recorded as verified only if the server really is in that state.
    Verified,
    /// At most one step changes a server at a time.
    OneStep,
    /// Control planes join, leave and reboot one at a time, unless the pool is being destroyed.
    OneControlPlane,
    /// No run costs a pool its etcd quorum, unless the pool is being destroyed.
    Quorum,
    /// A server reboots or leaves its pool only after its drain was verified.
    Drained,
    /// A `PodDisruptionBudget` is overridden, or an eviction skipped, only when an operator names it.
    PdbRespected,
    /// A drain deletes local data or unmanaged pods only if the preview listed them.
    LossesConfirmed,
    /// Only the drain of its node, or the removal of that node, takes a user's pod.
    EvictedByDrain,
    /// A drain leaves a workload's last Ready pod while the replacement of another is starting.
    Paced,
    /// A drain takes no last Ready pod of a Deployment whose new pod was previewed to start first.
    StaysUp,
    /// A claim is released only after the server is clean.
    CleanBeforeRelease,
    /// Once a newer captain works on a server, older ones start nothing there.
    Fenced,
    /// Run events are never rewritten. Pruning a finished run keeps its summary events.
    AppendOnly,
    /// A failed or stuck run has a reason.
    FailureHasReason,
    /// No secret appears in the store, in observations or in a script's variables.
    NoSecret,
    /// A captain exits only when it is killed or fenced.
    NoUnexpectedExit,
    /// An automatic run starts only in `auto` mode or for a schedule, and without an emergency stop.
    /// Auto-heal stays
    /// within `max_repairs_per_hour`. Autoscale stays within the pool's minimum and maximum,
    /// leaves `reserve_spares` free and evicts no pod that would lose data.
    AutomationLimits,
    /// An automatic patch starts, and takes a node out of service, only within the pool's window.
    InWindow,
    /// No node is cordoned behind a closed gate, unless an operator has forced it.
    GateOpen,
    /// No run ends as a plain success if a workload has lost pods that the preview expected to return.
    Available,
    /// A scale-down respects the cooldown, and is not reversed while the load is constant.
    NoOscillation,
    /// Auto-heal deletes a Node only after its server has been powered off.
    PoweredOff,
    /// A token starts runs only while it exists, only in its own pools, and adds servers only within
    /// its quota.
    Authorized,
    /// The servers that are claimed for a scope's pools stay within its quota, for every actor, even
    /// after its token is revoked. A replacement may exceed it by one server.
    WithinQuota,
    /// Every VM that pooldeck cloned has a record.
    NoOrphanedVm,
    /// A server on which a scoped API token has had root joins only pools within that token's scope.
    Tenancy,
    /// Auto-heal starts no run in a pool that is shut down.
    OffOnPurpose,
    /// A control plane is powered off after the workers, and a worker is started after a control plane.
    PowerOrder,
    /// A shutdown stops the pods of, and powers off, only the boot that it was confirmed for.
    ConfirmedBoot,
    /// pooldeck starts a control plane that a restore is replacing or has replaced only after a typed
    /// confirmation.
    ReplacedStaysOff,
    /// Only a clean, unclaimed spare with a BMC enters standby.
    Standby,
    /// Every command gets a result.
    CommandsComplete,
    /// Every run finishes once faults stop.
    RunsFinish,
    /// Once faults stop, the commands that alerts and errors suggest make every recoverable pool ready.
    RemediesWork,
    /// At the end, servers and clusters match the store.
    Converges,
}

/// Checks the invariants and counts how often each was evaluated.
#[derive(Default)]
pub struct InvariantChecker {
    pub evaluations: Mutex<BTreeMap<Invariant, u64>>,
    tracked: Mutex<TrackedState>,
    power: Mutex<PowerHistory>,
    quota: Mutex<Option<Quota>>,
}

#[derive(Default)]
struct TrackedState {
    /// Latest check per (run, step): its host, its script and, if it was really satisfied, when.
    checks: BTreeMap<(String, String), (ServerName, Script, Option<Timestamp>)>,
    /// Highest epoch that started a step on each server, and when it first did.
    epochs: BTreeMap<ServerName, (Epoch, Timestamp)>,
    /// Epoch in which each run first started a step on each server.
    first_epochs: BTreeMap<(RunId, ServerName), Epoch>,
    claimed: BTreeSet<ServerName>,
    /// The available pods of each Deployment and `StatefulSet` when a run cordoned its first node.
    available: BTreeMap<RunId, BTreeMap<String, usize>>,
    /// The paced evictions of a Ready pod that left its workload another.
    evicted_replicas: Vec<PodRemoval>,
}

impl InvariantChecker {
    /// Counts an evaluation of `invariant` and records a violation unless it holds.
    pub fn require(
        &self,
        invariant: Invariant,
        violations: &Mutex<Vec<String>>,
        holds: bool,
        describe: impl FnOnce() -> String,
    ) {
        *self
            .evaluations
            .lock()
            .unwrap()
            .entry(invariant)
            .or_default() += 1;
        if !holds {
            violations
                .lock()
                .unwrap()
                .push(format!("{invariant:?}: {}", describe()));
        }
    }

    /// Records the true result of a check, ignoring injected faults.
    pub fn record_check(&self, server: &ServerName, check: &Script, sim: &Simulator) {
        let text = |key: &str| check.env.get(key).cloned().unwrap_or_default();
        let holds = sim.is_satisfied(server, check).then(|| sim.clock.now());
        let key = (text("POOLDECK_RUN"), text("POOLDECK_STEP"));
        let value = (server.clone(), check.clone(), holds);
        self.tracked.lock().unwrap().checks.insert(key, value);
    }

    /// Checks a script for leaked secrets before it is sent.
    pub fn check_script(&self, script: &Script, violations: &Mutex<Vec<String>>) {
        // This script's stdin is written to the server's disk, so it must not contain secrets
        // either.
        let persisted = script
            .secret
            .iter()
            .filter(|_| script.name == "upload-manual");
        let persisted = persisted.map(ExposeSecret::expose_secret);
        let mut texts = script.env.values().map(String::as_str).chain(persisted);
        let leaks = texts.any(|text| text.contains(CANARY));
        self.require(Invariant::NoSecret, violations, !leaks, || {
            format!("script {} contains a secret", script.name)
        });
    }

    /// Checks the invariants that depend only on the current state.
    pub fn check_state(&self, view: &CheckContext<'_>) {
        self.check_membership(view);
        self.check_executions(view);
        self.check_pod_removals(view);
        self.check_quorum(view);
        self.check_stopped_boots(view);
        self.check_quota(view);
        let require = |invariant, holds, describe: &dyn Fn() -> String| {
            self.require(invariant, view.violations, holds, describe);
        };
        let mut busy: BTreeSet<&ServerName> = BTreeSet::new();
        for run in view.snapshot.runs.values().filter(|run| run.is_open()) {
            let mut control_planes = 0;
            let passing = view.snapshot.passing_run(run);
            // A shutdown or a start cannot wait for the attempts in progress.
            let may_finish = passing.is_some_and(|other| other.plan().policy.power.is_some());
            for (step, progress) in run.progress() {
                if passing.is_some() && progress.is_active() {
                    let only_waits = step.is_gate()
                        || step.action == Action::VerifyWorkloads
                        || step.precedes_drain()
                        || run.waiting.contains_key(&step.target)
                        || run.needs_operator();
                    require(
                        Invariant::OneStep,
                        run.paused.is_some() && (only_waits || may_finish),
                        &|| {
                            format!(
                                "run {} changes {} while a later run of its pool is open",
                                run.id(),
                                step.target
                            )
                        },
                    );
                } else if progress.is_active() && step.action != Action::VerifyWorkloads {
                    // The final check only reads the cluster. Its target may have left the pool.
                    require(Invariant::OneStep, busy.insert(&step.target), &|| {
                        format!("two steps change {} at once", step.target)
                    });
                    control_planes += usize::from(
                        (changes_membership(step)
                            || restarts_node(step)
                            || matches!(
                                step.action,
                                Action::RenewCerts | Action::ReconfigureControlPlane
                            ))
                            && is_control_plane(view, run, &step.target),
                    );
                }
            }
            let ends_cluster = matches!(
                run.plan().request,
                Request::Destroy(_) | Request::Restore(_)
            );
            require(
                Invariant::OneControlPlane,
                control_planes < 2 || ends_cluster,
                &|| {
                    format!(
                        "{control_planes} control planes of run {} at once",
                        run.id()
                    )
                },
            );
        }
    }

    fn check_quorum(&self, view: &CheckContext<'_>) {
        for (pool, stopped) in quorum_losses(view) {
            self.require(
                Invariant::Quorum,
                view.violations,
                stopped.is_empty(),
                || format!("{pool} lost quorum: {stopped:?} were stopped"),
            );
        }
    }

    fn check_membership(&self, view: &CheckContext<'_>) {
        let require = |invariant, holds, describe: &dyn Fn() -> String| {
            self.require(invariant, view.violations, holds, describe);
        };
        let mut membership: BTreeMap<&ServerName, &PoolName> = BTreeMap::new();
        for pool in view.snapshot.fleet.pools.values() {
            for member in pool.members.keys() {
                let other = membership.insert(member, &pool.name);
                require(Invariant::OnePool, other.is_none(), &|| {
                    format!("{member} is in two pools")
                });
            }
        }
        let mut tracked = self.tracked.lock().unwrap();
        view.sim.with(|world| {
            let no_record = ServerRecord::default();
            let machines = || world.machines.iter();
            let claims =
                || machines().filter_map(|(name, it)| Some((name, it.disk.claim.as_ref()?)));
            for (server, claim) in claims() {
                let record = view.snapshot.records.get(server).unwrap_or(&no_record);
                let known = membership
                    .get(server)
                    .is_some_and(|pool| pool.as_str() == claim.pool);
                let is_unresolved = || view.unresolved.lock().unwrap().contains(server);
                let tracked = known
                    || record.busy.is_some()
                    || record.pending_cleanup.is_some()
                    || is_unresolved()
                    // Tracking a claim that an adoption left would get the node reset.
                    || claim.is_adopted() && is_intact_foreign_node(&world.machines[server]);
                require(
                    Invariant::NoOrphanedClaim,
                    claim.fleet != view.fleet || tracked,
                    &|| {
                        format!(
                            "{server} is claimed for {} but the store does not track it",
                            claim.pool
                        )
                    },
                );
            }
            for server in &tracked.claimed {
                // A deleted VM has no disk left to check.
                let Some(machine) = world.machines.get(server) else {
                    continue;
                };
                // A node whose adoption was undone stays in its cluster.
                let is_released = machine.disk.claim.is_none() && !is_intact_foreign_node(machine);
                let traces = is_released.then(|| machine.traces());
                let traces = traces.unwrap_or_default();
                require(Invariant::CleanBeforeRelease, traces.is_empty(), &|| {
                    format!("{server} was released with {traces:?}")
                });
            }
            if !claims().map(|(server, _)| server).eq(&tracked.claimed) {
                tracked.claimed = claims().map(|(server, _)| server.clone()).collect();
            }
            for vm in world.proxmox.guests.values() {
                let text = &vm.guest.description;
                let is_recorded = view.snapshot.vms.values().any(|it| it.is_marked_in(text));
                require(
                    Invariant::NoOrphanedVm,
                    is_recorded || !text.contains("pooldeck"),
                    &|| format!("no record matches `{text}`"),
                );
            }
            for server in view.off_limits {
                let disk = &world.machines[server].disk;
                let clean = disk.applied.is_empty() && disk.claim.is_none();
                require(Invariant::Untouched, clean, &|| {
                    format!("{server} was touched")
                });
            }
        });
    }

    /// Checks the scripts started since the last call.
    fn check_executions(&self, view: &CheckContext<'_>) {
        for execution in view.sim.take_started() {
            let require = |invariant, holds, describe: &str| {
                self.require(invariant, view.violations, holds, || {
                    format!("{describe}: {execution:?}")
                });
            };
            if execution.script != "upload-state" {
                let latest = self
                    .tracked
                    .lock()
                    .unwrap()
                    .epochs
                    .get(&execution.server)
                    .copied();
                let older = latest.is_some_and(|(epoch, since)| {
                    execution.epoch < epoch.0 && since < execution.at
                });
                require(
                    Invariant::Fenced,
                    !older,
                    "a script from an older epoch started",
                );
            }
            let run = execution
                .run
                .parse()
                .ok()
                .and_then(|id| view.snapshot.runs.get(&RunId(id)));
            let number = execution.step.parse().ok();
            let is_housekeeping = ["fence", "upload-manual", "upload-state"]
                .contains(&execution.script)
                || execution.step == "backup";
            require(
                Invariant::Planned,
                number.is_some() || is_housekeeping,
                "the script is not part of a step",
            );
            let Some((run, number)) = run.zip(number) else {
                continue;
            };
            let server = &execution.server;
            let named = run.plan().targets().contains(&server)
                || run.plan().control_planes.contains(server);
            require(
                Invariant::Planned,
                named,
                "the plan does not name that server",
            );
            let (Some(step), Some(progress)) = (
                run.plan().step(StepId(number)),
                run.progress_of(StepId(number)),
            ) else {
                require(Invariant::Planned, false, "the plan has no such step");
                continue;
            };
            let journaled = match execution.verb.as_str() {
                "undo" => progress.undo_started_at.is_some(),
                _ => progress.started_at.is_some(),
            };
            require(
                Invariant::JournaledFirst,
                journaled,
                "the step started before it was journaled",
            );
            if step.action == Action::Drain {
                let overridden = run.overrides();
                let allowed = overridden.get(&step.target);
                let mut budgets = execution.overrides.split_whitespace();
                let approved = budgets.all(|name| allowed.is_some_and(|all| all.contains(name)));
                require(
                    Invariant::PdbRespected,
                    approved,
                    "no operator approved overriding this PDB",
                );
            }
            if restarts_node(step) {
                require(
                    Invariant::Drained,
                    is_drained(view, run, step),
                    "restarted before its drain",
                );
            }
            let leaves = changes_membership(step)
                && step.action != Action::Init
                && step.action != Action::Join;
            if execution.verb.as_str() == "apply" && leaves {
                require(
                    Invariant::Drained,
                    is_drained(view, run, step),
                    "its drain is not done",
                );
                require(
                    Invariant::Quorum,
                    has_left_etcd(view, run, step) || may_leave(view, run, step),
                    "the pool still needs this control plane",
                );
            }
        }
    }

    /// Checks a commit before it is applied to the snapshot in `view`.
    pub fn check_commit(&self, view: &CheckContext<'_>, writes: &BTreeMap<String, Option<String>>) {
        let require = |invariant, holds, describe: &dyn Fn() -> String| {
            self.require(invariant, view.violations, holds, describe);
        };
        self.check_bmc_starts(view);
        for (name, value) in writes {
            let text = value.as_deref().unwrap_or_default();
            require(Invariant::NoSecret, !text.contains(CANARY), &|| {
                format!("`{name}` contains a secret")
            });
            let Some((run, event)) = name
                .strip_prefix(key::RUNS)
                .map(|rest| rest.split_once("/event/").unzip())
            else {
                continue;
            };
            let id = run
                .unwrap_or(&name[key::RUNS.len()..])
                .parse()
                .map(RunId)
                .unwrap();
            let (run, Some(number)) = (view.snapshot.runs.get(&id), event) else {
                continue;
            };
            if value.is_none() && view.snapshot.unreadable_runs.contains_key(&id) {
                continue;
            }
            if run.is_some_and(|run| !run.is_open()) {
                let is_new = !view.snapshot.revisions.contains_key(name);
                let is_allowed = serde_json::from_str::<Event>(text).is_ok_and(|it| {
                    it.survives_pruning()
                        || is_new
                            && matches!(
                                it.kind,
                                EventKind::PodsSettled { .. } | EventKind::Diagnosed { .. }
                            )
                });
                require(
                    Invariant::AppendOnly,
                    value.is_none() || is_allowed,
                    &|| format!("`{name}` is written after the end"),
                );
                continue;
            }
            let next = run.is_some_and(|run| format!("{:06}", run.events) == number);
            require(
                Invariant::AppendOnly,
                next || !view.snapshot.revisions.contains_key(name),
                &|| format!("`{name}` is written again"),
            );
            if let (Some(run), Ok(event)) = (run, serde_json::from_str::<Event>(text)) {
                self.check_event(view, run, &event);
            }
        }
    }

    /// Compares a new run event with the real state of the servers.
    fn check_event(&self, view: &CheckContext<'_>, run: &Run, event: &Event) {
        let require = |invariant, holds, describe: &dyn Fn() -> String| {
            self.require(invariant, view.violations, holds, describe);
        };
        let now = view.sim.clock.now();
        if let EventKind::Started {
            step, attempt: 1, ..
        } = &event.kind
        {
            self.check_batch_start(view, run, run.plan().step(*step).unwrap());
            self.check_power_step(view, run, run.plan().step(*step).unwrap());
        }
        match &event.kind {
            EventKind::Started { step, executor, .. }
            | EventKind::UndoStarted { step, executor, .. } => {
                let subject = run.plan().step(*step).map(|step| step.target.clone());
                let host = executor.clone().or(subject).unwrap();
                let mut tracked = self.tracked.lock().unwrap();
                let first = tracked
                    .first_epochs
                    .entry((run.id(), host.clone()))
                    .or_insert(event.epoch);
                // A stale captain rarely wakes at the harmful moment, so check the fence itself.
                // Undos are exempt: one that cannot be fenced is journaled as started, then failed.
                // So are steps that switch the power, because a server that is off cannot be fenced.
                let switches_power = run.plan().step(*step).is_some_and(Step::switches_power);
                if *first < event.epoch
                    && matches!(event.kind, EventKind::Started { .. })
                    && !switches_power
                {
                    let claim = view.sim.claim(&host).filter(|it| it.fleet == view.fleet);
                    let fenced = claim.is_none_or(|it| event.epoch.0 <= it.epoch);
                    require(Invariant::Fenced, fenced, &|| {
                        format!("{host} still accepts the previous captain")
                    });
                }
                let latest = tracked.epochs.entry(host).or_insert((event.epoch, now));
                if latest.0 < event.epoch {
                    *latest = (event.epoch, now);
                }
            }
            // No script can verify that its server is off.
            EventKind::Verified { step }
                if run.plan().step(*step).unwrap().action == Action::PowerOff =>
            {
                let name = &run.plan().step(*step).unwrap().target;
                // The power may have returned between the reading and the commit.
                let was_off = view.sim.machine(name, |host| {
                    !host.power || now.duration_since(host.boot.since) <= MAX_COMMIT_DELAY
                });
                require(Invariant::Verified, was_off == Some(true), &|| {
                    format!("{name} is still running")
                });
            }
            EventKind::Verified { step } => {
                let tracked = self.tracked.lock().unwrap();
                let check = tracked
                    .checks
                    .get(&(run.id().to_string(), step.0.to_string()));
                // The state may have changed between the check and the commit.
                let is_recent = |at: &Timestamp| now.duration_since(*at) <= MAX_COMMIT_DELAY;
                let holds = check.is_some_and(|(server, check, at)| {
                    at.as_ref().is_some_and(is_recent) || view.sim.is_satisfied(server, check)
                });
                let name = run
                    .plan()
                    .step(*step)
                    .map(|step| (step.action.name(), &step.target));
                // Tests with a custom transport record no checks.
                if !tracked.checks.is_empty() {
                    require(Invariant::Verified, holds, &|| {
                        let (run, at) = (run.id(), check.map(|it| it.2));
                        format!(
                            "{name:?} of run {run} is unsatisfied at {now}, last satisfied {at:?}"
                        )
                    });
                }
            }
            EventKind::Undone { step } => {
                let tracked = self.tracked.lock().unwrap();
                let check = tracked
                    .checks
                    .get(&(run.id().to_string(), step.0.to_string()));
                let step = run.plan().step(*step).unwrap();
                // The step was unsatisfied at its last check, or is unsatisfied now.
                let undone = check.is_none_or(|(server, check, satisfied_at)| {
                    // A server that another fleet has claimed is not ours to undo.
                    let is_foreign = view
                        .sim
                        .claim(server)
                        .is_some_and(|it| it.fleet != view.fleet);
                    satisfied_at.is_none() || is_foreign || !view.sim.is_satisfied(server, check)
                });
                require(Invariant::Verified, undone, &|| {
                    let (name, server) = (step.action.name(), &step.target);
                    format!("{name} on {server} is recorded as undone but still applied")
                });
            }
            EventKind::Ended {
                outcome: Outcome::Failed(reason) | Outcome::Stuck(reason),
            } => {
                require(
                    Invariant::FailureHasReason,
                    !reason.message.trim().is_empty(),
                    &|| format!("run {} failed without a reason", run.id()),
                );
            }
            EventKind::Ended {
                outcome: Outcome::Succeeded,
            } => self.check_availability(view, run),
            _ => (),
        }
    }

    /// Compares the workloads with their state before the run. Pods that are starting count as available.
    fn check_availability(&self, view: &CheckContext<'_>, run: &Run) {
        let before = self.tracked.lock().unwrap().available.remove(&run.id());
        let (plan, pods) = (run.plan(), &run.plan().summary.pods);
        let predicts_loss = plan.destroys_pool()
            || pods.losing().next().is_some()
            || pods.rescheduling.as_ref().is_some_and(|it| it.pending > 0);
        let (Some(before), Some(pool), false) = (before, plan.request.pool(), predicts_loss) else {
            return;
        };
        view.sim.cluster(pool.as_str(), |cluster| {
            for (workload, available) in before {
                let pods = || {
                    cluster
                        .pods
                        .iter()
                        .filter(|pod| pod.workload == workload && !pod.is_replaced)
                };
                let working = pods().filter(|pod| pod.node.is_some() && !cluster.is_failing(pod));
                let (working, needed) = (working.count(), available.min(pods().count()));
                self.require(
                    Invariant::Available,
                    view.violations,
                    working >= needed,
                    || {
                        format!(
                            "run {} left {workload} with {working} of {needed} pods",
                            run.id()
                        )
                    },
                );
            }
        });
    }

    /// Checks the window and the pool's own gates when a step starts to take a node out of service.
    fn check_batch_start(&self, view: &CheckContext<'_>, run: &Run, step: &Step) {
        let (plan, now) = (run.plan(), view.sim.clock.now());
        let Some(pool) = plan.pool.as_ref().filter(|_| step.action == Action::Cordon) else {
            return;
        };
        // A node that is down already is drained without a gate, and has no available pods to lose.
        if plan.steps.iter().any(Step::is_gate) {
            let available = view.sim.cluster(pool.name.as_str(), |cluster| {
                let pods = cluster.pods.iter().filter(|pod| {
                    matches!(
                        pod.owner,
                        PodController::Deployment | PodController::StatefulSet
                    )
                });
                let workloads: BTreeSet<_> = pods.map(|pod| &pod.workload).collect();
                let count = |name: &String| (name.clone(), cluster.ready_count(name, now).0);
                workloads.into_iter().map(count).collect()
            });
            let mut tracked = self.tracked.lock().unwrap();
            tracked
                .available
                .entry(run.id())
                .or_insert(available.unwrap_or_default());
        }
        if let Some(until) = plan.policy.until {
            self.require(Invariant::InWindow, view.violations, now < until, || {
                format!("{} is cordoned after the window", step.target)
            });
        }
        // A cordon that is repeated after a stopped drain has passed its gate before.
        let is_repeated = run.steps[step.id.index()].attempt_times.len() > 1
            && run
                .progress()
                .any(|(other, progress)| other.evicts() && progress.last_error.is_some());
        if !pool.settings.patching.gates.is_empty() && !plan.destroys_pool() && !is_repeated {
            let closed_at = view.sim.cluster(pool.name.as_str(), |it| {
                it.closed_gates.values().min().copied()
            });
            // A gate can close just after it was checked.
            let is_open = closed_at
                .flatten()
                .is_none_or(|at| now.duration_since(at) <= MAX_COMMIT_DELAY);
            let is_forced = run
                .overrides()
                .values()
                .flatten()
                .any(|it| it.starts_with("gate:"));
            self.require(
                Invariant::GateOpen,
                view.violations,
                is_open || is_forced,
                || format!("{} is cordoned behind a closed gate", step.target),
            );
        }
    }

    fn check_automatic_run(&self, view: &CheckContext<'_>, run: &Run, automation: Automation) {
        let (fleet, plan, now) = (&view.snapshot.fleet, run.plan(), run.record.accepted);
        let settings = fleet.pools[plan.request.pool().unwrap()]
            .settings
            .automation;
        let require = |invariant, holds, text: &str| {
            self.require(invariant, view.violations, holds, || {
                format!("{}: {text}", plan.summary.title)
            });
        };
        let limit = |holds, text| require(Invariant::AutomationLimits, holds, text);
        let runs_within = |age| {
            view.snapshot
                .runs
                .values()
                .filter(move |it| now.duration_since(it.last_event_at) < age)
        };
        limit(view.snapshot.stop.is_none(), "started despite the stop");
        if automation == Automation::AutoPatch {
            let patching = &fleet.pools[plan.request.pool().unwrap()].settings.patching;
            limit(patching.auto_patch == AutomationMode::Auto, "wrong mode");
            let window = patching.window.as_ref().map(|it| it.next(now).unwrap());
            let is_open =
                window.is_some_and(|it| it.start <= now && Some(it.end) == plan.policy.until);
            return require(Invariant::InWindow, is_open, "the window is closed");
        }
        if automation == Automation::AutoRenew {
            limit(settings.renew_certs == AutomationMode::Auto, "wrong mode");
            return;
        }
        if automation == Automation::AutoHeal {
            limit(settings.auto_heal == AutomationMode::Auto, "wrong mode");
            require(
                Invariant::OffOnPurpose,
                !fleet.is_shut_down(&fleet.pools[plan.request.pool().unwrap()]),
                "the pool is shut down",
            );
            let healed: BTreeSet<_> = runs_within(SignedDuration::from_hours(1))
                .filter(|it| it.automation().is_some())
                .filter(|it| it.plan().request.pool() == plan.request.pool())
                .filter_map(|it| it.plan().request.heal_target())
                .collect();
            limit(
                healed.len() <= fleet.settings.max_repairs_per_hour as usize,
                "too many repairs",
            );
            for server in &plan.policy.leaving {
                // A fault may have restored the power since the BMC was read.
                let was_off = view.sim.machine(server, |it| {
                    !it.power || now.duration_since(it.boot.since).as_secs() <= 30
                });
                require(Invariant::PoweredOff, was_off.unwrap(), "it is running");
            }
            return;
        }
        let pool = &fleet.pools[plan.request.pool().unwrap()];
        limit(
            pool.desired == plan.policy.desired_before,
            "changes the desired size",
        );
        let scheduled = pool.limits_at(now);
        limit(
            settings.autoscale == AutomationMode::Auto || pool.follows_calendar(now),
            "wrong mode",
        );
        if plan.policy.leaving.is_empty() {
            let workers = plan
                .pool
                .as_ref()
                .unwrap()
                .with_role(Role::Worker)
                .filter(|(name, _)| !fleet.quarantined.contains_key(*name));
            limit(
                pool.autoscaling_limit()
                    .min(scheduled.max)
                    .covers(workers.map(|(_, it)| it.capacity).sum()),
                "above the maximum",
            );
            let free = fleet
                .servers
                .keys()
                .filter(|it| fleet.pool_of(it).is_none() && !view.off_limits.contains(*it));
            limit(
                free.count() >= fleet.settings.reserve_spares as usize,
                "took the reserve",
            );
        } else {
            limit(
                plan.pool_after()
                    .unwrap()
                    .installed_capacity()
                    .covers(settings.min.max(scheduled.min)),
                "below the minimum",
            );
            limit(plan.summary.pods.losing().next().is_none(), "loses data");
            let grew = runs_within(settings.scale_down_delay_after_add).any(|it| {
                it.plan().request.pool() == plan.request.pool()
                    && !it.plan().policy.joining.is_empty()
            });
            require(
                Invariant::NoOscillation,
                !grew || pool.follows_calendar(now),
                "during the cooldown",
            );
        }
    }

    pub fn check_new_run(&self, view: &CheckContext<'_>, run: &Run) {
        self.record_confirmed_state(view, run);
        if let Some(automation) = run.automation() {
            self.check_automatic_run(view, run, automation);
        }
        // The second run of a move was authorized with the first.
        let is_continued = view
            .snapshot
            .runs
            .values()
            .any(|it| it.next == Some(run.id()));
        if let Some(name) = run.record.by.token().filter(|_| !is_continued) {
            let holds = view.snapshot.tokens.get(name).is_some_and(|token| {
                let pools = view
                    .snapshot
                    .fleet
                    .pools
                    .values()
                    .filter(|it| token.covers(it.name.as_str()));
                let cores: u32 = pools
                    .flat_map(|it| it.members.values())
                    .map(|it| it.capacity.cores)
                    .sum();
                run.plan().request.pool().is_some()
                    && run.plan().pools().all(|it| token.covers(it.name.as_str()))
                    && (run.plan().policy.joining.is_empty() || cores <= token.quota.cores)
            });
            self.require(Invariant::Authorized, view.violations, holds, || {
                format!("token {name} started `{}`", run.plan().request)
            });
        }
        for new in &run.plan().summary.incoming {
            let tenancy = view
                .snapshot
                .fleet
                .tenancies
                .get(&new.server)
                .zip(run.plan().request.pool());
            self.require(
                Invariant::Tenancy,
                view.violations,
                tenancy.is_none_or(|(tenancy, pool)| tenancy.allows(pool)),
                || format!("{} is restricted", new.server),
            );
            let holds =
                view.snapshot.is_enabled(&new.server) && !view.off_limits.contains(&new.server);
            self.require(Invariant::OnlyEnabled, view.violations, holds, || {
                format!("{} is not enabled", new.server)
            });
        }
    }
}

/// The state that invariants are checked against.
pub struct CheckContext<'a> {
    pub sim: &'a Simulator,
    pub fleet: &'a str,
    pub off_limits: &'a BTreeSet<ServerName>,
    /// Claimed servers that recovery left for the operator. They have no store record.
    pub unresolved: &'a Mutex<BTreeSet<ServerName>>,
    pub snapshot: &'a Snapshot,
    /// The last snapshot before a simulated loss of the store, or `None` if there was no loss.
    /// A drain that was still running is checked against its preview in this snapshot.
    pub lost: Option<&'a Snapshot>,
    pub violations: &'a Mutex<Vec<String>>,
}

/// Returns whether the run has removed the step's target from etcd, according to etcd itself.
fn has_left_etcd(view: &CheckContext<'_>, run: &Run, step: &Step) -> bool {
    let mut steps = run.steps_on(&step.target);
    let pool = run.plan().request.pool().map_or("", PoolName::as_str);
    steps.any(|(step, _)| step.action == Action::RemoveEtcdMember)
        && view.sim.with(|world| {
            let newest = world.clusters.values().rfind(|it| it.pool == pool);
            newest.is_some_and(|it| !it.etcd.contains_key(&step.target))
        })
}

fn is_intact_foreign_node(host: &SimHost) -> bool {
    host.foreign.cluster.is_some() && host.disk.kubernetes.is_some() && host.disk.kubelet
}

pub const fn changes_membership(step: &Step) -> bool {
    matches!(
        step.action,
        Action::Init
            | Action::Join
            | Action::StopKubelet
            | Action::RemoveNode
            | Action::Reset
            | Action::Clean
    )
}

pub fn is_control_plane(view: &CheckContext<'_>, run: &Run, server: &ServerName) -> bool {
    let current = view
        .snapshot
        .fleet
        .pool_of(server)
        .and_then(|pool| pool.members.get(server));
    let planned = run
        .plan()
        .pool
        .as_ref()
        .and_then(|pool| pool.members.get(server));
    current
        .or(planned)
        .is_some_and(|member| member.role == Role::ControlPlane)
}

fn restarts_node(step: &Step) -> bool {
    matches!(
        step.action,
        Action::Reboot | Action::UpgradeControlPlane | Action::UpgradeKubelet
    )
}

/// Returns whether the target's drain is verified and, before its kubelet stops, whether the node
/// is really empty.
pub fn is_drained(view: &CheckContext<'_>, run: &Run, step: &Step) -> bool {
    let mut drains = run
        .progress()
        .filter(|(it, _)| it.target == step.target && it.action == Action::Drain)
        .peekable();
    if drains.peek().is_none() {
        // Lost servers and pools destroyed without a drain have no drain step.
        let needs_drain = matches!(
            run.plan().request,
            Request::Resize(_)
                | Request::Upgrade(_)
                | Request::Reboot(_)
                | Request::Drill(_)
                | Request::Move(_)
                | Request::Replace(_)
        );
        return !needs_drain || run.is_force_removed(&step.target);
    }
    let verified = drains.all(|(_, progress)| progress.state == StepState::Verified);
    let pool = run.plan().request.pool().map_or("", PoolName::as_str);
    let forced = run.overrides().remove(&step.target).unwrap_or_default();
    let is_left_behind = |pod: &SimPod| {
        forced.contains(&format!("force-refused:{}", pod.name))
            || forced.contains(&format!("recreated:{}", pod.controller().key()))
    };
    let empty = view.sim.cluster(pool, |cluster| {
        let here = |pod: &SimPod| {
            pod.node.as_deref() == Some(step.target.as_str()) && pod.owner != PodController::Node
        };
        !cluster
            .pods
            .iter()
            .any(|pod| here(pod) && pod.terminates_at.is_none() && !is_left_behind(pod))
    });
    verified && (step.action != Action::StopKubelet || empty != Some(false))
}

/// A control plane may leave only when its pool is destroyed, and only after the workers.
pub fn may_leave(view: &CheckContext<'_>, run: &Run, step: &Step) -> bool {
    if !is_control_plane(view, run, &step.target) {
        return true;
    }
    match &run.plan().request {
        Request::Destroy(params) if params.without_drain => true,
        Request::Destroy(params) => {
            let nodes = view.sim.nodes(params.pool.as_str()).unwrap_or_default();
            let may_remain = |node: &str| {
                let node: ServerName = node.parse().unwrap();
                is_control_plane(view, run, &node) || run.skipped.contains_key(&node)
            };
            nodes.iter().all(|node| may_remain(node))
        }
        Request::Clean(_) => true,
        Request::Restore(_) => run
            .progress()
            .any(|(step, it)| step.action == Action::VerifyPool && it.state == StepState::Verified),
        _ => false,
    }
}

/// Returns each live pool with the etcd voters that were stopped, or with none if it still has
/// quorum.
pub fn quorum_losses(view: &CheckContext<'_>) -> Vec<(String, Vec<ServerName>)> {
    let is_destroying = |pool: &str| {
        let mut runs = view.snapshot.runs.values().filter(|run| run.is_open());
        runs.any(|run| {
            matches!(&run.plan().request, Request::Destroy(params) if params.pool.as_str() == pool)
        })
    };
    let is_restoring = |pool: &str| {
        let mut runs = view.snapshot.runs.values().filter(|run| run.is_open());
        runs.any(
            |run| matches!(&run.plan().request, Request::Restore(it) if it.pool.as_str() == pool),
        )
    };
    // A pool being created is unrelated to an earlier cluster of the same name.
    let is_creating = |pool: &str| {
        let mut runs = view.snapshot.runs.values().filter(|run| run.is_open());
        runs.any(|run| {
            let creates_pool =
                matches!(&run.plan().request, Request::Create(params) if params.pool.as_str() == pool);
            let mut steps = run.progress();
            let is_initialized = |(step, it): (&Step, &StepProgress)| {
                step.action == Action::Init && it.state == StepState::Verified
            };
            creates_pool && !steps.any(is_initialized)
        })
    };
    view.sim.with(|world| {
        let clusters = world.clusters.iter();
        let newest = |id: &u64, pool: &str| {
            let mut later = world.clusters.range(id + 1..);
            !later.any(|(_, it)| it.pool == pool)
        };
        let live = clusters.filter(|(id, it)| {
            let known = view.snapshot.fleet.pools.contains_key(it.pool.as_str());
            known
                && newest(id, &it.pool)
                && !is_destroying(&it.pool)
                && !is_creating(&it.pool)
                && !is_restoring(&it.pool)
        });
        live.map(|(id, cluster)| {
            let stopped = |name: &&ServerName| {
                let machine = world.machines.get(*name);
                machine.is_none_or(|it| {
                    let own = it.disk.kubernetes.as_ref();
                    // A test that erases a disk also removes the packages, which no run does.
                    let is_erased = it.disk.packages.is_none();
                    !is_erased && (!it.disk.kubelet || own.is_none_or(|own| own.cluster != *id))
                })
            };
            let voters = cluster.etcd.iter().filter(|(_, votes)| **votes);
            let voters: Vec<&ServerName> = voters.map(|(name, _)| name).collect();
            let lost: Vec<ServerName> = voters.iter().copied().filter(stopped).cloned().collect();
            // A cluster whose only nodes are stopped voters is already destroyed.
            let others = cluster
                .nodes
                .keys()
                .any(|node| !lost.iter().any(|it| it.as_str() == node));
            let has_quorum = lost.len() * 2 < voters.len() || !others;
            (
                cluster.pool.clone(),
                if has_quorum { Vec::new() } else { lost },
            )
        })
        .collect()
    })
}
