//! Checks the invariants of a finished plan.
//!
//! The captain lints every plan before starting it. The linter shares no code with the planner, so
//! a planner bug cannot hide itself.

use std::collections::BTreeSet;

use super::{Action, Confirmation, Plan, Request, RunsOn, Step, StepId};
use crate::model::{Capacity, Pool, Role, ServerName};

/// Describes every violated invariant. Empty for a valid plan.
pub fn lint(plan: &Plan) -> Vec<String> {
    let mut found = Vec::new();
    check_steps(plan, &mut found);
    check_summary(plan, &mut found);
    found
}

fn incoming(plan: &Plan) -> BTreeSet<&ServerName> {
    plan.summary.incoming.iter().map(|it| &it.server).collect()
}

fn outgoing(plan: &Plan) -> BTreeSet<&ServerName> {
    plan.summary.outgoing.iter().map(|it| &it.server).collect()
}

const fn cleaned(plan: &Plan) -> Option<&ServerName> {
    match &plan.request {
        Request::Clean(clean) => Some(&clean.server),
        _ => None,
    }
}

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

fn check_steps(plan: &Plan, found: &mut Vec<String>) {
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

fn check_summary(plan: &Plan, found: &mut Vec<String>) {
    check_member_changes(plan, found);
    if let Some(pool) = &plan.pool {
        check_members(pool, found);
        check_capacity(plan, pool, found);
    }
    check_confirmation(plan, found);
    check_losses(plan, found);
}

fn check_losses(plan: &Plan, found: &mut Vec<String>) {
    let read: BTreeSet<String> = plan
        .summary
        .pods
        .losing()
        .map(|it| it.pod.workload_key())
        .collect();
    let ends = matches!(plan.request, Request::Destroy(_));
    for step in &plan.steps {
        let may_lose = step.env.get("POOLDECK_MAY_LOSE").map_or("", String::as_str);
        let unread = |maker: &&str| !(read.contains(*maker) || ends && *maker == "*");
        for maker in may_lose.split_whitespace().filter(unread) {
            found.push(format!(
                "step {} may take from {maker}, and nobody said so",
                step.id.0
            ));
        }
    }
}

fn check_member_changes(plan: &Plan, found: &mut Vec<String>) {
    let (comes, goes) = (incoming(plan), outgoing(plan));
    for both in comes.intersection(&goes) {
        found.push(format!("{both} comes and goes"));
    }
    for it in plan.summary.incoming.iter().chain(&plan.summary.outgoing) {
        if it.reason.is_empty() || it.rollback.is_empty() {
            found.push(format!(
                "{} moves without a reason or an undo line",
                it.server
            ));
        }
        let member = plan
            .pool
            .as_ref()
            .and_then(|pool| pool.members.get(&it.server));
        if member.is_none_or(|member| member.role != it.role || member.capacity != it.capacity) {
            found.push(format!("{} moves as something that it is not", it.server));
        }
    }
    for out in &plan.summary.excluded {
        if comes.contains(&out.server) {
            found.push(format!("{} is left out and comes", out.server));
        }
    }
    for server in plan.targets() {
        if !plan.generations.servers.contains_key(server) {
            found.push(format!(
                "the generation of {server} is not part of the plan"
            ));
        }
    }
}

fn check_members(pool: &Pool, found: &mut Vec<String>) {
    let count = pool.members.len();
    let each = pool.members.values();
    let slots: BTreeSet<u16> = each.clone().map(|it| it.cidr_index).collect();
    let machines: BTreeSet<_> = each.clone().map(|it| &it.machine).collect();
    let addresses: BTreeSet<_> = each.clone().map(|it| it.address).collect();
    if [slots.len(), machines.len(), addresses.len()] != [count; 3] {
        found.push("two members share a range, a machine or an address".to_owned());
    }
    if each
        .clone()
        .any(|it| pool.node_cidr(it.cidr_index).is_none())
    {
        found.push("a member's range lies outside of the pool's".to_owned());
    }
    if pool.pod_cidr.contains(&pool.service_cidr) || pool.service_cidr.contains(&pool.pod_cidr) {
        found.push("the ranges of pods and services overlap".to_owned());
    }
}

fn check_capacity(plan: &Plan, pool: &Pool, found: &mut Vec<String>) {
    if matches!(plan.request, Request::Destroy(_)) {
        if plan.pool_after().is_some() {
            found.push("a pool that ends keeps members".to_owned());
        }
        return;
    }
    let heads = pool.with_role(Role::ControlPlane).count();
    if heads.is_multiple_of(2) {
        found.push(format!("{heads} control planes"));
    }
    if plan
        .summary
        .outgoing
        .iter()
        .any(|it| it.role == Role::ControlPlane)
    {
        found.push("a control plane goes".to_owned());
    }
    let after = plan.pool_after();
    if plan.request.maintenance_target().is_some() {
        check_maintenance(plan, pool, found);
        return;
    }
    let has = after
        .as_ref()
        .map_or_else(Capacity::default, Pool::capacity);
    if has != plan.summary.after {
        found.push("the capacity after is not that of the members".to_owned());
    }
    if after.is_none_or(|pool| pool.with_role(Role::Worker).count() == 0) {
        found.push("no worker is left".to_owned());
    }
    let same = plan.summary.incoming.is_empty() && plan.summary.outgoing.is_empty();
    if !same && !has.covers(plan.summary.desired) && plan.summary.near_match.is_none() {
        found.push("less than was asked, and nobody said so".to_owned());
    }
}

fn check_maintenance(plan: &Plan, pool: &Pool, found: &mut Vec<String>) {
    let effects = &plan.summary;
    let server = plan.request.maintenance_target();
    let member = server.and_then(|server| pool.members.get(server));
    let Some(member) = member.filter(|it| it.role == Role::Worker) else {
        found.push("who is set aside is no worker of the pool".to_owned());
        return;
    };
    if !effects.incoming.is_empty() || !effects.outgoing.is_empty() {
        found.push("somebody comes or goes where one is only set aside".to_owned());
    }
    let without = pool.capacity().saturating_sub(member.capacity);
    let (low, high) = match plan.request {
        Request::Maintain(_) => (effects.after, effects.before),
        _ => (effects.before, effects.after),
    };
    if (low, high) != (without, pool.capacity()) {
        found.push("the capacity is not that of the members with it and without it".to_owned());
    }
    if pool.with_role(Role::Worker).count() < 2 {
        found.push("no worker is left meanwhile".to_owned());
    }
}

fn check_confirmation(plan: &Plan, found: &mut Vec<String>) {
    let aside = matches!(plan.request, Request::Maintain(_));
    let gone = plan.summary.outgoing.len() + usize::from(aside);
    let all = plan
        .pool
        .as_ref()
        .map_or(0, |pool| pool.members.len() - plan.summary.incoming.len());
    let protected = plan.pool.as_ref().is_some_and(|pool| pool.protected);
    let wants = gone > 0 && (protected || gone * 4 >= all);
    if wants && plan.summary.confirm == Confirmation::Yes {
        found.push("servers go on a key press".to_owned());
    }
    if gone == 0 && plan.pool.is_some() && plan.summary.confirm != Confirmation::Yes {
        found.push("nothing is taken away, and a name is wanted".to_owned());
    }
}
