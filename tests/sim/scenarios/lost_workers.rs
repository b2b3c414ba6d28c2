//! Lost workers (unreachable over SSH and `NotReady`) are force-removed only on request.

use std::time::Duration;

use pooldeck_model::{
    ConnectErrorKind, MachineId, Role, RunId, ScriptVerb, ServerName, ServerState, server_state,
};
use pooldeck_planner::{
    ops::Request,
    plan::{Action, Confirmation},
};
use pooldeck_sim::{ScriptFault, host::SimHost};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{
        command::{CommandKind, CommandResult},
        metadata::MetadataUpdate,
        snapshot::Snapshot,
    },
};

use super::{interference::first_control_plane, maintenance::maintain};
use crate::{
    crash::remove_worker,
    support::site::{TestSite, describe_run, destroy, resize},
};

fn is_unreachable(snapshot: &Snapshot, server: &ServerName) -> bool {
    let observed = snapshot.observed.servers.get(server);
    observed.is_some_and(|observed| observed.error.is_some())
}

/// Powers off a worker of `web` and waits until it is lost. Returns it and a request to remove it.
async fn lose_worker(site: &TestSite) -> (ServerName, Request) {
    let pool = site.pool("web").unwrap();
    let (dead, _) = pool.with_role(Role::Worker).next().unwrap();
    site.sim.power_off(dead);
    site.wait_until("server lost", |snapshot| {
        let nodes = &snapshot.observed.pools.get(&pool.name)?.nodes;
        let node = nodes.get(dead.as_str())?;
        let unreachable = is_unreachable(snapshot, dead);
        (unreachable && !node.ready).then_some(())
    })
    .await;
    (dead.clone(), remove_worker(site, "web"))
}

#[tokio::test(start_paused = true)]
async fn lost_worker_is_removed_and_pending_cleanup() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, request) = lose_worker(&site).await;
    let plan = site.plan(&request).await.unwrap();
    let lost = plan.summary.all_lost(0).join("\n");
    assert!(lost.contains(dead.as_str()), "{lost}");
    assert!(matches!(
        plan.summary.confirm,
        Confirmation::TypeName { .. }
    ));
    let run = site.start(request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(!site.pool("web").unwrap().members.contains_key(&dead));
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&dead));
    site.sim.power_on(&dead);
    site.wait_for_cleanup(&dead).await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn lost_worker_does_not_block_growth() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, _) = lose_worker(&site).await;
    let params = resize("web", "+4");
    let plan = site.plan(&params).await.unwrap();
    let notes = plan.summary.notes.join("\n");
    assert!(
        notes.contains(&format!("{dead} is lost and is skipped")),
        "{notes}"
    );
    let run = site.start(params).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn new_captain_does_not_wait_for_force_removed_server() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, request) = lose_worker(&site).await;
    let pool = site.pool("web").unwrap();
    let (control_plane, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    site.sim.inject_fault(
        control_plane,
        "remove-node",
        ScriptVerb::Apply,
        ScriptFault::Slow(20),
        1,
    );
    let run = site.start(request).await;
    site.wait_for_step(run, Action::RemoveNode, &dead, &StepState::Running)
        .await;
    captain.abort();
    let captain = site.captain();
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&dead));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn unreachable_worker_with_ready_node_is_not_force_removed() {
    let site = TestSite::small();
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let (unreachable, _) = pool.with_role(Role::Worker).next().unwrap();
    site.sim
        .set_connect_error(unreachable, Some(ConnectErrorKind::Unreachable));
    site.wait_until("unreachable", |snapshot| {
        is_unreachable(snapshot, unreachable).then_some(())
    })
    .await;
    let plan = site.plan(&remove_worker(&site, "web")).await.unwrap();
    let steps = plan.steps.iter().filter(|step| step.target == *unreachable);
    let actions: Vec<Action> = steps.map(|step| step.action).collect();
    assert!(
        actions.contains(&Action::Drain) && actions.contains(&Action::Release),
        "{actions:?}"
    );
    captain.abort();
}

/// Starts removing a lost worker, with a slow first check of the node deletion.
async fn start_slow_node_removal(site: &TestSite) -> (RunId, ServerName) {
    let (dead, request) = lose_worker(site).await;
    let pool = site.pool("web").unwrap();
    let (control_plane, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    site.sim.inject_fault(
        control_plane,
        "remove-node",
        ScriptVerb::Check,
        ScriptFault::Slow(300),
        1,
    );
    (site.start(request).await, dead)
}

#[tokio::test(start_paused = true)]
async fn lost_worker_that_returns_before_node_deletion_stays() {
    let site = TestSite::small();
    let captain = site.captain();
    let (run, dead) = start_slow_node_removal(&site).await;
    site.sim.power_on(&dead);
    let outcome = site.wait_for_outcome(run).await;
    let without = Outcome::SucceededWithout(vec![dead.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    let reason = site.run(run).reverted[&dead].to_string();
    assert!(reason.contains("is Ready again"), "{reason}");
    assert!(site.pool("web").unwrap().members.contains_key(&dead));
    assert!(site.snapshot().fleet.pending_cleanups.is_empty());
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn force_removal_can_be_paused_and_resumed() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, dead) = start_slow_node_removal(&site).await;
    site.submit(CommandKind::Pause(run)).await;
    site.idle_for(Duration::from_hours(1)).await;
    let resumed = site.submit(CommandKind::Resume(run)).await;
    assert_eq!(resumed, CommandResult::Run(run));
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(!site.pool("web").unwrap().members.contains_key(&dead));
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&dead));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn lost_worker_stays_if_its_replacement_fails() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, request) = lose_worker(&site).await;
    let Request::Resize(mut params) = request else {
        unreachable!()
    };
    let spare = site
        .wait_until("spare", |snapshot| {
            let fleet = &snapshot.fleet;
            let now = site.sim.clock.now();
            let spare = |name: &&ServerName| {
                let observed = snapshot.observed.servers.get(*name);
                server_state(fleet, observed, name, now) == ServerState::Spare
            };
            fleet.servers.keys().find(spare).cloned()
        })
        .await;
    params.add = [spare.clone()].into();
    site.sim
        .inject_fault(&spare, "join", ScriptVerb::Apply, ScriptFault::Fails(1), 9);
    let run = site.start(Request::Resize(params)).await;
    let outcome = site.wait_for_outcome(run).await;
    let without = Outcome::SucceededWithout(vec![spare.clone(), dead.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    let members = site.pool("web").unwrap().members;
    assert!(members.contains_key(&dead) && !members.contains_key(&spare));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn worker_with_replaced_machine_can_be_removed() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, request) = lose_worker(&site).await;
    for kind in [
        ConnectErrorKind::HostKeyChanged,
        ConnectErrorKind::MachineIdMismatch,
    ] {
        site.sim.set_connect_error(&dead, Some(kind));
        site.wait_until("error observed", |snapshot| {
            let observed = &snapshot.observed.servers[&dead];
            let found = observed.error.as_ref().map(|error| error.kind);
            (found == Some(kind)).then_some(())
        })
        .await;
        let plan = site.plan(&request).await.unwrap();
        let steps = plan.steps.iter().filter(|step| step.target == dead);
        let actions: Vec<Action> = steps.map(|step| step.action).collect();
        assert_eq!(actions, [Action::RemoveNode], "{kind:?}");
    }
    let run = site.start(request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(!site.pool("web").unwrap().members.contains_key(&dead));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_node_deletion_keeps_member() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, request) = lose_worker(&site).await;
    let pool = site.pool("web").unwrap();
    let (control_plane, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    site.sim.inject_fault(
        control_plane,
        "remove-node",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        9,
    );
    let run = site.start(request).await;
    let outcome = site.wait_for_outcome(run).await;
    let without = Outcome::SucceededWithout(vec![dead.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    assert!(site.pool("web").unwrap().members.contains_key(&dead));
    assert!(site.snapshot().fleet.pending_cleanups.is_empty());
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn removal_survives_transient_control_plane_machine_id_mismatch() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, request) = lose_worker(&site).await;
    let control_plane = first_control_plane(&site, "web");
    site.sim.inject_fault(
        &control_plane,
        "remove-node",
        ScriptVerb::Check,
        ScriptFault::Slow(20),
        1,
    );
    let run = site.start(request).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let machine = |it: MachineId| {
        let put = |machine: &mut SimHost| std::mem::replace(&mut machine.hardware.machine, it);
        site.sim.machine(&control_plane, put).unwrap()
    };
    let own = machine(MachineId("00000000000000000000000000000000".to_owned()));
    tokio::time::sleep(Duration::from_secs(30)).await;
    machine(own);
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    assert!(!site.pool("web").unwrap().members.contains_key(&dead));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn destroy_preview_with_lost_worker_lists_alternatives() {
    let site = TestSite::small();
    let captain = site.captain();
    let (dead, _) = lose_worker(&site).await;
    let plan = site.plan(&destroy("web")).await.unwrap();
    let blocked = plan.summary.all_blocked(0).join("\n");
    for command in [
        format!("`pooldeck pool resize web --remove {dead}`"),
        "`--without-drain`".to_owned(),
    ] {
        assert!(blocked.contains(&command), "{blocked}");
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cleanup_waits_for_maintenance_to_end() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (dead, request) = lose_worker(&site).await;
    let run = site.start(request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let result = maintain(&site, &dead, 120).await;
    assert!(matches!(result, CommandResult::Done(_)), "{result:?}");
    let done = site.sim.applied(&dead);
    site.sim.power_on(&dead);
    site.idle_for(Duration::from_mins(30)).await;
    assert_eq!(site.sim.applied(&dead), done, "cleaned during maintenance");
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&dead));
    site.submit(CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(
        dead.clone(),
    )))
    .await;
    site.wait_for_cleanup(&dead).await;
    site.assert_consistent();
    captain.abort();
}
