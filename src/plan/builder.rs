//! Builds step graphs. Steps without a dependency between them may run in parallel.

use std::net::IpAddr;

use super::{Action, Step, StepId, env, env::Env, pods::ANY_WORKLOAD, repos::ResolvedRepos};
use crate::model::{Fleet, Member, Pool, Role, RunId, ServerName};
use crate::steps::DRAIN_SECONDS;

/// A change to the members of a pool.
pub(crate) struct MembershipChange<'a> {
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
            timeout_s: action.spec().timeout_s,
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
pub(crate) fn change(change: &MembershipChange<'_>) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    let pool = change.pool;
    let old =
        |name: &ServerName| !change.incoming.contains(name) && !change.outgoing.contains(name);
    let is_available =
        |name: &&ServerName| !change.lost.contains(name) && !change.unavailable.contains(name);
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
    let added = join_servers(&mut builder, change);
    before_verify.extend(&added);
    for name in change.outgoing {
        if !change.lost.contains(name) {
            removed.extend(remove_worker(
                &mut builder,
                pool,
                name,
                &added,
                change.accepted_losses,
            ));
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
pub(crate) fn destroy(pool: &Pool, drain: bool) -> Vec<Step> {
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

pub(crate) fn control_planes(pool: &Pool) -> Vec<ServerName> {
    let all = pool.with_role(Role::ControlPlane);
    all.map(|(name, _)| name.clone()).collect()
}

/// Returns the steps that clean up a server, deleting its Node if `delete_node` is set. Scripts
/// require a claim, so a server without one is claimed first.
pub(crate) fn clean(
    name: &ServerName,
    delete_node: bool,
    claimed: bool,
    identity: &Env,
) -> Vec<Step> {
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

/// Prepares all new servers in parallel and joins them. Returns the last step of each.
///
/// Control planes join one at a time, because etcd allows only one learner.
fn join_servers(builder: &mut StepBuilder, change: &MembershipChange<'_>) -> Vec<StepId> {
    let mut ready = Vec::new();
    let mut etcd: Vec<IpAddr> = Vec::new();
    // Workers wait until etcd membership is stable: a failed election would fail all their joins.
    let mut gate = Vec::new();
    for (name, member) in joining(change, Role::ControlPlane) {
        let mut needs = prepare(builder, change, name, member);
        needs.extend(ready.last());
        etcd.push(member.address);
        let others = if etcd.len() > 1 { &etcd[..] } else { &[] };
        let (action, env) = match others {
            [] => (
                Action::Init,
                env::init(change.pool, name, member, change.repos),
            ),
            _ => (Action::Join, env::join(name, member, others)),
        };
        let joined = builder.add(action, name, &needs, env);
        let node_ready = builder.add(
            Action::AwaitReady,
            name,
            &[joined],
            await_env(change, name, member, others),
        );
        gate = vec![if others.is_empty() {
            joined
        } else {
            node_ready
        }];
        ready.push(node_ready);
    }
    for (name, member) in joining(change, Role::Worker) {
        let mut needs = prepare(builder, change, name, member);
        needs.extend(&gate);
        let join = builder.add(Action::Join, name, &needs, env::join(name, member, &[]));
        ready.push(builder.add(
            Action::AwaitReady,
            name,
            &[join],
            await_env(change, name, member, &[]),
        ));
    }
    ready
}

fn joining<'a>(
    change: &MembershipChange<'a>,
    role: Role,
) -> impl Iterator<Item = (&'a ServerName, &'a Member)> + use<'a> {
    let members = &change.pool.members;
    let all = change.incoming.iter();
    all.filter_map(|name| Some((name, members.get(name)?)))
        .filter(move |(_, member)| member.role == role)
}

fn prepare(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    name: &ServerName,
    member: &Member,
) -> Vec<StepId> {
    let pool = change.pool;
    builder.chain(
        name,
        &[],
        [
            (Action::Claim, Env::new()),
            (
                Action::Preflight,
                env::preflight(member, pool, change.repos),
            ),
            (Action::Prepare, env::prepare(pool, member, change.repos)),
            (Action::Network, Env::new()),
        ],
    )
}

fn await_env(
    change: &MembershipChange<'_>,
    name: &ServerName,
    member: &Member,
    etcd: &[IpAddr],
) -> Env {
    let server = change.fleet.servers.get(name);
    let mut env = env::await_ready(change.pool, name, member, server);
    env.extend(env::etcd_members(etcd));
    env
}

pub(crate) fn maintain(pool: &Pool, name: &ServerName, accepted_losses: &str) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    let drain = env::drain(pool, name, DRAIN_SECONDS, accepted_losses);
    let actions = [
        (Action::Cordon, env::node(pool, name)),
        (Action::Drain, drain),
    ];
    builder.chain(name, &[], actions);
    builder.steps
}

pub(crate) fn end_maintenance(pool: &Pool, name: &ServerName, run: RunId) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    builder.add(Action::Uncordon, name, &[], env::uncordon(pool, name, run));
    builder.steps
}

/// Returns the steps that rewrite the pod routes on `names`.
pub(crate) fn sync_routes(names: &[ServerName]) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    for name in names {
        builder.add(Action::Routes, name, &[], Env::new());
    }
    builder.steps
}
