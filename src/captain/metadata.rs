//! Commands that change only the store: pool protection, acknowledgements and maintenance of
//! spares.

use jiff::Timestamp;

use super::{
    commands::{complete, put_result},
    state::ControllerState,
};
use crate::{
    model::{
        BackupSettings, Diagnostic, ErrorKind, Maintenance, Note, Pool, PoolName, RunId, ServerName,
    },
    store::{
        Commit, StoreError,
        command::{Command, CommandResult},
        json, metadata,
        metadata::{Acknowledged, MetadataUpdate},
        record::key,
    },
};

/// Sets a pool's protection. Removing it requires the pool name as typed confirmation.
pub fn set_protection(
    state: &mut ControllerState,
    command_key: &str,
    command: &Command,
    (name, on, typed): (&PoolName, bool, Option<&str>),
) -> Result<(), StoreError> {
    let Some(pool) = state.snapshot.fleet.pools.get(name) else {
        let reason = Diagnostic::new(ErrorKind::NotFound, format!("pool `{name}` not found"))
            .with_hint("list pools with `pooldeck pool list`");
        return complete(state, command_key, command, CommandResult::Rejected(reason));
    };
    if pool.protected && !on && typed != Some(name.as_str()) {
        let reason = Diagnostic::new(
            ErrorKind::FailedPrecondition,
            "removing protection requires typing the pool name",
        )
        .with_hint(format!("pass `--confirm {name}`"));
        return complete(state, command_key, command, CommandResult::Rejected(reason));
    }
    let mut pool = pool.clone();
    pool.protected = on;
    let label = if on { "protected" } else { "unprotected" };
    let done = CommandResult::Done(format!("pool {name} is now {label}"));
    let mut commit = Commit::default();
    commit.put(&state.snapshot, key::pool(name), Some(json(&pool)?));
    put_result(state, &mut commit, command_key, command, done)?;
    state.commit(commit)
}

/// Applies the update and completes the command in one commit.
pub fn apply_update(
    state: &mut ControllerState,
    command_key: &str,
    command: &Command,
    update: &MetadataUpdate,
    now: Timestamp,
) -> Result<(), StoreError> {
    let (key, value, done) = match prepare_write(state, command, update, now) {
        Ok(write) => write,
        Err(reason) => {
            return complete(state, command_key, command, CommandResult::Rejected(reason));
        }
    };
    let mut commit = Commit::default();
    commit.put(&state.snapshot, key, value);
    put_result(
        state,
        &mut commit,
        command_key,
        command,
        CommandResult::Done(done),
    )?;
    state.commit(commit)
}

/// A store key, its new value (`None` deletes it) and the success message.
type MetadataWrite = (String, Option<String>, String);

/// Includes the date, because a time of day that has just passed means tomorrow.
fn format_expiry(at: Timestamp) -> impl std::fmt::Display {
    at.strftime("%-d %b %H:%M UTC")
}

fn prepare_write(
    state: &ControllerState,
    command: &Command,
    update: &MetadataUpdate,
    now: Timestamp,
) -> Result<MetadataWrite, Diagnostic> {
    match update {
        MetadataUpdate::Acknowledge {
            alert,
            severity,
            until,
            reason,
        } => {
            let record = Acknowledged {
                severity: *severity,
                note: Note::new(&command.by, now, *until, reason)?,
            };
            let done = format!("{alert} is acknowledged until {}", format_expiry(*until));
            Ok((
                metadata::acknowledged_key(alert),
                Some(json(&record)?),
                done,
            ))
        }
        MetadataUpdate::Unacknowledge(alert)
            if !state.snapshot.acknowledged.contains_key(alert) =>
        {
            Err(Diagnostic::new(
                ErrorKind::NotFound,
                format!("`{alert}` is not acknowledged"),
            )
            .with_hint("list alerts with `pooldeck alert list`"))
        }
        MetadataUpdate::EndQuarantine(server)
            if !state.snapshot.fleet.quarantined.contains_key(server) =>
        {
            Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("`{server}` is not quarantined"),
            )
            .with_hint(format!("see `pooldeck server show {server}`")))
        }
        MetadataUpdate::EndQuarantine(server) => Ok((
            metadata::quarantine_key(server),
            None,
            format!("{server} is no longer quarantined"),
        )),
        MetadataUpdate::Automation {
            pool: name,
            settings,
        } => {
            settings.validate()?;
            let mut pool = find_pool(state, name)?;
            pool.automation = *settings;
            Ok((
                key::pool(name),
                Some(json(&pool)?),
                format!("{name}: {}", settings.summary()),
            ))
        }
        MetadataUpdate::Backups { pool, settings } => {
            settings.iter().try_for_each(BackupSettings::validate)?;
            let done = format!(
                "{pool}: backups {}",
                BackupSettings::describe(settings.as_ref())
            );
            let record = Pool {
                backups: settings.clone(),
                ..find_pool(state, pool)?
            };
            if record.backups.is_some() {
                record.require_stacked_etcd()?;
            }
            Ok((key::pool(pool), Some(json(&record)?), done))
        }
        MetadataUpdate::Unacknowledge(alert) => {
            let done = format!("{alert} is no longer acknowledged");
            Ok((metadata::acknowledged_key(alert), None, done))
        }
        MetadataUpdate::Maintain {
            server,
            until,
            reason,
        } => {
            let run = check_start_maintenance(state, server)?;
            let note = Note::new(&command.by, now, *until, reason)?;
            let value = json(&Maintenance { note, run })?;
            let done = format!("{server} is in maintenance until {}", format_expiry(*until));
            Ok((metadata::maintenance_key(server), Some(value), done))
        }
        MetadataUpdate::EndMaintenance(server) => {
            check_end_maintenance(state, server)?;
            let done = format!("{server} is no longer in maintenance");
            Ok((metadata::maintenance_key(server), None, done))
        }
    }
}

fn find_pool(state: &ControllerState, name: &PoolName) -> Result<Pool, Diagnostic> {
    state
        .snapshot
        .fleet
        .pools
        .get(name)
        .cloned()
        .ok_or_else(|| {
            Diagnostic::new(ErrorKind::NotFound, format!("pool `{name}` not found"))
                .with_hint("list pools with `pooldeck pool list`")
        })
}

/// Checks that the server can enter maintenance without a drain. When a drained member's
/// maintenance is extended, returns the run that drained it.
fn check_start_maintenance(
    state: &ControllerState,
    server: &ServerName,
) -> Result<Option<RunId>, Diagnostic> {
    let fleet = &state.snapshot.fleet;
    let Some(listed) = fleet.servers.get(server) else {
        return Err(
            Diagnostic::new(ErrorKind::NotFound, format!("server `{server}` not found"))
                .with_hint("list servers with `pooldeck server list`"),
        );
    };
    if let Some(run) = fleet.busy.get(server) {
        return Err(Diagnostic::new(
            ErrorKind::Conflict,
            format!("`{server}` is in use by run {run}"),
        )
        .with_hint(format!(
            "wait for it to finish; see `pooldeck run show {run}`"
        )));
    }
    let record = fleet.maintenance_windows.get(server);
    match fleet.pool_of(server) {
        Some(_) if record.is_some_and(|it| it.run.is_some()) => Ok(record.and_then(|it| it.run)),
        Some(pool) => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!(
                "`{server}` is in pool `{}` and must be drained first",
                pool.name
            ),
        )
        .with_hint(format!("run `pooldeck server maintain {server}`"))),
        None if !listed.enabled => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("`{server}` is not enabled"),
        )
        .with_hint("no maintenance is needed: pooldeck never changes a disabled server")),
        None => Ok(None),
    }
}

fn check_end_maintenance(state: &ControllerState, server: &ServerName) -> Result<(), Diagnostic> {
    let fleet = &state.snapshot.fleet;
    match fleet.maintenance_windows.get(server) {
        None => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("`{server}` is not in maintenance"),
        )
        .with_hint(format!("see `pooldeck server show {server}`"))),
        Some(_) if fleet.pool_of(server).is_some() => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("`{server}` is still cordoned"),
        )
        .with_hint(format!("run `pooldeck server return {server}`"))),
        Some(_) => Ok(()),
    }
}

/// Deletes expired acknowledgements and maintenance records. A pool member keeps its record because
/// it stays cordoned until the operator returns it.
pub fn prune_expired(state: &mut ControllerState, now: Timestamp) -> Result<(), StoreError> {
    let record = state.snapshot.acknowledged.iter();
    let expired = record.filter(|(_, record)| !record.note.is_active(now));
    let mut keys: Vec<String> = expired
        .map(|(id, _)| metadata::acknowledged_key(id))
        .collect();
    let fleet = &state.snapshot.fleet;
    let in_maintenance = fleet.maintenance_windows.iter();
    let expired = in_maintenance.filter(|(server, it)| {
        !it.note.is_active(now)
            && fleet.pool_of(server).is_none()
            && !fleet.busy.contains_key(*server)
    });
    keys.extend(expired.map(|(server, _)| metadata::maintenance_key(server)));
    if keys.is_empty() {
        return Ok(());
    }
    let mut commit = Commit::default();
    for key in keys {
        commit.put(&state.snapshot, key, None);
    }
    state.commit(commit)
}
