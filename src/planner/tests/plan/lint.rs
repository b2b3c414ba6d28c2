//! The linter detects deliberately corrupted plans.

use pooldeck_fixtures::planning::{fleet_of, name, resize, server};
use pooldeck_planner::{
    ops::{Plan, Reboot, Request},
    plan::{Action, Confirmation, StepId, lint::lint},
};

/// A plan that replaces one worker.
fn valid_plan() -> Plan {
    let fixture = fleet_of([
        server("s01").size(2, 4),
        server("s02").size(1, 16),
        server("s03").size(2, 4),
    ])
    .pool("web", "s01", &["s02"]);
    let request = Request::Resize(resize("web", "+1", "-12GiB"));
    fixture.plan(&request).unwrap()
}

fn broken(corrupt: impl FnOnce(&mut Plan)) -> Vec<String> {
    let mut plan = valid_plan();
    corrupt(&mut plan);
    lint(&plan)
}

fn first(plan: &mut Plan, action: Action) -> &mut pooldeck_planner::plan::Step {
    plan.steps
        .iter_mut()
        .find(|step| step.action == action)
        .unwrap()
}

#[test]
fn accepts_valid_plan() {
    assert_eq!(lint(&valid_plan()), Vec::<String>::new());
}

#[test]
fn reports_each_corruption() {
    let all = [
        broken(|plan| first(plan, Action::Cordon).needs.clear()),
        broken(|plan| first(plan, Action::Claim).needs.push(StepId(9))),
        broken(|plan| first(plan, Action::Drain).env.clear()),
        broken(|plan| first(plan, Action::Reset).target = name("s01")),
        broken(|plan| first(plan, Action::Join).timeout_s = 0),
        broken(|plan| plan.steps.truncate(plan.steps.len() - 2)),
        broken(|plan| plan.steps.swap(0, 1)),
        broken(|plan| plan.summary.confirm = Confirmation::Yes),
        broken(|plan| plan.summary.after.cores += 1),
        broken(|plan| plan.summary.desired.cores += 1),
        broken(|plan| plan.summary.incoming[0].reason.clear()),
        broken(|plan| plan.summary.outgoing.push(plan.summary.incoming[0].clone())),
        broken(|plan| {
            let members = &mut plan.pool.as_mut().unwrap().members;
            members.get_mut("s03").unwrap().address = members["s01"].address;
        }),
        broken(|plan| plan.generations.servers.clear()),
    ];
    let texts: Vec<String> = all.iter().map(|found| found.join("\n")).collect();
    assert!(all.iter().all(|found| !found.is_empty()), "{texts:?}");
    insta::assert_snapshot!(texts.join("\n\n"));
}

#[test]
fn step_order_follows_the_specs() {
    let violations = broken(|plan| {
        let reset = first(plan, Action::Reset).id.index();
        plan.steps[reset].action = Action::Clean;
        plan.steps[reset + 1].action = Action::Reset;
    });
    assert_eq!(violations, ["clean of s02 comes before reset of s02"]);
}

#[test]
fn rolling_plan_takes_one_control_plane_at_a_time() {
    let request = Reboot::new("web".parse().unwrap());
    let mut plan = super::reboot::web(3).plan(&request.into()).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());
    let mut steps = plan.steps.iter_mut();
    let second = steps.find(|step| step.is_gate() && step.target == name("c2"));
    second.unwrap().needs.clear();
    assert_eq!(
        lint(&plan),
        ["cordon of c2 does not wait for uncordon of c1"]
    );
}
