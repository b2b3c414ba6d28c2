//! Records a resize in the pool's sizes. Only an operator's resize changes the desired one, and never by
//! what a schedule or a loan has added or taken.

use pooldeck_model::{
    AutomationMode, Bytes, Capacity, Fleet, Pool, SizeChange, pool::target::ResizeCause,
};

use super::resolution::Resolution;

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

    // The resources that the request omits follow the servers.
    let removed = before.saturating_sub(after);
    let followed = by_servers.min((base + after.saturating_sub(before)).saturating_sub(removed));
    let mut size = followed.only_resources_of(base);

    let total = without_loans(requested).only_resources_of(requested);
    let to_u32 = |amount| u32::try_from(amount).unwrap_or(u32::MAX);
    if let Some(cores) = named_amount(pool, request.cores, base.cores, total.cores) {
        size.cores = to_u32(cores);
    }
    if let Some(memory) = named_amount(pool, request.memory, base.memory, total.memory) {
        size.memory = Bytes(memory);
    }
    if let Some(gpus) = named_amount(pool, request.gpus, base.gpus, total.gpus) {
        size.gpus = to_u32(gpus);
    }
    size
}

/// Returns the amount to store for a resource, or `None` if the request omits it. `total` is what the
/// request adds up to, without loans.
fn named_amount<T: Copy + Into<u64>>(
    pool: &Pool,
    change: Option<SizeChange<T>>,
    base: T,
    total: T,
) -> Option<u64> {
    let change = change?;

    // The current size includes the schedule's part, so a relative change counts from the base size.
    if pool.resized_by_schedule && !matches!(change, SizeChange::To(_)) {
        return Some(change.total(base.into()));
    }
    Some(total.into())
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
