//! Hosts that failover depends on are kept out of pools.

use jiff::Timestamp;
use pooldeck_model::{MachineId, ServerName};
use pooldeck_sim::{clock::Clock, fleet::generate};
use pooldeck_state::store::{
    Store,
    failover::{CaptainHost, FailoverRecord},
    json,
    memory::MemoryStore,
    record::{InventoryRecord, ServerRecord, key},
    snapshot::Snapshot,
};

use super::contract::put;

#[test]
fn standby_and_etcd_hosts_are_disabled_until_forgotten() {
    let fleet = generate(6, 1, Clock::starting(Timestamp::UNIX_EPOCH, 1)).unwrap();
    let mut inventory = InventoryRecord {
        servers: fleet.inventory,
        ..InventoryRecord::default()
    };
    for server in inventory.servers.values_mut() {
        server.enabled = true;
    }
    let names: Vec<ServerName> = inventory.servers.keys().cloned().collect();
    let machine = Some(MachineId("standby".to_owned()));
    let record = ServerRecord {
        machine: machine.clone(),
        ..ServerRecord::default()
    };
    let store = MemoryStore::new().unwrap();
    store
        .commit(&put(key::INVENTORY, &json(&inventory).unwrap()))
        .unwrap();
    store
        .commit(&put(&key::server(&names[0]), &json(&record).unwrap()))
        .unwrap();
    store.commit(&put(&key::server(&names[2]), "{}")).unwrap();
    let disabled = || {
        let snapshot = Snapshot::read(&store).unwrap();
        names
            .iter()
            .filter(|name| !snapshot.is_enabled(name))
            .cloned()
            .collect::<Vec<_>>()
    };

    let register = |record: &mut FailoverRecord| {
        // A captain without a machine ID must not match the servers that have none either.
        let hosts = [machine.clone(), None].map(|machine| CaptainHost {
            name: "jump".to_owned(),
            machine,
        });
        record.captains.extend(hosts);
        record.member_hosts.insert(names[1].clone());
    };
    FailoverRecord::update(&store, register).unwrap();
    assert_eq!(disabled(), names[..2]);
    FailoverRecord::update(&store, |record| *record = FailoverRecord::default()).unwrap();
    assert!(disabled().is_empty());
}
