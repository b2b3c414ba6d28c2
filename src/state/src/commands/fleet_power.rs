//! `fleet shutdown` and `fleet start`: one run for each pool and one for the spares, all started at once.
//!
//! A pool that cannot be planned does not hold up the others, because the power may be about to fail.

use std::collections::BTreeMap;

use pooldeck_model::{
    Diagnostic, ErrorKind, RunId, ServerName, ServerState, host::power::PowerGoal, server_state,
};
use pooldeck_planner::{
    ops::{self, Plan, Request, shutdown::ShutdownOptions, start::StartOptions},
    plan::{Confirmation, PlanContext, format, lint, procedures::power::LISTED_SERVERS},
};

use super::prepare::{Context, Preview, Work};

/// The word that confirms a shutdown. It does not depend on the inventory's path, so a UPS hook keeps working.
const CONFIRMATION: &str = "fleet";

pub(super) fn shut_down(
    context: &Context<'_>,
    options: ShutdownOptions,
) -> Result<(Preview, Work), Diagnostic> {
    let (fleet, observed) = (&context.snapshot.fleet, &context.snapshot.observed);
    let (mut spares, mut running) = (Vec::new(), Vec::new());
    for name in fleet
        .servers
        .keys()
        .filter(|name| fleet.pool_of(name).is_none())
    {
        match server_state(fleet, observed.servers.get(name), name, context.now) {
            ServerState::Spare if !context.site.is_on(fleet, name) => spares.push(name.clone()),
            ServerState::Disabled => (),
            _ => running.extend(observed.current_facts(name).map(|_| name)),
        }
    }
    // The command waits for these too. Otherwise a UPS hook would stop the captain in the middle of one.
    let open = fleet
        .power_runs
        .iter()
        .filter(|(_, (_, goal))| *goal != PowerGoal::On);
    let open: BTreeMap<_, _> = open.map(|(pool, (run, _))| (pool, *run)).collect();
    let pools = fleet
        .pools
        .keys()
        .filter(|pool| !open.contains_key(pool))
        .cloned();
    let pools = pools.map(|pool| ops::Shutdown { pool, options }.into());
    let spares = (!spares.is_empty()).then(|| {
        ops::ShutdownSpares {
            servers: spares,
            standby: false,
            deadline: options.deadline,
        }
        .into()
    });
    let (mut preview, work) = plan_all(
        context,
        pools.chain(spares),
        open.values().copied().collect(),
        "every pool and spare is already off",
    )?;
    if !running.is_empty() {
        let names = format::list(running, LISTED_SERVERS);
        preview.warnings.push(format!(
            "these servers keep running, because they are not spare or they run the captain: {names}"
        ));
    }
    if preview.confirm.is_some() {
        preview.require_name(&CONFIRMATION, "every workload of every pool stops");
    }
    Ok((preview, work))
}

pub(super) fn start(
    context: &Context<'_>,
    options: StartOptions,
) -> Result<(Preview, Work), Diagnostic> {
    let (fleet, observed) = (&context.snapshot.fleet, &context.snapshot.observed);
    let planning = PlanContext {
        fleet,
        observed,
        now: context.now,
        site: context.site,
        simulates_drains: true,
    };
    // Skip a server without a BMC that was already offline: the run would wait an hour for it.
    let is_wanted = |name: &&ServerName| {
        let has_bmc = fleet.servers[*name].bmc.is_some();
        ops::StartSpares::is_startable(&planning, name)
            && !fleet.is_in_standby(name)
            && (has_bmc || fleet.powered_off.contains_key(*name))
    };
    let (servers, mut omitted): (Vec<_>, Vec<_>) = fleet.servers.keys().partition(is_wanted);
    let servers: Vec<_> = servers.into_iter().cloned().collect();
    omitted.retain(|name| {
        let status = observed.servers.get(*name);
        let error = status.and_then(|status| status.error.as_ref());
        let state = server_state(fleet, status, name, context.now);
        matches!(state, ServerState::Unknown(_))
            && error.is_some_and(|error| error.kind.is_offline())
    });
    let pools = fleet.pools.keys().cloned();
    let pools = pools.map(|pool| ops::Start { pool, options }.into());
    let spares = (!servers.is_empty()).then(|| ops::StartSpares { servers, options }.into());
    let (mut preview, work) = plan_all(
        context,
        pools.chain(spares),
        Vec::new(),
        "the fleet has no pool, and no spare is off",
    )?;
    if !omitted.is_empty() {
        let names = format::list(omitted, LISTED_SERVERS);
        preview.warnings.push(format!(
            "these unreachable servers are not started, because they have no BMC or were not spare: {names}"
        ));
    }
    Ok((preview, work))
}

/// Plans each request. `open` has the runs that already do a part of the work. `idle` is the message if there is nothing to do.
///
/// # Errors
/// The first failure, if no run can start.
fn plan_all(
    context: &Context<'_>,
    requests: impl Iterator<Item = Request>,
    open: Vec<RunId>,
    idle: &str,
) -> Result<(Preview, Work), Diagnostic> {
    let (mut preview, mut plans, mut failures) = (Preview::default(), Vec::new(), Vec::new());
    for request in requests {
        let subject = request
            .pool()
            .map_or_else(|| "spares".to_owned(), ToString::to_string);
        match plan(context, &request) {
            Ok(plan) if plan.is_empty() => (),
            Ok(plan) => {
                let summary = &plan.summary;
                preview.details.push(summary.title.clone());
                // The confirmation says that the pool itself stops.
                let warnings = summary
                    .warnings
                    .iter()
                    .filter(|warning| warning.subject != subject);
                let risks = warnings
                    .map(|warning| &warning.message)
                    .chain(&summary.cautions);
                preview
                    .warnings
                    .extend(risks.map(|text| format!("{subject}: {text}")));
                plans.push(plan);
            }
            Err(error) => {
                let error = error.context(format!("cannot plan the run for {subject}"));
                preview.warnings.push(error.summary());
                failures.push(error);
            }
        }
    }
    preview.details.extend(
        open.iter()
            .map(|run| format!("run {run} is already open, and keeps its own options")),
    );
    if plans.is_empty() && open.is_empty() {
        if let Some(error) = failures.into_iter().next() {
            return Err(error);
        }
        preview.explain(idle);
        return Ok((
            preview,
            Work::Write(crate::store::Commit::default(), idle.to_owned()),
        ));
    }
    preview.confirm = Some(Confirmation::Yes);
    Ok((
        preview,
        Work::Runs {
            plans,
            open,
            failures,
        },
    ))
}

fn plan(context: &Context<'_>, request: &Request) -> Result<Plan, Diagnostic> {
    let (fleet, observed) = (&context.snapshot.fleet, &context.snapshot.observed);
    let plan = ops::plan(fleet, observed, request, context.now, context.site)?;
    match &lint::lint(&plan)[..] {
        [] => Ok(plan),
        violations => Err(Diagnostic::new(
            ErrorKind::Internal,
            "internal error: the plan is invalid",
        )
        .with_cause(violations.join("; "))),
    }
}
