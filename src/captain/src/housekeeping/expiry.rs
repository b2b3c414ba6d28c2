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

use crate::captain_state::CaptainState;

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

    for name in expired(&state.snapshot.audit_log, now) {
        commit.writes.insert(format!("{AUDIT_PREFIX}{name}"), None);
    }

    // While the export is failing, keep what it has not written yet.
    if let Some(export) = export
        && export.error.is_some()
    {
        commit.writes.retain(|key, _| {
            // Of the commands, only those for a run are exported.
            let command = state.snapshot.commands.get(key);
            let needs_export =
                command.is_none_or(|command| matches!(command.result, Some(CommandResult::Run(_))));
            !needs_export || state.snapshot.revisions.get(key) <= Some(&export.revision)
        });
    }

    if commit.writes.is_empty() {
        return Ok(());
    }
    state.commit(commit)
}

/// Deletes expired acknowledgements and maintenance records. A pool member keeps its record because
/// it stays cordoned until the operator returns it.
pub fn prune_notes(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    let fleet = &snapshot.fleet;
    let mut commit = Commit::default();

    for (id, acknowledgement) in &snapshot.acknowledged {
        if !acknowledgement.note.is_active(now) {
            commit.put(snapshot, metadata::acknowledged_key(id), None);
        }
    }
    for (server, maintenance) in &fleet.maintenance_windows {
        if !maintenance.note.is_active(now)
            && fleet.pool_of(server).is_none()
            && !fleet.busy.contains_key(server)
        {
            commit.put(snapshot, metadata::maintenance_key(server), None);
        }
    }

    if commit.writes.is_empty() {
        return Ok(());
    }
    state.commit(commit)
}

/// Deletes the record of each server outside a pool that someone has switched on again. A member keeps its
/// record until its pool is started.
pub fn prune_power_records(state: &mut CaptainState) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    let mut commit = Commit::default();

    for (name, off) in &snapshot.fleet.powered_off {
        let status = snapshot.observed.servers.get(name);
        let is_on = status
            .is_some_and(|status| status.error.is_none() && Some(off.since) < status.last_seen);
        let is_free =
            snapshot.fleet.pool_of(name).is_none() && !snapshot.fleet.busy.contains_key(name);
        if is_on
            && is_free
            && let Some(record) = snapshot.records.get(name)
        {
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
