//! Changes made during a run: pause and cancel, inventory edits, reboots, edited claims and
//! replaced machines.

use std::{collections::BTreeMap, time::Duration};

use pooldeck_model::{ConnectErrorKind, MachineId, Role, RunId, ScriptVerb, Server, ServerName};
use pooldeck_planner::plan::{Action, MemberChange};
use pooldeck_sim::{ScriptFault, cluster::SimPod};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{
        Commit, Store,
        command::{CommandKind, CommandResult},
        record::key,
        snapshot::Snapshot,
    },
};
use tokio::time::timeout;

use crate::{
    crash::remove_worker,
    support::site::{TestSite, create, describe_run, joining_server, resize, step_state},
};

pub fn first_control_plane(site: &TestSite, pool: &str) -> ServerName {
    let pool = site.pool(pool).unwrap();
    let (server, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    server.clone()
}

/// Starts removing a worker and returns while the drain's first check is in progress.
pub async fn start_slow_drain_check(site: &TestSite) -> (RunId, ServerName) {
    let host = first_control_plane(site, "web");
    site.sim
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
    let site = TestSite::small();
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    let ended = site.run(run);
    assert_eq!(
        step_state(&ended, Action::Drain, &leaving),
        StepState::Pending
    );
    assert!(site.pool("web").unwrap().members.contains_key(&leaving));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn step_paused_during_check_starts_on_resume() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    site.submit(CommandKind::Pause(run)).await;
    site.idle_for(Duration::from_mins(20)).await;
    let paused = site.run(run);
    assert_eq!(
        step_state(&paused, Action::Drain, &leaving),
        StepState::Pending
    );
    site.submit(CommandKind::Resume(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failure_does_not_clear_pause() {
    let site = TestSite::with_pools(&["lab"], 2);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let server = joining_server(&site.run(run), Role::ControlPlane);
    site.sim
        .inject_fault(&server, "init", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    site.wait_for_step(run, Action::Init, &server, &StepState::Running)
        .await;
    site.submit(CommandKind::Pause(run)).await;
    let is_rolling_back = |snapshot: &Snapshot| snapshot.runs[&run].rollback.as_ref().map(|_| ());
    site.idle_until("failed", is_rolling_back).await;
    site.idle_for(Duration::from_mins(10)).await;
    let paused = site.run(run);
    assert!(paused.paused.is_some(), "{}", describe_run(&paused));
    let undone = paused
        .progress()
        .filter(|(_, it)| it.undo_started_at.is_some());
    assert_eq!(undone.count(), 0, "{}", describe_run(&paused));
    site.submit(CommandKind::Resume(run)).await;
    assert!(matches!(
        site.wait_for_outcome(run).await,
        Outcome::Failed(_)
    ));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn different_machine_at_same_address_is_not_modified() {
    let site = TestSite::with_pools(&["web"], 1);
    let captain = site.captain();
    let run = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.sim.inject_fault(
        &server,
        "prepare",
        ScriptVerb::Check,
        ScriptFault::Slow(5),
        1,
    );
    site.wait_until("claimed", |_| site.sim.claim(&server))
        .await;
    let before = site.sim.machine(&server, |machine| {
        let other = MachineId("00000000000000000000000000000000".to_owned());
        std::mem::replace(&mut machine.hardware.machine, other)
    });
    let applied = site.sim.applied(&server);
    site.idle_for(Duration::from_hours(1)).await;
    assert_eq!(
        site.sim.applied(&server),
        applied,
        "{}",
        describe_run(&site.run(run))
    );
    site.sim.machine(&server, |machine| {
        machine.hardware.machine = before.unwrap();
    });
    site.submit(CommandKind::Resume(run)).await;
    site.wait_for_outcome(run).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn control_plane_login_failure_is_not_blamed_on_joining_server() {
    let site = TestSite::small();
    let captain = site.captain();
    let host = first_control_plane(&site, "web");
    let run = site.start(resize("web", "+4")).await;
    let joining = joining_server(&site.run(run), Role::Worker);
    site.sim.inject_fault(
        &joining,
        "join",
        ScriptVerb::Check,
        ScriptFault::Slow(20),
        1,
    );
    site.wait_for_step(run, Action::Prepare, &joining, &StepState::Verified)
        .await;
    site.sim
        .set_connect_error(&host, Some(ConnectErrorKind::Authentication));
    let waiting = site.wait_until("server waiting", |snapshot| {
        let waiting = &snapshot.runs[&run].waiting;
        (!waiting.is_empty()).then(|| waiting.clone())
    });
    let waiting = waiting.await;
    assert_eq!(waiting.keys().collect::<Vec<_>>(), [&host]);
    site.sim.set_connect_error(&host, None);
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn released_server_is_spare_only_after_new_probe() {
    let site = TestSite::with_pools(&["web"], 2);
    let captain = site.captain();
    let run = site.start(remove_worker(&site, "web")).await;
    let leaving = site.run(run).plan().summary.outgoing[0].server.clone();
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let snapshot = site.snapshot();
    let left = snapshot.fleet.released_at[&leaving];
    let now = site.sim.clock.now();
    let mut observed = snapshot.observed.servers[&leaving].clone();
    observed.facts_at = Some(left);
    let state_of =
        |observed| pooldeck_model::server_state(&snapshot.fleet, Some(observed), &leaving, now);
    assert_eq!(state_of(&observed).label(), "unknown");
    site.wait_until("probed again", |snapshot| {
        (snapshot.observed.servers[&leaving].facts_at > Some(left)).then_some(())
    })
    .await;
    site.start(resize("web", "+1")).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn unexpected_reboot_awaits_operator() {
    let site = TestSite::with_pools(&["web"], 1);
    let captain = site.captain();
    let run = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.sim.inject_fault(
        &server,
        "join",
        ScriptVerb::Apply,
        ScriptFault::Reboots(300),
        1,
    );
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    let expected = format!("server was rebooted during run {run}\nhint: ");
    assert!(reason.starts_with(&expected), "{reason}");
    site.idle_for(Duration::from_hours(1)).await;
    assert!(site.run(run).is_open());
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn run_with_rebooted_server_can_be_cancelled() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.sim.inject_fault(
        &server,
        "join",
        ScriptVerb::Apply,
        ScriptFault::Reboots(300),
        1,
    );
    site.wait_until_awaiting_operator(run, &server).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn external_uncordon_awaits_operator_then_cordons_again() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    site.sim.cluster("web", |cluster| {
        cluster
            .nodes
            .get_mut(leaving.as_str())
            .unwrap()
            .unschedulable = false;
    });
    let reason = site.wait_until_awaiting_operator(run, &leaving).await;
    assert!(
        reason.starts_with("server was uncordoned outside pooldeck"),
        "{reason}"
    );
    site.idle_for(Duration::from_hours(1)).await;
    let waiting = site.run(run);
    assert_eq!(
        step_state(&waiting, Action::StopKubelet, &leaving),
        StepState::Pending
    );
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn resume_is_rejected_when_server_is_no_longer_spare() {
    let site = TestSite::small();
    let captain = site.captain();
    let plan = site.plan(&create("fast", 4, 4)).await.unwrap();
    let worker = |it: &&MemberChange| it.role == Role::Worker;
    let server = plan.summary.incoming.iter().find(worker).unwrap();
    let server = server.server.clone();
    site.sim.inject_fault(
        &server,
        "claim",
        ScriptVerb::Check,
        ScriptFault::Slow(60),
        1,
    );
    let run = site.start(create("fast", 4, 4)).await;
    site.submit(CommandKind::Pause(run)).await;
    let set_listeners = |listeners: &[&str]| {
        site.sim.machine(&server, |machine| {
            machine.foreign.listeners = listeners.iter().map(ToString::to_string).collect();
        });
    };
    set_listeners(&["mysqld on 3306"]);
    let answer = site.submit(CommandKind::Resume(run)).await;
    let CommandResult::Rejected(reason) = answer else {
        panic!("{answer:?}");
    };
    let expected = format!("{server} is no longer spare: in use: ");
    assert!(reason.message.contains(&expected), "{reason}");
    assert!(site.run(run).paused.is_some());
    set_listeners(&[]);
    site.submit(CommandKind::Resume(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.assert_consistent();
    captain.abort();
}

/// Starts adding a worker to `web` and returns while the join's first check is in progress.
async fn start_slow_join_check(site: &TestSite) -> (RunId, ServerName) {
    let run = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.sim
        .inject_fault(&server, "join", ScriptVerb::Check, ScriptFault::Slow(30), 1);
    site.wait_for_step(run, Action::Prepare, &server, &StepState::Verified)
        .await;
    (run, server)
}

pub fn edit_inventory(site: &TestSite, edit: impl FnOnce(&mut BTreeMap<ServerName, Server>)) {
    let mut listed = site.snapshot().inventory;
    edit(&mut listed.servers);
    let listed = serde_json::to_string(&listed).unwrap();
    let mut commit = Commit::default();
    commit
        .writes
        .insert(key::INVENTORY.to_owned(), Some(listed));
    site.store.commit(&commit).unwrap();
}

/// Omits the manual procedure, which is uploaded for as long as the run holds the server.
fn applied_steps(site: &TestSite, server: &ServerName) -> Vec<String> {
    let mut applied = site.sim.applied(server);
    applied.retain(|line| !line.contains(" manual "));
    applied
}

fn set_claim_epoch(site: &TestSite, server: &ServerName, epoch: u64) {
    site.sim.with(|world| {
        let machine = world.machines.get_mut(server).unwrap();
        machine.disk.claim.as_mut().unwrap().epoch = epoch;
    });
}

#[tokio::test(start_paused = true)]
async fn disabled_joining_server_waits_until_enabled() {
    let site = TestSite::with_pools(&["web"], 1);
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    edit_inventory(&site, |all| all.get_mut(&server).unwrap().enabled = false);
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(
        reason.starts_with("server was disabled in the inventory"),
        "{reason}"
    );
    let done = applied_steps(&site, &server);
    site.idle_for(Duration::from_hours(1)).await;
    assert_eq!(applied_steps(&site, &server), done);
    let refused = site.submit(CommandKind::Resume(run)).await;
    assert!(
        matches!(&refused, CommandResult::Rejected(reason) if reason.to_string().contains("is no longer enabled")),
        "{refused:?}"
    );
    edit_inventory(&site, |all| all.get_mut(&server).unwrap().enabled = true);
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

/// Restarts the captain mid-run and fails its fence on the joining server `times` times.
async fn run_with_failing_fence(site: &TestSite, times: u32) -> (Outcome, String) {
    let captain = site.captain();
    let (run, server) = start_slow_join_check(site).await;
    captain.abort();
    site.sim.inject_fault(
        &server,
        "fence",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        times,
    );
    let captain = site.captain();
    let ended = timeout(Duration::from_hours(1), site.wait_for_outcome(run)).await;
    captain.abort();
    (ended.unwrap(), describe_run(&site.run(run)))
}

#[tokio::test(start_paused = true)]
async fn failing_fence_is_retried_until_timeout() {
    let site = TestSite::small();
    let (outcome, details) = run_with_failing_fence(&site, 20).await;
    assert_eq!(outcome, Outcome::Succeeded, "{details}");
    site.assert_consistent();
    let site = TestSite::small();
    let (outcome, details) = run_with_failing_fence(&site, u32::MAX).await;
    assert_ne!(outcome, Outcome::Succeeded, "{details}");
    assert!(details.contains("failed to fence"), "{details}");
}

#[tokio::test(start_paused = true)]
async fn edited_claim_blocks_only_its_server() {
    let site = TestSite::with_pools(&["web"], 3);
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    let epoch = site.sim.claim(&server).unwrap().epoch;
    set_claim_epoch(&site, &server, 999_999);
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(reason.contains("an edited claim"), "{reason}");
    let other = site.start(create("fast", 4, 4)).await;
    assert_eq!(site.wait_for_outcome(other).await, Outcome::Succeeded);
    assert!(!captain.is_finished());
    set_claim_epoch(&site, &server, epoch);
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn node_with_different_machine_id_is_not_drained() {
    let site = TestSite::small();
    let captain = site.captain();
    let (run, leaving) = start_slow_drain_check(&site).await;
    let pods = |site: &TestSite| {
        let on = |pod: &&SimPod| pod.node.as_deref() == Some(leaving.as_str());
        site.sim
            .cluster("web", |cluster| cluster.pods.iter().filter(on).count())
            .unwrap()
    };
    let before = pods(&site);
    assert!(before > 0);
    site.sim.cluster("web", |cluster| {
        cluster.nodes.get_mut(leaving.as_str()).unwrap().machine = "f".repeat(32);
    });
    site.wait_for_outcome(run).await;
    let failed = site.run(run).reverted;
    let reason = failed.get(&leaving).unwrap();
    assert!(
        reason.message.contains("has a different machine ID"),
        "{reason}"
    );
    assert_eq!(pods(&site), before);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn joining_server_removed_from_inventory_waits() {
    let site = TestSite::small();
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    let mut line = None;
    edit_inventory(&site, |all| line = all.remove(&server));
    site.wait_until_awaiting_operator(run, &server).await;
    let done = applied_steps(&site, &server);
    let refused = site.submit(CommandKind::Resume(run)).await;
    assert!(
        matches!(&refused, CommandResult::Rejected(reason) if reason.to_string().contains("is no longer enabled")),
        "{refused:?}"
    );
    site.idle_for(Duration::from_mins(10)).await;
    assert_eq!(applied_steps(&site, &server), done);
    edit_inventory(&site, |all| drop(all.insert(server.clone(), line.unwrap())));
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cancel_leaves_inaccessible_server_pending_cleanup() {
    let site = TestSite::small();
    let captain = site.captain();
    let (run, server) = start_slow_join_check(&site).await;
    site.sim
        .set_connect_error(&server, Some(ConnectErrorKind::Authentication));
    site.wait_until("server waiting", |snapshot| {
        let waiting = &snapshot.runs[&run].waiting;
        waiting.contains_key(&server).then_some(())
    })
    .await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(outcome, Outcome::Stuck(_) | Outcome::Cancelled),
        "{outcome:?}"
    );
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&server));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn power_loss_after_join_does_not_fail_the_join() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    // Three checks: not joined yet; a slow one during which power is lost; kubelet not yet running
    // after boot.
    for fault in [
        ScriptFault::Fails(1),
        ScriptFault::Slow(60),
        ScriptFault::Fails(1),
    ] {
        site.sim
            .inject_fault(&server, "join", ScriptVerb::Check, fault, 1);
    }
    let steps = site.run(run).plan().steps.clone();
    let join = steps.iter().find(|step| step.action == Action::Join);
    let line = format!("{} {} apply", run.0, join.unwrap().id.0);
    site.wait_until("joined", |_| {
        site.sim.applied(&server).contains(&line).then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    site.sim.power_off(&server);
    tokio::time::sleep(Duration::from_secs(5)).await;
    site.sim.power_on(&server);
    site.wait_until_awaiting_operator(run, &server).await;
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn disabled_server_gets_the_sudo_password_only_while_it_is_in_a_pool() {
    let site = TestSite::uniform(&[("web", 1)], 1);
    edit_inventory(&site, |servers| {
        // No captain has stored the inventory yet.
        servers.clone_from(&site.fleet.inventory);
        for server in servers.values_mut() {
            server.enabled = false;
            server.access.sudo_password = true;
        }
    });

    let fleet = site.snapshot().fleet;
    let withheld = fleet
        .servers
        .values()
        .filter(|server| server.is_sudo_password_withheld());
    let is_member: Vec<_> = withheld
        .map(|server| fleet.pool_of(&server.name).is_some())
        .collect();
    assert_eq!(is_member, [false]);
}
