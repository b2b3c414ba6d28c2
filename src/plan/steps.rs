//! Builds step graphs. Steps without a dependency between them may run in parallel.

mod arrive;
pub(super) mod aside;
pub(super) mod missed;

use super::{
    Action, Step, StepId,
    deadline::{DRAIN_SECONDS, deadline},
    env::{self, Env},
    pods::ANY_WORKLOAD,
    settings::ResolvedRepos,
};
use crate::fleet::{Fleet, Pool, Role, ServerName};

/// A change to the members of a pool.
pub(super) struct MembershipChange<'a> {
    /// Includes joining and leaving members.
    pub pool: &'a Pool,
    /// For zones and labels.
    pub fleet: &'a Fleet,
    pub repos: &'a ResolvedRepos,
    pub incoming: &'a [ServerName],
    pub outgoing: &'a [ServerName],
    /// Outgoing servers that are unreachable. Their Nodes are deleted and their cleanup stays
    /// pending.
    pub lost: &'a [ServerName],
    /// Remaining members that are lost or in maintenance. Their routes are synced later.
    pub unavailable: &'a [ServerName],
    /// Workloads whose data loss the operator confirms.
    pub accepted_losses: &'a str,
}

/// Collects steps and assigns their IDs.
#[derive(Default)]
struct StepBuilder {
    steps: Vec<Step>,
}

impl StepBuilder {
    fn add(&mut self, action: Action, target: &ServerName, needs: &[StepId], env: Env) -> StepId {
        let id = StepId(u32::try_from(self.steps.len()).unwrap_or(u32::MAX));
        self.steps.push(Step {
            id,
            action,
            target: target.clone(),
            needs: needs.to_vec(),
            env,
            timeout_s: deadline(action),
        });
        id
    }

    /// Adds steps that run in sequence after `first`. Returns the dependencies for whatever
    /// follows.
    fn chain(
        &mut self,
        target: &ServerName,
        first: &[StepId],
        actions: impl IntoIterator<Item = (Action, Env)>,
    ) -> Vec<StepId> {
        let mut needs = first.to_vec();
        for (action, env) in actions {
            needs = vec![self.add(action, target, &needs, env)];
        }
        needs
    }
}

/// Returns the steps that create a pool or change its members.
pub(super) fn change(change: &MembershipChange<'_>) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    let pool = change.pool;
    let old =
        |name: &ServerName| !change.incoming.contains(name) && !change.outgoing.contains(name);
    let is_available = |name: &&ServerName| !change.lost.contains(name) && !change.unavailable.contains(name);
    // Existing members get the new routes while the new servers are prepared.
    let growing = !change.incoming.is_empty();
    let mut before_verify = Vec::new();
    let mut removed = Vec::new();
    // Delete lost nodes first: nothing depends on them, and their pods are rescheduled sooner.
    for name in change.lost {
        let mut env = env::node(pool, name);
        env.insert("POOLDECK_LOST".to_owned(), "1".to_owned());
        removed.push(builder.add(Action::RemoveNode, name, &[], env));
    }
    if growing {
        for name in pool
            .members
            .keys()
            .filter(|name| !change.incoming.contains(name))
            .filter(is_available)
        {
            before_verify.push(builder.add(Action::Routes, name, &[], Env::new()));
        }
    }
    let added = arrive::join_servers(&mut builder, change);
    before_verify.extend(&added);
    for name in change.outgoing {
        if !change.lost.contains(name) {
            removed.extend(remove_worker(&mut builder, pool, name, &added, change.accepted_losses));
        }
    }
    if !change.outgoing.is_empty() {
        for name in pool
            .members
            .keys()
            .filter(|name| old(name) || change.incoming.contains(name))
            .filter(is_available)
        {
            let env = Env::from([(env::LEFT.to_owned(), "1".to_owned())]);
            before_verify.push(builder.add(Action::Routes, name, &removed, env));
        }
    }
    before_verify.extend(&removed);
    if let Some((control_plane, _)) = pool.with_role(Role::ControlPlane).next() {
        let env = env::verify(pool, change.lost.iter().chain(change.unavailable));
        builder.add(Action::VerifyPool, control_plane, &before_verify, env);
    }
    builder.steps
}

/// Adds the removal of a worker, from cordon to release, starting after `after`.
fn remove_worker(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    after: &[StepId],
    accepted_losses: &str,
) -> Vec<StepId> {
    let drained = builder.chain(
        name,
        after,
        [
            (Action::Cordon, env::node(pool, name)),
            (
                Action::Drain,
                env::drain(pool, name, DRAIN_SECONDS, accepted_losses),
            ),
            (Action::StopKubelet, Env::new()),
            (Action::RemoveNode, env::node(pool, name)),
        ],
    );
    wipe(builder, name, &drained)
}

/// Adds the steps that reset, clean and release a server.
fn wipe(builder: &mut StepBuilder, name: &ServerName, needs: &[StepId]) -> Vec<StepId> {
    builder.chain(
        name,
        needs,
        [
            Action::Reset,
            Action::Clean,
            Action::ProveClean,
            Action::Release,
        ]
        .map(|action| (action, Env::new())),
    )
}

/// Returns the steps that destroy a pool. With `drain`, all workers are removed before the control
/// planes stop. Without it, no step uses the API.
pub(super) fn destroy(pool: &Pool, drain: bool) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    let mut removed = Vec::new();
    let names = |role| pool.with_role(role).map(|(name, _)| name);
    for name in names(Role::Worker) {
        if drain {
            remove_worker(&mut builder, pool, name, &[], ANY_WORKLOAD);
            let mut latest = builder.steps.iter().rev();
            let remove = latest.find(|step| step.action == Action::RemoveNode);
            removed.extend(remove.map(|step| step.id));
        } else {
            stop_and_wipe(&mut builder, name, &[]);
        }
    }
    for name in names(Role::ControlPlane) {
        stop_and_wipe(&mut builder, name, &removed);
    }
    builder.steps
}

fn stop_and_wipe(builder: &mut StepBuilder, name: &ServerName, needs: &[StepId]) {
    let stopped = builder.add(Action::StopKubelet, name, needs, Env::new());
    wipe(builder, name, &[stopped]);
}

pub(super) fn control_planes(pool: &Pool) -> Vec<ServerName> {
    let all = pool.with_role(Role::ControlPlane);
    all.map(|(name, _)| name.clone()).collect()
}

/// Returns the steps that clean up a server, deleting its Node if `delete_node` is set. Scripts
/// require a claim, so a server without one is claimed first.
pub(super) fn clean(name: &ServerName, delete_node: bool, claimed: bool, identity: &Env) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    let claim = (!claimed).then(|| (Action::Claim, Env::new()));
    let stop = (Action::StopKubelet, Env::new());
    let remove = delete_node.then(|| (Action::RemoveNode, env::node_name(name)));
    let rest = [
        Action::Reset,
        Action::Clean,
        Action::ProveClean,
        Action::Release,
    ];
    let actions = claim.into_iter().chain([stop]).chain(remove);
    builder.chain(
        name,
        &[],
        actions.chain(rest.map(|action| (action, Env::new()))),
    );
    for step in &mut builder.steps {
        step.env.extend(identity.clone());
    }
    builder.steps
}
