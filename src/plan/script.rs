//! Builds the script invocation for a step from the plan and the current state of its run.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::{
    Action, Plan, RunsOn, Step,
    env::{ETCD, env as variables, is_exempt, node_cidr},
};
use crate::model::{
    Epoch, FleetId, Member, Pool, PoolName, Role, RunId, Script, ScriptVerb, ServerName,
};

/// The run-wide values from which script variables are derived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunEnv {
    pub fleet: FleetId,
    pub epoch: Epoch,
    /// Store location, recorded in claims for operators to read.
    pub store: String,
    /// User and host of the captain: `ops1 on jump1`.
    pub holder: String,
    pub run: RunId,
    /// For a cleanup, the server's former pool.
    pub pool: Option<PoolName>,
    pub now: Timestamp,
    /// Servers that the run continues without.
    pub skipped: BTreeSet<ServerName>,
    /// Servers whose removal was reverted.
    pub reverted: BTreeSet<ServerName>,
    /// PodDisruptionBudgets that the operator has overridden, by drained server.
    pub overridden: BTreeMap<ServerName, BTreeSet<String>>,
}

impl RunEnv {
    /// Creates an environment with no holder, epoch or time; the caller fills those in.
    pub const fn new(fleet: FleetId, run: RunId, pool: Option<PoolName>) -> Self {
        Self {
            fleet,
            epoch: Epoch(0),
            store: String::new(),
            holder: String::new(),
            run,
            pool,
            now: Timestamp::UNIX_EPOCH,
            skipped: BTreeSet::new(),
            reverted: BTreeSet::new(),
            overridden: BTreeMap::new(),
        }
    }

    /// Returns a script invocation with the variables that every script receives.
    pub fn script(
        &self,
        name: &'static str,
        verb: ScriptVerb,
        target: &ServerName,
        on: RunsOn,
    ) -> Script {
        let pool = self.pool.as_ref().map_or("", PoolName::as_str);
        let on = match on {
            RunsOn::Target => "target",
            RunsOn::ControlPlane => "control-plane",
        };
        Script::new(name, verb)
            .with("POOLDECK_FLEET", &self.fleet)
            .with("POOLDECK_EPOCH", &self.epoch)
            .with("POOLDECK_STORE", &self.store)
            .with("POOLDECK_HOLDER", &self.holder)
            .with("POOLDECK_RUN", &self.run)
            .with("POOLDECK_POOL", &pool)
            .with("POOLDECK_SERVER", target)
            .with("POOLDECK_ON", &on)
            .with("POOLDECK_AT", &self.now)
    }
}

/// Returns the script invocation for `step`, whose timeout may differ from the one in `plan`.
pub fn script(step: &Step, verb: ScriptVerb, env: &RunEnv, plan: &Plan) -> Script {
    let pool = plan.pool.as_ref();
    let member = pool.and_then(|pool| pool.members.get(&step.target));
    let role = member.map_or(Role::Worker, |member| member.role);
    let mut script = env
        .script(
            step.action.script(),
            verb,
            &step.target,
            step.action.runs_on(),
        )
        .with("POOLDECK_STEP", &step.id.0)
        .with("POOLDECK_ROLE", &role.as_str())
        .with("POOLDECK_LIMIT", &step.timeout_s);
    script.env.extend(step.env.clone());
    add_peer_env(&mut script.env, step, plan, env);
    let overridden = env.overridden.get(&step.target);
    if let (Action::Drain, Some(budgets)) = (step.action, overridden) {
        let names: Vec<&str> = budgets.iter().map(String::as_str).collect();
        let names = names.join(" ");
        script.env.insert("POOLDECK_OVERRIDE".to_owned(), names);
    }
    script
}

/// Returns the script that creates a step's join token on a control plane, if the step needs one.
pub fn secret(step: &Step, env: &RunEnv) -> Option<Script> {
    // Longer than the join timeout, but short enough to limit the damage of a leak.
    const TOKEN_SECONDS: u32 = 900;
    step.action.spec().needs_token.then(|| {
        let role = if step.env.contains_key(ETCD) {
            Role::ControlPlane
        } else {
            Role::Worker
        };
        env.script(
            "token",
            ScriptVerb::Fetch,
            &step.target,
            RunsOn::ControlPlane,
        )
        .with("POOLDECK_ROLE", &role.as_str())
        .with("POOLDECK_STEP", &step.id.0)
        .with("POOLDECK_NODE", &step.target)
        .with("POOLDECK_TTL", &TOKEN_SECONDS)
    })
}

/// Adds the variables that describe the other members.
///
/// They are computed on demand because storing them per step would make a plan quadratic in the
/// pool size.
fn add_peer_env(script: &mut BTreeMap<String, String>, step: &Step, plan: &Plan, env: &RunEnv) {
    let Some(pool) = &plan.pool else { return };
    let target = &step.target;
    let peer_env = match step.action {
        Action::Preflight => variables([("INBOUND", inbound(pool, target).join(" "))]),
        Action::Network | Action::Routes => {
            // Routes to leaving servers are kept until the sync that waits for their removal.
            let has_left = step.action == Action::Routes && !step.needs.is_empty();
            let is_present = |name: &ServerName| !has_left || stays(plan, env, name);
            variables([
                ("POD_CIDR", pool.pod_cidr.to_string()),
                ("SERVICE_CIDR", pool.service_cidr.to_string()),
                ("NODE_CIDR", node_cidr(pool, target)),
                ("ROUTES", routes(pool, target, is_present).join(" ")),
            ])
        }
        Action::VerifyPool => {
            variables([("NODES", expected_nodes(pool, step, plan, env).join(" "))])
        }
        Action::Cordon | Action::Drain | Action::RemoveNode | Action::AwaitReady
            if plan.destroys_pool() || plan.policy.joining.len() == pool.members.len() =>
        {
            // Rolling back a create also destroys the pool.
            let control_planes = pool.with_role(Role::ControlPlane);
            let control_planes: Vec<String> = control_planes
                .map(|(_, it)| it.address.to_string())
                .collect();
            variables([("ENDS", control_planes.join(" "))])
        }
        _ => return,
    };
    script.extend(peer_env);
}

/// Returns whether a server is expected to be a member at the end of the run.
fn stays(plan: &Plan, env: &RunEnv, name: &ServerName) -> bool {
    env.reverted.contains(name) || !plan.policy.leaving.contains(name)
}

/// Returns the routes to the other members' pods: `10.244.3.0/24=10.0.0.8`.
fn routes(
    pool: &Pool,
    target: &ServerName,
    is_present: impl Fn(&ServerName) -> bool,
) -> Vec<String> {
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
    let wanted = pool.members.keys().filter(|name| {
        stays(plan, env, name) && !env.skipped.contains(*name) && !is_exempt(step, name)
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
    let pods = pool
        .node_cidr(member.cidr_index)
        .filter(|_| is_control_plane(member));
    all.extend(pods.map(|range| format!("{}:6443", range.network())));
    all
}
