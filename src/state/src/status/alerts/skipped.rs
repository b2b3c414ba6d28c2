//! The alert for members that a rolling run has skipped, which lasts until they have caught up.

use std::{collections::BTreeMap, mem::discriminant};

use pooldeck_model::{Pool, ServerName, hint};
use pooldeck_planner::{
    ops::{Reboot, Request},
    plan::format,
};

use super::{Alert, AlertKind, AlertTarget};
use crate::{
    run::{Outcome, Run},
    store::snapshot::Snapshot,
};

pub(super) fn detect(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    let mut behind = BTreeMap::new();
    let runs = snapshot.runs.values().rev();
    for run in runs.filter(|run| run.plan().policy.rolling && is_finished(run, pool)) {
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
                behind.insert(name, (run, reason));
            }
        }
    }
    let (latest, reason) = behind.values().max_by_key(|(run, _)| run.id())?;
    let names: Vec<_> = behind.keys().copied().cloned().collect();
    let (id, title) = (latest.id(), &latest.plan().summary.title);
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
    let (request, status) = (&run.plan().request, snapshot.observed.servers.get(name));
    let has_rebooted = || {
        let seen = status.and_then(|status| Some((status.last_seen?, status.usage?.uptime)));
        seen.is_some_and(|(at, uptime)| {
            uptime.cast_signed() < at.duration_since(run.record.accepted).as_secs()
        })
    };
    let is_superseded = || {
        let mut later = snapshot
            .runs
            .range(run.id()..)
            .skip(1)
            .map(|(_, later)| later);
        later.any(|later| {
            let repeats = discriminant(&later.plan().request) == discriminant(request);
            is_finished(later, pool)
                && (repeats && !later.omitted().contains_key(name)
                    || later.plan().policy.joining.contains(name))
        })
    };
    match request {
        Request::Reboot(Reboot {
            update_os: true, ..
        }) => {
            let due = snapshot.fleet.updates_due.get(name);
            due.is_some_and(|since| *since <= run.record.accepted)
                && status.and_then(pooldeck_model::ServerStatus::needs_patching) != Some(false)
        }
        Request::Reboot(_) => !has_rebooted(),
        Request::Upgrade(upgrade) => upgrade.is_pending_on(&snapshot.observed, pool, name),
        Request::Restart(_) => !has_rebooted() && !is_superseded(),
        _ => !is_superseded(),
    }
}
