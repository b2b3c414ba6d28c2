//! Suggests another shrink: a smaller one if pods may not fit, or one of other workers after a run
//! could not drain the selected ones.

use std::collections::BTreeSet;

use pooldeck_model::{Bytes, Capacity, Diagnostic, ErrorKind, ServerName, SizeChange, hint};

use super::{Resize, resolution::Resolution, selection::Selector};
use crate::{
    ops::{self, Plan, Request},
    plan::{
        PlanContext, PlanError, format,
        pods::risk::{CertainSize, Certainty, JointRisk},
        sizing::{combinations::is_within, rank::FAR_PERCENT},
    },
};

/// How many sizes are tried one by one, and how many by bisection after that. Each takes a selection
/// with simulated drains, so a large pool gets fewer.
const SIZE_ATTEMPTS: (usize, usize) = (6, 6);
const SIZE_ATTEMPTS_IN_LARGE_POOL: (usize, usize) = (0, 4);
const LARGE_POOL: usize = 100;

/// The resource in which a smaller shrink is requested.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Cores,
    Gib,
    Gpus,
}

impl Unit {
    /// Returns how many units a change takes from the pool, rounded up.
    fn removed_by(self, change: &Resolution<'_>) -> u32 {
        let removed = change
            .pool
            .installed_capacity()
            .saturating_sub(change.installed_after());
        match self {
            Self::Cores => removed.cores,
            Self::Gib => {
                u32::try_from(removed.memory.0.div_ceil(Bytes::gib(1).0)).unwrap_or(u32::MAX)
            }
            Self::Gpus => removed.gpus,
        }
    }

    fn times(self, amount: u32) -> Capacity {
        match self {
            Self::Cores => Capacity::new(amount, Bytes(0)),
            Self::Gib => Capacity::new(0, Bytes::gib(amount.into())),
            Self::Gpus => Capacity::default().with_gpus(amount),
        }
    }
}

/// Returns the largest shrink found below `planned` whose pods are all certain to fit, unless those of
/// `planned` are. Each size goes through the selection, so requesting it gives the same result.
pub(super) fn certain_size(
    selector: &Selector<'_, '_>,
    planned: &Resolution<'_>,
    risk: &JointRisk,
) -> Option<CertainSize> {
    if risk.certainty == Certainty::Certain {
        return None;
    }

    let request = selector.request;
    let named = [
        request.cores.map(|_| Unit::Cores),
        request.memory.map(|_| Unit::Gib),
        request.gpus.map(|_| Unit::Gpus),
    ];
    let unit = named
        .into_iter()
        .flatten()
        .find(|unit| unit.removed_by(planned) > 0)?;
    let (one_by_one, bisections) = if selector.pool.members.len() > LARGE_POOL {
        SIZE_ATTEMPTS_IN_LARGE_POOL
    } else {
        SIZE_ATTEMPTS
    };

    // A smaller shrink selects other workers and is not always safer, so bisection can miss a size.
    // The nearest ones are therefore tried in turn.
    let mut best: Option<(u32, CertainSize)> = None;
    let mut low = 0;
    let mut high = unit.removed_by(planned) - 1;
    for attempt in 0..one_by_one + bisections {
        if low >= high {
            break;
        }
        let amount = if attempt < one_by_one {
            high
        } else {
            high - (high - low) / 2
        };

        match try_shrink(selector, unit, amount, risk) {
            (0, _) => low = amount,
            (removed, None) => high = removed.min(amount) - 1,
            (removed, Some(size)) => {
                low = amount;
                if best.as_ref().is_none_or(|(most, _)| removed > *most) {
                    best = Some((removed, size));
                }
            }
        }
    }

    // Suggest `-16` instead of `-31` if both remove 16 cores. A size that is so far off would be rejected.
    let (removed, size) = best?;
    match try_shrink(selector, unit, removed, risk) {
        (_, Some(exact)) if exact.capacity == size.capacity => Some(exact),
        _ => is_within(FAR_PERCENT, unit.times(removed), size.decrease).then_some(size),
    }
}

/// Selects the workers for a shrink by `amount`. Returns the units that it removes, and the size if
/// its pods are certain to fit and its evictions do no more harm than the `planned` ones.
fn try_shrink(
    selector: &Selector<'_, '_>,
    unit: Unit,
    amount: u32,
    planned: &JointRisk,
) -> (u32, Option<CertainSize>) {
    let decrease = unit.times(amount);
    let request = Resize {
        cores: (unit == Unit::Cores).then_some(SizeChange::Less(decrease.cores)),
        memory: (unit == Unit::Gib).then_some(SizeChange::Less(decrease.memory)),
        gpus: (unit == Unit::Gpus).then_some(SizeChange::Less(decrease.gpus)),
        shrink: false,
        accept_less: false,
        ..selector.request.clone()
    };
    let selector = Selector {
        request: &request,
        ..*selector
    };
    let Ok(selection) = selector.select() else {
        return (amount, None);
    };

    let is_safe = selection.risk.is_some_and(|risk| {
        risk.certainty == Certainty::Certain && risk.eviction <= planned.eviction
    });
    let size = is_safe.then(|| CertainSize {
        capacity: selection.resolution.capacity_after(),
        decrease,
        request: Request::from(request.clone()).to_string(),
    });
    (unit.removed_by(&selection.resolution), size)
}

/// Returns the command that reaches the size of `original` without removing the `retained` servers,
/// or the reason why there is none.
pub(super) fn suggest(
    context: &PlanContext<'_>,
    request: &Resize,
    original: &Plan,
    retained: &BTreeSet<ServerName>,
) -> Diagnostic {
    let kept = format::list(retained, retained.len());
    let no_alternative = |cause| Diagnostic {
        kind: ErrorKind::FailedPrecondition,
        message: format!("no other server can be removed instead of {kept}"),
        cause,
        hint: Some(hint!("unblock its pods, then run {}", &original.request)),
    };

    let plan = match plan_retaining(context, request, original, retained) {
        Ok(plan) => plan,
        Err(error) => return no_alternative(Some(Diagnostic::from(error).message)),
    };
    if let Some(blocked) = plan.summary.all_blocked(1).into_iter().next() {
        return no_alternative(Some(blocked));
    }
    if plan.is_empty() {
        return no_alternative(plan.summary.cannot_shrink.map(|reason| reason.message));
    }

    // The suggestion names the servers, because a size could select the retained ones again.
    let policy = plan.policy;
    let removed = format::list(&policy.leaving, policy.leaving.len());
    let by_name = Request::from(Resize {
        add: policy.joining,
        remove: policy.leaving,
        cores: None,
        memory: None,
        gpus: None,
        fit: None,
        shrink: false,
        ..request.clone()
    });
    let message = format!("{removed} can be removed instead of {kept}");
    Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint!("run {}", &by_name))
}

/// Plans the size of `original` again, with the `retained` servers pinned to the pool.
fn plan_retaining(
    context: &PlanContext<'_>,
    request: &Resize,
    original: &Plan,
    retained: &BTreeSet<ServerName>,
) -> Result<Plan, PlanError> {
    let mut fleet = context.fleet.clone();
    if let Some(pool) = fleet.pools.get_mut(&request.pool) {
        // Workers are removed only if the request lowers the desired size.
        pool.set_desired_size(pool.installed_capacity().into());
    }

    // A resource that followed the original selection must be free to follow this one.
    let desired = original.summary.desired;
    let has_size = request.cores.is_some() || request.memory.is_some();
    let retry = Request::from(Resize {
        cores: (request.cores.is_some() || !has_size).then_some(SizeChange::To(desired.cores)),
        memory: (request.memory.is_some() || !has_size).then_some(SizeChange::To(desired.memory)),
        gpus: Some(SizeChange::To(desired.gpus)),
        fit: None,
        // A member that is named in `add` is part of every selection.
        add: retained.clone(),
        remove: BTreeSet::new(),
        shrink: true,
        ..request.clone()
    });
    ops::plan(&fleet, context.observed, &retry, context.now, context.site)
}
