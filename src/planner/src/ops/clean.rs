//! `server clean`: removes what a former pool left on a server, making it spare again.
//!
//! Requires a pending cleanup record or a claim of this fleet, so foreign installations are never
//! touched.

use std::net::IpAddr;

use pooldeck_model::{
    Claim, Facts, Hint, Member, PendingCleanup, Pool, PoolName, Role, Server, ServerName,
    ServerState, hint, server_state, suggest,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Request};
use crate::plan::{
    Action, PlanContext, PlanError, PlanSummary, RunPolicy, StateChange, Step, WarningKind,
    builder::{self, CleanOptions, StepBuilder},
    command::CommandLine,
    script::env::{Env, env, space_separated},
};

/// Cleans up a server that left a pool without verified cleanup.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Clean {
    /// Server name
    #[arg(value_name = "NAME")]
    pub server: ServerName,
    /// Only stop and reset Kubernetes; the server keeps its local-path volumes and stays pending cleanup
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_volumes: bool,
}

impl Clean {
    /// Returns the request for a complete cleanup.
    pub const fn new(server: ServerName) -> Self {
        Self {
            server,
            keep_volumes: false,
        }
    }
}

impl Operation for Clean {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        clean(context, self)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server clean", &self.server).flag("keep-volumes", self.keep_volumes)
    }

    fn pool(&self) -> Option<&PoolName> {
        None
    }

    fn server(&self) -> Option<&ServerName> {
        Some(&self.server)
    }
}

/// Returns the steps of a pending cleanup. `member` is the server's former record, if it is known.
/// If `pool` still exists, the steps also delete the server's Node and etcd member.
pub fn cleanup_steps(
    name: &ServerName,
    pending: &PendingCleanup,
    member: Option<&Member>,
    pool: Option<&Pool>,
) -> Vec<Step> {
    let role = member.map_or(Role::Worker, |member| member.role);
    let etcd = match (pool, member) {
        (Some(pool), Some(member)) if role == Role::ControlPlane => {
            Some(leave_etcd(pool, name, member.address))
        }
        _ => None,
    };

    let identity = env([
        ("POOL", pending.pool.to_string()),
        ("ROLE", role.as_str().to_owned()),
        ("MACHINE_ID", pending.machine.to_string()),
    ]);
    let options = CleanOptions {
        claim: false,
        leave_etcd: etcd,
        delete_node: pool.is_some(),
    };
    builder::clean(name, options, &identity)
}

const FOREIGN_HINT: &str =
    "pooldeck only removes its own installations; contact the server's owner";

fn clean(context: &PlanContext<'_>, request: &Clean) -> Result<Draft, PlanError> {
    let name = &request.server;
    let server = context.server(name)?;
    let Some(facts) = check_cleanable(context, name, server)? else {
        return Ok(empty_plan(request));
    };

    let pending = context.fleet.pending_cleanups.get(name);
    if pending.is_none() && facts.claim.as_ref().is_some_and(Claim::is_adopted) {
        return Ok(release_adopted(request));
    }

    let former_pool = pending.map(|pending| pending.pool.clone()).or_else(|| {
        let claim = facts.claim.as_ref()?;
        claim.pool.parse::<PoolName>().ok()
    });

    // Without a control plane there is no Node object left to delete.
    let has_control_plane = |pool: &&Pool| pool.with_role(Role::ControlPlane).next().is_some();
    let live_pool = former_pool
        .as_ref()
        .and_then(|pool| context.fleet.pools.get(pool))
        .filter(has_control_plane);
    if let Some(pool) = live_pool {
        // Deleting the Node needs the pool's API.
        context.cluster(pool)?;
    }

    let etcd = live_pool
        .zip(etcd_address(server, facts))
        .map(|(pool, address)| leave_etcd(pool, name, address));
    let mut draft = Draft {
        request: Request::Clean(request.clone()),
        next: None,
        pool: None,
        policy: RunPolicy {
            must_be_enabled: [name.clone()].into(),
            ..RunPolicy::default()
        },
        steps: builder::clean(
            name,
            CleanOptions {
                claim: facts.claim.is_none(),
                leave_etcd: etcd,
                delete_node: live_pool.is_some(),
            },
            &identity_env(facts, former_pool.as_ref()),
        ),
        summary: summary(name, former_pool.as_ref()),
        control_planes: live_pool.map(builder::control_planes).unwrap_or_default(),
    };

    if request.keep_volumes {
        let after_reset = [Action::Clean, Action::VerifyClean, Action::Release];
        draft
            .steps
            .retain(|step| !after_reset.contains(&step.action));
        draft.summary.title = format!("reset {name} and keep its volumes");
        draft.summary.notes = vec!["the server stays pending cleanup".to_owned()];
    }

    if pending.is_none_or(|pending| pending.may_be_obsolete(facts)) {
        warn_unexplained_claim(&mut draft, name, facts);
    }
    warn_foreign_workloads(&mut draft, name, facts);
    Ok(draft)
}

/// Returns the facts of a server that pooldeck may clean now, or `None` if it needs no cleanup.
///
/// # Errors
/// If it is disabled, unreachable or a member, or if its installation is not this fleet's.
fn check_cleanable<'a>(
    context: &PlanContext<'a>,
    name: &ServerName,
    server: &Server,
) -> Result<Option<&'a Facts>, PlanError> {
    let reject = |reason: String, hint: Hint| PlanError::cannot("clean", name, reason, hint);

    // A disabled server is never changed, even if its cleanup is pending.
    if !server.enabled {
        return Err(reject(
            ServerState::Disabled.to_string(),
            "enable it with `pooldeck_use: true` in the inventory".into(),
        ));
    }

    let status = context.observed.servers.get(name);
    match server_state(context.fleet, status, name, context.now) {
        ServerState::NeedsCleanup(_) => {}
        ServerState::Spare | ServerState::Ineligible(_) | ServerState::Quarantined(_) => {
            return Ok(None);
        }
        ServerState::Member(pool) => {
            return Err(reject(
                format!("it is a member of pool \"{pool}\""),
                hint!(
                    "remove it with {}",
                    suggest!("pool resize", "{pool} --remove {name}")
                ),
            ));
        }
        other @ ServerState::Foreign(_) => {
            return Err(reject(other.to_string(), FOREIGN_HINT.into()));
        }
        other => {
            let hint = context.hint(name, "pooldeck only removes its own installations");
            return Err(reject(other.to_string(), hint.into()));
        }
    }

    let facts = status
        .filter(|status| status.error.is_none())
        .and_then(|status| status.facts.as_ref());
    let Some(facts) = facts else {
        let reason = status.and_then(|status| status.error.as_ref());
        let reason = reason.map_or("not probed yet", |error| error.kind.label());
        return Err(reject(
            format!("no SSH connection ({reason})"),
            "restore SSH access; a server with this fleet's claim is then cleaned automatically"
                .into(),
        ));
    };

    // A pending cleanup applies only to the machine that left the pool, and not after another fleet
    // has claimed it.
    let pending = context.fleet.pending_cleanups.get(name);
    if let Some(pending) = pending
        && facts.machine.as_ref() != Some(&pending.machine)
    {
        return Err(reject(
            "its machine ID has changed since it left the pool".to_owned(),
            hint!(
                "if the old machine is gone, run {}",
                suggest!("server forget", "{name}")
            ),
        ));
    }
    if let Some(claim) = &facts.claim
        && !claim.belongs_to(&context.fleet.id)
    {
        return Err(reject(claim.describe(), FOREIGN_HINT.into()));
    }
    Ok(Some(facts))
}

fn has_etcd_data(facts: &Facts) -> bool {
    facts.kubernetes.iter().any(|mark| mark == "etcd-data")
}

/// Returns the server's address if it has etcd data.
fn etcd_address(server: &Server, facts: &Facts) -> Option<IpAddr> {
    if !has_etcd_data(facts) {
        return None;
    }
    server.node_address.or(facts.ssh_address)
}

/// Returns the script variables that remove a former control plane's etcd member.
///
/// A failed rollback can leave the server a voting member, so wiping it first could lose quorum.
fn leave_etcd(pool: &Pool, name: &ServerName, address: IpAddr) -> Env {
    let voters = pool
        .with_role(Role::ControlPlane)
        .map(|(_, member)| member.address);
    env([
        ("NODE", name.to_string()),
        ("NODE_IP", address.to_string()),
        ("ETCD", space_separated(voters)),
        ("ETCD_OPTIONAL", address.to_string()),
        ("CLEANUP", "1".to_owned()),
    ])
}

/// Warns that the server may belong to a live pool: a lost store cannot be told apart from a stale
/// copy of one.
fn warn_unexplained_claim(draft: &mut Draft, name: &ServerName, facts: &Facts) {
    if let Some(cluster) = &facts.cluster {
        let membership = format!("the membership of {name} in cluster {cluster}, and all its pods");
        draft
            .summary
            .warn(WarningKind::ServiceLoss, cluster, membership);
    }

    let by = facts.claim.as_ref().map_or_else(String::new, |claim| {
        format!(" (written by {}, store {})", claim.holder, claim.store)
    });
    draft.summary.unknown.push(format!(
        "this store has no record of the claim{by}; if the store is an outdated copy, {name} may belong to a live pool"
    ));
    draft.require_name(name, "this store has no record of its claim".to_owned());
}

/// Returns the script variables that identify the former pool, the role and the machine.
fn identity_env(facts: &Facts, former_pool: Option<&PoolName>) -> Env {
    let machine = facts.machine.as_ref();
    env([
        (
            "POOL",
            former_pool.map_or_else(String::new, ToString::to_string),
        ),
        ("ROLE", former_role(facts).as_str().to_owned()),
        (
            "MACHINE_ID",
            machine.map_or_else(String::new, ToString::to_string),
        ),
    ])
}

/// Lists foreign workloads that cleanup may break, and requires typed confirmation. The
/// destructive steps refuse to run next to any other.
fn warn_foreign_workloads(draft: &mut Draft, name: &ServerName, facts: &Facts) {
    let workloads = facts.foreign_workloads();
    for step in &mut draft.steps {
        if matches!(
            step.action,
            Action::StopKubelet | Action::Reset | Action::Clean
        ) {
            step.policy.accepted_workloads = Some(workloads.clone());
        }
    }

    for workload in &workloads {
        let message = format!("foreign workload {workload} on {name} may stop or break");
        draft
            .summary
            .warn(WarningKind::ForeignWorkload, workload, message);
    }
    if !workloads.is_empty() {
        draft.require_name(name, "it runs foreign workloads".to_owned());
    }
}

/// Infers the former role from the claim, or else from the presence of etcd data.
fn former_role(facts: &Facts) -> Role {
    let claim = facts.claim.as_ref().map(|claim| claim.role.as_str());
    match claim {
        Some("control-plane") => Role::ControlPlane,
        None | Some("") if has_etcd_data(facts) => Role::ControlPlane,
        _ => Role::Worker,
    }
}

fn summary(name: &ServerName, pool: Option<&PoolName>) -> PlanSummary {
    let origin = pool.map_or_else(String::new, |pool| format!(" (formerly in {pool})"));
    let mut summary = PlanSummary {
        title: format!("clean {name}{origin}"),
        notes: vec!["packages stay installed; the original configuration is restored".to_owned()],
        ..PlanSummary::default()
    };

    let message = format!("Kubernetes state and local pod data on {name}");
    summary.warn(WarningKind::DataLoss, name, message);
    summary
}

/// Plans the deletion of pooldeck's ownership file (the claim) from an adopted node. The node is not
/// reset, because it may still be part of a running cluster.
fn release_adopted(request: &Clean) -> Draft {
    let name = &request.server;
    let mut builder = StepBuilder::default();
    let release = builder.add(Action::Release, name, &[], Env::new());
    builder
        .policy(release)
        .on_success
        .push(StateChange::Release);

    let mut draft = empty_plan(request);
    draft.steps = builder.steps;
    draft.policy.must_be_enabled.insert(name.clone());
    draft.summary.title = format!("remove the claim from {name}");
    draft.summary.cautions.push(format!(
        "{name} was adopted, so Kubernetes stays on it; to reuse the server, reset it manually"
    ));
    draft
}

fn empty_plan(request: &Clean) -> Draft {
    Draft {
        request: Request::Clean(request.clone()),
        next: None,
        pool: None,
        steps: Vec::new(),
        policy: RunPolicy::default(),
        summary: PlanSummary {
            title: format!("{} needs no cleanup", request.server),
            ..PlanSummary::default()
        },
        control_planes: Vec::new(),
    }
}
