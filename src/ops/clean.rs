//! `server clean`: removes what a former pool left on a server, making it spare again.
//!
//! Requires a pending cleanup record or a claim of this fleet, so foreign installations are never
//! touched.

use std::collections::BTreeSet;

use crate::{
    model::{Facts, PendingCleanup, Pool, PoolName, Role, ServerName, ServerState, server_state},
    plan::{
        Action, Clean, PlanContext, PlanError, PlanSummary, Request, RunPolicy, Step, builder,
        draft::Draft,
        env::{BESIDE, Env, env},
    },
};

/// Returns the steps of a pending cleanup. With `pool_exists`, they also delete the Node object.
pub fn cleanup_steps(
    name: &ServerName,
    pending: &PendingCleanup,
    role: Role,
    pool_exists: bool,
) -> Vec<Step> {
    let identity = env([
        ("POOL", pending.pool.to_string()),
        ("ROLE", role.as_str().to_owned()),
        ("MACHINE_ID", pending.machine.to_string()),
    ]);
    builder::clean(name, pool_exists, true, &identity)
}

/// Returns the foreign workloads that the operator accepted for a destructive cleanup step, or
/// `None` for any other step.
pub fn accepted_workloads(step: &Step) -> Option<BTreeSet<&str>> {
    let destructive = matches!(
        step.action,
        Action::StopKubelet | Action::Reset | Action::Clean
    );
    let accepted = step.env.get(BESIDE).filter(|_| destructive)?;
    Some(accepted.lines().collect())
}

pub(crate) fn clean(context: &PlanContext<'_>, request: &Clean) -> Result<Draft, PlanError> {
    let name = &request.server;
    let Some(server) = context.fleet.servers.get(name) else {
        return Err(PlanError::NoSuchServer(name.clone()));
    };
    let reject = |reason: String, hint: &str| PlanError::NotUsable {
        what: "cleaned",
        server: name.clone(),
        reason,
        hint: hint.to_owned(),
    };
    // A disabled server is never changed, even if its cleanup is pending.
    if !server.enabled {
        return Err(reject(
            ServerState::Disabled.to_string(),
            "`pooldeck_use: true` in the inventory lets it be cleaned",
        ));
    }
    let status = context.observed.servers.get(name);
    match server_state(context.fleet, status, name, context.now) {
        ServerState::NeedsCleanup(_) => {}
        ServerState::Spare | ServerState::Ineligible(_) => return Ok(empty_plan(request)),
        ServerState::Member(pool) => {
            return Err(reject(
                format!("it is in pool {pool}"),
                "take it out first: `pooldeck pool resize POOL --remove SERVER`",
            ));
        }
        other @ ServerState::Foreign(_) => {
            return Err(reject(
                other.to_string(),
                "only what pooldeck left is cleaned; this is somebody else's",
            ));
        }
        other => {
            let hint = context.hint(name, "only what pooldeck left is cleaned");
            return Err(reject(other.to_string(), &hint));
        }
    }
    let facts = status
        .filter(|status| status.error.is_none())
        .and_then(|status| status.facts.as_ref());
    let Some(facts) = facts else {
        let reason = status.and_then(|status| status.error.as_ref());
        let reason = reason.map_or("never seen", |error| error.kind.label());
        return Err(reject(
            format!("it cannot be seen ({reason})"),
            "it is cleaned when it is seen again, by itself where its claim is ours",
        ));
    };
    let pending = context.fleet.pending_cleanups.get(name);
    if let Some(pending) = pending
        && facts.machine.as_ref() != Some(&pending.machine)
    {
        return Err(reject(
            "another machine has this name than the one that owes".to_owned(),
            "`pooldeck server forget` lets the old one go",
        ));
    }
    if let Some(claim) = facts
        .claim
        .as_ref()
        .filter(|claim| !claim.belongs_to(&context.fleet.id))
    {
        return Err(reject(
            claim.describe(),
            "only what pooldeck left is cleaned; this is somebody else's",
        ));
    }
    let former_pool = pending.map(|pending| pending.pool.clone()).or_else(|| {
        let claim = facts.claim.as_ref()?;
        claim.pool.parse::<PoolName>().ok()
    });
    // Without a control plane there is no Node object left to delete.
    let has_control_plane = |pool: &&Pool| pool.with_role(Role::ControlPlane).next().is_some();
    let live_pool = former_pool
        .as_ref()
        .and_then(|pool| context.fleet.pools.get(pool));
    let live_pool = live_pool.filter(has_control_plane);
    if let Some(pool) = live_pool {
        context.cluster(pool)?;
    }
    let mut draft = Draft {
        request: Request::Clean(request.clone()),
        pool: None,
        policy: RunPolicy {
            must_be_enabled: [name.clone()].into(),
            ..RunPolicy::default()
        },
        steps: builder::clean(
            name,
            live_pool.is_some(),
            facts.claim.is_some(),
            &identity_env(facts, former_pool.as_ref()),
        ),
        summary: summary(name, former_pool.as_ref()),
        control_planes: live_pool.map(builder::control_planes).unwrap_or_default(),
    };
    if pending.is_none_or(|pending| pending.may_be_obsolete(facts)) {
        warn_unexplained_claim(&mut draft, name, facts);
    }
    warn_foreign_workloads(&mut draft, name, facts);
    Ok(draft)
}

/// Warns that the server may belong to a live pool: a lost store cannot be told apart from a stale
/// copy of one.
fn warn_unexplained_claim(draft: &mut Draft, name: &ServerName, facts: &Facts) {
    if let Some(cluster) = &facts.cluster {
        let membership =
            format!("the place of {name} in the cluster {cluster}, with all that runs on it now");
        draft.summary.lost.insert(0, membership);
    }
    let by = facts.claim.as_ref().map_or_else(String::new, |claim| {
        format!(
            ", written by {} with the store `{}`",
            claim.holder, claim.store
        )
    });
    draft.summary.unknown.push(format!(
        "our own record does not explain its claim{by}: where this store is a copy of that one, its pool lives there and loses this server"
    ));
    draft.require_name(name, "our record does not explain its claim".to_owned());
}

/// Script variables that identify the former pool, the role and the machine.
fn identity_env(facts: &Facts, former_pool: Option<&PoolName>) -> Env {
    let machine = facts.machine.as_ref();
    let workloads: Vec<String> = facts.foreign_workloads().into_iter().collect();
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
        ("BESIDE", workloads.join("\n")),
    ])
}

/// Lists foreign workloads that cleanup may break, and requires typed confirmation.
fn warn_foreign_workloads(draft: &mut Draft, name: &ServerName, facts: &Facts) {
    let workloads = facts.foreign_workloads();
    if !workloads.is_empty() {
        let breaks = |it: &String| format!("{it} on {name} is not ours, and may end or break");
        draft.summary.lost.extend(workloads.iter().map(breaks));
        draft.require_name(name, "it is in use by now".to_owned());
    }
}

/// Infers the former role from the claim, or else from the presence of etcd data.
fn former_role(facts: &Facts) -> Role {
    let claim = facts.claim.as_ref().map(|claim| claim.role.as_str());
    let etcd = facts.kubernetes.iter().any(|mark| mark == "etcd-data");
    match claim {
        Some("control-plane") => Role::ControlPlane,
        None | Some("") if etcd => Role::ControlPlane,
        _ => Role::Worker,
    }
}

fn summary(name: &ServerName, pool: Option<&PoolName>) -> PlanSummary {
    let of = pool.map_or_else(String::new, |pool| format!(" of {pool}"));
    PlanSummary {
        title: format!("clean {name}: leftovers{of}"),
        lost: vec![format!(
            "what is left{of} on {name}, local data of pods included"
        )],
        notes: vec!["packages stay; what was there before is put back".to_owned()],
        ..PlanSummary::default()
    }
}

fn empty_plan(request: &Clean) -> Draft {
    Draft {
        request: Request::Clean(request.clone()),
        pool: None,
        steps: Vec::new(),
        policy: RunPolicy::default(),
        summary: PlanSummary {
            title: format!("{} owes nothing", request.server),
            ..PlanSummary::default()
        },
        control_planes: Vec::new(),
    }
}
