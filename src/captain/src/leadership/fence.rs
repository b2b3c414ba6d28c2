//! Fencing: before acting on a server, a new captain writes its epoch there and waits for the
//! units of earlier captains to finish.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use jiff::Timestamp;
use pooldeck_external::ssh::{OutputTail, Transport, UnitName, UnitState};
use pooldeck_model::{
    RunId, Script, ScriptVerb, Server, ServerName,
    script::{exit, script_output::diagnose},
};
use pooldeck_planner::plan::{RunsOn, script::RunEnv};
use pooldeck_state::{
    run::Run,
    store::{Commit, StoreError, json, record::key::RECOVERED},
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{captain_state::CaptainState, channel::CaptainInput, options::CaptainOptions};

/// Retry interval for a server that an open run needs.
const RUN_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Retry interval for other servers. They may be down for months, but should be cleaned soon after
/// they return.
const IDLE_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// An unreachable server occupies one of the 64 connection slots for five seconds. The retry
/// interval grows by this much per unfenced server to leave slots free.
const BACKOFF_PER_SERVER: Duration = Duration::from_millis(125);

/// Must exceed the script's own waits: a minute for older units, then the host lock.
const FENCE_TIMEOUT: Duration = Duration::from_mins(5);

/// Servers where an earlier captain may have left a unit running.
pub fn servers_to_fence(state: &CaptainState) -> BTreeSet<ServerName> {
    let open = state
        .snapshot
        .runs
        .values()
        .filter(|run| run.is_open() && run.events > 0);
    // After a recovery the previous captain's work is unknown, and it may still be alive.
    let recovered = state.snapshot.recovered.iter();
    let after_recovery = recovered.flat_map(|record| record.unfenced.iter().cloned());
    let cleanups = fenceable_cleanups(state, state.started_at).cloned();

    open.flat_map(hosts_used)
        .chain(after_recovery)
        .chain(cleanups)
        .collect()
}

/// Servers pending cleanup that are enabled and not in maintenance.
pub fn fenceable_cleanups(
    state: &CaptainState,
    now: Timestamp,
) -> impl Iterator<Item = &ServerName> {
    let snapshot = &state.snapshot;
    let cleanups = snapshot.fleet.pending_cleanups.keys();
    cleanups
        .filter(|name| snapshot.is_enabled(name))
        .filter(move |name| snapshot.fleet.maintenance(name, now).is_none())
}

/// Removes the server from the recovery record's list of servers to fence.
pub fn record_fenced(state: &mut CaptainState, server: &ServerName) -> Result<(), StoreError> {
    let recovered = state.snapshot.recovered.clone();
    let Some(mut recovered) = recovered.filter(|record| record.unfenced.contains(server)) else {
        return Ok(());
    };

    recovered.unfenced.remove(server);
    let mut commit = Commit::default();
    commit
        .writes
        .insert(RECOVERED.to_owned(), Some(json(&recovered)?));
    state.commit(commit)
}

/// The run's control planes and the targets of its started steps.
fn hosts_used(run: &Run) -> Vec<ServerName> {
    let started = run
        .progress()
        .filter(|(_, progress)| progress.started_at.is_some());
    let targets = started.map(|(step, _)| step.target.clone());
    targets
        .filter(|name| !run.left.contains(name))
        .chain(run.plan().control_planes.iter().cloned())
        .collect()
}

/// Spawns one task per server that retries until it is fenced and reports each attempt.
pub fn spawn_fences(
    tasks: &mut JoinSet<()>,
    transport: &Arc<dyn Transport>,
    state: &CaptainState,
    options: &CaptainOptions,
    names: &BTreeSet<ServerName>,
    sender: &mpsc::Sender<CaptainInput>,
) {
    let retrying = Arc::new(());
    for name in names {
        let Some(server) = state.snapshot.fleet.servers.get(name).cloned() else {
            continue;
        };
        let run = state
            .snapshot
            .runs
            .values()
            .find(|run| run.is_open() && hosts_used(run).contains(name));

        let now = (options.clock)();
        let env = match run {
            Some(run) => state.run_env(run, &options.holder, now),
            None => env_without_run(state, name, &options.holder, now),
        };
        // Fencing is not a plan step, so it has its own name in the host's apply counters.
        let script = env
            .script("fence", ScriptVerb::Apply, name, RunsOn::Target)
            .with("POOLDECK_STEP", &"fence");
        let script = state.bind_to_machine(script, name);
        let unit = UnitName(format!("pooldeck-{}-fence-{}", env.fleet, env.epoch));

        let task = FenceTask {
            transport: Arc::clone(transport),
            sender: sender.clone(),
            server,
            unit,
            script,
            retry_interval: if run.is_some() {
                RUN_RETRY_INTERVAL
            } else {
                IDLE_RETRY_INTERVAL
            },
            has_priority: run.is_some_and(|run| run.plan().control_planes.contains(name)),
            retrying: Arc::clone(&retrying),
        };
        tasks.spawn(task.run());
    }
}

/// Returns the environment for fencing a server that no open run uses.
fn env_without_run(
    state: &CaptainState,
    server: &ServerName,
    holder: &str,
    now: Timestamp,
) -> RunEnv {
    let snapshot = &state.snapshot;
    let fleet = &snapshot.fleet;
    let cleanup = fleet.pending_cleanups.get(server);
    let member = fleet.pool_of(server).map(|pool| pool.name.clone());
    let last = snapshot.runs.keys().last().copied();
    let run = cleanup
        .map(|cleanup| cleanup.run)
        .or(last)
        .unwrap_or(RunId(0));
    let pool = member.or_else(|| cleanup.map(|cleanup| cleanup.pool.clone()));
    state.env(run, pool, holder, now)
}

/// The result of one attempt to fence a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceOutcome {
    /// No older unit is running, or the server no longer belongs to this fleet.
    Fenced,
    /// The server is reachable but the script failed.
    Failed(String),
    /// An older unit is still running.
    Busy(String),
    /// The server was unreachable or the result was inconclusive.
    Unknown,
}

/// Fences one server.
struct FenceTask {
    transport: Arc<dyn Transport>,
    sender: mpsc::Sender<CaptainInput>,
    server: Server,
    unit: UnitName,
    script: Script,
    retry_interval: Duration,
    /// Set for a run's control planes, which do not back off because their whole pool waits for them.
    has_priority: bool,
    /// The reference count is the number of tasks still retrying.
    retrying: Arc<()>,
}

impl FenceTask {
    /// Reports each attempt to the event loop, until the server is fenced or the epoch ends.
    async fn run(self) {
        loop {
            let outcome = if let Ok(outcome) = timeout(FENCE_TIMEOUT, self.attempt()).await {
                outcome
            } else {
                self.remove_unit().await;
                let minutes = FENCE_TIMEOUT.as_secs() / 60;
                FenceOutcome::Failed(format!("the fence script timed out after {minutes} min"))
            };
            let fenced = outcome == FenceOutcome::Fenced;
            let backs_off = outcome == FenceOutcome::Unknown && !self.has_priority;

            let server = self.server.name.clone();
            let input = CaptainInput::FenceAttempted { server, outcome };
            if self.sender.send(input).await.is_err() || fenced {
                return;
            }

            let mut delay = self.retry_interval;
            if backs_off {
                let unfenced = u32::try_from(Arc::strong_count(&self.retrying)).unwrap_or(u32::MAX);
                delay = delay.max(BACKOFF_PER_SERVER.saturating_mul(unfenced));
            }
            sleep(delay).await;
        }
    }

    /// Runs the fence script once, and verifies its result.
    async fn attempt(&self) -> FenceOutcome {
        let Self {
            transport,
            server,
            unit,
            script,
            ..
        } = self;
        let mut lines = OutputTail::default();
        let mut collect = |line| lines.push(line);
        let code = match transport.run(server, unit, script, &mut collect).await {
            Ok(UnitState::Finished { code, .. }) => Some(code),
            Ok(UnitState::Absent) => None,
            Err(_) => return FenceOutcome::Unknown,
        };

        let reason = diagnose(&lines.text()).message;
        let outcome = match code {
            // The server has seen a higher epoch, which is reported below.
            Some(exit::FENCED) => FenceOutcome::Unknown,
            Some(exit::RETRY) => FenceOutcome::Busy(reason.clone()),
            // Another fleet or another machine: none of our units run there, and each step detects this
            // itself.
            Some(exit::FOREIGN_CLAIM | exit::MACHINE_ID_MISMATCH) => FenceOutcome::Fenced,
            // As with a step, only the check decides success.
            _ => {
                let check = Script {
                    verb: ScriptVerb::Check,
                    ..script.clone()
                };
                match (transport.check(server, &check).await, code) {
                    (Ok(result), _) if result.code == exit::OK => FenceOutcome::Fenced,
                    (Ok(_), Some(code)) if code != exit::OK => FenceOutcome::Failed(reason.clone()),
                    // The script exited successfully but the check disagrees.
                    (Ok(result), Some(_)) if result.code == exit::UNSATISFIED => {
                        FenceOutcome::Failed(diagnose(&result.output).message)
                    }
                    _ => FenceOutcome::Unknown,
                }
            }
        };

        self.remove_unit().await;
        if code == Some(exit::FENCED) {
            let server = server.name.clone();
            let input = CaptainInput::HigherEpoch { server, reason };
            drop(self.sender.send(input).await);
        }
        outcome
    }

    /// Removes the unit. Its name is fixed for the epoch, so the next attempt would otherwise read
    /// the old result.
    async fn remove_unit(&self) {
        let units = std::slice::from_ref(&self.unit);
        drop(self.transport.remove_units(&self.server, units).await);
    }
}
