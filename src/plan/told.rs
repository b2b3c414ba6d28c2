
use std::collections::BTreeMap;

use super::{
    Action, Plan, Request, Step,
    env::{LEFT, env as variables, node_cidr},
    script::RunEnv,
};
use crate::fleet::{Member, Pool, Role, ServerName};

/// Adds the variables that describe the other members.
///
/// They are computed on demand because storing them per step would make a plan quadratic in the
/// pool size.
pub(super) fn add_peer_env(script: &mut BTreeMap<String, String>, step: &Step, plan: &Plan, env: &RunEnv) {
    let has_left = script.remove(LEFT).is_some();
    let Some(pool) = &plan.pool else { return };
    let target = &step.target;
    let peer_env = match step.action {
        Action::Preflight => variables([("INBOUND", inbound(pool, target).join(" "))]),
        Action::Network | Action::Routes => {
            let is_present = |name: &ServerName| !has_left || stays(plan, env, name);
            variables([
                ("POD_CIDR", pool.pod_cidr.to_string()),
                ("SERVICE_CIDR", pool.service_cidr.to_string()),
                ("NODE_CIDR", node_cidr(pool, target)),
                ("ROUTES", routes(pool, target, is_present).join(" ")),
            ])
        }
        Action::VerifyPool => variables([("NODES", expected_nodes(pool, step, plan, env).join(" "))]),
        Action::Cordon | Action::Drain | Action::RemoveNode | Action::AwaitReady
            if matches!(plan.request, Request::Destroy(_) | Request::Create(_)) =>
        {
            // Rolling back a create also destroys the pool.
            let control_planes = pool.with_role(Role::ControlPlane);
            let control_planes: Vec<String> = control_planes.map(|(_, it)| it.address.to_string()).collect();
            variables([("ENDS", control_planes.join(" "))])
        }
        _ => return,
    };
    script.extend(peer_env);
}

/// Returns whether a server is expected to be a member at the end of the run.
fn stays(plan: &Plan, env: &RunEnv, name: &ServerName) -> bool {
    let mut leaving = plan.summary.outgoing.iter();
    env.reverted.contains(name) || !leaving.any(|it| it.server == *name)
}

/// Returns the routes to the other members' pods: `10.244.3.0/24=10.0.0.8`.
fn routes(pool: &Pool, target: &ServerName, is_present: impl Fn(&ServerName) -> bool) -> Vec<String> {
    let others = pool.members.iter();
    let others = others.filter(|(name, _)| *name != target && is_present(name));
    let route = |(_, member): (_, &Member)| {
        let range = pool.node_cidr(member.cidr_index)?;
        Some(format!("{range}={}", member.address))
    };
    others.filter_map(route).collect()
}

/// Returns the nodes that the final verification expects to be Ready.
fn expected_nodes(pool: &Pool, step: &Step, plan: &Plan, env: &RunEnv) -> Vec<String> {
    let lost = step.env.get("POOLDECK_NODES_LOST");
    let is_lost = |name: &str| lost.is_some_and(|all| all.split(' ').any(|it| it == name));
    let wanted = pool.members.keys().filter(|name| {
        stays(plan, env, name) && !env.skipped.contains(*name) && !is_lost(name.as_str())
    });
    wanted.map(ToString::to_string).collect()
}

/// Returns the `source:port` pairs that a member's firewall must allow: kubelet from control
/// planes, the API from all members and local pods, and etcd from other control planes.
fn inbound(pool: &Pool, target: &ServerName) -> Vec<String> {
    let Some(member) = pool.members.get(target) else {
        return Vec::new();
    };
    let is_control_plane = |it: &Member| it.role == Role::ControlPlane;
    let others = pool.members.iter().filter(|(other, _)| *other != target);
    let mut all: Vec<String> = others
        .flat_map(|(_, other)| {
            let ports: &[u16] = match (is_control_plane(member), is_control_plane(other)) {
                (true, true) => &[6443, 10250, 2379, 2380],
                (true, false) => &[6443],
                (false, true) => &[10250],
                (false, false) => &[],
            };
            ports.iter().map(|port| format!("{}:{port}", other.address))
        })
        .collect();
    let pods = pool.node_cidr(member.cidr_index).filter(|_| is_control_plane(member));
    all.extend(pods.map(|range| format!("{}:6443", range.network())));
    all
}
