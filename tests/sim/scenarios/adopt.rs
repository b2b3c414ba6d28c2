//! Adopting a cluster that was built without pooldeck.

use std::{collections::BTreeSet, time::Duration};

use pooldeck_model::{ConnectErrorKind, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Adopt, Clean, Request},
    plan::Action,
};
use pooldeck_sim::{ScriptFault, unmanaged};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::command::CommandKind,
};

use crate::{
    crash::remove_worker,
    support::{
        automation::sleep_minutes,
        site::{TestSite, describe_run, destroy, reboot, resize},
    },
};

/// A fleet with a cluster of two workers and one spare. Its first servers are the control planes.
pub fn unmanaged_site(control_planes: usize) -> TestSite {
    let site = TestSite::uniform(&[], control_planes + 3);
    let names = servers(&site);
    let (first, workers) = names[..control_planes + 2].split_at(control_planes);
    site.sim
        .with(|world| unmanaged::build(world, first, workers))
        .unwrap();
    site
}

pub fn servers(site: &TestSite) -> Vec<ServerName> {
    site.fleet.inventory.keys().cloned().collect()
}

/// Has the captain inspect the cluster, as a client does before the preview, and returns the request.
pub async fn inspect(site: &TestSite) -> Request {
    let from = servers(site).remove(0);
    let is_inspected = || {
        site.snapshot()
            .observed
            .servers
            .get(&from)
            .is_some_and(|it| it.discovery.as_ref().is_some_and(|it| it.result.is_ok()))
    };
    for _ in 0..10 {
        site.submit(CommandKind::Check(vec![from.clone()])).await;
        if is_inspected() {
            break;
        }
    }
    Adopt {
        pool: "legacy".parse().unwrap(),
        from,
    }
    .into()
}

pub async fn succeed(site: &TestSite, request: Request) {
    let run = site.start(request).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
}

/// Asserts that the pool is gone and that, even later, nothing touches the cluster.
async fn assert_cluster_is_left_alone(site: &TestSite, run: RunId, claimed: &[&ServerName]) {
    site.idle_for(Duration::from_mins(5)).await;
    let snapshot = site.snapshot();
    assert_eq!(snapshot.runs.keys().last(), Some(&run));
    assert!(snapshot.fleet.pools.is_empty() && snapshot.fleet.pending_cleanups.is_empty());
    assert_eq!(site.sim.claims().keys().collect::<Vec<_>>(), claimed);
    site.sim.with(|world| {
        world.advance();
        let nodes = &world.clusters[&1].nodes;
        assert!(nodes.len() == 3 && nodes.values().all(|it| it.ready));
        let is_clean =
            |name| world.machines[name].disk.markers.is_empty() || claimed.contains(&name);
        assert!(world.machines.keys().all(is_clean));
    });
}

#[tokio::test(start_paused = true)]
async fn adopted_pool_is_grown_shrunk_rebooted_and_destroyed() {
    let site = unmanaged_site(3);
    let captain = site.captain();
    sleep_minutes(1).await;
    assert_eq!(
        site.sim.commands(),
        0,
        "a foreign cluster is inspected only on request"
    );
    succeed(&site, inspect(&site).await).await;
    site.assert_consistent();
    let original: BTreeSet<_> = site.workers("legacy").into_iter().collect();

    succeed(&site, resize("legacy", "+16")).await;
    succeed(&site, remove_worker(&site, "legacy")).await;
    assert!(!site.workers("legacy").contains(original.first().unwrap()));
    assert_eq!(
        site.sim.traces(original.first().unwrap()),
        Vec::<String>::new()
    );
    succeed(&site, reboot("legacy", 1, false)).await;
    succeed(&site, destroy("legacy")).await;
    assert!(site.sim.claims().is_empty());
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn node_with_another_ca_fails_the_adoption() {
    let site = unmanaged_site(1);
    let captain = site.captain();
    let worker = &servers(&site)[2];
    let set_cluster = |id| {
        site.sim.machine(worker, |it| {
            it.disk.kubernetes.as_mut().unwrap().cluster = id;
        })
    };
    set_cluster(7);
    let run = site.start(inspect(&site).await).await;
    assert!(matches!(
        site.wait_for_outcome(run).await,
        Outcome::Failed(_)
    ));
    set_cluster(1);
    assert_cluster_is_left_alone(&site, run, &[]).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_rollback_never_leads_to_a_cleanup() {
    let site = unmanaged_site(1);
    let captain = site.captain();
    let [control_plane, worker, ..] = &servers(&site)[..] else {
        unreachable!()
    };
    site.sim.inject_fault(
        control_plane,
        "adopt",
        ScriptVerb::Apply,
        ScriptFault::Slow(20),
        1,
    );
    let request = inspect(&site).await;
    let run = site.start(request.clone()).await;
    site.wait_for_step(run, Action::Adopt, worker, &StepState::Verified)
        .await;
    site.sim
        .set_connect_error(worker, Some(ConnectErrorKind::Unreachable));
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert!(matches!(
        site.wait_for_outcome(run).await,
        Outcome::Stuck(_)
    ));
    site.sim.set_connect_error(worker, None);
    assert_cluster_is_left_alone(&site, run, &[worker]).await;

    assert!(
        site.plan(&inspect(&site).await).await.is_ok(),
        "it can be repeated"
    );
    succeed(&site, Clean::new(worker.clone()).into()).await;
    assert_cluster_is_left_alone(&site, RunId(run.0 + 1), &[]).await;
    captain.abort();
}
