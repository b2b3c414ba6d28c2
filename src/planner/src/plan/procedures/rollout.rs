//! What `pool upgrade` and `pool reconfigure` share: preconditions, batches and verification.

use std::num::NonZeroUsize;

use pooldeck_model::{Pool, Role, ServerName};

use super::{backup, gates};
use crate::plan::{
    Action, IfBlocked, PlanContext, PlanError, Step, StepId, StepScope,
    builder::{self, StepBuilder},
    checks::{
        removal,
        skip::{self, Skipped},
    },
    draft::Draft,
    format,
    pods::{self, PodImpact},
    script::env::{self, Env},
};

/// How many servers a note names before it abbreviates.
const LISTED_SERVERS: usize = 8;

/// The nodes that [`Rollout::verify`] waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum VerifyScope {
    ControlPlanes,
    AllNodes,
}

/// The order in which a change reaches the nodes of a pool.
pub(crate) struct Rollout<'a> {
    pub pool: &'a Pool,
    pub context: &'a PlanContext<'a>,
    /// One batch per server.
    pub control_planes: Vec<Vec<ServerName>>,
    /// The first batch is the canary, a single worker.
    pub workers: Vec<Vec<ServerName>>,
    /// The control plane under which the steps for the whole pool are listed.
    pub coordinator: ServerName,
    /// The selected members that are in neither list.
    pub skipped: Skipped,
}

impl<'a> Rollout<'a> {
    /// Orders the members for which `is_target` holds. `verb` names the operation.
    ///
    /// # Errors
    /// If etcd is external, the API is unreachable, or every selected member is skipped.
    pub fn new(
        context: &'a PlanContext<'a>,
        pool: &'a Pool,
        verb: &str,
        max_unavailable: NonZeroUsize,
        is_target: impl Fn(&ServerName) -> bool,
    ) -> Result<Self, PlanError> {
        if pool.external_etcd {
            return Err(PlanError::precondition(
                format!(
                    "cannot {verb} pool \"{}\": it uses external etcd",
                    pool.name
                ),
                "pooldeck cannot check or back up that etcd; use kubeadm directly",
            ));
        }
        context.cluster(pool)?;
        let Some((coordinator, _)) = pool.with_role(Role::ControlPlane).next() else {
            let message = format!("pool \"{}\" has no control plane", pool.name);
            return Err(PlanError::precondition(message, "restore it from a backup"));
        };

        let empty = Self {
            pool,
            context,
            control_planes: Vec::new(),
            workers: Vec::new(),
            coordinator: coordinator.clone(),
            skipped: Skipped::new(),
        };
        let rollout = empty.select(max_unavailable, is_target);

        if rollout.batches().is_empty()
            && let Some((name, obstacle)) = rollout.skipped.first_key_value()
        {
            return Err(obstacle.reject(verb, name));
        }
        Ok(rollout)
    }

    /// Fails if a control plane is out of service. Use it for a change that all of them must get.
    pub fn require_control_planes(&self, verb: &str) -> Result<(), PlanError> {
        let names = builder::control_planes(self.pool);

        // One failed control plane makes all of them skipped. Look for that one first, so that the
        // error names the server to repair.
        for name in &names {
            if let Some(obstacle) = skip::obstacle(self.context, self.pool, name) {
                return Err(obstacle.reject(verb, name));
            }
        }

        let skipped = skip::members(self.context, self.pool, skip::obstacle);
        for name in &names {
            if let Some(obstacle) = skipped.get(name) {
                return Err(obstacle.reject(verb, name));
            }
        }
        Ok(())
    }

    /// Returns a rollout of the selected members. Those with `--wait-for` pods come last.
    pub fn select(
        &self,
        max_unavailable: NonZeroUsize,
        is_target: impl Fn(&ServerName) -> bool,
    ) -> Self {
        // A borrowed spare is not in the stored pool, and has no Node yet.
        let stored = self.context.fleet.pools.get(&self.pool.name);
        let mut skipped = skip::members(self.context, stored.unwrap_or(self.pool), skip::obstacle);
        skipped.retain(|name, _| is_target(name));

        let is_included = |name: &ServerName| !skipped.contains_key(name) && is_target(name);
        let control_planes = self.ordered_members(Role::ControlPlane, is_included);
        let workers = self.ordered_members(Role::Worker, is_included);

        let (canary, rest) = workers.split_at(workers.len().min(1));
        let workers = canary.chunks(1).chain(rest.chunks(max_unavailable.get()));
        Self {
            control_planes: control_planes.chunks(1).map(<[_]>::to_vec).collect(),
            workers: workers.map(<[_]>::to_vec).collect(),
            coordinator: self.coordinator.clone(),
            skipped,
            ..*self
        }
    }

    /// Returns the included members with this role, in the order in which they are changed.
    fn ordered_members(
        &self,
        role: Role,
        is_included: impl Fn(&ServerName) -> bool,
    ) -> Vec<ServerName> {
        let mut names: Vec<_> = self
            .pool
            .with_role(role)
            .map(|(name, _)| name)
            .filter(|name| is_included(name))
            .cloned()
            .collect();
        gates::idle_first(self.context, self.pool, &mut names);
        names
    }

    /// Returns the batches of both roles.
    pub fn batches(&self) -> Vec<Vec<ServerName>> {
        [&self.control_planes[..], &self.workers[..]].concat()
    }

    /// Returns the variables of a step that changes a node. See `assets/steps/lib/rollout-lib.sh`.
    pub fn node_env(&self, name: &ServerName) -> Env {
        let mut variables = env::node_name(name);
        if self.pool.adopted {
            variables.extend(env::env([("ADOPTED", "1".to_owned())]));
        }
        if self.pool.is_control_plane(name) {
            let address = self.pool.members[name].address;
            variables.extend(env::env([("NODE_IP", address.to_string())]));
            variables.extend(self.etcd_env());
        }
        variables
    }

    fn etcd_env(&self) -> Option<(String, String)> {
        let members = self.pool.with_role(Role::ControlPlane);
        env::etcd_members(
            &members
                .map(|(_, member)| member.address)
                .collect::<Vec<_>>(),
        )
    }

    /// Adds a check of every control plane, followed by a backup. Returns the dependencies for
    /// whatever follows.
    pub fn check_and_back_up(&self, builder: &mut StepBuilder, checks: &Env) -> Vec<StepId> {
        let mut checked = Vec::new();
        for (name, _) in self.pool.with_role(Role::ControlPlane) {
            let mut variables = self.node_env(name);
            variables.extend(checks.clone());
            checked.push(builder.add(Action::CheckControlPlane, name, &[], variables));
        }

        vec![backup::step(
            builder,
            self.pool,
            &self.coordinator,
            &checked,
        )]
    }

    /// Adds a step that waits until the nodes in `scope` are healthy at `version`. It never starts
    /// in a cancelled run.
    pub fn verify(
        &self,
        builder: &mut StepBuilder,
        needs: &[StepId],
        version: &str,
        scope: VerifyScope,
    ) -> StepId {
        let mut variables = env::env([("VERSION", version.to_owned())]);
        variables.extend(self.etcd_env());
        if scope == VerifyScope::AllNodes {
            variables.insert(env::ALL_NODES.to_owned(), "1".to_owned());
        }
        let step = builder.add(Action::VerifyRollout, &self.coordinator, needs, variables);
        builder.policy(step).scope = StepScope::Pool;
        step
    }

    /// Sets the policy and the parts of the preview that both operations share. `pods` is the impact
    /// of the drains, if there are any.
    pub fn describe<R>(
        &self,
        draft: &mut Draft<R>,
        context: &PlanContext<'_>,
        pods: Option<PodImpact>,
    ) {
        let pool = self.pool;
        draft.policy.must_be_enabled = draft.steps.iter().map(|step| step.target.clone()).collect();
        draft.policy.if_blocked = IfBlocked::Wait;
        draft.baseline(context, pool);
        skip::describe(draft, &self.skipped);
        draft.note_rollback("the run pauses at the first failure");

        let summary = &mut draft.summary;
        if draft.steps.iter().any(|step| step.action == Action::Backup) {
            backup::preview(summary, pool, &self.coordinator);
        }

        if !self.control_planes.is_empty() {
            let names = format::list(self.control_planes.concat(), LISTED_SERVERS);
            summary
                .notes
                .push(format!("control planes, 1 at a time: {names}"));
        }
        if let [canary, rest @ ..] = &self.workers[..] {
            summary.notes.push(format!(
                "first worker, on its own: {}",
                format::list(canary, 1)
            ));
            if let Some(batch) = rest.first() {
                let names = format::list(rest.concat(), LISTED_SERVERS);
                summary
                    .notes
                    .push(format!("other workers, {} at a time: {names}", batch.len()));
            }
        }

        if let Some(pods) = pods {
            summary.pods = pods;
            summary.unknown = pods::unknown(context, pool, &self.batches().concat());
            removal::note_if_blocked(summary, IfBlocked::Wait);
        }

        if draft.steps.iter().any(Step::evicts) {
            let protected = pool
                .settings
                .protected
                .then(|| format!("{} is protected", pool.name));
            removal::require_name_if_risky(draft, pool, protected);
        }
    }
}
