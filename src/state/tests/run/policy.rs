//! Tests of failure and rollback policies.

use jiff::SignedDuration;
use pooldeck_fixtures::{
    planning::name,
    run_driver::{Membership, Next, RunDriver},
};
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_planner::{
    ops::{Plan, Reboot, Request},
    plan::{Action, RunPolicy, ServerGroup, StepId},
};
use pooldeck_state::run::{EventKind, Outcome, RollbackCause, StepState};
use proptest::prelude::*;

use super::{plans, resize, web};

const BATCHES: [&[&str]; 3] = [&["s01"], &["s02", "s03"], &["s04"]];

/// A rolling plan whose work is await-ready. Undoing that step would delete the Node.
fn rolling() -> Plan {
    let reboot = Reboot {
        max_unavailable: 2.try_into().unwrap(),
        ..Reboot::new("web".parse().unwrap())
    };
    let mut plan = web().plan(&reboot.into()).unwrap();
    for step in plan
        .steps
        .iter_mut()
        .filter(|step| step.action == Action::Reboot)
    {
        step.action = Action::AwaitReady;
    }
    plan.policy = RunPolicy::default();
    plan
}

/// Advances without faults until the given step is running.
fn advance_to(driver: &mut RunDriver, server: &str, action: Action) -> StepId {
    let server = name(server);
    while driver.state(&server, action) != Some(StepState::Running) {
        match driver.options().swap_remove(0) {
            Next::Events(events) => driver.record(events),
            Next::Wait(until) => driver.now = until,
        }
    }
    let mut steps = driver.run.steps_on(&server);
    steps.find(|(step, _)| step.action == action).unwrap().0.id
}

fn fail_at(driver: &mut RunDriver, server: &str, action: Action) -> StepId {
    let step = advance_to(driver, server, action);
    let reason = Diagnostic::new(ErrorKind::StepFailed, "broken");
    driver.record(vec![EventKind::Failed { step, reason }]);
    step
}

#[test]
fn cancel_after_first_eviction_keeps_the_replacement() {
    let causes = [RollbackCause::Cancel, RollbackCause::Rollback];
    for (cause, drained) in causes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut swap = resize("web", "", "");
        (swap.add, swap.remove) = ([name("s06")].into(), [name("s02")].into());
        let mut driver = RunDriver::new(web().plan(&Request::Resize(swap)).unwrap());
        advance_to(
            &mut driver,
            "s02",
            if drained {
                Action::StopKubelet
            } else {
                Action::Drain
            },
        );
        let by = "ops1".to_owned();
        driver.record(vec![EventKind::RollingBack { by, cause }]);
        driver.run_to_end(&[]);
        assert_eq!(driver.run.outcome, Some(Outcome::Cancelled));
        assert_eq!(
            driver.run.outcome_label(),
            Some(if drained {
                "cancelled too late"
            } else {
                "cancelled"
            })
        );
        assert_eq!(driver.run.has_left(&name("s02")), drained);
        assert!(driver.run.has_joined(&name("s06")));
        driver.check_membership();
        driver.check_replay();
    }
}

#[test]
fn group_rolls_back_only_when_it_cannot_reach_its_minimum() {
    for (minimum, rolls_back) in [(1, false), (2, true)] {
        let mut plan = plans().swap_remove(1);
        assert_eq!(plan.policy.joining.len(), 2);
        let server = plan.policy.joining.first().unwrap().clone();
        plan.policy.groups = vec![ServerGroup::at_least(minimum, &plan.policy.joining)];
        let mut driver = RunDriver::new(plan);
        fail_at(&mut driver, server.as_str(), Action::Join);
        driver.run_to_end(&[]);
        assert_eq!(
            matches!(driver.run.outcome, Some(Outcome::Failed(_))),
            rolls_back
        );
        driver.check_membership();
    }
}

#[test]
fn rolling_run_pauses_at_any_failure_and_resume_retries() {
    let steps = rolling().steps.into_iter();
    for step in steps.filter(|step| step.action != Action::VerifyWorkloads) {
        let mut driver = RunDriver::new(rolling());
        let failed = fail_at(&mut driver, step.target.as_str(), step.action);
        assert!(driver.run.needs_operator());
        assert_eq!(driver.run.ready(driver.now), []);

        driver.now += SignedDuration::from_hours(1);
        driver.record(vec![EventKind::Resumed {
            by: "ops1".to_owned(),
        }]);
        let progress = driver.run.progress_of(failed).unwrap();
        assert_eq!(progress.started_at.unwrap() + progress.grace, driver.now);
        driver.run_to_end(&[]);
        assert_eq!(driver.run.outcome, Some(Outcome::Succeeded));
        assert_eq!(driver.run.progress_of(failed).unwrap().attempt, 2);
        assert_eq!(driver.run.failure, None);
        driver.check_replay();
    }
}

#[test]
fn cancelling_a_rolling_run_uncordons_only_the_current_batch() {
    for reach in [advance_to, fail_at] {
        let mut driver = RunDriver::new(rolling());
        reach(&mut driver, "s02", Action::AwaitReady);
        driver.record(vec![EventKind::RollingBack {
            by: "ops1".to_owned(),
            cause: RollbackCause::Cancel,
        }]);
        driver.run_to_end(&[]);
        assert_eq!(driver.run.outcome, Some(Outcome::Cancelled));
        let cordons =
            ["s01", "s02", "s04"].map(|it| driver.state(&name(it), Action::Cordon).unwrap());
        assert_eq!(
            cordons,
            [StepState::Verified, StepState::Undone, StepState::Pending]
        );
    }
}

fn check_rolling_run(choices: &[u8]) {
    let mut driver = RunDriver::new(rolling());
    driver.run_to_end(choices);
    assert!(
        driver
            .memberships
            .values()
            .all(|it| *it == Membership::Member)
    );
    let run = &driver.run;
    let is_done =
        |server: &str| driver.state(&name(server), Action::Uncordon) == Some(StepState::Verified);
    for (step, progress) in run.progress() {
        let server = step.target.as_str();
        if step.action != Action::Cordon {
            assert_eq!(progress.undo_started_at, None);
        } else if progress.changes && !matches!(run.outcome, Some(Outcome::Stuck(_))) {
            assert!(
                progress.state == StepState::Undone || is_done(server),
                "{server} is still cordoned"
            );
        }
        let mut earlier = BATCHES
            .into_iter()
            .take_while(|batch| !batch.contains(&server))
            .flatten();
        assert!(
            progress.attempt == 0 || earlier.all(|it| is_done(it)),
            "{server} started early"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_rolling_runs_keep_every_member_and_leave_no_cordon(
        choices in prop::collection::vec(prop_oneof![4 => Just(0), 1 => any::<u8>()], 0..80),
    ) {
        check_rolling_run(&choices);
    }
}
