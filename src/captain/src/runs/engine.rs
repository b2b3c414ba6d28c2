//! The worker pool: starts a task for each ready step, subject to concurrency limits and fencing.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use futures::FutureExt;
use jiff::{SignedDuration, Timestamp};
use pooldeck_external::{download::Downloader, power::BmcConnector, ssh::Transport};
use pooldeck_model::{
    RunId, Script, ScriptVerb, Server, ServerName,
    cluster::control_plane::ControlPlaneStatus,
    host::power::{Fencing, fencing},
};
use pooldeck_planner::{
    plan::{self, Action, OnFailure, RunsOn, Step, StepId, policy::Transfer, script},
    steps::NodeEffect,
};
use pooldeck_state::{
    run::{Direction, Job, MAX_KUBECTL_STEPS, MAX_RETRY_DELAY, Run, StepState},
    store::Revision,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

use super::{power_cut::PowerCut, step_bmc::StepBmc, step_task::StepTask, transfer};
use crate::{
    channel::{CaptainInput, StepReporter},
    housekeeping::retention,
    options::{CaptainOptions, Clock},
    state::CaptainState,
};

/// Schedules step tasks and tracks the running ones.
pub struct Engine {
    transport: Arc<dyn Transport>,
    sender: mpsc::Sender<CaptainInput>,
    tasks: JoinSet<()>,
    /// The running tasks, each with the sender that interrupts it.
    running: BTreeMap<(RunId, StepId), watch::Sender<bool>>,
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
        sender: mpsc::Sender<CaptainInput>,
        options: &CaptainOptions,
    ) -> Self {
        Self {
            transport,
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

    pub fn on_task_exit(&mut self, run: RunId, job: Job) {
        self.last_scan = None;
        self.running.remove(&(run, job.step));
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
        if matches!(&self.last_scan, Some(last_scan) if last_scan.is_current(revision, suspended, now))
        {
            return;
        }
        let mut all_started = true;
        self.awaiting_fence.clear();
        let open = state.snapshot.runs.values().filter(|run| run.is_open());
        for run in open.clone() {
            for (job, resumed) in self.jobs(
                run,
                now,
                suspended && run.plan().policy.power.is_none()
                    || state.snapshot.stop_of(run).is_some(),
            ) {
                let Some(task) = self.build_task(state, run, job, resumed, holder, now) else {
                    all_started = false;
                    continue;
                };
                // A kubectl step does not need its target fenced; the target may be gone for good.
                // Nor does a step that changes the power, because a server that is off cannot be fenced.
                let on_target =
                    task.step.action.runs_on() == RunsOn::Target && !task.step.switches_power();
                let hosts = [
                    on_target.then_some(&task.target.name),
                    task.control_plane.as_ref().map(|it| &it.name),
                ];
                let mut hosts = hosts.iter().copied().flatten();
                let awaiting_fence = hosts.find(|name| state.unfenced.contains_key(*name));
                let fence_error =
                    awaiting_fence.and_then(|name| task.fence_timeout_error(state, name, now));
                if let (Some(name), None) = (awaiting_fence, &fence_error) {
                    self.awaiting_fence
                        .insert((run.id(), job.step), name.clone());
                    all_started = false;
                    continue;
                }
                self.running
                    .insert((run.id(), job.step), task.interrupt.clone());
                let (sender, id) = (self.sender.clone(), run.id());
                let (reporter, server) = (task.reporter.clone(), task.target.name.clone());
                let done = AssertUnwindSafe(async move {
                    match fence_error {
                        Some(reason) => task.fail_unfenced(reason).await,
                        None => Box::pin(task.run()).await,
                    }
                });
                self.tasks.spawn(async move {
                    // A panic must not leave the step marked as running forever.
                    if Box::pin(done.catch_unwind()).await.is_err() {
                        reporter.report_panic(server).await;
                    }
                    drop(sender.send(CaptainInput::TaskExited { run: id, job }).await);
                });
            }
        }
        for ((run, step), interrupt) in &self.running {
            if let Some(run) = state.snapshot.runs.get(run)
                && run
                    .plan()
                    .step(*step)
                    .is_some_and(|step| run.should_interrupt(step))
            {
                interrupt.send_replace(true);
            }
        }
        self.last_scan = all_started.then(|| CompletedScan {
            revision,
            suspended,
            next_retry: open.filter_map(Run::next_retry).min(),
        });
    }

    /// The jobs to spawn, each with whether it reattaches to an attempt that had already started.
    fn jobs(&self, run: &Run, now: Timestamp, suspended: bool) -> Vec<(Job, bool)> {
        let is_running = |step: StepId| self.running.contains_key(&(run.id(), step));
        let orphans = run.progress().filter_map(|(step, progress)| {
            let verb = match progress.state {
                StepState::Running => ScriptVerb::Apply,
                StepState::Undoing => ScriptVerb::Undo,
                _ => return None,
            };
            let free = !is_running(step.id) && !run.waiting.contains_key(&step.target);
            let job = Job {
                step: step.id,
                verb,
                attempt: progress.attempt,
            };
            free.then_some((job, true))
        });
        let mut jobs: Vec<(Job, bool)> = orphans.collect();
        if suspended {
            return jobs;
        }
        let mut by_action = BTreeMap::<Action, usize>::new();
        for step in self.running_steps(run) {
            *by_action.entry(step.action).or_default() += 1;
        }
        let mut kubectl_steps =
            self.count(run, |step| step.action.runs_on() == RunsOn::ControlPlane);
        let mut busy = self.busy_targets(run);
        let step = |job: &Job| run.plan().step(job.step);
        let mut ready = run.ready(now);
        // Cordon first, so that evicted pods do not land on a node that is drained next.
        ready.sort_by_key(|job| step(job).is_none_or(|step| step.effect() != NodeEffect::Cordons));
        for job in ready {
            let Some(step) = step(&job) else { continue };
            let same_action = by_action.entry(step.action).or_default();
            let uses_kubectl = step.action.runs_on() == RunsOn::ControlPlane;
            let full = step
                .action
                .spec()
                .max_parallel
                .is_some_and(|max| *same_action >= max)
                || uses_kubectl && kubectl_steps >= usize::from(MAX_KUBECTL_STEPS);
            if full || is_running(step.id) || !busy.insert(step.target.clone()) {
                continue;
            }
            *same_action += 1;
            kubectl_steps += usize::from(uses_kubectl);
            jobs.push((job, false));
        }
        jobs
    }

    fn count(&self, run: &Run, predicate: impl Fn(&Step) -> bool) -> usize {
        self.running_steps(run)
            .filter(|step| predicate(step))
            .count()
    }

    fn busy_targets(&self, run: &Run) -> BTreeSet<ServerName> {
        self.running_steps(run)
            .map(|step| step.target.clone())
            .collect()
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
        (step, verb): (&pooldeck_planner::plan::Step, ScriptVerb),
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

    fn build_task(
        &self,
        state: &CaptainState,
        run: &Run,
        job: Job,
        resumed: bool,
        holder: &str,
        now: Timestamp,
    ) -> Option<StepTask> {
        let mut step = run.plan().step(job.step)?.clone();
        let fleet = &state.snapshot.fleet;
        let target = target_of(state, run, &step)?;
        if step.policy.requires_power_off {
            match fencing(fleet, &state.snapshot.observed, &step.target, now) {
                Fencing::Off => (),
                // A new captain has yet to read the BMC.
                Fencing::Unavailable(_)
                    if now.duration_since(state.started_at).abs().as_mins() < 1 =>
                {
                    return None;
                }
                _ => drop(
                    step.env
                        .insert("POOLDECK_MAY_BE_RUNNING".to_owned(), "1".to_owned()),
                ),
            }
        }
        if job.verb == ScriptVerb::Undo && step.action.spec().awaits_pods {
            step.timeout_s = step.action.spec().timeout_s;
        }
        let env = state.run_env(run, holder, now);
        let secret_script = StepTask::secret_script_for(&step, job.verb, &env);
        let needs_control_plane =
            step.action.runs_on() == RunsOn::ControlPlane || secret_script.is_some();
        let progress = run.progress_at_start(job.step, state.epoch, now)?;
        let control_plane = if needs_control_plane {
            // A resumed attempt must use the control plane where its unit runs.
            let previous = progress.executor.as_ref().filter(|_| resumed);
            Some(pick_control_plane(
                state,
                run,
                step.policy.secret_source.as_ref().or(previous),
            )?)
        } else {
            None
        };
        let started_at = match job.verb {
            // Paused time does not count towards the timeout.
            _ if run.paused.is_some() => None,
            ScriptVerb::Undo => progress.undo_started_at,
            _ => progress
                .started_at
                .map(|started_at| started_at + progress.grace),
        };
        if let Some(deadline) = step.env.get_mut("POOLDECK_DEADLINE") {
            let seconds: i64 = deadline.parse().unwrap_or_default();
            *deadline = (seconds + progress.grace.as_secs()).to_string();
        }
        add_hold_env(
            &mut step,
            run,
            now.duration_since(started_at.unwrap_or(now)),
        );
        // A control plane that denied access to one step would deny it to all.
        let is_waiting = |it: &Server| run.waiting.contains_key(&it.name);
        if control_plane.as_ref().is_some_and(is_waiting) {
            return None;
        }
        let host = match (step.action.runs_on(), &control_plane) {
            (RunsOn::ControlPlane, Some(control_plane)) => control_plane,
            _ => &target,
        };
        let reconnect_budget = self.reconnect_budget(state, (&step, job.verb), host, now);
        let bind = |script: Script, host: &Server| state.bind_to_machine(script, &host.name);
        let script_for = |verb| bind(script::script(&step, verb, &env, run.plan()), host);
        let (mut check, action_script) = (script_for(ScriptVerb::Check), script_for(job.verb));
        if job.verb == ScriptVerb::Undo {
            check = check.with("POOLDECK_UNDONE", &1);
        }
        let secret_script = secret_script.zip(control_plane.as_ref());
        Some(StepTask {
            transport: Arc::clone(&self.transport),
            reporter: StepReporter::new(self.sender.clone(), run.id(), job.step),
            earlier_failures: progress.failures(job.verb).to_vec(),
            journal_full: retention::journal_error(&state.snapshot, run, self.journal_limit),
            queued_for: run.queue_time(job.step, state.epoch, now),
            job,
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
            power_cut: PowerCut::new(&self.bmcs, state, &step, &progress, now)
                .filter(|_| job.attempt == 1),
            quorum_check: (run.plan().pool.as_ref())
                .filter(|_| step.policy.requires_quorum)
                // After its power cut, the member is down already.
                .filter(|_| step.policy.power_off_s.is_none() || job.attempt == 1)
                .map(|pool| {
                    (
                        pool.clone(),
                        bind(ControlPlaneStatus::script(pool), &target),
                    )
                }),
            env,
            target,
            control_plane,
            can_fail_over: self.failover_candidates(state, run, now) > 1,
            resumed,
            reverting: run.rollback.is_some() || run.direction(&step.target) != Direction::Forward,
            started_at: started_at.unwrap_or(now),
            unreachable_timeout: match step.policy.on_failure {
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

/// Passes the remaining timeout and the last progress message to a gate or a wait for pods.
fn add_hold_env(step: &mut Step, run: &Run, waited: SignedDuration) {
    if step.effect() != NodeEffect::Holds {
        return;
    }
    let remaining = i64::from(step.timeout_s) - waited.as_secs();
    let reported = run
        .progress_of(step.id)
        .and_then(|it| it.waiting_for.clone());
    let unneeded = if run.is_unneeded(step) { "1" } else { "" };
    step.env.extend(plan::script::env::env([
        ("REMAINING", remaining.to_string()),
        ("REPORTED", reported.unwrap_or_default()),
        ("UNNEEDED", unneeded.to_owned()),
    ]));
}

/// Returns the server under which `step` is listed. A control plane stands in for a former member that
/// has left the fleet, whose steps for the whole pool remain.
fn target_of(state: &CaptainState, run: &Run, step: &Step) -> Option<Server> {
    let substitute =
        || pick_control_plane(state, run, None).filter(|_| run.left.contains(&step.target));
    let listed = state.snapshot.fleet.servers.get(&step.target);
    listed.cloned().or_else(substitute)
}

/// Returns `previous` if given, otherwise the healthiest control plane. If none is healthy, the
/// step reports the connection error.
pub fn pick_control_plane(
    state: &CaptainState,
    run: &Run,
    previous: Option<&ServerName>,
) -> Option<Server> {
    let (fleet, observed) = (&state.snapshot.fleet, &state.snapshot.observed);
    let nodes = run.plan().request.pool();
    let nodes = nodes.and_then(|pool| Some(&observed.pools.get(pool)?.nodes));
    let penalty = |name: &&ServerName| {
        let status = observed.servers.get(*name);
        let node = nodes.and_then(|nodes| nodes.get(name.as_str()));
        (
            !run.serves_api(name),
            run.waiting.contains_key(*name),
            state.unfenced.get(*name).is_some_and(Option::is_some),
            status.is_none_or(|status| status.error.is_some()),
            node.is_some_and(|node| !node.ready),
        )
    };
    let name = previous.or_else(|| run.plan().control_planes.iter().min_by_key(penalty))?;
    fleet.servers.get(name).cloned()
}

/// Time since the last successful probe of a failing server; zero if it is healthy.
pub fn unreachable_for(state: &CaptainState, server: &Server, now: Timestamp) -> Duration {
    let status = state.snapshot.observed.servers.get(&server.name);
    let last = status
        .filter(|status| status.error.is_some())
        .and_then(|status| status.last_seen);
    let elapsed = last.map(|last| now.duration_since(last));
    elapsed
        .and_then(|elapsed| Duration::try_from(elapsed).ok())
        .unwrap_or_default()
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
    pub(crate) fn is_current(&self, revision: Revision, suspended: bool, now: Timestamp) -> bool {
        (self.revision, self.suspended) == (revision, suspended)
            && self
                .next_retry
                .is_none_or(|next_retry| now < next_retry && next_retry < now + MAX_RETRY_DELAY)
    }
}
