//! Tests of retry scheduling, deadline extensions and PDB overrides.

use jiff::SignedDuration;
use pooldeck_fixtures::run_driver::RunDriver;
use pooldeck_model::{Diagnostic, Epoch, ErrorKind};
use pooldeck_planner::plan::Action;
use pooldeck_state::run::{BlockCause, BlockedPod, EventKind, Reply};

use super::plans;

#[test]
fn outage_and_queue_time_extend_the_deadline() {
    let mut driver = RunDriver::new(plans().swap_remove(1));
    let step = driver.run.plan().steps[0].id;
    let started = |attempt| EventKind::Started {
        step,
        attempt,
        changes: true,
        executor: None,
    };
    driver.apply(started(1));
    let (reason, after) = (
        Diagnostic::new(ErrorKind::StepFailed, "no route"),
        driver.now,
    );
    driver.apply(EventKind::Retrying {
        step,
        reason,
        after,
        unreachable_for: SignedDuration::from_mins(9),
    });
    // No step may start, as after `pooldeck stop --all` or during a suspected partition.
    driver.now += SignedDuration::from_mins(30);
    // The timeout is computed before the `Started` event is stored.
    let at_start = |epoch| {
        driver
            .run
            .progress_at_start(step, epoch, driver.now)
            .unwrap()
    };
    assert_eq!(
        at_start(driver.run.epoch).grace,
        SignedDuration::from_mins(39)
    );
    assert_eq!(
        at_start(Epoch(driver.run.epoch.0 + 1)).grace,
        SignedDuration::from_mins(30)
    );
    // If the initial check is inconclusive, the queue time is stored with the retry.
    let waited = |epoch| driver.run.queue_time(step, epoch, driver.now);
    assert_eq!(waited(driver.run.epoch), SignedDuration::from_mins(30));
    assert_eq!(
        waited(Epoch(driver.run.epoch.0 + 1)),
        SignedDuration::ZERO,
        "a new epoch restarts the timeout"
    );
    driver.apply(started(2));
    let grace = driver.run.progress_of(step).unwrap().grace;
    assert_eq!(grace, SignedDuration::from_mins(39));
}

#[test]
fn retry_is_due_after_clock_is_set_back() {
    let mut driver = RunDriver::new(plans().swap_remove(1));
    let step = driver.run.plan().steps[0].id;
    let is_due_after = |driver: &mut RunDriver, by: SignedDuration| {
        driver.apply(EventKind::Started {
            step,
            attempt: 1,
            changes: true,
            executor: None,
        });
        driver.apply(EventKind::Retrying {
            step,
            reason: Diagnostic::new(ErrorKind::StepFailed, "no route"),
            after: driver.now + by,
            unreachable_for: SignedDuration::ZERO,
        });
        let ready = driver.run.ready(driver.now);
        ready.iter().any(|job| job.step == step)
    };
    assert!(!is_due_after(&mut driver, SignedDuration::from_secs(2)));
    assert!(is_due_after(&mut driver, SignedDuration::from_hours(1)));
}

#[test]
fn overridden_pdb_is_ignored_in_late_reports() {
    let drains = |step: &&pooldeck_planner::plan::Step| step.action == Action::Drain;
    let mut plans = plans().into_iter();
    let plan = plans.find(|plan| plan.steps.iter().any(|it| drains(&it)));
    let mut driver = RunDriver::new(plan.unwrap());
    let drain = driver.run.plan().steps.iter().find(drains).unwrap();
    let (step, server) = (drain.id, drain.target.clone());
    let blocked_pod = |budget: &str| BlockedPod {
        pod: format!("{budget}-1"),
        owner: "StatefulSet pg".to_owned(),
        cause: BlockCause::Pdb {
            name: budget.to_owned(),
            ready: 2,
            total: 2,
            unhealthy: false,
        },
    };
    let report = EventKind::Blocked {
        step,
        pods: vec![blocked_pod("db/pg"), blocked_pod("web/shop")],
    };
    let blocked_count = |driver: &RunDriver| {
        let blocked = driver.run.blocked.get(&step);
        blocked.map_or(0, |it| it.pods.len())
    };
    driver.apply(report.clone());
    assert_eq!(blocked_count(&driver), 2);
    for (left, budget) in [(1, "db/pg"), (0, "web/shop")] {
        driver.apply(EventKind::Answered {
            server: server.clone(),
            by: "me".to_owned(),
            reply: Reply::Force([format!("pdb:{budget}")].into()),
        });
        assert_eq!(blocked_count(&driver), left);
        driver.apply(report.clone());
        assert_eq!(blocked_count(&driver), left);
    }
}
