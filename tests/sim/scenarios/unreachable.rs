//! Unreachable servers and failed rollbacks.

use std::time::Duration;

use pooldeck_model::{
    ConnectErrorKind, MachineId, Role, ScriptVerb, ServerName, ServerState, server_state,
};
use pooldeck_planner::{
    ops::{Destroy, Request, plan},
    plan::{Action, Site as Place},
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::{Outcome, StepState},
    store::command::{CommandKind, CommandResult},
};
use pooldeck_status::FleetStatus;

use crate::support::site::{TestSite, create, describe_run, joining_server, resize};

#[tokio::test(start_paused = true)]
#[ignore = "slow; .ci/run runs it"]
async fn unreachable_servers_do_not_starve_probes() {
    let site = TestSite::new(160, 3);
    let captain = site.captain();
    let pools = site.snapshot().fleet;
    let names = pools.servers.keys();
    let spare = names.filter(|name| pools.pool_of(name).is_none());
    // More than the probe concurrency limit.
    let offline: Vec<&ServerName> = spare.take(80).collect();
    for name in &offline {
        site.sim.power_off(name);
    }
    tokio::time::sleep(Duration::from_mins(3)).await;
    let now = site.sim.clock.now();
    let observed = site.snapshot().observed.servers;
    for name in pools.servers.keys() {
        let ago = now.duration_since(observed[name].last_attempt.unwrap());
        assert!(ago.as_secs() < 90, "{name} was last probed {ago:#} ago");
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn create_survives_ten_minute_control_plane_outage() {
    let mut site = TestSite::small();
    site.unreachable_timeout = Duration::from_mins(15);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let server = joining_server(&site.run(run), Role::ControlPlane);
    site.wait_for_step(run, Action::Prepare, &server, &StepState::Verified)
        .await;
    site.sim
        .set_connect_error(&server, Some(ConnectErrorKind::Unreachable));
    site.idle_for(Duration::from_mins(10)).await;
    site.sim.set_connect_error(&server, None);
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
async fn destroy_without_drain_leaves_dead_server_pending_cleanup() {
    let site = TestSite::with_pools(&["lab"], 0);
    let captain = site.captain();
    let pool = site.pool("lab").unwrap();
    let (dead, _) = pool.with_role(Role::Worker).next().unwrap();
    site.sim.power_off(dead);
    tokio::time::sleep(Duration::from_secs(30)).await;
    let request = Request::Destroy(Destroy {
        pool: "lab".parse().unwrap(),
        without_drain: true,
    });
    let run = site.start(request).await;
    let outcome = site.wait_for_outcome(run).await;
    let without = Outcome::SucceededWithout(vec![dead.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    assert!(site.pool("lab").is_none());
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(dead));
    site.sim.power_on(dead);
    site.wait_for_cleanup(dead).await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_undo_keeps_claim_until_cleanup() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(resize("web", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.sim
        .inject_fault(&server, "join", ScriptVerb::Apply, ScriptFault::Slow(20), 1);
    site.sim
        .inject_fault(&server, "join", ScriptVerb::Undo, ScriptFault::Fails(1), 1);
    site.wait_for_step(run, Action::Join, &server, &StepState::Running)
        .await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    let outcome = site.wait_for_outcome(run).await;
    assert!(matches!(outcome, Outcome::Stuck(_)), "{outcome:?}");
    let details = describe_run(&site.run(run));
    assert!(site.sim.claim(&server).is_some(), "{details}");
    let is_reported = || {
        let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
        let id = format!("run-{run}/stuck").parse().unwrap();
        world.alert(&id).is_some()
    };
    assert!(is_reported(), "{details}");
    site.wait_until("cleanup finished", |snapshot| {
        let fleet = &snapshot.fleet;
        let cleaned = snapshot.runs.len() > 1 && !fleet.pending_cleanups.contains_key(&server);
        (cleaned && !fleet.busy.contains_key(&server)).then_some(())
    })
    .await;
    assert!(!is_reported(), "the alert must clear after cleanup");
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn undo_is_verified() {
    // One false success is fixed by a retry; a persistent one leaves the run stuck.
    for (times, expected) in [(1, "cancelled"), (100_000, "stuck")] {
        let site = TestSite::small();
        let captain = site.captain();
        let run = site.start(resize("web", "+4")).await;
        let server = joining_server(&site.run(run), Role::Worker);
        site.sim.inject_fault(
            &server,
            "claim",
            ScriptVerb::Undo,
            ScriptFault::FalseSuccess,
            times,
        );
        site.wait_for_step(run, Action::Prepare, &server, &StepState::Verified)
            .await;
        site.submit(site.with_pool_name(CommandKind::Cancel(run)))
            .await;
        let outcome = site.wait_for_outcome(run).await;
        assert_eq!(
            outcome.label(),
            expected,
            "{}",
            describe_run(&site.run(run))
        );
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn duplicate_host_is_neither_spare_nor_cleanable() {
    let site = TestSite::small();
    let captain = site.captain();
    site.plan(&create("fast", 4, 4)).await.unwrap();
    let mut snapshot = site.snapshot();
    let pool = snapshot.fleet.pools.values().next().unwrap();
    let (member, known) = pool.members.iter().next().unwrap();
    let (member, machine) = (member.clone(), known.machine.clone());
    let second: ServerName = "web7".parse().unwrap();
    let server = snapshot.fleet.servers[&member].clone();
    snapshot.fleet.servers.insert(second.clone(), server);
    snapshot.fleet.machines.insert(second.clone(), machine);
    snapshot.fleet.find_duplicates();
    let observed = &snapshot.observed.servers[&member];
    let now = site.sim.clock.now();
    let found = server_state(&snapshot.fleet, Some(observed), &second, now);
    assert_eq!(
        found,
        ServerState::Unknown(format!("same machine ID as {member}"))
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn resize_succeeds_without_server_whose_undo_failed() {
    let site = TestSite::with_pools(&["web"], 3);
    let captain = site.captain();
    let run = site.start(resize("web", "+36")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    assert!(site.run(run).plan().summary.incoming.len() > 1);
    site.sim
        .inject_fault(&server, "join", ScriptVerb::Apply, ScriptFault::Fails(1), 1);
    site.sim
        .inject_fault(&server, "join", ScriptVerb::Undo, ScriptFault::Fails(1), 1);
    let outcome = site.wait_for_outcome(run).await;
    let without = Outcome::SucceededWithout(vec![server.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    site.wait_until("cleanup finished", |snapshot| {
        let fleet = &snapshot.fleet;
        let cleaned = snapshot.runs.len() > 1 && !fleet.pending_cleanups.contains_key(&server);
        (cleaned && !fleet.busy.contains_key(&server)).then_some(())
    })
    .await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn undo_does_not_wait_again_for_unreachable_server() {
    let mut site = TestSite::with_pools(&["web"], 3);
    site.unreachable_timeout = Duration::from_mins(5);
    let captain = site.captain();
    let run = site.start(resize("web", "+36")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.wait_for_step(run, Action::Prepare, &server, &StepState::Running)
        .await;
    site.sim.power_off(&server);
    let off = site.sim.clock.now();
    let outcome = site.wait_for_outcome(run).await;
    let elapsed = site.sim.clock.now().duration_since(off);
    let without = Outcome::SucceededWithout(vec![server.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    // The undo of prepare alone has a 30-minute timeout.
    assert!(
        elapsed.as_mins() < 8,
        "{elapsed}: {}",
        describe_run(&site.run(run))
    );
    site.sim.power_on(&server);
    site.wait_for_cleanup(&server).await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn destroy_does_not_wait_for_reinstalled_control_plane() {
    let site = TestSite::with_pools(&["lab"], 0);
    let captain = site.captain();
    let pool = site.pool("lab").unwrap();
    let (control_plane, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    // SSH still works, but every script reports a machine ID mismatch.
    site.sim.machine(control_plane, |machine| {
        machine.hardware.machine = MachineId("0".repeat(32));
    });
    site.idle_for(Duration::from_mins(2)).await;
    let request = Request::Destroy(Destroy {
        pool: "lab".parse().unwrap(),
        without_drain: true,
    });
    // The API server is unreachable, which this request tolerates.
    let it = site.snapshot();
    let now = site.sim.clock.now();
    let plan = plan(&it.fleet, &it.observed, &request, now, &Place::default()).unwrap();
    let confirmed = CommandKind::Confirm(Box::new(plan)).typed(Some("lab".to_owned()));
    let CommandResult::Run(run) = site.submit(confirmed).await else {
        panic!("{:?}", site.snapshot().commands);
    };
    let outcome = site.wait_for_outcome(run).await;
    let elapsed = site.sim.clock.now().duration_since(now);
    assert!(
        elapsed.as_secs() < 45,
        "{elapsed:?}: the run waited for a timeout"
    );
    let without = Outcome::SucceededWithout(vec![control_plane.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    assert!(site.pool("lab").is_none());
    assert!(
        site.snapshot()
            .fleet
            .pending_cleanups
            .contains_key(control_plane)
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn run_ends_when_server_and_captain_fail_together() {
    let site = TestSite::small();
    let first = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let control_plane = joining_server(&site.run(run), Role::ControlPlane);
    site.wait_for_step(run, Action::Prepare, &control_plane, &StepState::Running)
        .await;
    first.abort();
    site.sim.power_off(&control_plane);

    let second = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(outcome, Outcome::Failed(_) | Outcome::Stuck(_)),
        "{outcome:?}"
    );
    site.sim.power_on(&control_plane);
    site.wait_until("cleanup finished", |it| {
        it.records[&control_plane]
            .pending_cleanup
            .is_none()
            .then_some(())
    })
    .await;
    second.abort();
}
