//! Polls BMCs and executes power commands, with at most one task per server.
//!
//! A command reads the BMC first. The event loop then checks the machine's identity and journals
//! the start, and only then does a second task change the power through the same session.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::power::{BmcConnector, BmcSession};
use pooldeck_model::{
    Diagnostic, ErrorKind, Hint, Role, ServerName, hint,
    host::{
        hardware_id::Ownership,
        power::{Bmc, BmcReading, BmcStatus, PowerAction, PowerState},
    },
    suggest,
};
use pooldeck_state::{
    rules::hold::JobKind,
    store::{
        Commit, StoreError,
        command::{Command, CommandKind, CommandResult},
        json,
        record::{ServerRecord, key},
        snapshot::Snapshot,
    },
};

use crate::{cache_writer::CacheWriter, captain_state::CaptainState, jobs::JobHandle};

/// For NotReady pool members, which may need fencing.
const NOT_READY_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
const ROUTINE_INTERVAL: SignedDuration = SignedDuration::from_mins(10);
/// Routine polls stop at this many tasks, which leaves the rest for NotReady members.
const MAX_ROUTINE_TASKS: usize = 16;

/// A job on one server's BMC.
struct Task {
    bmc: Arc<Bmc>,
    stage: Stage,
    job: Option<JobHandle<TaskOutput>>,
}

struct TaskOutput {
    session: BmcSession,
    /// The result of the power change. It is `Ok` if the task only read the BMC.
    change: Result<(), Diagnostic>,
}

/// The state of a power command whose result is not committed yet.
enum CommandState {
    Running,
    Finished(Result<String, Diagnostic>),
}

/// How urgently a BMC is polled. The more urgent one sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    NotReady,
    Routine,
}

/// What a task does. The strings are store keys of commands.
enum Stage {
    /// Reads the BMC periodically.
    Poll,
    /// Reads the BMC before a command is admitted.
    Open(String),
    /// Changes the power.
    Change(String),
}

/// The BMC tasks of one epoch.
pub struct PowerControl {
    connector: Arc<dyn BmcConnector>,
    tasks: BTreeMap<ServerName, Task>,
    /// When each BMC was last contacted, and with which settings.
    contacted: BTreeMap<ServerName, (Timestamp, Arc<Bmc>)>,
    /// The commands in progress, by store key.
    commands: BTreeMap<String, CommandState>,
}

impl PowerControl {
    pub fn new(connector: Arc<dyn BmcConnector>) -> Self {
        Self {
            connector,
            tasks: BTreeMap::new(),
            contacted: BTreeMap::new(),
            commands: BTreeMap::new(),
        }
    }

    /// Makes the server's BMC due for a poll.
    pub fn expire(&mut self, server: &ServerName) {
        self.contacted.remove(server);
    }

    /// Polls the BMCs of enabled servers that are due, longest waiting first.
    pub fn poll_due(&mut self, state: &CaptainState, now: Timestamp) {
        let snapshot = &state.snapshot;
        let not_ready = not_ready_members(snapshot);

        let mut due = Vec::new();
        for (name, server) in &snapshot.fleet.servers {
            let Some(bmc) = &server.bmc else { continue };
            if !server.enabled {
                continue;
            }

            let priority = if not_ready.contains(name) {
                Priority::NotReady
            } else {
                Priority::Routine
            };
            let interval = poll_interval(snapshot.observed.bmcs.get(name), priority);
            // Changed settings make the BMC due at once.
            let last = self
                .contacted
                .get(name)
                .filter(|(_, used)| used == bmc)
                .map(|(at, _)| *at);

            // The first probe supplies the identity to compare with.
            if last.is_none_or(|at| interval <= now.duration_since(at).abs())
                && snapshot.observed.servers.contains_key(name)
                && !self.tasks.contains_key(name)
            {
                due.push((priority, last, name, bmc));
            }
        }

        due.sort_by_key(|(priority, last, ..)| (*priority, *last));
        for (priority, _, name, bmc) in due {
            if priority == Priority::NotReady || self.tasks.len() < MAX_ROUTINE_TASKS {
                self.open(state, name, bmc, Stage::Poll, now);
            }
        }
    }

    /// Starts a power command or commits its result. Called on every tick until it has one.
    pub fn handle_command(
        &mut self,
        state: &mut CaptainState,
        command_key: &str,
        command: &Command,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let CommandKind::Power { server, action, .. } = &command.kind else {
            return Ok(());
        };

        let result = match self.commands.get(command_key) {
            Some(CommandState::Running) => return Ok(()),
            Some(CommandState::Finished(result)) => result.clone(),
            // An earlier captain may have sent the request, so it must not be repeated.
            None if state.snapshot.has_started(command_key) => Err(Diagnostic::new(
                ErrorKind::Unavailable,
                "the captain restarted during the power command; its outcome is unknown",
            )
            .with_hint(status_hint(server))),
            None => match state.snapshot.bmc_for(server, *action) {
                Ok(_) if self.tasks.contains_key(server) => return Ok(()),
                Ok(bmc) => {
                    if self.open(state, server, bmc, Stage::Open(command_key.to_owned()), now) {
                        self.commands
                            .insert(command_key.to_owned(), CommandState::Running);
                    }
                    return Ok(());
                }
                Err(error) => Err(error),
            },
        };

        let result = result.map_or_else(CommandResult::Rejected, CommandResult::Done);
        let mut commit = Commit::default();
        commit.writes.insert(key::started(command_key), None);
        state.complete(command_key, result, commit)
    }

    /// Records the readings of finished tasks and advances their commands.
    pub fn collect(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let servers: Vec<_> = self.tasks.keys().cloned().collect();
        for server in &servers {
            let task = self.tasks.get_mut(server);
            let Some(result) = task.and_then(|task| JobHandle::take(&mut task.job)) else {
                continue;
            };
            let Some(task) = self.tasks.remove(server) else {
                continue;
            };

            let session = result.as_ref().map(|output| &output.session);
            let status = bmc_status(&state.snapshot, server, &task.bmc, session, now);
            publish(state, cache, server, status.clone());

            match task.stage {
                Stage::Poll => continue,
                Stage::Open(command_key) => {
                    let session = result.map(|output| output.session);
                    self.start_change(state, cache, command_key, task.bmc, session, status)?;
                }
                Stage::Change(command_key) => {
                    let result = result
                        .and_then(|output| output.change)
                        .and(status.reading)
                        .map(|reading| describe(server, &reading))
                        .map_err(|error| error.with_hint(status_hint(server)));
                    self.commands
                        .insert(command_key, CommandState::Finished(result));
                }
            }

            // The client reads the status as soon as it sees the result.
            cache.flush(state.store.as_ref())?;
        }

        let commands = &state.snapshot.commands;
        self.commands.retain(|key, _| {
            commands
                .get(key)
                .is_some_and(|command| command.result.is_none())
        });
        Ok(())
    }

    /// Starts reading a BMC. Returns `false` if too many are being read.
    fn open(
        &mut self,
        state: &CaptainState,
        server: &ServerName,
        bmc: &Arc<Bmc>,
        stage: Stage,
        now: Timestamp,
    ) -> bool {
        let connector = Arc::clone(&self.connector);
        let target = Arc::clone(bmc);
        let job = state.start_job(JobKind::BmcQuery, async move {
            let session = BmcSession::open(&*connector, &target).await?;
            Ok(TaskOutput {
                session,
                change: Ok(()),
            })
        });
        if job.is_none() {
            return false;
        }

        let bmc = Arc::clone(bmc);
        self.contacted
            .insert(server.clone(), (now, Arc::clone(&bmc)));
        self.tasks.insert(server.clone(), Task { bmc, stage, job });
        true
    }

    /// Changes the power if the command is admitted with the fresh reading. After a conflict, the
    /// command starts over.
    fn start_change(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        command_key: String,
        bmc: Arc<Bmc>,
        session: Result<BmcSession, Diagnostic>,
        mut status: BmcStatus,
    ) -> Result<(), StoreError> {
        self.commands.remove(&command_key);

        // The command may have been withdrawn or rejected.
        let stored = state.snapshot.commands.get(&command_key);
        let Some(command) = stored.filter(|command| command.result.is_none()) else {
            return Ok(());
        };
        let CommandKind::Power { server, action } = command.kind.clone() else {
            return Ok(());
        };

        let reading = status.permit(&server, action).and_then(|reading| {
            state.admit(command, status.at)?;
            Ok(reading)
        });
        let mut session = match (reading, session) {
            (Ok(_), Ok(session)) if action != PowerAction::Status => session,
            // A query is answered by the reading, and any other command by its error.
            (reading, _) => {
                let result = reading.map(|reading| describe(&server, reading));
                self.commands
                    .insert(command_key, CommandState::Finished(result));
                return Ok(());
            }
        };

        record_start(state, &command_key, &server, action, status.at)?;

        // A server that is about to start must no longer count as fenced.
        if matches!(action, PowerAction::On | PowerAction::Cycle)
            && let Ok(reading) = &mut status.reading
        {
            reading.power = PowerState::Unknown;
            publish(state, cache, &server, status);
        }

        let job = state.start_job(JobKind::PowerChange, async move {
            let change = session.apply(action).await;
            Ok(TaskOutput { session, change })
        });
        if job.is_none() {
            // A hold can have begun since the admission.
            let held = state.conditions().gate(JobKind::PowerChange);
            let result = held.map(|()| String::new());
            self.commands
                .insert(command_key, CommandState::Finished(result));
            return Ok(());
        }

        self.commands
            .insert(command_key.clone(), CommandState::Running);
        let stage = Stage::Change(command_key);
        self.tasks.insert(server, Task { bmc, stage, job });
        Ok(())
    }
}

/// Commits the start marker of a power change. From then on the command cannot be withdrawn, and a
/// new captain does not repeat it.
fn record_start(
    state: &mut CaptainState,
    command_key: &str,
    server: &ServerName,
    action: PowerAction,
    at: Timestamp,
) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    let mut commit = Commit::default();
    commit.put(snapshot, key::started(command_key), Some(json(&at)?));

    let record = ServerRecord {
        last_power_change: Some((action, at)),
        ..snapshot.records.get(server).cloned().unwrap_or_default()
    };
    commit.put(snapshot, key::server(server), Some(json(&record)?));

    // Conflict with a concurrent withdrawal or `pooldeck stop`.
    commit.depend_on(snapshot, command_key);
    commit.depend_on(snapshot, key::STOP);
    state.commit(commit)
}

/// Returns the time between two polls of a BMC, given its last status.
fn poll_interval(status: Option<&BmcStatus>, priority: Priority) -> SignedDuration {
    // The factor doubles with each failure from the third on, up to 16.
    let failures = status.map_or(0, |status| status.failures);
    let backoff = 1_i32 << failures.saturating_sub(2).min(4);

    match status.map(|status| &status.reading) {
        // BMCs lock an account after repeated login failures.
        Some(Err(error)) if error.kind == ErrorKind::PermissionDenied => ROUTINE_INTERVAL,
        // ipmitool does not tell a rejected login from an unreachable BMC, so both back off.
        _ if priority == Priority::NotReady => RETRY_INTERVAL.min(NOT_READY_INTERVAL * backoff),
        Some(Err(_)) => ROUTINE_INTERVAL.min(RETRY_INTERVAL * backoff),
        _ => ROUTINE_INTERVAL,
    }
}

/// Builds the status of a BMC from a session, including whether the BMC belongs to `server`.
fn bmc_status(
    snapshot: &Snapshot,
    server: &ServerName,
    bmc: &Bmc,
    session: Result<&BmcSession, &Diagnostic>,
    now: Timestamp,
) -> BmcStatus {
    let session = match session {
        Ok(session) => session,
        Err(error) => {
            let previous = snapshot.observed.bmcs.get(server);
            let same_bmc = previous.filter(|status| status.address == bmc.address);
            return BmcStatus {
                address: bmc.address.clone(),
                at: now,
                reading: Err(error.clone()),
                failures: previous.map_or(1, |status| status.failures.saturating_add(1)),
                hardware: same_bmc
                    .map(|status| status.hardware.clone())
                    .unwrap_or_default(),
                // A fault is not resolved until the BMC says so.
                health: same_bmc
                    .filter(|status| status.finding().is_some())
                    .and_then(|status| status.health.clone()),
            };
        }
    };

    session.status(server, bmc, &snapshot.hardware_ids(server, bmc), now)
}

/// Returns the members whose Node is missing or NotReady, and the control planes whose probe fails.
fn not_ready_members(snapshot: &Snapshot) -> BTreeSet<&ServerName> {
    let mut names = BTreeSet::new();
    for pool in snapshot.fleet.pools.values() {
        // No Node status changes without quorum, which is when a restore needs these readings.
        for (name, _) in pool.with_role(Role::ControlPlane) {
            let status = snapshot.observed.servers.get(name);
            if status.is_some_and(|status| status.error.is_some()) {
                names.insert(name);
            }
        }

        if let Some(cluster) = snapshot.observed.pools.get(&pool.name) {
            names.extend(pool.members.keys().filter(|name| {
                let node = cluster.nodes.get(name.as_str());
                node.is_none_or(|node| !node.ready)
            }));
        }
    }
    names
}

fn publish(
    state: &mut CaptainState,
    cache: &mut CacheWriter,
    server: &ServerName,
    status: BmcStatus,
) {
    cache.bmc(server, &status);
    state.snapshot.observed.bmcs.insert(server.clone(), status);
}

fn describe(server: &ServerName, reading: &BmcReading) -> String {
    let caveat = if reading.ownership == Ownership::Verified {
        ""
    } else {
        ", according to an unverified BMC"
    };
    format!("the power of {server} is {}{caveat}", reading.power)
}

fn status_hint(server: &ServerName) -> Hint {
    hint!("run {}", suggest!("server power", "{server} status"))
}
