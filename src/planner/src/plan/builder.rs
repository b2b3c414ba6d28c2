//! Builds step graphs. Steps without a dependency between them may run in parallel.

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
        &mut self.steps[step.0 as usize].policy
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
    let pool = change.pool;
    let mut before_verify = Vec::new();
    let mut removed = Vec::new();
    let added = join_servers(&mut builder, change);
    for name in change.lost {
        removed.push(force_remove(&mut builder, pool, name, &added));
    }
    before_verify.extend(&added);
    removed.extend(remove_workers(&mut builder, change, &added));
    before_verify.extend(&removed);
    verify_pool(&mut builder, change, &before_verify);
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
    let (pool, voters) = (change.pool, healthy_voters(change));
    let mut needs = needs.to_vec();
    for (index, name) in change.lost.iter().enumerate() {
        if !pool.is_control_plane(name) {
            continue;
        }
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
    let (pool, losses) = (change.pool, change.accepted_losses);
    let cluster = change.context.observed.pools.get(&pool.name);
    let is_down = |name: &ServerName| {
        cluster.is_some_and(|it| it.nodes.get(name.as_str()).is_some_and(|it| !it.ready))
    };
    let outgoing = change
        .outgoing
        .iter()
        .filter(|it| !change.lost.contains(it));
    let (down, mut ready): (Vec<_>, Vec<_>) = outgoing.cloned().partition(is_down);
    let mut released = Vec::new();
    for name in &down {
        released.extend(remove_worker(builder, pool, name, after, losses));
    }
    gates::idle_first(change.context, pool, &mut ready);
    let mut start = after.to_vec();
    let gate = gates::gate(builder, pool, &ready, after);
    start.extend(gate.into_iter().filter(|it| !after.contains(it)));
    let cordon = |name| builder.add(Action::Cordon, name, &start, env::node(pool, name));
    let cordons: Vec<_> = ready.iter().map(cordon).collect();
    let mut previous = None;
    for (name, cordon) in ready.iter().zip(cordons) {
        let drained = evict(builder, pool, &[(name, cordon)], previous, losses);
        released.extend(retire(builder, pool, name, &drained));
        let deletion = builder
            .steps
            .iter()
            .rfind(|it| it.action == Action::RemoveNode);
        previous = deletion
            .filter(|_| pool.patching.has_gates())
            .map(|it| it.id);
    }
    released
}

/// Adds the removal of a worker that waits for neither gates nor pods, starting after `after`.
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

/// Returns the steps that destroy a pool. With `drain`, all workers are removed before the control
/// planes stop. Without it, no step uses the API.
pub(crate) fn destroy(pool: &Pool, drain: bool) -> Vec<Step> {
    let mut builder = StepBuilder::new(if drain {
        OnFailure::RevertServer
    } else {
        OnFailure::SkipServer
    });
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

pub fn control_planes(pool: &Pool) -> Vec<ServerName> {
    let all = pool.with_role(Role::ControlPlane);
    all.map(|(name, _)| name.clone()).collect()
}

/// Returns the steps that clean up a server, deleting its Node if `delete_node` is set. Scripts
/// require a claim, so a server without one is claimed first. `leave_etcd` has the variables for
/// removing its etcd member.
pub(crate) fn clean(
    name: &ServerName,
    delete_node: bool,
    claimed: bool,
    leave_etcd: Option<Env>,
    identity: &Env,
) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    let claim = (!claimed).then(|| (Action::Claim, Env::new()));
    let stop = (Action::StopKubelet, Env::new());
    let remove = delete_node.then(|| (Action::RemoveNode, env::node_name(name)));
    let stopped = builder.chain(
        name,
        &[],
        claim
            .into_iter()
            .chain(leave_etcd.map(|it| (Action::RemoveEtcdMember, it)))
            .chain([stop])
            .chain(remove),
    );
    wipe(&mut builder, name, &stopped);
    for step in &mut builder.steps {
        step.env.extend(identity.clone());
    }
    builder.steps
}

/// Prepares all new servers in parallel and joins them. Returns the steps that verify the nodes.
///
/// Control planes join one at a time, because etcd allows only one learner. Lost ones leave etcd
/// once the first is prepared.
pub(crate) fn join_servers(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
) -> Vec<StepId> {
    let mut ready = Vec::new();
    let voters = healthy_voters(change);
    let mut etcd: Vec<IpAddr> = voters
        .iter()
        .map(|it| change.pool.members[it].address)
        .collect();
    let mut first_balancer = Vec::new();
    let mut init = None;
    let mut network = Vec::new();
    // Workers wait until etcd membership is stable: a failed election would fail all their joins.
    let mut gate = Vec::new();
    for (name, member) in joining(change, Role::ControlPlane) {
        let prepared = [
            prepare(builder, change.pool, name, member),
            first_balancer.clone(),
        ]
        .concat();
        let mut needs = endpoint::load_balancer(builder, change.pool, name, &prepared);
        if let (Some(vip), []) = (change.pool.endpoint.vip(), &etcd[..]) {
            endpoint::require_unused(builder, needs[0], vip);
            first_balancer.clone_from(&needs);
        }
        if ready.is_empty() {
            needs = remove_failed_control_planes(builder, change, &needs);
        }
        if !voters.is_empty() {
            needs.extend(ready.last());
            let healthy = env::etcd_members(&etcd).into_iter().collect();
            needs = vec![builder.add(Action::CheckEtcd, name, &needs, healthy)];
        }
        needs.extend(ready.last());
        etcd.push(member.address);
        let others = if etcd.len() > 1 { &etcd[..] } else { &[] };
        let (action, env) = match others {
            [] => (
                Action::Init,
                env::init(change.pool, name, member, change.repos),
            ),
            _ => (
                Action::Join,
                env::join(name, member, others, change.pool, false),
            ),
        };
        let joined = builder.add(action, name, &needs, env);
        if others.is_empty() && change.pool.cni == Cni::Flannel {
            network.push(builder.add(Action::Network, name, &[joined], Env::new()));
        }
        if let ([], Some(cni)) = (others, change.cni) {
            network.push(cni.install_cni(builder, change.pool, (name, &[joined])));
        }
        let node_ready = builder.add(
            Action::AwaitReady,
            name,
            &[&[joined], &network[..]].concat(),
            await_env(change, name, member, others),
        );
        if others.is_empty() {
            init = Some(joined);
            gate = vec![joined];
        } else {
            builder.policy(node_ready).undo = UndoRule::CleansUpAfter(joined);
            gate = vec![node_ready];
        }
        ready.push(node_ready);
    }
    for (name, member) in joining(change, Role::Worker) {
        let mut needs = prepare(builder, change.pool, name, member);
        needs.extend(&gate);
        let env = env::join(name, member, &[], change.pool, !change.awaits_cni);
        let join = builder.add(Action::Join, name, &needs, env);
        let node_ready = builder.add(
            Action::AwaitReady,
            name,
            &[&[join], &network[..]].concat(),
            await_env(change, name, member, &[]),
        );
        // Even a failed join can create the Node. It is deleted after the join is undone, because a
        // running kubelet registers again within seconds.
        builder.policy(node_ready).undo = UndoRule::CleansUpAfter(join);
        ready.push(node_ready);
    }
    let mut tests = if change.awaits_cni {
        Vec::new()
    } else {
        let ready = ready.split_at(etcd.len() - voters.len());
        smoke_tests(builder, change, ready, init.is_some())
    };
    // A new pool gets its device plugin later, with its other add-ons.
    for test in tests.iter_mut().filter(|_| init.is_none()) {
        let name = builder.steps[test.0 as usize].target.clone();
        builder.policy(*test).pauses_on_timeout = true;
        *test = gpus::await_advertised(builder, change.context, change.pool, &name, &[*test])
            .unwrap_or(*test);
    }
    for step in if change.awaits_cni { &ready } else { &tests } {
        builder
            .policy(*step)
            .on_success
            .push(StateChange::AddMember);
    }
    if let Some(init) = init {
        // Deleting a Node needs the API server, which undoing init removes.
        builder.policy(init).undo = UndoRule::After(ready.clone());
    }
    let waits = [ready, tests].concat();
    for step in &waits {
        builder.policy(*step).pauses_on_timeout = true;
    }
    waits
}

/// Adds a smoke test after each of the steps that wait for a node to be Ready.
///
/// A test needs a CoreDNS replica on another node. If only one control plane can run CoreDNS, that
/// node is a worker, which takes no pods until it has passed its own test. The control planes of a
/// new pool wait until all of them are Ready. All other tests run at once.
fn smoke_tests(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    (control_planes, workers): (&[StepId], &[StepId]),
    is_new_pool: bool,
) -> Vec<StepId> {
    let mut add = |ready: StepId, peers: &[StepId]| {
        let name = builder.steps[ready.0 as usize].target.clone();
        let others = peers.iter().copied().filter(|peer| *peer != ready);
        let needs: Vec<_> = [ready].into_iter().chain(others).collect();
        let variables = env::smoke_test(change.context, change.pool, &name);
        builder.add(Action::SmokeTest, &name, &needs, variables)
    };
    let mut tests: Vec<_> = workers.iter().map(|it| add(*it, &[])).collect();
    let dns_nodes = (change.pool.with_role(Role::ControlPlane))
        .filter(|(name, _)| env::admits_dns(change.context, name));
    let mut peers = Vec::new();
    if dns_nodes.count() < 2 {
        peers.extend(&tests);
    }
    if is_new_pool {
        peers.extend(control_planes);
    }
    tests.extend(control_planes.iter().map(|it| add(*it, &peers)));
    tests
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

/// Adds the steps that claim, check and prepare a joining server.
pub(crate) fn prepare(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    member: &Member,
) -> Vec<StepId> {
    let claim = builder.add(Action::Claim, name, &[], Env::new());
    builder.policy(claim).on_undo.push(StateChange::Release);
    let steps = [
        (Action::Preflight, Env::new()),
        (Action::Prepare, env::prepare(pool, member)),
    ];
    let addons = (pool.node_requirements() != NodeRequirements::default())
        .then(|| (Action::PrepareAddons, addons::steps::node_env(pool, name)));
    builder.chain(name, &[claim], steps.into_iter().chain(addons))
}

fn await_env(
    change: &MembershipChange<'_>,
    name: &ServerName,
    member: &Member,
    etcd: &[IpAddr],
) -> Env {
    let mut env = env::await_ready(change.context, change.pool, name, member);
    env.extend(env::etcd_members(etcd));
    env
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
    if !pool.patching.gates.is_empty() || !builder.steps.iter().any(Step::is_gate) {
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
    let wait = |&(name, cordon): &_| gates::await_pods(builder, pool, name, cordon);
    let waits: Vec<_> = batch.iter().map(wait).collect();
    let (settings, mut gate) = (&pool.patching, Vec::new());
    if previous.is_some() || !settings.wait_for.is_empty() && !settings.gates.is_empty() {
        let names: Vec<_> = batch.iter().map(|it| it.0.clone()).collect();
        let needs: Vec<_> = waits.iter().copied().chain(previous).collect();
        gate = gates::gate(builder, pool, &names, &needs);
    }
    let drain = |(&(name, cordon), wait): (&_, StepId)| {
        // The cordon is repeated after an external uncordon, and the drain must wait for that.
        let mut needs = [&[cordon, wait], &gate[..]].concat();
        needs.dedup();
        let variables = env::drain(pool, name, DRAIN_SECONDS, accepted_losses);
        builder.add(Action::Drain, name, &needs, variables)
    };
    batch.iter().zip(waits).map(drain).collect()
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
        let cordon = |name| {
            let variables = env::exclusive_cordon(pool, name);
            (name, builder.add(Action::Cordon, name, &start, variables))
        };
        let cordons: Vec<_> = batch.iter().map(cordon).collect();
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
                let test =
                    node_test::add(builder, context, pool, (Action::RetestNode, name), &needs);
                needs = vec![drained, test];
            }
            let mut last = builder.add(Action::Uncordon, name, &needs, env::node(pool, name));
            if !tests_first {
                last = node_test::add(builder, context, pool, (Action::VerifyNode, name), &[last]);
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
    batches.iter().fold(needs.to_vec(), |needs, batch| {
        let start = gates::gate(builder, pool, batch, &needs);
        let change = |name| {
            let changed = builder.chain(name, &start, work(name));
            node_test::add(builder, context, pool, (Action::VerifyNode, name), &changed)
        };
        batch.iter().map(change).collect()
    })
}

/// Returns the steps that test the node, remove the cordon set by `run` and end the maintenance.
pub(crate) fn end_maintenance(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
    run: RunId,
) -> Vec<Step> {
    let mut builder = StepBuilder::new(OnFailure::RollBack);
    let can_test = !context.observed.awaits_cni(pool)
        && node_test::has_dns_without(context, pool, std::slice::from_ref(name));
    let test = can_test
        .then(|| node_test::add(&mut builder, context, pool, (Action::RetestNode, name), &[]));
    let step = builder.add(
        Action::Uncordon,
        name,
        test.as_slice(),
        env::uncordon(pool, name, run),
    );
    builder
        .policy(step)
        .on_success
        .push(StateChange::EndMaintenance);
    builder.steps
}
