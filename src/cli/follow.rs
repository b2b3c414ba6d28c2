//! Prints the progress of a run until it ends. Interrupting this never affects the run.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use super::{
    CliContext, CliExit, CliResult, events,
    json::{OperationJson, PlanJson},
    session,
};
use crate::{
    client::{self, OpenStore, POLL_INTERVAL, RunFollower, RunUpdate},
    model::RunId,
    run::{EventKind, Outcome},
};

/// Delay after a captain failed to start. The host may be overloaded.
const AUTOSTART_RETRY: Duration = Duration::from_secs(10);

/// Prints `run ID STATUS`, or the run as JSON, without waiting for it.
pub fn detach(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    id: RunId,
    plan: Option<PlanJson>,
    status: &str,
) -> CliResult {
    let (run, _) = client::read_run(&*opened.store, id)?;
    if ctx.flags.json {
        return ctx.print_json(&OperationJson {
            plan,
            run: (&run).into(),
        });
    }
    ctx.print(format!("run {id} {status}"))?;
    ctx.hint(if run.paused.is_some() {
        format!("continue with `pooldeck run resume {id}`")
    } else {
        format!("follow it with `pooldeck run show {id} --wait`")
    })?;
    Ok(CliExit::Success)
}

/// Follows a run until it ends, it needs operator action or the user presses Ctrl-C.
pub fn follow(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    id: RunId,
    plan: Option<PlanJson>,
) -> CliResult {
    let interrupted = interrupt_flag()?;
    let mut follower = RunFollower::new(id);
    let mut had_captain = true;
    while !interrupted.load(Ordering::Relaxed) {
        let Some(update) = follower.poll(&*opened.store)? else {
            idle(ctx, opened, &mut had_captain)?;
            continue;
        };
        print_progress(ctx, &update)?;
        let run = &update.run;
        if run.outcome.is_none() {
            // A script would wait forever in these two states.
            let hint = if update.stopped {
                "clear the emergency stop with `pooldeck stop --clear`".to_owned()
            } else if run.needs_operator() {
                format!("see `pooldeck run show {id}`")
            } else {
                continue;
            };
            ctx.note(format!("run {id} needs operator action"))?;
            ctx.hint(hint)?;
        }
        if ctx.flags.json {
            ctx.print_json(&OperationJson {
                plan,
                run: run.into(),
            })?;
        } else if run.outcome.is_some() {
            ctx.print_all(events::result_lines(run))?;
        }
        return Ok(run.outcome.as_ref().map_or(CliExit::NeedsOperator, exit));
    }
    let snapshot = opened.snapshot()?;
    let status = snapshot
        .runs
        .get(&id)
        .map_or("has ended", |run| snapshot.detached_status(run));
    ctx.note(format!("\nrun {id} {status}"))?;
    ctx.hint(format!(
        "use `pooldeck run show {id}` or `pooldeck run cancel {id}`"
    ))?;
    Ok(CliExit::Cancelled)
}

/// Sleeps until the next poll, and replaces the captain if it has died.
fn idle(ctx: &mut CliContext<'_>, opened: &OpenStore, had_captain: &mut bool) -> CliResult<()> {
    match session::try_ensure_captain(ctx, opened) {
        Ok(has_captain) => {
            if *had_captain && !has_captain {
                ctx.warn("no captain is running, so the run cannot make progress")?;
                ctx.hint("start one with `pooldeck captain --inventory PATH`")?;
            }
            *had_captain = has_captain;
            thread::sleep(POLL_INTERVAL);
        }
        Err(error) => {
            ctx.warn(error)?;
            thread::sleep(AUTOSTART_RETRY);
        }
    }
    Ok(())
}

fn print_progress(ctx: &mut CliContext<'_>, update: &RunUpdate) -> CliResult<()> {
    let RunUpdate {
        run, new_events, ..
    } = update;
    for line in new_events
        .iter()
        .filter_map(|event| events::line(run, event))
    {
        ctx.note(line)?;
    }
    if new_events
        .iter()
        .any(|event| matches!(event.kind, EventKind::Blocked { .. }))
    {
        for line in events::blocked_drain_lines(run) {
            ctx.note(line)?;
        }
    }
    for (server, line) in &update.new_output {
        ctx.note(format!("{:10}{server}  {}", "", line.text))?;
    }
    Ok(())
}

pub const fn exit(outcome: &Outcome) -> CliExit {
    match outcome {
        Outcome::Succeeded => CliExit::Success,
        Outcome::SucceededWithout(_) | Outcome::Failed(_) | Outcome::RolledBack => CliExit::Failure,
        Outcome::Cancelled => CliExit::Cancelled,
        Outcome::Stuck(_) => CliExit::NeedsOperator,
    }
}

/// Returns a flag that Ctrl-C sets.
fn interrupt_flag() -> io::Result<Arc<AtomicBool>> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&interrupted);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    thread::spawn(move || {
        if runtime.block_on(tokio::signal::ctrl_c()).is_ok() {
            flag.store(true, Ordering::Relaxed);
        }
    });
    Ok(interrupted)
}
