//! Labels and taints that people have set survive the replacement or the deletion of their Node.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{AutomationMode, Bytes, ServerName};
use pooldeck_planner::ops::{Repair, Replace};
use pooldeck_sim::cluster::{PodController, SimNode};
use tokio::time::sleep;

use crate::support::site::TestSite;

const TAINT: &str = "dedicated=db:NoSchedule";

/// Returns a running site and a worker of `web`, once the captain has seen the role of that.
async fn site_with_role(taint: Option<&str>, auto_heal: AutomationMode) -> (TestSite, ServerName) {
    let site = TestSite::uniform(&[("web", 3)], 2);
    site.configure("web", |settings| {
        settings.auto_heal = auto_heal;
        settings.heal_after = SignedDuration::from_secs(30);
    });
    let worker = site.workers("web").remove(0);
    site.sim.cluster("web", |cluster| {
        let node = cluster.nodes.get_mut(worker.as_str()).unwrap();
        node.labels.insert("dedicated".to_owned(), "db".to_owned());
        node.taints.extend(taint.map(|text| text.parse().unwrap()));
    });

    site.restarting_captain();
    await_observed_role(&site, &worker).await;
    (site, worker)
}

async fn await_observed_role(site: &TestSite, worker: &ServerName) {
    site.wait_until("the role is observed", |_| {
        let snapshot = site.snapshot();
        let role = snapshot
            .observed
            .pools
            .get("web")?
            .role_of(worker.as_str())?;
        role.labels.contains_key("dedicated").then_some(())
    })
    .await;
}

fn has_role(node: &SimNode) -> bool {
    node.labels.contains_key("dedicated") && node.taints == [TAINT.parse().unwrap()]
}

/// Waits until the Node of a server that is not among `known` has lost its startup taint.
async fn first_schedulable_state(site: &TestSite, known: &[ServerName]) -> SimNode {
    for _ in 0..60_000 {
        let found = site.sim.cluster("web", |cluster| {
            let mut workers = cluster.nodes.iter().filter(|(_, node)| !node.control_plane);
            let (_, node) = workers.find(|(name, node)| {
                !node.startup_taint && known.iter().all(|old| old.as_str() != *name)
            })?;
            Some(node.clone())
        });
        if let Some(node) = found.flatten() {
            return node;
        }
        sleep(Duration::from_millis(20)).await;
    }
    panic!("no server has joined");
}

#[tokio::test(start_paused = true)]
async fn pod_follows_its_label_through_two_replacements() {
    let (site, mut worker) = site_with_role(None, AutomationMode::Off).await;
    site.sim.cluster("web", |cluster| {
        let pod = cluster.add_pod("shop/db", PodController::Deployment, 100, Bytes::gib(1));
        pod.node_selector = Some(("dedicated", "db"));
    });
    site.idle_for(Duration::from_secs(30)).await;

    for _ in 0..2 {
        let request = Replace::new("web".parse().unwrap(), worker);
        let run = site.start(request.into()).await;
        site.expect_success(run).await;

        worker = site.run(run).plan().summary.incoming[0].server.clone();
        let node = site.sim.cluster("web", |cluster| {
            let mut pods = cluster.pods.iter();
            pods.find(|pod| pod.workload == "shop/db")?.node.clone()
        });
        assert_eq!(node.flatten(), Some(worker.to_string()));
        await_observed_role(&site, &worker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn auto_heal_sets_the_role_before_pods_can_be_scheduled() {
    let (site, worker) = site_with_role(Some(TAINT), AutomationMode::Auto).await;
    let known = site.workers("web");
    site.sim.break_down(&worker);

    assert!(has_role(&first_schedulable_state(&site, &known).await));
}

#[tokio::test(start_paused = true)]
async fn repair_restores_the_role_of_a_deleted_node() {
    let (site, worker) = site_with_role(Some(TAINT), AutomationMode::Off).await;
    site.sim
        .cluster("web", |cluster| cluster.nodes.remove(worker.as_str()));
    site.idle_for(Duration::from_mins(2)).await;

    let request = Repair {
        pool: "web".parse().unwrap(),
        server: worker.clone(),
        reboot: false,
    };
    site.expect_success(site.start(request.into()).await).await;
    let is_restored = site
        .sim
        .cluster("web", |cluster| has_role(&cluster.nodes[worker.as_str()]));
    assert_eq!(is_restored, Some(true));

    // From now on, the Node itself says what its role is.
    site.idle_for(Duration::from_secs(30)).await;
    assert!(
        site.snapshot().observed.pools["web"]
            .former_roles
            .is_empty()
    );
}
