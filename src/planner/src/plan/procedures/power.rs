//! Building blocks for the plans that power servers off and on.

use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, PoolName, Role, ServerName, hint,
    host::power::{BmcStatus, PowerAction, PowerState, require_verified_bmc},
    suggest,
};

use crate::plan::{
    Action, PlanContext, PlanError, Step, StepId, StepPolicy,
    builder::renumber,
    draft::Draft,
    format,
    script::env::{Env, space_separated},
};

/// Set on a step that fails if the BMC cannot power its server on, instead of waiting for someone to do that.
pub const NEEDS_BMC: &str = "POOLDECK_NEEDS_BMC";

/// The variable that lists the boot IDs on which a step of a shutdown may run.
pub const CONFIRMED_BOOTS: &str = "POOLDECK_CONFIRMED_BOOTS";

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

/// Limits `step` to the current boots of `servers`, on one of which it runs.
///
/// A power failure can interrupt a shutdown. When the power returns, its remaining steps must not stop
/// the servers again. A server whose boot ID is unknown is therefore never stopped.
pub(crate) fn bind_to_boots<'a>(
    step: &mut Step,
    context: &PlanContext<'_>,
    servers: impl IntoIterator<Item = &'a ServerName>,
) {
    let boots = servers.into_iter().map(|name| {
        let boot = context.facts(name).and_then(|facts| facts.boot.as_ref());
        boot.map_or_else(|| "unknown".to_owned(), ToString::to_string)
    });
    step.env
        .insert(CONFIRMED_BOOTS.to_owned(), space_separated(boots));
}

/// Returns the control planes that respond and can run kubectl, including those that a shutdown or
/// a start leaves alone, such as the captain's host.
pub(crate) fn running_control_planes(context: &PlanContext<'_>, pool: &Pool) -> Vec<ServerName> {
    pool.with_role(Role::ControlPlane)
        .map(|(name, _)| name)
        .filter(|name| context.observed.current_facts(name).is_some())
        .filter(|name| context.fleet.must_stay_off(name).is_none())
        .cloned()
        .collect()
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
    renumber(&mut draft.steps, |id| StepId(id.0 + count));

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

/// Returns whether the server is known to be powered off: either pooldeck shut it down, or its BMC
/// last reported the power state `Off`.
pub fn is_known_off(context: &PlanContext<'_>, name: &ServerName) -> bool {
    // Both would be out of date for a server that a start has just switched on.
    let mut runs = context.fleet.open_runs.values();
    if runs.any(|run| run.powered_on.contains(name)) {
        return false;
    }

    context.fleet.powered_off.contains_key(name)
        || reported_power(context, name) == Some(PowerState::Off)
}

/// Returns the power state that the server's verified BMC last reported.
pub fn reported_power(context: &PlanContext<'_>, name: &ServerName) -> Option<PowerState> {
    let bmc = BmcStatus::of(context.fleet, context.observed, name)?;
    Some(bmc.permit(name, PowerAction::Off).ok()?.power)
}
