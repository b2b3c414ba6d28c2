//! Warnings and confirmation rules for taking workers out of service.

use std::collections::BTreeSet;

use pooldeck_model::{Capacity, Pool, ServerName, pool::release};

use crate::{
    plan::{
        Confirmation, IfBlocked, PlanContext, PlanSummary, WarningKind, draft::Draft, format, pods,
    },
    steps::DRAIN_SECONDS,
};

/// Removing at least 1/N of a pool requires typed confirmation.
const LARGE_SHARE_DIVISOR: u128 = 4;

pub(crate) const CLEANED_LATER: &str =
    "unreachable servers are cleaned up when they are reachable again";

/// Adds the consequences of removing the outgoing servers to the summary. `lost` lists those that
/// are force-removed.
pub(crate) fn summarize<R>(
    draft: &mut Draft<R>,
    context: &PlanContext<'_>,
    pool: &Pool,
    if_blocked: IfBlocked,
    lost: &[ServerName],
) {
    let outgoing = draft.summary.outgoing.iter();
    let removed: Vec<ServerName> = outgoing.map(|change| change.server.clone()).collect();
    draft.note_rollback(match (lost.len(), draft.summary.incoming.len()) {
        (0, 0) => "a removal can be cancelled until its drain ends",
        (0, _) => "once a drain starts, new servers stay even if the run is cancelled",
        _ => "force removal and evictions cannot be undone",
    });

    let summary = &mut draft.summary;
    summary
        .cautions
        .extend(maintenance_notes(context, &removed));
    summary
        .unknown
        .extend(pods::unknown(context, pool, &removed));
    warn_stalled_drains(summary, context, pool, &removed);
    if lost.len() < removed.len() {
        note_if_blocked(summary, if_blocked);
    }

    if let Some(message) = no_healthy_worker_left(draft, context, pool, lost) {
        draft
            .summary
            .warn(WarningKind::ServiceLoss, &pool.name, message);
        draft.require_name(&pool.name, "no healthy worker would remain".to_owned());
    }
    warn_force_removal(draft, pool, lost);

    // This comes last, because the size of the removal is given only if there is no other reason.
    let capacity = draft
        .summary
        .outgoing
        .iter()
        .map(|change| change.capacity)
        .sum();
    require_name_if_risky(
        draft,
        pool,
        confirmation_reason(pool, removed.len(), capacity),
    );
}

/// Notes what happens if a budget blocks a drain: next to the blocked pods if there are any.
pub(crate) fn note_if_blocked(summary: &mut PlanSummary, policy: IfBlocked) {
    let outcome = blocked_drain_outcome(policy);
    if summary.pods.protected().next().is_none() {
        summary.notes.push(outcome.clone());
    }
    summary.pods.if_blocked = outcome;
}

/// Returns a warning if all remaining workers are down and a healthy one is being removed.
fn no_healthy_worker_left<R>(
    draft: &Draft<R>,
    context: &PlanContext<'_>,
    pool: &Pool,
    lost: &[ServerName],
) -> Option<String> {
    let outgoing = &draft.summary.outgoing;
    if outgoing.iter().all(|change| lost.contains(&change.server)) {
        return None;
    }

    let is_leaving = |name: &ServerName| outgoing.iter().any(|change| change.server == *name);
    let members = draft.pool.iter().flat_map(Pool::workload_nodes);
    let remaining: Vec<&ServerName> = members
        .map(|(name, _)| name)
        .filter(|name| !is_leaving(name))
        .collect();
    let all_down = remaining.iter().all(|name| {
        let status = context.observed.servers.get(*name);
        status.is_some_and(|status| status.error.is_some())
            || context
                .node(pool, name)
                .is_some_and(|node| !node.is_kubelet_up())
    });
    if remaining.is_empty() || !all_down {
        return None;
    }

    let remaining = format::list(remaining, 3);
    Some(format!(
        "the last healthy worker; the rest ({remaining}) are unreachable or NotReady"
    ))
}

/// Returns a note for each of `names` that is in maintenance.
pub(crate) fn maintenance_notes(context: &PlanContext<'_>, names: &[ServerName]) -> Vec<String> {
    let notes = names.iter().filter_map(|name| {
        let note = &context.fleet.maintenance_windows.get(name)?.note;
        Some(format!(
            "{name} is in maintenance ({}: {})",
            note.user(),
            note.reason
        ))
    });
    notes.collect()
}

/// Warns about nodes that answer SSH but are NotReady. Their pods cannot terminate, so a drain
/// would hang.
pub(crate) fn warn_stalled_drains<'a>(
    summary: &mut PlanSummary,
    context: &PlanContext<'_>,
    pool: &Pool,
    names: impl IntoIterator<Item = &'a ServerName>,
) {
    for name in names {
        if context.observed.is_kubelet_down(&pool.name, name) {
            let message = format!(
                "{name} is NotReady, so its pods cannot terminate; check `systemctl status kubelet`, or power it off to allow force removal"
            );
            summary.warn(WarningKind::Blocked, name, message);
        }
    }
}

/// Warns about the deleted pods that finalizers keep on the nodes that the plan drains. A drain
/// waits until they are gone.
pub(crate) fn warn_held_pods<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = &draft.pool else {
        return;
    };
    let drains = draft.steps.iter().filter(|step| step.evicts());
    let drained: BTreeSet<&ServerName> = drains.map(|step| &step.target).collect();

    for name in drained {
        let node = context.node(pool, name);
        let Some(pods) = node.and_then(|node| node.evictable.as_ref()) else {
            continue;
        };
        if pods.held_by_finalizers.is_empty() {
            continue;
        }

        let held = pods
            .held_by_finalizers
            .iter()
            .map(|(pod, finalizers)| format!("{pod} ({})", finalizers.join(" and ")));
        let message = format!(
            "the drain of {name} waits for deleted pods that finalizers hold: {}",
            format::list(held, 3)
        );

        // Pod names change, so they are not part of what the operator confirms.
        let subject = format!("finalizers on {name}");
        draft.summary.warn(WarningKind::Blocked, &subject, message);
    }
}

/// Returns a caution if the pool detaches the volumes of a deleted Node at once. Before Kubernetes 1.38,
/// it waits six minutes for the kubelet to unmount them. See kubernetes/kubernetes#136029.
pub(crate) fn immediate_detach(pool: &Pool, servers: &str) -> Option<String> {
    release::is_at_least(&pool.version, 38).then(|| {
        format!("Kubernetes detaches any block volumes from {servers} at once, which can corrupt those that are still in use")
    })
}

/// Describes the consequences of deleting unreachable nodes without a drain.
fn warn_force_removal<R>(draft: &mut Draft<R>, pool: &Pool, lost: &[ServerName]) {
    if lost.is_empty() {
        return;
    }

    for name in lost {
        let message = format!(
            "pods and local data on {name}: it is unreachable and NotReady, so it is force-removed without a drain"
        );
        draft.summary.warn(WarningKind::DataLoss, name, message);
    }

    let names = format::list(lost, lost.len());
    draft.summary.cautions.push(format!(
        "power off {names} first, or pods may keep running alongside their replacements"
    ));
    draft
        .summary
        .cautions
        .extend(immediate_detach(pool, &names));
    draft.summary.notes.push(CLEANED_LATER.to_owned());
    let names = format::list(lost, 3);
    draft.require_name(&pool.name, format!("{names} cannot be drained"));
}

/// Describes what happens when a PodDisruptionBudget blocks a drain.
pub(crate) fn blocked_drain_outcome(policy: IfBlocked) -> String {
    let minutes = DRAIN_SECONDS / 60;
    let outcome = match policy {
        IfBlocked::Wait => "the run waits for the operator",
        IfBlocked::Revert => "the server is uncordoned and stays",
        IfBlocked::Suggest => "the server stays and another is suggested",
    };
    format!("if a drain is blocked for {minutes} min, {outcome}")
}

/// Requires typed confirmation if pods are at risk. `fallback` applies if there is no other reason.
pub(crate) fn require_name_if_risky<R>(
    draft: &mut Draft<R>,
    pool: &Pool,
    fallback: Option<String>,
) {
    if let Some(reason) = draft.summary.pods.confirmation_reason() {
        draft.require_name(&pool.name, reason);
    } else if draft.summary.confirm == Confirmation::Yes
        && let Some(reason) = fallback
    {
        draft.require_name(&pool.name, reason);
    }
}

/// Returns why removing `count` workers with this total capacity needs typed confirmation.
pub(crate) fn confirmation_reason(pool: &Pool, count: usize, capacity: Capacity) -> Option<String> {
    if let Some(reason) = large_share(pool, count, capacity) {
        return Some(reason);
    }
    pool.settings
        .protected
        .then(|| format!("{} is protected", pool.name))
}

/// Returns a reason if a large share of the workers, GPUs, cores or memory is removed.
fn large_share(pool: &Pool, outgoing: usize, removed: Capacity) -> Option<String> {
    let all = pool.capacity();
    let workers = pool.workload_nodes().count();
    let is_large = |part: u128, total: u128| part * LARGE_SHARE_DIVISOR >= total && total > 0;
    let large = is_large(outgoing as u128, workers as u128)
        || is_large(removed.gpus.into(), all.gpus.into())
        || is_large(removed.cores.into(), all.cores.into())
        || is_large(removed.memory.0.into(), all.memory.0.into());
    large.then(|| format!("this affects 25% or more of {}", pool.name))
}
