//! `pooldeck apply`: previews every change that a pools file needs, then makes them one at a time.
//!
//! The preview plans each run on a projection of the fleet in which the earlier runs have succeeded.
//! The real outcome can differ, so each run is planned again just before it starts, and compared
//! with the plan that the operator confirmed.
//!
//! The sequence is not stored. If the command is interrupted, the open run continues, and repeating
//! the command makes the remaining changes.

use std::{
    collections::BTreeMap,
    io,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use pooldeck_client::{
    MAX_FACTS_AGE, MAX_REFRESH_ROUNDS, OpenStore, POLL_INTERVAL,
    declarative::{self, Change, Effect, PoolDiff, PoolFile, Projection},
    stale_for_preview,
};
use pooldeck_commands::Authorizer;
use pooldeck_model::{Diagnostic, ErrorKind, PoolName, RunId, shell, text::plural::count};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Confirmation, compare},
};
use pooldeck_state::{
    run::{Run, StepTimings},
    store::{
        command::{CommandKind, StaleFacts, Submission},
        heartbeat::CaptainStatus,
        snapshot::{Snapshot, SnapshotReader},
    },
};
use pooldeck_status::review::PlanReview;

use super::{
    CliContext, CliError, CliExit, CliResult, confirm,
    diff::{self, FileArgs},
    flags, follow, operation, preview,
    session::{self, Accepted},
    style::{OutputStyle, StyledLine},
};
use crate::json::{AppliedChangeJson, ApplyJson, DiffJson};

/// How long the captain's cluster watch may lag behind a finished run. It has to reconnect after a
/// change of the control planes.
const OBSERVATION_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[command(flatten)]
    source: FileArgs,
    /// Confirm destructive changes to this pool (repeatable)
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    confirm: Vec<String>,
    /// Accept the harm to workloads or data that the plan with this ID shows (repeatable)
    #[arg(long, value_name = "ID", value_delimiter = ',', value_parser = flags::plan_id)]
    plan: Vec<String>,
}

/// An intended change and its progress.
struct PlannedChange {
    pool: PoolName,
    change: Change,
    /// `None` if the change needs no run.
    plan: Option<Plan>,
    /// Warnings about the automatic actions that the change enables.
    risks: Vec<String>,
    run: Option<RunId>,
    done: bool,
}

impl PlannedChange {
    /// Returns why the pool name must be typed, if it must.
    fn typed_reason(&self) -> Option<String> {
        if let Some(plan) = &self.plan
            && let Confirmation::TypeName { reason, .. } = &plan.summary.confirm
        {
            return Some(reason.clone());
        }

        match &self.change.effect {
            Effect::Update(update) => update.risk(),
            Effect::Run(_) => None,
        }
    }

    fn to_json(&self, runs: &BTreeMap<RunId, Run>) -> AppliedChangeJson {
        AppliedChangeJson {
            pool: self.pool.to_string(),
            change: (&self.change).into(),
            plan: self.plan.as_ref().map(Into::into),
            run: self.run.and_then(|id| runs.get(&id)).map(Into::into),
            done: self.done,
        }
    }
}

/// Runs `pooldeck apply`. Stops at the first change that does not succeed. Except with
/// `--plan-only`, it succeeds only if every pool is in sync at the end.
pub fn apply(ctx: &mut CliContext<'_>, args: &ApplyArgs) -> CliResult {
    if !ctx.flags.plan_only {
        ctx.require_writable()?;
    }

    let (file, opened) = args.source.load(ctx)?;

    for name in &args.confirm {
        if !file.pools.contains_key(name.as_str()) {
            let message = format!("confirmation \"{name}\" does not match; nothing was changed");
            return Err(CliError::usage(message, "name a pool of the file"));
        }
    }

    // The global flag holds only the first `--confirm` name; `args` has all of them.
    ctx.flags.confirm = None;
    let apply = Apply {
        file,
        opened,
        confirmed: &args.confirm,
    };

    let (mut diffs, mut changes) = apply.preview(ctx)?;

    let mut exit = CliExit::Success;
    let mut error = None;
    if !ctx.flags.plan_only && !changes.is_empty() {
        if !apply.prompts(ctx) {
            require_plan_ids(&changes, &args.plan)?;
        }
        apply.confirm(ctx, &changes)?;

        let interrupted = follow::interrupt_flag()?;
        for change in &mut changes {
            exit = match apply.execute(ctx, change, &interrupted) {
                // Do not return yet: the operator needs to see which changes remain.
                Err(CliError::Failed(failure)) => {
                    ctx.note_error(&failure)?;
                    error = Some(failure);
                    CliExit::Failure
                }
                result => result?,
            };
            change.done = exit == CliExit::Success;
            if !change.done {
                break;
            }
        }

        diffs = declarative::diff(&apply.file, &apply.opened.status()?);
        if !ctx.flags.json {
            ctx.print_styled(&diff::lines(&diffs))?;
        }
    }

    if exit != CliExit::Success {
        let done = changes.iter().filter(|change| change.done).count();
        ctx.hint(format!(
            "stopped after {done} of {}; repeat the command to make the rest",
            count(changes.len(), "change")
        ))?;
    } else if !ctx.flags.plan_only {
        exit = diff::exit(&diffs);
        if changes.is_empty() && exit == CliExit::Success {
            ctx.note("nothing to do")?;
        }
    }

    if ctx.flags.json {
        let runs = apply.opened.snapshot()?.runs;
        ctx.print_json(&ApplyJson {
            changes: changes.iter().map(|change| change.to_json(&runs)).collect(),
            error,
            result: DiffJson::new(&diffs),
        })?;
    }
    Ok(exit)
}

/// Fails unless `accepted` has the ID of each plan with [side effects](Plan::side_effects).
fn require_plan_ids(changes: &[PlannedChange], accepted: &[String]) -> CliResult<()> {
    let mut ids = Vec::new();
    let mut unaccepted = Vec::new();
    for PlannedChange { pool, plan, .. } in changes {
        let Some(plan) = plan else { continue };
        let side_effects = plan.side_effects();
        if side_effects.is_empty() {
            continue;
        }

        ids.push(plan.id.short());
        if !accepted.iter().any(|prefix| plan.id.0.starts_with(prefix)) {
            unaccepted.extend(side_effects.iter().map(|text| format!("{pool}: {text}")));
        }
    }

    if unaccepted.is_empty() {
        return Ok(());
    }
    let hint = format!(
        "to accept that, repeat the command with `--plan {}`",
        ids.join(",")
    );
    Err(confirm::plan_id_required(&unaccepted)
        .with_hint(hint)
        .into())
}

/// The inputs that all stages of `pooldeck apply` share.
struct Apply<'a> {
    file: PoolFile,
    opened: OpenStore,
    /// The names given with `--confirm`.
    confirmed: &'a [String],
}

impl Apply<'_> {
    /// Plans and prints all changes. Fails if any of them is impossible.
    fn preview(&self, ctx: &mut CliContext<'_>) -> CliResult<(Vec<PoolDiff>, Vec<PlannedChange>)> {
        let mut status = diff::current_status(ctx, &self.opened)?;
        if let Some(error) = status.snapshot.inventory.blocking_error() {
            return Err(CliError::Usage(error));
        }

        let mut diffs = declarative::diff(&self.file, &status);
        let mut changes = self.plan_all(ctx, &status.snapshot, &diffs);

        // Fresh facts can change a plan or resolve a planning error, so the error is returned only
        // after the probe.
        let mut refreshed = StaleFacts::default();
        for _ in 0..MAX_REFRESH_ROUNDS {
            let stale = stale_facts(ctx, &status.snapshot, changes.as_deref().ok());
            if !operation::refresh(ctx, &self.opened, stale.without(&refreshed))? {
                break;
            }
            refreshed.extend(stale);

            status = self.opened.status()?;
            diffs = declarative::diff(&self.file, &status);
            changes = self.plan_all(ctx, &status.snapshot, &diffs);
        }
        let changes = changes?;

        print_preview(ctx, &status.snapshot, &diffs, &changes)?;
        Ok((diffs, changes))
    }

    /// Plans the changes of all pools in order, each as if the earlier runs had succeeded.
    fn plan_all(
        &self,
        ctx: &CliContext<'_>,
        snapshot: &Snapshot,
        diffs: &[PoolDiff],
    ) -> CliResult<Vec<PlannedChange>> {
        let site = snapshot.captain.as_ref().map(CaptainStatus::site);
        let mut projection = Projection {
            fleet: snapshot.fleet.clone(),
            observed: snapshot.observed.clone(),
            site: site.unwrap_or_default(),
        };

        let mut changes: Vec<PlannedChange> = Vec::new();
        for diff in diffs {
            if let Some(error) = diff.errors.first() {
                return Err(error.clone().into());
            }

            for change in &diff.changes {
                self.authorize(snapshot, &diff.pool, change)?;

                let plan = match &change.effect {
                    Effect::Run(request) => {
                        let is_first_run = changes.iter().all(|earlier| earlier.plan.is_none());
                        let plan =
                            self.plan_run(ctx, snapshot, &mut projection, request, is_first_run);
                        Some(self.require_steps(&diff.pool, change, plan)?)
                    }
                    Effect::Update(_) => None,
                };
                let risks = match (&change.effect, projection.fleet.pools.get(&diff.pool)) {
                    (Effect::Update(update), Some(pool)) => update.warnings(pool),
                    _ => Vec::new(),
                };

                changes.push(PlannedChange {
                    risks,
                    pool: diff.pool.clone(),
                    change: change.clone(),
                    plan,
                    run: None,
                    done: false,
                });
            }
        }
        Ok(changes)
    }

    /// Plans one run, adds its result to `projection`, and checks the networks of this client's token.
    fn plan_run(
        &self,
        ctx: &CliContext<'_>,
        snapshot: &Snapshot,
        projection: &mut Projection,
        request: &Request,
        is_first_run: bool,
    ) -> Result<Plan, Diagnostic> {
        // That check needs the fleet as it is before this run.
        let rights = self
            .opened
            .rights(snapshot)
            .map(|token| (token, projection.fleet.clone()));

        let plan = match self.opened.store.remote() {
            // With `--api`, only the captain sees all pools. It does not know the effect of
            // earlier runs, however, so it can plan only the first one.
            Some(remote) if is_first_run => {
                let plan = remote.plan(request)?;
                projection.assume_success(&plan, ctx.now());
                plan
            }
            _ => projection.plan(request, ctx.now())?,
        };

        if let Some((token, fleet_before)) = rights {
            plan.pools()
                .try_for_each(|pool| token.check_addresses(&fleet_before, pool))?;
        }
        Ok(plan)
    }

    /// Fails if the captain would refuse the change for this client's token, so that the changes
    /// before it are not made either.
    fn authorize(&self, snapshot: &Snapshot, pool: &PoolName, change: &Change) -> CliResult<()> {
        let Some(token) = self.opened.rights(snapshot) else {
            return Ok(());
        };

        let authorizer = Authorizer { token, snapshot };
        let verdict = match &change.effect {
            Effect::Run(request) => authorizer.request(request),
            Effect::Update(update) => authorizer.command(&CommandKind::SetPool(update.clone())),
        };
        Ok(verdict.map_err(|error| self.locate(pool, change, error))?)
    }

    /// Prefixes `error` with the position in the file of the change's first field.
    fn locate(&self, pool: &PoolName, change: &Change, error: Diagnostic) -> Diagnostic {
        let field = change
            .differences
            .first()
            .map_or("", |difference| &difference.field);
        self.file.pools[pool].locate(field, error.context(pool))
    }

    /// Rejects an empty plan, and gives a planning error the position of the field that caused it.
    fn require_steps(
        &self,
        pool: &PoolName,
        change: &Change,
        plan: Result<Plan, Diagnostic>,
    ) -> Result<Plan, Diagnostic> {
        let error = match plan {
            Ok(plan) if !plan.is_empty() => return Ok(plan),
            Ok(plan) => plan.summary.cannot_shrink.unwrap_or_else(|| {
                Diagnostic::new(ErrorKind::FailedPrecondition, "no run can make this change")
                    .with_cause(plan.summary.title)
                    .with_hint(format!("see {}", shell!("pooldeck pool show {}", pool)))
            }),
            Err(error) => error,
        };
        Err(self.locate(pool, change, error))
    }

    /// Asks for the name of each pool with a destructive change, and once for all other changes.
    fn confirm(&self, ctx: &mut CliContext<'_>, changes: &[PlannedChange]) -> CliResult<()> {
        let is_confirmed =
            |pool: &PoolName| self.confirmed.iter().any(|name| name == pool.as_str());
        let mut reasons: BTreeMap<&PoolName, Vec<String>> = BTreeMap::new();
        for change in changes.iter().filter(|change| !is_confirmed(&change.pool)) {
            if let Some(reason) = change.typed_reason() {
                reasons.entry(&change.pool).or_default().push(reason);
            }
        }

        let explain = |pool: &PoolName| format!("{pool}: {}", reasons[pool].join("; "));
        if !ctx.interactive && !reasons.is_empty() {
            let causes: Vec<_> = reasons.keys().map(|pool| explain(pool)).collect();
            let names: Vec<_> = reasons.keys().map(|pool| pool.as_str()).collect();
            let hint = format!(
                "add `--confirm {}`; `--yes` is not sufficient",
                names.join(",")
            );
            let error = confirm::required().with_cause(causes.join("\n"));
            return Err(error.with_hint(hint).into());
        }

        for pool in reasons.keys() {
            confirm::name(ctx, pool.as_str(), &explain(pool))?;
        }

        // A pool's name also confirms its other changes.
        let all_named = changes
            .iter()
            .all(|change| is_confirmed(&change.pool) || reasons.contains_key(&change.pool));
        if all_named {
            return Ok(());
        }
        confirm::yes(ctx, &format!("apply {}", count(changes.len(), "change")))
    }

    /// Returns whether an operator confirms the changes at a prompt, and no flag does.
    const fn prompts(&self, ctx: &CliContext<'_>) -> bool {
        ctx.interactive && !ctx.flags.yes && self.confirmed.is_empty()
    }

    /// Makes one change, starting from the current state.
    fn execute(
        &self,
        ctx: &mut CliContext<'_>,
        planned: &mut PlannedChange,
        interrupted: &AtomicBool,
    ) -> CliResult {
        let mut reader = session::current_state(ctx, &self.opened)?;
        let Some(change) = self.pending(reader.snapshot(), planned)? else {
            return Ok(CliExit::Success);
        };
        planned.change = change;

        let pool = planned.pool.clone();
        let command = match planned.change.effect.clone() {
            Effect::Run(request) => self.replan(ctx, &mut reader, planned, &request)?,
            Effect::Update(update) => {
                // A risky update must carry the pool name. The operator is not asked again.
                let typed = update.risk().map(|_| pool.to_string());
                CommandKind::SetPool(update).typed(typed)
            }
        };

        // Planning can wait for probes, so check for Ctrl-C just before submitting.
        if interrupted.load(Ordering::Relaxed) {
            return Ok(CliExit::Cancelled);
        }
        let id = match session::submit(ctx, &self.opened, command)? {
            Accepted::Run(id) => id,
            Accepted::Done(message) => {
                ctx.note(message)?;
                return Ok(CliExit::Success);
            }
        };

        planned.run = Some(id);
        let title = planned.plan.as_ref().map_or("", |plan| &plan.summary.title);
        ctx.note(format!("run {id} started: {title}"))?;

        let exit = self.follow_run(ctx, id)?;
        if exit == CliExit::Success {
            // The next plan and the final comparison depend on what the captain observes.
            self.await_result(&mut reader, planned, interrupted)?;
        }
        Ok(exit)
    }

    /// Follows a run without printing it as JSON, because the command prints one document at its end.
    fn follow_run(&self, ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
        if !ctx.flags.json {
            return follow::follow(ctx, &self.opened, id, None);
        }

        let mut sink = io::sink();
        let quiet = &mut CliContext {
            global: ctx.global.clone(),
            flags: ctx.flags.clone(),
            stdout: &mut sink,
            stderr: &mut *ctx.stderr,
            stdin: &mut *ctx.stdin,
            interactive: false,
        };
        follow::follow(quiet, &self.opened, id, None)
    }

    /// Returns the current form of a planned change, or `None` if the pool no longer needs it.
    fn pending(&self, snapshot: &Snapshot, planned: &PlannedChange) -> CliResult<Option<Change>> {
        let spec = &self.file.pools[&planned.pool];
        let diff = spec.compare(&planned.pool, &snapshot.fleet, &snapshot.observed);
        if let Some(error) = diff.errors.into_iter().next() {
            return Err(error.into());
        }

        let mut changes = diff.changes.into_iter();
        Ok(changes.find(|change| change.kind == planned.change.kind))
    }

    /// Plans a run again, and asks again or stops if the result is worse than the confirmed preview.
    fn replan(
        &self,
        ctx: &mut CliContext<'_>,
        reader: &mut SnapshotReader,
        planned: &mut PlannedChange,
        request: &Request,
    ) -> CliResult<Submission> {
        let plan = operation::current_plan(ctx, &self.opened, reader, request)?;
        let plan = self.require_steps(&planned.pool, &planned.change, plan)?;

        let previewed = planned.plan.replace(plan.clone());
        let regressions = previewed.map_or_else(Vec::new, |previewed| {
            // The earlier runs of this command have changed the generations.
            let previewed = Plan {
                generations: plan.generations.clone(),
                ..previewed
            };
            compare::regressions(&previewed, &plan)
        });

        if !regressions.is_empty() {
            let changed = regressions.join("; ");
            let message = format!("changed since the preview: {changed}");
            // A flag confirms only the plan that was shown.
            if !self.prompts(ctx) {
                let hint = "the earlier changes are applied; review the rest with `pooldeck diff`, and apply it again";
                return Err(CliError::failed(ErrorKind::Conflict, message, hint));
            }

            ctx.warn(message)?;
            let style = OutputStyle::detect(&io::stderr());
            ctx.note_styled(&plan_lines(ctx, reader.snapshot(), &plan, style))?;
            self.confirm(ctx, std::slice::from_ref(planned))?;
        }

        let typed = planned.typed_reason().map(|_| planned.pool.to_string());
        Ok(CommandKind::Confirm(Box::new(plan)).typed(typed))
    }

    /// Waits until the captain has observed the result of a run. After a timeout, the next plan or
    /// the final comparison reports what is missing.
    fn await_result(
        &self,
        reader: &mut SnapshotReader,
        planned: &PlannedChange,
        interrupted: &AtomicBool,
    ) -> CliResult<()> {
        let started = Instant::now();
        while started.elapsed() < OBSERVATION_TIMEOUT && !interrupted.load(Ordering::Relaxed) {
            reader.refresh(&*self.opened.store)?;
            let snapshot = reader.snapshot();
            if are_nodes_observed(snapshot, planned) && self.pending(snapshot, planned)?.is_none() {
                break;
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Returns whether the pool's cluster is reachable and has a working node for each joined server.
fn are_nodes_observed(snapshot: &Snapshot, planned: &PlannedChange) -> bool {
    let Some(cluster) = snapshot.observed.reachable_cluster(&planned.pool) else {
        return false;
    };

    let mut joined = planned.plan.iter().flat_map(|plan| &plan.policy.joining);
    joined.all(|name| {
        let node = cluster.nodes.get(name.as_str());
        node.is_some_and(|node| node.ready || node.lacks_cni)
    })
}

/// Returns the facts to refresh before the preview. `changes` is `None` if planning failed.
fn stale_facts(
    ctx: &CliContext<'_>,
    snapshot: &Snapshot,
    changes: Option<&[PlannedChange]>,
) -> StaleFacts {
    let Some(changes) = changes else {
        return stale_for_preview(snapshot, None, None, MAX_FACTS_AGE, ctx.now());
    };

    let mut stale = StaleFacts::default();
    for plan in changes.iter().filter_map(|change| change.plan.as_ref()) {
        let request = Some(&plan.request);
        stale.extend(stale_for_preview(
            snapshot,
            request,
            Some(plan),
            MAX_FACTS_AGE,
            ctx.now(),
        ));
    }
    stale
}

/// Prints the differences, the plan of each run and the warnings.
fn print_preview(
    ctx: &mut CliContext<'_>,
    snapshot: &Snapshot,
    diffs: &[PoolDiff],
    changes: &[PlannedChange],
) -> CliResult<()> {
    // If nothing will be changed, the preview is the command's result and belongs on stdout.
    let is_result = ctx.flags.plan_only || changes.is_empty();
    let style = if is_result {
        OutputStyle::detect(&io::stdout())
    } else {
        OutputStyle::detect(&io::stderr())
    };

    let mut lines = diff::lines(diffs);
    for plan in changes.iter().filter_map(|change| change.plan.as_ref()) {
        lines.extend(plan_lines(ctx, snapshot, plan, style));
    }

    if is_result && !ctx.flags.json {
        ctx.print_styled(&lines)?;
    } else if !is_result && ctx.shows_preview() {
        ctx.note_styled(&lines)?;
    }

    for PlannedChange { pool, risks, .. } in changes {
        for risk in risks {
            ctx.warn(format!("{pool}: {risk}"))?;
        }
    }
    Ok(())
}

/// Renders a plan's preview, preceded by an empty line.
fn plan_lines(
    ctx: &CliContext<'_>,
    snapshot: &Snapshot,
    plan: &Plan,
    style: OutputStyle,
) -> Vec<StyledLine> {
    let review = PlanReview::new(plan, &StepTimings::from_runs(&snapshot.runs, None));
    let mut lines = vec![Vec::new()];
    lines.extend(preview::plan_lines(ctx, plan, &review, style));
    lines
}
