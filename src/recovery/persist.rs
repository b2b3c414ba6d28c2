//! Writes the rebuilt state into an empty store.

use std::collections::{BTreeMap, BTreeSet};

use super::{RECOVERED, Recovery, RecoveryRecord, evidence::Evidence};
use crate::{
    model::{MachineId, Server, ServerName, plural::count},
    store::{
        RestoredState, Revision, Store, StoreError, json,
        metadata::{ACKNOWLEDGED, MAINTENANCE},
        record::{ServerRecord, key},
        snapshot::Snapshot,
    },
};

const KEPT: [&str; 4] = [key::RUNS, key::STOP, ACKNOWLEDGED, MAINTENANCE];

pub fn existing_state(snapshot: &Snapshot) -> Option<String> {
    let fleet = &snapshot.fleet;
    let (pools, runs, debts) = (
        fleet.pools.len(),
        snapshot.runs.len(),
        fleet.pending_cleanups.len(),
    );
    (0 < pools + runs + debts).then(|| {
        let (pools, runs, debts) = (
            count(pools, "pool"),
            count(runs, "run"),
            count(debts, "debt"),
        );
        format!(
            "{} holds fleet {} already: {pools}, {runs}, {debts}\nhint: it is not lost; to make it again all the same, move that store away together with its `-wal` and `-shm`, or name another place with `--store`",
            snapshot.location, fleet.id
        )
    })
}

pub fn write(
    store: &dyn Store,
    read: Revision,
    evidence: &Evidence,
    recovery: &Recovery,
    by: &str,
) -> Result<(), StoreError> {
    let lost = RestoredState {
        fleet: recovery.fleet.clone(),
        epoch: recovery.epoch,
        revision: recovery.revision,
        records: facts(evidence, recovery, by)?,
    };
    store.restore(read, &lost)
}

fn facts(
    evidence: &Evidence,
    recovery: &Recovery,
    by: &str,
) -> Result<BTreeMap<String, String>, StoreError> {
    let copied = evidence.backup.iter().flat_map(|copy| &copy.records);
    let mut facts: BTreeMap<String, String> = copied
        .filter(|(name, _)| KEPT.iter().any(|kept| name.starts_with(kept)))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    for carried in recovery.runs.values() {
        let first = carried.run.events - carried.news.len();
        for (number, event) in (first..).zip(&carried.news) {
            facts.insert(key::event(carried.run.id(), number), json(event)?);
        }
    }
    for (name, remade) in &recovery.pools {
        facts.insert(key::pool(name), json(&remade.pool)?);
    }
    for (name, record) in &recovery.records {
        facts.insert(key::server(name), json(record)?);
    }
    let claimed: BTreeSet<ServerName> = evidence.claimed().map(|it| it.name).collect();
    let untold = recovery.records.keys();
    let untold = untold.filter(|name| claimed.contains(*name) || recovery.accounts_for(name));
    let recovered = RecoveryRecord {
        at: recovery.at,
        by: by.to_owned(),
        run: recovery.run,
        unfenced: untold.cloned().collect(),
    };
    facts.insert(RECOVERED.to_owned(), json(&recovered)?);
    Ok(facts)
}

pub(super) fn records(evidence: &Evidence, recovery: &mut Recovery) {
    let copy = evidence.backup.as_ref();
    let mut records = copy.map_or_else(BTreeMap::new, |copy| copy.snapshot.records.clone());
    for record in records.values_mut() {
        record.generation += 1;
        (record.busy, record.pending_cleanup) = (None, None);
    }
    for (name, run) in recovery.bound() {
        let record = records.entry(name.clone()).or_default();
        record.busy = Some(run);
        let debt = copy.and_then(|copy| copy.snapshot.fleet.pending_cleanups.get(name));
        record.pending_cleanup = debt.cloned();
    }
    for (name, debt) in &recovery.cleanups {
        if record_of(&mut records, evidence, name, &debt.machine)
            .busy
            .is_none()
        {
            records.entry(name.clone()).or_default().pending_cleanup = Some(debt.clone());
        }
    }
    for remade in recovery.pools.values() {
        for (name, member) in &remade.pool.members {
            record_of(&mut records, evidence, name, &member.machine);
        }
    }
    recovery.records = records;
}

fn record_of<'a>(
    records: &'a mut BTreeMap<ServerName, ServerRecord>,
    evidence: &Evidence,
    name: &ServerName,
    machine: &MachineId,
) -> &'a mut ServerRecord {
    let record = records.entry(name.clone()).or_default();
    record.machine = Some(machine.clone());
    let reached = evidence
        .machine(machine)
        .or_else(|| evidence.servers.get(name));
    if let Some(witness) = reached {
        record.last_inventory_entry = Some(Server {
            name: name.clone(),
            ..witness.server.clone()
        });
    }
    record
}
