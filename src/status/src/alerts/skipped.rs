//! The alert for members that a rolling run has skipped, which lasts until they have caught up.

use std::{collections::BTreeMap, mem::discriminant};

use pooldeck_model::{Pool, ServerName, hint};
use pooldeck_planner::{
    ops::{Reboot, Request},
    plan::format,
};
use pooldeck_state::{
    run::{Outcome, Run},
    store::snapshot::Snapshot,
};

use super::{Alert, AlertKind, AlertTarget, runs::later_runs};

/// The run that skipped a member, and why.
struct Skip<'a> {
    run: &'a Run,
    reason: String,
}

/// Raises one alert for all members that are behind. It describes the latest run that skipped one.
pub(super) fn detect(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let behind = members_behind(snapshot, pool);
    let Skip {
        run: latest,
        reason,
    } = behind.values().max_by_key(|skip| skip.run.id())?;
    let names: Vec<_> = behind.keys().copied().cloned().collect();

    let id = latest.id();
    let title = &latest.plan().summary.title;
    let targets = latest.plan().targets();
    let changed_nothing = !latest.is_pruned()
        && targets
            .iter()
            .all(|name| latest.omitted().contains_key(name));
    let result = if changed_nothing {
        "changed no server"
    } else {
        "skipped members"
    };
    let message = format!(
        "run {id} ({title}) {result}: {reason}; still behind: {}",
        format::list(&names, 5)
    );

    // Suggest the same request again, but reboot only the members that are behind.
    let request = match &latest.plan().request {
        Request::Reboot(reboot) => Request::Reboot(Reboot {
            in_window: false,
            servers: names,
            ..reboot.clone()
        }),
        other => other.clone(),
    };
    let hint = hint!("fix the cause, then run {}", &request);

    let alert = Alert::new(
        AlertTarget::Pool(pool.name.clone()),
        AlertKind::SkippedMembers,
        message,
        hint,
    );
    Some(alert.since(Some(latest.last_event_at)))
}

/// Returns the members that still lack the change of a rolling run, each with the latest such run.
fn members_behind<'a>(snapshot: &'a Snapshot, pool: &Pool) -> BTreeMap<&'a ServerName, Skip<'a>> {
    let mut behind = BTreeMap::new();
    for run in snapshot.runs.values().rev() {
        if !run.plan().policy.rolling || !is_finished(run, pool) {
            continue;
        }

        let mut omitted = run.omitted();
        if matches!(
            run.plan().request,
            Request::Upgrade(_) | Request::Reconfigure(_)
        ) {
            omitted.extend(
                run.added
                    .iter()
                    .map(|name| (name, "it joined during the run".to_owned())),
            );
        }

        for (name, reason) in omitted {
            if pool.members.contains_key(name)
                && !behind.contains_key(name)
                && is_behind(snapshot, pool, run, name)
            {
                behind.insert(name, Skip { run, reason });
            }
        }
    }
    behind
}

/// Returns whether the run belongs to `pool` and has reached its last batch.
fn is_finished(run: &Run, pool: &Pool) -> bool {
    run.plan().request.pool() == Some(&pool.name)
        && matches!(
            run.outcome,
            Some(Outcome::Succeeded | Outcome::SucceededWithout(_) | Outcome::Degraded(_))
        )
}

/// Returns whether the member still lacks the change that `run` made to the others.
fn is_behind(snapshot: &Snapshot, pool: &Pool, run: &Run, name: &ServerName) -> bool {
    let status = snapshot.observed.servers.get(name);
    match &run.plan().request {
        Request::Reboot(Reboot {
            update_os: true, ..
        }) => {
            // Updates that became due after the run was accepted are not the ones that it skipped.
            let due = snapshot.fleet.updates_due.get(name);
            due.is_some_and(|since| *since <= run.record.accepted)
                && status.and_then(pooldeck_model::ServerStatus::needs_patching) != Some(false)
        }
        Request::Reboot(_) => !has_rebooted(snapshot, run, name),
        Request::Upgrade(upgrade) => upgrade.is_pending_on(&snapshot.observed, pool, name),
        Request::Restart(_) => {
            !has_rebooted(snapshot, run, name) && !is_superseded(snapshot, pool, run, name)
        }
        _ => !is_superseded(snapshot, pool, run, name),
    }
}

/// Returns whether the member's uptime shows that it has booted since `run` was accepted.
fn has_rebooted(snapshot: &Snapshot, run: &Run, name: &ServerName) -> bool {
    if let Some(status) = snapshot.observed.servers.get(name)
        && let Some(seen_at) = status.last_seen
        && let Some(usage) = status.usage
    {
        return usage.uptime.cast_signed() < seen_at.duration_since(run.record.accepted).as_secs();
    }
    false
}

/// Returns whether a later run has repeated the operation without skipping the member, or has
/// joined it again.
fn is_superseded(snapshot: &Snapshot, pool: &Pool, run: &Run, name: &ServerName) -> bool {
    later_runs(snapshot, run)
        .filter(|later| is_finished(later, pool))
        .any(|later| {
            let repeats = discriminant(&later.plan().request) == discriminant(&run.plan().request);
            (repeats && !later.omitted().contains_key(name))
                || later.plan().policy.joining.contains(name)
        })
}
