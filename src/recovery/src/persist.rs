//! Writes the rebuilt state into an empty store.

use std::collections::BTreeMap;

use pooldeck_model::{
    MachineId, Server, ServerName,
    error::{Diagnostic, ErrorKind},
    text::plural::count,
};
use pooldeck_state::store::{
    RestoredState, Revision, Store, StoreError, json,
    metadata::{maintenance_key, quarantine_key},
    record::{RecoveryRecord, ServerRecord, key},
    snapshot::Snapshot,
};

use super::{Configuration, Evidence, Recovery};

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
/// Fails if a captain holds the lease, or if the store has changed since revision `expected`,
/// at which it passed [`require_empty`].
pub fn write(
    store: &dyn Store,
    expected: Revision,
    evidence: &Evidence,
    recovery: &Recovery,
    by: &str,
) -> Result<(), StoreError> {
    let configuration = recovery.saved.as_ref().map(|saved| &saved.configuration);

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
    for (name, recovered) in &recovery.pools {
        records.insert(key::pool(name), json(&recovered.pool)?);
    }
    if let Some(configuration) = configuration {
        add_configuration(&mut records, configuration, recovery)?;
    }

    let machines = managed_machines(recovery);
    for (name, record) in server_records(evidence, recovery, &machines) {
        records.insert(key::server(name), json(&record)?);
    }

    let record = RecoveryRecord {
        at: evidence.at,
        by: by.to_owned(),
        run: recovery.run,
        // These servers may still obey the previous captain.
        unfenced: machines.into_keys().cloned().collect(),
        lost_notifications: configuration.is_some_and(|saved| saved.notifies),
        // Keep what no key could decrypt, for a later recovery that has the key.
        undecrypted: match configuration {
            Some(_) => None,
            None => evidence.encrypted_configuration(),
        },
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

/// Adds the records that come only from the decrypted configuration.
fn add_configuration(
    records: &mut BTreeMap<String, String>,
    saved: &Configuration,
    recovery: &Recovery,
) -> Result<(), StoreError> {
    records.insert(key::SETTINGS.to_owned(), json(&saved.settings)?);
    records.insert(key::ADDONS.to_owned(), json(&saved.addons)?);
    for (name, vm) in saved.ready_vms() {
        records.insert(key::vm(name), json(vm)?);
    }

    for (name, token) in saved.tokens.iter().flatten() {
        records.insert(key::token(name), json(token)?);
    }
    for quota in &saved.lasting_quotas() {
        records.insert(key::quota(&quota.scope), json(quota)?);
    }
    for (pool, expires) in &saved.kubeconfigs {
        if recovery.pools.contains_key(pool) {
            records.insert(key::kubeconfig(pool), json(expires)?);
        }
    }
    for (id, grant) in &saved.grants {
        records.insert(key::grant(id), json(grant)?);
    }
    Ok(())
}

/// Returns the machine ID of each pool member and each server with a pending cleanup.
fn managed_machines(recovery: &Recovery) -> BTreeMap<&ServerName, &MachineId> {
    let mut machines = BTreeMap::new();
    for (name, cleanup) in &recovery.cleanups {
        machines.insert(name, &cleanup.machine);
    }
    for recovered in recovery.pools.values() {
        for (name, member) in &recovered.pool.members {
            machines.insert(name, &member.machine);
        }
    }
    machines
}

/// Builds a record for each of `machines`, and for each server in the decrypted configuration.
fn server_records<'a>(
    evidence: &Evidence,
    recovery: &'a Recovery,
    machines: &BTreeMap<&'a ServerName, &MachineId>,
) -> BTreeMap<&'a ServerName, ServerRecord> {
    let mut servers = BTreeMap::new();
    for (&name, &machine) in machines {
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
            ..ServerRecord::default()
        };
        servers.insert(name, record);
    }

    // This comes second, because a history applies only if its machine ID matches the record's.
    if let Some(saved) = &recovery.saved {
        for (name, tenancy) in &saved.configuration.tenancies {
            servers.entry(name).or_default().tenancy = Some(tenancy.clone());
        }
        for (name, history) in &saved.configuration.servers {
            history.clone().apply_to(servers.entry(name).or_default());
        }
    }

    servers
}
