//! New nodes that are slow to become Ready, or whose CNI pod is rejected.

use jiff::SignedDuration;
use pooldeck_model::{AutomationMode, Bytes, ErrorKind, Role, RunId, ServerName};
use pooldeck_planner::ops::Request;
use pooldeck_sim::fault::CniFault;
use pooldeck_state::{
    run::{Outcome, Run},
    store::command::CommandKind,
};

use crate::support::site::{TestSite, create, joining_server, resize};

fn slow_for(site: &TestSite, minutes: i64) -> CniFault {
    CniFault::SlowUntil(site.sim.clock.now() + SignedDuration::from_mins(minutes))
}

async fn start(
    site: &TestSite,
    request: Request,
    role: Role,
    fault: CniFault,
) -> (RunId, ServerName) {
    let id = site.start(request).await;
    let server = joining_server(&site.run(id), role);
    site.sim.machine(&server, |it| it.faults.cni = Some(fault));
    (id, server)
}

async fn wait_for_timeout(site: &TestSite, id: RunId) -> Run {
    site.idle_until("the run pauses", |it| {
        it.runs[&id].needs_operator().then_some(())
    })
    .await;
    let run = site.run(id);
    assert!(run.has_timed_out() && run.rollback.is_none() && run.skipped.is_empty());
    assert_eq!(run.failure.as_ref().unwrap().kind, ErrorKind::Timeout);
    run
}

#[tokio::test(start_paused = true)]
async fn create_waits_while_the_cni_pod_is_starting() {
    let site = TestSite::small();
    site.captain();
    let fault = slow_for(&site, 12);
    let (id, _) = start(&site, create("fast", 4, 4), Role::Worker, fault).await;
    assert_eq!(site.wait_for_outcome(id).await, Outcome::Succeeded);
    assert_eq!(site.run(id).interventions, []);
}

#[tokio::test(start_paused = true)]
async fn grow_pauses_at_the_ready_timeout_and_resume_waits_again() {
    let site = TestSite::small();
    site.configure_fleet(|it| it.ready_timeout = "150s".parse().unwrap());
    site.captain();
    let fault = slow_for(&site, 5);
    let (id, server) = start(&site, resize("web", "+4"), Role::Worker, fault).await;
    let run = wait_for_timeout(&site, id).await;
    assert!(run.failure.unwrap().summary().contains("is starting"));

    site.submit(CommandKind::Resume(id)).await;
    assert_eq!(site.wait_for_outcome(id).await, Outcome::Succeeded);
    assert!(site.run(id).has_joined(&server));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn timeout_names_its_cause_wherever_it_falls_in_an_attempt() {
    for seconds in [120, 130, 140] {
        let site = TestSite::small();
        let timeout = format!("{seconds}s").parse().unwrap();
        site.configure_fleet(|settings| settings.ready_timeout = timeout);
        site.captain();

        let fault = slow_for(&site, 5);
        let (id, _) = start(&site, resize("web", "+4"), Role::Worker, fault).await;
        let failure = wait_for_timeout(&site, id).await.failure.unwrap();
        assert!(failure.summary().contains("is starting"), "{failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_cni_pod_pauses_early_and_cancel_rolls_back() {
    for (request, role) in [
        (resize("web", "+4"), Role::Worker),
        (create("fast", 4, 4), Role::ControlPlane),
    ] {
        let site = TestSite::small();
        site.captain();
        let members = || ["web", "fast"].map(|it| site.pool(it).map(|it| it.members));
        let before = members();
        let (id, server) = start(&site, request, role, CniFault::Rejected).await;
        let run = wait_for_timeout(&site, id).await;
        assert!(!run.has_joined(&server));
        assert!(run.last_event_at < run.record.accepted + SignedDuration::from_mins(3));
        assert!(run.failure.unwrap().summary().contains("webhook"));

        site.submit(site.with_pool_name(CommandKind::Cancel(id)))
            .await;
        assert_eq!(site.wait_for_outcome(id).await, Outcome::Cancelled);
        assert!(site.run(id).reverted.is_empty());
        assert_eq!(members(), before);
        site.assert_consistent();
    }
}

#[tokio::test(start_paused = true)]
async fn automatic_run_rolls_back_instead_of_pausing() {
    let site = TestSite::uniform(&[("web", 1)], 3);
    site.configure("web", |it| it.autoscale = AutomationMode::Auto);
    site.captain();
    site.sim
        .deploy("web", "ml/train", 2, None, (10_000, Bytes::gib(1)));
    let id = site
        .wait_until("autoscale starts a run", |it| {
            Some(it.runs.values().find(|it| it.automation().is_some())?.id())
        })
        .await;
    let server = joining_server(&site.run(id), Role::Worker);
    site.sim
        .machine(&server, |it| it.faults.cni = Some(CniFault::Rejected));
    site.wait_for_outcome(id).await;
    let run = site.run(id);
    let was_paused = run
        .interventions
        .iter()
        .any(|entry| entry.description == "paused");
    assert!(!was_paused && run.failed_to_join().eq([&server]));
}
