//! Records what became of the pods that a run evicted, and when its unavailable workloads recover.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    ClusterStatus, PoolName, RunId,
    cluster::{control_plane::Inspection, unavailable_workload::UnavailableWorkload},
};
use pooldeck_state::{run::EventKind, store::StoreError};

use crate::state::CaptainState;

/// Three times kube-scheduler's longest backoff, and less than the time until an idle exit.
const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(30);
/// A later observation says little about the run, so the result stays unknown.
const MAX_DELAY: SignedDuration = SignedDuration::from_mins(5);

/// Journals the result of the pool's latest run, if it is complete and its pods have settled.
pub fn record(
    state: &mut CaptainState,
    pool: &PoolName,
    status: &ClusterStatus,
    now: Timestamp,
) -> Result<(), StoreError> {
    match settled(state, pool, status, now) {
        Some((run, event)) => state.record(run, &[event], now),
        None => Ok(()),
    }
}

/// Returns the pool's latest run and its result, once its pods are available or have had time to be.
fn settled(
    state: &CaptainState,
    pool: &PoolName,
    status: &ClusterStatus,
    now: Timestamp,
) -> Option<(RunId, EventKind)> {
    let mut runs = state.snapshot.runs.values();
    let run = runs.rfind(|run| run.plan().request.pool() == Some(pool))?;
    let age = now.duration_since(run.last_event_at);
    if !run.is_complete() || run.actual_pods.is_some() || age > MAX_DELAY {
        return None;
    }

    let predicted = run.plan().rescheduling()?;
    let workloads = predicted.observe(status);
    let available: u32 = workloads.iter().map(|workload| workload.available()).sum();
    if available < predicted.pods && age < SETTLE_TIME {
        return None;
    }
    Some((run.id(), EventKind::PodsSettled { workloads }))
}

/// Returns whether `inspection` found that the workload has its pods back.
pub fn has_recovered(workload: &UnavailableWorkload, inspection: &Inspection) -> bool {
    let status = inspection.result.as_ref().ok();
    let replicas = status.and_then(|status| status.workloads.get(&workload.workload));
    replicas.is_some_and(|replicas| workload.has_recovered(*replicas))
}

/// Journals the recovery of each workload that both `inspection` and the previous one found available.
/// A single one could have seen a crashing pod between two restarts.
pub fn record_recoveries(
    state: &mut CaptainState,
    pool: &PoolName,
    inspection: &Inspection,
    now: Timestamp,
) -> Result<(), StoreError> {
    let cluster = state.snapshot.observed.pools.get(pool);
    let Some(previous) = cluster.and_then(|cluster| cluster.inspection.clone()) else {
        return Ok(());
    };

    let mut recoveries = Vec::new();
    for run in state.snapshot.runs_with_results(pool) {
        let recovered = run.unavailable_workloads().into_iter().filter(|workload| {
            has_recovered(workload, &previous) && has_recovered(workload, inspection)
        });
        recoveries.extend(recovered.map(|workload| (run.id(), workload.workload)));
    }

    for (run, workload) in recoveries {
        state.record(run, &[EventKind::WorkloadRecovered { workload }], now)?;
    }
    Ok(())
}
