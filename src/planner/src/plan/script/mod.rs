//! Builds the script invocation for a step from the plan and the current state of its run.
//!
//! A script's variables come from three places: [`RunEnv`] has those of the whole run, the step has
//! those that were fixed at planning time, and those that describe the pool are derived from the plan
//! when the script is sent.

pub mod env;
pub mod step_results;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{Epoch, FleetId, Pool, PoolName, Role, RunId, Script, ScriptVerb, ServerName};

use super::{
    Action, Plan, PlanRequest, RunsOn, Step,
    config::flannel,
    procedures::gates,
    script::env::{
        ALL_NODES, ETCD, Env, control_plane_addresses, env as variables, extra_images, is_exempt,
        preflight, sources, space_separated,
    },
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
    /// Servers whose removal was reverted, and the members that a rolling run has skipped.
    pub reverted: BTreeSet<ServerName>,
    /// What the operator has forced, by drained server.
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
            // The kind of host that runs the script, not its name.
            .with("POOLDECK_ON", &on)
            .with("POOLDECK_AT", &self.now)
    }
}

/// Returns the script invocation for `step`, whose timeout may differ from the one in `plan`.
pub fn script<R: PlanRequest>(
    step: &Step,
    verb: ScriptVerb,
    env: &RunEnv,
    plan: &Plan<R>,
) -> Script {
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
    add_pool_env(&mut script.env, step, plan, env);

    // Steps that check the whole pool are told which members the run has left out.
    if matches!(
        step.action,
        Action::Gate | Action::VerifyWorkloads | Action::VerifyRollout
    ) {
        let skipped = space_separated(plan.policy.omitted.keys().chain(&env.reverted));
        if !skipped.is_empty() {
            script.env.insert("POOLDECK_SKIPPED".to_owned(), skipped);
        }
    }

    if step.policy.requires_quorum
        && let Some(pool) = pool
    {
        let others = pool
            .with_role(Role::ControlPlane)
            .filter(|(name, _)| **name != step.target);
        let addresses = space_separated(others.map(|(_, member)| member.address));
        script = script.with("POOLDECK_QUORUM_PEERS", &addresses);
    }

    // Later checks report a workload whose drain the operator has forced, but do not wait for it.
    if gates::WORKLOAD_REPORTERS.contains(&step.action) && !env.overridden.is_empty() {
        let keys = space_separated(env.overridden.values().flatten());
        script = script.with("POOLDECK_OVERRIDE", &keys);
    }

    // The operator can force the causes that block a drain, or a whole gate or wait for pods.
    if let Some(keys) = env.overridden.get(&step.target) {
        if step.action == Action::Drain {
            script
                .env
                .insert("POOLDECK_OVERRIDE".to_owned(), space_separated(keys));
        }
        if keys.contains(&step.override_key()) {
            script = script.with("POOLDECK_FORCED", &1);
        }
    }
    script
}

/// Returns the script that prints a step's join token or other secret on a control plane, if it needs one.
pub fn secret(step: &Step, env: &RunEnv) -> Option<Script> {
    // Longer than the join timeout, but short enough to limit the damage of a leak.
    const TOKEN_SECONDS: u32 = 900;

    if !step.action.spec().needs_token {
        return None;
    }
    if step.policy.secret_source.is_some() {
        return Some(env.script(
            step.action.script(),
            ScriptVerb::Fetch,
            &step.target,
            RunsOn::ControlPlane,
        ));
    }

    // Only the join of a control plane lists etcd members.
    let role = if step.env.contains_key(ETCD) {
        Role::ControlPlane
    } else {
        Role::Worker
    };
    let script = env
        .script(
            "token",
            ScriptVerb::Fetch,
            &step.target,
            RunsOn::ControlPlane,
        )
        .with("POOLDECK_ROLE", &role.as_str())
        .with("POOLDECK_STEP", &step.id.0)
        .with("POOLDECK_NODE", &step.target)
        .with("POOLDECK_TTL", &TOKEN_SECONDS);
    Some(script)
}

/// Adds the variables that describe the whole pool.
///
/// They are computed on demand because storing them per step would make a plan quadratic in the
/// pool size.
fn add_pool_env<R: PlanRequest>(script: &mut Env, step: &Step, plan: &Plan<R>, env: &RunEnv) {
    // The pool's record gets a new version or new sources only when a step succeeds. The steps that
    // install them therefore need the record as it will be after the run.
    let target = match step.action {
        Action::UpdateSources
        | Action::PrepareUpgrade
        | Action::UpgradeControlPlane
        | Action::UpgradeContainerd
        | Action::UpgradeFlannel
        | Action::UpgradeKubelet => plan.target_pool(),
        Action::Network if step.env.contains_key(flannel::STRATEGY) => plan.target_pool(),
        _ => None,
    };
    let Some(pool) = target.as_ref().or(plan.pool.as_ref()) else {
        return;
    };

    if plan.policy.awaits_cni {
        script.insert("POOLDECK_AWAITS_CNI".to_owned(), "1".to_owned());
    }
    if pool.members.len() == 1 && matches!(step.action, Action::Init | Action::UpgradeControlPlane)
    {
        script.insert("POOLDECK_SINGLE_NODE".to_owned(), "1".to_owned());
    }
    if step.action == Action::Preflight {
        script.extend(preflight(pool, plan.creates_pool()));
        if pool.is_control_plane(&step.target) && !pool.external_etcd {
            script.insert("POOLDECK_RUNS_ETCD".to_owned(), "1".to_owned());
        }
    }
    script.extend(action_env(pool, step, plan, env));
}

/// Returns the pool-wide variables that the script of this step's action reads.
fn action_env<R: PlanRequest>(pool: &Pool, step: &Step, plan: &Plan<R>, env: &RunEnv) -> Env {
    match step.action {
        Action::Preflight
        | Action::Prepare
        | Action::PrepareAddons
        | Action::UpdateSources
        | Action::LoadBalancer => {
            let mut host_setup = sources(pool, &step.target).unwrap_or_default();
            host_setup.extend(variables([
                ("CNI", pool.cni.to_string()),
                (
                    "ADDON_PORTS",
                    space_separated(pool.node_requirements().ports),
                ),
                ("NODE_NETWORKS", space_separated(&plan.policy.node_networks)),
                (
                    "EXTRA_IMAGES",
                    extra_images(pool, plan.policy.awaits_cni).join(" "),
                ),
            ]));
            host_setup
        }
        Action::ConfigureEndpoint
        | Action::PrepareUpgrade
        | Action::UpgradeContainerd
        | Action::UpgradePackages
        | Action::UpgradeControlPlane
        | Action::UpgradeKubelet => sources(pool, &step.target).unwrap_or_default(),
        Action::Gate => gates::gate_env(pool, plan),
        Action::AwaitPods => gates::pool_env(pool, plan),
        Action::VerifyWorkloads => gates::final_env(pool, plan, env),
        Action::Drain if step.env.contains_key(gates::PACED) => {
            gates::drain_env(pool, plan, step, env)
        }
        Action::VerifyRollout if step.env.contains_key(ALL_NODES) => {
            let mut nodes = pool.members.keys().collect::<Vec<_>>();
            // A borrowed spare keeps its version, and so does a node whose drain was skipped.
            nodes.retain(|name| {
                plan.policy.must_be_enabled.contains(*name) && !env.reverted.contains(*name)
            });
            variables([("NODES", space_separated(nodes))])
        }
        Action::Network | Action::UpgradeFlannel => {
            flannel::pool_env(pool, step.env.get(flannel::STRATEGY).map(String::as_str))
        }
        Action::VerifyPool => {
            let nodes = expected_nodes(pool, step, plan, env);
            let mut added = nodes.clone();
            added.retain(|name| plan.policy.joining.contains(name.as_str()));
            variables([("NODES", nodes.join(" ")), ("ADDED", added.join(" "))])
        }
        Action::Cordon | Action::Drain | Action::RemoveNode | Action::AwaitReady
            if plan.destroys_pool() || plan.creates_pool() =>
        {
            // Rolling back a create also destroys the pool.
            variables([("ENDS", control_plane_addresses(pool))])
        }
        _ => Env::new(),
    }
}

/// Returns whether a server is expected to be a member at the end of the run.
fn stays<R: PlanRequest>(plan: &Plan<R>, env: &RunEnv, name: &ServerName) -> bool {
    env.reverted.contains(name) || !plan.policy.leaving.contains(name)
}

/// Returns the nodes that the final verification expects to find.
fn expected_nodes<R: PlanRequest>(
    pool: &Pool,
    step: &Step,
    plan: &Plan<R>,
    env: &RunEnv,
) -> Vec<String> {
    let wanted = pool.members.keys().filter(|name| {
        stays(plan, env, name) && !env.skipped.contains(*name) && !is_exempt(step, name)
    });
    wanted.map(ToString::to_string).collect()
}
