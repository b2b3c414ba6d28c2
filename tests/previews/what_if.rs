//! Failure predictions and the failures that a pool survives.

use std::collections::BTreeSet;

use pooldeck_fixtures::planning::{TestFleet, fleet_of, name, now, server};
use pooldeck_model::{
    AutomationMode, Bytes, Capacity, Endpoint, ErrorKind, Pool, Role, auth::quota::Quota,
    cluster::control_plane::Inspection, pool::settings::PoolSettings,
};
use pooldeck_state::store::{memory::MemoryStore, snapshot::Snapshot};
use pooldeck_status::{
    AlertKind, FleetStatus, Health,
    what_if::{Failure, PoolOutcome, WhatIf, worst_worker_failure},
};
use serde_json::{Value, json};

use super::workloads::{HOST, pod, web};

fn status(fixture: &TestFleet) -> FleetStatus {
    let mut snapshot = Snapshot::empty(&MemoryStore::new().unwrap());
    (snapshot.fleet, snapshot.observed) = (fixture.fleet.clone(), fixture.observed.clone());
    snapshot.inventory.servers = snapshot.fleet.servers.clone();
    FleetStatus::new(snapshot, now())
}

/// Predicts the failure of the named servers, and of the zones, whose names start with `r`.
pub(super) fn predict(fixture: &TestFleet, names: &str) -> PoolOutcome {
    let (zones, servers): (Vec<_>, Vec<_>) = names.split(' ').partition(|it| it.starts_with('r'));
    let failure = Failure {
        zones: zones.into_iter().map(str::to_owned).collect(),
        servers: servers.into_iter().map(name).collect(),
    };
    let mut result = WhatIf::new(&status(fixture), &failure, now()).unwrap();
    result.pools.remove(0)
}

fn workloads(outcome: &PoolOutcome) -> Vec<String> {
    let rows = outcome.workloads().rows.into_iter();
    rows.map(|it| format!("{}: {}", it.name, it.result))
        .collect()
}

fn replica(app: &str, node: &str, spec: &Value) -> Value {
    let mut pod = pod(app, node, "1", spec);
    pod["metadata"]["ownerReferences"][0]["kind"] = "ReplicaSet".into();
    pod
}

/// A production pool with the control planes c1 to c3 and the workers w4 to w6, and the spare w7.
/// `zones` has one digit for each, in that order.
fn zoned(zones: &str) -> TestFleet {
    let names = ["c1", "c2", "c3", "w4", "w5", "w6", "w7"];
    let servers = names.iter().zip(zones.chars());
    let mut fixture = fleet_of(servers.map(|(it, zone)| server(it).zone(&format!("r{zone}"))))
        .pool("web", "c1", &names[1..6]);
    let pool = fixture.fleet.pools.get_mut("web").unwrap();
    for plane in ["c2", "c3"] {
        pool.members.get_mut(plane).unwrap().role = Role::ControlPlane;
    }
    *pool = Pool {
        control_planes: 3,
        settings: PoolSettings {
            env: Some("Prod".to_owned()),
            ..PoolSettings::initial(false)
        },
        ..pool.clone()
    };
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.inspection = Some(Inspection::healthy(pool, now()));
    fixture
}

/// Returns what the pool survives, and its `zone-risk` alert.
fn resilience(fixture: &TestFleet) -> (String, Option<String>) {
    let status = status(fixture);
    let alert = status
        .alerts
        .iter()
        .find(|it| it.kind == AlertKind::ZoneRisk);
    (
        status.pools[0].describe_resilience(),
        alert.map(|it| it.message.clone()),
    )
}

#[test]
fn failure_differs_from_a_drain() {
    let plain = json!({});
    let term = json!({"topologyKey": HOST, "labelSelector": {"matchLabels": {"app": "apart"}}});
    let apart = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let tolerant =
        json!({"tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists"}]});
    let fixture = web(&[
        replica("apart", "s03", &apart),
        pod("db", "s03", "1", &plain),
        replica("page", "s02", &plain),
        replica("page", "s03", &plain),
        replica("sticky", "s03", &tolerant),
    ]);
    assert_eq!(
        workloads(&predict(&fixture, "s03")),
        [
            "a/sticky: Unschedulable: tolerates the unreachable taint, so it stays on the failed node; no other replica",
            "a/apart: Reschedules; no other replica",
            "a/db: Waits until the Node is deleted, then reschedules; no other replica",
            "a/page: Reschedules; 1 on other nodes",
        ]
    );
    let mut degraded = fixture.clone();
    let cluster = degraded.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut("s02").unwrap().ready = false;
    assert!(
        workloads(&predict(&degraded, "s03"))
            .iter()
            .all(|it| it.ends_with("no other replica"))
    );
    let without_api = predict(&fixture, "s01 s03");
    assert_eq!(
        (without_api.health(), &without_api.healing),
        (Health::Down, &None)
    );
    assert!(
        workloads(&without_api)
            .iter()
            .all(|it| it.contains("Not replaced"))
    );
}

#[test]
fn worst_case_of_a_pool_is_the_prediction_for_its_worst_worker() {
    // The totals suffice, and s02 is busier, but the pod on s03 can run nowhere else.
    let fixture = web(&[
        replica("page", "s02", &json!({})),
        replica("cart", "s02", &json!({})),
        replica("pinned", "s03", &json!({"nodeSelector": {HOST: "s03"}})),
    ]);
    let worst =
        worst_worker_failure(&status(&fixture), &fixture.fleet.pools["web"], now()).unwrap();

    let finding = worst.strip_prefix("losing s03. ").unwrap();
    assert!(
        predict(&fixture, "s03")
            .findings()
            .contains(&(Health::Degraded, finding.to_owned())),
        "{worst}"
    );
}

#[test]
fn worst_case_of_a_pool_reports_lost_data_although_all_pods_fit() {
    let host_path = json!({"volumes": [{"name": "data", "hostPath": {"path": "/srv/db"}}]});
    let mut database = replica("db", "s03", &host_path);
    database["spec"]["containers"][0]["volumeMounts"] =
        json!([{"name": "data", "mountPath": "/data"}]);
    let fixture = web(&[
        replica("page", "s02", &json!({})),
        replica("cart", "s02", &json!({})),
        database,
    ]);

    let worst = worst_worker_failure(&status(&fixture), &fixture.fleet.pools["web"], now());

    assert_eq!(
        worst.unwrap(),
        "losing s03. Local data or pods are lost in 1 workload. The other nodes have room for 1 pod"
    );
}

#[test]
fn quorum_comes_from_etcd() {
    let mut fixture = zoned("1231231");
    assert_eq!(predict(&fixture, "r2").keeps_quorum, Some(true));
    assert_eq!(predict(&fixture, "r2 c3").keeps_quorum, Some(false));

    // All Nodes stay Ready while one etcd member is down.
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    let inspection = std::sync::Arc::make_mut(cluster.inspection.as_mut().unwrap());
    let etcd = inspection.result.as_mut().unwrap().etcd.as_mut().unwrap();
    etcd.as_mut().unwrap().members[0].status = Err("connection refused".to_owned());
    assert_eq!(predict(&fixture, "r2").keeps_quorum, Some(false));
    let survives = "any one worker; losing c2 loses etcd quorum".to_owned();
    assert_eq!(resilience(&fixture), (survives, None));

    fixture.observed.pools.get_mut("web").unwrap().inspection = None;
    let unknown = predict(&fixture, "c2");
    assert_eq!(
        (unknown.keeps_quorum, unknown.health()),
        (None, Health::Unknown)
    );
    assert_eq!(resilience(&fixture).0, "unknown");
}

#[test]
fn spares_fail_with_their_zone_and_replace_control_planes_first() {
    let fixture = zoned("1231231");
    let healing = predict(&fixture, "r2").healing.unwrap();
    assert_eq!(healing.spares, BTreeSet::from([name("w7")]));
    assert_eq!(healing.unreplaced, [name("w5")]);
    let healing = predict(&fixture, "r1").healing.unwrap();
    assert_eq!(healing.unreplaced, ["c1", "w4"].map(name));
}

#[test]
fn production_pool_that_one_zone_takes_down_raises_an_alert() {
    assert_eq!(
        resilience(&zoned("1231231")),
        ("any one zone".to_owned(), None)
    );
    for (zones, cause, outage) in [
        (
            "1121231",
            "2 of 3 control planes are in zone r1: losing it",
            "loses etcd quorum",
        ),
        ("1231111", "losing zone r1", "leaves no node for pods"),
    ] {
        let mut fixture = zoned(zones);
        let survives = format!("any one server; losing r1 {outage}");
        let alert = format!("{cause} {outage}");
        assert_eq!(resilience(&fixture), (survives.clone(), Some(alert)));
        fixture.fleet.pools.get_mut("web").unwrap().settings.env = None;
        assert_eq!(resilience(&fixture), (survives, None));
    }
}

#[test]
fn losing_the_endpoint_or_the_last_ready_worker_is_an_outage() {
    let mut fixture = zoned("1231231");
    let pool = fixture.fleet.pools.get_mut("web").unwrap();
    pool.endpoint = Endpoint::Direct(pool.members["c2"].address);
    assert_eq!(predict(&fixture, "c2").health(), Health::Down);
    assert_eq!(
        resilience(&fixture).1.unwrap(),
        "losing zone r2 loses the API endpoint"
    );

    assert_ne!(predict(&fixture, "w4 w5").health(), Health::Down);
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut("w6").unwrap().ready = false;
    assert_eq!(predict(&fixture, "w4 w5").health(), Health::Down);
}

#[test]
fn auto_heal_is_not_promised_beyond_its_hourly_limit() {
    let mut fixture = zoned("1231231");
    fixture
        .fleet
        .pools
        .get_mut("web")
        .unwrap()
        .settings
        .automation
        .auto_heal = AutomationMode::Auto;
    let reason = |fixture: &TestFleet| predict(fixture, "w4").healing.unwrap().manual_because;
    assert_eq!(reason(&fixture), None);
    fixture.fleet.settings.max_repairs_per_hour = 0;
    assert!(reason(&fixture).is_some());
}

#[test]
fn replacement_is_not_promised_above_a_quota() {
    let mut fixture = zoned("1231231");
    let members = fixture.fleet.pools["web"].members.values();
    let used: Capacity = members.map(|member| member.capacity).sum();
    let mut predict_with_quota = |cores| {
        let quota = Quota {
            scope: serde_json::from_value(json!(["web"])).unwrap(),
            limit: Capacity::new(cores, Bytes(0)),
            revoked: false,
        };
        fixture.fleet.quotas.insert(quota.scope.id(), quota);
        predict(&fixture, "w4")
    };

    // The failed worker does not count, so a pool at its quota can still heal.
    let healing = predict_with_quota(used.cores).healing.unwrap();
    assert_eq!(healing.spares, [name("w7")].into());

    let outcome = predict_with_quota(used.cores - 1);
    let finding = "Replacing w4 would exceed a quota".to_owned();
    assert!(outcome.findings().contains(&(Health::Degraded, finding)));
    assert!(outcome.healing.unwrap().spares.is_empty());
}

#[test]
fn replacements_in_other_pools_count_towards_a_shared_quota() {
    let servers = ["c1", "w2", "c3", "w4", "w5", "w6"].map(server);
    let fixture = fleet_of(servers)
        .pool("shop", "c1", &["w2"])
        .pool("web", "c3", &["w4"]);
    let failure = Failure {
        zones: Vec::new(),
        servers: ["w2", "w4"].map(name).into(),
    };

    // Returns the members that cannot be replaced if `pools` have used up their quota.
    let over_quota = |pools: &[&str]| {
        let members = pools
            .iter()
            .flat_map(|pool| fixture.fleet.pools[*pool].members.values());
        let used: Capacity = members.map(|member| member.capacity).sum();
        let quota = Quota {
            scope: serde_json::from_value(json!(pools)).unwrap(),
            limit: Capacity::new(used.cores, Bytes(0)),
            revoked: false,
        };
        let mut fixture = fixture.clone();
        fixture.fleet.quotas.insert(quota.scope.id(), quota);

        let result = WhatIf::new(&status(&fixture), &failure, now()).unwrap();
        let healings = result.pools.into_iter().filter_map(|pool| pool.healing);
        healings
            .flat_map(|healing| healing.over_quota)
            .collect::<Vec<_>>()
    };

    assert_eq!(over_quota(&["shop", "web"]), [name("w4")]);
    assert!(over_quota(&["web"]).is_empty());
}

#[test]
fn unknown_zone_is_rejected_with_the_known_ones() {
    let failure = Failure {
        zones: vec!["r9".to_owned()],
        ..Failure::default()
    };
    let error = WhatIf::new(&status(&zoned("1231231")), &failure, now()).unwrap_err();
    assert_eq!(error.kind, ErrorKind::NotFound);
    assert_eq!(error.hint.unwrap(), "the zones are r1, r2, r3");
}
