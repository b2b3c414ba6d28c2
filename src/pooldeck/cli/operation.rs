//! The steps common to every operation: preview, confirm, submit and follow.

use std::{collections::BTreeSet, io};

use pooldeck_client::{MAX_FACTS_AGE, MAX_REFRESH_ROUNDS, OpenStore};
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_planner::ops::{Plan, Request};
use pooldeck_state::{
    run::StepTimings,
    store::{
        command::{CommandKind, StaleFacts},
        snapshot::SnapshotReader,
    },
};
use pooldeck_status::review::PlanReview;

use super::{
    CliContext, CliError, CliExit, CliResult, confirm,
    early_preview::EarlyPreview,
    follow, pool, preview,
    session::{self, Accepted},
    style::OutputStyle,
};
use crate::json::PlanJson;

/// Previews `request` and, once it is confirmed, has the captain execute it.
pub fn run(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    mut reader: SnapshotReader,
    request: &Request,
) -> CliResult {
    let planned = current_plan(ctx, opened, &mut reader, request)?;
    let snapshot = reader.snapshot();

    // The planner's error for an unknown pool does not suggest a similar name.
    let may_create = matches!(
        request,
        Request::Create(_) | Request::Adopt(_) | Request::Restore(_)
    );
    if let (Err(error), Some(name)) = (&planned, request.pool())
        && error.kind == ErrorKind::NotFound
        && !may_create
    {
        pool::find(&snapshot.fleet, name)?;
    }
    let plan = planned?;
    check_plan_id(ctx, &plan)?;

    let timings = StepTimings::from_runs(&snapshot.runs, None);
    let review = PlanReview::new(&plan, &timings);
    let document = PlanJson::from(&plan);

    if ctx.flags.plan_only || plan.is_empty() {
        if ctx.flags.json {
            ctx.print_json(&document)?;
        } else {
            let style = OutputStyle::detect(&io::stdout());
            ctx.print_styled(&preview::lines(ctx, &plan, &review, style))?;
        }
        if plan.is_empty() {
            ctx.note("nothing to do")?;
        }
        return Ok(CliExit::Success);
    }

    if ctx.shows_preview() {
        let style = OutputStyle::detect(&io::stderr());
        ctx.note_styled(&preview::lines(ctx, &plan, &review, style))?;
    }
    let typed = confirm::plan(ctx, &plan)?;

    let plan = Box::new(plan);
    let id = match session::submit(ctx, opened, CommandKind::Confirm(plan).typed(typed))? {
        Accepted::Run(id) => id,
        Accepted::Done(message) => {
            let error = Diagnostic::new(ErrorKind::Internal, "the captain did not start a run");
            return Err(error.with_cause(message).into());
        }
    };

    if ctx.waits() {
        ctx.note(format!("run {id} started"))?;
        return follow::follow(ctx, opened, id, Some(document));
    }
    follow::detach(ctx, opened, id, Some(document), "started")
}

/// Plans `request` with fresh facts. The inner error is the planner's.
pub fn current_plan(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    reader: &mut SnapshotReader,
    request: &Request,
) -> CliResult<Result<Plan, Diagnostic>> {
    let snapshot = reader.snapshot();
    if let Some(warning) = snapshot.check_inventory(request).map_err(CliError::Usage)? {
        ctx.warn(warning)?;
    }

    let plan_now = || pooldeck_client::plan(&*opened.store, snapshot, request, ctx.now());
    if ctx.global.read_only || opened.store.remote().is_some() {
        let plan = Some(plan_now());
        return refine_plan(ctx, opened, reader, request, plan, StaleFacts::default());
    }

    // Probe first, because simulating drains is slow on a large cluster. Checking many workloads is
    // slower still.
    let stale = pooldeck_client::stale_before_preview(snapshot, request, ctx.now());
    let early = EarlyPreview::new(ctx, snapshot, &stale, |style| {
        let plan = plan_now().ok()?;
        let review = PlanReview::new(&plan, &StepTimings::from_runs(&snapshot.runs, None));
        Some(preview::plan_lines(ctx, &plan, &review, style))
    });
    EarlyPreview::show_during(early, ctx, |ctx| {
        refine_plan(ctx, opened, reader, request, None, stale)
    })
}

/// Refreshes the facts of `plan`, or `first_facts` if there is no plan yet, and plans again.
///
/// The plan determines which servers matter, and their facts determine the plan. So this alternates
/// between probing and planning, until the plan depends on no stale server that is still unprobed.
fn refine_plan(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    reader: &mut SnapshotReader,
    request: &Request,
    mut plan: Option<Result<Plan, Diagnostic>>,
    mut first_facts: StaleFacts,
) -> CliResult<Result<Plan, Diagnostic>> {
    let mut checked = StaleFacts::default();
    for _ in 0..MAX_REFRESH_ROUNDS {
        let snapshot = reader.snapshot();
        let stale = match (request.inspects(), &plan) {
            // Adoption reads the existing cluster from this server, however fresh its facts are.
            (Some(server), _) => StaleFacts {
                servers: BTreeSet::from([server.clone()]),
                ..StaleFacts::default()
            },
            (None, None) => std::mem::take(&mut first_facts),
            (None, Some(plan)) => pooldeck_client::stale_for_preview(
                snapshot,
                Some(request),
                plan.as_ref().ok(),
                MAX_FACTS_AGE,
                ctx.now(),
            ),
        };

        // Each server is probed only once, even if it is still stale afterwards.
        let mut due = stale.without(&checked);
        due.retain(|name| snapshot.fleet.servers.contains_key(name));
        if refresh(ctx, opened, due)? {
            checked.extend(stale);
            reader.refresh(&*opened.store)?;
        } else if plan.is_some() {
            // Nothing was probed, so planning again would use the same facts.
            break;
        }

        plan = Some(pooldeck_client::plan(
            &*opened.store,
            reader.snapshot(),
            request,
            ctx.now(),
        ));
    }

    Ok(plan.unwrap_or_else(|| {
        pooldeck_client::plan(&*opened.store, reader.snapshot(), request, ctx.now())
    }))
}

/// Asks the captain to observe the `stale` facts again. Returns whether it sent a request.
pub fn refresh(ctx: &mut CliContext<'_>, opened: &OpenStore, stale: StaleFacts) -> CliResult<bool> {
    if stale.is_empty() || ctx.global.read_only {
        return Ok(false);
    }

    // A preview must work on a full disk, and the captain checks again on confirmation.
    match session::submit(ctx, opened, CommandKind::Refresh(stale)) {
        // A viewer's preview uses the last report.
        Err(CliError::Failed(error)) if error.kind == ErrorKind::PermissionDenied => (),
        Err(error) => ctx.warn(format!("failed to probe the servers: {error}"))?,
        Ok(_) => (),
    }
    Ok(true)
}

/// Fails if `--plan` names a different plan than the current one.
fn check_plan_id(ctx: &CliContext<'_>, plan: &Plan) -> CliResult<()> {
    match &ctx.flags.plan {
        Some(reviewed) if !plan.id.0.starts_with(reviewed) => Err(CliError::failed(
            ErrorKind::Conflict,
            format!(
                "the plan has changed from {reviewed} to {}",
                plan.id.short()
            ),
            format!("review it with `{} --plan-only`", plan.request),
        )),
        _ => Ok(()),
    }
}
