//! `pooldeck apply`: previews every change that a pools file needs, then makes them one at a time.
//!
//! The sequence is not stored. If the command is interrupted, the open run continues, and repeating
//! the command makes the remaining changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use pooldeck_client::{
    MAX_FACTS_AGE, OpenStore, POLL_INTERVAL,
    declarative::{self, Change, Effect, PoolDiff, PoolFile, Projection},
    stale_for_preview,
};
use pooldeck_model::{Diagnostic, ErrorKind, PoolName, RunId, text::plural::count};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Confirmation, compare},
};
use pooldeck_state::{
    commands::Authorizer,
    run::StepTimings,
    status::review::PlanReview,
    store::{
        command::{CommandKind, Submission},
        heartbeat::CaptainStatus,
        snapshot::{Snapshot, SnapshotReader},
    },
};

use super::{
    CliContext, CliError, CliExit, CliResult, confirm,
    diff::{self, FileArgs},
    follow, operation, preview,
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
        match self.plan.as_ref().map(|it| &it.summary.confirm) {
            Some(Confirmation::TypeName { reason, .. }) => Some(reason.clone()),
            _ => match &self.change.effect {
                Effect::Update(update) => update.risk(),
                Effect::Run(_) => None,
            },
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
    let is_listed = |name: &&String| file.pools.contains_key(name.as_str());
    if let Some(name) = args.confirm.iter().find(|it| !is_listed(it)) {
        let message = format!("confirmation \"{name}\" does not match; nothing was changed");
        return Err(CliError::usage(message, "name a pool of the file"));
    }
    // The global flag holds only the first `--confirm` name; `args` has all of them.
    ctx.flags.confirm = None;
    let apply = Apply {
        file,
        opened,
        confirmed: &args.confirm,
    };

    let (mut diffs, mut changes) = apply.preview(ctx)?;
    let (mut exit, mut error) = (CliExit::Success, None);
    if !ctx.flags.plan_only && !changes.is_empty() {
        apply.confirm(ctx, &changes)?;
        let interrupted = follow::interrupt_flag()?;
        for change in &mut changes {
            exit = match apply.execute(ctx, change, &interrupted) {
                Err(CliError::Failed(failure)) => {
                    ctx.note(format!("error: {failure}"))?;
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
        let done = changes.iter().filter(|it| it.done).count();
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
        let describe = |it: &PlannedChange| AppliedChangeJson {
            pool: it.pool.to_string(),
            change: (&it.change).into(),
            plan: it.plan.as_ref().map(Into::into),
            run: it.run.and_then(|id| runs.get(&id)).map(Into::into),
            done: it.done,
        };
        ctx.print_json(&ApplyJson {
            changes: changes.iter().map(describe).collect(),
            error,
            result: DiffJson::new(&diffs),
        })?;
    }
    Ok(exit)
}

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
        let plans: Vec<_> = match &changes {
            Ok(all) => all
                .iter()
                .filter_map(|it| it.plan.as_ref())
                .map(Some)
                .collect(),
            Err(_) => vec![None],
        };
        let stale: BTreeSet<_> = plans
            .into_iter()
            .flat_map(|plan| {
                let request = plan.map(|it| &it.request);
                stale_for_preview(&status.snapshot, request, plan, MAX_FACTS_AGE, ctx.now())
            })
            .collect();
        if operation::check_servers(ctx, &self.opened, stale.into_iter().collect())? {
            status = self.opened.status()?;
            diffs = declarative::diff(&self.file, &status);
            changes = self.plan_all(ctx, &status.snapshot, &diffs);
        }
        let changes = changes?;

        let is_result = ctx.flags.plan_only || changes.is_empty();
        let style = if is_result {
            OutputStyle::detect(&io::stdout())
        } else {
            OutputStyle::detect(&io::stderr())
        };
        let mut lines = diff::lines(&diffs);
        for plan in changes.iter().filter_map(|it| it.plan.as_ref()) {
            lines.extend(plan_lines(ctx, &status.snapshot, plan, style));
        }
        if is_result && !ctx.flags.json {
            ctx.print_styled(&lines)?;
        } else if !is_result && (!ctx.flags.json || ctx.interactive) {
            ctx.note_styled(&lines)?;
        }
        for PlannedChange { pool, risks, .. } in &changes {
            risks
                .iter()
                .try_for_each(|it| ctx.warn(format!("{pool}: {it}")))?;
        }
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
        let mut changes = Vec::new();
        for diff in diffs {
            if let Some(error) = diff.errors.first() {
                return Err(error.clone().into());
            }
            for change in &diff.changes {
                self.authorize(snapshot, &diff.pool, change)?;
                let plan = match &change.effect {
                    Effect::Run(request) => {
                        let quota = self
                            .opened
                            .rights(snapshot)
                            .map(|it| (it, projection.fleet.clone()));
                        let is_first = changes.iter().all(|it: &PlannedChange| it.plan.is_none());
                        let plan = match self.opened.store.remote() {
                            // Only the captain knows all pools, but not the effect of earlier runs.
                            Some(remote) if is_first => (remote.plan(request))
                                .inspect(|it| projection.assume_success(it, ctx.now())),
                            _ => projection.plan(request, ctx.now()).map_err(Into::into),
                        };
                        let plan = plan.and_then(|plan| match quota {
                            Some((token, fleet)) => {
                                token.check_quota(&fleet, plan.pools()).map(|()| plan)
                            }
                            None => Ok(plan),
                        });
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

    /// Fails if the captain would refuse the change for this client's token, so that the changes
    /// before it are not made either.
    fn authorize(&self, snapshot: &Snapshot, pool: &PoolName, change: &Change) -> CliResult<()> {
        let Some(token) = self.opened.rights(snapshot) else {
            return Ok(());
        };
        let authorizer = Authorizer { token, snapshot };
        let verdict = match &change.effect {
            Effect::Run(request) => authorizer.request(request),
            Effect::Update(it) => authorizer.command(&CommandKind::SetPool(it.clone())),
        };
        Ok(verdict.map_err(|error| self.locate(pool, change, error))?)
    }

    /// Prefixes `error` with the position in the file of the change's first field.
    fn locate(&self, pool: &PoolName, change: &Change, error: Diagnostic) -> Diagnostic {
        let field = change.differences.first().map_or("", |it| &it.field);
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
                    .with_hint(format!("see `pooldeck pool show {pool}`"))
            }),
            Err(error) => error,
        };
        Err(self.locate(pool, change, error))
    }

    /// Asks for the name of each pool with a destructive change, and once for all other changes.
    fn confirm(&self, ctx: &mut CliContext<'_>, changes: &[PlannedChange]) -> CliResult<()> {
        let is_confirmed = |pool: &PoolName| self.confirmed.iter().any(|it| it == pool.as_str());
        let mut reasons: BTreeMap<&PoolName, Vec<String>> = BTreeMap::new();
        for change in changes.iter().filter(|it| !is_confirmed(&it.pool)) {
            if let Some(reason) = change.typed_reason() {
                reasons.entry(&change.pool).or_default().push(reason);
            }
        }
        let explain = |pool: &PoolName| format!("{pool}: {}", reasons[pool].join("; "));
        if !ctx.interactive && !reasons.is_empty() {
            let causes: Vec<_> = reasons.keys().map(|it| explain(it)).collect();
            let names: Vec<_> = reasons.keys().map(|it| it.as_str()).collect();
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
        let is_named =
            |it: &PlannedChange| is_confirmed(&it.pool) || reasons.contains_key(&it.pool);
        if changes.iter().all(is_named) {
            return Ok(());
        }
        confirm::yes(ctx, &format!("apply {}", count(changes.len(), "change")))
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
                let typed = update.risk().map(|_| pool.to_string());
                CommandKind::SetPool(update).typed(typed)
            }
        };
        if interrupted.load(Ordering::Relaxed) {
            return Ok(CliExit::Cancelled);
        }
        let id = match session::submit(ctx, &self.opened, command)? {
            Accepted::Run(id) => id,
            Accepted::Done(message) => return ctx.note(message).map(|()| CliExit::Success),
        };
        planned.run = Some(id);
        let title = planned.plan.as_ref().map_or("", |it| &it.summary.title);
        ctx.note(format!("run {id} started: {title}"))?;
        let exit = if ctx.flags.json {
            // The command prints a single document at its end.
            let mut sink = io::sink();
            let quiet = &mut CliContext {
                global: ctx.global.clone(),
                flags: ctx.flags.clone(),
                stdout: &mut sink,
                stderr: &mut *ctx.stderr,
                stdin: &mut *ctx.stdin,
                interactive: false,
            };
            follow::follow(quiet, &self.opened, id, None)?
        } else {
            follow::follow(ctx, &self.opened, id, None)?
        };
        if exit == CliExit::Success {
            self.await_result(&mut reader, planned, interrupted)?;
        }
        Ok(exit)
    }

    /// Returns the current form of a planned change, or `None` if the pool no longer needs it.
    fn pending(&self, snapshot: &Snapshot, planned: &PlannedChange) -> CliResult<Option<Change>> {
        let spec = &self.file.pools[&planned.pool];
        let diff = spec.compare(&planned.pool, &snapshot.fleet, &snapshot.observed);
        if let Some(error) = diff.errors.into_iter().next() {
            return Err(error.into());
        }
        let mut changes = diff.changes.into_iter();
        Ok(changes.find(|it| it.kind == planned.change.kind))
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
            if ctx.flags.yes || !ctx.interactive || !self.confirmed.is_empty() {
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
            let cluster = snapshot.observed.reachable_cluster(&planned.pool);
            let is_observed = cluster.is_some_and(|cluster| {
                let mut joined = planned.plan.iter().flat_map(|it| &it.policy.joining);
                joined.all(|name| {
                    let node = cluster.nodes.get(name.as_str());
                    node.is_some_and(|it| it.ready || it.lacks_cni)
                })
            });
            if is_observed && self.pending(snapshot, planned)?.is_none() {
                break;
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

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
