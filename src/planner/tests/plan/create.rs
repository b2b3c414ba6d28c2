//! Creating a pool.

use pooldeck_fixtures::{planning::*, preview::text};
use pooldeck_model::Bytes;
use pooldeck_planner::{
    ops::{Create, Request},
    plan::{Action, lint::lint},
};

fn lab() -> TestFleet {
    fleet_of(vec![
        server("s01").size(2, 4),
        server("s02").size(2, 4),
        server("s03").size(1, 16),
        server("s04").size(1, 8),
        server("s05").size(2, 4),
        server("s06").size(1, 4),
    ])
}

#[test]
fn selects_smallest_control_plane_and_fewest_workers() {
    let request = Request::Create(create("web", 2, 20));
    insta::assert_snapshot!(text(&lab().plan(&request)));
}

#[test]
fn excludes_non_spare_servers_with_reasons() {
    let fixture = fleet_of(vec![
        server("s01").size(2, 4),
        server("s02"),
        server("s03").unreachable(),
        server("s04").serving("tcp 389 slapd"),
        server("s05").of_cluster("https://10.0.0.9:6443"),
        server("s06").claimed_by("0011223344556677"),
        server("s07").pending_cleanup_for("old"),
        server("s08").system("rocky9"),
        server("s09").clock(-3600.0),
        server("s10").disabled(),
        server("s11").at("10.99.0.11/24"),
    ]);
    let request = Request::Create(create("web", 8, 32));
    insta::assert_snapshot!(text(&fixture.plan(&request)));
    let request = Request::Create(create("web", 64, 32));
    insta::assert_snapshot!(text(&fixture.plan(&request)));
}

#[test]
fn near_match_requires_accept_less() {
    let almost = 62 * (1 << 30) + (700 << 20);
    let big = |name| server(name).size(16, 64).memory(almost);
    let fixture = fleet_of([
        server("s01").size(2, 4),
        big("s02"),
        big("s03"),
        big("s04"),
        big("s05"),
    ]);
    let mut request = create("web", 0, 200);
    let exact = fixture.plan(&Request::Create(request.clone())).unwrap();
    assert_eq!(exact.summary.incoming.len(), 5);
    assert_eq!(
        exact.summary.near_match.unwrap().text,
        "3 servers give 192 GiB of 200 GiB"
    );
    request.accept_less = true;
    let short = fixture.plan(&Request::Create(request)).unwrap();
    assert_eq!(short.summary.incoming.len(), 4);
}

#[test]
fn rejects_invalid_requests_with_hints() {
    let fixture = lab().pool("old", "s02", &["s05"]);
    let rejection = |edit: &dyn Fn(&mut pooldeck_planner::ops::Create)| {
        let mut request = create("web", 2, 8);
        edit(&mut request);
        fixture
            .plan(&Request::Create(request))
            .unwrap_err()
            .to_string()
    };
    let all = [
        rejection(&|request| request.pool = pool("old")),
        rejection(&|request| request.control_planes = 2),
        rejection(&|request| request.control_planes = 3),
        rejection(&|request| request.desired = pooldeck_model::Capacity::default()),
        rejection(&|request| request.servers = [name("s05")].into()),
        rejection(&|request| request.servers = [name("s99")].into()),
        rejection(&|request| request.servers = [name("s01")].into()),
        rejection(&|request| request.version = Some("latest".to_owned())),
        rejection(&|request| request.version = Some("1.99".to_owned())),
        rejection(&|request| request.version = Some("v1.29.4".to_owned())),
        rejection(&|request| request.pod_cidr = "10.244.0.0/16".parse().ok()),
        rejection(&|request| request.pod_cidr = "10.77.128.0/17".parse().ok()),
        rejection(&|request| request.pod_cidr = "10.200.1.0/16".parse().ok()),
        rejection(&|request| request.pod_cidr = "127.0.0.0/8".parse().ok()),
        rejection(&|request| request.pod_cidr = "128.0.0.0/1".parse().ok()),
        rejection(&|request| request.service_cidr = "224.0.0.0/12".parse().ok()),
        rejection(&|request| {
            request.pod_cidr = "10.245.0.0/16".parse().ok();
            request.service_cidr = "10.245.3.0/24".parse().ok();
        }),
        rejection(&|request| request.service_cidr = "10.97.0.0/28".parse().ok()),
        rejection(&|request| {
            request.sources = Some(Box::new(pooldeck_model::Repos {
                packages: Some("http://mirror/apt".to_owned()),
                ..Default::default()
            }));
        }),
    ];
    insta::assert_snapshot!(all.join("\n\n"));
}

#[test]
fn control_plane_needs_free_disk() {
    let mut fixture = lab();
    let status = fixture.observed.servers.get_mut(&name("s01")).unwrap();
    let facts = status.facts.as_mut().unwrap();
    (facts.disk_total, facts.disk_free) = (Bytes::gib(50), Bytes(11 << 29));
    let plan = fixture.plan(&Request::Create(create("web", 1, 8))).unwrap();
    assert_eq!(plan.control_planes, [name("s02")]);
}

#[test]
fn default_pod_cidr_avoids_explicit_service_cidr() {
    let mut request = create("web", 2, 8);
    request.service_cidr = "10.240.0.0/12".parse().ok();
    let plan = lab().plan(&Request::Create(request)).unwrap();
    let pool = plan.pool.unwrap();
    assert_eq!(pool.pod_cidr, "10.128.0.0/16".parse().unwrap());
    assert_eq!(pool.service_cidr, "10.240.0.0/12".parse().unwrap());
}

#[test]
fn control_planes_span_zones_and_join_serially() {
    let small = |name, zone| server(name).size(2, 4).zone(zone);
    let fixture = fleet_of(vec![
        small("s01", "a"),
        small("s02", "a"),
        small("s03", "a"),
        small("s04", "b"),
        server("s05").size(4, 4).zone("c"),
        server("s06").zone("d"),
        server("s07").zone("a"),
    ]);
    let mut request = create("web", 8, 32);
    request.control_planes = 3;
    let plan = fixture.plan(&Request::Create(request)).unwrap();
    // s06 would add a zone too, but is more than twice as large.
    assert_eq!(plan.control_planes, ["s01", "s04", "s05"].map(name));
    assert_eq!(plan.summary.quorum.after, (3, 3));
    let of = |action: Action| plan.steps.iter().filter(move |step| step.action == action);
    let init = of(Action::Init).next().unwrap();
    assert_eq!(init.target, name("s01"));
    let mut before = init.target.clone();
    for join in of(Action::Join) {
        let gate = of(Action::AwaitReady).find(|step| step.target == before);
        let last = before == name("s05");
        assert!(join.needs.contains(&gate.unwrap().id), "{join:?}");
        if !last {
            before = join.target.clone();
        }
    }
    let hosts = |server: &str| {
        let mut steps = of(Action::Prepare);
        let step = steps.find(|step| step.target == name(server)).unwrap();
        let all = &step.env["POOLDECK_ENDPOINT_IP"];
        all.split(' ').next().unwrap().to_owned()
    };
    // A control plane prefers its own API server.
    let own = |server: &str| {
        plan.pool.as_ref().unwrap().members[&name(server)]
            .address
            .to_string()
    };
    assert_eq!(hosts("s04"), own("s04"));
}

#[test]
fn excludes_cgroup_v1_for_recent_versions() {
    let fixture = fleet_of([server("s01"), server("s02").cgroup_v1(), server("s03")]);
    let mut request = create("web", 8, 32);
    request.version = Some("v1.35.1".to_owned());
    let plan = fixture.plan(&Request::Create(request)).unwrap();
    assert!(!plan.targets().contains(&name("s02")));
    assert_eq!(
        plan.summary.excluded[0].reason,
        "spare, but Kubernetes v1.35.1 requires cgroup v2; boot with systemd.unified_cgroup_hierarchy=1, or set `allow_cgroup_v1: true` in `pooldeck_kubernetes`"
    );
}

#[test]
fn never_mixes_architectures() {
    let arm = |name| server(name).arch("aarch64");
    let fixture = fleet_of([
        server("s01"),
        server("s02"),
        arm("s03"),
        arm("s04"),
        arm("s05"),
    ]);
    let plan = fixture
        .plan(&Request::Create(create("web", 16, 64)))
        .unwrap();
    let taken: Vec<String> = plan.targets().iter().map(ToString::to_string).collect();
    assert_eq!(taken, ["s03", "s04", "s05"]);
    let mut request = create("web", 0, 0);
    request.servers = [name("s01"), name("s03")].into();
    let error = fixture
        .plan(&Request::Create(request))
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("cannot add s03: architecture aarch64 differs from s01 (x86_64)"),
        "{error}"
    );
}

#[test]
fn cidrs_avoid_routes_and_other_pools() {
    let fixture = fleet_of([
        server("s01"),
        server("s02"),
        server("s03").routing("10.245.0.0/16").routing("default"),
        server("s04"),
        server("s05").disabled().routing("10.246.7.0/24"),
    ])
    .pool("old", "s01", &["s02"]);
    let plan = fixture
        .plan(&Request::Create(create("web", 8, 32)))
        .unwrap();
    let pool = plan.pool.unwrap();
    assert_eq!(pool.pod_cidr.to_string(), "10.247.0.0/16");
    assert_eq!(pool.service_cidr.to_string(), "10.97.0.0/16");
}

#[test]
fn warns_about_untested_version() {
    let warnings = |version: &str| {
        let mut request = create("web", 2, 20);
        request.version = Some(version.to_owned());
        let plan = lab().plan(&Request::Create(request)).unwrap();
        plan.summary.unknown.join("\n")
    };
    assert!(warnings("1.36").contains("Kubernetes v1.36.8 is untested"));
    assert!(warnings("1.36").contains("tested version is v1.37.3"));
    assert!(warnings("v1.35.1").contains("v1.35.1"));
    assert_eq!(warnings("v1.37.3"), "");
    // Another patch of the tested minor version needs no warning.
    assert_eq!(warnings("v1.37.20"), "");
}

#[test]
fn unconstrained_dimension_has_no_surplus() {
    let plan = lab().plan(&Request::Create(create("web", 3, 0))).unwrap();
    let mut reasons = plan.summary.incoming.iter().map(|it| &it.reason);
    assert!(
        reasons.all(|reason| !reason.contains("GiB")),
        "{:?}",
        plan.summary.incoming
    );
}

/// Requests `count` control planes that include `named`, and the worker s03.
fn with_control_planes(count: u8, named: &[&str]) -> Request {
    Request::Create(Create {
        control_planes: count,
        control_plane_servers: named.iter().copied().map(name).collect(),
        servers: [name("s03")].into(),
        ..create("web", 0, 0)
    })
}

#[test]
fn named_control_planes_are_completed_from_other_zones() {
    let zones = [("s01", "a"), ("s02", "b"), ("s03", "c"), ("s04", "c")];
    let mut fixture = fleet_of(zones.map(|(name, zone)| server(name).zone(zone)));
    fixture.add(server("s05").zone("a").size(64, 256));
    for (count, named, expected, warnings) in [
        (1, &["s05"][..], &["s05"][..], 0),
        (3, &["s05"], &["s02", "s04", "s05"], 0),
        (3, &["s01", "s05"], &["s01", "s02", "s05"], 1),
    ] {
        let plan = fixture.plan(&with_control_planes(count, named)).unwrap();
        let actual: Vec<_> = plan
            .control_planes
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(actual, expected);
        assert_eq!(plan.summary.warnings.len(), warnings);
        assert_eq!(lint(&plan), Vec::<String>::new());
        assert!(plan.command_line().contains("--control-plane-server s05"));
    }
    assert_eq!(
        [0, 1, 2, 3, 4, 6].map(Create::control_planes_for),
        [1, 1, 3, 3, 5, 5]
    );
}

#[test]
fn rejects_unsuitable_named_control_planes() {
    let mut fixture = lab();
    fixture.add(server("s07").disabled());
    for (named, expected) in [
        (
            &["s01", "s02"][..],
            "2 servers are named for 1 control plane",
        ),
        (&["s03"], "both a control plane and a worker"),
        (
            &["s04"],
            "s04 is too small for a control plane: it has 1 core",
        ),
        (&["s07"], "cannot add s07"),
    ] {
        let error = fixture
            .plan(&with_control_planes(1, named))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(expected) && error.contains("hint: "),
            "{error}"
        );
    }
}

#[test]
fn only_a_single_control_plane_is_tested_after_the_workers() {
    for (count, waits) in [(1, true), (3, false)] {
        let plan = lab().plan(&with_control_planes(count, &[])).unwrap();
        let tests: Vec<_> = plan
            .steps
            .iter()
            .filter(|step| step.action == Action::SmokeTest)
            .collect();
        let waits_for_a_test = tests
            .iter()
            .any(|test| tests.iter().any(|other| test.needs.contains(&other.id)));
        assert_eq!(waits_for_a_test, waits);
    }
}

#[test]
fn first_control_plane_is_tested_once_others_can_run_coredns() {
    let plan = lab().plan(&with_control_planes(3, &[])).unwrap();
    let step = |action: Action, target: &pooldeck_model::ServerName| {
        let mut steps = plan.steps.iter();
        steps
            .find(|step| step.action == action && step.target == *target)
            .unwrap()
    };
    let init = plan
        .steps
        .iter()
        .find(|step| step.action == Action::Init)
        .unwrap();
    let needs = &step(Action::SmokeTest, &init.target).needs;
    let others = (plan.steps.iter()).filter(|step| {
        step.action == Action::AwaitReady && step.target != init.target && needs.contains(&step.id)
    });
    assert_eq!(others.count(), 2);
}

const TAINT: &str = "team=ml:NoSchedule";

#[test]
fn untainted_server_is_preferred_as_control_plane() {
    let fleet = fleet_of([
        server("s01").size(2, 4).taint(TAINT),
        server("s02"),
        server("s03"),
    ]);
    let plan = fleet.plan(&with_control_planes(1, &[])).unwrap();
    assert_eq!(plan.control_planes, [name("s02")]);
}

#[test]
fn create_is_refused_if_taints_keep_coredns_off_every_control_plane() {
    let plan = |taint| {
        fleet_of([server("s01").taint(taint), server("s03")]).plan(&with_control_planes(1, &[]))
    };
    let error = plan(TAINT).err().unwrap().to_string();
    assert!(
        error.contains("CoreDNS") && error.contains(TAINT),
        "{error}"
    );
    assert!(plan("team=ml:PreferNoSchedule").is_ok());
    assert!(plan("CriticalAddonsOnly=true:NoExecute").is_ok());
}

#[test]
fn only_untainted_control_plane_is_tested_after_the_workers() {
    let fleet = fleet_of([
        server("s01").taint(TAINT),
        server("s02").taint(TAINT),
        server("s03"),
        server("s04"),
    ]);
    let plan = fleet.plan(&with_control_planes(3, &[])).unwrap();
    let [worker, control_plane] = ["s03", "s04"].map(|target| {
        let mut steps = plan.steps.iter();
        steps
            .find(|step| step.action == Action::SmokeTest && step.target == name(target))
            .unwrap()
    });
    assert!(control_plane.needs.contains(&worker.id));
}

#[test]
fn control_plane_is_the_smallest_server_with_an_ssd() {
    let fixture = fleet_of([
        server("s01").size(2, 4),
        server("s02").size(4, 8).ssd(),
        server("s03").size(8, 16).ssd(),
        server("s04").size(16, 32),
    ]);

    let plan = fixture.plan(&create("web", 16, 0).into()).unwrap();

    assert_eq!(plan.control_planes, [name("s02")]);
}
