//! Planning changes to the control planes and the API endpoint.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, now, pool, server};
use pooldeck_model::{
    Diagnostic, Endpoint, Role,
    cluster::cluster_health::BrokenWebhook,
    health::{FaultKind, FaultOnset},
};
use pooldeck_planner::{
    ops::{Create, Plan, Replace, Request, ResizeControlPlanes, SetEndpoint},
    plan::{Action, Confirmation, lint::lint, procedures::endpoint::EndpointRequest},
};

/// Control planes are selected from c1 to c7, whose zones are a, a, b, b, c, c and c.
fn spares() -> TestFleet {
    let small = (1..).zip(["a", "a", "b", "b", "c", "c", "c"]);
    let small = small.map(|(number, zone)| server(&format!("c{number}")).size(2, 4).zone(zone));
    fleet_of(small.chain(["w8", "w9"].map(|it| server(it).size(1, 8))))
}

fn vip(address: &str) -> EndpointRequest {
    EndpointRequest {
        vip: Some(address.parse().unwrap()),
        ..EndpointRequest::default()
    }
}

fn new_pool(text: &str, control_planes: u8, endpoint: EndpointRequest) -> Request {
    Create {
        control_planes,
        endpoint,
        ..create(text, 1, 5)
    }
    .into()
}

fn web(control_planes: u8) -> TestFleet {
    let fixture = spares();
    let plan = checked(
        &fixture,
        new_pool("web", control_planes, vip("10.77.0.200")),
    );
    fixture.apply(&plan)
}

fn checked(fixture: &TestFleet, request: impl Into<Request>) -> Plan {
    let plan = fixture.plan(&request.into()).unwrap();
    assert_eq!(lint(&plan), [""; 0]);
    plan
}

fn rejection(fixture: &TestFleet, request: impl Into<Request>) -> String {
    Diagnostic::from(fixture.plan(&request.into()).unwrap_err()).message
}

fn fail(fixture: &mut TestFleet, name: &str) {
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut(name).unwrap().ready = false;
}

/// Lists etcd's membership changes in order, such as `+c3 -c1`.
fn etcd_changes(plan: &Plan) -> String {
    let changes = plan.steps.iter().filter_map(|step| match step.action {
        Action::Join => Some(format!("+{}", step.target)),
        Action::RemoveEtcdMember => Some(format!("-{}", step.target)),
        _ => None,
    });
    changes.collect::<Vec<_>>().join(" ")
}

#[test]
fn new_control_planes_fill_the_other_zones() {
    let plan = checked(&web(1), ResizeControlPlanes::new(pool("web"), 3));
    assert_eq!(etcd_changes(&plan), "+c3 +c5");
    assert_eq!(
        plan.summary.survives,
        ["1 control-plane failure", "the loss of any one zone"]
    );
    assert_eq!(plan.summary.confirm, Confirmation::Yes);
}

#[test]
fn shrinking_keeps_one_control_plane_in_each_zone() {
    let plan = checked(&web(5), ResizeControlPlanes::new(pool("web"), 3));
    assert_eq!(plan.summary.survives.len(), 2, "{}", etcd_changes(&plan));
    assert_ne!(plan.summary.confirm, Confirmation::Yes);
}

#[test]
fn failed_members_leave_before_a_join_and_healthy_ones_after() {
    let mut fixture = web(3);
    let replace = Replace::new(pool("web"), name("c1"));
    assert_eq!(etcd_changes(&checked(&fixture, replace.clone())), "+c2 -c1");
    fail(&mut fixture, "c1");
    assert_eq!(etcd_changes(&checked(&fixture, replace.clone())), "-c1 +c2");
    fail(&mut fixture, "c3");
    assert!(rejection(&fixture, replace).contains("without etcd quorum"));
}

#[test]
fn same_count_changes_nothing_and_even_count_is_rejected() {
    let fixture = web(3);
    assert!(
        fixture
            .plan(&ResizeControlPlanes::new(pool("web"), 3).into())
            .unwrap()
            .is_empty()
    );
    assert!(rejection(&fixture, ResizeControlPlanes::new(pool("web"), 2)).contains("invalid"));
}

#[test]
fn replacement_must_be_in_the_subnet_of_the_virtual_ip() {
    let mut fixture = web(3);
    fixture.add(server("c0").size(2, 4).zone("a").at("10.78.0.5/24"));
    let replace = Replace::new(pool("web"), name("c1"));
    assert_eq!(etcd_changes(&checked(&fixture, replace.clone())), "+c2 -c1");
    let named = Replace {
        with: [name("c0")].into(),
        ..replace
    };
    assert!(rejection(&fixture, named).contains("not a host address in the subnet of c0"));
}

#[test]
fn virtual_ip_must_be_an_unused_host_address_in_the_subnet() {
    let fixture = web(1);
    let worker = fixture.fleet.pools["web"].members["w8"].address.to_string();
    for (address, expected) in [
        ("10.77.0.200", "in use by pool \"web\""),
        (worker.as_str(), "in use by w8"),
        ("10.77.255.255", "not a host address"),
        ("192.0.2.1", "not a host address"),
    ] {
        let message = rejection(&fixture, new_pool("db", 1, vip(address)));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn router_ids_are_unique_in_a_subnet() {
    let fixture = web(1);
    let with_id = |address, id| EndpointRequest {
        vrrp_id: Some(id),
        ..vip(address)
    };
    assert!(
        rejection(&fixture, new_pool("db", 1, with_id("10.77.0.201", 200)))
            .contains("router ID 200")
    );
    let fixture = spares();
    let plan = checked(&fixture, new_pool("web", 1, with_id("10.77.0.200", 201)));
    let plan = checked(&fixture.apply(&plan), new_pool("db", 1, vip("10.77.0.201")));
    assert!(matches!(
        plan.pool.unwrap().endpoint,
        Endpoint::Vip { router_id: 202, .. }
    ));
}

#[test]
fn old_virtual_ip_is_released_last() {
    let plan = checked(
        &web(3),
        SetEndpoint {
            pool: pool("web"),
            to: vip("10.77.0.210"),
        },
    );
    let releases: Vec<_> = plan
        .steps
        .iter()
        .map(|it| it.env.contains_key("POOLDECK_RELEASE"))
        .collect();
    let (earlier, last) = releases.split_at(releases.len() - 3);
    assert!(
        !earlier.contains(&true) && last == [true; 3],
        "{releases:?}"
    );
}

#[test]
fn endpoint_that_cannot_be_a_load_balancer_is_rejected_or_reported() {
    let fixture = web(1);
    let request = |text: &str| new_pool("db", 1, EndpointRequest::from_field(text).unwrap());
    let (_, member) = fixture.fleet.pools["web"]
        .with_role(Role::ControlPlane)
        .next()
        .unwrap();
    let api_server = format!("{}:6443", member.address);
    assert!(rejection(&fixture, request(&api_server)).contains("pool \"web\""));
    assert!(rejection(&fixture, request("0.0.0.0:6443")).contains("not the address of a host"));
    let warnings = |text| checked(&fixture, request(text)).summary.warnings.len();
    assert_eq!(
        (warnings("lb.example:6443"), warnings("localhost:6443")),
        (0, 1)
    );
}

#[test]
fn control_plane_that_is_the_endpoint_is_never_removed() {
    let mut fixture = web(3);
    let web = fixture.fleet.pools.get_mut("web").unwrap();
    web.endpoint = Endpoint::External(
        format!("{}:6443", web.members["c5"].address)
            .parse()
            .unwrap(),
    );
    let plan = checked(&fixture, ResizeControlPlanes::new(pool("web"), 1));
    assert!(!plan.policy.leaving.contains("c5"));
    assert!(rejection(&fixture, Replace::new(pool("web"), name("c5"))).contains("is its address"));
}

#[test]
fn replacing_the_only_node_warns_of_faults() {
    let mut fixture = web(1);
    let members = &mut fixture.fleet.pools.get_mut("web").unwrap().members;
    members.retain(|name, _| name.as_str() == "c1");
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.retain(|name, _| name == "c1");
    cluster.broken_webhooks = Some(vec![BrokenWebhook {
        configuration: "validatingwebhookconfiguration site".to_owned(),
        name: "pods.example.org".to_owned(),
        problem: "its Service has no ready endpoint".to_owned(),
        rejects_pods: true,
    }]);
    cluster.onsets.push(FaultOnset {
        kind: FaultKind::Webhook,
        server: None,
        since: now() - jiff::SignedDuration::from_mins(5),
    });

    let request = Replace::new(pool("web"), name("c1")).into();
    assert!(fixture.plan(&request).unwrap().summary.pods_may_not_start);
}
