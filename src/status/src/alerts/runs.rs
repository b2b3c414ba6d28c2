//! Run alerts: open runs that are blocked or paused, and recent failures.

use std::mem::discriminant;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{hint, shell, suggest};
use pooldeck_planner::{
    ops::Request,
    plan::{Action, Phase},
};
use pooldeck_state::{
    run::{Outcome, Run, StepState},
    store::snapshot::Snapshot,
};

use super::{Alert, AlertKind, AlertTarget};
use crate::{Health, outcome_health};

/// How long a failed or stuck run is reported.
const FAILURE_RETENTION: SignedDuration = SignedDuration::from_hours(24 * 7);

/// Reports each run that cannot be decoded.
pub(super) fn unreadable(snapshot: &Snapshot) -> impl Iterator<Item = Alert> {
    snapshot.unreadable_runs.iter().map(|(id, cause)| {
        let message = format!("run {id} cannot be read, and keeps its servers reserved: {cause}");
        let hint = hint!("delete it with {}", suggest!("run cancel", "{id}"));
        Alert::new(
            AlertTarget::Fleet,
            AlertKind::Unreadable(*id),
            message,
            hint,
        )
        .critical()
    })
}

/// Reports what blocks an open run, or the failure or cancellation of a finished one until it no
/// longer matters.
pub(super) fn detect(snapshot: &Snapshot, run: &Run, now: Timestamp) -> Vec<Alert> {
    let Some(outcome) = &run.outcome else {
        return blockers(run);
    };

    // A failed repair leaves nothing behind, and the fault has an alert of its own.
    if matches!(
        run.plan().request,
        Request::Repair(_) | Request::RepairPool(_)
    ) || failed_only_in_addons(run)
    {
        return Vec::new();
    }

    let (kind, error) = match outcome {
        Outcome::Stuck(error) => (AlertKind::Stuck, error),
        Outcome::Failed(error) => (AlertKind::Failed, error),
        Outcome::Cancelled | Outcome::RolledBack => {
            return incomplete(snapshot, run).into_iter().collect();
        }
        _ => return Vec::new(),
    };

    if now.duration_since(run.last_event_at) >= FAILURE_RETENTION
        || was_cleaned_up(snapshot, run)
        || was_retested(snapshot, run)
        || was_backed_up(snapshot, run)
        || is_obsolete_replacement(snapshot, run)
    {
        return Vec::new();
    }

    let id = run.id();
    let message = format!("{kind}: {}", error.summary());
    let hint = hint!(
        "see {}; once fixed, run {}",
        shell!("pooldeck run show {}", id),
        suggest!("alert ack", "run-{id}/{kind} --until 7d --reason TEXT")
    );
    let alert = Alert::new(AlertTarget::Run(id), kind, message, hint)
        .with_health(outcome_health(outcome))
        .since(Some(run.last_event_at));
    vec![alert]
}

/// Reports each member that an ended run has left cordoned, because it failed its test.
pub(super) fn left_cordoned(snapshot: &Snapshot, run: &Run) -> Vec<Alert> {
    let mut alerts = Vec::new();
    if run.is_open() {
        return alerts;
    }

    let id = run.id();
    let fleet = &snapshot.fleet;
    for (step, progress) in run.progress() {
        if !step.is_node_test() || !matches!(progress.state, StepState::Failed { .. }) {
            continue;
        }
        let name = &step.target;
        let Some(pool) = fleet.pool_of(name).map(|pool| &pool.name) else {
            continue;
        };

        let is_cordoned = snapshot
            .observed
            .pools
            .get(pool)
            .and_then(|cluster| cluster.nodes.get(name.as_str()))
            .is_some_and(|node| node.cordoned);
        let is_explained =
            fleet.maintenance_windows.contains_key(name) || fleet.busy.contains_key(name);
        if !is_cordoned || is_explained || !run.cordoned().contains(name) {
            continue;
        }

        let message = format!("{name} is still cordoned, because it failed its test in run {id}");
        let hint = hint!(
            "once {} passes, run {}",
            suggest!("pool test", "{pool} --server {name}"),
            shell!("kubectl uncordon {}", name)
        );
        let kind = AlertKind::LeftCordoned(name.clone());
        let alert = Alert::new(AlertTarget::Run(id), kind, message, hint);
        alerts.push(alert.since(Some(run.last_event_at)));
    }
    alerts
}

/// Returns the runs that started after `run`, oldest first.
pub(super) fn later_runs<'a>(snapshot: &'a Snapshot, run: &Run) -> impl Iterator<Item = &'a Run> {
    snapshot
        .runs
        .range(run.id()..)
        .skip(1)
        .map(|(_, later)| later)
}

/// Returns whether all of the run's unfinished work concerns add-ons.
///
/// An incomplete add-on has an alert of its own, which ends when it is repaired or disabled.
fn failed_only_in_addons(run: &Run) -> bool {
    let mut unfinished = run
        .progress()
        .filter(|(_, progress)| progress.state != StepState::Verified);
    match run.plan().request {
        Request::EnableAddons(_) | Request::UpgradeAddons(_) | Request::DisableAddons(_) => true,
        Request::Create(_) => unfinished.all(|(step, _)| step.action.phase() == Phase::Addons),
        _ => false,
    }
}

/// Reports a cancelled run that reverts nothing and leaves no other symptom, until it is repeated.
fn incomplete(snapshot: &Snapshot, run: &Run) -> Option<Alert> {
    let request = &run.plan().request;
    let has_changed = match request {
        Request::SetEndpoint(_) | Request::Reconfigure(_) | Request::RotateEncryptionKey(_) => run
            .progress()
            .any(|(_, progress)| progress.changes && progress.state != StepState::Undone),
        Request::Upgrade(upgrade) if upgrade.flannel => run
            .progress()
            .any(|(step, progress)| step.action == Action::Network && progress.changes),
        Request::Restore(_) => run.halts_on_cancel(),
        _ => false,
    };
    let pool = request.pool()?;
    if !has_changed || !snapshot.fleet.pools.contains_key(pool) {
        return None;
    }

    let is_superseded = later_runs(snapshot, run).any(|later| {
        let other = &later.plan().request;
        let is_repetition = match other {
            // These do not repeat the change, although they are the same operation.
            Request::Restore(restore) if restore.verify_only => false,
            Request::Upgrade(upgrade) if !upgrade.flannel => false,
            Request::Destroy(_) => true,
            _ => discriminant(other) == discriminant(request),
        };
        is_repetition && other.pool() == Some(pool) && (later.is_open() || later.is_complete())
    });
    if is_superseded {
        return None;
    }

    let message = format!("cancelled partway: {}", run.plan().summary.title);
    let hint = hint!("to finish it, run {}", request);
    let alert = Alert::new(
        AlertTarget::Run(run.id()),
        AlertKind::Incomplete,
        message,
        hint,
    );
    Some(alert.since(Some(run.last_event_at)))
}

/// Returns whether `run` is a manual backup that was later repeated successfully with the same options.
fn was_backed_up(snapshot: &Snapshot, run: &Run) -> bool {
    let request = &run.plan().request;
    matches!(request, Request::Backup(_))
        && later_runs(snapshot, run)
            .any(|later| later.plan().request == *request && later.is_complete())
}

/// Returns whether a failed auto-heal replacement of a control plane no longer needs an alert.
///
/// That requires both of these:
/// - The run failed only at removing the old etcd member, and was rolled back.
/// - The old node has become Ready since, or a later run has replaced it.
///
/// `remove-etcd-member.sh` fails on purpose if the node is Ready again, for example because it was
/// only rebooting. The operator then has nothing to fix.
fn is_obsolete_replacement(snapshot: &Snapshot, run: &Run) -> bool {
    let Request::Replace(replace) = &run.plan().request else {
        return false;
    };

    let mut failed = run.progress().filter(|(_, progress)| progress.has_failed);
    let only_removal_failed = matches!(run.outcome, Some(Outcome::Failed(_)))
        && failed.all(|(step, _)| step.action == Action::RemoveEtcdMember);

    // A node that became NotReady after the run must have been Ready in between.
    let cluster = snapshot.observed.pools.get(&replace.pool);
    let node = cluster.and_then(|cluster| cluster.nodes.get(replace.server.as_str()));
    let has_recovered =
        node.is_some_and(|node| node.ready || node.not_ready_since > Some(run.last_event_at));
    let was_replaced = snapshot.runs.range(run.id()..).any(|(_, later)| {
        later.is_complete()
            && matches!(&later.plan().request, Request::Replace(other) if other.server == replace.server)
    });

    run.automation().is_some() && only_removal_failed && (has_recovered || was_replaced)
}

/// Returns whether the run is a `pool test`, and a later one has passed on all nodes that failed it.
fn was_retested(snapshot: &Snapshot, run: &Run) -> bool {
    let is_test = |run: &Run| matches!(run.plan().request, Request::TestPool(_));
    if !is_test(run) {
        return false;
    }

    let failed = || run.progress().filter(|(_, progress)| progress.has_failed);
    later_runs(snapshot, run).any(|later| {
        is_test(later)
            && later.is_complete()
            && failed().all(|(step, _)| later.steps_on(&step.target).next().is_some())
    })
}

/// Returns whether later runs have cleaned every server that this run failed to roll back.
fn was_cleaned_up(snapshot: &Snapshot, run: &Run) -> bool {
    let fleet = &snapshot.fleet;
    let mut failed = run
        .progress()
        .filter(|(_, progress)| matches!(progress.state, StepState::UndoFailed { .. }))
        .peekable();

    failed.peek().is_some()
        && failed.all(|(step, _)| {
            let released = fleet.released_at.get(&step.target);
            released.is_some_and(|at| run.last_event_at < *at)
                && fleet
                    .pending_cleanups
                    .get(&step.target)
                    .is_none_or(|cleanup| cleanup.run != run.id())
        })
}

/// Reports the blocked drains, the waiting servers and the pause of an open run.
fn blockers(run: &Run) -> Vec<Alert> {
    let id = run.id();
    let alert = |kind, message, hint| Alert::new(AlertTarget::Run(id), kind, message, hint);
    let mut alerts = Vec::new();

    for drain in run.blocked_drains() {
        let kind = AlertKind::DrainBlocked(drain.server.clone());
        let hint = run.answer_hint(&drain);
        alerts.push(alert(kind, drain.describe(), hint).since(Some(drain.since)));
    }

    for (server, reason) in &run.waiting {
        if run.blocked_drain(server).is_some() {
            continue;
        }

        let message = format!("waiting for {server}: {}", reason.summary());
        let next = if run.awaiting_operator.contains(server) {
            hint!("fix the cause, then run {}", suggest!("run resume", "{id}"))
        } else {
            "the run continues once this clears".into()
        };
        let next = match &reason.hint {
            Some(remedy) => hint!("{}; {}", remedy, next),
            None => next,
        };
        let hint = hint!(
            "{}; {} cancels it",
            next,
            shell!("pooldeck run cancel {}", id)
        );
        alerts.push(alert(AlertKind::Waiting(server.clone()), message, hint));
    }

    // A run that has yielded to an urgent one is paused only until that has ended.
    if run.yielded_to().is_none()
        && let Some(pause) = &run.paused
    {
        let by = pause.by();
        let reason = &pause.reason;
        let message = match pooldeck_planner::plan::format::list(run.cordoned(), 3) {
            names if names.is_empty() => format!("paused by {by}: {reason}"),
            names => format!("paused by {by}: {reason}; still cordoned: {names}"),
        };
        let paused = alert(AlertKind::Paused, message, run.resume_hint());
        alerts.push(
            paused
                .with_health(Health::Maintenance)
                .since(Some(pause.at)),
        );
    }
    alerts
}
