//! Explains a resize: why each server moves, what may reverse the change, or why nothing changes.

use pooldeck_model::{
    AutomationMode, Capacity, Diagnostic, ErrorKind, Hint, Pool, ServerName, Size, hint,
    pool::{schedule::Schedule, target::ResizeCause},
    shell, suggest,
};

use super::resolution::{Resolution, last_worker_hint};
use crate::{
    ops::Draft,
    plan::{
        PlanContext, PlanSummary, format,
        pods::PodCapacity,
        sizing::{combinations::deviation, worker_option::WorkerOption},
    },
};

pub(super) fn title(pool: &Pool, joining: &[ServerName], leaving: &[ServerName]) -> String {
    let name = &pool.name;
    // Name a single server, so that the run history identifies it.
    let by = |all: &[ServerName]| match all {
        [only] => format!("1 server ({only})"),
        all => format::count(all.len(), "server"),
    };

    match (joining, leaving) {
        ([], []) => format!("no changes to {name}"),
        (all, []) => format!("grow {name} by {}", by(all)),
        ([], all) => format!("shrink {name} by {}", by(all)),
        ([added], [removed]) => format!("resize {name}: add {added}, remove {removed}"),
        (all, out) => {
            let joining = format::count(all.len(), "server");
            format!("resize {name}: add {joining}, remove {}", out.len())
        }
    }
}

/// Records the joining and leaving servers in the draft's policy and summary. `reason` says why those
/// that the request does not name were selected.
pub(super) fn record_member_changes(
    draft: &mut Draft,
    resolution: &Resolution<'_>,
    reason: Option<String>,
) {
    let request = resolution.request;
    let reason_for = |name: &ServerName, unless_explained: &str| {
        if request.add.contains(name) || request.remove.contains(name) {
            return "requested by name".to_owned();
        }
        reason.as_deref().unwrap_or(unless_explained).to_owned()
    };

    draft.incoming(&resolution.incoming, |name, _| {
        reason_for(name, "needed for the pods")
    });
    draft.outgoing(&resolution.outgoing, |name, _| {
        reason_for(name, "not needed for the pods")
    });
    draft.summary.effects.extend(reason);
}

/// Describes what pods can use after the resize.
pub(super) fn note_allocatable(
    summary: &mut PlanSummary,
    resolution: &Resolution<'_>,
    pod_capacity: &PodCapacity<'_>,
) {
    let request = resolution.request;
    let after: Vec<_> = resolution
        .workers
        .iter()
        .map(|worker| (worker.name, worker.usable))
        .collect();

    summary.allocatable = Some(pod_capacity.allocatable(&after, request.fit));
    if let Some(fit) = request.fit {
        summary.cautions.extend(pod_capacity.crowding(fit, &after));
    }
}

/// Notes that the desired capacity becomes `stored`, if the operator may not expect that figure.
pub(super) fn note_desired_change(
    summary: &mut PlanSummary,
    resolution: &Resolution<'_>,
    stored: Size,
) {
    let pool = resolution.pool;
    let name = &pool.name;
    let before = pool.desired;
    let is_temporary = pool.is_resized_by_schedule();

    if resolution.cause != resolution.request.cause {
        summary.effects.push(format!(
            "a schedule calls for this change, so the desired size of {name} stays {before}"
        ));
    }

    // A plan without steps stores nothing, so it cannot make a temporary size permanent.
    if is_temporary && resolution.totals.is_some() && resolution.keeps_membership() {
        summary.cautions.push(format!(
            "no server moves, so {name} still returns to {} after its schedules; resize it again then",
            pool.base_size()
        ));
    }

    let is_as_requested = resolution.totals.is_some() && !is_temporary;
    if stored == before || resolution.keeps_membership() || is_as_requested {
        return;
    }

    if is_temporary {
        summary.effects.push(format!(
            "after its schedules, {name} returns to {stored} instead of {before}"
        ));
    } else {
        summary.notes.push(format!(
            "the desired capacity of {name} changes from {before} to {stored}"
        ));
    }
}

/// Adds cautions about automation that may reverse the change, and about a request for more that
/// adds nothing. `summary.after` and `summary.desired` must be set.
pub(super) fn note_automation(
    summary: &mut PlanSummary,
    context: &PlanContext<'_>,
    resolution: &Resolution<'_>,
) {
    let Resolution { pool, request, .. } = *resolution;
    if request.keep_until.is_none()
        && !resolution.keeps_membership()
        && resolution.cause == ResizeCause::Operator
    {
        summary.cautions.extend(autoscale_caution(pool));
    }

    if resolution.totals.is_some()
        && resolution.keeps_membership()
        && !resolution.installed_after().covers(summary.desired)
    {
        summary.cautions.push(format!(
            "no server is added, because {} is within 5% of that size; omit `--accept-less` to get all of it",
            pool.name
        ));
    }

    let limits = pool.limits_at(context.now);

    // The new workers count towards the minimum, so the schedule needs fewer of its own.
    if let Some(name) = limits.raised_by.first()
        && pool.is_resized_by_schedule()
        && resolution.cause == ResizeCause::Operator
        && request.keep_until.is_none()
        && !resolution.incoming.is_empty()
    {
        summary.cautions.push(format!(
            "schedule {name} may then release workers that it has added; prevent that with `--keep-until`"
        ));
    }

    let mut opposing_schedules = Vec::new();
    if !resolution.incoming.is_empty() && !limits.max.covers(summary.after) {
        opposing_schedules.extend(limits.lowered_by);
    }
    if !resolution.outgoing.is_empty() && !resolution.installed_after().covers(limits.min) {
        opposing_schedules.extend(limits.raised_by);
    }

    for name in opposing_schedules {
        // A new `--keep-until` replaces the earlier ones that contradict it.
        if request.keep_until.is_some() && Schedule::is_kept_resize(name.as_str()) {
            continue;
        }
        summary.cautions.push(format!(
            "schedule {name} will reverse this; remove it with {}",
            shell!("pooldeck pool schedule {} {} --remove", pool.name, name)
        ));
    }
}

/// Warns that autoscaling may reverse a manual change of the pool's size, if it is on.
pub(in crate::ops) fn autoscale_caution(pool: &Pool) -> Option<String> {
    (pool.settings.automation.autoscale == AutomationMode::Auto).then(|| {
        format!(
            "autoscaling of {} may reverse this within minutes; prevent that with `--keep-until`",
            pool.name
        )
    })
}

/// Explains why a resize without leaving workers removes nothing. Returns `None` if it was not
/// meant to shrink the pool.
pub(super) fn explain_no_shrink(resolution: &Resolution<'_>) -> Option<Diagnostic> {
    let Resolution { pool, request, .. } = *resolution;
    let totals = resolution.totals.as_ref()?;
    if !totals.shrinks {
        return None;
    }

    if let [only] = &resolution.workers[..] {
        let message = format!("no server can be removed: {} is the only worker", only.name);
        let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
        return Some(error.with_hint(last_worker_hint(pool)));
    }

    if !request.only.is_empty() {
        let message = format!(
            "no worker that matches `{}` can be removed at that size",
            request.only
        );
        return Some(
            Diagnostic::new(ErrorKind::FailedPrecondition, message)
                .with_hint("lower the size further, or match more workers"),
        );
    }

    suggest_closest_removal(resolution, totals.desired)
}

/// Names the workers that the requested size does not need, but that stay because they hold replicas.
pub(super) fn note_kept_replicas(
    summary: &mut PlanSummary,
    context: &PlanContext<'_>,
    resolution: &Resolution<'_>,
) {
    let Some(totals) = resolution.totals.as_ref().filter(|totals| totals.shrinks) else {
        return;
    };

    let pool = resolution.pool;
    let total = resolution.installed_after();
    let kept: Vec<_> = resolution
        .workers
        .iter()
        .filter(|worker| worker.member && !pool.is_control_plane(worker.name))
        .filter(|worker| total.saturating_sub(worker.capacity).covers(totals.desired))
        .map(|worker| worker.name)
        .filter(|name| context.holds_replicas(name))
        .collect();
    let Some(first) = kept.first() else { return };

    let message = format!(
        "workers with storage replicas are removed only by name: {}",
        format::list(&kept, 5)
    );
    if resolution.outgoing.is_empty() {
        let hint = evacuation_hint(pool, first);
        summary.cannot_shrink =
            Some(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint));
    } else {
        summary.cautions.push(message);
    }
}

/// Says how to remove a worker that holds storage replicas.
pub(super) fn evacuation_hint(pool: &Pool, worker: &ServerName) -> Hint {
    hint!(
        "evacuate {worker}, then run {}",
        suggest!("pool resize", "{} --remove {worker}", pool.name)
    )
}

/// Suggests the worker whose removal would fall least short of `desired`.
fn suggest_closest_removal(resolution: &Resolution<'_>, desired: Capacity) -> Option<Diagnostic> {
    let pool = resolution.pool;
    let total = resolution.installed_after();
    let shortfall_without =
        |worker: &WorkerOption<'_>| desired.saturating_sub(total.saturating_sub(worker.capacity));
    let closest = resolution
        .workers
        .iter()
        .filter(|worker| worker.member && !pool.is_control_plane(worker.name))
        .filter(|worker| shortfall_without(worker) != Capacity::default())
        .min_by_key(|worker| {
            let left = desired.saturating_sub(shortfall_without(worker));
            (deviation(left, desired), worker.name)
        })?;

    let left = total.saturating_sub(closest.capacity);
    let mut unmet = Vec::new();
    if left.cores < desired.cores {
        unmet.push(format::cpus(desired.cores));
    }
    if left.memory < desired.memory {
        unmet.push(desired.memory.to_string());
    }
    if left.gpus < desired.gpus {
        unmet.extend(desired.format_gpus());
    }
    let unmet = unmet.join(" and ");

    let name = &pool.name;
    let hint = hint!(
        "to remove it anyway, run {}",
        suggest!("pool resize", "{name} --remove {}", closest.name)
    );
    let message = format!(
        "no server can be removed: without {} the pool has {}, below the desired {unmet}",
        closest.name,
        format::size(left)
    );
    Some(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint))
}
