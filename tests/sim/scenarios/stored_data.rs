//! Servers that hold storage replicas, and the data that stays on them. Every server has 16 cores.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_commands::Visibility;
use pooldeck_model::{
    Automation::AutoHeal, AutomationMode, ServerName, fleet::data_record::DataRecord,
};
use pooldeck_planner::ops::{Destroy, Move, Replace};
use pooldeck_state::store::{
    Store,
    command::CommandKind,
    decision::DecisionState::Blocked,
    json,
    record::{cache_key, key},
    replica::Entry,
};

use super::tenants::{change, refusal, remove_worker, shop_token, succeed};
use crate::support::{
    automation::sleep_minutes,
    site::{TestSite, create, resize},
};

const PATH: &str = "/var/lib/longhorn/replicas";

/// Puts replicas on the first worker of `web`, and returns it.
fn add_replicas(site: &TestSite) -> ServerName {
    let worker = site.workers("web").remove(0);
    site.sim
        .machine(&worker, |host| host.faults.longhorn_replicas = true);
    worker
}

async fn await_record(site: &TestSite, server: &ServerName) {
    site.wait_until("the replicas are recorded", |snapshot| {
        snapshot.fleet.data.get(server).map(drop)
    })
    .await;
}

fn enable_auto_heal(site: &TestSite) {
    site.configure("web", |settings| {
        settings.auto_heal = AutomationMode::Auto;
        settings.heal_after = SignedDuration::from_secs(30);
    });
}

/// Cuts off a server and deletes its cached facts, which a failover or a store upgrade loses.
fn lose_contact(site: &TestSite, server: &ServerName) {
    site.sim
        .machine(server, |host| host.faults.partitioned = true);
    site.store
        .write_cache(&[(cache_key::server(server), None)].into())
        .unwrap();
}

fn has_set_taint(site: &TestSite) -> bool {
    let cache = site.store.read_cache("").unwrap();
    cache
        .values()
        .any(|output| output.contains("as out of service"))
}

#[tokio::test(start_paused = true)]
async fn new_captain_does_not_power_off_a_lost_server_with_replicas() {
    let site = TestSite::uniform(&[("web", 3)], 1);
    let worker = add_replicas(&site);
    let captain = site.captain();
    await_record(&site, &worker).await;
    captain.abort();

    lose_contact(&site, &worker);
    enable_auto_heal(&site);
    sleep_minutes(1).await;
    site.captain();
    site.expect_decision(AutoHeal, Blocked, "it holds Longhorn replicas")
        .await;
    assert!(site.snapshot().observed.facts(&worker).is_none());
    assert!(!site.sim.powered_off().contains(&worker));

    succeed(
        &site,
        Replace::new("web".parse().unwrap(), worker.clone()).into(),
    )
    .await;
    sleep_minutes(1).await;
    assert_eq!(
        site.snapshot().fleet.leftovers(&worker)[0].owner(),
        "pool web"
    );
    assert!(!has_set_taint(&site), "the server is still running");
}

#[tokio::test(start_paused = true)]
async fn server_that_was_lost_before_the_store_upgrade_is_not_powered_off() {
    let site = TestSite::uniform(&[("web", 3)], 1);
    let worker = site.workers("web").remove(0);
    for (name, mut record) in site.snapshot().records {
        record.data = DataRecord::unprobed();
        site.write(key::server(&name), &record);
    }
    lose_contact(&site, &worker);
    enable_auto_heal(&site);

    site.captain();
    site.expect_decision(AutoHeal, Blocked, "has not been probed")
        .await;
    assert!(site.snapshot().fleet.data.keys().eq([&worker]));
}

#[tokio::test(start_paused = true)]
async fn node_is_marked_out_of_service_after_its_power_off() {
    let site = TestSite::uniform(&[("web", 3)], 1);
    enable_auto_heal(&site);
    site.captain();
    sleep_minutes(1).await;

    lose_contact(&site, &site.workers("web")[0]);
    site.expect_runs(&["heal: replace", "heal: release"]).await;
    site.wait_until("the taint is reported", |_| {
        has_set_taint(&site).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn autoscale_keeps_a_server_until_it_is_evacuated() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let workers = site.workers("web");
    for worker in &workers {
        site.sim
            .machine(worker, |host| host.faults.longhorn_replicas = true);
    }
    site.captain();
    site.configure("web", |settings| settings.autoscale = AutomationMode::Auto);
    site.idle_for(Duration::from_mins(40)).await;
    assert_eq!(site.workers("web"), workers);

    site.sim
        .machine(&workers[1], |host| host.faults.longhorn_replicas = false);
    site.idle_for(Duration::from_mins(40)).await;
    assert_eq!(site.workers("web"), workers[..1]);
}

#[tokio::test(start_paused = true)]
async fn data_of_a_destroyed_pool_is_remembered_until_released() {
    let site = TestSite::uniform(&[("web", 1), ("db", 1)], 0);
    let worker = add_replicas(&site);
    site.restarting_captain();
    await_record(&site, &worker).await;

    let run = site
        .start(
            Destroy {
                pool: "web".parse().unwrap(),
                without_drain: true,
            }
            .into(),
        )
        .await;
    let crashes = site.crash_every(5);
    site.wait_for_outcome(run).await;
    crashes.abort();
    sleep_minutes(2).await;

    // A new pool with the same name is another pool.
    for request in [resize("db", "+32"), create("web", 16, 1)] {
        let error = refusal(&site, request).await;
        assert!(
            error.contains("has data of the destroyed pool web"),
            "{error}"
        );
    }
    let plan = site.plan(&change("db", &[&worker], &[])).await.unwrap();
    assert!(plan.summary.preview_cautions.concat().contains(PATH));

    site.submit(CommandKind::Release(worker.clone())).await;
    site.idle_for(Duration::from_mins(15)).await;
    let plan = site.plan(&create("web", 16, 1)).await.unwrap();
    assert!(plan.policy.joining.contains(&worker));
}

#[tokio::test(start_paused = true)]
async fn other_tenant_sees_only_the_kind_of_leftover_data() {
    let site = TestSite::uniform(&[("web", 2), ("shop", 1)], 0);
    let worker = add_replicas(&site);
    site.captain();
    let token = shop_token(&site).await;
    remove_worker(&site, "web").await;
    assert!(site.plan(&resize("web", "+16")).await.is_ok());

    let plan = site.plan(&change("shop", &[&worker], &[])).await.unwrap();
    let plan = json(&plan).unwrap();
    assert!(plan.contains("Longhorn replicas") && !plan.contains(PATH));

    let snapshot = site.snapshot();
    let entry = Entry {
        key: key::server(&worker),
        revision: Some(1),
        value: json(&snapshot.records[&worker]).unwrap().into(),
    };
    let redacted = Visibility::new(&token, &snapshot)
        .redact(&entry)
        .unwrap()
        .unwrap();
    let record: serde_json::Value = serde_json::from_str(&redacted.value).unwrap();
    let expected = serde_json::json!([{"kind": "longhorn", "detail": ""}]);
    assert_eq!(record["data"]["leftovers"][0]["data"], expected);
}

/// A token for the second pool can be created at any later time, and then reads its runs.
#[tokio::test(start_paused = true)]
async fn stored_run_does_not_describe_the_data_of_another_pool() {
    let site = TestSite::uniform(&[("web", 2), ("shop", 1)], 0);
    let worker = add_replicas(&site);
    site.captain();
    await_record(&site, &worker).await;
    let request = Move::one(worker, "web".parse().unwrap(), "shop".parse().unwrap()).into();
    let previewed = site.plan(&request).await.unwrap().next;
    assert!(json(&previewed).unwrap().contains(PATH));

    let leave = site.start(request).await;
    site.expect_success(leave).await;

    let join = site.run(site.run(leave).next.unwrap());
    assert!(!json(&join.record).unwrap().contains(PATH));
}
