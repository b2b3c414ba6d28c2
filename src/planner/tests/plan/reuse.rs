//! Rebooting a server whose pod network a cleanup cannot remove.

use pooldeck_fixtures::planning::{
    TestFleet, destroy, fleet_of, name, pool, remove, resize, server,
};
use pooldeck_model::Cni;
use pooldeck_planner::{
    ops::{Clean, Plan, Request},
    plan::{Action, lint::lint},
};

use super::adopt::facts;

fn web(cni: Cni) -> TestFleet {
    let mut fixture =
        fleet_of(["c1", "w2", "w3", "w4", "w5"].map(server)).pool("web", "c1", &["w2", "w3", "w4"]);
    fixture.fleet.pools.get_mut(&pool("web")).unwrap().cni = cni;
    fixture
}

fn report_other_cni(fixture: &mut TestFleet, server: &str) {
    let marks = &mut facts(fixture, server).kubernetes;
    marks.push("reboot-before-reuse".to_owned());
}

/// Plans the request, and returns the servers that it reboots. The linter checks the order of the steps.
fn rebooted(fixture: &TestFleet, request: &Request) -> (Plan, Vec<String>) {
    let plan = fixture.plan(request).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());

    let steps = plan.steps.iter();
    let reboots = steps.filter(|step| step.action == Action::ClearKernelState);
    let servers = reboots.map(|step| step.target.to_string()).collect();
    (plan, servers)
}

#[test]
fn servers_that_leave_calico_or_cilium_are_rebooted() {
    for cni in [Cni::Calico, Cni::Cilium] {
        let (plan, servers) = rebooted(&web(cni), &remove(&["w2", "w4"]));
        assert_eq!(servers, ["w2", "w4"]);
        let warnings = plan.summary.disruptions().join("\n");
        assert!(warnings.contains("reboots w2"), "{warnings}");

        let (_, servers) = rebooted(&web(cni), &destroy("web", false));
        assert_eq!(servers, ["w2", "w3", "w4", "c1"]);
    }
}

#[test]
fn in_other_pools_the_server_reports_whether_it_needs_a_reboot() {
    for cni in [Cni::Flannel, Cni::None] {
        let mut fixture = web(cni);
        report_other_cni(&mut fixture, "w4");
        assert_eq!(rebooted(&fixture, &remove(&["w2", "w4"])).1, ["w4"]);
    }
}

#[test]
fn pending_cleanup_includes_the_reboot() {
    let mut fixture = fleet_of([server("w1").pending_cleanup_for("web")]);
    let request = Request::from(Clean::new(name("w1")));
    assert!(rebooted(&fixture, &request).1.is_empty());

    report_other_cni(&mut fixture, "w1");
    assert_eq!(rebooted(&fixture, &request).1, ["w1"]);
}

#[test]
fn captains_own_host_is_not_rebooted() {
    let mut fixture = web(Cni::Cilium);
    let machine = fixture.fleet.pools["web"].members[&name("w2")]
        .machine
        .clone();
    fixture.fleet.machines.insert(name("w2"), machine.clone());
    fixture.site.machine = Some(machine);

    let (plan, servers) = rebooted(&fixture, &remove(&["w2"]));
    assert!(servers.is_empty());
    let warnings = plan.summary.disruptions().join("\n");
    assert!(warnings.contains("until you reboot it"), "{warnings}");
}

#[test]
fn preview_of_a_join_says_that_a_rollback_reboots() {
    for (cni, expected) in [(Cni::Flannel, false), (Cni::Cilium, true)] {
        let (plan, _) = rebooted(&web(cni), &resize("web", "+8", "").into());
        let notes = plan.summary.rollback.join("\n");
        assert_eq!(notes.contains("rebooted"), expected, "{notes}");
    }
}
