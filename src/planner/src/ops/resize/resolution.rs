//! Derives the membership change, the pool's record and the steps from the selected workers.

use pooldeck_model::{
    Capacity, Hint, Pool, Role, ServerName, SizeChange, hint, pool::target::ResizeCause, shell,
    suggest,
};

use super::{
    Resize, stored_size,
    totals::{ResizeTotals, amount_to_remove},
};
use crate::plan::{
    PlanError, Step, builder,
    config::{cidr, repos::ResolvedRepos},
    context::{self, PlanContext},
    format,
    pods::PodImpact,
    sizing::{
        candidates::Survey,
        worker_option::{self, WorkerOption},
    },
};

/// The membership change that a resize resolves to.
pub(super) struct Resolution<'a> {
    /// The pool before the change.
    pub pool: &'a Pool,
    pub request: &'a Resize,
    /// The request's cause, unless `stored_size::cause` finds that it acts for a schedule.
    pub cause: ResizeCause,
    /// `None` if the request gives no size.
    pub totals: Option<ResizeTotals>,
    /// All workers after the change.
    pub workers: Vec<WorkerOption<'a>>,
    pub incoming: Vec<ServerName>,
    pub outgoing: Vec<ServerName>,
}

impl<'a> Resolution<'a> {
    /// Derives the joining and leaving servers from `workers`, which the pool will have.
    ///
    /// # Errors
    /// If the request takes away more than the pool can lose, or an absolute size removes workers
    /// without `--shrink`.
    pub fn new(
        pool: &'a Pool,
        request: &'a Resize,
        workers: Vec<WorkerOption<'a>>,
    ) -> Result<Self, PlanError> {
        if workers.is_empty() || removes_everything(pool, request) {
            return Err(PlanError::invalid(
                "a pool needs at least one worker",
                last_worker_hint(pool),
            ));
        }

        let gpus = pool.capacity().gpus;
        if matches!(request.gpus, Some(SizeChange::Less(count)) if count > gpus) {
            return Err(PlanError::invalid(
                format!(
                    "pool \"{}\" has only {}",
                    pool.name,
                    format::count(gpus as usize, "GPU")
                ),
                "to remove all of them, use `--gpus 0 --shrink`",
            ));
        }

        let outgoing: Vec<ServerName> = pool
            .with_role(Role::Worker)
            .map(|(name, _)| name)
            .filter(|name| !workers.iter().any(|worker| worker.name == *name))
            .cloned()
            .collect();
        let incoming = workers
            .iter()
            .filter(|worker| !worker.member)
            .map(|worker| worker.name.clone())
            .collect();

        // `--cores 8` may be a typo for `--cores +8`, so it needs `--shrink` to remove anything.
        let totals = ResizeTotals::of(pool, request);
        let removes_unnamed = outgoing.iter().any(|name| !request.remove.contains(name));
        if let Some(totals) = &totals
            && removes_unnamed
            && !request.shrink
            && !totals.implicit_shrinks.is_empty()
        {
            return Err(PlanError::precondition(
                format!(
                    "this would remove workers ({})",
                    totals.implicit_shrinks.join("; ")
                ),
                "pass `--shrink` to allow it, or use `+N` or `-N` for a relative change",
            ));
        }

        Ok(Self {
            pool,
            request,
            cause: request.cause,
            totals,
            workers,
            incoming,
            outgoing,
        })
    }

    /// Returns the pool record during the run, with both joining and leaving members.
    pub fn pool_during_run(
        &self,
        context: &PlanContext<'_>,
        survey: &Survey<'_>,
    ) -> Result<Pool, PlanError> {
        let mut next = self.pool.clone();
        if !self.keeps_membership() {
            // `current_version` fails during an unfinished upgrade. A removal must stay possible
            // then, because a failed node blocks the rest of the upgrade.
            next.version = if self.incoming.is_empty() {
                context::join_version(context, self.pool, Role::Worker)
            } else {
                context::current_version(context, self.pool, &self.outgoing)?
            };
        }

        for name in &self.incoming {
            if let Some(spare) = survey.candidates.iter().find(|spare| spare.name() == name) {
                next.members
                    .insert(name.clone(), spare.to_member(Role::Worker));
            }
        }
        cidr::check_capacity(&next)?;

        stored_size::record(context.fleet, self, &mut next);
        Ok(next)
    }

    /// Returns the capacity that this resize aims for, given the desired capacity in the new
    /// record.
    pub fn target_capacity(&self, stored: Capacity) -> Capacity {
        let after = self.installed_after();
        match &self.totals {
            Some(totals) if totals.others_follow => totals.to_store(self.pool, self.request, after),
            Some(totals) => totals.desired,
            // Automation leaves the desired size in the record, but does not aim for it.
            None => stored.min(after),
        }
    }

    /// Returns the pool's capacity after the change, with usable memory.
    pub fn capacity_after(&self) -> Capacity {
        worker_option::usable_total(&self.workers)
    }

    /// Returns the pool's capacity after the change, with installed memory.
    pub fn installed_after(&self) -> Capacity {
        worker_option::total(&self.workers)
    }

    /// Returns the leaving worker if it is the only change, and the request gives no size.
    pub fn single_removal(&self) -> Option<&ServerName> {
        match &self.outgoing[..] {
            [server] if self.incoming.is_empty() && self.totals.is_none() => Some(server),
            _ => None,
        }
    }

    /// Returns the outgoing workers that cannot be drained.
    pub fn lost(&self, context: &PlanContext<'_>) -> Vec<ServerName> {
        self.outgoing
            .iter()
            .filter(|name| context.observed.is_lost(&self.pool.name, name))
            .cloned()
            .collect()
    }

    pub fn joining(&self) -> Vec<(&ServerName, Capacity)> {
        self.workers
            .iter()
            .filter(|worker| !worker.member)
            .map(|worker| (worker.name, worker.usable))
            .collect()
    }

    /// Builds the steps. `next` is the pool's record during the run.
    pub fn steps(
        &self,
        context: &PlanContext<'_>,
        next: &Pool,
        repos: &ResolvedRepos,
        lost: &[ServerName],
        pods: &PodImpact,
    ) -> Vec<Step> {
        if self.keeps_membership() {
            return Vec::new();
        }

        builder::change(&builder::MembershipChange {
            pool: next,
            context,
            repos,
            incoming: &self.incoming,
            outgoing: &self.outgoing,
            lost,
            unavailable: &context.unavailable(self.pool, &self.outgoing),
            accepted_losses: &pods.accepted_losses(),
            awaits_cni: context.observed.awaits_cni(self.pool),
            cni: None,
        })
    }

    pub fn keeps_membership(&self) -> bool {
        self.incoming.is_empty() && self.outgoing.is_empty()
    }
}

/// Returns whether a relative decrease is at least the pool's whole capacity.
pub(super) fn removes_everything(pool: &Pool, request: &Resize) -> bool {
    let current = pool.installed_capacity();
    let decrease = amount_to_remove(pool, request);
    (decrease.cores > 0 && decrease.cores >= current.cores)
        || (decrease.memory.0 > 0 && decrease.memory >= current.memory)
}

/// Says what the operator can do instead of removing the last worker.
pub(super) fn last_worker_hint(pool: &Pool) -> Hint {
    let name = &pool.name;
    let workers: Vec<_> = pool.with_role(Role::Worker).collect();
    let alternative = match workers[..] {
        [(only, _)] => {
            hint!(
                "replace it with {}",
                suggest!("pool resize", "{name} --add SERVER --remove {only}")
            )
        }
        _ => "remove fewer workers".into(),
    };

    hint!(
        "{}, or delete the pool with {}",
        alternative,
        shell!("pooldeck pool destroy {}", name)
    )
}
