//! Records what became of the pods that a run evicted.

use jiff::{SignedDuration, Timestamp};

use super::state::ControllerState;
use crate::{
    model::{ClusterStatus, PoolName, RunId},
    run::{EventKind, Outcome},
    store::StoreError,
};

/// Three times kube-scheduler's longest backoff, and less than the time until an idle exit.
const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(30);
/// A later observation says little about the run, so the result stays unknown.
const MAX_DELAY: SignedDuration = SignedDuration::from_mins(5);

/// Journals the result of the pool's latest run, if it succeeded and its pods have settled.
pub fn record(
    state: &mut ControllerState,
    pool: &PoolName,
    status: &ClusterStatus,
    now: Timestamp,
) -> Result<(), StoreError> {
    match settled(state, pool, status, now) {
        Some((run, event)) => state.record(run, &[event], now),
        None => Ok(()),
    }
}

fn settled(
    state: &ControllerState,
    pool: &PoolName,
    status: &ClusterStatus,
    now: Timestamp,
) -> Option<(RunId, EventKind)> {
    let mut runs = state.snapshot.runs.values();
    let run = runs.rfind(|run| run.plan().request.pool() == Some(pool))?;
    let age = now.duration_since(run.last_event_at);
    if run.outcome != Some(Outcome::Succeeded) || run.actual_pods.is_some() || age > MAX_DELAY {
        return None;
    }
    let predicted = run.plan().rescheduling()?;
    let workloads = predicted.observe(status);
    let is_complete = workloads.iter().map(|it| it.scheduled).sum::<u32>() >= predicted.pods;
    (is_complete || age >= SETTLE_TIME).then_some((run.id(), EventKind::PodsSettled { workloads }))
}
