//! Tests of the run state machine under arbitrary event orders and failures.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod drill;
mod manual;
mod policy;
mod progress;
mod retries;

use std::collections::BTreeMap;

use jiff::SignedDuration;
use pooldeck_fixtures::{
    planning,
    planning::{TestFleet, create, destroy, fleet_of, name, resize, server},
    run_driver::{Next, RunDriver},
};
use pooldeck_model::{Diagnostic, Epoch, ErrorKind, RunId};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Action, StepId},
};
use pooldeck_state::run::{
    Estimate, Event, EventKind, Outcome, RollbackCause, Run, RunRecord, StepState, StepStatus,
    StepTimings,
};
use proptest::prelude::*;

fn spare() -> TestFleet {
    fleet_of((1..=8).map(|n| server(&format!("s{n:02}")).size(4, 16)))
}

fn web() -> TestFleet {
    spare().pool("web", "s01", &["s02", "s03", "s04"])
}

/// One plan of each kind: create, grow, shrink, replace, destroy.
fn plans() -> Vec<Plan> {
    let mut down = resize("web", "4", "16GiB");
    down.shrink = true;
    let mut swap = resize("web", "", "");
    (swap.add, swap.remove) = ([name("s06")].into(), [name("s02")].into());
    vec![
        spare()
            .plan(&Request::Create(create("web", 12, 40)))
            .unwrap(),
        web()
            .plan(&Request::Resize(resize("web", "+8", "")))
            .unwrap(),
        web().plan(&Request::Resize(down)).unwrap(),
        web().plan(&Request::Resize(swap)).unwrap(),
        web().plan(&destroy("web", false)).unwrap(),
    ]
}

#[test]
fn run_without_faults_verifies_every_step() {
    for plan in plans() {
        let title = plan.summary.title.clone();
        let mut driver = RunDriver::new(plan);
        driver.run_to_end(&[]);
        assert_eq!(driver.run.outcome, Some(Outcome::Succeeded), "{title}");
        assert!(
            driver
                .run
                .steps
                .iter()
                .all(|step| step.state == StepState::Verified),
            "{title}"
        );
        driver.check_membership();
        driver.check_replay();
    }
}

#[test]
fn ended_run_rejects_events() {
    let mut driver = RunDriver::new(plans().remove(0));
    driver.run_to_end(&[]);
    let late = Event {
        at: driver.now,
        epoch: Epoch(1),
        kind: EventKind::Verified { step: StepId(0) },
    };
    let before = driver.run.clone();
    let error = driver.run.apply(&late).unwrap_err();
    assert!(
        error.to_string().contains("the run has ended: succeeded"),
        "{error}"
    );
    assert_eq!(driver.run, before);
}

#[test]
fn undo_has_its_own_timeout() {
    let mut driver = RunDriver::new(plans().remove(0));
    let step = StepId(0);
    let executor = None;
    driver.record(vec![
        EventKind::Started {
            step,
            attempt: 1,
            changes: true,
            executor: executor.clone(),
        },
        EventKind::Verified { step },
    ]);
    driver.now += SignedDuration::from_mins(10);
    let by = "ops1".to_owned();
    let started = EventKind::UndoStarted {
        step,
        attempt: 1,
        executor,
    };
    let cause = RollbackCause::Cancel;
    driver.record(vec![EventKind::RollingBack { by, cause }, started]);
    assert_eq!(
        driver.run.progress_of(step).unwrap().undo_started_at,
        Some(driver.now)
    );
}

#[test]
fn failure_at_any_step_loses_no_server() {
    for plan in plans() {
        for broken in 0..plan.steps.len() {
            let mut driver = RunDriver::new(plan.clone());
            let step = StepId(u32::try_from(broken).unwrap());
            while driver.run.is_open() {
                driver.check_invariants();
                let fails = driver.run.progress_of(step).unwrap().state == StepState::Running;
                match driver.options().swap_remove(0) {
                    _ if fails => driver.record(vec![EventKind::Failed {
                        step,
                        reason: Diagnostic::new(ErrorKind::StepFailed, "broken"),
                    }]),
                    // Resuming would repeat the failure forever.
                    _ if driver.run.paused.is_some() => {
                        driver.record(vec![EventKind::RollingBack {
                            by: "ops1".to_owned(),
                            cause: RollbackCause::Cancel,
                        }]);
                    }
                    Next::Events(events) => driver.record(events),
                    Next::Wait(until) => driver.now = until,
                }
            }
            driver.check_membership();
            assert_ne!(
                driver.run.outcome,
                Some(Outcome::Succeeded),
                "step {broken} failed"
            );
        }
    }
}

#[test]
fn a_node_is_deleted_only_after_its_kubelet_has_stopped() {
    let mut driver = RunDriver::new(plans().remove(1));
    let joined = |driver: &RunDriver| {
        let mut steps = driver.run.progress();
        steps.any(|(step, progress)| {
            step.action == Action::AwaitReady && progress.state == StepState::Verified
        })
    };
    while !joined(&driver) {
        match driver.options().swap_remove(0) {
            Next::Events(events) => driver.record(events),
            Next::Wait(until) => driver.now = until,
        }
    }
    driver.record(vec![EventKind::RollingBack {
        by: "ops1".to_owned(),
        cause: RollbackCause::Rollback,
    }]);
    driver.run_to_end(&[]);
    let undone = |action: Action| {
        let is = |event: &Event| matches!(event.kind, EventKind::Undone { step } if driver.run.plan().step(step).unwrap().action == action);
        driver.events.iter().position(is)
    };
    assert!(undone(Action::Join).unwrap() < undone(Action::AwaitReady).unwrap());
    assert_eq!(driver.run.outcome, Some(Outcome::RolledBack));
    driver.check_membership();
}

#[test]
fn resume_restarts_timeouts() {
    let mut driver = RunDriver::new(plans().remove(0));
    let started = |driver: &RunDriver| {
        let mut steps = driver.run.progress();
        steps.find_map(|(step, it)| (it.state == StepState::Running).then_some(step.id))
    };
    while started(&driver).is_none() {
        match driver.options().swap_remove(0) {
            Next::Events(events) => driver.record(events),
            Next::Wait(until) => driver.now = until,
        }
    }
    let step = started(&driver).unwrap();
    let (by, reason) = ("ops1".to_owned(), "lunch".to_owned());
    driver.record(vec![EventKind::Paused {
        by: by.clone(),
        reason,
    }]);
    driver.now += SignedDuration::from_hours(2);
    driver.record(vec![EventKind::Resumed { by }]);
    let progress = driver.run.progress_of(step).unwrap();
    let counts_from = progress.started_at.unwrap() + progress.grace;
    assert_eq!(counts_from, driver.now, "the timeout restarts");
    let others = driver.run.progress().filter(|(it, _)| it.id != step);
    assert!(others.into_iter().all(|(_, it)| it.grace.is_zero()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_runs_end_and_lose_no_server(plan in 0..5_usize, choices in prop::collection::vec(any::<u8>(), 0..120)) {
        let mut driver = RunDriver::new(plans().swap_remove(plan));
        driver.run_to_end(&choices);
        driver.check_membership();
        driver.check_replay();
    }
}

/// Builds a finished run in which each step took `seconds`.
fn history(plan: &Plan, id: u64, seconds: i64) -> Run {
    finished_run(plan, id, seconds, true)
}

/// Like `history`; `changes` tells whether the steps had work to do.
fn finished_run(plan: &Plan, id: u64, seconds: i64, changes: bool) -> Run {
    let mut run = Run::new(RunRecord {
        id: RunId(id),
        plan: plan.clone().into(),
        by: "ops1@jump1".into(),
        accepted: planning::now(),
        load: None,
    });
    let mut at = planning::now();
    for step in &plan.steps {
        let started = EventKind::Started {
            step: step.id,
            attempt: 1,
            changes,
            executor: None,
        };
        for (kind, later) in [
            (started, seconds),
            (EventKind::Verified { step: step.id }, 0),
        ] {
            let epoch = Epoch(1);
            run.apply(&Event { at, epoch, kind }).unwrap();
            at += SignedDuration::from_secs(later);
        }
    }
    run
}

#[test]
fn estimate_follows_critical_path_and_needs_samples() {
    let [create, grow, shrink, ..] = &plans()[..] else {
        panic!("plans of each kind");
    };
    let runs = BTreeMap::from([
        (RunId(1), history(grow, 1, 10)),
        (RunId(2), history(grow, 2, 30)),
    ]);
    let times = StepTimings::from_runs(&runs, None);
    assert_eq!(times.for_plan(create), None, "no init sample");
    assert_eq!(times.for_plan(shrink), None, "no drain sample");
    let span = times.for_plan(grow).unwrap();
    let subject = |name| grow.steps.iter().filter(|step| step.target == name).count();
    let longest = grow
        .steps
        .iter()
        .map(|step| subject(step.target.clone()))
        .max();
    let least = 10 * i64::try_from(longest.unwrap()).unwrap();
    let all = 10 * i64::try_from(grow.steps.len()).unwrap();
    assert!((least..all).contains(&span.min.as_secs()), "{span:?}");
    assert_eq!(span.max, span.min * 3);
    // Later runs do not affect the estimate of an earlier one.
    let earlier = StepTimings::from_runs(&runs, Some(RunId(2)));
    assert_eq!(earlier.for_plan(grow).unwrap().max, span.min);
}

#[test]
fn remaining_time_shrinks_and_is_unknown_when_overdue() {
    let plan = &plans()[1];
    let runs = BTreeMap::from([(RunId(1), history(plan, 1, 60))]);
    let times = StepTimings::from_runs(&runs, None);
    let mut driver = RunDriver::new(plan.clone());
    let total = times.remaining(&driver.run, driver.now).unwrap();
    assert_eq!(Some(total), times.for_plan(plan));
    let first = plan
        .steps
        .iter()
        .find(|step| step.needs.is_empty())
        .unwrap();
    driver.apply(EventKind::Started {
        step: first.id,
        attempt: 1,
        changes: true,
        executor: None,
    });
    let later = |seconds| driver.now + SignedDuration::from_secs(seconds);
    let left = times.remaining(&driver.run, later(20)).unwrap();
    assert!(left.min <= total.min && left.max <= total.max);
    assert_eq!(times.remaining(&driver.run, later(61)), None);
    let (by, reason) = ("ops1@jump1".to_owned(), "paused by a person".to_owned());
    let mut paused = driver.run.clone();
    let (at, epoch) = (driver.now, Epoch(1));
    paused
        .apply(&Event {
            at,
            epoch,
            kind: EventKind::Paused { by, reason },
        })
        .unwrap();
    assert_eq!(
        times.remaining(&paused, later(1)),
        None,
        "a paused run has no estimate"
    );
}

#[test]
fn no_op_steps_are_not_sampled() {
    let plan = &plans()[1];
    let worked = BTreeMap::from([(RunId(1), history(plan, 1, 30))]);
    let mut both = worked.clone();
    both.insert(RunId(2), finished_run(plan, 2, 0, false));
    let [worked, both] = [worked, both].map(|runs| StepTimings::from_runs(&runs, None));
    let claim = |plan: &Plan| {
        let mut plan = plan.clone();
        plan.steps.retain(|step| step.action == Action::Claim);
        plan
    };
    let span = worked.for_plan(&claim(plan)).unwrap();
    assert_eq!(both.for_plan(&claim(plan)), Some(span));
    // A step that only checks is sampled even if it changed nothing.
    let mut verification = plan.clone();
    verification
        .steps
        .retain(|step| step.action == Action::VerifyPool);
    assert!(both.for_plan(&verification).unwrap().min.is_zero());
    let idle = BTreeMap::from([(RunId(1), finished_run(plan, 1, 0, false))]);
    assert_eq!(
        StepTimings::from_runs(&idle, None).for_plan(plan),
        None,
        "no join sample"
    );
}

#[test]
fn estimates_are_rounded_by_magnitude() {
    let labels = |least, most| {
        let [least, most] = [least, most].map(SignedDuration::from_secs);
        Estimate {
            min: least,
            max: most,
        }
        .describe()
    };
    assert_eq!(
        [labels(0, 0), labels(3, 7), labels(19, 19)],
        ["1 s", "3-7 s", "19 s"]
    );
    assert_eq!([labels(3, 24), labels(41, 52)], ["10-20 s", "40-50 s"]);
    assert_eq!(labels(360, 660), "6-11 min");
}

#[test]
fn cancelled_run_shows_no_pending_steps() {
    let mut driver = RunDriver::new(plans().swap_remove(1));
    let step = driver.run.plan().steps[0].id;
    let labels = |driver: &RunDriver| -> Vec<StepStatus> {
        let all = driver.run.progress();
        all.map(|(step, progress)| driver.run.step_status(step, progress))
            .collect()
    };
    assert!(
        labels(&driver)
            .iter()
            .all(|label| *label == StepStatus::Pending)
    );
    let reason = Diagnostic::new(ErrorKind::StepFailed, "no route");
    let after = driver.now;
    driver.apply(EventKind::Started {
        step,
        attempt: 1,
        changes: false,
        executor: None,
    });
    driver.apply(EventKind::retrying(step, reason, after));
    assert_eq!(labels(&driver)[0], StepStatus::Retrying);
    let by = "ops1@jump1".to_owned();
    driver.apply(EventKind::RollingBack {
        by,
        cause: RollbackCause::Cancel,
    });
    for _ in 0..2 {
        assert_eq!(labels(&driver)[0], StepStatus::Cancelled);
        assert!(
            labels(&driver)[1..]
                .iter()
                .all(|label| *label == StepStatus::NotStarted)
        );
        let outcome = driver.run.final_outcome();
        if let Some(outcome) = outcome.filter(|_| driver.run.is_open()) {
            driver.apply(EventKind::Ended { outcome });
        }
    }
    assert!(!driver.run.is_open());
}

/// Faster than the system allocator for the many small allocations of plans and parsers.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
