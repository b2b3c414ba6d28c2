//! Flannel, pools without a CNI, and the smoke test.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, pool, resize, server};
use pooldeck_model::{Pool, Repos};
use pooldeck_planner::{
    ops::{Request, SetSources},
    plan::Action,
};

use super::scripts::{env, script_for};

fn two_subnets() -> TestFleet {
    fleet_of([
        server("s01").size(2, 4),
        server("s02"),
        server("s03").at("10.78.0.3/16"),
    ])
}

/// `tests/scripts/real` installs this snapshot in the lab.
#[test]
fn flannel_manifest() {
    let mut request = create("web", 8, 0);
    request.sources = Some(Box::new(Repos {
        flannel_image: Some("registry.example/flannel:v0.28.11".to_owned()),
        flannel_cni_plugin_image: Some("registry.example/flannel-cni-plugin:lab".to_owned()),
        ..Repos::default()
    }));
    let plan = two_subnets().plan(&request.into()).unwrap();
    let script = script_for(&plan, Action::Network, "s01", &env());
    insta::assert_snapshot!(script.env["POOLDECK_MANIFEST"]);
}

#[test]
fn existing_pool_keeps_its_flannel_release() {
    let images = |fixture: &TestFleet| {
        let request = SetSources { pool: pool("web") }.into();
        let plan = fixture.plan(&request).unwrap();
        script_for(&plan, Action::Network, "s01", &env()).env["POOLDECK_FLANNEL_IMAGES"].clone()
    };
    let mut fixture = two_subnets().pool("web", "s01", &["s02"]);
    assert!(images(&fixture).contains("flannel:v0.28.11 "));

    let web = fixture.fleet.pools.get_mut("web").unwrap();
    let mut record = serde_json::to_value(&*web).unwrap();
    record.as_object_mut().unwrap().remove("flannel").unwrap();
    *web = serde_json::from_value::<Pool>(record).unwrap();
    assert_eq!(
        images(&fixture),
        "ghcr.io/flannel-io/flannel:v0.28.4 ghcr.io/flannel-io/flannel-cni-plugin:v1.9.1-flannel1"
    );
}

#[test]
fn pool_spans_subnets_up_to_the_size_of_its_pod_cidr() {
    let mut request = create("web", 16, 0);
    let plan = two_subnets().plan(&request.clone().into()).unwrap();
    assert_eq!(plan.policy.joining.len(), 3);
    request.pod_cidr = "10.200.0.0/23".parse().ok();
    let error = two_subnets().plan(&request.into()).unwrap_err().to_string();
    assert!(error.contains("exhausted at 2 nodes"), "{error}");
}

#[test]
fn adding_a_worker_changes_no_other_server() {
    let fixture = two_subnets().pool("web", "s01", &["s02"]);
    let plan = fixture
        .plan(&Request::Resize(resize("web", "+8", "")))
        .unwrap();
    let others = plan.steps.iter().filter(|step| step.target != name("s03"));
    assert_eq!(
        others.map(|step| step.action).collect::<Vec<_>>(),
        [Action::VerifyPool]
    );
}

#[test]
fn node_networks_cover_spare_servers_without_changing_the_plan_id() {
    let mut request = create("web", 8, 0);
    let plan = |request: Request, spare: &'static str| {
        let fleet = fleet_of([
            server("s01").size(2, 4).at("192.0.2.1/24"),
            server("s02").at("192.0.2.2/24"),
            server("s03").size(64, 256).at(spare),
        ]);
        let plan = fleet.plan(&request).unwrap();
        let script = script_for(&plan, Action::Prepare, "s01", &env());
        (plan.id, script.env["POOLDECK_NODE_NETWORKS"].clone())
    };
    let (id, networks) = plan(request.clone().into(), "198.51.100.3/24");
    assert_eq!(networks, "192.0.2.0/24 198.51.100.0/24");
    assert_eq!(plan(request.clone().into(), "192.0.2.3/24").0, id);
    request.sources = Some(Box::new(Repos {
        node_networks: vec!["192.0.0.0/16".parse().unwrap()],
        ..Repos::default()
    }));
    assert_eq!(plan(request.into(), "198.51.100.3/24").1, "192.0.0.0/16");
}

#[test]
fn routes_of_another_pools_worker_do_not_block_a_new_pool() {
    for routes in [
        ["0.0.0.0/1", "128.0.0.0/1"],
        ["10.0.0.0/8", "172.16.0.0/12"],
    ] {
        let control_planes = ["s01", "s03"].map(|name| server(name).size(2, 4));
        let workers = ["s02", "s04"].map(server);
        let fixture = fleet_of(control_planes.into_iter().chain(workers));
        let mut fixture = fixture.pool("shop", "s01", &["s02"]);
        let status = fixture.observed.servers.get_mut("s02").unwrap();
        status
            .facts
            .as_mut()
            .unwrap()
            .routes
            .extend(routes.map(str::to_owned));
        let plan = fixture.plan(&create("web", 8, 0).into()).unwrap();
        let warns = plan
            .summary
            .cautions
            .iter()
            .any(|line| line.contains("10.0.0.0/8 on s02"));
        assert_eq!(warns, routes[0] == "10.0.0.0/8");
    }
}
