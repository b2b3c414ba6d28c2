//! Starts runs that finish pending cleanups once a server is reachable again.
//!
//! These go through the normal planner. A server is cleaned automatically only if it is enabled,
//! its claim matches the pending cleanup, and the plan needs no typed confirmation.

use jiff::Timestamp;

use super::{commands, state::ControllerState};
use crate::{
    model::{PendingCleanup, ServerName},
    plan::{Clean, Confirmation, Request, Site, plan},
    run::Run,
    store::{Commit, StoreError},
};

/// After this many unsuccessful runs the problem is left to the operator.
const MAX_ATTEMPTS: usize = 2;

/// Starts at most one run, for the first cleanup that is possible now.
pub fn start_next_run(
    state: &mut ControllerState,
    site: &Site,
    now: Timestamp,
) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
    let cleanable = fleet.pending_cleanups.iter();
    // No step can run on a server until it is fenced.
    let cleanable = cleanable.filter(|(server, cleanup)| {
        !state.unfenced.contains_key(*server) && can_auto_clean(state, server, cleanup, now)
    });
    let mut cleanups = cleanable.map(|(server, _)| {
        Request::from(Clean {
            server: server.clone(),
        })
    });
    // Skip requests that need the pool's API or a confirmation, so that they do not block the rest.
    let planned = |request| {
        let plan = plan(fleet, observed, &request, now, site).ok()?;
        let can_start = !plan.is_empty() && plan.summary.confirm == Confirmation::Yes;
        can_start.then_some(plan)
    };
    let Some(plan) = cleanups.find_map(planned) else {
        return Ok(());
    };
    let mut commit = Commit::default();
    commands::create_run(state, &mut commit, plan, "captain (pending cleanup)", now)?;
    match state.commit(commit) {
        Err(StoreError::Conflict(_)) => Ok(()),
        other => other,
    }
}

fn can_auto_clean(
    state: &ControllerState,
    server: &ServerName,
    cleanup: &PendingCleanup,
    now: Timestamp,
) -> bool {
    let snapshot = &state.snapshot;
    if !snapshot.is_enabled(server) {
        return false;
    }
    if snapshot.fleet.maintenance(server, now).is_some() {
        return false;
    }
    if snapshot.fleet.busy.contains_key(server)
        || cleanup_attempts(state, server, cleanup, now) >= MAX_ATTEMPTS
    {
        return false;
    }
    let Some(status) = snapshot.observed.servers.get(server) else {
        return false;
    };
    let Some(facts) = status.facts.as_ref().filter(|_| status.error.is_none()) else {
        return false;
    };
    let Some(claim) = &facts.claim else {
        return false;
    };
    !cleanup.may_be_obsolete(facts)
        && facts.machine.as_ref() == Some(&cleanup.machine)
        && claim.belongs_to(&snapshot.fleet.id)
        && claim.pool == cleanup.pool.as_str()
        && status
            .last_seen
            .is_some_and(|at| cleanup.since < at || clock_went_back(cleanup, now))
}

/// Whether the record is dated in the future, which makes timestamp comparisons useless.
fn clock_went_back(cleanup: &PendingCleanup, now: Timestamp) -> bool {
    now < cleanup.since
}

/// The number of cleanup runs since the record was created.
fn cleanup_attempts(
    state: &ControllerState,
    server: &ServerName,
    cleanup: &PendingCleanup,
    now: Timestamp,
) -> usize {
    let request = Request::from(Clean {
        server: server.clone(),
    });
    let is_later = |run: &Run| {
        if clock_went_back(cleanup, now) {
            cleanup.run < run.id()
        } else {
            cleanup.since <= run.record.accepted
        }
    };
    let runs = state.snapshot.runs.values();
    runs.filter(|run| run.plan().request == request && is_later(run))
        .count()
}
