
use std::collections::BTreeSet;

use super::{super::Plan, cleaned, incoming, outgoing};
use crate::plan::{Action, RunsOn, Request, Step, StepId};

const fn variables(action: Action) -> &'static [&'static str] {
    match action {
        Action::Preflight => &["MIN_DISK", "MIRRORS", "VERSION"],
        Action::Prepare => &["VERSION", "PACKAGES", "IMAGES", "ENDPOINT", "ENDPOINT_IP"],
        Action::Init | Action::Join => &["KUBEADM", "KUBELET_PATCH"],
        Action::AwaitReady => &["NODE", "NODE_CIDR", "MACHINE_ID", "NODE_IP", "VERSION"],
        Action::Cordon | Action::RemoveNode => &["NODE", "MACHINE_ID"],
        Action::Uncordon => &["NODE", "MACHINE_ID", "CORDONED"],
        Action::Drain => &["NODE", "MACHINE_ID", "DEADLINE"],
        Action::VerifyPool => &["VERSION"],
        _ => &[],
    }
}

pub(super) fn check_steps(plan: &Plan, found: &mut Vec<String>) {
    for (at, step) in plan.steps.iter().enumerate() {
        let name = name(step);
        if step.id.0 as usize != at {
            found.push(format!(
                "{name} has number {}, and is number {at}",
                step.id.0
            ));
        }
        if step.needs.iter().any(|need| need.0 >= step.id.0) {
            found.push(format!("{name} needs a step that does not come before it"));
        }
        if step.timeout_s == 0 {
            found.push(format!("{name} has no deadline"));
        }
        for key in variables(step.action) {
            let key = format!("POOLDECK_{key}");
            if step.env.get(&key).is_none_or(String::is_empty) {
                found.push(format!("{name} has no {key}"));
            }
        }
    }
    check_server_order(plan, found);
    check_force_removal(plan, found);
    check_targets(plan, found);
    check_maintenance_steps(plan, found);
    check_dependencies(plan, found);
}

fn check_server_order(plan: &Plan, found: &mut Vec<String>) {
    for server in incoming(plan).into_iter().chain(outgoing(plan)) {
        let of = |step: &&Step| {
            let whole = matches!(step.action, Action::Routes | Action::VerifyPool);
            step.target == *server && !whole
        };
        let steps: Vec<&Step> = plan.steps.iter().filter(of).collect();
        for pair in steps.windows(2) {
            let (one, next) = (pair[0], pair[1]);
            if one.action >= next.action {
                found.push(format!("{} comes after {}", name(next), name(one)));
            }
            if !next.needs.contains(&one.id) {
                found.push(format!("{} does not need {}", name(next), name(one)));
            }
        }
    }
}

fn check_force_removal(plan: &Plan, found: &mut Vec<String>) {
    for server in outgoing(plan) {
        let of = plan.steps.iter().filter(|step| step.target == *server);
        let steps: Vec<&Step> = of.filter(|step| step.action != Action::Routes).collect();
        if steps.iter().any(|step| step.action == Action::Release) {
            continue;
        }
        let lost = |step: &&Step| {
            step.action == Action::RemoveNode && step.env.contains_key("POOLDECK_LOST")
        };
        if steps.len() != 1 || !steps.iter().all(lost) {
            found.push(format!("{server} goes and is not released"));
        }
    }
}

fn check_maintenance_steps(plan: &Plan, found: &mut Vec<String>) {
    let wanted: &[Action] = match &plan.request {
        Request::Maintain(_) => &[Action::Cordon, Action::Drain],
        Request::Return(_) => &[Action::Uncordon],
        _ => return,
    };
    let actions = plan.steps.iter().map(|step| &step.action);
    if !actions.eq(wanted) {
        found.push("who is set aside is changed by more, or by less, than that".to_owned());
    }
    for pair in plan.steps.windows(2) {
        if !pair[1].needs.contains(&pair[0].id) {
            found.push(format!(
                "{} does not need {}",
                name(&pair[1]),
                name(&pair[0])
            ));
        }
    }
}

fn check_targets(plan: &Plan, found: &mut Vec<String>) {
    let (comes, goes) = (incoming(plan), outgoing(plan));
    let aside = plan.request.maintenance_target();
    for step in &plan.steps {
        let subject = &step.target;
        let member = plan
            .pool
            .as_ref()
            .is_some_and(|pool| pool.members.contains_key(subject));
        let allowed = match step.action {
            Action::Routes | Action::VerifyPool => member,
            Action::Claim => comes.contains(subject) || cleaned(plan) == Some(subject),
            Action::Preflight
            | Action::Prepare
            | Action::Network
            | Action::Init
            | Action::Join
            | Action::AwaitReady => comes.contains(subject),
            Action::Cordon | Action::Drain | Action::Uncordon if aside == Some(subject) => true,
            _ => goes.contains(subject) || cleaned(plan) == Some(subject),
        };
        if !allowed {
            found.push(format!(
                "{} is done to a server that has no part in it",
                name(step)
            ));
        }
    }
}

fn check_dependencies(plan: &Plan, found: &mut Vec<String>) {
    let of = |action: Action| plan.steps.iter().filter(move |step| step.action == action);
    for cordon in of(Action::Cordon) {
        for ready in of(Action::AwaitReady) {
            if !depends_on(plan, cordon.id, ready.id) {
                found.push(format!(
                    "{} does not wait for {}",
                    name(cordon),
                    name(ready)
                ));
            }
        }
    }
    for join in of(Action::Join) {
        for init in of(Action::Init) {
            if !depends_on(plan, join.id, init.id) {
                found.push(format!("{} does not wait for {}", name(join), name(init)));
            }
        }
    }
    let Request::Destroy(wish) = &plan.request else {
        if let Some(proof) = of(Action::VerifyPool).next() {
            let all = plan.steps.iter().filter(|step| step.id != proof.id);
            for step in all.filter(|step| !depends_on(plan, proof.id, step.id)) {
                found.push(format!("the proof does not wait for {}", name(step)));
            }
        } else if plan.pool.is_some() && !(incoming(plan).is_empty() && outgoing(plan).is_empty()) {
            found.push("nothing proves the pool".to_owned());
        }
        return;
    };
    if wish.without_drain {
        let asks = plan
            .steps
            .iter()
            .filter(|step| step.action.runs_on() == RunsOn::ControlPlane);
        found.extend(asks.map(|step| format!("{} asks an API that may be gone", name(step))));
        return;
    }
    let heads: BTreeSet<_> = plan.control_planes.iter().collect();
    for stop in of(Action::StopKubelet).filter(|step| heads.contains(&step.target)) {
        for remove in of(Action::RemoveNode) {
            if !depends_on(plan, stop.id, remove.id) {
                found.push(format!("{} does not wait for {}", name(stop), name(remove)));
            }
        }
    }
}

fn depends_on(plan: &Plan, from: StepId, to: StepId) -> bool {
    let mut open = vec![from];
    let mut seen = BTreeSet::new();
    while let Some(id) = open.pop() {
        if id == to {
            return true;
        }
        let needs = plan.step(id).into_iter().flat_map(|step| &step.needs);
        open.extend(needs.filter(|need| **need >= to && seen.insert(**need)));
    }
    false
}

fn name(step: &Step) -> String {
    format!("{} of {}", step.action.script(), step.target)
}
