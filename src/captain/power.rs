//! Polls BMCs and executes power commands, with at most one task per server.
//!
//! A command reads the BMC first. The event loop then checks the machine's identity and journals
//! the start, and only then does a second task change the power through the same session.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use tokio::task::JoinSet;

use super::{cache_writer::CacheWriter, commands::put_result, state::ControllerState};
use crate::{
    model::{
        Diagnostic, ErrorKind, Role, ServerName,
        etcd::Voters,
        hardware_id::Ownership,
        health::PoolHealth,
        power::{Bmc, BmcReading, BmcStatus, Fencing, PowerAction, PowerState, fencing},
    },
    power::{BmcConnector, BmcSession},
    store::{
        Commit, StoreError,
        command::{Command, CommandKind, CommandResult},
        json,
        record::key,
        snapshot::Snapshot,
    },
};

/// For NotReady pool members, which may need fencing.
const NOT_READY_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
const ROUTINE_INTERVAL: SignedDuration = SignedDuration::from_mins(10);
/// Routine polls stop at this many tasks, which leaves the rest for NotReady members.
const MAX_ROUTINE_TASKS: usize = 16;
const MAX_TASKS: usize = 64;

/// The result of a task.
struct Report {
    server: ServerName,
    bmc: Arc<Bmc>,
    session: Result<BmcSession, Diagnostic>,
    stage: Stage,
}

/// What a task did. The strings are store keys of commands.
enum Stage {
    Polled,
    Opened(String),
    Changed(String, Result<(), Diagnostic>),
}

/// The BMC tasks of one epoch.
pub struct PowerControl {
    connector: Arc<dyn BmcConnector>,
    tasks: JoinSet<Report>,
    busy: BTreeSet<ServerName>,
    /// When each BMC was last contacted, and with which settings.
    contacted: BTreeMap<ServerName, (Timestamp, Arc<Bmc>)>,
    /// Commands in progress, each with its result until that is committed.
    commands: BTreeMap<String, Option<Result<String, Diagnostic>>>,
}

impl PowerControl {
    pub fn new(connector: Arc<dyn BmcConnector>) -> Self {
        Self {
            connector,
            tasks: JoinSet::new(),
            busy: BTreeSet::new(),
            contacted: BTreeMap::new(),
            commands: BTreeMap::new(),
        }
    }

    /// Whether this or an earlier captain has picked up the command.
    pub fn has_taken(&self, snapshot: &Snapshot, command_key: &str) -> bool {
        self.commands.contains_key(command_key) || is_started(snapshot, command_key)
    }

    /// Makes the server's BMC due for a poll.
    pub fn expire(&mut self, server: &ServerName) {
        self.contacted.remove(server);
    }

    /// Polls the BMCs of enabled servers that are due, longest waiting first.
    pub fn poll_due(&mut self, snapshot: &Snapshot, now: Timestamp) {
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
                && !self.busy.contains(name)
            {
                due.push(((is_routine, last), name, bmc));
            }
        }
        due.sort_by_key(|(priority, ..)| *priority);
        for ((is_routine, _), name, bmc) in due {
            if self.busy.len()
                < if is_routine {
                    MAX_ROUTINE_TASKS
                } else {
                    MAX_TASKS
                }
            {
                self.open(name, bmc, Stage::Polled, now);
            }
        }
    }

    /// Starts a power command or commits its result. Called on every tick until it has one.
    pub fn handle_command(
        &mut self,
        state: &mut ControllerState,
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
            None if is_started(&state.snapshot, command_key) => Err(Diagnostic::new(
                ErrorKind::Unavailable,
                "the captain restarted during the power command; its outcome is unknown",
            )
            .with_hint(status_hint(server))),
            None => match state.snapshot.bmc_for(server, *action) {
                Ok(_) if self.busy.contains(server) => return Ok(()),
                Ok(bmc) => {
                    self.commands.insert(command_key.to_owned(), None);
                    self.open(server, bmc, Stage::Opened(command_key.to_owned()), now);
                    return Ok(());
                }
                Err(error) => Err(error),
            },
        };
        let result = result.map_or_else(CommandResult::Rejected, CommandResult::Done);
        let mut commit = Commit::default();
        commit.writes.insert(key::started(command_key), None);
        put_result(state, &mut commit, command_key, command, result)?;
        state.commit(commit)
    }

    /// Records the readings of finished tasks and advances their commands.
    pub fn collect(
        &mut self,
        state: &mut ControllerState,
        cache: &mut CacheWriter,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        while let Some(joined) = self.tasks.try_join_next() {
            let report = joined
                .map_err(|error| StoreError::Backend(format!("a BMC task failed: {error}")))?;
            let server = &report.server;
            self.busy.remove(server);
            let status = report.status(&state.snapshot, now);
            publish(state, cache, server, status.clone());
            match &report.stage {
                Stage::Polled => continue,
                Stage::Opened(command_key) => {
                    self.proceed(state, cache, command_key.clone(), report, status)?;
                }
                Stage::Changed(command_key, result) => {
                    let result = result
                        .clone()
                        .and(status.reading)
                        .map(|it| describe(server, &it));
                    let result = result.map_err(|error| error.with_hint(status_hint(server)));
                    self.commands.insert(command_key.clone(), Some(result));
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

    /// Returns the servers whose power a command is cutting now.
    fn losing_power<'a>(&self, snapshot: &'a Snapshot) -> Vec<&'a ServerName> {
        let started = self.commands.keys().filter(|key| is_started(snapshot, key));
        let servers = started.filter_map(|key| match &snapshot.commands.get(key)?.kind {
            CommandKind::Power { server, action, .. } if action.cuts_power() => Some(server),
            _ => None,
        });
        servers.collect()
    }

    fn open(&mut self, server: &ServerName, bmc: &Arc<Bmc>, stage: Stage, now: Timestamp) {
        self.busy.insert(server.clone());
        self.contacted
            .insert(server.clone(), (now, Arc::clone(bmc)));
        let (connector, server, bmc) =
            (Arc::clone(&self.connector), server.clone(), Arc::clone(bmc));
        self.tasks.spawn(async move {
            let session = BmcSession::open(&*connector, &bmc).await;
            Report {
                server,
                bmc,
                session,
                stage,
            }
        });
    }

    /// Changes the power if the fresh reading allows it. After a conflict, the command starts over.
    fn proceed(
        &mut self,
        state: &mut ControllerState,
        cache: &mut CacheWriter,
        command_key: String,
        report: Report,
        mut status: BmcStatus,
    ) -> Result<(), StoreError> {
        self.commands.remove(&command_key);
        let Report {
            server,
            bmc,
            session,
            ..
        } = report;
        let snapshot = &state.snapshot;
        // The command may have been withdrawn or rejected.
        let Some(&CommandKind::Power {
            action, ref typed, ..
        }) = snapshot
            .commands
            .get(&command_key)
            .filter(|it| it.result.is_none())
            .map(|it| &it.kind)
        else {
            return Ok(());
        };
        let mut session = match (
            authorize(
                snapshot,
                &server,
                action,
                typed.as_deref(),
                &status,
                &self.losing_power(snapshot),
            ),
            session,
        ) {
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
        self.commands.insert(command_key.clone(), None);
        self.busy.insert(server.clone());
        self.tasks.spawn(async move {
            let stage = Stage::Changed(command_key, session.apply(action).await);
            Report {
                server,
                bmc,
                session: Ok(session),
                stage,
            }
        });
        Ok(())
    }
}

impl Report {
    fn status(&self, snapshot: &Snapshot, now: Timestamp) -> BmcStatus {
        let reading = self.session.as_ref().map_err(Clone::clone).map(|session| {
            // Only servers that share a value with this one or its BMC affect the comparison.
            let own = snapshot.records.get(&self.server).map(|it| &it.hardware);
            let related: Vec<_> = (snapshot.records.iter())
                .map(|(name, record)| (name, &record.hardware))
                .filter(|(_, id)| {
                    id.overlaps(&session.hardware) || own.is_some_and(|it| id.overlaps(it))
                })
                .filter(|(name, _)| snapshot.fleet.servers.contains_key(*name))
                .collect();
            BmcReading {
                power: session.power,
                ownership: session.hardware.ownership(&self.server, &related),
            }
        });
        let previous = snapshot
            .observed
            .bmcs
            .get(&self.server)
            .map_or(0, |it| it.failures);
        BmcStatus {
            address: self.bmc.address.clone(),
            at: now,
            failures: if reading.is_ok() {
                0
            } else {
                previous.saturating_add(1)
            },
            reading,
        }
    }
}

fn authorize<'a>(
    snapshot: &Snapshot,
    server: &ServerName,
    action: PowerAction,
    typed: Option<&str>,
    status: &'a BmcStatus,
    losing_power: &[&ServerName],
) -> Result<&'a BmcReading, Diagnostic> {
    snapshot.bmc_for(server, action)?;
    let reading = status.permit(server, action)?;
    let may_be_running =
        fencing(&snapshot.fleet, &snapshot.observed, server, status.at) != Fencing::Off;
    let pool = snapshot.fleet.pool_of(server);
    // The pool's name confirms a loss of quorum, and so covers anything less.
    if !action.cuts_power()
        || !may_be_running
        || pool.is_some_and(|it| typed == Some(it.name.as_str()))
    {
        return Ok(reading);
    }
    let loses_quorum = pool.filter(|pool| {
        let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, status.at);
        let remaining = health.voters_after_power_loss(server, losing_power);
        !remaining.is_ok_and(|it| it.is_none_or(Voters::has_quorum))
    });
    let (name, reason) = match loses_quorum {
        Some(pool) => (
            pool.name.as_str(),
            format!("pool {} may lose etcd quorum without {server}", pool.name),
        ),
        None if typed == Some(server.as_str()) => return Ok(reading),
        None => (server.as_str(), format!("{server} may be running")),
    };
    let message = format!("typed confirmation required: {reason}");
    Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
        .with_hint(format!("pass `--confirm {name}`")))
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

pub(super) fn is_started(snapshot: &Snapshot, command_key: &str) -> bool {
    snapshot.revisions.contains_key(&key::started(command_key))
}

fn publish(
    state: &mut ControllerState,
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

fn status_hint(server: &ServerName) -> String {
    format!("run `pooldeck server power {server} status`")
}
