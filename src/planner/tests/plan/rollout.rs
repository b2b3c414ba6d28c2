//! Planning upgrades and reconfigurations.

use std::sync::Arc;

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, now, pool, server};
use pooldeck_model::{NodeStatus, Repos, RunId, ScriptVerb, cluster::control_plane::Inspection};
use pooldeck_planner::{
    ops::{Create, Plan, Reconfigure, RepairPool, Request, Upgrade},
    plan::{
        Action, Confirmation,
        compare::regressions,
        lint::lint,
        script::{RunEnv, script},
    },
};
use serde_json::{Value, json};

/// A pool at v1.36.8 with workers w4 to w7 and control planes counted from c1.
fn web(control_planes: u8) -> TestFleet {
    let workers = ["w4", "w5", "w6", "w7"];
    let small = ["c1", "c2", "c3"].map(|name| server(name).size(2, 4));
    let fixture = fleet_of(small.into_iter().chain(workers.map(server)));
    let request = Create {
        control_planes,
        servers: workers.map(name).into(),
        version: Some("1.36.8".to_owned()),
        ..create("web", 0, 0)
    };
    let plan = fixture.plan(&Request::Create(request)).unwrap();
    fixture.apply(&plan)
}

fn upgrade(version: &str) -> Upgrade {
    Upgrade {
        max_unavailable: 2.try_into().unwrap(),
        ..Upgrade::new(pool("web"), version)
    }
}

fn reconfigure() -> Request {
    Request::Reconfigure(Reconfigure {
        security: pooldeck_model::pool::security::SecurityRequest::default(),
        pool: pool("web"),
        max_unavailable: 2.try_into().unwrap(),
    })
}

fn plan(fixture: &TestFleet, request: impl Into<Request>) -> Plan {
    let plan = fixture.plan(&request.into()).unwrap();
    assert_eq!(lint(&plan), [""; 0]);
    plan
}

fn node<'a>(fixture: &'a mut TestFleet, name: &str) -> &'a mut NodeStatus {
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut(name).unwrap()
}

/// Applies `settings` to every server, as if they were the inventory variable
/// `pooldeck_kubernetes`.
fn configure(fixture: &mut TestFleet, settings: &Value) {
    for server in fixture.fleet.servers.values_mut() {
        server.repos = serde_json::from_value(settings.clone()).unwrap();
    }
}

/// Groups the steps with these actions by how early they can start.
fn waves(plan: &Plan, actions: &[Action]) -> Vec<String> {
    let (mut depths, mut waves) = (Vec::<usize>::new(), Vec::<Vec<String>>::new());
    for step in &plan.steps {
        let needs = step.needs.iter().map(|id| depths[id.index()]);
        let depth = needs.max().unwrap_or(0);
        let is_listed = actions.contains(&step.action);
        depths.push(depth + usize::from(is_listed));
        if is_listed {
            waves.resize(waves.len().max(depth + 1), Vec::new());
            waves[depth].push(format!("{} {}", step.action.name(), step.target));
        }
    }
    waves.iter().map(|wave| wave.join(", ")).collect()
}

fn variable(plan: &Plan, action: Action, name: &str) -> String {
    let step = plan.steps.iter().rfind(|it| it.action == action).unwrap();
    let env = RunEnv::new(fleet_of([]).fleet.id, RunId(1), None);
    let mut variables = script(step, ScriptVerb::Apply, &env, plan).env;
    variables
        .remove(&format!("POOLDECK_{name}"))
        .unwrap_or_default()
}

#[test]
fn upgrade_orders_control_planes_then_a_canary_then_batches() {
    let plan = plan(&web(3), upgrade("1.37"));
    let actions = [Action::Drain, Action::RetestNode, Action::VerifyRollout];
    assert_eq!(
        waves(&plan, &actions),
        [
            "drain c1",
            "retest-node c1",
            "drain c2",
            "retest-node c2",
            "drain c3",
            "retest-node c3",
            "verify-rollout c1",
            "drain w4",
            "retest-node w4",
            "drain w5, drain w6",
            "retest-node w5, retest-node w6",
            "drain w7",
            "retest-node w7",
            "verify-rollout c1"
        ]
    );
    let actions = [
        Action::CheckControlPlane,
        Action::Backup,
        Action::PrepareUpgrade,
        Action::Cordon,
    ];
    let waves = waves(&plan, &actions);
    let sizes = waves.iter().map(|wave| wave.split(',').count());
    assert_eq!(sizes.take(6).collect::<Vec<_>>(), [3, 1, 5, 1, 1, 1]);
    assert_eq!(plan.summary.quorum.lowest, (2, 3));
    assert_eq!(plan.pool.as_ref().unwrap().version, "v1.36.8");
    assert!(variable(&plan, Action::UpgradeKubelet, "PACKAGES").contains("/v1.37/"));
    assert_eq!(
        variable(&plan, Action::CheckControlPlane, "REMOVED_IN"),
        "1.37"
    );
}

#[test]
fn upgrade_prepares_one_control_plane_at_a_time() {
    let plan = plan(&web(3), upgrade("1.37"));

    let waves = waves(&plan, &[Action::PrepareUpgrade]).join("; ");
    assert_eq!(
        waves.replace("prepare-upgrade ", ""),
        "c1, w4, w5, w6, w7; c2; c3"
    );
}

#[test]
fn repeated_upgrade_plans_only_the_outdated_nodes() {
    let mut fixture = web(3);
    for name in ["c1", "c2", "c3", "w4", "w5", "w6"] {
        node(&mut fixture, name).version = "v1.37.3".to_owned();
    }
    let rest = plan(&fixture, upgrade("1.37.3"));
    let actions = [Action::CheckControlPlane, Action::Drain];
    assert_eq!(waves(&rest, &actions), ["drain w7"]);

    // After a manual upgrade, only the record is outdated.
    node(&mut fixture, "w7").version = "v1.37.3".to_owned();
    assert_eq!(plan(&fixture, upgrade("1.37.3")).steps.len(), 1);
    fixture.fleet.pools.get_mut("web").unwrap().version = "v1.37.3".to_owned();
    assert!(plan(&fixture, upgrade("1.37.3")).is_empty());
}

#[test]
fn unsafe_upgrades_are_rejected() {
    type Change = fn(&mut TestFleet);
    let cases: [(&str, Change, &str); 8] = [
        ("1.36.7", |_| (), "downgrades are not supported"),
        ("1.39.0", |_| (), "1.39 is not supported"),
        ("1.37.4-rc.1", |_| (), "not a stable release"),
        (
            "1.37",
            |it| node(it, "c2").version = "v1.35.9".to_owned(),
            "cannot skip a minor",
        ),
        (
            "1.37",
            |it| node(it, "w5").version = "v1.33.9".to_owned(),
            "too far behind",
        ),
        ("1.37", |it| node(it, "c2").ready = false, "NotReady"),
        ("1.37", |it| node(it, "c2").cordoned = true, "cordoned"),
        (
            "1.37",
            |it| it.fleet.servers.get_mut("c2").unwrap().enabled = false,
            "not enabled",
        ),
    ];
    for (version, change, expected) in cases {
        let mut fixture = web(3);
        change(&mut fixture);
        let error = fixture.plan(&upgrade(version).into()).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn single_control_plane_confirms_downtime() {
    let mut fixture = web(1);
    fixture
        .fleet
        .pools
        .get_mut("web")
        .unwrap()
        .settings
        .protected = false;
    for request in [upgrade("1.37").into(), reconfigure()] {
        let summary = plan(&fixture, request).summary;
        assert!(summary.disruptions()[0].contains("API downtime"));
        assert_ne!(summary.confirm, Confirmation::Yes);
    }
}

#[test]
fn downtime_of_an_etcd_repair_is_not_called_a_restart() {
    let request = RepairPool {
        pool: pool("web"),
        keep_members: false,
    };
    let summary = plan(&web(1), request).summary;
    assert!(summary.disruptions()[0].contains("defragments etcd"));
}

#[test]
fn surge_covers_the_largest_batch_and_returns_the_spares() {
    let request = Upgrade {
        surge: true,
        ..upgrade("1.37")
    };
    let mut fixture = web(3);
    fixture.add(server("x8"));
    assert!(fixture.plan(&request.clone().into()).is_err());

    fixture.add(server("x9"));
    let addition = plan(&fixture, request);
    let upgrade = addition.next.as_ref().unwrap();
    let removal = upgrade.next.as_ref().unwrap();
    assert_eq!(addition.policy.joining, [name("x8"), name("x9")].into());
    assert_eq!(variable(&addition, Action::Prepare, "VERSION"), "v1.36.8");
    assert!(
        upgrade
            .targets()
            .iter()
            .all(|it| !addition.policy.joining.contains(*it))
    );
    assert_eq!(removal.policy.leaving, addition.policy.joining);
    let (before, after) = (&fixture.fleet.pools["web"], removal.pool_after().unwrap());
    assert_eq!(
        (&after.members, after.desired),
        (&before.members, before.desired)
    );
    assert_eq!(after.version, "v1.37.3");
}

/// Returns the first plan of an upgrade that borrows two spares.
fn surge_plan(control_planes: u8) -> Plan {
    let mut fixture = web(control_planes);
    fixture.add(server("x8"));
    fixture.add(server("x9"));
    let request = Upgrade {
        surge: true,
        ..upgrade("1.37")
    };
    plan(&fixture, request)
}

#[test]
fn surge_checks_etcd_quorum() {
    let upgrade = surge_plan(3).next.unwrap();
    assert_eq!(upgrade.summary.quorum.lowest, (2, 3));
    assert!(upgrade.steps.iter().any(|step| step.policy.requires_quorum));
}

#[test]
fn surge_confirms_downtime_with_its_first_plan() {
    let Confirmation::TypeName { reason, .. } = surge_plan(1).summary.confirm else {
        panic!("the pool name is not required");
    };
    assert!(reason.contains("API will be down"), "{reason}");
    assert!(reason.contains("drained and wiped"), "{reason}");
}

#[test]
fn reconfigure_drains_only_for_kubelet_settings_and_starts_with_the_canary() {
    let mut fixture = web(3);
    configure(
        &mut fixture,
        &json!({"kube_proxy_configuration": {"mode": "nftables"}}),
    );
    let proxy = plan(&fixture, reconfigure());
    assert_eq!(
        waves(&proxy, &[Action::Drain, Action::CheckControlPlane]),
        [""; 0]
    );
    assert_eq!(
        variable(&proxy, Action::UpdateConfigMap, "PATCH"),
        r#"{"mode":"nftables"}"#
    );

    configure(
        &mut fixture,
        &json!({"kubelet_configuration": {"maxPods": 77}}),
    );
    let kubelet = plan(&fixture, reconfigure());
    assert_eq!(
        waves(&kubelet, &[Action::Drain]),
        [
            "drain w4",
            "drain w5, drain w6",
            "drain w7",
            "drain c1",
            "drain c2",
            "drain c3"
        ]
    );
    assert!(kubelet.summary.cautions[0].contains("maxPods` changes from the default to 77"));
    assert!(!regressions(&proxy, &kubelet).is_empty());
}

#[test]
fn removed_override_restores_pooldecks_default_unless_the_pool_is_adopted() {
    let old = json!({"cluster_configuration": {"controllerManager": {"extraArgs": [{"name": "kube-api-qps", "value": "5"}]}}});
    for adopted in [false, true] {
        let mut fixture = web(3);
        let pool = fixture.fleet.pools.get_mut("web").unwrap();
        (pool.repos, pool.adopted) = (
            serde_json::from_value::<Repos>(old.clone()).unwrap(),
            adopted,
        );
        let plan = plan(&fixture, reconfigure());
        let edits = variable(&plan, Action::UpdateConfigMap, "LIST_EDITS");
        assert_eq!(edits.contains(r#""value":"100""#), !adopted, "{edits}");
        assert_eq!(variable(&plan, Action::UpdateConfigMap, "PATCH"), "{}");
        assert_eq!(waves(&plan, &[Action::UpdateSources]).is_empty(), adopted);
    }
}

#[test]
fn containerd_is_upgraded_first_where_it_is_too_old() {
    let it = &mut web(3);
    let status = it.observed.servers.get_mut("w5").unwrap();
    status.facts.as_mut().unwrap().containerd = Some("2.1.5".to_owned());

    let plan = it.plan(&upgrade("1.37").into()).unwrap();
    let steps = plan
        .steps
        .iter()
        .filter(|it| it.action == pooldeck_planner::plan::Action::UpgradeContainerd);
    assert_eq!(
        steps.map(|it| it.target.as_str()).collect::<Vec<_>>(),
        ["w5"]
    );
}

/// Returns a pool whose nodes all run `version`.
fn web_at(version: &str) -> TestFleet {
    let mut fixture = web(3);
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    for node in cluster.nodes.values_mut() {
        version.clone_into(&mut node.version);
    }
    fixture
}

#[test]
fn upgrade_to_the_newest_release_is_untested_and_checks_its_feature_gates() {
    let plan = plan(&web_at("v1.37.3"), upgrade("1.38"));
    let unknown = plan.summary.unknown.join("\n");
    assert!(unknown.contains("v1.38.0 is untested"), "{unknown}");

    let gates = variable(&plan, Action::CheckControlPlane, "REMOVED_GATES");
    assert!(gates.contains(" DynamicResourceAllocation "), "{gates}");
}

#[test]
fn inventory_adds_an_untested_release() {
    let mut fixture = web_at("v1.38.0");
    let request = Request::from(upgrade("1.39"));
    assert!(fixture.plan(&request).is_err());
    let release =
        "[{version: 1.39.2, end_of_life: 2099-01-01, containerd: 2.2.0, containerd_series: '2.3'}]";
    for server in fixture.fleet.servers.values_mut() {
        server.repos.releases = serde_yaml::from_str(release).unwrap();
    }
    let unknown = fixture.plan(&request).unwrap().summary.unknown.join("\n");
    assert!(unknown.contains("v1.39.2 is untested"), "{unknown}");
}

/// Returns a pool at v1.36.8 whose only etcd member runs `version`.
fn web_with_etcd(version: &str) -> TestFleet {
    let mut fixture = web(1);
    let mut inspection = Inspection::healthy(&fixture.fleet.pools["web"], now());

    let status = Arc::make_mut(&mut inspection).result.as_mut().unwrap();
    let etcd = status.etcd.as_mut().unwrap().as_mut().unwrap();
    etcd.members[0].status.as_mut().unwrap().version = version.parse().ok();

    fixture.observed.pools.get_mut("web").unwrap().inspection = Some(inspection);
    fixture
}

#[test]
fn preview_says_what_happens_to_etcd() {
    for (etcd, target, changes, is_too_old) in [
        ("3.6.17", "1.37.3", true, false),
        ("3.6.8", "1.37.3", true, true),
        ("3.6.8", "1.36.9", false, false),
    ] {
        let summary = plan(&web_with_etcd(etcd), upgrade(target)).summary;

        let cautions = summary.cautions.join("\n");
        let change = format!("etcd changes from {etcd} to 3.7");
        assert_eq!(cautions.contains(&change), changes, "{cautions}");
        assert_eq!(
            cautions.contains("3.6.11 or newer"),
            is_too_old,
            "{cautions}"
        );
    }
}

#[test]
fn etcd_cannot_skip_a_minor_version() {
    let error = web_with_etcd("3.5.30").plan(&upgrade("1.37.3").into());
    let error = error.unwrap_err().to_string();
    assert!(error.contains("from 3.5.30 to 3.7"), "{error}");
}

#[test]
fn reconfiguration_of_the_etcd_image_is_checked_like_an_upgrade() {
    let plan_with_tag = |tag: &str| {
        let mut fixture = web_with_etcd("3.6.8");
        let overrides = json!({"etcd": {"local": {"imageTag": tag}}});
        configure(&mut fixture, &json!({"cluster_configuration": overrides}));
        fixture.plan(&reconfigure())
    };

    let cautions = plan_with_tag("3.7.0-0")
        .unwrap()
        .summary
        .cautions
        .join("\n");
    assert!(
        cautions.contains("etcd changes from 3.6.8 to 3.7"),
        "{cautions}"
    );

    for (tag, reason) in [("3.8.0-0", "cannot skip"), ("3.5.30-0", "cannot read")] {
        let error = plan_with_tag(tag).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
