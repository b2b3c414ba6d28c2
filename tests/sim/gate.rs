//! Changes made during a run: pause and cancel, inventory edits, reboots, edited claims and
//! replaced machines.

use std::time::Duration;

use pooldeck::{
    fleet::{self, MachineId, Role, RunId, ServerName, ConnectErrorKind, ScriptVerb},
    plan::{Action, MemberChange},
    run::{Outcome, StepState},
    sim::ScriptFault,
    store::{
        record::{CommandResult, CommandKind},
        snapshot::Snapshot,
    },
};

use crate::{
    crash::remove_worker,
    site::{TestSite, create, joining_server, resize, step_state, describe_run},
};

pub fn first_control_plane(site: &TestSite, pool: &str) -> ServerName {
    let pool = site.pool(pool).unwrap();
    let (server, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    server.clone()
}

/// Starts removing a worker and returns while the drain's first check is in progress.
pub async fn start_slow_drain_check(site: &TestSite) -> (RunId, ServerName) {
    let host = first_control_plane(site, "web");
    site.rack
        .inject_fault(&host, "drain", ScriptVerb::Check, ScriptFault::Slow(60), 1);
    let request = remove_worker(site, "web");
    let run = site.start(request).await;
    let leaving = site.run(run).plan().summary.outgoing[0].server.clone();
    site.wait_for_step(run, Action::Cordon, &leaving, &StepState::Verified)
        .await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    (run, leaving)
}

#[tokio::test(start_paused = true)]
async fn step_cancelled_during_check_never_starts() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    site.submit(CommandKind::Cancel(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    let ended = site.run(run);
    assert_eq!(step_state(&ended, Action::Drain, &leaving), StepState::Pending);
    assert!(site.pool("web").unwrap().members.contains_key(&leaving));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn step_paused_during_check_starts_on_resume() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    site.submit(CommandKind::Pause(run)).await;
    tokio::time::sleep(Duration::from_mins(20)).await;
    let paused = site.run(run);
    assert_eq!(step_state(&paused, Action::Drain, &leaving), StepState::Pending);
    site.submit(CommandKind::Resume(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failure_does_not_clear_pause() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let server = joining_server(&site.run(run), Role::ControlPlane);
    site.rack.inject_fault(&server, "init", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    site.wait_for_step(run, Action::Init, &server, &StepState::Running)
        .await;
    site.submit(CommandKind::Pause(run)).await;
    let is_rolling_back = |snapshot: &Snapshot| snapshot.runs[&run].rollback.as_ref().map(|_| ());
    site.wait_until("failed", is_rolling_back).await;
    tokio::time::sleep(Duration::from_mins(10)).await;
    let paused = site.run(run);
    assert!(paused.paused.is_some(), "{}", describe_run(&paused));
    let undone = paused.progress().filter(|(_, it)| it.undo_started_at.is_some());
    assert_eq!(undone.count(), 0, "{}", describe_run(&paused));
    site.submit(CommandKind::Resume(run)).await;
    assert!(matches!(site.wait_for_outcome(run).await, Outcome::Failed(_)));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn different_machine_at_same_address_is_not_modified() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.rack
        .inject_fault(&server, "prepare", ScriptVerb::Check, ScriptFault::Slow(5), 1);
    site.wait_until("claimed", |_| site.rack.claim(&server)).await;
    let before = site.rack.machine(&server, |machine| {
        let other = MachineId("00000000000000000000000000000000".to_owned());
        std::mem::replace(&mut machine.hardware.machine, other)
    });
    let applied = site.rack.applied(&server);
    tokio::time::sleep(Duration::from_hours(1)).await;
    assert_eq!(
        site.rack.applied(&server),
        applied,
        "{}",
        describe_run(&site.run(run))
    );
    site.rack.machine(&server, |machine| {
        machine.hardware.machine = before.unwrap();
    });
    site.submit(CommandKind::Resume(run)).await;
    site.wait_for_outcome(run).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn control_plane_login_failure_is_not_blamed_on_joining_server() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let host = first_control_plane(&site, "batch");
    let run = site.start(resize("batch", "+4")).await;
    let joining = joining_server(&site.run(run), Role::Worker);
    site.rack
        .inject_fault(&joining, "join", ScriptVerb::Check, ScriptFault::Slow(20), 1);
    site.wait_for_step(run, Action::Network, &joining, &StepState::Verified)
        .await;
    site.rack
        .set_connect_error(&host, Some(ConnectErrorKind::Authentication));
    let waiting = site.wait_until("server waiting", |snapshot| {
        let waiting = &snapshot.runs[&run].waiting;
        (!waiting.is_empty()).then(|| waiting.clone())
    });
    let waiting = waiting.await;
    assert_eq!(waiting.keys().collect::<Vec<_>>(), [&host]);
    site.rack.set_connect_error(&host, None);
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn released_server_is_spare_only_after_new_probe() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(remove_worker(&site, "web")).await;
    let leaving = site.run(run).plan().summary.outgoing[0].server.clone();
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let snapshot = site.snapshot();
    let left = snapshot.fleet.released_at[&leaving];
    let now = site.rack.clock.now();
    let mut observed = snapshot.observed.servers[&leaving].clone();
    observed.last_seen = Some(left);
    let state_of = |observed| fleet::server_state(&snapshot.fleet, Some(observed), &leaving, now);
    assert_eq!(state_of(&observed).label(), "unknown");
    site.wait_until("probed again", |snapshot| {
        (snapshot.observed.servers[&leaving].last_seen > Some(left)).then_some(())
    })
    .await;
    site.start(resize("web", "+1")).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn unexpected_reboot_awaits_operator() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.rack
        .inject_fault(&server, "join", ScriptVerb::Apply, ScriptFault::Reboots(300), 1);
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    let expected = format!("it was rebooted while run {run} worked on it\nhint: ");
    assert!(reason.starts_with(&expected), "{reason}");
    tokio::time::sleep(Duration::from_hours(1)).await;
    assert!(site.run(run).is_open());
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn run_with_rebooted_server_can_be_cancelled() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.rack
        .inject_fault(&server, "join", ScriptVerb::Apply, ScriptFault::Reboots(300), 1);
    site.wait_until_awaiting_operator(run, &server).await;
    site.submit(CommandKind::Cancel(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn external_uncordon_awaits_operator_then_cordons_again() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    site.rack.cluster("web", |cluster| {
        cluster.nodes.get_mut(leaving.as_str()).unwrap().cordoned = None;
    });
    let reason = site.wait_until_awaiting_operator(run, &leaving).await;
    assert!(
        reason.starts_with("it was uncordoned by somebody else"),
        "{reason}"
    );
    tokio::time::sleep(Duration::from_hours(1)).await;
    let waiting = site.run(run);
    assert_eq!(step_state(&waiting, Action::StopKubelet, &leaving), StepState::Pending);
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn resume_is_rejected_when_server_is_no_longer_spare() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let plan = site.plan(&create("fast", 4, 4)).await.unwrap();
    let worker = |it: &&MemberChange| it.role == Role::Worker;
    let server = plan.summary.incoming.iter().find(worker).unwrap();
    let server = server.server.clone();
    site.rack
        .inject_fault(&server, "claim", ScriptVerb::Check, ScriptFault::Slow(60), 1);
    let run = site.start(create("fast", 4, 4)).await;
    site.submit(CommandKind::Pause(run)).await;
    let set_listeners = |listeners: &[&str]| {
        site.rack.machine(&server, |machine| {
            machine.foreign.listeners = listeners.iter().map(ToString::to_string).collect();
        });
    };
    set_listeners(&["mysqld on 3306"]);
    let answer = site.submit(CommandKind::Resume(run)).await;
    let CommandResult::Rejected(reason) = answer else {
        panic!("{answer:?}");
    };
    let expected = format!("{server} is no longer spare: in use: ");
    assert!(reason.contains(&expected), "{reason}");
    assert!(site.run(run).paused.is_some());
    set_listeners(&[]);
    site.submit(CommandKind::Resume(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.assert_consistent();
    captain.abort();
}
