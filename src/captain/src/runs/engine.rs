//! The worker pool: starts a task for each ready step, subject to concurrency limits and fencing.
//!
//! The journal decides which steps are ready; the engine only tracks which of them have a task. A
//! step that is journaled as running but has no task, as after a restart, gets one that reattaches
//! to its systemd unit.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use futures::FutureExt;
use jiff::{SignedDuration, Timestamp};
use pooldeck_external::{
    download::Downloader, k8s::ClusterApi, power::BmcConnector, ssh::Transport,
};
use pooldeck_model::{
    Diagnostic, RunId, Script, ScriptVerb, Server, ServerName,
    cluster::control_plane::ControlPlaneStatus,
    host::power::{Fencing, fencing},
};
use pooldeck_planner::{
    plan::{
        self, Action, OnFailure, RunsOn, Step, StepId, checks::preflight, policy::Transfer, script,
    },
    steps::NodeEffect,
};
use pooldeck_state::{
    run::{Direction, MAX_KUBECTL_STEPS, MAX_RETRY_DELAY, ReadyStep, Run, StepProgress, StepState},
    store::Revision,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    power_cut::PowerCut,
    step_bmc::StepBmc,
    step_task::{QuorumCheck, StepTask},
    transfer,
};
use crate::{
    activity_log,
    captain_state::CaptainState,
    channel::{CaptainInput, StepReporter},
    housekeeping::retention,
    options::{CaptainOptions, Clock},
};

/// How long after its start a captain waits for a first reading of a BMC.
const FIRST_BMC_READING_WAIT: SignedDuration = SignedDuration::from_mins(1);

/// An attempt of a step that needs a task.
#[derive(Clone, Copy)]
struct Attempt {
    ready: ReadyStep,
    /// Its start is already journaled, so the task reattaches to it.
    resumed: bool,
}

/// The ways to end a task early.
struct TaskControl {
    /// Ends a drain, a wait or a power cut. The task still journals its outcome.
    interrupt: watch::Sender<bool>,
    /// Stops the task and its unit, whatever they are doing.
    abandon: CancellationToken,
}

/// Schedules step tasks and tracks the running ones.
pub struct Engine {
    transport: Arc<dyn Transport>,
    cluster: Arc<dyn ClusterApi>,
    sender: mpsc::Sender<CaptainInput>,
    tasks: JoinSet<()>,
    running: BTreeMap<(RunId, StepId), TaskControl>,
    clock: Clock,
    downloader: Arc<dyn Downloader>,
    bmcs: Arc<dyn BmcConnector>,
    unreachable_timeout: Duration,
    journal_limit: usize,
    last_scan: Option<CompletedScan>,
    /// Ready steps that wait for a server to be fenced, with that server.
    pub awaiting_fence: BTreeMap<(RunId, StepId), ServerName>,
}

impl Engine {
    pub fn new(
        transport: Arc<dyn Transport>,
        cluster: Arc<dyn ClusterApi>,
        sender: mpsc::Sender<CaptainInput>,
        options: &CaptainOptions,
    ) -> Self {
        Self {
            transport,
            cluster,
            sender,
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
            clock: Arc::clone(&options.clock),
            downloader: Arc::clone(&options.downloader),
            bmcs: Arc::clone(&options.bmcs),
            unreachable_timeout: options.unreachable_timeout,
            journal_limit: options.retention.journal,
            last_scan: None,
            awaiting_fence: BTreeMap::new(),
        }
    }

    /// Frees the slot of a task, which may let another step start.
    pub fn on_task_exit(&mut self, run: RunId, ready: ReadyStep) {
        self.last_scan = None;
        self.running.remove(&(run, ready.step));
        while self.tasks.try_join_next().is_some() {}
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Starts every ready step. While `suspended`, only reattaches to steps that had already
    /// started, except in a shutdown or a start.
    pub fn start_ready(&mut self, state: &CaptainState, holder: &str, suspended: bool) {
        let now = (self.clock)();
        let revision = state.snapshot.revision;
        if let Some(last_scan) = &self.last_scan
            && last_scan.is_current(revision, suspended, now)
        {
            return;
        }

        let mut all_started = true;
        self.awaiting_fence.clear();
        let open = state.snapshot.runs.values().filter(|run| run.is_open());
        for run in open.clone() {
            let is_power_run = run.plan().policy.power.is_some();
            let is_held = (suspended && !is_power_run) || state.snapshot.stop_of(run).is_some();
            let mut attempts = self.orphaned_attempts(run);
            if !is_held && !self.has_superseded_tasks(run) {
                attempts.extend(self.new_attempts(run, &attempts, now));
            }

            for attempt in attempts {
                let Some(task) = self.build_task(state, run, attempt, holder, now) else {
                    all_started = false;
                    continue;
                };

                // A unit of an earlier captain may still be running on an unfenced server. The step
                // waits for the fence, and fails without running if that takes too long.
                let Some(host) = unfenced_host(state, &task) else {
                    self.spawn(run, task, None);
                    continue;
                };
                if let Some(error) = task.fence_timeout_error(state, host, now) {
                    self.spawn(run, task, Some(error));
                } else {
                    self.awaiting_fence
                        .insert((run.id(), attempt.ready.step), host.clone());
                    all_started = false;
                }
            }
        }

        self.interrupt_obsolete_tasks(state);

        // A step that had to wait can become startable without a commit, so its scan is repeated.
        self.last_scan = all_started.then(|| CompletedScan {
            revision,
            suspended,
            next_retry: open.filter_map(Run::next_retry).min(),
        });
    }

    /// Spawns the task. With a `fence_error`, it fails the step instead of running its scripts.
    fn spawn(&mut self, run: &Run, task: StepTask, fence_error: Option<Diagnostic>) {
        let ready = task.ready;
        let span = activity_log::step_span(run, &task.step, ready.attempt);
        let run = run.id();
        let abandon = CancellationToken::new();
        let control = TaskControl {
            interrupt: task.interrupt.clone(),
            abandon: abandon.clone(),
        };
        self.running.insert((run, ready.step), control);

        let sender = self.sender.clone();
        let reporter = task.reporter.clone();
        let server = task.target.name.clone();
        let work = AssertUnwindSafe(async move {
            match fence_error {
                Some(reason) => task.fail_unfenced(reason).await,
                None => Box::pin(task.run(abandon)).await,
            }
        });

        self.tasks.spawn(async move {
            // A panic must not leave the step marked as running forever.
            if Box::pin(work.catch_unwind().instrument(span))
                .await
                .is_err()
            {
                reporter.report_panic(server).await;
            }
            drop(sender.send(CaptainInput::TaskExited { run, ready }).await);
        });
    }

    /// Interrupts the drains, waits and power cuts that a rollback or an operator has made obsolete, and
    /// cancels the tasks of superseded runs.
    fn interrupt_obsolete_tasks(&self, state: &CaptainState) {
        for ((run, step), control) in &self.running {
            let Some(run) = state.snapshot.runs.get(run) else {
                continue;
            };
            if run.superseded_by.is_some() {
                control.abandon.cancel();
            } else if let Some(step) = run.plan().step(*step)
                && run.should_interrupt(step)
            {
                control.interrupt.send_replace(true);
            }
        }
    }

    /// Returns whether a run that `run` has superseded still has a task. A start could otherwise
    /// verify a server that is about to be powered off.
    fn has_superseded_tasks(&self, run: &Run) -> bool {
        let superseded = &run.plan().policy.supersedes;
        self.running.keys().any(|(id, _)| superseded.contains(id))
    }

    fn is_running(&self, run: &Run, step: StepId) -> bool {
        self.running.contains_key(&(run.id(), step))
    }

    /// Returns the attempts that are journaled as started but have no task, unless the run is
    /// waiting for their server.
    fn orphaned_attempts(&self, run: &Run) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        for (step, progress) in run.progress() {
            let verb = match progress.state {
                StepState::Running => ScriptVerb::Apply,
                StepState::Undoing => ScriptVerb::Undo,
                _ => continue,
            };
            if self.is_running(run, step.id) || run.waits_for_server(step) {
                continue;
            }

            let ready = ReadyStep {
                step: step.id,
                verb,
                attempt: progress.attempt,
            };
            attempts.push(Attempt {
                ready,
                resumed: true,
            });
        }
        attempts
    }

    /// Returns the ready attempts that fit within the run's concurrency limits: one step per server,
    /// the limit of each action, and that of kubectl steps. The `orphaned` attempts count as running.
    fn new_attempts(&self, run: &Run, orphaned: &[Attempt], now: Timestamp) -> Vec<Attempt> {
        // Count tasks instead of journaled steps, because a task runs a check before it journals.
        let mut by_action = BTreeMap::<Action, usize>::new();
        let mut kubectl_steps = 0;
        let mut busy = BTreeSet::new();
        let orphaned = orphaned
            .iter()
            .filter_map(|attempt| run.plan().step(attempt.ready.step));
        for step in self.running_steps(run).chain(orphaned) {
            *by_action.entry(step.action).or_default() += 1;
            kubectl_steps += usize::from(step.action.runs_on() == RunsOn::ControlPlane);
            busy.insert(&step.target);
        }

        // Cordon first, so that evicted pods do not land on a node that is drained next.
        let mut steps = run.ready(now);
        steps.sort_by_key(|ready| {
            let step = run.plan().step(ready.step);
            step.is_none_or(|step| step.effect() != NodeEffect::Cordons)
        });

        let mut attempts = Vec::new();
        for ready in steps {
            let Some(step) = run.plan().step(ready.step) else {
                continue;
            };
            let same_action = by_action.entry(step.action).or_default();
            let max_parallel = step.action.spec().max_parallel;
            let uses_kubectl = step.action.runs_on() == RunsOn::ControlPlane;
            let is_full = max_parallel.is_some_and(|max| *same_action >= max)
                || (uses_kubectl && kubectl_steps >= usize::from(MAX_KUBECTL_STEPS));
            if is_full || self.is_running(run, step.id) || busy.contains(&step.target) {
                continue;
            }

            busy.insert(&step.target);
            *same_action += 1;
            kubectl_steps += usize::from(uses_kubectl);
            attempts.push(Attempt {
                ready,
                resumed: false,
            });
        }
        attempts
    }

    fn running_steps<'a>(&'a self, run: &'a Run) -> impl Iterator<Item = &'a Step> {
        self.running
            .keys()
            .filter(|(id, _)| *id == run.id())
            .filter_map(|(_, step)| run.plan().step(*step))
    }

    /// Returns how long an attempt may try to reconnect to `host`.
    fn reconnect_budget(
        &self,
        state: &CaptainState,
        step: &Step,
        verb: ScriptVerb,
        host: &Server,
        now: Timestamp,
    ) -> Duration {
        if verb != ScriptVerb::Undo {
            return self.unreachable_timeout;
        }

        // Deduct the time the host has already been unreachable. A failed undo becomes a
        // pending cleanup, so there is no need to wait twice.
        let left = self
            .unreachable_timeout
            .saturating_sub(unreachable_for(state, host, now));
        left.min(Duration::from_secs(step.timeout_s.into()))
    }

    /// Counts the control planes that serve the API and have not exceeded the unreachable timeout.
    fn failover_candidates(&self, state: &CaptainState, run: &Run, now: Timestamp) -> usize {
        let serving = run
            .plan()
            .control_planes
            .iter()
            .filter(|name| run.serves_api(name));
        let servers = serving.filter_map(|name| state.snapshot.fleet.servers.get(name));
        servers
            .filter(|server| unreachable_for(state, server, now) < self.unreachable_timeout)
            .count()
    }

    /// Copies everything that an attempt needs out of the state. Returns `None` if it cannot start
    /// yet, because a server is not in the fleet, a BMC has not been read or the run is waiting for
    /// the control plane.
    fn build_task(
        &self,
        state: &CaptainState,
        run: &Run,
        Attempt { ready, resumed }: Attempt,
        holder: &str,
        now: Timestamp,
    ) -> Option<StepTask> {
        let mut step = run.plan().step(ready.step)?.clone();
        let fleet = &state.snapshot.fleet;
        let target = target_of(state, run, &step)?;

        // Only a current report counts, so this is decided for each attempt and not in the plan.
        let power = fencing(fleet, &state.snapshot.observed, &step.target, now);
        if power == Fencing::Off {
            step.env
                .insert("POOLDECK_POWERED_OFF".to_owned(), "1".to_owned());
        }

        // The plan relied on the BMC's report that the target is off. Unless that is still current,
        // the script is told so, and fails.
        if step.policy.requires_power_off {
            match power {
                Fencing::Off => (),
                // A new captain has yet to read the BMC.
                Fencing::Unavailable(_)
                    if now.duration_since(state.started_at).abs() < FIRST_BMC_READING_WAIT =>
                {
                    return None;
                }
                _ => {
                    step.env
                        .insert("POOLDECK_MAY_BE_RUNNING".to_owned(), "1".to_owned());
                }
            }
        }

        if step.effect() == NodeEffect::Cordons && run.rollback.is_some() {
            step.env
                .insert("POOLDECK_ROLLING_BACK".to_owned(), "1".to_owned());
        }

        // The planned timeout of such a step is for starting pods, and applies only to `apply`.
        if ready.verb == ScriptVerb::Undo && step.action.spec().awaits_pods {
            step.timeout_s = step.action.spec().timeout_s;
        }

        let env = state.run_env(run, holder, now);
        let secret_script = StepTask::secret_script_for(&step, ready.verb, &env);
        let needs_control_plane =
            step.action.runs_on() == RunsOn::ControlPlane || secret_script.is_some();
        let progress = run.progress_at_start(ready.step, state.epoch, now)?;
        let control_plane = if needs_control_plane {
            let required = match &step.policy.secret_source {
                Some(source) => Some(source),
                // A resumed attempt must use the control plane where its unit runs.
                None if resumed => progress.executor.as_ref(),
                None => None,
            };
            Some(pick_control_plane(state, run, required)?)
        } else {
            None
        };

        let started_at = timeout_start(run, &progress, ready.verb).unwrap_or(now);
        add_hold_env(&mut step, run, started_at, now);
        if let Some(pool) = &run.plan().pool
            && let Some(status) = state.snapshot.observed.servers.get(&target.name)
            && let Some(report) = &status.sources
        {
            preflight::reuse_source_report(&mut step, report, &target, pool, now);
        }

        // A control plane that denied access to one step would deny it to all. One whose drain has
        // stopped still works, and may be the only one that can uncordon it.
        if let Some(server) = &control_plane
            && run.waiting.contains_key(&server.name)
            && !run.has_stopped_drain(&server.name)
        {
            return None;
        }

        let host = match (step.action.runs_on(), &control_plane) {
            (RunsOn::ControlPlane, Some(control_plane)) => control_plane,
            _ => &target,
        };
        let reconnect_budget = self.reconnect_budget(state, &step, ready.verb, host, now);
        let bind = |script: Script, host: &Server| state.bind_to_machine(script, &host.name);
        let script_for = |verb| bind(script::script(&step, verb, &env, run.plan()), host);
        let mut check = script_for(ScriptVerb::Check);
        let action_script = script_for(ready.verb);
        if ready.verb == ScriptVerb::Undo {
            // The same `check` verifies both verbs, so it must be told that this is a rollback.
            check = check.with("POOLDECK_UNDONE", &1);
        }
        let secret_script = secret_script.zip(control_plane.as_ref());

        // Only the first attempt cuts the power, so that a retry does not cause a second outage.
        let power_cut = if ready.attempt == 1 {
            PowerCut::new(&self.bmcs, state, &step, &progress, now)
        } else {
            None
        };

        Some(StepTask {
            transport: Arc::clone(&self.transport),
            cluster: Arc::clone(&self.cluster),
            reporter: StepReporter::new(self.sender.clone(), run.id(), ready.step),
            earlier_failures: progress.failures(ready.verb).to_vec(),
            waiting_for: progress.waiting_for.clone(),
            journal_full: retention::journal_error(&state.snapshot, run, self.journal_limit),
            queued_for: run.queue_time(ready.step, state.epoch, now),
            ready,
            check,
            script: action_script,
            secret_script: secret_script
                .map(|(secret_script, control_plane)| bind(secret_script, control_plane)),
            downloader: Arc::clone(&self.downloader),
            backup_holder: match step.policy.transfer.as_deref() {
                Some(Transfer::Load(source)) => transfer::holder(state, &source.location),
                _ => None,
            },
            retention: transfer::retention(state, run, &step),
            bmc: step
                .switches_power()
                .then(|| StepBmc::new(&self.bmcs, state, &step.target, now)),
            power_cut,
            quorum_check: quorum_check(state, run, &step, ready, &target),
            env,
            target,
            control_plane,
            can_fail_over: self.failover_candidates(state, run, now) > 1,
            resumed,
            reverting: run.rollback.is_some() || run.direction(&step.target) != Direction::Forward,
            started_at,
            unreachable_timeout: match step.policy.on_failure {
                // The run continues if this step fails, so an unreachable server must not delay it
                // beyond the timeout of the step.
                OnFailure::Proceed => self
                    .unreachable_timeout
                    .min(Duration::from_secs(step.timeout_s.into())),
                _ => self.unreachable_timeout,
            },
            reconnect_budget,
            disconnected_ms: AtomicU64::new(0),
            interrupt: watch::Sender::new(false),
            clock: Arc::clone(&self.clock),
            step,
        })
    }
}

/// Returns a server that must be fenced before the task may start.
fn unfenced_host<'a>(state: &CaptainState, task: &'a StepTask) -> Option<&'a ServerName> {
    // A kubectl step does not need its target fenced; the target may be gone for good.
    // Nor does a step that changes the power, because a server that is off cannot be fenced.
    let needs_target = task.step.action.runs_on() == RunsOn::Target && !task.step.switches_power();
    if needs_target && state.unfenced.contains_key(&task.target.name) {
        return Some(&task.target.name);
    }

    let control_plane = &task.control_plane.as_ref()?.name;
    state
        .unfenced
        .contains_key(control_plane)
        .then_some(control_plane)
}

/// Returns the time from which a step's timeout is measured, or `None` if it starts now.
fn timeout_start(run: &Run, progress: &StepProgress, verb: ScriptVerb) -> Option<Timestamp> {
    // Paused time does not count towards the timeout.
    if run.paused.is_some() {
        return None;
    }
    if verb == ScriptVerb::Undo {
        return progress.undo_started_at;
    }
    Some(progress.started_at? + progress.grace)
}

/// Returns the inspection that must precede an attempt that stops an etcd member.
fn quorum_check(
    state: &CaptainState,
    run: &Run,
    step: &Step,
    ready: ReadyStep,
    target: &Server,
) -> Option<QuorumCheck> {
    // After its power cut, the member is down already.
    let is_after_power_cut = step.policy.power_off_s.is_some() && ready.attempt != 1;
    if !step.policy.requires_quorum || is_after_power_cut {
        return None;
    }

    let pool = run.plan().pool.as_ref()?;
    Some(QuorumCheck {
        pool: pool.clone(),
        script: state.bind_to_machine(ControlPlaneStatus::script(pool), &target.name),
    })
}

/// Passes the remaining timeout, the last progress message and the time since the run's last disturbance
/// to a gate, a wait for pods or a drain.
fn add_hold_env(step: &mut Step, run: &Run, started_at: Timestamp, now: Timestamp) {
    if !matches!(step.effect(), NodeEffect::Holds | NodeEffect::Evicts) {
        return;
    }

    let remaining = i64::from(step.timeout_s) - now.duration_since(started_at).as_secs();
    let quiet = now.duration_since(run.last_disturbance().unwrap_or(now));
    let reported = run
        .progress_of(step.id)
        .and_then(|progress| progress.waiting_for.clone());
    let unneeded = if run.is_unneeded(step) { "1" } else { "" };
    step.env.extend(plan::script::env::env([
        ("REMAINING", remaining.to_string()),
        ("REPORTED", reported.unwrap_or_default()),
        ("UNNEEDED", unneeded.to_owned()),
        ("QUIET_MS", quiet.as_millis().to_string()),
    ]));
}

/// Returns the server under which `step` is listed. A control plane stands in for a former member that
/// has left the fleet, whose steps for the whole pool remain.
fn target_of(state: &CaptainState, run: &Run, step: &Step) -> Option<Server> {
    if let Some(server) = state.snapshot.fleet.servers.get(&step.target) {
        return Some(server.clone());
    }
    if run.left.contains(&step.target) {
        return pick_control_plane(state, run, None);
    }
    None
}

/// Returns `required` if given, otherwise the healthiest control plane. If none is healthy, the
/// step reports the connection error.
pub fn pick_control_plane(
    state: &CaptainState,
    run: &Run,
    required: Option<&ServerName>,
) -> Option<Server> {
    let fleet = &state.snapshot.fleet;
    if let Some(name) = required {
        return fleet.servers.get(name).cloned();
    }

    let observed = &state.snapshot.observed;
    let pool = run.plan().request.pool();
    let nodes = pool.and_then(|pool| Some(&observed.pools.get(pool)?.nodes));

    // The key lists the possible problems, worst first. `false` sorts before `true`.
    let name = run.plan().control_planes.iter().min_by_key(|name| {
        let status = observed.servers.get(*name);
        let node = nodes.and_then(|nodes| nodes.get(name.as_str()));
        (
            !run.serves_api(name),
            run.waiting.contains_key(*name),
            state.unfenced.get(*name).is_some_and(Option::is_some),
            status.is_none_or(|status| status.error.is_some()),
            node.is_some_and(|node| !node.ready),
        )
    })?;
    fleet.servers.get(name).cloned()
}

/// Time since the last successful probe of a failing server; zero if it is healthy.
pub fn unreachable_for(state: &CaptainState, server: &Server, now: Timestamp) -> Duration {
    if let Some(status) = state.snapshot.observed.servers.get(&server.name)
        && status.error.is_some()
        && let Some(last_seen) = status.last_seen
    {
        return Duration::try_from(now.duration_since(last_seen)).unwrap_or_default();
    }
    Duration::ZERO
}

/// The inputs of a scan that started every ready step. Scanning is skipped until one changes.
///
/// Invalidate whenever a step could become ready.
#[derive(Debug)]
pub(crate) struct CompletedScan {
    pub revision: Revision,
    pub suspended: bool,
    /// When the earliest retry is due.
    pub next_retry: Option<Timestamp>,
}

impl CompletedScan {
    /// Returns whether another scan would start nothing. A retry that is further away than any
    /// delay means that the clock went backwards.
    pub(crate) fn is_current(&self, revision: Revision, suspended: bool, now: Timestamp) -> bool {
        self.revision == revision
            && self.suspended == suspended
            && self
                .next_retry
                .is_none_or(|next_retry| now < next_retry && next_retry < now + MAX_RETRY_DELAY)
    }
}
