//! Records what became of the pods that a run evicted, and when its unavailable workloads recover.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    PoolName, RunId,
    cluster::{control_plane::Inspection, unavailable_workload::UnavailableWorkload},
};
use pooldeck_planner::plan::pods::{ActualPods, WorkloadImpact, WorkloadResult};
use pooldeck_state::{run::EventKind, store::StoreError};

use crate::captain_state::CaptainState;

/// Three times kube-scheduler's longest backoff, and less than the time until an idle exit.
const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(30);
/// A later observation says little about the run, so the result stays unknown.
const MAX_DELAY: SignedDuration = SignedDuration::from_mins(5);

/// Journals the result of each pool's latest run, if it is complete and its pods have settled.
pub fn record(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
    let pools = state.snapshot.fleet.pools.keys();
    let results: Vec<_> = pools.filter_map(|pool| settled(state, pool, now)).collect();
    for (run, event) in results {
        state.record(run, &[event], now)?;
    }
    Ok(())
}

/// Returns the pool's latest run and its result, once its pods have settled or have had time to.
fn settled(state: &CaptainState, pool: &PoolName, now: Timestamp) -> Option<(RunId, EventKind)> {
    let mut runs = state.snapshot.runs.values();
    let run = runs.rfind(|run| run.plan().request.pool() == Some(pool))?;
    let age = now.duration_since(run.last_event_at);
    if !run.is_complete() || run.actual_pods.is_some() || age > MAX_DELAY {
        return None;
    }
    let predicted = run.plan().rescheduling()?;

    // The pods usually settle before the run ends, so any observation after its last drain will do.
    let status = state.snapshot.observed.pools.get(pool)?;
    let observed_at = status.last_attempt?;
    let drains = run.progress().filter(|(step, _)| step.evicts());
    let drained_at = drains.filter_map(|(_, progress)| progress.ended_at).max();
    if status.error.is_some() || observed_at < drained_at.unwrap_or(run.last_event_at) {
        return None;
    }

    let workloads = predicted.observe(status);
    let mut results = predicted.workloads.iter().zip(&workloads);
    let is_final = results.all(|(impact, actual)| is_accounted_for(impact, *actual));
    if !is_final && observed_at.duration_since(run.last_event_at) < SETTLE_TIME {
        return None;
    }
    Some((run.id(), EventKind::PodsSettled { workloads }))
}

/// Returns whether each evicted pod is available again, or is Pending or gone as predicted.
fn is_accounted_for(impact: &WorkloadImpact, actual: ActualPods) -> bool {
    let pending = actual
        .pending
        .min(impact.pods_with(WorkloadResult::Unschedulable));
    let gone =
        impact.pods_with(WorkloadResult::Deleted) + impact.pods_with(WorkloadResult::JobFails);
    actual.available() + pending + gone + impact.node_pods >= impact.pods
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
