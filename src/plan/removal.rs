//! Warnings and confirmation rules for taking workers out of service.

use super::{IfBlocked, PlanContext, draft::Draft, format, pods};
use crate::model::{Capacity, Pool, Role, ServerName};
use crate::steps::DRAIN_SECONDS;

/// Removing at least 1/N of a pool requires typed confirmation.
const LARGE_SHARE_DIVISOR: u128 = 4;

/// Adds the consequences of removing the outgoing servers to the summary. `lost` lists those that
/// are force-removed.
pub(crate) fn summarize(
    draft: &mut Draft,
    context: &PlanContext<'_>,
    pool: &Pool,
    if_blocked: IfBlocked,
    lost: &[ServerName],
) {
    let removed: Vec<ServerName> = draft
        .summary
        .outgoing
        .iter()
        .map(|it| it.server.clone())
        .collect();
    let unknown = pods::unknown(context, pool, &removed);
    draft.summary.unknown.extend(unknown);
    let stalled = stalled_drains(context, pool, removed.iter());
    draft.summary.blocked.extend(stalled);
    draft
        .summary
        .notes
        .extend(maintenance_notes(context, &removed));
    if lost.len() < draft.summary.outgoing.len() {
        let (outcome, summary) = (blocked_drain_outcome(if_blocked), &mut draft.summary);
        if summary.pods.protected().next().is_none() {
            let note = format!("a drain that a disruption budget holds up {outcome}");
            summary.notes.push(note);
        }
        summary.pods.if_blocked = outcome;
    }
    note_force_removal(draft, lost);
    let no_workers = no_healthy_worker_left(draft, context, pool, lost);
    if let Some(line) = &no_workers {
        draft.summary.lost.insert(0, line.clone());
    }
    let no_workers = no_workers.map(|_| "no worker that works would remain".to_owned());
    let force_removed =
        (!lost.is_empty()).then(|| format!("{} cannot be drained", format::list(lost.iter(), 3)));
    let outgoing = draft.summary.outgoing.iter();
    let large = confirmation_reason(pool, outgoing.map(|it| (&it.server, it.capacity)));
    let reason = no_workers.into_iter().chain(force_removed).chain(large);
    require_name_if_risky(draft, pool, reason);
}

/// Returns a warning if all remaining workers are down and a healthy one is being removed.
fn no_healthy_worker_left(
    draft: &Draft,
    context: &PlanContext<'_>,
    pool: &Pool,
    lost: &[ServerName],
) -> Option<String> {
    let outgoing = &draft.summary.outgoing;
    let is_leaving = |name: &ServerName| outgoing.iter().any(|it| it.server == *name);
    let members = draft
        .pool
        .iter()
        .flat_map(|next| next.with_role(Role::Worker));
    let remaining: Vec<&ServerName> = members
        .map(|(name, _)| name)
        .filter(|name| !is_leaving(name))
        .collect();
    let nodes = context.observed.pools.get(&pool.name).map(|it| &it.nodes);
    let is_down = |name: &&ServerName| {
        let status = context.observed.servers.get(*name);
        let node = nodes.and_then(|nodes| nodes.get(name.as_str()));
        status.is_some_and(|status| status.error.is_some()) || node.is_some_and(|node| !node.ready)
    };
    let removes_healthy = outgoing.iter().any(|it| !lost.contains(&it.server));
    (removes_healthy && !remaining.is_empty() && remaining.iter().all(is_down)).then(|| {
        let remaining = format::list(remaining.iter().copied(), 3);
        format!("the last worker that works: {remaining} would remain, and cannot be reached or is not Ready")
    })
}

/// Returns a note for each of `names` that is in maintenance.
pub(crate) fn maintenance_notes(context: &PlanContext<'_>, names: &[ServerName]) -> Vec<String> {
    let notes = names.iter().filter_map(|name| {
        let note = &context.fleet.maintenance_windows.get(name)?.note;
        Some(format!(
            "{name} is in maintenance by {}: {}",
            note.user(),
            note.reason
        ))
    });
    notes.collect()
}

/// Warns about nodes that answer SSH but are NotReady. Their pods cannot terminate, so a drain
/// would hang.
pub(crate) fn stalled_drains<'a>(
    context: &PlanContext<'_>,
    pool: &Pool,
    names: impl Iterator<Item = &'a ServerName>,
) -> Vec<String> {
    names
        .filter(|name| context.observed.is_kubelet_down(&pool.name, name))
        .map(|name| {
            format!(
                "{name} is not Ready, and only a kubelet that works ends its pods: see to `systemctl status kubelet` there, or switch the server off, and it is given up"
            )
        })
        .collect()
}

/// Describes the consequences of deleting unreachable nodes without a drain.
fn note_force_removal(draft: &mut Draft, lost: &[ServerName]) {
    let summary = &mut draft.summary;
    for it in &mut summary.outgoing {
        if lost.contains(&it.server) {
            "finished from the moment its node is deleted".clone_into(&mut it.rollback);
        }
    }
    for name in lost {
        summary.lost.push(format!(
            "what runs on {name}, and the local data of its pods: out of reach and not Ready, so it is not drained but given up"
        ));
        summary.notes.push(format!(
            "make sure that {name} is off: while it runs out there its pods go on beside those that replace them; it owes its cleaning until it is seen again"
        ));
    }
}

/// Describes what happens when a PodDisruptionBudget blocks a drain.
pub(crate) fn blocked_drain_outcome(policy: IfBlocked) -> String {
    let minutes = DRAIN_SECONDS / 60;
    let outcome = match policy {
        IfBlocked::Wait => "then for a person",
        IfBlocked::Back => "then puts that server back into the pool",
        IfBlocked::Another => {
            "then puts that server back, and the run ends by naming another and the command that takes it"
        }
    };
    format!("waits up to {minutes} min, {outcome}")
}

/// Requires typed confirmation if there is any reason for it, including the impact on pods.
pub(crate) fn require_name_if_risky(
    draft: &mut Draft,
    pool: &Pool,
    reason: impl Iterator<Item = String>,
) {
    let reason: Vec<String> = reason
        .chain(draft.summary.pods.confirmation_reasons())
        .collect();
    if !reason.is_empty() {
        draft.require_name(&pool.name, reason.join("; "));
    }
}

/// Returns why removing these workers requires typed confirmation, if it does.
pub(crate) fn confirmation_reason<'a>(
    pool: &Pool,
    outgoing: impl ExactSizeIterator<Item = (&'a ServerName, Capacity)>,
) -> Option<String> {
    let protected =
        || (pool.protected).then(|| format!("{} is protected, and servers go", pool.name));
    let count = outgoing.len();
    large_share(pool, count, outgoing.map(|(_, capacity)| capacity).sum()).or_else(protected)
}

/// Describes the removed share of the pool if it is large.
fn large_share(pool: &Pool, outgoing: usize, removed: Capacity) -> Option<String> {
    let all = pool.capacity();
    let workers = pool.with_role(Role::Worker).count();
    let is_large = |part: u128, total: u128| part * LARGE_SHARE_DIVISOR >= total && total > 0;
    let [of_workers, of_cores, of_memory] = [
        is_large(outgoing as u128, workers as u128),
        is_large(removed.cores.into(), all.cores.into()),
        is_large(removed.memory.0.into(), all.memory.0.into()),
    ];
    let parts = [
        of_workers.then(|| format!("{outgoing} of {}", format::count(workers, "worker"))),
        of_cores.then(|| format!("{} of {}", removed.cores, format::cpus(all.cores))),
        of_memory.then(|| format!("{} of {}", removed.memory, all.memory)),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| {
        let name = &pool.name;
        format!("a quarter of {name} or more goes: {}", parts.join(", "))
    })
}
