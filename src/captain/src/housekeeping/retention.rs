//! Limits the store's size by reducing old runs to summaries and eventually deleting them.
//!
//! Runs that the fleet still references keep their details. The pool that uses most of a limit
//! gives up its oldest run, so no pool can displace the history of one that uses less.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use pooldeck_model::{Diagnostic, ErrorKind, Fleet, PoolName, RunId, ServerName, shell};
use pooldeck_planner::{plan::Step, steps::NodeEffect};
use pooldeck_state::{
    run::{Event, Outcome, Run},
    store::{
        Commit, StoreError, json,
        record::{cache_key, key},
        snapshot::{self, Snapshot},
    },
};

use crate::{captain_state::CaptainState, options::Retention};

/// What each step adds to [`Retention::journal`]: enough for about 20 attempts.
const JOURNAL_BYTES_PER_STEP: usize = 8 * 1024;
/// Journal space reserved per second of the timeout of a gate or a wait for pods. Such a step logs
/// one attempt every five minutes.
const JOURNAL_BYTES_PER_SECOND: usize = 4;
/// A summary counts as one run for each started block of this size.
const SUMMARY_BYTES: usize = 2 * 1024;
/// How many of a pool's stuck runs are exempt from pruning.
const MAX_STUCK_RUNS: usize = 5;

/// Returns an error if an open run has stored more than `limit` and the allowance of its steps.
pub fn journal_error(snapshot: &Snapshot, run: &Run, limit: usize) -> Option<Diagnostic> {
    let limit = limit
        + run
            .plan()
            .steps
            .iter()
            .map(journal_allowance)
            .sum::<usize>();
    if stored_bytes(snapshot, run) <= limit {
        return None;
    }

    let message = format!(
        "not retried: the run's journal exceeds its limit of {} KiB",
        limit / 1024
    );
    let hint = format!(
        "see why its steps were retried so often with {}",
        shell!("pooldeck run logs {}", run.id())
    );
    Some(Diagnostic::new(ErrorKind::StepFailed, message).with_hint(hint))
}

/// Returns the bytes that a step adds to the journal limit of its run.
fn journal_allowance(step: &Step) -> usize {
    match step.effect() {
        NodeEffect::Holds => {
            JOURNAL_BYTES_PER_STEP + step.timeout_s as usize * JOURNAL_BYTES_PER_SECOND
        }
        _ => JOURNAL_BYTES_PER_STEP,
    }
}

/// Rejects a command whose result or run is too large to store. Deletes it if even the rejection
/// does not fit, because it would otherwise be handled again on every tick.
pub fn reject_oversized(
    state: &mut CaptainState,
    name: &str,
    error: StoreError,
) -> Result<(), StoreError> {
    match state.reject(name, error.into()) {
        Err(StoreError::TooLarge { .. }) => {
            let mut commit = Commit::default();
            commit.writes.insert(name.to_owned(), None);
            state.commit(commit)
        }
        completed => completed,
    }
}

/// Prunes at most one run, to keep the commit small.
pub fn prune_one_run(state: &mut CaptainState, retention: Retention) -> Result<(), StoreError> {
    let Some(run) = next_to_prune(&state.snapshot, retention) else {
        return Ok(());
    };
    if run.is_pruned() {
        return compact(state, run.id(), None);
    }

    let id = run.id();
    let summary = json(&run.record.pruned())?;

    // Delete the logs first: after a crash, nothing would revisit an already pruned run.
    let logs = state.store.read_cache(&cache_key::run_lines(id))?;
    if !logs.is_empty() {
        let deletions = logs.into_keys().map(|name| (name, None));
        state.store.write_cache(&deletions.collect())?;
    }
    compact(state, id, Some(summary))
}

/// Replaces a run with `summary` and its summary events, or deletes it if `summary` is `None`.
fn compact(state: &mut CaptainState, id: RunId, summary: Option<String>) -> Result<(), StoreError> {
    let record = key::run(id);
    let mut commit = Commit::default();
    for (name, stored) in state.store.list(&record)? {
        commit.reads.insert(name.clone(), stored.revision);
        if name != record {
            let event: Event = snapshot::decode(&name, &stored.value)?;
            // Rewrite retained events, because incremental readers rebuild a run when its record
            // changes.
            let retain = summary.is_some() && event.survives_pruning();
            commit.writes.insert(name, retain.then_some(stored.value));
        }
    }

    commit.writes.insert(record, summary);
    state.commit(commit)
}

fn stored_bytes(snapshot: &Snapshot, run: &Run) -> usize {
    let bytes = snapshot.run_bytes.get(&run.id());
    bytes.copied().unwrap_or_default()
}

/// Returns how much a run counts towards [`Retention::runs`].
fn run_count(snapshot: &Snapshot, run: &Run) -> usize {
    if run.is_pruned() {
        stored_bytes(snapshot, run).div_ceil(SUMMARY_BYTES)
    } else {
        1
    }
}

/// Returns the run to reduce to a summary, or to delete if it is one already.
fn next_to_prune(snapshot: &Snapshot, retention: Retention) -> Option<&Run> {
    let size = |run: &Run| stored_bytes(snapshot, run);
    let count = |run: &Run| run_count(snapshot, run);
    let finished = || snapshot.runs.values().filter(|run| !run.is_open());
    let detailed = || finished().filter(|run| !run.is_pruned());

    // Within both limits, there is no need to search for the referenced runs.
    let has_too_many = snapshot.runs.values().map(count).sum::<usize>() > retention.runs;
    if !has_too_many && detailed().map(size).sum::<usize>() <= retention.details {
        return None;
    }

    let referenced = referenced_runs(snapshot);
    let is_prunable = |run: &&Run| run.is_pruned() || !referenced.contains(&run.id());
    if detailed().filter(is_prunable).map(size).sum::<usize>() > retention.details {
        oldest_of_largest_pool(&snapshot.fleet, detailed().filter(is_prunable), size)
    } else if has_too_many {
        oldest_of_largest_pool(&snapshot.fleet, finished().filter(is_prunable), count)
    } else {
        None
    }
}

/// Returns the first run of the pool whose `runs` have the highest total `weight`.
///
/// Runs without an existing pool count as one pool. Otherwise, creating and destroying pools would
/// shrink the share of all others.
fn oldest_of_largest_pool<'a>(
    fleet: &Fleet,
    runs: impl Iterator<Item = &'a Run>,
    weight: impl Fn(&Run) -> usize,
) -> Option<&'a Run> {
    let mut pools: BTreeMap<Option<&PoolName>, (usize, &Run)> = BTreeMap::new();
    for run in runs {
        let pool = run.plan().request.pool();
        let pool = pool.filter(|name| fleet.pools.contains_key(*name));
        pools.entry(pool).or_insert((0, run)).0 += weight(run);
    }

    // On a tie, the pool with the older run gives it up.
    let largest = pools
        .into_values()
        .max_by_key(|(total, oldest)| (*total, Reverse(oldest.id())));
    largest.map(|(_, oldest)| oldest)
}

/// Returns the runs that must keep their details: those that pending cleanups, maintenance, busy
/// servers or claims refer to, and each pool's latest stuck runs.
fn referenced_runs(snapshot: &Snapshot) -> BTreeSet<RunId> {
    let fleet = &snapshot.fleet;
    let cleanups = fleet.pending_cleanups.values().map(|cleanup| cleanup.run);
    let maintenance = fleet
        .maintenance_windows
        .values()
        .filter_map(|window| window.run);
    let busy = fleet.busy.values().copied();
    let mut referenced: BTreeSet<RunId> = cleanups.chain(maintenance).chain(busy).collect();

    let mut stuck_counts = BTreeMap::<_, usize>::new();
    for run in snapshot.runs.values().rev() {
        if needs_manual_finish(run, fleet) {
            let count = stuck_counts.entry(run.plan().request.pool()).or_default();
            *count += 1;
            if *count <= MAX_STUCK_RUNS {
                referenced.insert(run.id());
            }
        }
    }

    // A server's claim refers to the latest run that added it.
    let members = fleet.pools.values().flat_map(|pool| pool.members.keys());
    let mut claimed: BTreeSet<&ServerName> = members.chain(fleet.pending_cleanups.keys()).collect();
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

/// Returns whether the run is stuck in an existing pool. The operator needs its steps to finish it.
fn needs_manual_finish(run: &Run, fleet: &Fleet) -> bool {
    let pool = run.plan().pool.as_ref();
    matches!(run.outcome, Some(Outcome::Stuck(_)))
        && pool.is_some_and(|pool| fleet.pools.contains_key(&pool.name))
}
