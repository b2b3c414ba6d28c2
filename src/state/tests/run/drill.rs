//! A drill cleans up however it ends, and reports only what was observed.

use pooldeck_fixtures::{
    planning::{name, pool},
    run_driver::RunDriver,
};
use pooldeck_model::{Diagnostic, Epoch, ErrorKind, ScriptVerb, pool::drill::DrillReport};
use pooldeck_planner::{
    ops::Drill,
    plan::{Action, StepId},
};
use pooldeck_state::run::{Event, EventKind, Outcome, RollbackCause, Run, StepResult, StepState};

use super::web;

const REBOOT: u32 = 4;
const REMOVE: u32 = 8;

fn started(step: u32) -> EventKind {
    EventKind::Started {
        step: StepId(step),
        attempt: 1,
        changes: true,
        executor: None,
    }
}

/// Returns a drill of s02 in which `step` is running.
fn drill_at(step: u32) -> RunDriver {
    let mut driver = RunDriver::new(web().plan(&Drill::new(pool("web")).into()).unwrap());
    for earlier in 0..step {
        driver.apply(started(earlier));
        driver.apply(EventKind::Verified {
            step: StepId(earlier),
        });
    }
    driver.apply(started(step));
    driver
}

fn push(run: &mut Run, kind: &EventKind, seconds: i64, epoch: Epoch) {
    let at = run.last_event_at + jiff::SignedDuration::from_secs(seconds);
    for kind in run.with_consequences(kind, at) {
        run.apply(&Event { at, epoch, kind }).unwrap();
    }
}

/// Completes every job that becomes ready.
fn finish(run: &mut Run) -> Outcome {
    while let Some(job) = run.ready(run.last_event_at).pop() {
        let (step, attempt) = (job.step, job.attempt);
        let events = match job.verb {
            ScriptVerb::Undo => [
                EventKind::UndoStarted {
                    step,
                    attempt,
                    executor: None,
                },
                EventKind::Undone { step },
            ],
            _ => [started(step.0), EventKind::Verified { step }],
        };
        for event in events {
            push(run, &event, 1, run.epoch);
        }
    }
    run.final_outcome().unwrap()
}

#[test]
fn failure_or_cancel_at_any_step_deletes_the_service_and_uncordons() {
    for (index, fails) in (0..REMOVE).flat_map(|index| [(index, true), (index, false)]) {
        let (mut driver, step) = (drill_at(index), StepId(index));
        let (run, epoch) = (&mut driver.run, Epoch(1));
        if fails {
            let reason = Diagnostic::new(ErrorKind::StepFailed, "injected");
            push(run, &EventKind::Failed { step, reason }, 1, epoch);
        } else {
            let (by, cause) = ("ops1".to_owned(), RollbackCause::Cancel);
            for event in run.after_rollback_started() {
                push(run, &event, 0, epoch);
            }
            push(run, &EventKind::RollingBack { by, cause }, 1, epoch);
            push(run, &EventKind::Verified { step }, 1, epoch);
        }
        let outcome = finish(run);
        let case = format!("step {index}, {outcome:?}");
        assert_eq!(matches!(outcome, Outcome::Failed(_)), fails, "{case}");
        let state = |server, action| driver.state(&name(server), action).unwrap();
        assert_eq!(
            state("s03", Action::StartDrill),
            StepState::Undone,
            "{case}"
        );
        assert!(
            matches!(
                state("s02", Action::Cordon),
                StepState::Pending | StepState::Undone
            ) || state("s02", Action::Uncordon) == StepState::Verified,
            "{case}"
        );
    }
}

#[test]
fn node_recovery_is_unknown_if_the_captain_changed_during_the_reboot() {
    for (new_captains, expected) in [(0, Some(42)), (1, None)] {
        let mut run = drill_at(REBOOT).run;
        let epoch = Epoch(run.epoch.0 + new_captains);
        push(
            &mut run,
            &EventKind::Verified {
                step: StepId(REBOOT),
            },
            42,
            epoch,
        );
        let output = format!("::result:: {}", serde_json::json!(DrillReport::default()));
        let result = StepResult::parse(Action::MeasureDrill, &output).unwrap();
        push(&mut run, &EventKind::Reported(result), 15, epoch);
        assert_eq!(
            pooldeck_status::drill::report(&run)
                .unwrap()
                .node_recovery_seconds,
            expected
        );
    }
}
