//! GPUs, selectors, pools without workers and failing hardware. Every server has 16 cores.

use std::time::Duration;

use pooldeck_model::{
    Automation::{AutoHeal, Autoscale},
    AutomationMode, Bytes, Role, ServerName,
};
use pooldeck_planner::ops::{Create, Request, SetScheduling};
use pooldeck_sim::cluster::PodController;
use pooldeck_state::{
    run::Outcome,
    store::decision::DecisionState::{Blocked, Proposed},
};

use crate::support::{
    requests::{create, enable_addons, reboot, resize},
    site::TestSite,
};

/// Returns a site whose pool `web` has one worker, and its spares. The first `with_gpus` have two GPUs.
fn site(spares: usize, with_gpus: usize) -> (TestSite, Vec<ServerName>) {
    let site = TestSite::uniform(&[("web", 1)], spares);
    let members = site.pool("web").unwrap().members;
    let mut names: Vec<_> = site.fleet.inventory.keys().cloned().collect();
    names.retain(|it| !members.contains_key(it));
    for name in &names[..with_gpus] {
        site.sim.machine(name, |it| it.hardware.capacity.gpus = 2);
    }
    site.configure_fleet(|it| it.reserve_spares = 0);
    site.captain();
    (site, names)
}

fn create_with(cores: u32, change: impl FnOnce(&mut Create)) -> Request {
    let Request::Create(mut request) = create("ml", cores, 0) else {
        unreachable!()
    };
    change(&mut request);
    request.into()
}

async fn succeed(site: &TestSite, request: Request) {
    let run = site.start(request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
}

async fn refusal(site: &TestSite, request: Request) -> String {
    format!("{:?}", site.try_start(&request).await.unwrap_err())
}

#[tokio::test(start_paused = true)]
async fn request_for_cores_leaves_gpu_servers_alone() {
    let (site, spares) = site(3, 1);
    refusal(&site, resize("web", "+48")).await;
    succeed(&site, resize("web", "+32")).await;
    assert!(!site.workers("web").contains(&spares[0]));
}

#[tokio::test(start_paused = true)]
async fn pending_gpu_pod_adds_one_gpu_server() {
    let (site, _) = site(4, 2);
    site.configure("web", |it| it.autoscale = AutomationMode::Auto);
    site.sim.cluster("web", |it| {
        it.add_pod("ml/train", PodController::Deployment, 100, Bytes::gib(1))
            .gpus = 1;
    });
    site.expect_decision(Autoscale, Blocked, "device plugin")
        .await;
    succeed(&site, enable_addons("web", "nvidia-device-plugin")).await;
    site.expect_runs(&["scale up"]).await;
    let pool = site.pool("web").unwrap();
    assert_eq!((pool.capacity().gpus, pool.members.len()), (2, 3));
    let is_pending = site
        .sim
        .cluster("web", |it| it.pods.iter().any(|pod| pod.node.is_none()));
    assert_eq!(is_pending, Some(false));
}

#[tokio::test(start_paused = true)]
async fn gpu_worker_is_replaced_only_by_a_gpu_server() {
    let (site, _) = site(4, 2);
    succeed(&site, create_with(0, |it| it.desired.gpus = 2)).await;
    site.configure("ml", |it| it.auto_heal = AutomationMode::Auto);
    let first = site.workers("ml").remove(0);
    site.sim.break_down(&first);
    site.expect_runs(&["heal: replace", "heal: release"]).await;
    assert_eq!(site.pool("ml").unwrap().capacity().gpus, 2);

    site.sim.break_down(&site.workers("ml")[0]);
    site.expect_decision(AutoHeal, Blocked, "2 GPUs").await;
}

#[tokio::test(start_paused = true)]
async fn gpu_node_that_advertises_nothing_is_not_added() {
    let (site, spares) = site(2, 1);
    site.sim
        .machine(&spares[0], |it| it.faults.broken_gpu_driver = true);
    let run = site.start(create_with(0, |it| it.desired.gpus = 2)).await;
    site.idle_until("the run pauses", |it| {
        it.runs[&run].paused.as_ref().map(drop)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn selector_binds_later_resizes() {
    let (site, spares) = site(4, 0);
    let select = |text: &str| create_with(16, |it| it.scheduling.selector = text.parse().unwrap());
    assert!(
        refusal(&site, select("disk=tape"))
            .await
            .contains("no enabled server matches")
    );
    succeed(
        &site,
        select(&format!("kubernetes.io/hostname={}", spares[2])),
    )
    .await;
    assert_eq!(site.workers("ml"), &spares[2..3]);
    assert!(
        refusal(&site, resize("ml", "+16"))
            .await
            .contains("selector")
    );
}

#[tokio::test(start_paused = true)]
async fn three_servers_form_a_pool_that_survives_a_reboot() {
    let (site, _) = site(3, 0);
    let request = |on| {
        create_with(32, |it| {
            (it.control_planes, it.scheduling.schedule_on_control_planes) = (3, on);
        })
    };
    assert!(
        refusal(&site, request(false))
            .await
            .contains("--schedule-on-control-planes")
    );
    succeed(&site, request(true)).await;
    let pool = site.pool("ml").unwrap();
    assert_eq!(
        (pool.with_role(Role::Worker).count(), pool.capacity().cores),
        (0, 45)
    );

    site.sim
        .deploy("ml", "shop/api", 3, Some(2), (1000, Bytes::gib(1)));
    site.wait_until("three etcd members inspected", |snapshot| {
        let inspection = snapshot.observed.pools["ml"].inspection.as_ref()?;
        (inspection.result.as_ref().ok()?.etcd()?.voters().healthy == 3).then_some(())
    })
    .await;
    succeed(&site, reboot("ml", 1, false)).await;
    let off = SetScheduling {
        pool: pool.name,
        schedule_on_control_planes: Some(false),
    };
    assert!(refusal(&site, off.into()).await.contains("has no worker"));
}

#[tokio::test(start_paused = true)]
async fn degraded_raid_is_proposed_for_replacement_with_a_healthy_spare() {
    let (site, spares) = site(2, 0);
    site.configure("web", |it| it.auto_heal = AutomationMode::Auto);
    let worker = site.workers("web").remove(0);
    for name in [&worker, &spares[0]] {
        site.sim.machine(name, |it| it.faults.degraded_raid = true);
    }
    let reason = format!("replace it with {}", spares[1]);
    site.expect_decision(AutoHeal, Proposed, &reason).await;
    assert!(site.has_alert(&format!("{worker}/hardware")));
    assert_eq!(site.automatic_runs(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn missing_disk_is_an_alert_until_it_returns() {
    let (site, spares) = site(1, 0);
    let spare = &spares[0];
    let alert = format!("{spare}/hardware");

    for (is_missing, disks) in [(false, 1), (true, 0), (false, 1)] {
        site.sim
            .machine(spare, |host| host.faults.missing_disk = is_missing);
        site.idle_for(Duration::from_mins(11)).await;

        site.wait_until("the disks are probed", |snapshot| {
            let facts = snapshot.observed.current_facts(spare)?;
            (facts.devices.disks.len() == disks).then_some(())
        })
        .await;
        assert_eq!(site.has_alert(&alert), is_missing);
    }
}

#[tokio::test(start_paused = true)]
async fn volume_that_only_the_server_knows_needs_confirmation() {
    let (site, spares) = site(1, 0);
    succeed(&site, resize("web", "+16")).await;
    for name in site.workers("web") {
        site.sim
            .machine(&name, |it| it.faults.orphaned_volume = true);
    }
    site.wait_until("the volumes are probed", |it| {
        let mut workers = it.fleet.pools["web"].with_role(Role::Worker);
        let facts = |name| it.observed.servers[name].facts.as_ref().unwrap();
        (workers.all(|(name, _)| facts(name).devices.local_volumes.is_some())).then_some(())
    })
    .await;
    let plan = site.plan(&resize("web", "-16")).await.unwrap();
    assert!(plan.deletes_local_volumes());
    assert!(plan.summary.all_lost(3).concat().contains("shop/orders"));

    site.configure("web", |it| it.autoscale = AutomationMode::Auto);
    site.idle_for(Duration::from_mins(40)).await;
    assert!(site.workers("web").contains(&spares[0]) && site.automatic_runs().is_empty());
}
