//! Continues the runs that were paused for urgent work, and ends those that have expired.

use jiff::{SignedDuration, Timestamp};
use pooldeck_state::{
    rules::resume::{ResumeCheck, require_turn},
    run::{AUTOMATIC, EventKind, Run},
    store::StoreError,
};

use crate::captain_state::CaptainState;

/// Time for the last change of an urgent run to arrive through the watch.
const WATCH_DELAY: SignedDuration = SignedDuration::from_secs(2);
/// How long a run waits for that before it continues without current data.
const MAX_WATCH_WAIT: SignedDuration = SignedDuration::from_mins(1);

/// Journals the events that are due for at most one run.
pub fn tick(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    for run in snapshot.runs.values() {
        if !run.is_open() || !run.is_stuck() || require_turn(snapshot, run).is_err() {
            continue;
        }

        let events = due_events(state, run, now);
        if !events.is_empty() {
            return state.record(run.id(), &events, now);
        }
    }
    Ok(())
}

/// Returns the events that update, end or resume a run that is paused or waiting.
fn due_events(state: &CaptainState, run: &Run, now: Timestamp) -> Vec<EventKind> {
    let snapshot = &state.snapshot;

    // Membership changes come first, so that no step runs on a member that has left.
    if let Some(event) = run.member_changes(&snapshot.fleet) {
        return vec![event];
    }

    // A rollback would change a server that was disabled.
    let may_end = run
        .awaiting_operator
        .iter()
        .all(|name| snapshot.is_enabled(name));
    let expiry = run.expiry(now);
    if may_end && !expiry.is_empty() {
        return expiry;
    }

    // Only a run that was paused for an urgent one resumes by itself.
    let Some(urgent) = run.yielded_to() else {
        return Vec::new();
    };
    if !is_observed(state, run, now) {
        return Vec::new();
    }

    // If the rest of the plan is now blocked or worse than confirmed, the operator must decide.
    let mut check = ResumeCheck::new(snapshot, &state.site, run, &[], now);
    let by = AUTOMATIC.to_owned();
    let changes = [check.rest.blockers, check.regressions.changes].concat();
    if changes.is_empty() || run.rollback.is_some() {
        check.events.push(EventKind::Resumed { by });
        return check.events;
    }

    let reason = format!(
        "the pool has changed since run {urgent} started: {}",
        changes.join("; ")
    );
    vec![EventKind::Paused { by, reason }]
}

/// Returns whether the status of the run's pool includes the changes of the runs that passed it.
fn is_observed(state: &CaptainState, run: &Run, now: Timestamp) -> bool {
    let snapshot = &state.snapshot;
    let later = snapshot
        .runs
        .range(run.id()..)
        .skip(1)
        .map(|(_, later)| later)
        .filter(|later| later.plan().shares_pool_with(run.plan()));
    let Some(ended) = later.map(|later| later.last_event_at).max() else {
        return true;
    };

    let cluster = run
        .plan()
        .request
        .pool()
        .and_then(|name| snapshot.observed.pools.get(name));
    cluster.is_some_and(|cluster| cluster.last_seen >= Some(ended + WATCH_DELAY))
        || now.duration_since(ended).abs() >= MAX_WATCH_WAIT
}
