//! The table of servers by phase.

use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_planner::plan::{Action, StepId};
use pooldeck_state::run::{EventKind, StepState};
use pooldeck_status::progress::{RunProgress, ServerProgress};

use super::{Next, RunDriver, plans};

/// Advances until the first step with this action is running.
fn advance_to(driver: &mut RunDriver, action: Action) -> StepId {
    let step = driver
        .run
        .plan()
        .steps
        .iter()
        .find(|it| it.action == action)
        .unwrap()
        .id;
    while driver.run.progress_of(step).unwrap().state != StepState::Running {
        match driver.options().swap_remove(0) {
            Next::Events(events) => driver.record(events),
            Next::Wait(until) => driver.now = until,
        }
    }
    step
}

fn first_row(driver: &RunDriver) -> (String, ServerProgress) {
    let row = RunProgress::new(&driver.run, driver.now).servers.remove(0);
    (
        row.cells
            .iter()
            .flatten()
            .map(|it| it.state.symbol())
            .collect(),
        row,
    )
}

#[test]
fn failure_stays_visible_after_its_rollback() {
    let mut driver = RunDriver::new(plans().remove(1));
    let step = advance_to(&mut driver, Action::Join);
    assert_eq!(first_row(&driver).0, "✓✓◐··");
    let reason = Diagnostic::new(ErrorKind::StepFailed, "kubelet exited");
    let expected = reason.clone().with_hint(Action::Join.spec().hint);
    driver.record(vec![EventKind::Failed { step, reason }]);
    driver.run_to_end(&[]);
    let (symbols, row) = first_row(&driver);
    assert_eq!(symbols, "↶↶✕↶-");
    assert_eq!((row.step, row.error), (Some(step), Some(expected)));
    assert!(RunProgress::new(&driver.run, driver.now).percent < 100);
}

#[test]
fn only_an_error_makes_a_drain_retrying() {
    let mut driver = RunDriver::new(plans().remove(2));
    let step = advance_to(&mut driver, Action::Drain);
    for (kind, expected) in [
        (ErrorKind::Unavailable, "✓✓▲···"),
        (ErrorKind::InProgress, "✓✓◐···"),
    ] {
        driver.record(vec![EventKind::retrying(
            step,
            Diagnostic::new(kind, "not yet"),
            driver.now,
        )]);
        assert_eq!(first_row(&driver).0, expected);
        advance_to(&mut driver, Action::Drain);
        let (symbols, row) = first_row(&driver);
        assert_eq!(symbols, expected, "during the next attempt");
        assert_eq!(row.error.is_none(), kind == ErrorKind::InProgress);
    }
    driver.run_to_end(&[]);
    assert_eq!(RunProgress::new(&driver.run, driver.now).percent, 100);
}
