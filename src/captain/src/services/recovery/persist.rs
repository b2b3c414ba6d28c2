//! Writes the rebuilt state into an empty store.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{
    Server,
    error::{Diagnostic, ErrorKind},
    text::plural::count,
};
use pooldeck_state::store::{
    RestoredState, Revision, Store, StoreError, json,
    metadata::{maintenance_key, quarantine_key},
    record::{RecoveryRecord, ServerRecord, key},
    snapshot::Snapshot,
};

use super::{Evidence, Recovery};

/// Fails if the store has pools, runs or pending cleanups, which recovery would overwrite.
pub fn require_empty(snapshot: &Snapshot) -> Result<(), Diagnostic> {
    let fleet = &snapshot.fleet;
    if fleet.pools.is_empty() && fleet.pending_cleanups.is_empty() && snapshot.runs.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} is not empty: it has {}, {} and {}",
        snapshot.location,
        count(fleet.pools.len(), "pool"),
        count(snapshot.runs.len(), "run"),
        count(fleet.pending_cleanups.len(), "pending cleanup"),
    );
    Err(
        Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(
            "move the database and its `-wal` and `-shm` files aside, or choose another `--store`",
        ),
    )
}

/// Replaces the store's contents in one transaction.
///
/// # Errors
/// Fails if a controller holds the lease, or if the store has changed since revision `expected`,
/// at which it passed [`require_empty`].
pub fn write(
    store: &dyn Store,
    expected: Revision,
    evidence: &Evidence,
    recovery: &Recovery,
    by: &str,
) -> Result<(), StoreError> {
    let mut records = BTreeMap::new();
    if let Some(stop) = &recovery.stop {
        records.insert(key::STOP.to_owned(), json(stop)?);
    }
    for (name, quarantine) in &recovery.quarantined {
        records.insert(quarantine_key(name), json(quarantine)?);
    }
    for (name, window) in &recovery.maintenance {
        records.insert(maintenance_key(name), json(window)?);
    }
    let mut machines = BTreeMap::new();
    for (name, cleanup) in &recovery.cleanups {
        machines.insert(name, &cleanup.machine);
    }
    for (name, recovered) in &recovery.pools {
        records.insert(key::pool(name), json(&recovered.pool)?);
        let members = recovered.pool.members.iter();
        machines.extend(members.map(|(name, member)| (name, &member.machine)));
    }
    let mut servers = BTreeMap::<_, ServerRecord>::new();
    if let Some(saved) = recovery.saved.as_ref().map(|it| &it.configuration) {
        records.insert(key::SETTINGS.to_owned(), json(&saved.settings)?);
        records.insert(key::ADDONS.to_owned(), json(&saved.addons)?);
        for (name, vm) in saved.ready_vms() {
            records.insert(key::vm(name), json(vm)?);
        }
        for (name, token) in saved.tokens.iter().flatten() {
            records.insert(key::token(name), json(token)?);
        }
        for (pool, expires) in saved
            .kubeconfigs
            .iter()
            .filter(|(pool, _)| recovery.pools.contains_key(*pool))
        {
            records.insert(key::kubeconfig(pool), json(expires)?);
        }
        for (id, grant) in &saved.grants {
            records.insert(key::grant(id), json(grant)?);
        }
        for (name, tenancy) in &saved.tenancies {
            servers.entry(name).or_default().tenancy = Some(tenancy.clone());
        }
    }
    let mut unfenced = BTreeSet::new();
    for (name, machine) in machines {
        let host = evidence
            .host_of(machine)
            .or_else(|| evidence.servers.get(name));
        let record = ServerRecord {
            machine: Some(machine.clone()),
            generation: recovery.revision,
            pending_cleanup: recovery.cleanups.get(name).cloned(),
            // The node name is kept even if the inventory has renamed the host.
            last_inventory_entry: host.map(|host| Server {
                name: name.clone(),
                ..host.server.clone()
            }),
            ..servers.remove(name).unwrap_or_default()
        };
        servers.insert(name, record);
        unfenced.insert(name.clone());
    }
    let saved = recovery.saved.as_ref().map(|saved| &saved.configuration);
    for (name, history) in saved.into_iter().flat_map(|saved| &saved.servers) {
        history.clone().apply_to(servers.entry(name).or_default());
    }
    for (name, record) in servers {
        records.insert(key::server(name), json(&record)?);
    }
    let record = RecoveryRecord {
        at: evidence.at,
        by: by.to_owned(),
        run: recovery.run,
        unfenced,
        lost_notifications: saved.is_some_and(|saved| saved.notifies),
        undecrypted: saved
            .is_none()
            .then(|| evidence.encrypted_configuration())
            .flatten(),
    };
    records.insert(key::RECOVERED.to_owned(), json(&record)?);
    let state = RestoredState {
        fleet: evidence.fleet.clone(),
        epoch: recovery.epoch,
        revision: recovery.revision,
        records,
    };
    store.restore(expected, &state)
}
