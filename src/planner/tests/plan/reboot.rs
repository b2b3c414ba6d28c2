//! Planning a rolling reboot.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, pool, server};
use pooldeck_model::{
    NodeStatus,
    host::{boot_problem::BootProblem, packages::PackageReport},
};
use pooldeck_planner::{
    ops::{Create, Plan, Reboot, Request},
    plan::{Action, Confirmation, OnFailure, WarningKind, lint::lint},
};

use super::adopt::facts;

/// A pool with workers w4 to w6 and control planes counted from c1.
pub(super) fn web(control_planes: u8) -> TestFleet {
    let workers = ["w4", "w5", "w6"];
    let small = ["c1", "c2", "c3"].map(|name| server(name).size(2, 4));
    let fixture = fleet_of(small.into_iter().chain(workers.map(server)));
    let request = Create {
        control_planes,
        servers: workers.map(name).into(),
        ..create("web", 0, 0)
    };
    let plan = fixture.plan(&Request::Create(request)).unwrap();
    fixture.apply(&plan)
}

fn reboot(max_unavailable: usize, servers: &[&str]) -> Request {
    Request::Reboot(Reboot {
        pool: pool("web"),
        max_unavailable: max_unavailable.try_into().unwrap(),
        update_os: true,
        if_needed: false,
        in_window: false,
        servers: servers.iter().copied().map(name).collect(),
    })
}

pub(super) fn node<'a>(fixture: &'a mut TestFleet, name: &str) -> &'a mut NodeStatus {
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut(name).unwrap()
}

/// Returns `SERVER<PREDECESSORS` for each cordon.
fn order(plan: &Plan) -> Vec<String> {
    let cordons = plan
        .steps
        .iter()
        .filter(|step| step.action == Action::Cordon);
    cordons
        .map(|cordon| {
            let gate = plan.step(cordon.needs[0]).unwrap();
            assert!(gate.is_gate());
            let needs = gate.needs.iter().map(|id| plan.step(*id).unwrap());
            let uncordons = needs.filter(|step| step.action == Action::Uncordon);
            let names: Vec<_> = uncordons.map(|step| step.target.as_str()).collect();
            format!("{}<{}", cordon.target, names.join(","))
        })
        .collect()
}

#[test]
fn update_preview_names_the_servers_whose_package_check_failed() {
    let mut fixture = web(1);
    let report = PackageReport::parse(
        "updates-error mirror timed out",
        jiff::Timestamp::UNIX_EPOCH,
    );
    fixture.observed.servers.get_mut("w5").unwrap().packages = Some(report.into());
    let cautions = |servers| {
        fixture
            .plan(&reboot(1, servers))
            .unwrap()
            .summary
            .cautions
            .concat()
    };
    assert!(cautions(&[]).contains("w5: mirror timed out"));
    assert!(!cautions(&["w4"]).contains("mirror"));
}

#[test]
fn control_planes_go_one_at_a_time_and_workers_in_batches() {
    let plan = web(3).plan(&reboot(2, &[])).unwrap();
    assert_eq!(
        order(&plan),
        ["c1<", "c2<c1", "c3<c2", "w4<c3", "w5<c3", "w6<w4,w5"]
    );
    assert_eq!(lint(&plan), Vec::<String>::new());
    assert!(
        plan.steps
            .iter()
            .filter(|step| step.action != Action::VerifyWorkloads)
            .all(|step| step.policy.on_failure == OnFailure::Pause)
    );
    assert_eq!(plan.summary.quorum.lowest, (2, 3));
    assert!(plan.summary.warnings.is_empty());
}

#[test]
fn single_control_plane_requires_confirming_api_downtime() {
    let summary = web(1).plan(&reboot(1, &[])).unwrap().summary;
    assert_eq!(summary.warnings[0].kind, WarningKind::Disruption);
    assert_ne!(summary.confirm, Confirmation::Yes);
    let workers_only = web(1).plan(&reboot(1, &["w5"])).unwrap();
    assert!(workers_only.summary.warnings.is_empty());
}

#[test]
fn cordoned_node_is_skipped_unless_named() {
    let mut fixture = web(1);
    node(&mut fixture, "w5").cordoned = true;
    assert_eq!(
        order(&fixture.plan(&reboot(1, &[])).unwrap()),
        ["c1<", "w4<c1", "w6<w4"]
    );
    assert!(fixture.plan(&reboot(1, &["w5"])).is_err());
}

#[test]
fn rejects_servers_that_cannot_be_rebooted_safely() {
    let mut fixture = web(3);
    node(&mut fixture, "c3").ready = false;
    fixture.fleet.servers.get_mut("w4").unwrap().enabled = false;
    fixture.site.machine = Some(
        fixture.fleet.pools[&pool("web")].members[&name("w5")]
            .machine
            .clone(),
    );
    for (server, reason) in [
        ("c1", "only 2 of 3 control planes are Ready; c3: NotReady"),
        ("c3", "NotReady"),
        ("w4", "not enabled"),
        ("w5", "the captain runs on it"),
        ("w9", "not a member"),
    ] {
        let error = fixture.plan(&reboot(1, &[server])).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn preview_names_what_the_boot_undoes_and_needs_the_name_if_the_node_would_break() {
    let plan = |line: &str, server: &str| {
        let mut fixture = web(3);
        fixture
            .fleet
            .pools
            .get_mut("web")
            .unwrap()
            .settings
            .protected = false;
        let problem = BootProblem::parse(line);
        facts(&mut fixture, "w4").boot_problems.extend(problem);
        fixture.plan(&reboot(1, &[server])).unwrap().summary
    };
    let names = |cautions: &[String], text: &str| cautions.iter().any(|line| line.contains(text));

    let sysctl = "sysctl net.ipv4.ip_forward /etc/sysctl.conf";
    let overridden = plan(sysctl, "w4");
    assert!(names(&overridden.cautions, "on w4, /etc/sysctl.conf"));
    assert_eq!(overridden.confirm, Confirmation::Yes);
    assert!(!names(&plan(sysctl, "w5").cautions, "sysctl.conf"));

    assert_ne!(plan("masked kubelet", "w4").confirm, Confirmation::Yes);

    // The reboot makes the kubelet keep its name.
    assert!(!names(&plan("hostname db", "w4").cautions, "host name"));
}

#[test]
fn preview_names_every_problem_of_the_next_boot() {
    let mut fixture = web(3);
    let files = ["a", "b", "c", "d"].map(|name| format!("/etc/modprobe.d/{name}.conf"));
    for file in &files {
        let problem = BootProblem::parse(&format!("module overlay {file}"));
        facts(&mut fixture, "w4").boot_problems.extend(problem);
    }

    let summary = fixture.plan(&reboot(1, &["w4"])).unwrap().summary;
    let cautions = summary.cautions.concat();
    assert!(
        files.iter().all(|file| cautions.contains(file)),
        "{cautions}"
    );
}
