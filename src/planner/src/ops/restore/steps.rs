//! The steps of a restore.
//!
//! Nothing is stopped before every control plane has verified the backup, and nothing old is deleted
//! before the restored pool is verified.

use pooldeck_model::{
    ArchiveSummary, Cni, Endpoint, Member, Pool, Role, ServerName, pool::security::PoolSecurity,
};

use super::old_cluster::{OldCluster, Shutdown};
use crate::plan::{
    Action, OnFailure, PlanContext, StateChange, Step, StepId, StepScope, UndoRule,
    builder::{self, StepBuilder},
    config::{repos::ResolvedRepos, security},
    policy::{ArchiveSource, Transfer},
    procedures::endpoint,
    script::env::{self, Env, env, space_separated},
};

/// The inputs from which the steps are built.
pub(super) struct Restoration<'a> {
    pub context: &'a PlanContext<'a>,
    /// The pool as it is after the run.
    pub pool: &'a Pool,
    pub repos: &'a ResolvedRepos,
    pub archive: &'a ArchiveSummary,
    pub source: ArchiveSource,
}

impl Restoration<'_> {
    /// Returns the steps that test the backup on one control plane.
    pub fn verify(&self, server: &ServerName) -> Vec<Step> {
        let mut builder = StepBuilder::new(OnFailure::RollBack);
        let loaded = self.load(&mut builder, server, &[], Env::new());
        builder.add(Action::FinishRestore, server, &[loaded], Env::new());
        builder.steps
    }

    /// Returns the steps of a complete restore. `incoming` and `outgoing` are the control planes
    /// that join and leave.
    pub fn restore(
        &self,
        old: &OldCluster,
        incoming: &[ServerName],
        outgoing: &[ServerName],
    ) -> Vec<Step> {
        let control_planes = builder::control_planes(self.pool);
        let Some(first) = control_planes.first() else {
            return Vec::new();
        };

        // Loading the backup leaves the old cluster as it is, so a failure can still roll back.
        let mut builder = StepBuilder::new(OnFailure::Pause);
        let loaded: Vec<StepId> = control_planes
            .iter()
            .map(|name| self.prepare(&mut builder, name, incoming.contains(name)))
            .collect();
        for step in &mut builder.steps {
            step.policy.on_failure = OnFailure::RollBack;
        }

        let stopped = stop(&mut builder, old, outgoing, first, &loaded);
        let restored: Vec<StepId> = control_planes
            .iter()
            .map(|name| self.start(&mut builder, name, incoming.contains(name), &stopped))
            .collect();

        let mut reconciled = builder.add(
            Action::ReconcileCluster,
            first,
            &restored,
            self.reconcile_env(incoming),
        );
        // The backup has the OIDC groups of its time, which are kept only if the current ones are
        // unknown.
        if self.pool.security != PoolSecurity::UNKNOWN {
            reconciled =
                security::bind_groups(&mut builder, self.pool, first, &[reconciled], Env::new());
        }

        let connected = self.reconnect(&mut builder, first, reconciled);
        let tested = self.test(&mut builder, incoming, &connected);
        let verified = builder.add(Action::VerifyPool, first, &tested, self.verify_env());
        let policy = builder.policy(verified);
        policy.scope = StepScope::Pool;
        policy
            .on_success
            .push(StateChange::SetControlPlanes(self.pool.control_planes));

        // The pool works again, so the old data and control planes can go. A failure from here on
        // affects only its own server.
        let first_cleanup = builder.steps.len();
        for name in &control_planes {
            let variables = env([("RESTORED", "1".to_owned())]);
            builder.add(Action::FinishRestore, name, &[verified], variables);
        }
        for name in outgoing {
            if old.running().any(|running| running == name) {
                builder::retire(&mut builder, &old.pool, name, &[verified]);
                continue;
            }
            let removed = builder::force_remove(&mut builder, &old.pool, name, &[verified]);
            if old.is(name, Shutdown::Erased) {
                // There is nothing left to clean up.
                builder.policy(removed).on_success = vec![StateChange::Release];
            }
        }
        for step in &mut builder.steps[first_cleanup..] {
            step.policy.on_failure = OnFailure::SkipServer;
        }
        builder.steps
    }

    /// Returns whether the backup has no Node for this member.
    pub fn joined_later(&self, name: &ServerName) -> bool {
        let identity = |member: &Member| (member.role, member.machine.clone());
        self.archive.pool.members.get(name).map(identity)
            != self.pool.members.get(name).map(identity)
    }

    /// Returns the workers that the run can change.
    fn workers(&self) -> impl Iterator<Item = &ServerName> {
        let workers = self.pool.with_role(Role::Worker).map(|(name, _)| name);
        workers.filter(|name| self.context.can_change(name))
    }

    /// Makes a server ready to become a restored control plane, without changing the pool.
    fn prepare(&self, builder: &mut StepBuilder, name: &ServerName, is_new: bool) -> StepId {
        let mut needs = Vec::new();
        if is_new {
            needs = builder::prepare(builder, self.pool, name, &self.pool.members[name]);
        }

        let members: Vec<String> = self
            .pool
            .with_role(Role::ControlPlane)
            .map(|(name, member)| format!("{name}=https://{}:2380", member.address))
            .collect();
        self.load(
            builder,
            name,
            &needs,
            env([("ETCD_MEMBERS", members.join(","))]),
        )
    }

    /// Adds the step that uploads the backup to a server and verifies it there.
    fn load(
        &self,
        builder: &mut StepBuilder,
        name: &ServerName,
        needs: &[StepId],
        mut variables: Env,
    ) -> StepId {
        variables.extend(env::restore_configuration(self.pool, name, self.repos));
        variables.extend(env([
            ("ARCHIVE_SHA256", self.archive.sha256.clone()),
            ("ARCHIVE_SIZE", self.archive.size.to_string()),
            ("NODE_IP", self.pool.members[name].address.to_string()),
        ]));
        let step = builder.add(Action::LoadBackup, name, needs, variables);
        builder.policy(step).transfer = Some(Box::new(Transfer::Load(self.source.clone())));
        step
    }

    /// Adds the steps that start a control plane from the loaded backup, once the old ones are
    /// `stopped`.
    fn start(
        &self,
        builder: &mut StepBuilder,
        name: &ServerName,
        is_new: bool,
        stopped: &[StepId],
    ) -> StepId {
        let needs = endpoint::load_balancer(builder, self.pool, name, stopped);
        let has_load_balancer = needs != stopped;
        if has_load_balancer && !is_new {
            // A reused control plane had its load balancer before this run.
            builder.policy(needs[0]).undo = UndoRule::Never;
        }

        let mut variables = env::init(self.pool, name, &self.pool.members[name], self.repos);
        variables.remove("POOLDECK_KUBEADM");
        let addresses: Vec<_> = self
            .pool
            .with_role(Role::ControlPlane)
            .map(|(_, member)| member.address)
            .collect();
        variables.extend(env::etcd_members(&addresses));
        if self.pool.scheduling.schedule_on_control_planes {
            variables.insert(env::SCHEDULABLE.to_owned(), "1".to_owned());
        }
        builder.add(Action::RestoreControlPlane, name, &needs, variables)
    }

    /// Returns the variables that bring the restored objects in line with the pool's current
    /// members and version.
    fn reconcile_env(&self, incoming: &[ServerName]) -> Env {
        let pool = self.pool;
        let fleet = self.context.fleet;
        let cordons = pool.members.keys().filter_map(|name| {
            Some(format!(
                "{name}={}",
                fleet.maintenance_windows.get(name)?.run?
            ))
        });
        let is_upgraded = self.archive.pool.version != pool.version;

        env([
            ("NODES", space_separated(pool.members.keys())),
            ("NODES_LOST", space_separated(self.awaiting_cleanup())),
            ("ADDED", space_separated(incoming)),
            (
                "CONTROL_PLANES",
                space_separated(builder::control_planes(pool)),
            ),
            ("CORDONS", space_separated(cordons)),
            ("UPGRADED", if is_upgraded { "1" } else { "" }.to_owned()),
            ("VERSION", pool.version.clone()),
            ("IMAGES", self.repos.images.clone()),
        ])
    }

    /// Returns the former members whose kubelets may register again.
    fn awaiting_cleanup(&self) -> impl Iterator<Item = &ServerName> {
        self.context
            .fleet
            .pending_cleanups
            .iter()
            .filter(|(_, cleanup)| cleanup.pool == self.pool.name)
            .map(|(name, _)| name)
    }

    /// Returns the variables of the pool's verification. Workers that have no Node yet are verified
    /// by their own steps, which may skip them.
    fn verify_env(&self) -> Env {
        let workers = self.pool.with_role(Role::Worker).map(|(name, _)| name);
        let exempt =
            workers.filter(|name| self.joined_later(name) || !self.context.can_change(name));
        let mut variables = env::verify(self.pool, exempt.chain(self.awaiting_cleanup()));
        variables.extend(env([("RESTORED", "1".to_owned())]));
        variables
    }

    /// Connects the nodes and the cluster's own pods to the restored control planes.
    fn reconnect(
        &self,
        builder: &mut StepBuilder,
        first: &ServerName,
        reconciled: StepId,
    ) -> Vec<StepId> {
        let pool = self.pool;
        let uses_hosts = pool.endpoint == Endpoint::Hosts;
        let mut connected = vec![reconciled];
        if uses_hosts {
            for (name, _) in pool.with_role(Role::ControlPlane) {
                let variables = endpoint::node_env(pool, name);
                connected.push(builder.add(
                    Action::ConfigureEndpoint,
                    name,
                    &[reconciled],
                    variables,
                ));
            }
        }

        for name in self.workers() {
            let mut steps = Vec::new();
            if uses_hosts {
                steps.push((Action::ConfigureEndpoint, endpoint::node_env(pool, name)));
            }
            let variables = env([
                ("CLUSTER_CA", self.archive.cluster_ca.clone()),
                ("CNI", pool.cni.to_string()),
            ]);
            steps.push((Action::ReconnectNode, variables));
            connected.extend(builder.chain(name, &[reconciled], steps));
        }

        if uses_hosts || pool.endpoint != self.archive.pool.endpoint {
            connected = endpoint::publish(builder, pool, &connected);
        }
        if pool.cni == Cni::Flannel {
            // The images may have changed since the backup.
            connected = vec![builder.add(Action::Network, first, &connected, Env::new())];
        }
        connected
    }

    /// Waits for each node and tests its network. A worker that fails is left as it is.
    fn test(
        &self,
        builder: &mut StepBuilder,
        incoming: &[ServerName],
        needs: &[StepId],
    ) -> Vec<StepId> {
        let Self { pool, context, .. } = *self;
        let control_planes = builder::control_planes(pool);
        // The test needs a CoreDNS replica on another node.
        let is_testable =
            !context.observed.awaits_cni(pool) && control_planes.len() + self.workers().count() > 1;

        let mut tested: Vec<StepId> = Vec::new();
        let mut workers = Vec::new();
        for name in self.workers().chain(&control_planes) {
            let member = &pool.members[name];
            let mut variables = env::await_ready(context, pool, name, member);
            let kubelet = context.facts(name).and_then(|facts| facts.kubelet.clone());
            if let Some(version) = kubelet
                && !incoming.contains(name)
            {
                // An upgrade may have reached only some of the nodes.
                variables.extend(env([("VERSION", version)]));
            }
            if member.role == Role::ControlPlane {
                let addresses: Vec<_> = control_planes
                    .iter()
                    .map(|name| pool.members[name].address)
                    .collect();
                variables.extend(env::etcd_members(&addresses));
            }

            // Depending on all other workers would make the plan quadratic.
            let mut needs = needs.to_vec();
            needs.retain(|id| {
                let target = &builder.steps[id.index()].target;
                target == name || pool.is_control_plane(target)
            });
            let mut last = builder.add(Action::AwaitReady, name, &needs, variables);
            builder.policy(last).undo = UndoRule::Never;

            if is_testable {
                // CoreDNS may need a worker that has lost its startup taint.
                let peers = if member.role == Role::Worker {
                    &[]
                } else {
                    &workers[..]
                };
                last = builder.add(
                    Action::SmokeTest,
                    name,
                    &[&[last], peers].concat(),
                    env::smoke_test(self.context, pool, name),
                );
            }

            if member.role == Role::Worker {
                workers.push(last);
            } else if incoming.contains(name) {
                builder.policy(last).on_success.push(StateChange::AddMember);
            }
            tested.push(last);
        }

        // This covers the workers' earlier steps too.
        for step in &mut builder.steps {
            if !pool.is_control_plane(&step.target) && pool.members.contains_key(&step.target) {
                step.policy.on_failure = OnFailure::SkipServer;
            }
        }
        tested
    }
}

/// Makes sure that no old control plane runs. Returns the dependencies for starting the new ones.
fn stop(
    builder: &mut StepBuilder,
    old: &OldCluster,
    outgoing: &[ServerName],
    first: &ServerName,
    loaded: &[StepId],
) -> Vec<StepId> {
    // Check the control planes that the run cannot stop before it stops the others.
    let lost = old
        .with(Shutdown::PoweredOff)
        .chain(old.with(Shutdown::Unverified));
    let addresses = space_separated(lost.map(|name| old.control_planes[name].member.address));
    let mut ready = loaded.to_vec();
    if !addresses.is_empty() {
        let variables = env([("ADDRESSES", addresses)]);
        ready = vec![builder.add(Action::ConfirmStopped, first, loaded, variables)];
    }

    let mut stopped = Vec::new();
    for name in old.running() {
        let leaving = if outgoing.contains(name) { "1" } else { "" };
        let variables = env([("LEAVING", leaving.to_owned())]);
        stopped.push(builder.add(Action::StopControlPlane, name, &ready, variables));
    }
    [ready, stopped].concat()
}
