//! Suggests other workers to remove after a run could not drain the selected ones.

use std::collections::BTreeSet;

use pooldeck_model::{Diagnostic, ErrorKind, ServerName, SizeChange, hint};

use super::Resize;
use crate::{
    ops::{self, Plan, Request},
    plan::{PlanContext, PlanError, format},
};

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
        pool.desired = pool.capacity();
    }

    let retry = Request::from(Resize {
        cores: Some(SizeChange::To(original.summary.desired.cores)),
        memory: Some(SizeChange::To(original.summary.desired.memory)),
        gpus: Some(SizeChange::To(original.summary.desired.gpus)),
        fit: None,
        // A member that is named in `add` is part of every selection.
        add: retained.clone(),
        remove: BTreeSet::new(),
        shrink: true,
        ..request.clone()
    });
    ops::plan(&fleet, context.observed, &retry, context.now, context.site)
}
