
use std::sync::Arc;

use jiff::Timestamp;

use super::{ask::put_result, state::ControllerState};
use crate::{
    fleet::{Pool, RunId},
    plan::Plan,
    run::RunRecord,
    store::{
        Commit, StoreError, json,
        record::{CommandResult, Command, key},
    },
};

/// Creates the run and completes the command in one commit.
pub fn accept_plan(
    state: &mut ControllerState,
    key: &str,
    command: &Command,
    plan: Plan,
    now: Timestamp,
) -> Result<(), StoreError> {
    let mut commit = Commit::default();
    let id = create_run(state, &mut commit, plan, &command.by, now)?;
    put_result(state, &mut commit, key, command, CommandResult::Run(id))?;
    state.commit(commit)
}

/// Adds a new run to `commit`, marks its servers busy and increments their generations and the
/// pool's.
pub fn create_run(
    state: &ControllerState,
    commit: &mut Commit,
    plan: Plan,
    by: &str,
    now: Timestamp,
) -> Result<RunId, StoreError> {
    let snapshot = &state.snapshot;
    // Remote unit names contain the run ID, so IDs used before a recovery are never reused.
    let last = snapshot.runs.keys().last().map_or(0, |last| last.0);
    let recovered = snapshot.recovered.as_ref().map_or(0, |it| it.run.0);
    let id = RunId(last.max(recovered) + 1);
    if let Some(pool) = &plan.pool {
        let pool = Pool {
            generation: pool_generation(state, pool) + 1,
            ..pool.clone()
        };
        commit.put(snapshot, key::pool(&pool.name), Some(json(&pool)?));
    }
    for server in plan.targets() {
        let mut record = snapshot.records.get(server).cloned().unwrap_or_default();
        record.generation += 1;
        record.busy = Some(id);
        record.last_inventory_entry = snapshot
            .fleet
            .servers
            .get(server)
            .cloned()
            .or(record.last_inventory_entry);
        commit.put(snapshot, key::server(server), Some(json(&record)?));
    }
    let record = RunRecord {
        id,
        plan: Arc::new(plan),
        by: by.to_owned(),
        accepted: now,
    };
    commit.put(snapshot, key::run(id), Some(json(&record)?));
    // Conflict with a concurrent `pooldeck stop`.
    let stop = snapshot.revisions.get(key::STOP).copied();
    commit.reads.insert(key::STOP.to_owned(), stop.unwrap_or(0));
    Ok(id)
}

fn pool_generation(state: &ControllerState, pool: &Pool) -> u64 {
    state
        .snapshot
        .fleet
        .pools
        .get(&pool.name)
        .map_or(0, |pool| pool.generation)
}
