//! Builds step graphs. Steps without a dependency between them may run in parallel.
//!
//! Most functions take `needs`, the steps that must be verified first, and return the steps on which
//! the caller's next ones must depend. A step's ID is its index, so the order in which steps are
//! added is part of the plan and of its ID.

use std::net::IpAddr;

use pooldeck_model::{Cni, Member, Pool, Role, RunId, ServerName, addon::NodeRequirements};

use super::{
    Action, OnFailure, PlanContext, StateChange, Step, StepId, StepPolicy, StepScope, UndoRule,
    addons::{self, Installation},
    config::repos::ResolvedRepos,
    pods::ANY_WORKLOAD,
    procedures::{endpoint, gates, gpus, node_test},
    script::env::{self, Env},
};
use crate::steps::DRAIN_SECONDS;

/// A change to the members of a pool.
pub(crate) struct MembershipChange<'a> {
    /// Includes joining and leaving members.
    pub pool: &'a Pool,
    /// For zones and labels.
    pub context: &'a PlanContext<'a>,
    pub repos: &'a ResolvedRepos,
    pub incoming: &'a [ServerName],
    pub outgoing: &'a [ServerName],
    /// Outgoing servers that are unreachable. Their Nodes are deleted and their cleanup stays
    /// pending.
    pub lost: &'a [ServerName],
    /// Remaining members that are lost or in maintenance. The verification ignores them.
    pub unavailable: &'a [ServerName],
    /// Workloads whose data loss the operator confirms.
    pub accepted_losses: &'a str,
    /// The pool has no CNI yet, so new nodes are neither tainted nor tested.
    pub awaits_cni: bool,
    /// The add-on that gives a new pool its network.
    pub cni: Option<&'a Installation>,
}

/// Collects steps and assigns their IDs.
#[derive(Default)]
pub(crate) struct StepBuilder {
    pub steps: Vec<Step>,
    /// Given to each step that is added.
    on_failure: OnFailure,
}

impl StepBuilder {
    pub const fn new(on_failure: OnFailure) -> Self {
        Self {
            steps: Vec::new(),
            on_failure,
        }
    }

    /// Continues after `steps`.
    pub const fn after(steps: Vec<Step>) -> Self {
        Self {
            steps,
            on_failure: OnFailure::Stop,
        }
    }

    /// Returns the policy of a step that this builder added.
    pub fn policy(&mut self, step: StepId) -> &mut StepPolicy {
        &mut self.steps[step.index()].policy
    }

    /// Returns the most recently added step with this action.
    fn latest(&self, action: Action) -> Option<StepId> {
        self.steps
            .iter()
            .rfind(|step| step.action == action)
            .map(|step| step.id)
    }

    /// Adds a step that starts once `needs` are verified.
    pub fn add(
        &mut self,
        action: Action,
        target: &ServerName,
        needs: &[StepId],
        env: Env,
    ) -> StepId {
        let id = StepId(u32::try_from(self.steps.len()).unwrap_or(u32::MAX));
        self.steps.push(Step {
            id,
            action,
            target: target.clone(),
            needs: needs.to_vec(),
            env,
            timeout_s: action.spec().timeout_s,
            policy: StepPolicy {
                on_failure: self.on_failure,
                ..StepPolicy::default()
            },
        });
        id
    }

    /// Adds steps that run in sequence after `first`. Returns the dependencies for whatever
    /// follows.
    pub fn chain(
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

    // Every removal waits for the joins, so new capacity is available before any is taken away.
    let added = join_servers(&mut builder, change);
    let mut removed = Vec::new();
    for name in change.lost {
        removed.push(force_remove(&mut builder, change.pool, name, &added));
    }
    removed.extend(remove_workers(&mut builder, change, &added));
    verify_pool(&mut builder, change, &[added, removed].concat());

    // A server whose removal fails stays in the pool, unless it is too late for that. A gate belongs
    // to the whole pool, and keeps its own policy.
    for step in &mut builder.steps {
        if change.outgoing.contains(&step.target) && !step.is_gate() {
            step.policy.on_failure = OnFailure::RevertServer;
        }
    }
    builder.steps
}

/// Adds the final verification, listed under a control plane that stays.
pub(crate) fn verify_pool(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    needs: &[StepId],
) -> Option<StepId> {
    let mut control_planes = change.pool.with_role(Role::ControlPlane);
    let (name, _) = control_planes.find(|(name, _)| !change.outgoing.contains(name))?;

    let env = env::verify(change.pool, change.lost.iter().chain(change.unavailable));
    let verify = builder.add(Action::VerifyPool, name, needs, env);
    builder.policy(verify).scope = StepScope::Pool;
    builder.policy(verify).on_failure = OnFailure::Stop;
    builder.policy(verify).pauses_on_timeout = !change.incoming.is_empty();
    Some(verify)
}

/// Adds the deletion of a lost server's Node, which leaves its cleanup pending.
pub(crate) fn force_remove(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    needs: &[StepId],
) -> StepId {
    let mut env = env::node(pool, name);
    env.insert("POOLDECK_LOST".to_owned(), "1".to_owned());
    let step = builder.add(Action::RemoveNode, name, needs, env);
    builder
        .policy(step)
        .on_success
        .push(StateChange::ForceRemove);
    step
}

/// Returns the control planes that are etcd voters before any server joins, without the lost ones.
fn healthy_voters(change: &MembershipChange<'_>) -> Vec<ServerName> {
    let mut names = control_planes(change.pool);
    names.retain(|name| !change.incoming.contains(name) && !change.lost.contains(name));
    names
}

/// Removes the lost control planes from etcd and deletes their Nodes, one at a time. Returns the
/// dependencies for whatever follows.
pub(crate) fn remove_failed_control_planes(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    needs: &[StepId],
) -> Vec<StepId> {
    let pool = change.pool;
    let voters = healthy_voters(change);

    let mut needs = needs.to_vec();
    for (index, name) in change.lost.iter().enumerate() {
        if !pool.is_control_plane(name) {
            continue;
        }

        // The lost servers after this one may still be etcd members.
        let mut env = env::leave_etcd(pool, name, &voters, &change.lost[index + 1..]);
        env.insert("POOLDECK_LOST".to_owned(), "1".to_owned());
        let left = builder.add(Action::RemoveEtcdMember, name, &needs, env);
        builder.policy(left).on_failure = OnFailure::RollBack;

        let deleted = force_remove(builder, pool, name, &[left]);
        builder.policy(deleted).on_failure = OnFailure::RollBack;
        needs = vec![deleted];
    }
    needs
}

/// Adds the removal of the outgoing workers that are not lost, starting after `after`. Returns their last steps.
///
/// All are cordoned at once, so that no pod is evicted twice. If the pool has gates, they then leave one at a
/// time. A node that is NotReady serves nothing and may itself keep a gate closed, so it does not wait.
fn remove_workers(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    after: &[StepId],
) -> Vec<StepId> {
    let pool = change.pool;
    let losses = change.accepted_losses;
    let cluster = change.context.observed.pools.get(&pool.name);
    let (down, mut ready): (Vec<_>, Vec<_>) = change
        .outgoing
        .iter()
        .filter(|name| !change.lost.contains(name))
        .cloned()
        .partition(|name| {
            let node = cluster.and_then(|cluster| cluster.nodes.get(name.as_str()));
            node.is_some_and(|node| !node.ready)
        });

    let mut released = Vec::new();
    for name in &down {
        released.extend(remove_worker(builder, pool, name, after, losses));
    }

    gates::idle_first(change.context, pool, &mut ready);
    let mut start = after.to_vec();
    let gate = gates::gate(builder, pool, &ready, after);
    start.extend(gate.into_iter().filter(|step| !after.contains(step)));
    let mut cordons = Vec::new();
    for name in &ready {
        cordons.push(builder.add(Action::Cordon, name, &start, env::node(pool, name)));
    }

    let mut previous = None;
    for (name, cordon) in ready.iter().zip(cordons) {
        let drained = evict(builder, pool, &[(name, cordon)], previous, losses);
        released.extend(retire(builder, pool, name, &drained));
        if pool.settings.patching.has_gates() {
            previous = builder.latest(Action::RemoveNode);
        }
    }
    released
}

/// Adds the removal of a worker that waits for no gates, pods or replacements, starting after `after`.
fn remove_worker(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    after: &[StepId],
    accepted_losses: &str,
) -> Vec<StepId> {
    let actions = [
        (Action::Cordon, env::node(pool, name)),
        (
            Action::Drain,
            env::drain(pool, name, DRAIN_SECONDS, accepted_losses),
        ),
    ];
    let drained = builder.chain(name, after, actions);
    retire(builder, pool, name, &drained)
}

/// Adds the steps that turn a drained node into a spare.
pub(crate) fn retire(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    needs: &[StepId],
) -> Vec<StepId> {
    // The kubelet stops first, because it would register a deleted Node again.
    let removed = builder.chain(
        name,
        needs,
        [
            (Action::StopKubelet, Env::new()),
            (Action::RemoveNode, env::node(pool, name)),
        ],
    );
    wipe(builder, name, &removed)
}

/// Adds the steps that reset, clean and release a server.
fn wipe(builder: &mut StepBuilder, name: &ServerName, needs: &[StepId]) -> Vec<StepId> {
    let actions = [Action::Reset, Action::Clean, Action::VerifyClean];
    let clean = builder.chain(name, needs, actions.map(|action| (action, Env::new())));
    let release = builder.add(Action::Release, name, &clean, Env::new());
    builder
        .policy(release)
        .on_success
        .push(StateChange::Release);
    vec![release]
}

/// Returns the steps that destroy a pool. All workers are drained and removed before the control
/// planes stop.
pub(crate) fn destroy(pool: &Pool) -> Vec<Step> {
    let mut builder = StepBuilder::new(OnFailure::RevertServer);

    let mut removed = Vec::new();
    for (name, _) in pool.with_role(Role::Worker) {
        remove_worker(&mut builder, pool, name, &[], ANY_WORKLOAD);
        removed.extend(builder.latest(Action::RemoveNode));
    }

    // The API must stay up until the Nodes of the drained workers are deleted.
    for (name, _) in pool.with_role(Role::ControlPlane) {
        stop_and_wipe(&mut builder, name, &removed);
    }
    builder.steps
}

/// Returns the steps that destroy a pool without using its API.
pub(crate) fn destroy_without_drain(pool: &Pool) -> Vec<Step> {
    let mut builder = StepBuilder::new(OnFailure::SkipServer);
    for role in [Role::Worker, Role::ControlPlane] {
        for (name, _) in pool.with_role(role) {
            stop_and_wipe(&mut builder, name, &[]);
        }
    }
    builder.steps
}

fn stop_and_wipe(builder: &mut StepBuilder, name: &ServerName, needs: &[StepId]) {
    let stopped = builder.add(Action::StopKubelet, name, needs, Env::new());
    wipe(builder, name, &[stopped]);
}

pub fn control_planes(pool: &Pool) -> Vec<ServerName> {
    pool.with_role(Role::ControlPlane)
        .map(|(name, _)| name.clone())
        .collect()
}

/// The optional steps of [`clean`].
pub(crate) struct CleanOptions {
    /// Scripts require a claim, so a server without one must be claimed first.
    pub claim: bool,
    /// The variables for removing the server's etcd member.
    pub leave_etcd: Option<Env>,
    pub delete_node: bool,
}

/// Returns the steps that clean up a server.
pub(crate) fn clean(name: &ServerName, options: CleanOptions, identity: &Env) -> Vec<Step> {
    let mut actions = Vec::new();
    if options.claim {
        actions.push((Action::Claim, Env::new()));
    }
    // The member leaves etcd before it stops, or a cluster of two would lose quorum.
    if let Some(variables) = options.leave_etcd {
        actions.push((Action::RemoveEtcdMember, variables));
    }
    actions.push((Action::StopKubelet, Env::new()));
    if options.delete_node {
        actions.push((Action::RemoveNode, env::node_name(name)));
    }

    let mut builder = StepBuilder::default();
    let stopped = builder.chain(name, &[], actions);
    wipe(&mut builder, name, &stopped);

    for step in &mut builder.steps {
        step.env.extend(identity.clone());
    }
    builder.steps
}

/// Prepares all new servers in parallel and joins them. Returns the steps that verify the nodes.
pub(crate) fn join_servers(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
) -> Vec<StepId> {
    let control_planes = join_control_planes(builder, change);
    let workers = join_workers(builder, change, &control_planes);
    let ready = [&control_planes.ready[..], &workers].concat();

    let mut tests = if change.awaits_cni {
        Vec::new()
    } else {
        smoke_tests(builder, change, &control_planes, &workers)
    };

    // In an existing pool, a node's last test is that it advertises its GPUs. A new pool gets its
    // device plugin later, with its other add-ons.
    if control_planes.init.is_none() {
        for test in &mut tests {
            let name = builder.steps[test.index()].target.clone();
            builder.policy(*test).pauses_on_timeout = true;
            if let Some(advertised) =
                gpus::await_advertised(builder, change.context, change.pool, &name, &[*test])
            {
                *test = advertised;
            }
        }
    }

    let last_steps = if change.awaits_cni { &ready } else { &tests };
    for step in last_steps {
        builder
            .policy(*step)
            .on_success
            .push(StateChange::AddMember);
    }

    if let Some(init) = control_planes.init {
        // Deleting a Node needs the API server, which undoing init removes.
        builder.policy(init).undo = UndoRule::After(ready.clone());
    }

    let waits = [ready, tests].concat();
    for step in &waits {
        builder.policy(*step).pauses_on_timeout = true;
    }
    waits
}

/// The steps of the joining control planes on which later steps depend.
#[derive(Default)]
struct ControlPlaneSteps {
    /// `kubeadm init`, if the pool is new.
    init: Option<StepId>,
    /// The installation of a new pool's CNI, without which no node becomes Ready.
    network: Vec<StepId>,
    /// The wait for each node to be Ready.
    ready: Vec<StepId>,
    /// The step after which etcd's membership no longer changes.
    etcd_stable: Option<StepId>,
}

/// Adds the steps that prepare and join the new control planes. In a new pool, the first one
/// creates the cluster.
///
/// Control planes join one at a time, because etcd allows only one learner. Lost ones leave etcd
/// once the first is prepared.
fn join_control_planes(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
) -> ControlPlaneSteps {
    let pool = change.pool;
    let voters = healthy_voters(change);
    let mut etcd: Vec<IpAddr> = voters
        .iter()
        .map(|name| pool.members[name].address)
        .collect();
    let mut first_balancer = Vec::new();
    let mut steps = ControlPlaneSteps::default();

    for (name, member) in joining(change, Role::ControlPlane) {
        let creates_cluster = etcd.is_empty();

        // The first load balancer checks that no host answers on the virtual IP, so the others must
        // not start before it.
        let mut prepared = prepare(builder, pool, name, member);
        prepared.extend(&first_balancer);
        let mut needs = endpoint::load_balancer(builder, pool, name, &prepared);
        if creates_cluster && let Some(vip) = pool.endpoint.vip() {
            endpoint::require_unused(builder, needs[0], vip);
            first_balancer.clone_from(&needs);
        }

        // etcd accepts no new member beside one that is down.
        if steps.ready.is_empty() {
            needs = remove_failed_control_planes(builder, change, &needs);
        }
        if !voters.is_empty() {
            needs.extend(steps.ready.last());
            let healthy = env::etcd_members(&etcd).into_iter().collect();
            needs = vec![builder.add(Action::CheckEtcd, name, &needs, healthy)];
        }
        needs.extend(steps.ready.last());
        etcd.push(member.address);

        if creates_cluster {
            let variables = env::init(pool, name, member, change.repos);
            let init = builder.add(Action::Init, name, &needs, variables);
            steps.init = Some(init);
            steps.etcd_stable = Some(init);
            steps.network = install_network(builder, change, name, init);

            let needs = [&[init], &steps.network[..]].concat();
            let node_ready = await_ready(builder, change, name, &needs, &[]);
            steps.ready.push(node_ready);
        } else {
            let variables = env::join(name, member, &etcd, pool, false);
            let join = builder.add(Action::Join, name, &needs, variables);

            let needs = [&[join], &steps.network[..]].concat();
            let node_ready = await_ready(builder, change, name, &needs, &etcd);
            builder.policy(node_ready).undo = UndoRule::CleansUpAfter(join);
            steps.etcd_stable = Some(node_ready);
            steps.ready.push(node_ready);
        }
    }
    steps
}

/// Adds and returns the steps that install the CNI of a new pool.
fn install_network(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    control_plane: &ServerName,
    init: StepId,
) -> Vec<StepId> {
    let mut steps = Vec::new();
    if change.pool.cni == Cni::Flannel {
        steps.push(builder.add(Action::Network, control_plane, &[init], Env::new()));
    }
    if let Some(cni) = change.cni {
        steps.push(cni.install_cni(builder, change.pool, control_plane, &[init]));
    }
    steps
}

/// Adds the steps that prepare and join the new workers. Returns the wait for each to be Ready.
fn join_workers(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    control_planes: &ControlPlaneSteps,
) -> Vec<StepId> {
    let mut ready = Vec::new();
    for (name, member) in joining(change, Role::Worker) {
        let mut needs = prepare(builder, change.pool, name, member);
        // Workers wait until etcd membership is stable: a failed election would fail all their joins.
        needs.extend(control_planes.etcd_stable);
        let env = env::join(name, member, &[], change.pool, !change.awaits_cni);
        let join = builder.add(Action::Join, name, &needs, env);

        let needs = [&[join], &control_planes.network[..]].concat();
        let node_ready = await_ready(builder, change, name, &needs, &[]);
        // Even a failed join can create the Node. It is deleted after the join is undone, because a
        // running kubelet registers again within seconds.
        builder.policy(node_ready).undo = UndoRule::CleansUpAfter(join);
        ready.push(node_ready);
    }
    ready
}

/// Adds a smoke test after each of the steps that wait for a node to be Ready.
///
/// A test needs a CoreDNS replica on another node. If only one control plane can run CoreDNS, that
/// node is a worker, which takes no pods until it has passed its own test. The control planes of a
/// new pool wait until all of them are Ready. All other tests run at once.
fn smoke_tests(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    control_planes: &ControlPlaneSteps,
    workers: &[StepId],
) -> Vec<StepId> {
    let mut tests = Vec::new();
    for ready in workers {
        tests.push(smoke_test(builder, change, *ready, &[]));
    }

    let dns_nodes = change
        .pool
        .with_role(Role::ControlPlane)
        .filter(|(name, _)| env::admits_dns(change.context, name));
    let mut peers = Vec::new();
    if dns_nodes.count() < 2 {
        peers.extend(&tests);
    }
    if control_planes.init.is_some() {
        peers.extend(&control_planes.ready);
    }

    for ready in &control_planes.ready {
        tests.push(smoke_test(builder, change, *ready, &peers));
    }
    tests
}

/// Adds the smoke test of the node that `ready` waits for, after that step and `peers`.
fn smoke_test(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    ready: StepId,
    peers: &[StepId],
) -> StepId {
    let name = builder.steps[ready.index()].target.clone();
    let mut needs = vec![ready];
    needs.extend(peers.iter().filter(|peer| **peer != ready));
    let variables = env::smoke_test(change.context, change.pool, &name);
    builder.add(Action::SmokeTest, &name, &needs, variables)
}

/// Returns the incoming servers that have this role.
fn joining<'a>(
    change: &MembershipChange<'a>,
    role: Role,
) -> impl Iterator<Item = (&'a ServerName, &'a Member)> + use<'a> {
    let members = &change.pool.members;
    change
        .incoming
        .iter()
        .filter_map(|name| Some((name, members.get(name)?)))
        .filter(move |(_, member)| member.role == role)
}

/// Adds the steps that claim, check and prepare a joining server.
pub(crate) fn prepare(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    member: &Member,
) -> Vec<StepId> {
    let claim = builder.add(Action::Claim, name, &[], Env::new());
    builder.policy(claim).on_undo.push(StateChange::Release);

    let mut steps = vec![
        (Action::Preflight, Env::new()),
        (Action::Prepare, env::prepare(pool, member)),
    ];
    if pool.node_requirements() != NodeRequirements::default() {
        steps.push((Action::PrepareAddons, addons::steps::node_env(pool, name)));
    }
    builder.chain(name, &[claim], steps)
}

/// Adds the wait for a joining node to be Ready. `etcd` lists the etcd members after the join, and is
/// empty for a worker and for the first control plane.
fn await_ready(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    name: &ServerName,
    needs: &[StepId],
    etcd: &[IpAddr],
) -> StepId {
    let member = &change.pool.members[name];
    let mut variables = env::await_ready(change.context, change.pool, name, member);
    variables.extend(env::etcd_members(etcd));
    builder.add(Action::AwaitReady, name, needs, variables)
}

/// Adds a cordon and a drain of a single node, behind the plan's first gate or the pool's own.
/// Returns the drain.
pub(crate) fn drain(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    needs: &[StepId],
    accepted_losses: &str,
) -> StepId {
    let mut needs = needs.to_vec();
    if !pool.settings.patching.gates.is_empty() || !builder.steps.iter().any(Step::is_gate) {
        let gate = gates::gate(builder, pool, std::slice::from_ref(name), &needs);
        needs.extend(gate);
    }

    let cordon = builder.add(Action::Cordon, name, &needs, env::node(pool, name));
    evict(builder, pool, &[(name, cordon)], None, accepted_losses)[0]
}

/// Adds a drain for each server of a batch, which is given with its cordon. Returns the drains.
///
/// They follow the wait for pods. A gate precedes them if they must also follow the `previous` batch,
/// or if the pool's own gates may have closed during that wait.
fn evict(
    builder: &mut StepBuilder,
    pool: &Pool,
    batch: &[(&ServerName, StepId)],
    previous: Option<StepId>,
    accepted_losses: &str,
) -> Vec<StepId> {
    let mut waits = Vec::new();
    for &(name, cordon) in batch {
        waits.push(gates::await_pods(builder, pool, name, cordon));
    }

    let gates_may_close =
        !pool.settings.patching.wait_for.is_empty() && !pool.settings.patching.gates.is_empty();
    let mut gate = Vec::new();
    if previous.is_some() || gates_may_close {
        let names: Vec<_> = batch.iter().map(|&(name, _)| name.clone()).collect();
        let needs: Vec<_> = waits.iter().copied().chain(previous).collect();
        gate = gates::gate(builder, pool, &names, &needs);
    }

    let mut drains = Vec::new();
    for (&(name, cordon), wait) in batch.iter().zip(waits) {
        // The cordon is repeated after an external uncordon, and the drain must wait for that.
        let mut needs = [&[cordon, wait], &gate[..]].concat();
        needs.dedup();
        let mut variables = env::drain(pool, name, DRAIN_SECONDS, accepted_losses);
        variables.insert(gates::PACED.to_owned(), "1".to_owned());
        let drain = builder.add(Action::Drain, name, &needs, variables);
        // The undo of the cordon restores released pods, also if an operator had cordoned the node.
        builder.policy(cordon).undo = UndoRule::CleansUpAfter(drain);
        drains.push(drain);
    }
    drains
}

/// Adds a rolling operation after `needs`: each server is cordoned, drained, changed by the steps that
/// `work` returns, tested and uncordoned. A batch starts when the previous one is complete and its gate
/// is open. Returns the dependencies for whatever follows.
///
/// Cancelling uncordons the current batch and never undoes `work`. A server on which an irreversible
/// step of `work` has started is finished first, unless it failed.
pub(crate) fn roll(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    batches: &[Vec<ServerName>],
    needs: &[StepId],
    accepted_losses: &str,
    work: impl Fn(&ServerName) -> Vec<(Action, Env)>,
) -> Vec<StepId> {
    let mut previous_batch = needs.to_vec();
    for batch in batches.iter().filter(|batch| !batch.is_empty()) {
        let start = gates::gate(builder, pool, batch, &previous_batch);
        let mut cordons = Vec::new();
        for name in batch {
            let variables = env::exclusive_cordon(pool, name);
            cordons.push((name, builder.add(Action::Cordon, name, &start, variables)));
        }
        let drains = evict(builder, pool, &cordons, None, accepted_losses);

        // Without another node for CoreDNS, the test can pass only after the uncordon.
        let tests_first = node_test::has_dns_without(context, pool, batch);
        let mut finished = Vec::new();
        for (name, drained) in batch.iter().zip(drains) {
            let mut needs = vec![drained];
            for (action, env) in work(name) {
                let step = builder.add(action, name, &needs, env);
                builder.policy(step).undo = UndoRule::Never;
                // The drain is repeated after an external uncordon, and every step must wait for that.
                needs = vec![drained, step];
            }

            if tests_first {
                let test = node_test::add(builder, context, pool, Action::RetestNode, name, &needs);
                needs = vec![drained, test];
            }
            let mut last = builder.add(Action::Uncordon, name, &needs, env::node(pool, name));
            if !tests_first {
                last = node_test::add(builder, context, pool, Action::VerifyNode, name, &[last]);
            }
            finished.push(last);
        }
        previous_batch = finished;
    }
    previous_batch
}

/// Adds `work` and then a test for each server, one batch at a time and without a drain. Returns the
/// dependencies for whatever follows.
pub(crate) fn roll_in_place(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    batches: &[Vec<ServerName>],
    needs: &[StepId],
    work: impl Fn(&ServerName) -> Vec<(Action, Env)>,
) -> Vec<StepId> {
    let mut previous_batch = needs.to_vec();
    for batch in batches {
        let start = gates::gate(builder, pool, batch, &previous_batch);
        let mut tests = Vec::new();
        for name in batch {
            let changed = builder.chain(name, &start, work(name));
            let test = node_test::add(builder, context, pool, Action::VerifyNode, name, &changed);
            tests.push(test);
        }
        previous_batch = tests;
    }
    previous_batch
}

/// Returns the steps that test the node, remove the cordon set by `run` and end the maintenance.
pub(crate) fn end_maintenance(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
    run: RunId,
) -> Vec<Step> {
    let mut builder = StepBuilder::new(OnFailure::RollBack);

    // The test needs a pod network and, while this node is cordoned, CoreDNS on another one.
    let can_test = !context.observed.awaits_cni(pool)
        && node_test::has_dns_without(context, pool, std::slice::from_ref(name));
    let mut needs = Vec::new();
    if can_test {
        let test = node_test::add(&mut builder, context, pool, Action::RetestNode, name, &[]);
        needs.push(test);
    }

    let step = builder.add(
        Action::Uncordon,
        name,
        &needs,
        env::uncordon(pool, name, run),
    );
    builder
        .policy(step)
        .on_success
        .push(StateChange::EndMaintenance);
    builder.steps
}

/// Replaces the ID of each step, and every reference to one, with `new_id` of it.
pub(crate) fn renumber(steps: &mut [Step], new_id: impl Fn(StepId) -> StepId) {
    for step in steps {
        step.id = new_id(step.id);

        let undo = match &mut step.policy.undo {
            UndoRule::After(steps) => &mut steps[..],
            UndoRule::CleansUpAfter(step) => std::slice::from_mut(step),
            UndoRule::InReverse | UndoRule::Never => &mut [],
        };
        for id in step.needs.iter_mut().chain(undo) {
            *id = new_id(*id);
        }
    }
}
