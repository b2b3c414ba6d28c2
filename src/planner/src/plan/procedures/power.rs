//! Building blocks for the plans that power servers off and on.

use std::collections::BTreeSet;

use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, PoolName, ServerName, hint, host::power::require_verified_bmc,
    shell, suggest,
};

use crate::plan::{
    Action, PlanContext, PlanError, Step, StepId, StepPolicy, UndoRule, draft::Draft, format,
    script::env::Env,
};

/// Set on a step that fails if the BMC cannot power its server on, instead of waiting for someone to do that.
pub const NEEDS_BMC: &str = "POOLDECK_NEEDS_BMC";

/// How many servers a preview names in one sentence.
pub const LISTED_SERVERS: usize = 12;

/// Returns the error for a change to a pool that is shut down.
pub fn shut_down_error(pool: &Pool) -> Diagnostic {
    let name = &pool.name;
    Diagnostic::new(
        ErrorKind::FailedPrecondition,
        format!("pool \"{name}\" is shut down"),
    )
    .with_hint(hint!("run {} first", suggest!("pool start", "{name}")))
}

/// Looks up a pool, whatever its state and its open runs.
pub(crate) fn find_pool<'a>(
    context: &PlanContext<'a>,
    name: &PoolName,
) -> Result<&'a Pool, PlanError> {
    let pool = context.fleet.pools.get(name);
    pool.ok_or_else(|| Diagnostic::not_found("pool", name).into())
}

/// Returns the error for a pool that `run` is already shutting down or starting.
pub(crate) fn conflict(pool: &Pool, run: impl std::fmt::Display, activity: &str) -> PlanError {
    PlanError::new(
        ErrorKind::Conflict,
        format!("run {run} is {activity} pool \"{}\"", pool.name),
        format!(
            "wait for it ({}) or cancel it ({})",
            shell!("pooldeck run show {}", run),
            shell!("pooldeck run cancel {}", run)
        ),
    )
}

/// Names those of `servers` that pooldeck cannot power on, or returns `None` if there are none.
pub(crate) fn without_bmc<'a>(
    context: &PlanContext<'_>,
    servers: impl IntoIterator<Item = &'a ServerName>,
) -> Option<String> {
    let manual = servers
        .into_iter()
        .filter(|name| require_verified_bmc(context.fleet, context.observed, name).is_err());
    let names = format::list(manual, LISTED_SERVERS);
    (!names.is_empty()).then_some(names)
}

/// Describes the open runs of the pool, which a shutdown or a start pauses.
pub(crate) fn note_passed_runs<R>(draft: &mut Draft<R>, context: &PlanContext<'_>, pool: &Pool) {
    let runs: BTreeSet<_> = pool
        .members
        .keys()
        .filter_map(|name| context.fleet.busy.get(name))
        .collect();

    for run in runs {
        if !context.fleet.idle_runs.contains_key(run) {
            let caution = format!("run {run} is paused until the pool has started");
            draft.summary.cautions.push(caution);
        }
    }
}

/// Puts a step that powers the server on before the claim of each spare that is in standby.
pub(crate) fn wake_spares<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let claims: Vec<_> = draft
        .steps
        .iter()
        .filter(|step| step.action == Action::Claim && context.fleet.is_in_standby(&step.target))
        .cloned()
        .collect();
    if claims.is_empty() {
        return;
    }

    // A step's ID is its index, and it may depend only on earlier steps. The new steps therefore go
    // first, and all others are renumbered.
    let count = u32::try_from(claims.len()).unwrap_or(u32::MAX);
    shift_ids(&mut draft.steps, count);

    let mut steps = Vec::new();
    for (id, claim) in (0..).map(StepId).zip(&claims) {
        // The copy has the claim's old ID, which is still its index until the splice below.
        draft.steps[claim.id.index()].needs.push(id);
        steps.push(Step {
            id,
            action: Action::PowerOn,
            target: claim.target.clone(),
            needs: Vec::new(),
            env: Env::from([(NEEDS_BMC.to_owned(), "1".to_owned())]),
            timeout_s: Action::PowerOn.spec().timeout_s,
            policy: StepPolicy {
                on_failure: claim.policy.on_failure,
                ..StepPolicy::default()
            },
        });
    }
    draft.steps.splice(0..0, steps);

    let names = format::list(claims.iter().map(|claim| &claim.target), LISTED_SERVERS);
    draft
        .summary
        .effects
        .push(format!("wakes {names} from standby"));
}

/// Adds `offset` to the ID of each step, and to every reference to one.
fn shift_ids(steps: &mut [Step], offset: u32) {
    for step in steps {
        step.id.0 += offset;

        let undo = match &mut step.policy.undo {
            UndoRule::After(steps) => &mut steps[..],
            UndoRule::CleansUpAfter(step) => std::slice::from_mut(step),
            UndoRule::InReverse | UndoRule::Never => &mut [],
        };
        for id in step.needs.iter_mut().chain(undo) {
            id.0 += offset;
        }
    }
}
