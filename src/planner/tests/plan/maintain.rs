//! Starting and ending maintenance.

use jiff::SignedDuration;
use pooldeck_fixtures::planning::{TestFleet, fleet_of, name, now, pool, resize, server};
use pooldeck_model::{ClusterStatus, Maintenance, Note, RunId, ServerName};
use pooldeck_planner::{
    ops::{Maintain, Plan, Request, Return},
    plan::{Action, Confirmation, StepId, compare::regressions, lint::lint},
};

fn web() -> TestFleet {
    fleet_of([
        server("s01").size(2, 4),
        server("s02"),
        server("s03"),
        server("s04").size(9, 33),
    ])
    .pool("web", "s01", &["s02", "s03"])
}

fn maintain(server: &str) -> Request {
    Request::Maintain(Maintain {
        pool: pool("web"),
        server: name(server),
        until: now() + SignedDuration::from_hours(2),
        reason: "it's the disk".to_owned(),
    })
}

fn end_maintenance(server: &str) -> Request {
    Request::Return(Return {
        pool: pool("web"),
        server: name(server),
    })
}

/// A fleet in which run 4 has put `server` into maintenance.
fn in_maintenance(server: &str, hours: i64) -> TestFleet {
    let mut fixture = web();
    let note = Note {
        by: "ops1@jump1".to_owned(),
        at: now() - SignedDuration::from_hours(3),
        until: now() + SignedDuration::from_hours(hours),
        reason: "disk".to_owned(),
    };
    let run = Some(RunId(4));
    let record = Maintenance { note, run };
    fixture
        .fleet
        .maintenance_windows
        .insert(name(server), record);
    fixture
}

fn actions(plan: &Plan) -> Vec<(Action, ServerName)> {
    let steps = plan.steps.iter();
    steps
        .map(|step| (step.action, step.target.clone()))
        .collect()
}

fn assert_rejected(fixture: &TestFleet, request: &Request, reason: &str) {
    let text = fixture.plan(request).unwrap_err().to_string();
    assert!(text.contains(reason), "{text}");
    assert!(text.contains("\nhint: "), "{text}");
}

#[test]
fn drains_worker_and_keeps_membership() {
    let plan = web().plan(&maintain("s02")).unwrap();
    let all = [
        Action::Gate,
        Action::Cordon,
        Action::Drain,
        Action::VerifyWorkloads,
    ];
    let all = all.map(|action| (action, name("s02")));
    assert_eq!(actions(&plan), all);
    assert_eq!(lint(&plan), Vec::<String>::new());
    assert!(plan.summary.outgoing.is_empty() && plan.summary.incoming.is_empty());
    assert_eq!(plan.pool_after(), plan.pool);
    let capacity = plan.pool.as_ref().unwrap().members["s02"].capacity;
    assert_eq!(
        plan.summary.before.saturating_sub(capacity),
        plan.summary.after
    );
    assert!(matches!(
        plan.summary.confirm,
        Confirmation::TypeName { .. }
    ));
    assert_eq!(
        plan.request.to_string(),
        r"pooldeck server maintain s02 --until 2026-11-21T14:00:00Z --reason 'it'\''s the disk'"
    );
}

#[test]
fn return_uncordons_even_after_expiry() {
    for hours in [2, -2] {
        let plan = in_maintenance("s02", hours)
            .plan(&end_maintenance("s02"))
            .unwrap();
        let expected = [Action::RetestNode, Action::Uncordon].map(|action| (action, name("s02")));
        assert_eq!(actions(&plan), expected);
        assert_eq!(plan.steps[1].env["POOLDECK_CORDONED"], "4");
        assert_eq!(lint(&plan), Vec::<String>::new());
        assert_eq!(plan.summary.confirm, Confirmation::Yes);
    }
}

#[test]
fn rejects_invalid_requests_with_hints() {
    assert_rejected(&web(), &maintain("s01"), "no API server without");
    assert_rejected(&web(), &maintain("s04"), "is not a member");
    assert_rejected(&web(), &end_maintenance("s02"), "is not in maintenance");
    assert_rejected(
        &in_maintenance("s02", 2),
        &maintain("s02"),
        "already in maintenance",
    );
    assert_rejected(&in_maintenance("s03", 2), &maintain("s02"), "one at a time");
    assert_rejected(
        &in_maintenance("s03", -2),
        &maintain("s02"),
        "one at a time",
    );
    let small = fleet_of([server("s01").size(2, 4), server("s02")]).pool("web", "s01", &["s02"]);
    assert_rejected(&small, &maintain("s02"), "only worker");
    let node = |fixture: &mut TestFleet| {
        let cluster = fixture.observed.pools.get_mut("web").unwrap();
        cluster.nodes.get_mut("s02").unwrap().ready = false;
    };
    let mut off = in_maintenance("s02", 2);
    node(&mut off);
    assert_rejected(&off, &end_maintenance("s02"), "NotReady");
    let mut lost = web();
    node(&mut lost);
    lost.add(server("s02").unreachable());
    assert_rejected(&lost, &maintain("s02"), "cannot terminate");
    // An unschedulable worker cannot take the evicted pods.
    for spoil in [
        |cluster: &mut ClusterStatus| cluster.nodes.get_mut("s03").unwrap().ready = false,
        |cluster: &mut ClusterStatus| cluster.nodes.get_mut("s03").unwrap().cordoned = true,
        |cluster: &mut ClusterStatus| drop(cluster.nodes.remove("s03")),
    ] {
        let mut alone = web();
        spoil(alone.observed.pools.get_mut("web").unwrap());
        assert_rejected(&alone, &maintain("s02"), "no other worker is schedulable");
    }
    let mut busy = web();
    busy.fleet.busy.insert(name("s03"), RunId(9));
    assert_rejected(&busy, &maintain("s02"), "run 9 is in progress");
}

#[test]
fn plan_id_depends_on_server() {
    let plan = web().plan(&maintain("s02")).unwrap();
    let other = web().plan(&maintain("s03")).unwrap();
    assert!(!regressions(&plan, &other).is_empty());
    assert_ne!(plan.id, other.id);
    assert_eq!(plan.id, web().plan(&maintain("s02")).unwrap().id);
}

#[test]
fn linter_rejects_corrupted_maintenance_plan() {
    let broken = |corrupt: fn(&mut Plan)| {
        let mut plan = web().plan(&maintain("s02")).unwrap();
        corrupt(&mut plan);
        lint(&plan)
    };
    let all: [fn(&mut Plan); 8] = [
        |plan| plan.steps[2].action = Action::StopKubelet,
        |plan| plan.steps[1].target = name("s03"),
        |plan| plan.steps.truncate(2),
        |plan| plan.steps[2].needs.clear(),
        |plan| plan.steps[0].id = StepId(3),
        |plan| plan.summary.confirm = Confirmation::Yes,
        |plan| plan.summary.after.cores += 1,
        |plan| drop(plan.pool.as_mut().unwrap().members.remove("s03")),
    ];
    for (at, corrupt) in all.into_iter().enumerate() {
        assert!(
            !broken(corrupt).is_empty(),
            "corruption {at} was not detected"
        );
    }
}

#[test]
fn shrink_keeps_worker_in_maintenance_unless_named() {
    let less = |remove: &[&str]| {
        let mut request = resize("web", "-8", "-32GiB");
        request.remove = remove.iter().map(|it| name(it)).collect();
        Request::Resize(request)
    };
    let removed = |fixture: &TestFleet, request: &Request| -> Vec<String> {
        let plan = fixture.plan(request).unwrap();
        let removed = plan.summary.outgoing.iter();
        removed.map(|it| it.server.to_string()).collect()
    };
    for (worked_on, other) in [("s02", "s03"), ("s03", "s02")] {
        assert_eq!(removed(&in_maintenance(worked_on, 2), &less(&[])), [other]);
        assert_eq!(
            removed(&in_maintenance(worked_on, 2), &less(&[worked_on])),
            [worked_on]
        );
    }
}

#[test]
fn start_omits_an_unreachable_server_that_was_in_use() {
    let fleet = fleet_of([
        server("s01").unreachable(),
        server("s02").serving("postgres").unreachable(),
    ]);
    let start = |server| {
        fleet.plan(
            &pooldeck_planner::ops::StartSpares {
                servers: vec![name(server)],
                options: pooldeck_planner::ops::start::StartOptions::default(),
            }
            .into(),
        )
    };
    assert!(start("s01").is_ok());
    let error = start("s02").unwrap_err().to_string();
    assert!(error.contains("postgres"), "{error}");
}
