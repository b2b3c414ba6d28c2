//! Autoscale: growth, shrinkage and their limits. Every worker has 16 cores.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{
    Automation::Autoscale,
    AutomationMode, AutomationSettings, Bytes, Capacity,
    auth::token::{Token, TokenRole},
};
use pooldeck_sim::cluster::PodController;
use pooldeck_state::store::{
    command::CommandKind,
    decision::DecisionState::{Blocked, Idle, Proposed, Waiting},
};
use pooldeck_status::{AlertKind, FleetStatus};

use crate::support::{automation::sleep_minutes, site::TestSite};

fn start(workers: usize, spares: usize, change: impl FnOnce(&mut AutomationSettings)) -> TestSite {
    let site = TestSite::uniform(&[("web", workers)], spares);
    site.configure("web", |it| {
        it.autoscale = AutomationMode::Auto;
        it.scale_down_unneeded_time = SignedDuration::from_secs(30);
        it.scale_down_delay_after_add = SignedDuration::from_mins(2);
        change(it);
    });
    site.captain();
    site
}

fn set_pods(site: &TestSite, pods: usize, cores: u64) {
    site.sim
        .cluster("web", |it| it.pods.retain(|pod| pod.workload != "ml/train"));
    site.sim
        .deploy("web", "ml/train", pods, None, (cores * 1000, Bytes::gib(1)));
}

#[tokio::test(start_paused = true)]
async fn burst_grows_the_pool_and_it_shrinks_to_its_minimum_after_the_cooldown() {
    let site = start(2, 4, |it| it.min.cores = 32);
    set_pods(&site, 4, 10);
    site.expect_runs(&["scale up"]).await;
    assert_eq!(site.workers("web").len(), 4);
    site.expect_decision(Autoscale, Idle, "no worker is below 50%")
        .await;

    set_pods(&site, 0, 0);
    site.expect_decision(Autoscale, Waiting, "cooldown").await;
    site.expect_decision(Autoscale, Idle, "the minimum is 32 cores")
        .await;
    site.expect_runs(&["scale up", "scale down", "scale down"])
        .await;
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn pods_that_wait_for_a_volume_do_not_size_a_scale_up() {
    let site = start(1, 5, |it| it.autoscale = AutomationMode::Propose);
    site.sim
        .cluster("web", |it| it.awaiting_volume.push("db/records"));
    site.sim
        .deploy("web", "db/records", 3, None, (10_000, Bytes::gib(1)));
    let pending = site
        .wait_until("the alert is raised", |it| {
            let mut alerts = FleetStatus::new(it.clone(), site.sim.clock.now()).alerts;
            alerts.retain(|it| it.kind == AlertKind::PodsPending);
            alerts.pop()
        })
        .await;
    assert_eq!(
        pending.message,
        "3 pods are Pending (db/records): 3 wait for a volume"
    );
    assert!(!pending.hint.contains("add a server"));

    set_pods(&site, 2, 10);
    site.expect_decision(Autoscale, Proposed, "1 pod cannot be scheduled")
        .await;
}

#[tokio::test(start_paused = true)]
async fn growth_stops_at_the_maximum_and_at_the_reserve() {
    let site = start(1, 3, |it| it.max.cores = 40);
    set_pods(&site, 9, 10);
    site.expect_decision(Autoscale, Blocked, "maximum of 40 cores")
        .await;
    assert_eq!(site.workers("web").len(), 2);
    site.configure("web", |it| it.max.cores = 0);
    site.expect_decision(Autoscale, Blocked, "reserved for auto-heal")
        .await;
    assert_eq!(site.workers("web").len(), 3);
    assert!(site.has_alert("web/scale-blocked"));
}

#[tokio::test(start_paused = true)]
async fn growth_stops_at_a_token_quota_until_the_token_is_replaced() {
    let site = start(1, 4, |_| ());
    let now = site.sim.clock.now();
    let mut token = Token {
        name: "shop".parse().unwrap(),
        role: TokenRole::Operator,
        pools: vec!["w*".parse().unwrap()],
        quota: Capacity::default(),
        networks: Vec::new(),
        created: jiff::Timestamp::UNIX_EPOCH,
        // Expiry must not lift the limit.
        expires: now,
        sha256: String::new(),
    };
    token.quota.cores = site.snapshot().fleet.usage_of_token(&token).cores + 31;
    let apply =
        |kind: CommandKind| pooldeck_client::send(&*site.store, &"ops1".into(), kind, now).unwrap();
    apply(CommandKind::CreateToken(token.clone()));
    set_pods(&site, 3, 10);
    site.expect_decision(Autoscale, Blocked, "quota of 63 cores for w*")
        .await;
    assert_eq!(site.workers("web").len(), 2);
    apply(CommandKind::CreateToken(Token {
        name: "larger".parse().unwrap(),
        quota: Capacity::new(1_000, Bytes(0)),
        ..token.clone()
    }));
    apply(CommandKind::RevokeToken(token.name));
    site.expect_runs(&["scale up", "scale up"]).await;
}

#[tokio::test(start_paused = true)]
async fn pod_that_fits_no_spare_neither_grows_the_pool_nor_prevents_a_shrink() {
    let site = start(2, 2, |_| ());
    set_pods(&site, 1, 20);
    site.expect_decision(Autoscale, Blocked, "no spare fits")
        .await;
    site.expect_runs(&["scale down"]).await;
}

#[tokio::test(start_paused = true)]
async fn headroom_is_held_without_oscillation() {
    let site = start(1, 3, |it| it.headroom = 50);
    set_pods(&site, 9, 1);
    site.expect_runs(&["scale up"]).await;
    // One worker would now have the headroom, but only just.
    set_pods(&site, 7, 1);
    site.idle_for(Duration::from_mins(4)).await;
    site.expect_decision(Autoscale, Idle, "less than 60%").await;
    site.expect_runs(&["scale up"]).await;
}

#[tokio::test(start_paused = true)]
async fn busy_pool_keeps_its_workers_although_little_is_requested() {
    let site = start(2, 0, |_| ());
    let set_load = |load| {
        for worker in site.workers("web") {
            site.sim.machine(&worker, |host| host.faults.load = load);
        }
    };

    for (load, reason) in [
        ((0.93, 0.1), "90% of its CPU"),
        ((0.1, 0.5), "90% of its memory"),
    ] {
        set_load(Some(load));
        sleep_minutes(2).await;
        site.expect_decision(Autoscale, Idle, reason).await;
    }

    set_load(None);
    site.expect_runs(&["scale down"]).await;
}

#[tokio::test(start_paused = true)]
async fn workers_with_local_data_stay() {
    let site = start(2, 0, |_| ());
    for worker in site.workers("web") {
        site.sim.cluster("web", |cluster| {
            let pod = cluster.add_pod("shop/cache", PodController::Deployment, 100, Bytes::gib(1));
            (pod.local, pod.node) = (true, Some(worker.to_string()));
        });
    }
    site.idle_for(Duration::from_mins(2)).await;
    site.expect_decision(Autoscale, Idle, "shop/cache").await;
    site.expect_runs(&[]).await;
}

#[tokio::test(start_paused = true)]
async fn proposal_changes_nothing_until_it_is_confirmed() {
    let site = start(1, 3, |it| {
        (it.autoscale, it.min.cores) = (AutomationMode::Propose, 40);
    });
    sleep_minutes(1).await;
    let proposal = site
        .expect_decision(Autoscale, Proposed, "below its minimum")
        .await;
    assert!(site.has_alert("web/scale-proposed") && site.snapshot().runs.is_empty());
    site.wait_for_outcome(site.start(proposal.request().unwrap().clone()).await)
        .await;
    assert_eq!(site.workers("web").len(), 3);
}

#[tokio::test(start_paused = true)]
async fn last_spare_goes_to_the_higher_priority() {
    let site = TestSite::uniform(&[("batch", 1), ("web", 1)], 2);
    for (pool, priority) in [("batch", 0), ("web", 1)] {
        site.configure(pool, |it| {
            (it.autoscale, it.min.cores, it.priority) = (AutomationMode::Auto, 32, priority);
        });
    }
    site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    assert_eq!(
        ["batch", "web"].map(|pool| site.workers(pool).len()),
        [1, 2]
    );
}

#[tokio::test(start_paused = true)]
async fn pool_grows_only_with_a_spare_that_the_pod_selects_and_keeps_it() {
    let mut site = TestSite::uniform(&[("web", 1)], 3);
    let workers = site.workers("web");
    let spare = site
        .fleet
        .large
        .iter()
        .filter(|it| !workers.contains(it))
        .max()
        .unwrap()
        .clone();
    site.fleet
        .inventory
        .get_mut(&spare)
        .unwrap()
        .labels
        .insert("gpu".to_owned(), "yes".to_owned());
    site.configure("web", |it| {
        it.autoscale = AutomationMode::Auto;
        [it.scale_down_unneeded_time, it.scale_down_delay_after_add] =
            [SignedDuration::from_secs(10); 2];
    });
    site.sim.cluster("web", |it| {
        it.add_pod("ml/train", PodController::Deployment, 10, Bytes(0))
            .node_selector = Some(("gpu", "yes"));
    });
    site.captain();
    site.expect_runs(&["scale up", "scale down"]).await;
    assert_eq!(site.workers("web"), [spare]);
}
