//! Copies the observed data of each server to its durable record.

use jiff::Timestamp;
use pooldeck_model::{ServerStatus, fleet::data_record::DataRecord};
use pooldeck_state::store::{
    Commit, StoreError, json,
    record::{ServerRecord, key},
};

use crate::captain_state::CaptainState;

/// Keeps the commit small when every record changes, as after a store upgrade.
const MAX_WRITES: usize = 50;

/// Updates the records that differ from the observations. A later call continues a large update.
pub fn record(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    let mut commit = Commit::default();

    for (name, stored) in &snapshot.records {
        // What the previous captain cached may be older than what it recorded, so wait for a
        // new probe. A server that is off on purpose gets none.
        let status = snapshot.observed.servers.get(name);
        let probed_at = status.and_then(ServerStatus::probed_at);
        if probed_at.is_some_and(|at| !state.is_in_epoch(at, now))
            && !snapshot.fleet.powered_off.contains_key(name)
        {
            continue;
        }

        let data = DataRecord::current(&snapshot.fleet, &snapshot.observed, name);
        if data == stored.data {
            continue;
        }

        let record = ServerRecord {
            data,
            ..stored.clone()
        };
        commit.put(snapshot, key::server(name), Some(json(&record)?));
        if commit.writes.len() == MAX_WRITES {
            break;
        }
    }

    if commit.writes.is_empty() {
        return Ok(());
    }
    state.commit(commit)
}
