//! Comparison of the previewed plan with the one computed at confirmation.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, server};
use pooldeck_model::MachineId;
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{WarningKind, compare::regressions},
};

fn lab() -> TestFleet {
    fleet_of([
        server("s01").size(2, 4),
        server("s02"),
        server("s03"),
        server("s04").size(9, 33),
    ])
}

fn plan(fixture: &TestFleet) -> Plan {
    fixture
        .plan(&Request::Create(create("web", 16, 64)))
        .unwrap()
}

#[test]
fn unrelated_change_is_accepted() {
    let mut later = lab();
    later.add(server("s05").unreachable());
    assert_eq!(
        regressions(&plan(&lab()), &plan(&later)),
        Vec::<String>::new()
    );
}

#[test]
fn different_server_or_machine_is_rejected() {
    let mut gone = lab();
    gone.add(server("s03").unreachable());
    let found = regressions(&plan(&lab()), &plan(&gone));
    assert!(
        found
            .iter()
            .any(|text| text
                .starts_with("s03 would no longer join as worker (unknown: unreachable)")),
        "{found:?}"
    );
    assert!(
        found.iter().any(|text| text.contains("s04 would")),
        "{found:?}"
    );
    let mut swapped = lab();
    let status = swapped.observed.servers.get_mut(&name("s03")).unwrap();
    status.facts.as_mut().unwrap().machine = Some(MachineId("another".to_owned()));
    let found = regressions(&plan(&lab()), &plan(&swapped));
    assert_eq!(found, ["s03 has a different machine ID or address"]);
}

#[test]
fn server_used_by_another_run_is_rejected() {
    let mut later = lab();
    later.fleet.generations.insert(name("s02"), 1);
    let found = regressions(&plan(&lab()), &plan(&later));
    assert_eq!(found, ["another run has used s02"]);
}

#[test]
fn warnings_are_compared_by_kind_and_subject() {
    let warned = |kind, subject: &str, message: &str| {
        let mut plan = plan(&lab());
        plan.summary.warn(kind, &subject, message);
        plan
    };
    let confirmed = warned(WarningKind::Disruption, "s01", "API downtime");
    for (kind, subject, message, expected) in [
        (WarningKind::Disruption, "s01", "reworded", 0),
        (WarningKind::Disruption, "s02", "API downtime", 1),
        (WarningKind::DataLoss, "s01", "API downtime", 1),
    ] {
        let found = regressions(&confirmed, &warned(kind, subject, message));
        assert_eq!(found.len(), expected, "{found:?}");
    }
}
