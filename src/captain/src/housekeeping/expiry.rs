//! Deletes records that have expired.

use jiff::{SignedDuration, Timestamp};
use pooldeck_state::store::{
    Commit, StoreError,
    audit::{AUDIT_PREFIX, expired},
    command::CommandResult,
    heartbeat::AuditExportStatus,
    json, metadata,
    record::{ServerRecord, key},
};

use crate::state::CaptainState;

/// How long a result stays in the store for the client to read.
const RESULT_RETENTION: SignedDuration = SignedDuration::from_hours(1);

/// Deletes expired command results and audit entries, except those that `export` has yet to write.
pub fn prune_commands(
    state: &mut CaptainState,
    export: Option<&AuditExportStatus>,
    now: Timestamp,
) -> Result<(), StoreError> {
    let commands = state.snapshot.commands.iter();
    let old = commands.filter(|(_, command)| {
        command.result.is_some() && RESULT_RETENTION < now.duration_since(command.at)
    });
    let mut commit = Commit::default();
    for (key, command) in old {
        // Its client may have exited without taking the archive.
        if matches!(command.result, Some(CommandResult::Logs(_)))
            && pooldeck_state::store::log_archive::delete(&*state.store, key).is_err()
        {
            continue;
        }
        commit.put(&state.snapshot, key.clone(), None);
    }
    let stored = state.snapshot.command_bytes.keys();
    for key in stored.filter(|key| !state.snapshot.commands.contains_key(*key)) {
        tracing::warn!("deleting `{key}`, which cannot be decoded");
        commit.put(&state.snapshot, key.clone(), None);
    }
    let expired_entries = expired(&state.snapshot.audit_log, now).into_iter();
    let expired_entries = expired_entries.map(|name| (format!("{AUDIT_PREFIX}{name}"), None));
    commit.writes.extend(expired_entries);
    if let Some(export) = export.filter(|export| export.error.is_some()) {
        // A command that started a run is exported too.
        let is_audited = |name: &String| {
            state
                .snapshot
                .commands
                .get(name)
                .is_none_or(|command| matches!(command.result, Some(CommandResult::Run(_))))
        };
        let revisions = &state.snapshot.revisions;
        commit
            .writes
            .retain(|name, _| !is_audited(name) || revisions.get(name) <= Some(&export.revision));
    }
    if commit.writes.is_empty() {
        return Ok(());
    }
    state.commit(commit)
}

/// Deletes expired acknowledgements and maintenance records. A pool member keeps its record because
/// it stays cordoned until the operator returns it.
pub fn prune_notes(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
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

/// Deletes the record of each server outside a pool that someone has switched on again. A member keeps its
/// record until its pool is started.
pub fn prune_power_records(state: &mut CaptainState) -> Result<(), StoreError> {
    let (snapshot, mut commit) = (&state.snapshot, Commit::default());
    for (name, off) in &snapshot.fleet.powered_off {
        let status = snapshot.observed.servers.get(name);
        let is_on = status
            .is_some_and(|status| status.error.is_none() && Some(off.since) < status.last_seen);
        let is_free =
            snapshot.fleet.pool_of(name).is_none() && !snapshot.fleet.busy.contains_key(name);
        if let Some(record) = snapshot.records.get(name).filter(|_| is_on && is_free) {
            let record = ServerRecord {
                powered_off: None,
                ..record.clone()
            };
            commit.put(snapshot, key::server(name), Some(json(&record)?));
        }
    }
    if commit.writes.is_empty() {
        return Ok(());
    }
    state.commit(commit)
}
