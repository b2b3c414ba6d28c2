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

use crate::{cache_writer::CacheWriter, jobs::Job, state::CaptainState};

/// For NotReady pool members, which may need fencing.
const NOT_READY_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
const ROUTINE_INTERVAL: SignedDuration = SignedDuration::from_mins(10);
/// Routine polls stop at this many tasks, which leaves the rest for NotReady members.
const MAX_ROUTINE_TASKS: usize = 16;

/// A job on one server's BMC. It returns the session and the result of the power change, if any.
struct Task {
    bmc: Arc<Bmc>,
    stage: Stage,
    job: Option<Job<(BmcSession, Result<(), Diagnostic>)>>,
}

/// What a task does. The strings are store keys of commands.
enum Stage {
    Poll,
    Open(String),
    Change(String),
}

/// The BMC tasks of one epoch.
pub struct PowerControl {
    connector: Arc<dyn BmcConnector>,
    tasks: BTreeMap<ServerName, Task>,
    /// When each BMC was last contacted, and with which settings.
    contacted: BTreeMap<ServerName, (Timestamp, Arc<Bmc>)>,
    /// Commands in progress, each with its result until that is committed.
    commands: BTreeMap<String, Option<Result<String, Diagnostic>>>,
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
            let Some(bmc) = server.bmc.as_ref().filter(|_| server.enabled) else {
                continue;
            };
            let is_routine = !not_ready.contains(name);
            let failures = snapshot.observed.bmcs.get(name).map_or(0, |it| it.failures);
            let backoff = 1_i32 << failures.saturating_sub(2).min(4);
            let interval = match snapshot.observed.bmcs.get(name).map(|it| &it.reading) {
                // BMCs lock an account after repeated login failures.
                Some(Err(error)) if error.kind == ErrorKind::PermissionDenied => ROUTINE_INTERVAL,
                // ipmitool does not tell a rejected login from an unreachable BMC, so both back off.
                _ if !is_routine => RETRY_INTERVAL.min(NOT_READY_INTERVAL * backoff),
                Some(Err(_)) => ROUTINE_INTERVAL.min(RETRY_INTERVAL * backoff),
                _ => ROUTINE_INTERVAL,
            };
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
                due.push(((is_routine, last), name, bmc));
            }
        }
        due.sort_by_key(|(priority, ..)| *priority);
        for ((is_routine, _), name, bmc) in due {
            if !is_routine || self.tasks.len() < MAX_ROUTINE_TASKS {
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
            Some(None) => return Ok(()),
            Some(Some(result)) => result.clone(),
            None if state.snapshot.has_started(command_key) => Err(Diagnostic::new(
                ErrorKind::Unavailable,
                "the captain restarted during the power command; its outcome is unknown",
            )
            .with_hint(status_hint(server))),
            None => match state.snapshot.bmc_for(server, *action) {
                Ok(_) if self.tasks.contains_key(server) => return Ok(()),
                Ok(bmc) => {
                    if self.open(state, server, bmc, Stage::Open(command_key.to_owned()), now) {
                        self.commands.insert(command_key.to_owned(), None);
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
            let result = self
                .tasks
                .get_mut(server)
                .and_then(|it| Job::take(&mut it.job));
            let Some((result, task)) = result.and_then(|it| Some((it, self.tasks.remove(server)?)))
            else {
                continue;
            };
            let session = result.as_ref().map(|it| &it.0);
            let status = bmc_status(&state.snapshot, server, &task.bmc, session, now);
            publish(state, cache, server, status.clone());
            match task.stage {
                Stage::Poll => continue,
                Stage::Open(command_key) => {
                    let session = result.map(|it| it.0);
                    self.proceed(state, cache, command_key, (task.bmc, session), status)?;
                }
                Stage::Change(command_key) => {
                    let reading = result.and_then(|it| it.1).and(status.reading);
                    let result = reading.map(|it| describe(server, &it));
                    let result = result.map_err(|error| error.with_hint(status_hint(server)));
                    self.commands.insert(command_key, Some(result));
                }
            }
            // The client reads the status as soon as it sees the result.
            cache.flush(state.store.as_ref())?;
        }
        let commands = &state.snapshot.commands;
        self.commands
            .retain(|key, _| commands.get(key).is_some_and(|it| it.result.is_none()));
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
        let (connector, target, bmc) = (
            Arc::clone(&self.connector),
            Arc::clone(bmc),
            Arc::clone(bmc),
        );
        let work = async move { Ok((BmcSession::open(&*connector, &target).await?, Ok(()))) };
        let job @ Some(_) = state.start_job(JobKind::BmcQuery, work) else {
            return false;
        };
        self.contacted
            .insert(server.clone(), (now, Arc::clone(&bmc)));
        self.tasks.insert(server.clone(), Task { bmc, stage, job });
        true
    }

    /// Changes the power if the command is admitted with the fresh reading. After a conflict, the
    /// command starts over.
    fn proceed(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        command_key: String,
        (bmc, session): (Arc<Bmc>, Result<BmcSession, Diagnostic>),
        mut status: BmcStatus,
    ) -> Result<(), StoreError> {
        self.commands.remove(&command_key);
        let snapshot = &state.snapshot;
        // The command may have been withdrawn or rejected.
        let command = snapshot
            .commands
            .get(&command_key)
            .filter(|it| it.result.is_none());
        let Some((command, CommandKind::Power { server, action })) =
            command.map(|it| (it, it.kind.clone()))
        else {
            return Ok(());
        };
        let reading = status.permit(&server, action);
        let reading = reading.and_then(|it| state.admit(command, status.at).map(|_| it));
        let mut session = match (reading, session) {
            (Ok(_), Ok(session)) if action != PowerAction::Status => session,
            (reading, _) => {
                self.commands
                    .insert(command_key, Some(reading.map(|it| describe(&server, it))));
                return Ok(());
            }
        };
        let mut commit = Commit::default();
        commit.put(
            snapshot,
            key::started(&command_key),
            Some(json(&status.at)?),
        );
        let record = ServerRecord {
            last_power_change: Some((action, status.at)),
            ..snapshot.records.get(&server).cloned().unwrap_or_default()
        };
        commit.put(snapshot, key::server(&server), Some(json(&record)?));
        // Conflict with a concurrent withdrawal or `pooldeck stop`.
        for key in [command_key.as_str(), key::STOP] {
            commit.reads.insert(
                key.to_owned(),
                snapshot.revisions.get(key).copied().unwrap_or(0),
            );
        }
        state.commit(commit)?;
        // A server that is about to start must no longer count as fenced.
        if let (Ok(reading), PowerAction::On | PowerAction::Cycle) = (&mut status.reading, action) {
            reading.power = PowerState::Unknown;
            publish(state, cache, &server, status);
        }
        let job = state.start_job(JobKind::PowerChange, async move {
            let changed = session.apply(action).await;
            Ok((session, changed))
        });
        // A hold can have begun since the admission.
        let held = || {
            state
                .conditions()
                .gate(JobKind::PowerChange)
                .map(|()| String::new())
        };
        self.commands
            .insert(command_key.clone(), job.is_none().then(held));
        if job.is_some() {
            let stage = Stage::Change(command_key);
            self.tasks.insert(server, Task { bmc, stage, job });
        }
        Ok(())
    }
}

fn bmc_status(
    snapshot: &Snapshot,
    server: &ServerName,
    bmc: &Bmc,
    session: Result<&BmcSession, &Diagnostic>,
    now: Timestamp,
) -> BmcStatus {
    let reading = session.map_err(Clone::clone).map(|session| {
        // Only servers that share a value with this one or its BMC affect the comparison.
        let own = snapshot.records.get(server).map(|it| &it.hardware);
        let related: Vec<_> = (snapshot.records.iter())
            .map(|(name, record)| (name, &record.hardware))
            .filter(|(_, id)| {
                id.overlaps(&session.hardware) || own.is_some_and(|it| id.overlaps(it))
            })
            .filter(|(name, _)| snapshot.fleet.servers.contains_key(*name))
            .collect();
        BmcReading {
            power: session.power,
            ownership: session.hardware.ownership(server, &related),
        }
    });
    let previous = snapshot
        .observed
        .bmcs
        .get(server)
        .map_or(0, |it| it.failures);
    BmcStatus {
        address: bmc.address.clone(),
        at: now,
        failures: if reading.is_ok() {
            0
        } else {
            previous.saturating_add(1)
        },
        reading,
    }
}

fn not_ready_members(snapshot: &Snapshot) -> BTreeSet<&ServerName> {
    let mut names = BTreeSet::new();
    for pool in snapshot.fleet.pools.values() {
        // No Node status changes without quorum, which is when a restore needs these readings.
        let is_unreachable = |name: &&ServerName| {
            let status = snapshot.observed.servers.get(*name);
            status.is_some_and(|it| it.error.is_some())
        };
        let control_planes = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
        names.extend(control_planes.filter(is_unreachable));
        if let Some(cluster) = snapshot.observed.pools.get(&pool.name) {
            let node = |name: &ServerName| cluster.nodes.get(name.as_str());
            names.extend(
                pool.members
                    .keys()
                    .filter(|name| node(name).is_none_or(|it| !it.ready)),
            );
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
