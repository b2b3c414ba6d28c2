//! Automatic reconciliation: pending cleanups and hardware changes.

use std::{collections::BTreeSet, time::Duration};

use pooldeck_model::{Facts, Role, RunId, ScriptVerb, ServerName, ServerState, server_state};
use pooldeck_planner::{
    ops::{Clean, Request},
    plan::Confirmation,
};
use pooldeck_sim::{ApiFault, ScriptFault, cluster::SimCni};
use pooldeck_state::{
    run::{Outcome, Run},
    store::{
        Commit, Store,
        command::{CommandKind, CommandResult},
        record::key,
        snapshot::Snapshot,
    },
};
use pooldeck_status::FleetStatus;
use tokio::task::JoinHandle;

use super::interference::edit_inventory;
use crate::{
    crash::remove_worker,
    support::site::{TestSite, describe_run, resize},
};

/// Powers off a worker and removes it from `pool`, leaving it pending cleanup.
pub async fn force_remove_worker(site: &TestSite, pool: &str) -> ServerName {
    let members = site.pool(pool).unwrap();
    let (dead, _) = members.with_role(Role::Worker).next().unwrap();
    site.sim.power_off(dead);
    site.wait_until("server lost", |snapshot| {
        snapshot.observed.is_lost(&members.name, dead).then_some(())
    })
    .await;
    let run = site.start(remove_worker(site, pool)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(dead));
    dead.clone()
}

fn cleanup_runs(snapshot: &Snapshot) -> Vec<&Run> {
    let runs = snapshot.runs.values();
    runs.filter(|run| matches!(run.plan().request, Request::Clean(_)))
        .collect()
}

/// Starts an automatic cleanup that is delayed before it stops the kubelet.
async fn start_slow_cleanup(site: &TestSite) -> (ServerName, RunId) {
    let server = force_remove_worker(site, "web").await;
    site.sim.inject_fault(
        &server,
        "stop-kubelet",
        ScriptVerb::Check,
        ScriptFault::Slow(30),
        1,
    );
    site.sim.power_on(&server);
    let cleans = |snapshot: &Snapshot| cleanup_runs(snapshot).first().map(|run| run.id());
    let run = site.wait_until("to be cleaned", cleans).await;
    (server, run)
}

/// Simulates `kubeadm reset` followed by a k3s installation.
fn install_k3s(site: &TestSite, server: &ServerName) {
    site.sim.machine(server, |machine| {
        machine.disk.kubernetes = None;
        (machine.disk.kubelet, machine.boot.kubelet) = (false, false);
        machine.foreign.listeners = vec!["tcp 6443 k3s-server".to_owned()];
    });
}

/// Returns the message and hint of each alert of `server`.
fn alerts(site: &TestSite, server: &ServerName) -> Vec<(String, String)> {
    let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let alerts = world.alerts.into_iter();
    let for_server = alerts.filter(|it| it.subject == server.as_str());
    for_server
        .map(|it| (it.message, it.hint.to_string()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn cleanup_skips_server_claimed_by_later_run() {
    let site = TestSite::small();
    let captain = site.captain();
    let server = force_remove_worker(&site, "web").await;
    let cleanup = site.snapshot().fleet.pending_cleanups[&server].run;
    site.sim.machine(&server, |machine| {
        machine.disk.claim.as_mut().unwrap().run = (cleanup.0 + 1).to_string();
    });
    site.sim.power_on(&server);
    site.idle_for(Duration::from_mins(10)).await;
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&server));
    assert!(cleanup_runs(&site.snapshot()).is_empty());
    assert!(site.sim.machine(&server, |it| it.disk.kubelet).unwrap());
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cleanup_waiting_for_api_does_not_block_others() {
    let site = TestSite::with_pools(&["web", "batch"], 0);
    let captain = site.captain();
    let mut pending = Vec::new();
    for pool in ["web", "batch"] {
        pending.push((force_remove_worker(&site, pool).await, pool));
    }
    pending.sort();
    let [(first, offline_pool), (second, _)] = &pending[..] else {
        unreachable!()
    };
    site.sim
        .set_api_fault(offline_pool, Some(ApiFault::Unavailable));
    site.wait_until("API unreachable", |snapshot| {
        snapshot.observed.pools[*offline_pool]
            .error
            .as_ref()
            .map(drop)
    })
    .await;
    site.sim.power_on(first);
    site.sim.power_on(second);
    let is_cleaned = |snapshot: &Snapshot, server: &ServerName| {
        let fleet = &snapshot.fleet;
        !fleet.pending_cleanups.contains_key(server) && !fleet.busy.contains_key(server)
    };
    site.wait_until("second server cleaned", |snapshot| {
        is_cleaned(snapshot, second).then_some(())
    })
    .await;
    assert!(!is_cleaned(&site.snapshot(), first));
    site.sim.set_api_fault(offline_pool, None);
    site.wait_until("both servers cleaned", |snapshot| {
        is_cleaned(snapshot, first).then_some(())
    })
    .await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cleanup_skips_server_removed_from_inventory() {
    let mut site = TestSite::small();
    let captain = site.captain();
    let server = force_remove_worker(&site, "web").await;
    captain.abort();
    let entry = site.fleet.inventory.remove(&server).unwrap();
    site.sim.power_on(&server);
    let captain = site.captain();
    site.idle_for(Duration::from_mins(10)).await;
    let cleaned = !cleanup_runs(&site.snapshot()).is_empty();
    assert!(!cleaned, "a server outside the inventory was cleaned");
    captain.abort();
    site.fleet.inventory.insert(server.clone(), entry);
    let captain = site.captain();
    site.wait_until("cleanup finished", |snapshot| {
        (!snapshot.fleet.pending_cleanups.contains_key(&server)).then_some(())
    })
    .await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cleanup_of_repurposed_server_requires_confirmation() {
    let site = TestSite::small();
    let captain = site.captain();
    let server = force_remove_worker(&site, "web").await;
    captain.abort();
    install_k3s(&site, &server);
    site.sim.power_on(&server);
    let captain = site.captain();
    site.idle_for(Duration::from_mins(10)).await;
    let cleaned = !cleanup_runs(&site.snapshot()).is_empty();
    assert!(!cleaned, "the server was cleaned without confirmation");
    let (text, hint) = alerts(&site, &server).remove(0);
    assert!(text.contains("k3s-server"), "{text}");
    let command = format!("`pooldeck server clean {server}`");
    assert!(hint.contains(&command), "{hint}");
    let request = Request::Clean(Clean::new(server.clone()));
    let summary = site.plan(&request).await.unwrap().summary;
    assert!(summary.all_lost(0).join("\n").contains("k3s-server"));
    assert!(matches!(summary.confirm, Confirmation::TypeName { .. }));
    let run = site.start(request).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    assert!(!site.snapshot().fleet.pending_cleanups.contains_key(&server));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cleanup_aborts_when_foreign_workload_appears() {
    let site = TestSite::small();
    let captain = site.captain();
    let (server, run) = start_slow_cleanup(&site).await;
    site.sim.machine(&server, |machine| {
        machine.foreign.containers = 3;
    });
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(&outcome, Outcome::Failed(reason) if reason.to_string().contains("foreign workloads are now running: containers")),
        "{outcome:?}"
    );
    let done = site.sim.applied(&server);
    let steps = done.iter().filter(|line| !line.contains("manual"));
    assert_eq!(steps.count(), 0, "{done:?}");
    site.idle_for(Duration::from_mins(10)).await;
    assert_eq!(
        cleanup_runs(&site.snapshot()).len(),
        1,
        "retried without confirmation"
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn member_capacity_follows_hardware_change() {
    let site = TestSite::small();
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let (worker, member) = pool.with_role(Role::Worker).next().unwrap();
    let mut more = member.capacity;
    more.memory.0 *= 2;
    site.sim
        .machine(worker, |machine| machine.hardware.capacity = more);
    site.wait_until("capacity updated", |snapshot| {
        let member = &snapshot.fleet.pools["web"].members[worker];
        (member.capacity == more).then_some(())
    })
    .await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn changed_node_address_is_reported() {
    let site = TestSite::small();
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let (worker, member) = pool.with_role(Role::Worker).next().unwrap();
    site.plan(&resize("web", "+0")).await.unwrap();
    assert_eq!(alerts(&site, worker), []);
    site.sim.machine(worker, |machine| {
        machine.hardware.address = [198, 18, 99, 99].into();
    });
    site.idle_for(Duration::from_mins(2)).await;
    let found = alerts(&site, worker);
    let [(text, hint)] = &found[..] else {
        panic!("{found:?}");
    };
    let lost = format!(
        "no longer has its node address {} (pool web)",
        member.address
    );
    assert_eq!(*text, lost);
    assert!(hint.contains("`pooldeck server repair "), "{hint}");
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cleanup_waits_while_server_is_disabled() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (server, run) = start_slow_cleanup(&site).await;
    edit_inventory(&site, |all| all.get_mut(&server).unwrap().enabled = false);
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(reason.starts_with("server was disabled"), "{reason}");
    site.idle_for(Duration::from_hours(1)).await;
    let done = site.sim.applied(&server);
    assert!(done.iter().all(|line| line.contains("manual")), "{done:?}");
    let refused = site.submit(CommandKind::Resume(run)).await;
    assert!(
        matches!(&refused, CommandResult::Rejected(reason) if reason.to_string().contains("is no longer enabled"))
    );
    edit_inventory(&site, |all| all.get_mut(&server).unwrap().enabled = true);
    site.submit(CommandKind::Resume(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cleanup_with_future_timestamp_still_runs() {
    let site = TestSite::small();
    let captain = site.captain();
    let server = force_remove_worker(&site, "web").await;
    // As written by a captain whose clock was ahead.
    let record = key::server(&server);
    let written = site.store.get(&record).unwrap().unwrap().value;
    let mut written: serde_json::Value = serde_json::from_str(&written).unwrap();
    *written.pointer_mut("/pending_cleanup/since").unwrap() = "2099-01-01T00:00:00Z".into();
    let mut commit = Commit::default();
    commit.writes.insert(record, Some(written.to_string()));
    site.store.commit(&commit).unwrap();
    site.sim.power_on(&server);
    site.wait_until("cleanup finished", |snapshot| {
        (!snapshot.fleet.pending_cleanups.contains_key(&server)).then_some(())
    })
    .await;
    captain.abort();
}

fn resize_by_name(pool: &str, remove: &[&ServerName], add: &[&ServerName]) -> Request {
    let Request::Resize(mut params) = resize(pool, "+0") else {
        unreachable!()
    };
    let named = |names: &[&ServerName]| -> BTreeSet<ServerName> {
        names.iter().map(|name| (*name).clone()).collect()
    };
    (params.cores, params.remove, params.add) = (None, named(remove), named(add));
    Request::Resize(params)
}

#[tokio::test(start_paused = true)]
async fn finished_run_does_not_release_server_taken_by_another_run() {
    let site = TestSite::with_pools(&["web", "batch"], 0);
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let workers: Vec<&ServerName> = pool
        .with_role(Role::Worker)
        .map(|(name, _)| name)
        .take(2)
        .collect();
    let [early, late] = workers[..] else {
        unreachable!()
    };
    site.sim
        .inject_fault(late, "reset", ScriptVerb::Apply, ScriptFault::Hangs, 9);
    // Its pods may not fit on the remaining workers, which would close the gate.
    site.sim
        .cluster("web", |it| it.pods.retain(|pod| pod.workload != "db/pg"));
    let shrinks = site.start(resize_by_name("web", &[early, late], &[])).await;
    site.wait_until("the first is spare", |snapshot| {
        let observed = snapshot.observed.servers.get(early);
        let now = site.sim.clock.now();
        let state = server_state(&snapshot.fleet, observed, early, now);
        (state == ServerState::Spare).then_some(())
    })
    .await;
    site.sim
        .inject_fault(early, "prepare", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    let grows = site.start(resize_by_name("batch", &[], &[early])).await;
    assert!(site.run(shrinks).is_open(), "it ended too soon");
    site.wait_for_outcome(shrinks).await;
    let snapshot = site.snapshot();
    let run = &snapshot.runs[&grows];
    assert!(run.is_open(), "{}", describe_run(run));
    assert_eq!(snapshot.fleet.busy.get(early), Some(&grows));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn returning_server_is_cleaned_before_its_removal_run_ends() {
    let site = TestSite::small();
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let (dead, _) = pool.with_role(Role::Worker).next().unwrap();
    site.sim.power_off(dead);
    let spare = site.wait_until("known to be dead, and a spare one", |snapshot| {
        let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
        let now = site.sim.clock.now();
        let is_spare = |name: &&ServerName| {
            server_state(fleet, observed.servers.get(*name), name, now) == ServerState::Spare
        };
        let spare = fleet.servers.keys().find(is_spare).cloned();
        spare.filter(|_| observed.is_lost(&pool.name, dead))
    });
    let spare = spare.await;
    let (control_plane, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    site.sim.inject_fault(
        control_plane,
        "verify-pool",
        ScriptVerb::Check,
        ScriptFault::Hangs,
        9,
    );
    let run = site.start(resize_by_name("web", &[dead], &[&spare])).await;
    site.wait_until("pending cleanup", |snapshot| {
        snapshot.fleet.pending_cleanups.get(dead).map(drop)
    })
    .await;
    assert!(!site.pool("web").unwrap().members.contains_key(dead));
    site.sim.power_on(dead);
    site.wait_for_cleanup(dead).await;
    assert!(site.run(run).is_open(), "{}", describe_run(&site.run(run)));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn plain_stop_halts_an_automatic_cleanup() {
    let site = TestSite::small();
    site.captain();
    let (_, run) = start_slow_cleanup(&site).await;
    site.submit(CommandKind::Stop { all: false }).await;
    site.idle_for(Duration::from_mins(10)).await;
    assert!(site.run(run).is_open());
    site.submit(CommandKind::ClearStop).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
}

/// Returns a site whose pool `web` runs a CNI that the operator installed.
async fn site_with_other_cni() -> (TestSite, JoinHandle<impl Sized>) {
    let site = TestSite::small();
    site.sim
        .cluster("web", |cluster| cluster.cni = Some(SimCni::Other));
    let captain = site.captain();

    let web = site.pool("web").unwrap();
    site.wait_until("the CNI to be probed", |snapshot| {
        let mut statuses = web
            .members
            .keys()
            .map(|name| snapshot.observed.servers.get(name));
        let is_probed = statuses.all(|status| {
            let facts = status.and_then(|status| status.facts.as_ref());
            facts.is_some_and(Facts::needs_reboot_before_reuse)
        });
        is_probed.then_some(())
    })
    .await;
    (site, captain)
}

#[tokio::test(start_paused = true)]
async fn server_with_another_cni_is_rebooted_before_it_is_a_spare() {
    let (site, captain) = site_with_other_cni().await;
    let id = site.start(remove_worker(&site, "web")).await;
    let server = site.run(id).plan().summary.outgoing[0].server.clone();
    let boot_id = || site.sim.machine(&server, |machine| machine.boot.id.clone());
    let before = boot_id();

    let outcome = site.wait_for_outcome(id).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(id))
    );
    assert_ne!(boot_id(), before);
    assert!(site.snapshot().fleet.pending_cleanups.is_empty());
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn rolled_back_server_with_another_cni_is_cleaned_with_a_reboot() {
    let (site, captain) = site_with_other_cni().await;
    let id = site.start(resize("web", "+4")).await;
    let server = site.run(id).plan().summary.incoming[0].server.clone();
    let boot_id = || site.sim.machine(&server, |machine| machine.boot.id.clone());
    let before = boot_id();
    let control_plane = site.run(id).plan().control_planes[0].clone();
    let fault = ScriptFault::Fails(1);
    site.sim
        .inject_fault(&control_plane, "smoke-test", ScriptVerb::Apply, fault, 1);

    assert_ne!(site.wait_for_outcome(id).await, Outcome::Succeeded);
    site.wait_until("the server to be cleaned", |snapshot| {
        let status = snapshot.observed.servers.get(&server);
        let state = server_state(&snapshot.fleet, status, &server, site.sim.clock.now());
        (state == ServerState::Spare).then_some(())
    })
    .await;
    assert_ne!(boot_id(), before);
    captain.abort();
}
