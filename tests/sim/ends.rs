
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use pooldeck::{
    captain::captain,
    cluster::ClusterApi,
    fleet::{ClusterStatus, Pool, PoolName, Role, RunId, Server, ServerName, ScriptVerb},
    run::Outcome,
    sim::{ScriptFault, Simulator},
    store::{Store, record::CommandKind},
};
use secrecy::SecretString;

use crate::{
    crash::remove_worker,
    site::{TestSite, create, resize, describe_run},
};

async fn reboot_during_rollback(site: &TestSite, run: RunId, server: &ServerName) {
    while site.run(run).rollback.is_none() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    site.rack.reboot(server);
}

#[tokio::test(start_paused = true)]
async fn undo_has_its_own_timeout() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    let moves = site.run(run).plan().summary.incoming.clone();
    let control = moves.iter().find(|it| it.role == Role::ControlPlane);
    let server = control.unwrap().server.clone();
    site.rack.inject_fault(&server, "init", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    reboot_during_rollback(&site, run, &server).await;
    let outcome = site.wait_for_outcome(run).await;
    let details = describe_run(&site.run(run));
    assert!(
        matches!(&outcome, Outcome::Failed(reason) if reason.starts_with(&format!("init of {server}: it took longer"))),
        "{outcome:?}: {details}"
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_route_sync_keeps_member_and_is_retried() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let pool = site.pool("batch").unwrap();
    let (worker, _) = pool.with_role(Role::Worker).next().unwrap();
    site.rack
        .inject_fault(worker, "network", ScriptVerb::Apply, ScriptFault::Fails(1), 1);
    let run = site.start(resize("batch", "+4")).await;
    let outcome = site.wait_for_outcome(run).await;
    let without = Outcome::SucceededWithout(vec![worker.clone()]);
    assert_eq!(outcome, without, "{}", describe_run(&site.run(run)));
    let synced = site.wait_until("routes synced", |snapshot| {
        let member = &snapshot.fleet.pools["batch"].members[worker];
        let free = !snapshot.fleet.busy.contains_key(worker);
        (free && member.stale_routes.is_none()).then_some(snapshot.runs.len())
    });
    assert_eq!(synced.await, 2);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn aborted_resize_restores_desired_size() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let before = site.pool("batch").unwrap();
    for command in [CommandKind::Rollback, CommandKind::Cancel] {
        let run = site.start(resize("batch", "+4")).await;
        assert_ne!(site.pool("batch").unwrap().desired, before.desired);
        site.submit(command(run)).await;
        site.wait_for_outcome(run).await;
        let after = site.pool("batch").unwrap();
        assert_eq!(after.desired, before.desired, "{}", describe_run(&site.run(run)));
        assert_eq!(after.members, before.members);
    }
    let grown = site.start(resize("batch", "+4")).await;
    assert_eq!(site.wait_for_outcome(grown).await, Outcome::Succeeded);
    let desired = site.pool("batch").unwrap().desired;
    assert_eq!(desired.cores, before.capacity().cores + 4);
    captain.abort();
}

/// Counts the watches started per pool.
struct CountingApi {
    rack: Simulator,
    watches: Mutex<BTreeMap<PoolName, usize>>,
}

impl ClusterApi for CountingApi {
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> String {
        *self
            .watches
            .lock()
            .unwrap()
            .entry(pool.name.clone())
            .or_default() += 1;
        self.rack.watch(pool, control_plane, kubeconfig, on_update).await
    }
}

#[tokio::test(start_paused = true)]
async fn watch_is_not_restarted_by_resizes() {
    let site = TestSite::new(18, 3);
    let counted = Arc::new(CountingApi {
        rack: site.rack.clone(),
        watches: Mutex::default(),
    });
    let store: Arc<dyn Store> = site.store.clone();
    let rack = Arc::new(site.rack.clone());
    let captain = tokio::spawn(captain(store, rack, Arc::clone(&counted), site.options()));
    for request in [resize("batch", "+4"), remove_worker(&site, "batch")] {
        let run = site.start(request).await;
        let outcome = site.wait_for_outcome(run).await;
        assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    }
    assert_eq!(counted.watches.lock().unwrap()["batch"], 1);
    captain.abort();
}
