//! Checks that a shrink removes about as much as was asked, and offers the nearest sizes if not.

use pooldeck_model::{Bytes, Capacity, Diagnostic, ErrorKind, Hint, Role, SizeChange, hint};

use super::{
    Resize, preview,
    resolution::{last_worker_hint, removes_everything},
    selection::Selector,
    totals::{self, ResizeTotals},
};
use crate::{
    ops::Request,
    plan::{
        PlanError, format,
        sizing::{
            combinations::{self, deviation, is_within},
            rank::{FAR_PERCENT, SHRINK_PERCENT},
        },
    },
};

/// Compares the capacity that a request asks to remove with what the selection has `removed`, both
/// with installed memory. Returns a caution if the selection removes noticeably less.
///
/// # Errors
/// If a relative decrease, such as `--cores -8`, is missed by over a quarter.
pub(super) fn check(
    selector: &Selector<'_, '_>,
    removed: Capacity,
) -> Result<Option<String>, PlanError> {
    let Selector { pool, request, .. } = *selector;
    let amount = totals::amount_to_remove(pool, request);
    let achieved = removed.min(amount);
    if is_within(SHRINK_PERCENT, achieved, amount) {
        return Ok(None);
    }

    let (smaller, larger) = nearest_decreases(selector, amount);
    let closer = smaller.filter(|other| deviation(*other, amount) < deviation(achieved, amount));

    // A total is a minimum, which a larger pool still meets. A relative decrease must take effect.
    let relative = amount.only_resources_of(request.relative_decrease());
    let is_possible = closer.is_some_and(|other| is_within(FAR_PERCENT, other, relative));
    let removes_nothing = removed == Capacity::default();
    if !is_within(FAR_PERCENT, achieved, relative) && (removes_nothing || !is_possible) {
        return Err(unreachable_size(selector, amount, smaller, larger));
    }
    if removes_nothing {
        return Ok(None);
    }

    let reason = match closer {
        Some(other) if other.gpus > removed.gpus => "GPU workers are removed last",
        Some(other) if !leaves_enough(selector, other) => {
            "more would leave less of another resource than was requested"
        }
        Some(_) => "the other workers are riskier to remove",
        None => "no workers that can leave add up to that",
    };
    let shortfall = format!(
        "this removes {} instead of {}, because {reason}",
        format::amount(achieved),
        format::amount(amount)
    );
    Ok(Some(match closer.or(larger) {
        Some(other) => format!(
            "{shortfall}; the closest alternative removes {}",
            format::amount(other.only_resources_of(amount))
        ),
        None => shortfall,
    }))
}

/// Fails unless the selection has `removed` some of each resource that the request gives as `-N`.
pub(super) fn require_any(request: &Resize, removed: Capacity) -> Result<(), PlanError> {
    let requested = request.relative_decrease();
    let unmet = requested.saturating_sub(requested.only_resources_of(removed));
    match unmet.format_nonzero() {
        Some(unmet) => Err(PlanError::precondition(
            format!(
                "cannot remove {unmet} from {} while meeting the rest of the request",
                request.pool
            ),
            "change one resource and let the others follow, or name the servers with `--add` and `--remove`",
        )),
        None => Ok(()),
    }
}

/// Returns whether the pool has the request's totals after `decrease`.
fn leaves_enough(selector: &Selector<'_, '_>, decrease: Capacity) -> bool {
    let after = selector.pool.installed_capacity().saturating_sub(decrease);
    ResizeTotals::of(selector.pool, selector.request)
        .is_none_or(|totals| after.covers(totals.desired))
}

/// Returns the possible decreases that are nearest to `amount`: one that does not exceed it, and one
/// that does. Each leaves the pool a worker.
fn nearest_decreases(
    selector: &Selector<'_, '_>,
    amount: Capacity,
) -> (Option<Capacity>, Option<Capacity>) {
    let workers = selector.removable_workers();
    let nodes = selector.pool.workload_nodes().count();

    let mut decreases: Vec<Capacity> = combinations::around(amount, &workers, |_| true)
        .unwrap_or_else(|| combinations::largest_first(&workers))
        .into_iter()
        .filter(|combination| combination.servers.len() < nodes)
        .map(|combination| combination.total)
        .collect();
    decreases.sort_by_key(|total| (deviation(*total, amount), total.gpus));

    let (smaller, larger): (Vec<_>, Vec<_>) = decreases
        .into_iter()
        .partition(|total| amount.covers(total.only_resources_of(amount)));
    (smaller.first().copied(), larger.first().copied())
}

/// Returns the error for a decrease that the workers do not add up to.
fn unreachable_size(
    selector: &Selector<'_, '_>,
    amount: Capacity,
    smaller: Option<Capacity>,
    larger: Option<Capacity>,
) -> PlanError {
    let pool = selector.pool;
    let message = format!(
        "cannot remove {} from {}",
        format::amount(amount),
        pool.name
    );

    let removable = selector.removable_workers();
    let kept: Vec<_> = pool
        .with_role(Role::Worker)
        .map(|(name, _)| name)
        .filter(|name| !removable.iter().any(|worker| worker.name == *name))
        .collect();
    let mut causes = vec![describe_obstacle(selector, amount, smaller, larger)];
    if !kept.is_empty() {
        causes.push(format!(
            "this request cannot select {}",
            format::list(&kept, 5)
        ));
    }

    let offer = |decrease| {
        Hint::from(&Request::from(request_for(
            selector.request,
            amount,
            decrease,
        )))
    };
    let with_replicas = kept
        .iter()
        .find(|name| selector.context.holds_replicas(name));
    let hint = match (smaller, larger, with_replicas) {
        (Some(smaller), Some(larger), _) => hint!("run {} or {}", offer(smaller), offer(larger)),
        (Some(only), None, _) | (None, Some(only), _) => hint!("run {}", offer(only)),
        (None, None, Some(name)) => preview::evacuation_hint(pool, name),
        (None, None, None) if kept.is_empty() => last_worker_hint(pool),
        (None, None, None) => "name the workers with `--remove`".into(),
    };

    Diagnostic::new(ErrorKind::FailedPrecondition, message)
        .with_cause(causes.join("\n"))
        .with_hint(hint)
        .into()
}

/// Says why `amount` cannot be removed, with the sizes that the nearest decreases would leave.
fn describe_obstacle(
    selector: &Selector<'_, '_>,
    amount: Capacity,
    smaller: Option<Capacity>,
    larger: Option<Capacity>,
) -> String {
    let Selector { pool, request, .. } = *selector;
    let size_after = |decrease: Capacity| {
        let after = pool.installed_capacity().saturating_sub(decrease);
        format::amount(after.only_resources_of(amount))
    };
    let above = match smaller {
        Some(decrease) => size_after(decrease),
        None => format!("the current {}", size_after(Capacity::default())),
    };

    if removes_everything(pool, request) {
        return format!("a pool needs at least one worker, so its smallest size is {above}");
    }
    if smaller.is_some_and(|decrease| !leaves_enough(selector, decrease)) {
        return "the pool would have less of another resource than it must keep".to_owned();
    }
    match larger {
        Some(decrease) => format!(
            "only whole workers can leave, so the nearest size is {above} or {}",
            size_after(decrease)
        ),
        None => format!("the smallest possible size is {above}"),
    }
}

/// Returns `original` with `decrease` as its size, in the resources of `amount`.
fn request_for(original: &Resize, amount: Capacity, decrease: Capacity) -> Resize {
    let (cores, memory) = decrease.only_resources_of(amount).constraints();

    // Rounding up keeps the figure readable, and still lets the same workers leave.
    let whole_mib = |memory: Bytes| Bytes(memory.0.next_multiple_of(1 << 20));
    Resize {
        cores: cores.map(SizeChange::Less),
        memory: memory.map(whole_mib).map(SizeChange::Less),
        // GPU workers would otherwise be the last to leave.
        gpus: (decrease.gpus > 0).then_some(SizeChange::Less(decrease.gpus)),
        shrink: false,
        ..original.clone()
    }
}
