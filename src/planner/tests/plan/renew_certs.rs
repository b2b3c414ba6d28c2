//! Planning a certificate renewal.

use jiff::SignedDuration;
use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, now, pool, server};
use pooldeck_model::cluster::cluster_health::Certificate;
use pooldeck_planner::{
    ops::{Create, Plan, RenewCerts},
    plan::{Confirmation, PlanError, lint::lint},
};

use super::adopt::facts;

/// A pool with the worker w4 and control planes counted from c1.
fn web(control_planes: u8) -> TestFleet {
    let small = ["c1", "c2", "c3"].map(|name| server(name).size(2, 4));
    let fixture = fleet_of(small.into_iter().chain([server("w4")]));
    let request = Create {
        control_planes,
        servers: [name("w4")].into(),
        ..create("web", 0, 0)
    };
    let plan = fixture.plan(&request.into()).unwrap();
    fixture.apply(&plan)
}

fn expire(fixture: &mut TestFleet, server: &str, file: &str) {
    facts(fixture, server).certificates.push(Certificate {
        file: file.to_owned(),
        expires: now() - SignedDuration::from_hours(1),
    });
}

fn renew(fixture: &TestFleet) -> Result<Plan, PlanError> {
    fixture.plan(&RenewCerts { pool: pool("web") }.into())
}

/// Lists the steps, each with the number of API servers that it requires to be ready.
fn order(plan: &Plan) -> String {
    assert_eq!(lint(plan), Vec::<String>::new());
    assert!(plan.steps.windows(2).all(|it| it[1].needs == [it[0].id]));
    let steps = plan.steps.iter().map(|step| {
        let peers = step.env.get("POOLDECK_PEERS");
        let peers = peers.map(|it| format!("/{}", it.split_whitespace().count()));
        let verb = step.action.name().split('-').next().unwrap();
        format!("{verb} {}{}", step.target, peers.unwrap_or_default())
    });
    steps.collect::<Vec<_>>().join(", ")
}

#[test]
fn healthy_control_planes_are_verified_in_turn() {
    let plan = renew(&web(3)).unwrap();
    assert_eq!(
        order(&plan),
        "renew c1/2, verify c1, renew c2/2, verify c2, renew c3/2, verify c3"
    );
    assert_eq!(plan.summary.confirm, Confirmation::Yes);
    assert_ne!(renew(&web(1)).unwrap().summary.confirm, Confirmation::Yes);
}

#[test]
fn expired_control_planes_come_first_and_need_no_api() {
    let mut fixture = web(3);
    expire(&mut fixture, "c3", "etcd/peer.crt");
    assert_eq!(
        order(&renew(&fixture).unwrap()),
        "renew c3/0, verify c3, renew c1/2, verify c1, renew c2/2, verify c2, renew w4"
    );
    fixture.observed.pools.get_mut("web").unwrap().error = Some("x509".to_owned());
    let plan = renew(&fixture).unwrap();
    assert_eq!(
        order(&plan),
        "renew c1/0, renew c2/0, renew c3/0, verify c1, verify c2, verify c3, renew w4"
    );
    assert!(plan.policy.works_without_api && plan.summary.confirm != Confirmation::Yes);
}

#[test]
fn only_a_minority_of_control_planes_can_be_skipped() {
    let mut fixture = web(3);
    fixture.fleet.servers.get_mut("c2").unwrap().enabled = false;
    let plan = renew(&fixture).unwrap();
    assert_eq!(order(&plan), "renew c1/1, verify c1, renew c3/1, verify c3");
    assert_eq!(plan.summary.warnings[0].subject, "c2");
    fixture.fleet.servers.get_mut("c3").unwrap().enabled = false;
    assert!(
        renew(&fixture)
            .unwrap_err()
            .to_string()
            .contains("majority")
    );
}

#[test]
fn rejects_an_external_or_expired_ca() {
    let mut fixture = web(3);
    expire(&mut fixture, "c2", "etcd/ca.crt");
    assert!(
        renew(&fixture)
            .unwrap_err()
            .to_string()
            .contains("etcd/ca.crt has expired")
    );
    facts(&mut fixture, "c3").external_ca = true;
    assert!(
        renew(&fixture)
            .unwrap_err()
            .to_string()
            .contains("external CA")
    );
}
