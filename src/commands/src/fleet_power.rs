//! `fleet shutdown` and `fleet start`: one run for each pool and one for the spares, all started at once.
//!
//! A pool that cannot be planned does not hold up the others, because the power may be about to fail.

use std::collections::BTreeMap;

use pooldeck_model::{
    Diagnostic, ErrorKind, Fleet, PoolName, RunId, ServerName, ServerState,
    fleet::open_run::{NewRun, OpenRun},
    host::power::PowerState,
    server_state, shell,
};
use pooldeck_planner::{
    ops::{self, Plan, Request, shutdown::ShutdownOptions, start::StartOptions},
    plan::{
        Confirmation, PlanContext, format, lint,
        procedures::power::{self, LISTED_SERVERS},
    },
};
use pooldeck_state::{rules::hold::USES_LAST_INVENTORY, store::Commit};

use super::prepare::{Context, Preview, Work};

/// The word that confirms a shutdown. It does not depend on the inventory's path, so a UPS hook keeps working.
const CONFIRMATION: &str = "fleet";

/// Prepares the shutdown of every pool, and of every spare that does not run the captain.
pub(super) fn shut_down(
    context: &Context<'_>,
    options: ShutdownOptions,
) -> Result<(Preview, Work), Diagnostic> {
    let fleet = &context.snapshot.fleet;
    let planning = plan_context(context);
    let FreeServers {
        spares,
        running,
        unreachable,
    } = FreeServers::classify(&planning);

    // The command also waits for shutdowns that are already open. Otherwise a UPS hook would stop
    // the captain in the middle of one.
    let open = awaited_shutdowns(fleet, options.kind());

    let mut requests: Vec<Request> = fleet
        .pools
        .keys()
        .filter(|pool| !is_covered(&open, pool))
        .cloned()
        .map(|pool| ops::Shutdown { pool, options }.into())
        .collect();
    if !spares.is_empty() {
        requests.push(Request::from(ops::ShutdownSpares {
            servers: spares,
            standby: false,
            deadline: options.deadline,
        }));
    }

    // Without a BMC, a server that does not respond may have been off for months. That is no failure.
    let (powered_on, unknown): (Vec<_>, Vec<_>) = unreachable
        .into_iter()
        .partition(|name| power::reported_power(&planning, name) == Some(PowerState::On));
    let (mut preview, work) = plan_all(
        context,
        requests,
        open.into_keys().collect(),
        cannot_shut_down(&powered_on),
        "every pool and spare is already off",
    )?;

    if !running.is_empty() {
        let names = format::list(running, LISTED_SERVERS);
        preview.warnings.push(format!(
            "these servers keep running, because they are not spare or they run the captain: {names}"
        ));
    }

    if !unknown.is_empty() {
        let names = format::list(unknown, LISTED_SERVERS);
        preview.warnings.push(format!(
            "these servers may keep running, because they are unreachable: {names}"
        ));
    }

    // There is nothing to confirm if everything is already off.
    if preview.confirm.is_some() {
        preview.require_name(&CONFIRMATION, "every workload of every pool stops");
    }
    Ok((preview, work))
}

/// The servers outside pools, by what a shutdown does to them.
#[derive(Default)]
struct FreeServers<'a> {
    /// The shutdown powers these off.
    spares: Vec<ServerName>,
    /// These respond, but must keep running.
    running: Vec<&'a ServerName>,
    /// These do not respond, and may be on.
    unreachable: Vec<&'a ServerName>,
}

impl<'a> FreeServers<'a> {
    fn classify(context: &PlanContext<'a>) -> Self {
        let PlanContext {
            fleet, observed, ..
        } = *context;

        let mut servers = Self::default();
        for name in fleet.servers.keys() {
            if fleet.pool_of(name).is_some() {
                continue;
            }

            match server_state(fleet, observed.servers.get(name), name, context.now) {
                // The captain must outlive the shutdown that it executes.
                ServerState::Spare if !context.site.is_on(fleet, name) => {
                    servers.spares.push(name.clone());
                }
                // pooldeck is not responsible for a disabled server, so it is not mentioned.
                ServerState::Disabled => (),
                // An earlier shutdown is already powering it off.
                ServerState::Busy(run) if is_shutdown(fleet, run) => (),
                // Any other server may have workloads or data that pooldeck does not know.
                _ if observed.current_facts(name).is_some() => servers.running.push(name),
                _ if power::is_known_off(context, name) => (),
                _ => servers.unreachable.push(name),
            }
        }
        servers
    }
}

/// Prepares the start of every pool, and of the spares that are off but not in standby.
pub(super) fn start(
    context: &Context<'_>,
    options: StartOptions,
) -> Result<(Preview, Work), Diagnostic> {
    let fleet = &context.snapshot.fleet;
    let observed = &context.snapshot.observed;
    let planning = plan_context(context);

    let mut servers = Vec::new();
    let mut omitted = Vec::new();
    for (name, server) in &fleet.servers {
        // Skip a server without a BMC that was already offline: the run would wait an hour for it.
        if ops::StartSpares::is_startable(&planning, name)
            && !fleet.is_in_standby(name)
            && (server.bmc.is_some() || fleet.powered_off.contains_key(name))
        {
            servers.push(name.clone());
            continue;
        }

        let status = observed.servers.get(name);
        let error = status.and_then(|status| status.error.as_ref());
        let state = server_state(fleet, status, name, context.now);
        if matches!(state, ServerState::Unknown(_))
            && error.is_some_and(|error| error.kind.is_offline())
        {
            omitted.push(name);
        }
    }

    let mut requests: Vec<Request> = fleet
        .pools
        .keys()
        .cloned()
        .map(|pool| ops::Start { pool, options }.into())
        .collect();
    if !servers.is_empty() {
        requests.push(ops::StartSpares { servers, options }.into());
    }
    let (mut preview, work) = plan_all(
        context,
        requests,
        Vec::new(),
        None,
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

fn plan_context<'a>(context: &Context<'a>) -> PlanContext<'a> {
    PlanContext {
        fleet: &context.snapshot.fleet,
        observed: &context.snapshot.observed,
        now: context.now,
        site: context.site,
        simulates_drains: true,
    }
}

/// Returns the error for servers that are on, but that a shutdown cannot reach.
fn cannot_shut_down(servers: &[&ServerName]) -> Option<Diagnostic> {
    let first = servers.first()?;
    let names = format::list(servers, LISTED_SERVERS);
    let message =
        format!("these servers are powered on but unreachable, so they keep running: {names}");
    let hint = format!(
        "to cut the power, run {}",
        shell!("pooldeck server power {} off", first)
    );
    Some(Diagnostic::new(ErrorKind::Unavailable, message).with_hint(hint))
}

fn is_shutdown(fleet: &Fleet, id: RunId) -> bool {
    let run = fleet.open_runs.get(&id);
    run.is_some_and(|run| run.kind.is_shutdown())
}

/// Returns the open shutdowns that continue beside `new`, another shutdown.
fn awaited_shutdowns(fleet: &Fleet, new: NewRun) -> BTreeMap<RunId, &OpenRun> {
    let mut runs = BTreeMap::new();
    for (id, run) in &fleet.open_runs {
        // A new shutdown takes only spares that are free, so it supersedes no shutdown of spares.
        let keeps_spares = run.pools.is_empty() && !run.is_idle;
        if run.kind.is_shutdown() && (run.passage(new).is_none() || keeps_spares) {
            runs.insert(*id, run);
        }
    }
    runs
}

fn is_covered(open: &BTreeMap<RunId, &OpenRun>, pool: &PoolName) -> bool {
    open.values().any(|run| run.pools.contains(pool))
}

/// Plans one run for each request, and combines their previews.
///
/// - `open`: runs in progress that the command also waits for.
/// - `left_out`: an error for servers that cannot be included. It makes the command fail, but the
///   other runs still start.
/// - `idle`: the message to print if there is nothing to do.
///
/// # Errors
/// The first failure, if no run can start.
fn plan_all(
    context: &Context<'_>,
    requests: Vec<Request>,
    open: Vec<RunId>,
    left_out: Option<Diagnostic>,
    idle: &str,
) -> Result<(Preview, Work), Diagnostic> {
    let mut preview = Preview::default();
    let inventory = &context.snapshot.inventory;
    if let Some(error) = inventory.blocking_error() {
        // Without an earlier inventory, the fleet would seem to be empty and so already off.
        if inventory.loaded_at.is_none() {
            return Err(error);
        }
        preview.warnings.push(USES_LAST_INVENTORY.to_owned());
    }

    let mut plans = Vec::new();
    let mut failures = Vec::new();
    for request in requests {
        let subject = request
            .pool()
            .map_or_else(|| "spares".to_owned(), ToString::to_string);
        match plan(context, &request) {
            Ok(plan) if plan.is_empty() => (),
            Ok(plan) => {
                describe_plan(&plan, &subject, &mut preview);
                plans.push(plan);
            }
            Err(error) => {
                let error = error.context(format!("cannot plan the run for {subject}"));
                preview.warnings.push(error.summary());
                failures.push(error);
            }
        }
    }
    if let Some(error) = left_out {
        preview.warnings.push(error.summary());
        failures.push(error);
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
        // An empty commit only reports the message.
        return Ok((preview, Work::Write(Commit::default(), idle.to_owned())));
    }

    preview.confirm = Some(Confirmation::Yes);
    let work = Work::Runs {
        plans,
        open,
        failures,
    };
    Ok((preview, work))
}

/// Adds the title and the risks of the plan for `subject`, a pool or the spares, to the preview.
fn describe_plan(plan: &Plan, subject: &str, preview: &mut Preview) {
    let summary = &plan.summary;
    preview.details.push(summary.title.clone());

    // The confirmation already says that the pool itself stops.
    let warnings = summary
        .warnings
        .iter()
        .filter(|warning| warning.subject != subject)
        .map(|warning| &warning.message);
    for risk in warnings.chain(&summary.cautions) {
        preview.warnings.push(format!("{subject}: {risk}"));
    }
}

/// Plans one request and lints the result.
fn plan(context: &Context<'_>, request: &Request) -> Result<Plan, Diagnostic> {
    let fleet = &context.snapshot.fleet;
    let observed = &context.snapshot.observed;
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
