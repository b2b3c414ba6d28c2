//! Records a resize in the pool's sizes. Only an operator's resize changes the desired one, only in the
//! resources that it names, and never by what a schedule has added or taken.

use std::cell::OnceCell;

use pooldeck_model::{
    AutomationMode, Capacity, Fleet, NodeStatus, Pool, ServerName, Size, SizeChange,
    pool::target::ResizeCause,
};

use super::{Resize, resolution::Resolution};
use crate::plan::{PlanContext, pods::PodCapacity, sizing::reach_target::Scaling};

/// Returns what a resize is made for.
///
/// An operator who only moves the servers that a schedule is waiting for acts in its place, as when
/// accepting a proposal after a cancelled run. The pool's desired size must not change then.
pub(super) fn cause(
    context: &PlanContext<'_>,
    resolution: &Resolution<'_>,
    pod_capacity: &PodCapacity<'_>,
) -> ResizeCause {
    let Resolution { pool, request, .. } = *resolution;
    let is_by_name = resolution.totals.is_none() && request.fit.is_none();
    if request.cause != ResizeCause::Operator || !is_by_name || request.keep_until.is_some() {
        return request.cause;
    }

    let cluster = context.observed.pools.get(&pool.name);
    let is_schedulable = |name: &ServerName| {
        let node = cluster.and_then(|cluster| cluster.nodes.get(name.as_str()));
        node.is_some_and(NodeStatus::is_schedulable)
    };
    let costs = OnceCell::new();
    let scaling = Scaling::new(*context, pool, Some(pod_capacity), &costs, is_schedulable);
    let leaving: Vec<_> = pool
        .workload_nodes()
        .filter(|(name, _)| resolution.outgoing.contains(name))
        .collect();

    if scaling.calls_for(&resolution.joining(), &leaving) {
        ResizeCause::Schedule
    } else {
        ResizeCause::Operator
    }
}

/// Updates the sizes in `next`, which is the pool's record with both joining and leaving members.
pub(super) fn record(fleet: &Fleet, resolution: &Resolution<'_>, next: &mut Pool) {
    let pool = resolution.pool;
    match resolution.cause {
        ResizeCause::Operator => {
            if resolution.totals.is_some() || !resolution.keeps_membership() {
                record_request(resolution, next);
            }
        }
        ResizeCause::Autoscale => next.set_autoscaled_size(own_after(fleet, resolution, next)),
        ResizeCause::Schedule => {
            if pool.settings.automation.autoscale == AutomationMode::Auto
                && !pool.is_resized_by_schedule()
            {
                // The pool does not return to a size, because autoscaling takes over afterwards.
                next.set_autoscaled_size(own_after(fleet, resolution, next));
            } else {
                next.adjustment = Some(pool.scheduled_adjustment(fleet));
            }

            if let Some(adjustment) = &mut next.adjustment {
                let joining = resolution.incoming.iter().cloned();
                adjustment.added_by_schedule.extend(joining);
            }
        }
    }
}

/// Returns [`Pool::own_capacity`] after an automatic resize.
fn own_after(fleet: &Fleet, resolution: &Resolution<'_>, next: &Pool) -> Capacity {
    let mut after = next.clone();
    for name in &resolution.outgoing {
        after.remove_member(name);
    }
    after.own_capacity(fleet)
}

/// Records an operator's resize as the base size, and as the desired one.
fn record_request(resolution: &Resolution<'_>, next: &mut Pool) {
    let Resolution { pool, request, .. } = *resolution;
    let after = resolution.installed_after();

    // During a schedule, `+8` cannot count from the current capacity, which is temporary.
    let has_total = matches!(request.cores, Some(SizeChange::To(_)))
        || matches!(request.memory, Some(SizeChange::To(_)))
        || matches!(request.gpus, Some(SizeChange::To(_)));
    let base = match &resolution.totals {
        _ if request.fit.is_some() => after.into(),
        Some(totals) if has_total || !pool.is_resized_by_schedule() => {
            totals.to_store(pool, request, after).into()
        }
        _ => base_with_moved_servers(pool, after),
    };
    next.set_desired_size(base);

    // Automation measures every resource for a base size, but nobody has asked for those. GPU servers
    // join only on request.
    let adds_gpus = request.gpus.is_some() || after.gpus > pool.capacity().gpus;
    let Size {
        cores,
        memory,
        gpus,
    } = pool.desired;
    next.desired = Size {
        cores: base
            .cores
            .filter(|_| cores.is_some() || request.cores.is_some()),
        memory: base
            .memory
            .filter(|_| memory.is_some() || request.memory.is_some()),
        gpus: base.gpus.filter(|_| gpus.is_some() || adds_gpus),
    };
}

/// Returns the base size of `pool`, raised by the servers that join and capped at what remains `after`.
///
/// Take a base size of 24 cores. If a schedule has raised the pool to 40, removing 8 leaves the base
/// size at 24, and removing 24 lowers it to 16. If a schedule has lowered the pool to 16, the 8 cores
/// that it took still count, so removing 8 gives 16.
fn base_with_moved_servers(pool: &Pool, after: Capacity) -> Size {
    let base = pool.base_size();
    let before = pool.installed_capacity();

    let mut remaining = after;
    if pool.is_resized_by_schedule() {
        remaining = remaining + base.minimum().saturating_sub(before);
    }
    let moved = (base.minimum() + after.saturating_sub(before)).min(remaining);

    Size {
        gpus: Size::from(moved).gpus,
        ..base.with_amounts_of(moved)
    }
}

/// Returns whether `request` only repeats the size to which the pool returns after its schedules. A
/// script that applies a size again must not work against them.
pub(super) fn is_restated(pool: &Pool, request: &Resize) -> bool {
    let desired = pool.desired.minimum();
    let has_size = request.cores.is_some() || request.memory.is_some() || request.gpus.is_some();
    let is_same = request
        .cores
        .is_none_or(|cores| cores == SizeChange::To(desired.cores))
        && request
            .memory
            .is_none_or(|memory| memory == SizeChange::To(desired.memory))
        && request
            .gpus
            .is_none_or(|gpus| gpus == SizeChange::To(desired.gpus));
    let asks_for_more =
        !request.add.is_empty() || !request.remove.is_empty() || request.keep_until.is_some();

    let returns_to_it = pool.is_resized_by_schedule() && pool.base_size() == pool.desired;
    has_size && is_same && !asks_for_more && returns_to_it
}
