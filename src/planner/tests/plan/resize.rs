//! Resizing and destroying pools, and cleaning up servers.

use pooldeck_fixtures::{planning::*, preview::text};
use pooldeck_model::{Bytes, Capacity, pool::labels::LabelSelector};
use pooldeck_planner::{
    ops::Request,
    plan::{Confirmation, PlanContext, PlanSummary, sizing::offers},
};

#[test]
fn grow_selects_closest_fit() {
    let fixture = fleet_of([
        server("s01").size(2, 4),
        server("s02"),
        server("s03"),
        server("s04").size(24, 94),
        server("s05"),
    ])
    .pool("web", "s01", &["s02"]);
    let request = Request::Resize(resize("web", "16", ""));
    insta::assert_snapshot!(text(&fixture.plan(&request)));
}

fn web() -> TestFleet {
    fleet_of(vec![
        server("s01").size(2, 4),
        server("s02").zone("a"),
        server("s03").zone("b"),
        server("s04").size(24, 94).zone("a"),
        server("s05").zone("b"),
        server("s06").zone("c"),
    ])
    .pool("web", "s01", &["s02", "s03", "s04", "s05"])
}

#[test]
fn rejects_removing_more_gpus_than_the_pool_has() {
    let mut request = resize("web", "", "");
    request.gpus = Some("-9".parse().unwrap());
    let error = web().plan(&request.into()).unwrap_err();
    assert!(error.to_string().contains("has only 0 GPUs"), "{error}");
}

#[test]
fn rejects_server_with_overlapping_network() {
    let mut fixture = web();
    let pods = fixture.fleet.pools[&pool("web")].pod_cidr;
    let own = pods.subnets(24).unwrap().nth(7).unwrap();
    fixture.add(server("s09").routing(&own.to_string()));
    let mut request = resize("web", "", "");
    request.add = [name("s09")].into();
    let error = fixture
        .plan(&Request::Resize(request))
        .unwrap_err()
        .to_string();
    let expected = format!("its route {own} overlaps the pod CIDR {pods} of web");
    assert!(error.contains(&expected), "{error}");
}

#[test]
fn broader_route_is_no_conflict() {
    let mut fixture = web();
    fixture.add(server("s09").routing("10.0.0.0/8"));
    let mut request = resize("web", "", "");
    request.add = [name("s09")].into();

    fixture.plan(&Request::Resize(request)).unwrap();
}

#[test]
fn shrink_removes_fewest_servers() {
    let mut request = resize("web", "-16", "-64GiB");
    insta::assert_snapshot!(text(&web().plan(&Request::Resize(request.clone()))));
    request.cores = Some("24".parse().unwrap());
    request.memory = Some("100GiB".parse().unwrap());
    let error = web().plan(&Request::Resize(request.clone())).unwrap_err();
    insta::assert_snapshot!(error.to_string());
    request.shrink = true;
    assert!(web().plan(&Request::Resize(request)).is_ok());
}

#[test]
fn explains_shrink_that_removes_nothing() {
    let fixture = fleet_of([
        server("s01").size(2, 4),
        server("s02").size(8, 31),
        server("s03").size(8, 31),
    ])
    .pool("web", "s01", &["s02", "s03"]);
    let plan = fixture
        .plan(&Request::Resize(resize("web", "12", "")))
        .unwrap();
    assert!(plan.is_empty());
    assert_eq!(
        plan.summary
            .cannot_shrink
            .map(|it| it.to_string())
            .as_deref(),
        Some(
            "no server can be removed: without s02 the pool has 8 cores and 32 GiB, below the desired 12 cores\nhint: to remove it anyway, run `pooldeck pool resize web --remove s02`"
        )
    );
}

#[test]
fn resources_that_a_shrink_omits_follow() {
    let servers = ["s01", "s02", "s03"].map(server);
    let fixture = fleet_of(servers).pool("web", "s01", &["s02", "s03"]);
    for (cores, memory) in [("-8", ""), ("8", ""), ("", "-32GiB")] {
        let mut request = resize("web", cores, memory);
        request.shrink = true;
        let plan = fixture.plan(&request.into()).unwrap();

        let one_worker = Capacity::new(8, Bytes::gib(32));
        assert_eq!(plan.summary.after, one_worker);
        assert_eq!(plan.pool_after().unwrap().desired, one_worker.into());
    }

    let any_cores = resize("web", "0", "").into();
    assert!(fixture.plan(&any_cores).unwrap().is_empty());
}

#[test]
fn shrink_by_cores_removes_gpu_workers_last() {
    let names = ["s01", "s02", "s03", "s04"];
    let mut fixture = fleet_of(names.map(server)).pool("web", "s01", &names[1..]);
    let pool = fixture.fleet.pools.get_mut("web").unwrap();
    for name in ["s03", "s04"] {
        pool.members.get_mut(name).unwrap().capacity.gpus = 2;
    }
    pool.desired = pool.capacity().into();

    for (change, cores, gpus) in [("-8", 16, 4), ("-16", 8, 2)] {
        let plan = fixture.plan(&resize("web", change, "").into()).unwrap();
        assert_eq!(
            (plan.summary.after.cores, plan.summary.after.gpus),
            (cores, gpus)
        );
        assert_eq!(plan.pool_after().unwrap().desired.gpus, Some(gpus));
    }
}

#[test]
fn replacement_joins_before_removal() {
    let fixture = fleet_of([
        server("s01").size(2, 4),
        server("s02").size(1, 16),
        server("s03").size(2, 4),
    ])
    .pool("web", "s01", &["s02"]);
    let request = Request::Resize(resize("web", "+1", "-12GiB"));
    insta::assert_snapshot!(text(&fixture.plan(&request)));
}

#[test]
fn destroy_removes_control_plane_last() {
    let plan = web().plan(&destroy("web", false));
    insta::assert_snapshot!(text(&plan));
}

#[test]
fn unreachable_api_allows_only_destroy_without_drain() {
    let mut fixture = web();
    fixture.observed.pools.clear();
    let grow = Request::Resize(resize("web", "+8", ""));
    insta::assert_snapshot!(text(&fixture.plan(&grow)));
    assert!(fixture.plan(&destroy("web", false)).is_err());
    let plan = fixture.plan(&destroy("web", true)).unwrap();
    let on_control_plane = |step: &&pooldeck_planner::plan::Step| {
        step.action.runs_on() == pooldeck_planner::plan::RunsOn::ControlPlane
    };
    assert_eq!(plan.steps.iter().find(on_control_plane), None);
}

#[test]
fn rejects_pool_with_open_run() {
    let mut fixture = web();
    fixture
        .fleet
        .busy
        .insert(name("s03"), pooldeck_model::RunId(12));
    let request = Request::Resize(resize("web", "+8", ""));
    insta::assert_snapshot!(text(&fixture.plan(&request)));
}

#[test]
fn named_servers_are_used_or_rejected() {
    let fixture = web();
    let mut request = resize("web", "", "");
    request.add = [name("s06")].into();
    request.remove = [name("s04")].into();
    let plan = fixture.plan(&Request::Resize(request)).unwrap();
    assert_eq!(plan.summary.incoming[0].server, name("s06"));
    assert_eq!(plan.summary.outgoing[0].server, name("s04"));
    let rejection = |add: &[&str], remove: &[&str]| {
        let mut request = resize("web", "", "");
        request.add = add.iter().map(|it| name(it)).collect();
        request.remove = remove.iter().map(|it| name(it)).collect();
        fixture
            .plan(&Request::Resize(request))
            .unwrap_err()
            .to_string()
    };
    let all = [
        rejection(&[], &["s01"]),
        rejection(&[], &["s06"]),
        rejection(&["s77"], &[]),
        rejection(&["s02"], &["s02"]),
        rejection(&[], &["s02", "s03", "s04", "s05"]),
    ];
    insta::assert_snapshot!(all.join("\n\n"));
}

#[test]
fn clean_requires_own_record_or_claim() {
    let ours = "91c2aabbccddeeff";
    let fixture = fleet_of([
        server("s01").pending_cleanup_for("old").claimed_by(ours),
        server("s02").claimed_by(ours),
        server("s03").claimed_by("0011223344556677"),
        server("s04"),
        server("s05").serving("tcp 80 nginx"),
    ]);
    let clean = |text: &str| Request::Clean(pooldeck_planner::ops::Clean::new(name(text)));
    let all: Vec<String> = ["s01", "s02", "s03", "s04", "s05", "s99"]
        .map(|it| text(&fixture.plan(&clean(it))))
        .into();
    insta::assert_snapshot!(all.join("\n"));
}

#[test]
fn clean_rejects_disabled_server() {
    let ours = "91c2aabbccddeeff";
    let fixture = fleet_of([server("s01")
        .pending_cleanup_for("old")
        .claimed_by(ours)
        .disabled()]);
    let status = fixture.observed.servers.get(&name("s01"));
    let state = pooldeck_model::server_state(&fixture.fleet, status, &name("s01"), now());
    assert_eq!(state.label(), "needs cleanup");
    let clean = Request::Clean(pooldeck_planner::ops::Clean::new(name("s01")));
    let error = fixture.plan(&clean).unwrap_err().to_string();
    assert!(error.contains("disabled"), "{error}");
}

#[test]
fn unreachable_member_is_reported_and_counted() {
    let mut fixture = web();
    let status = fixture.observed.servers.get_mut(&name("s04")).unwrap();
    status.error = server("s04").unreachable().status.error;
    let nodes = &mut fixture.observed.pools.get_mut("web").unwrap().nodes;
    nodes.get_mut("s01").unwrap().ready = false;
    let request = Request::Resize(resize("web", "+8", ""));
    let plan = fixture.plan(&request).unwrap();
    assert_eq!(plan.summary.quorum.before, (0, 1));
    assert_eq!(plan.summary.before.cores, 48);
    insta::assert_snapshot!(plan.summary.unknown.join("\n"));
}

#[test]
fn grow_uses_observed_version() {
    let mut fixture = web();
    let upgrade = |fixture: &mut TestFleet, only: &str| {
        let nodes = &mut fixture.observed.pools.get_mut("web").unwrap().nodes;
        for (name, node) in nodes {
            let version = if name.contains(only) {
                "v1.37.5"
            } else {
                "v1.37.3"
            };
            node.version = version.to_owned();
        }
    };
    let request = Request::Resize(resize("web", "+8", ""));
    upgrade(&mut fixture, "s01");
    let error = fixture.plan(&request).unwrap_err().to_string();
    assert!(error.contains("finish the upgrade first"), "{error}");
    upgrade(&mut fixture, "");
    let plan = fixture.plan(&request).unwrap();
    assert_eq!(plan.pool.unwrap().version, "v1.37.5");
    assert!(
        plan.summary.notes[0].contains("v1.37.5"),
        "{:?}",
        plan.summary.notes
    );
}

#[test]
fn warns_before_draining_not_ready_node() {
    let mut fixture = web();
    let nodes = &mut fixture.observed.pools.get_mut("web").unwrap().nodes;
    nodes.get_mut("s04").unwrap().ready = false;
    let mut request = resize("web", "", "");
    request.remove = [name("s04")].into();
    let plan = fixture.plan(&Request::Resize(request)).unwrap();
    let blocked = plan.summary.all_blocked(0).join("\n");
    assert!(
        blocked.starts_with("s04 is NotReady, so its pods cannot terminate"),
        "{blocked}"
    );
}

#[test]
fn clean_skips_api_without_control_plane() {
    let servers = [
        server("s01"),
        server("s02"),
        server("s03").pending_cleanup_for("web"),
    ];
    let mut fixture = fleet_of(servers).pool("web", "s01", &["s02"]);
    let request = Request::Clean(pooldeck_planner::ops::Clean::new(name("s03")));
    let deletes_node = |fixture: &pooldeck_fixtures::planning::TestFleet| {
        let plan = fixture.plan(&request).unwrap();
        let mut steps = plan.steps.iter();
        steps.any(|step| step.action == pooldeck_planner::plan::Action::RemoveNode)
    };
    assert!(deletes_node(&fixture));
    let web = fixture.fleet.pools.get_mut("web").unwrap();
    web.members.remove("s01");
    assert!(
        !deletes_node(&fixture),
        "no control plane can delete the node"
    );
}

#[test]
fn removing_last_healthy_worker_requires_name() {
    let servers = ["s01", "s02", "s03"].map(|name| server(name).size(4, 16));
    let mut fixture = fleet_of(servers).pool("web", "s01", &["s02", "s03"]);
    let remove_s02 = |fixture: &TestFleet| {
        let mut request = resize("web", "", "");
        request.remove = [name("s02")].into();
        fixture.plan(&Request::Resize(request)).unwrap().summary
    };
    let warnings = |summary: &PlanSummary| {
        let lost = summary.all_lost(0).into_iter();
        lost.filter(|line| line.starts_with("the last healthy worker; the rest (s03)"))
            .count()
    };
    assert_eq!(warnings(&remove_s02(&fixture)), 0);
    let nodes = &mut fixture.observed.pools.get_mut("web").unwrap().nodes;
    nodes.get_mut("s03").unwrap().ready = false;
    let summary = remove_s02(&fixture);
    assert_eq!(warnings(&summary), 1, "{:?}", summary.warnings);
    let Confirmation::TypeName { reason, .. } = &summary.confirm else {
        panic!("{:?}", summary.confirm);
    };
    assert!(
        reason.contains("no healthy worker would remain"),
        "{reason}"
    );
}

#[test]
fn worker_with_unknown_utilization_is_offered_last() {
    let names = ["c1", "w2", "w3", "w4", "w5"];
    let mut fixture = fleet_of(names.map(server)).pool("web", "c1", &names[1..]);
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut("w2").unwrap().allocatable_millicores = 0;
    let context = PlanContext {
        fleet: &fixture.fleet,
        observed: &fixture.observed,
        now: now(),
        site: &fixture.site,
        simulates_drains: true,
    };

    let missing = Capacity::new(8, Bytes::gib(32));
    let only = LabelSelector::default();
    let offers = offers::offers(&context, &pool("lab"), missing, &only, &|_| true);
    assert_eq!(offers[0].servers, [name("w3")]);
}

#[test]
fn force_removal_cautions_that_volumes_detach_at_once_since_1_38() {
    for (version, expected) in [("v1.37.3", false), ("v1.38.0", true)] {
        let servers = ["s01", "s02", "s03"].map(server);
        let mut fixture = fleet_of(servers).pool("web", "s01", &["s02", "s03"]);
        let lost = server("s03").unreachable().status;
        fixture.observed.servers.insert(name("s03"), lost);
        version.clone_into(&mut fixture.fleet.pools.get_mut("web").unwrap().version);
        let nodes = &mut fixture.observed.pools.get_mut("web").unwrap().nodes;
        nodes.get_mut("s03").unwrap().ready = false;

        let cautions = fixture.plan(&remove(&["s03"])).unwrap().summary.cautions;
        let is_cautioned = cautions.iter().any(|text| text.contains("block volumes"));
        assert_eq!(is_cautioned, expected, "{cautions:?}");
    }
}
