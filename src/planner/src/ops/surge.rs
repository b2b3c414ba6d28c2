//! Borrows spares for the duration of a rolling change, so that the pool's capacity never drops.
//!
//! The spares join in a run before the change and leave in a run after it. Cancelling the change
//! therefore leaves them in the pool, instead of wiping nodes that have received its evicted pods.

use pooldeck_model::{Bytes, Capacity, Pool, Role, ServerName};

use super::{Draft, Request, Resize, replace::REPLACEMENT_MEMORY_PERCENT};
use crate::plan::{
    self, Confirmation, IfBlocked, PlanContext, PlanError, Step,
    builder::{self, MembershipChange},
    config::{
        cidr,
        repos::{ResolvedRepos, parse_version},
    },
    format,
    pods::PodImpact,
    sizing::{
        placement,
        workers::{self, WorkerQuery},
    },
};

/// The spares that a pool borrows.
pub(crate) struct Surge {
    /// The pool with the spares as workers, at the version with which they join.
    pub pool: Pool,
    spares: Vec<ServerName>,
}

impl Surge {
    /// Selects spares with the cores and memory of the largest of the worker `batches`.
    ///
    /// # Errors
    /// If the spares are too small, or the pod CIDR has no room for them.
    pub fn select(
        context: &PlanContext<'_>,
        pool: &Pool,
        batches: &[Vec<ServerName>],
        version: String,
    ) -> Result<Self, PlanError> {
        let sizes = batches
            .iter()
            .map(|batch| pool.installed_capacity_of(batch));
        let largest = sizes.fold(Capacity::default(), Capacity::max);

        let mut survey = context.survey();
        placement::retain_compatible(context, pool, &mut survey);
        survey.exclude(|spare| placement::selector_mismatch(&pool.scheduling, Role::Worker, spare));
        let movable: Vec<_> = survey
            .candidates
            .iter()
            .map(|spare| placement::worker_option(context, Some(pool), spare))
            .collect();

        let memory = Bytes(largest.memory.0 / 100 * REPLACEMENT_MEMORY_PERCENT);
        let desired = Capacity { memory, ..largest };
        let selection =
            workers::choose(&WorkerQuery::of_spares(desired, &movable)).map_err(|_| {
                PlanError::precondition(
                    format!(
                        "the spares cannot provide the {} of the largest batch",
                        format::size(largest)
                    ),
                    "enable another server, lower `--max-unavailable`, or omit `--surge`",
                )
            })?;

        let spares: Vec<_> = selection.names().collect();
        let mut pool = Pool {
            version,
            ..pool.clone()
        };
        let selected = survey
            .candidates
            .iter()
            .filter(|spare| spares.contains(spare.name()));
        pool.members
            .extend(selected.map(|spare| (spare.name().clone(), spare.to_member(Role::Worker))));
        cidr::check_capacity(&pool)?;
        Ok(Self { pool, spares })
    }

    /// Returns the spares with their capacities.
    pub fn nodes(&self) -> Vec<(&ServerName, Capacity)> {
        self.spares
            .iter()
            .map(|name| (name, self.pool.members[name].capacity))
            .collect()
    }

    /// Returns the pool's capacity without the spares.
    fn own_capacity(&self) -> Capacity {
        let borrowed = self.nodes().into_iter().map(|(_, size)| size).sum();
        self.pool.capacity().saturating_sub(borrowed)
    }

    /// Returns the draft of the run that adds or removes the spares.
    fn draft(
        &self,
        context: &PlanContext<'_>,
        request: Request,
        pool: Pool,
        steps: Vec<Step>,
    ) -> Draft {
        let mut draft = Draft::for_pool(request, pool, steps);
        draft.baseline(context, &self.pool);
        // If the pool is already below its desired size, the preview must not report that as new.
        let spares = self.pool.installed_capacity_of(&self.spares);
        let installed = self.pool.installed_capacity().saturating_sub(spares);
        draft.summary.desired = draft.summary.desired.min(installed);
        draft
    }

    /// Returns the plan that adds the spares, followed by `change` and by their removal. `change`
    /// must be a plan for [`Self::pool`], and `request` is what the operator confirms.
    pub fn around(
        &self,
        context: &PlanContext<'_>,
        request: Request,
        mut change: Draft,
        version_after: &str,
    ) -> Result<Draft, PlanError> {
        let pool = &self.pool;
        let spares = format::list(&self.spares, 3);
        let repos = ResolvedRepos::of(&pool.repos, &parse_version(&pool.version)?)?;
        let unavailable = context.unavailable(pool, &self.spares);
        let membership = MembershipChange {
            pool,
            context,
            repos: &repos,
            incoming: &[],
            outgoing: &[],
            lost: &[],
            unavailable: &unavailable,
            accepted_losses: "",
            awaits_cni: false,
            cni: None,
        };
        let own_capacity = self.own_capacity();

        // The last run removes the spares. By then, they hold the pods that the change evicts.
        let pods = PodImpact {
            rescheduling: None,
            ..change.summary.pods.clone()
        };
        // The loss of local volumes is not accepted: the preview says that they return with their
        // server, which those on a spare would not.
        let mut without_volumes = pods.clone();
        without_volumes
            .affected
            .retain(|affected| !affected.pod.local_volume);
        let steps = builder::change(&MembershipChange {
            outgoing: &self.spares,
            accepted_losses: &without_volumes.accepted_losses(),
            ..membership
        });

        let resize = Resize {
            remove: self.spares.iter().cloned().collect(),
            ..Resize::unchanged(pool.name.clone())
        };
        let upgraded = Pool {
            version: version_after.to_owned(),
            ..pool.clone()
        };
        let mut removal = self.draft(context, resize.into(), upgraded, steps);
        removal.outgoing(&self.spares, |_, _| "borrowed".to_owned());
        removal.policy.if_blocked = IfBlocked::Wait;
        removal.summary.title = format!("surge (3 of 3): return {spares} to the spares");
        removal.summary.after = own_capacity;
        removal.summary.pods = pods;
        removal.note_rollback("a removal can be cancelled until its drain ends");
        let reason = format!("{spares} will be drained and wiped");
        removal.require_name(&pool.name, reason);

        // The first run adds the spares.
        let steps = builder::change(&MembershipChange {
            incoming: &self.spares,
            ..membership
        });
        let mut addition = self.draft(context, request, pool.clone(), steps);
        addition.incoming(&self.spares, |_, _| "covers the largest batch".to_owned());
        addition.summary.title = format!("surge (1 of 3): borrow {spares} for {}", pool.name);
        addition.summary.before = own_capacity;
        addition.note_repos(context, &repos);
        addition.allow_node_networks(context);

        change.summary.title = format!("surge (2 of 3): {}", change.summary.title);
        change.note_rollback(format!(
            "if it is cancelled, {spares} will stay in the pool"
        ));

        // The spares are workers, so the current fleet is enough to check etcd and the gates.
        let removal = plan::complete(removal, context)?;
        let removal_confirm = removal.summary.confirm.clone();
        change.next = Some(Box::new(removal));
        let change = plan::complete(change, context)?;

        // The first confirmation covers all three runs, including the risks that the checks added.
        addition.summary.confirm = change.summary.confirm.clone();
        if let Confirmation::TypeName { reason, .. } = removal_confirm {
            addition.require_name(&pool.name, reason);
        }
        addition.next = Some(Box::new(change));
        Ok(addition)
    }
}
