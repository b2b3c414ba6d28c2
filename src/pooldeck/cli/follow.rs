//! Prints the progress of a run until it ends. Interrupting this never affects the run.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use pooldeck_client::{OpenStore, POLL_INTERVAL, RunFollower, RunUpdate};
use pooldeck_model::{RunId, shell};
use pooldeck_planner::ops::Request;
use pooldeck_state::run::{EventKind, Outcome, StepTimings};
use pooldeck_status::{Health, events, events::BriefLog, shown_errors::ShownErrors};

use super::{
    CliContext, CliExit, CliResult, access,
    progress::LiveProgress,
    session,
    slow_steps::{SAMPLE_INTERVAL, SlowSteps},
    style::{Tone, streams_are_merged},
};
use crate::json::{OperationJson, PlanJson};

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
    let (run, _) = pooldeck_client::read_run(&*opened.store, id)?;
    if ctx.flags.json {
        return ctx.print_json(&OperationJson {
            plan,
            run: (&run).into(),
        });
    }

    ctx.print(format!("run {id} {status}"))?;
    ctx.hint(if run.paused.is_some() {
        format!("continue with {}", shell!("pooldeck run resume {}", id))
    } else {
        format!(
            "follow it with {}",
            shell!("pooldeck run show {} --wait", id)
        )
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
    follow_with(ctx, opened, RunFollower::new(id), plan)
}

/// Like [`follow`], but prints only what `follower` has not returned yet.
pub fn follow_with(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    follower: RunFollower,
    plan: Option<PlanJson>,
) -> CliResult {
    let id = follower.id();
    let interrupted = interrupt_flag()?;
    let Some((
        RunUpdate {
            ref run, stopped, ..
        },
        mut shown,
    )) = watch(ctx, opened, follower, &interrupted)?
    else {
        return report_interrupt(ctx, opened, id);
    };

    // A plan that spans two pools continues in a second run, whose result is the command's.
    if let Some(next) = run.next {
        ctx.note_all(events::result_lines(run, &mut shown))?;
        return follow(ctx, opened, next, plan);
    }

    if run.is_open() {
        ctx.note(format!("run {id} needs operator action"))?;
        ctx.hint(if stopped {
            "clear the emergency stop with `pooldeck resume`".to_owned()
        } else if run.has_timed_out() {
            run.resume_hint().to_string()
        } else {
            format!("see {}", shell!("pooldeck run show {}", id))
        })?;
    }

    if ctx.flags.json {
        ctx.print_json(&OperationJson {
            plan,
            run: run.into(),
        })?;
    } else if run.outcome.is_some() {
        ctx.print_all(events::result_lines(run, &mut shown))?;
    }
    if let Some(hint) = events::support_hint(run) {
        ctx.hint(hint)?;
    }

    if let Request::Destroy(destroy) = &run.plan().request {
        access::remove_merged_entries(ctx, opened, &destroy.pool)?;
    }
    Ok(run.outcome.as_ref().map_or(CliExit::NeedsOperator, exit))
}

/// Tells the operator what becomes of the run after Ctrl-C.
fn report_interrupt(ctx: &mut CliContext<'_>, opened: &OpenStore, id: RunId) -> CliResult {
    let snapshot = opened.snapshot()?;
    let status = snapshot
        .runs
        .get(&id)
        .map_or("has ended", |run| snapshot.detached_status(run));

    ctx.note(format!("\nrun {id} {status}"))?;
    ctx.hint(format!(
        "use {} or {}",
        shell!("pooldeck run show {}", id),
        shell!("pooldeck run cancel {}", id)
    ))?;
    Ok(CliExit::Cancelled)
}

/// Follows concurrent runs one after another, and prints the result of each unless the output is JSON.
///
/// Returns the exit status for the first run that has not succeeded.
pub fn follow_all(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    runs: &[RunId],
) -> CliResult<Option<CliExit>> {
    let interrupted = interrupt_flag()?;
    let mut failure = None;

    for &id in runs {
        let Some((RunUpdate { ref run, .. }, mut shown)) =
            watch(ctx, opened, RunFollower::new(id), &interrupted)?
        else {
            ctx.note("\nthe runs continue; see `pooldeck run list`")?;
            return Ok(Some(CliExit::Cancelled));
        };

        if run.is_open() {
            ctx.note(format!(
                "run {id} needs operator action; see {}",
                shell!("pooldeck run show {}", id)
            ))?;
        } else if !ctx.flags.json {
            ctx.print_all(events::result_lines(run, &mut shown))?;
        }

        let status = run.outcome.as_ref().map_or(CliExit::NeedsOperator, exit);
        if failure.is_none() && status != CliExit::Success {
            failure = Some(status);
        }
    }
    Ok(failure)
}

/// Shows progress until the run ends or cannot continue.
///
/// Returns its last state and the errors that the reader of stdout has seen, or `None` if interrupted.
fn watch(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    mut follower: RunFollower,
    interrupted: &AtomicBool,
) -> CliResult<Option<(RunUpdate, ShownErrors)>> {
    let live = if !ctx.flags.json && LiveProgress::is_supported() {
        let timings = StepTimings::from_runs(&opened.snapshot()?.runs, Some(follower.id()));
        Some(LiveProgress::new(timings)?)
    } else {
        None
    };

    // The live lines already show the phase of each server.
    let logs_phases = live.is_none();
    let mut log = BriefLog::new(logs_phases);
    let mut latest = None;
    let mut had_captain = true;
    let mut slow_steps = SlowSteps::default();
    let mut sampled = Instant::now();

    while !interrupted.load(Ordering::Relaxed) {
        // Buffered, so that the live lines are hidden only if there is something to print.
        let mut messages = Vec::new();
        let buffered = &mut ctx.buffered(&mut messages);
        let delay = match follower.poll(&*opened.store)? {
            Some(update) => {
                print_update(buffered, &mut log, latest.insert(update))?;
                POLL_INTERVAL
            }
            // No news may mean that the captain has died.
            None => check_captain(buffered, opened, &mut had_captain)?,
        };

        if let Some(RunUpdate { run, .. }) = &latest
            && sampled.elapsed() >= SAMPLE_INTERVAL
        {
            sampled = Instant::now();
            let time = events::clock(buffered.now());
            for notice in slow_steps.sample(run, |step| follower.last_line(step)) {
                buffered.note(format!("{time}  {notice}"))?;
            }
        }

        match &live {
            Some(live) if !messages.is_empty() => live.suspend(|| ctx.write_stderr(&messages))?,
            _ => ctx.write_stderr(&messages)?,
        }

        if let Some(RunUpdate { run, stopped, .. }) = &latest {
            // A script would wait forever for a run that is stopped or needs an operator.
            if !run.is_open() || *stopped || run.needs_operator() {
                if let Some(live) = live {
                    live.finish(ctx, run)?;
                }
                let shown = if streams_are_merged() {
                    log.errors
                } else {
                    ShownErrors::default()
                };
                return Ok(latest.map(|update| (update, shown)));
            }
            if let Some(live) = &live {
                live.draw(ctx, run);
            }
        }
        thread::sleep(delay);
    }

    if let Some(live) = live {
        live.abandon();
    }
    Ok(None)
}

/// Replaces the captain if it has died. Returns the time until the next poll.
fn check_captain(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    had_captain: &mut bool,
) -> CliResult<Duration> {
    match session::try_ensure_captain(ctx, opened) {
        Ok(has_captain) => {
            if *had_captain && !has_captain {
                ctx.warn("no captain is running, so the run cannot make progress")?;
                ctx.hint("start one with `pooldeck captain --inventory PATH`")?;
            }
            *had_captain = has_captain;
            Ok(POLL_INTERVAL)
        }
        Err(error) => {
            ctx.warn(error)?;
            Ok(AUTOSTART_RETRY)
        }
    }
}

/// Prints a run's new events and, with `--verbose`, the new output of its scripts.
fn print_update(ctx: &mut CliContext<'_>, log: &mut BriefLog, update: &RunUpdate) -> CliResult<()> {
    let RunUpdate {
        run, new_events, ..
    } = update;
    let verbose = ctx.flags.verbose;

    for event in new_events {
        let line = if verbose {
            log.verbose_line(run, event)
        } else {
            log.line(run, event)
        };
        let tone = match event.kind {
            EventKind::Failed { .. } | EventKind::UndoFailed { .. } => Tone::Health(Health::Down),
            _ => Tone::Plain,
        };
        if let Some(line) = line {
            ctx.note_styled(&[vec![(tone, line)]])?;
        }
    }

    if new_events
        .iter()
        .any(|event| matches!(event.kind, EventKind::Blocked { .. }))
    {
        ctx.note_all(events::blocked_drain_lines(run))?;
    }

    if verbose {
        for (server, line) in &update.new_output {
            ctx.note(format!("{:10}{server}  {}", "", line.text))?;
        }
    }
    Ok(())
}

/// Returns the exit status for a run that has ended.
pub const fn exit(outcome: &Outcome) -> CliExit {
    match outcome {
        Outcome::Succeeded => CliExit::Success,
        Outcome::Degraded(_)
        | Outcome::SucceededWithout(_)
        | Outcome::Failed(_)
        | Outcome::RolledBack => CliExit::Failure,
        Outcome::Cancelled => CliExit::Cancelled,
        Outcome::Stuck(_) => CliExit::NeedsOperator,
    }
}

/// Returns a flag that Ctrl-C sets.
pub fn interrupt_flag() -> io::Result<Arc<AtomicBool>> {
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
