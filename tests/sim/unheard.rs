
use pooldeck::{
    fleet::Role,
    plan::Action,
    run::{Outcome, StepState},
};

use crate::site::{TestSite, create, joining_server};

#[tokio::test(start_paused = true)]
async fn run_ends_when_server_and_controller_fail_together() {
    let site = TestSite::new(18, 3);
    let first = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let control_plane = joining_server(&site.run(run), Role::ControlPlane);
    site.wait_for_step(run, Action::Prepare, &control_plane, &StepState::Running)
        .await;
    first.abort();
    site.rack.power_off(&control_plane);

    let second = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(outcome, Outcome::Failed(_) | Outcome::Stuck(_)),
        "{outcome:?}"
    );
    site.rack.power_on(&control_plane);
    site.wait_until("cleanup finished", |it| it.records[&control_plane].pending_cleanup.is_none().then_some(()))
        .await;
    second.abort();
}
