//! Records a resize in the pool's sizes. Only an operator's resize changes the desired one, and never by
//! what a schedule or a loan has added or taken.

use pooldeck_model::{
    AutomationMode, Capacity, Fleet, Pool, SizeChange, pool::target::ResizeCause,
};

use super::{Resize, resolution::Resolution};

/// Updates the sizes in `next`, which is the pool's record with both joining and leaving members.
pub(super) fn record(fleet: &Fleet, resolution: &Resolution<'_>, next: &mut Pool) {
    let pool = resolution.pool;
    match resolution.request.cause {
        ResizeCause::Operator => {
            if resolution.totals.is_some() || !resolution.keeps_membership() {
                next.set_desired_size(desired_size(fleet, resolution, next));
            }
        }
        ResizeCause::Autoscale => next.set_autoscaled_size(own_after(fleet, resolution, next)),
        ResizeCause::Schedule => {
            if pool.automation.autoscale == AutomationMode::Auto && !pool.resized_by_schedule {
                // The pool does not return to a size, because autoscaling takes over afterwards.
                next.set_autoscaled_size(own_after(fleet, resolution, next));
            } else {
                let mut before = pool.clone();
                before.begin_scheduled_resize(fleet);
                next.resized_by_schedule = true;
                next.automatic_size = before.automatic_size;
            }

            let added = &mut next.automatic_size.added_by_schedule;
            added.extend(resolution.incoming.iter().cloned());
        }
        ResizeCause::Loan => (),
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

/// Returns the desired size after an operator's resize.
fn desired_size(fleet: &Fleet, resolution: &Resolution<'_>, next: &Pool) -> Capacity {
    let Resolution { pool, request, .. } = *resolution;
    let base = pool.base_size();
    let lent = fleet.lent_capacity(&pool.name);
    let borrowed = borrowed_after(resolution, next);
    let without_loans = |size: Capacity| (size + lent).saturating_sub(borrowed);

    let before = (pool.installed_capacity() + lent).saturating_sub(pool.borrowed_capacity());
    let after = without_loans(resolution.installed_after());
    if request.fit.is_some() {
        return after;
    }

    // Added servers raise the size, and removals cap it at what remains. What a scheduled maximum
    // has taken still counts as remaining.
    let mut remaining = after;
    if pool.resized_by_schedule {
        remaining = remaining + base.saturating_sub(before);
    }
    let by_servers = (base + after.saturating_sub(before)).min(remaining);

    let Some(totals) = &resolution.totals else {
        return by_servers;
    };
    let requested = totals.to_store(pool, request, resolution.installed_after());
    if !pool.has_temporary_size(fleet) {
        return requested;
    }

    // A change counts only by the servers that it moves, so a shrink first takes what a schedule has
    // added. Only a total above the current size replaces the desired one.
    let mut size = by_servers
        .only_resources_of(base)
        .with_gpus(by_servers.gpus);
    let total = without_loans(requested);
    let current = pool.installed_capacity();
    if is_total_above(request.cores, current.cores) {
        size.cores = total.cores;
    }
    if is_total_above(request.memory, current.memory) {
        size.memory = total.memory;
    }
    if is_total_above(request.gpus, current.gpus) {
        size.gpus = total.gpus;
    }
    size
}

fn is_total_above<T: Ord + Copy>(change: Option<SizeChange<T>>, current: T) -> bool {
    matches!(change, Some(SizeChange::To(total)) if total > current)
}

/// Returns whether `request` only repeats the size to which the pool returns after its schedules and
/// loans. A script that applies a size again must not work against them.
pub(super) fn is_restated(fleet: &Fleet, pool: &Pool, request: &Resize) -> bool {
    let desired = pool.desired;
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
    if !has_size || !is_same || asks_for_more {
        return false;
    }

    let returns_to_it = pool.base_size() == desired
        && (pool.resized_by_schedule || pool.own_capacity(fleet).covers(desired));
    pool.has_temporary_size(fleet) && returns_to_it
}

/// Returns the installed capacity of the workers that are borrowed after the resize.
fn borrowed_after(resolution: &Resolution<'_>, next: &Pool) -> Capacity {
    let staying = next
        .loans
        .keys()
        .filter(|name| !resolution.outgoing.contains(name));
    let successors = next
        .loan_successors(&resolution.outgoing, &resolution.incoming)
        .into_iter()
        .map(|(_, successor)| successor);
    next.installed_capacity_of(staying.chain(successors))
}
