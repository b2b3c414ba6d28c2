//! Suppresses the faults that a confirmed run is expected to cause.

use std::ops::RangeInclusive;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Pool, PoolName, Role, ServerName,
    health::{Fault, FaultKind, PoolHealth, history::HealthHistory},
};
use pooldeck_planner::{
    ops::Request,
    plan::Step,
    steps::{Action, NodeEffect, Outage},
};
use pooldeck_state::{
    run::{Run, StepProgress, StepState},
    store::snapshot::Snapshot,
};

/// Time for probes and the cluster watch to reconnect and observe the result of a step.
pub(super) const SETTLE_TIME: SignedDuration = SignedDuration::from_secs(30);

/// Returns the pool's history with its latest observations, without the symptoms that runs have caused.
pub fn updated_history(snapshot: &Snapshot, name: &PoolName) -> HealthHistory {
    let pool = snapshot.fleet.pools.get(name);
    let Some((pool, cluster)) = pool.zip(snapshot.observed.pools.get(name)) else {
        return HealthHistory::default();
    };

    // Every node depends on the control planes.
    let is_planned = |server: &ServerName, period: RangeInclusive<Timestamp>| {
        let control_planes = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
        let mut servers = control_planes.chain([server]);
        servers.any(|server| was_changing(snapshot, server, &period))
    };

    let mut history = cluster.history.clone();
    history.update(pool, &snapshot.observed, &is_planned);
    history
}

/// Returns whether a step may have disturbed the server at any time of a past `period`. Unlike
/// [`is_changing`], this includes failed steps, because the restarts that they cause need no second alert.
fn was_changing(
    snapshot: &Snapshot,
    name: &ServerName,
    period: &RangeInclusive<Timestamp>,
) -> bool {
    let had_settled = |end: Timestamp| period.start().duration_since(end) > SETTLE_TIME;
    let runs = snapshot.runs.values();

    runs.filter(|run| run.is_open() || !had_settled(run.last_event_at))
        .any(|run| {
            let steps = run.steps_on(name);
            let mut changes =
                steps.filter(|(step, progress)| can_cause_faults(step) && progress.changes);
            changes.any(|(_, progress)| {
                let is_held = run.paused.is_some() || run.waiting.contains_key(name);
                let is_running = run.is_open() && !is_held && progress.ended_at.is_none();
                let end = progress.ended_at.unwrap_or(run.last_event_at);
                progress
                    .started_at
                    .is_some_and(|start| start <= *period.end())
                    && (is_running || !had_settled(end))
            })
        })
}

/// Returns the pool's own faults that have lasted, except those that a run is expected to cause.
pub(super) fn pool_faults(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Vec<Fault> {
    let mut faults = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now).pool_faults();
    faults.retain(|fault| fault.is_persistent(now));
    if faults.is_empty() || is_incomplete(snapshot, pool) || snapshot.fleet.is_shut_down(pool) {
        return Vec::new();
    }

    let may_be_planned = |fault: &Fault| {
        let control_planes = pool.with_role(Role::ControlPlane);
        let mut runs = control_planes.flat_map(|(name, _)| changing_runs(snapshot, name, now));
        runs.any(|run| !predates(fault, run))
    };
    let is_down = is_api_down(snapshot, pool, now);
    faults.retain(|fault| match fault.kind {
        FaultKind::EtcdQuorum
        | FaultKind::CoreDns
        | FaultKind::Webhook
        | FaultKind::AggregatedApi => !is_down,
        FaultKind::ApiEndpoint
        | FaultKind::VipConflict
        | FaultKind::VipFailover
        | FaultKind::LeaderElection
        | FaultKind::HealthUnknown => !may_be_planned(fault),
        _ => true,
    });
    faults
}

/// Returns whether running steps are building, removing, stopping or starting the pool's cluster. A run that is paused or
/// waits explains nothing, because it has no deadline.
pub(super) fn is_incomplete(snapshot: &Snapshot, pool: &Pool) -> bool {
    let Some(run) = snapshot.open_run_of(&pool.name) else {
        return false;
    };
    if run.is_stuck() || snapshot.stop_of(run).is_some() {
        return false;
    }

    match &run.plan().request {
        Request::Create(_) => {
            let mut joining = run.plan().policy.joining.iter();
            run.rollback.is_some()
                || joining.any(|name| !run.has_joined(name) && run.is_advancing(name))
        }
        Request::Restore(_) => run.any_irreversible(),
        Request::Adopt(_) | Request::Destroy(_) | Request::Shutdown(_) | Request::Start(_) => true,
        _ => false,
    }
}

/// Returns whether a step is causing API downtime that its preview showed.
pub(super) fn is_api_down(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> bool {
    let is_single = pool.with_role(Role::ControlPlane).count() == 1;
    pool.with_role(Role::ControlPlane).any(|(name, _)| {
        has_active_step(snapshot, name, now, |step| {
            match step.action.spec().outage {
                Outage::None => false,
                // A step that requires quorum starts only if etcd keeps it without this server.
                Outage::Etcd if !pool.external_etcd => !step.policy.requires_quorum,
                Outage::Etcd | Outage::ApiServer => is_single,
            }
        })
    })
}

/// Returns whether a step that can cause a fault is running on the server, or has only just ended.
pub(super) fn is_changing(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> bool {
    changing_runs(snapshot, name, now).next().is_some()
}

/// Returns the runs for which [`is_changing`] holds.
fn changing_runs<'a>(
    snapshot: &'a Snapshot,
    name: &'a ServerName,
    now: Timestamp,
) -> impl Iterator<Item = &'a Run> {
    let runs = snapshot.runs.values();
    runs.filter(move |run| is_active(run, name, now, can_cause_faults))
}

/// Returns whether the fault began before the run, which then neither explains nor ends it.
pub(super) fn predates(fault: &Fault, run: &Run) -> bool {
    fault
        .since
        .is_some_and(|since| since <= run.record.accepted)
}

const fn can_cause_faults(step: &Step) -> bool {
    !matches!(
        step.action,
        Action::Gate
            | Action::AwaitPods
            | Action::Cordon
            | Action::Drain
            | Action::Uncordon
            | Action::Backup
            | Action::VerifyPool
            | Action::VerifyRollout
            | Action::VerifyWorkloads
    )
}

/// Returns whether a run is rebooting the server or has only just verified its reboot.
pub(super) fn is_rebooting(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> bool {
    has_active_step(snapshot, name, now, |step| {
        step.effect() == NodeEffect::Reboots
    })
}

/// Returns whether a relevant step is changing the server, or was verified within [`SETTLE_TIME`].
/// A step that found nothing to change does not count.
fn has_active_step(
    snapshot: &Snapshot,
    name: &ServerName,
    now: Timestamp,
    is_relevant: impl Fn(&Step) -> bool,
) -> bool {
    let mut runs = snapshot.runs.values();
    runs.any(|run| is_active(run, name, now, &is_relevant))
}

/// Like [`has_active_step`], for one run.
fn is_active(
    run: &Run,
    name: &ServerName,
    now: Timestamp,
    is_relevant: impl Fn(&Step) -> bool,
) -> bool {
    if !is_recent(run, now) {
        return false;
    }

    run.steps_on(name)
        .filter(|(step, progress)| is_relevant(step) && progress.changes)
        .any(|(_, progress)| match progress.state {
            StepState::Running => true,
            // A paused step has no deadline, so it could hide an outage indefinitely.
            StepState::Retrying { .. } => run.paused.is_none(),
            StepState::Verified => just_ended(progress, now),
            _ => false,
        })
}

/// Returns whether the run is open, or has ended within [`SETTLE_TIME`].
pub(super) fn is_recent(run: &Run, now: Timestamp) -> bool {
    run.is_open() || now.duration_since(run.last_event_at) < SETTLE_TIME
}

pub(super) fn just_ended(progress: &StepProgress, now: Timestamp) -> bool {
    progress
        .ended_at
        .is_some_and(|at| now.duration_since(at) < SETTLE_TIME)
}
