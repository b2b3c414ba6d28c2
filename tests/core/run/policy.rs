//! Tests of failure and rollback policies.

use pooldeck::{
    plan::{Action, Request},
    run::{EventKind, Outcome, RollbackCause, StepState},
};

use super::{
    driver::{Next, RunDriver},
    resize, web,
};
use crate::plan::fixtures::name;

#[test]
fn cancel_after_first_eviction_keeps_the_replacement() {
    for cause in [RollbackCause::Cancel, RollbackCause::Rollback] {
        let mut swap = resize("web", "", "");
        (swap.add, swap.remove) = ([name("s06")].into(), [name("s02")].into());
        let mut driver = RunDriver::new(web().plan(&Request::Resize(swap)).unwrap());
        let drains = |driver: &RunDriver| {
            let mut steps = driver.run.progress();
            steps.any(|(step, at)| step.action == Action::Drain && at.state == StepState::Running)
        };
        while !drains(&driver) {
            match driver.options().swap_remove(0) {
                Next::Events(events) => driver.record(events),
                Next::Wait(until) => driver.now = until,
            }
        }
        let by = "ops1".to_owned();
        driver.record(vec![EventKind::RollingBack { by, cause }]);
        driver.run_to_end(&[]);
        assert_eq!(driver.run.outcome, Some(Outcome::Cancelled));
        assert_eq!(driver.run.outcome_label(), Some("cancelled too late"));
        assert!(driver.run.has_left(&name("s02")));
        driver.check_membership();
        driver.check_replay();
    }
}
