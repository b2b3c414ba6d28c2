//! Limits the store's size by reducing old runs to summaries and eventually deleting them.
//!
//! Runs that the fleet still references keep their details.

use std::collections::BTreeSet;

use super::{options::Retention, state::ControllerState};
use crate::{
    model::{Fleet, RunId, ServerName},
    run::{Event, Outcome, Run},
    store::{
        Commit, StoreError, json,
        record::{cache_key, key},
        snapshot,
        snapshot::Snapshot,
    },
};

/// Prunes at most one run, to keep the commit small.
pub fn prune_one_run(state: &mut ControllerState, retention: Retention) -> Result<(), StoreError> {
    let runs = &state.snapshot.runs;
    let mut summaries = runs.values().filter(|run| run.is_pruned());
    let prunable = summaries.next().filter(|_| retention.runs < runs.len());
    if let Some(id) = prunable.map(Run::id) {
        return compact(state, id, None);
    }
    let Some(run) = next_to_compact(&state.snapshot, retention.details) else {
        return Ok(());
    };
    let (id, summary) = (run.id(), json(&run.record.pruned())?);
    // Delete the logs first: after a crash, nothing would revisit an already pruned run.
    let logs = state.store.read_cache(&cache_key::run_lines(id))?;
    if !logs.is_empty() {
        let deletions = logs.into_keys().map(|name| (name, None));
        state.store.write_cache(&deletions.collect())?;
    }
    compact(state, id, Some(summary))
}

/// Replaces a run with `summary` and its summary events, or deletes it if `summary` is `None`.
fn compact(
    state: &mut ControllerState,
    id: RunId,
    summary: Option<String>,
) -> Result<(), StoreError> {
    let record = key::run(id);
    let mut commit = Commit::default();
    for (name, it) in state.store.list(&record)? {
        commit.reads.insert(name.clone(), it.revision);
        if name != record {
            let event: Event = snapshot::decode(&name, &it.value)?;
            // Rewrite retained events, because incremental readers rebuild a run when its record
            // changes.
            let retain = summary.is_some() && event.survives_pruning();
            commit.writes.insert(name, retain.then_some(it.value));
        }
    }
    commit.writes.insert(record, summary);
    state.commit(commit)
}

/// The oldest unreferenced run, if such runs have more than `limit` steps and events in total.
fn next_to_compact(snapshot: &Snapshot, limit: usize) -> Option<&Run> {
    let detailed = || {
        let runs = snapshot.runs.values();
        runs.filter(|run| !run.is_open() && !run.is_pruned())
    };
    let size = |run: &Run| run.plan().steps.len() + run.events;
    if detailed().map(size).sum::<usize>() <= limit {
        return None;
    }
    let referenced = referenced_runs(snapshot);
    let prunable = || detailed().filter(|run| !referenced.contains(&run.id()));
    prunable()
        .next()
        .filter(|_| limit < prunable().map(size).sum())
}

/// Runs referenced by pending cleanups, maintenance, busy servers or claims.
fn referenced_runs(snapshot: &Snapshot) -> BTreeSet<RunId> {
    let fleet = &snapshot.fleet;
    let members = || fleet.pools.values().flat_map(|pool| &pool.members);
    let cleanups = fleet.pending_cleanups.values().map(|cleanup| cleanup.run);
    let maintenance = fleet.maintenance_windows.values().filter_map(|it| it.run);
    let busy = fleet.busy.values().copied();
    let stuck = snapshot
        .runs
        .values()
        .filter(|run| needs_manual_finish(run, fleet));
    let referenced = cleanups.chain(maintenance).chain(busy);
    let mut referenced: BTreeSet<RunId> = referenced.chain(stuck.map(Run::id)).collect();
    // A server's claim refers to the latest run that added it.
    let claimed = members()
        .map(|(name, _)| name)
        .chain(fleet.pending_cleanups.keys());
    let mut claimed: BTreeSet<&ServerName> = claimed.collect();
    for run in snapshot.runs.values().rev() {
        let before = claimed.len();
        for server in &run.plan().policy.joining {
            claimed.remove(server);
        }
        if claimed.len() < before {
            referenced.insert(run.id());
        }
    }
    referenced
}

/// A stuck run in an existing pool keeps its steps, which the operator needs to finish it.
fn needs_manual_finish(run: &Run, fleet: &Fleet) -> bool {
    let pool = run.plan().pool.as_ref();
    matches!(run.outcome, Some(Outcome::Stuck(_)))
        && pool.is_some_and(|pool| fleet.pools.contains_key(&pool.name))
}
