//! Selects the workers that a pool has after a resize.
//!
//! This module decides which servers are *fixed*, and so part of every solution, and which are
//! *movable*: spares that may join and members that may leave. `plan::sizing` does the search.

use std::collections::{BTreeSet, VecDeque};

use pooldeck_model::{Capacity, Pool, Role, ServerName, pool::fit::Fit, shell};

use super::{
    Resize, decrease,
    resolution::{Resolution, removes_everything},
    totals::ResizeTotals,
};
use crate::plan::{
    NearMatch, PlanContext, PlanError,
    error::Shortage,
    format,
    pods::{
        PodCapacity,
        risk::{self, Certainty, JointRisk},
    },
    procedures::warm,
    scheduler::Cluster,
    sizing::{
        candidates::Survey,
        closest,
        combinations::is_within,
        placement::{self, worker_option},
        select::{self, CapacityWeights, WorkerOption},
        workers::{self, WorkerQuery},
    },
};

/// Limits the other selections that a shrink tries, times the pool's members. Each takes a simulated drain.
const RETRY_BUDGET: usize = 200;
const MIN_RETRIES: usize = 2;

/// Classifies the servers outside pools, and excludes those that this resize may not add.
pub(super) fn survey<'a>(context: &PlanContext<'a>, pool: &Pool, request: &Resize) -> Survey<'a> {
    let mut survey = context.survey();
    placement::retain_compatible_with(context, pool, &request.add, &mut survey);

    // A GPU server joins only if it is named, or if the request needs its GPUs.
    let staying = pool
        .workload_nodes()
        .filter(|(name, _)| !request.remove.contains(*name));
    let gpus = staying.map(|(_, capacity)| capacity).sum::<Capacity>().gpus;
    let needs_gpus = ResizeTotals::of(pool, request)
        .is_some_and(|totals| gpus < totals.desired.gpus)
        || request.fit.is_some_and(|fit| fit.gpus > 0);
    survey.exclude(|spare| {
        placement::worker_objection(
            &pool.scheduling,
            spare,
            needs_gpus || request.add.contains(spare.name()),
        )
    });

    // `--only` does not apply to named servers.
    survey.exclude(|spare| {
        if request.add.contains(spare.name()) {
            return None;
        }
        request
            .only
            .mismatch_reason(spare.server, Some(spare.facts))
    });
    survey
}

/// Checks that servers named with `--add` are spare and those named with `--remove` are workers of
/// the pool.
pub(super) fn check_names(
    context: &PlanContext<'_>,
    pool: &Pool,
    request: &Resize,
    survey: &Survey<'_>,
) -> Result<(), PlanError> {
    for name in &request.add {
        if request.remove.contains(name) {
            return Err(PlanError::invalid(
                format!("cannot both add and remove {name}"),
                "pass it to either `--add` or `--remove`",
            ));
        }
        if pool.members.contains_key(name) {
            continue;
        }
        context.require_compatible_spare(survey, name)?;
    }

    for name in &request.remove {
        let relation = match pool.members.get(name).map(|member| member.role) {
            Some(Role::Worker) => continue,
            Some(Role::ControlPlane) => "a control plane",
            None => "not a member",
        };

        let pool = &pool.name;
        let reason = format!("it is {relation} of pool \"{pool}\"");
        let hint = format!(
            "to remove a control plane, add `--control-planes N`; see {}",
            shell!("pooldeck pool show {}", pool)
        );
        return Err(PlanError::cannot("remove", name, reason, hint));
    }
    Ok(())
}

/// The inputs of the selection.
pub(super) struct Selector<'s, 'a> {
    pub context: &'s PlanContext<'a>,
    pub pool: &'a Pool,
    pub request: &'a Resize,
    pub survey: &'s Survey<'a>,
    pub pod_capacity: &'s PodCapacity<'a>,
}

/// The selected change and its predicted effect on pods.
pub(super) struct Selection<'a> {
    pub resolution: Resolution<'a>,
    pub near_match: Option<NearMatch>,
    /// `None` unless a size has selected workers to remove, and drains are simulated.
    pub risk: Option<JointRisk>,
    /// Says why the result is far from the requested size, if it is.
    pub mismatch: Option<String>,
}

impl<'a> Selector<'_, 'a> {
    /// Selects the workers after the resize. Named servers always take precedence.
    pub fn select(&self) -> Result<Selection<'a>, PlanError> {
        let Self {
            pool,
            request,
            survey,
            ..
        } = *self;
        let totals = ResizeTotals::of(pool, request);
        let shrinks = totals.as_ref().is_some_and(|totals| totals.shrinks)
            || (request.fit.is_some() && request.shrink);
        let only_gpus = totals.as_ref().is_some_and(|totals| totals.only_gpus);

        // The model of the scheduler is needed only to compare removals.
        let cluster = match self.context.observed.pools.get(&pool.name) {
            Some(status) if shrinks => Some(Cluster::new(status, &[])),
            _ => None,
        };

        let members = self.member_options(cluster.as_ref());
        let spares = survey.candidates.iter().map(worker_option);
        let (fixed, mut movable): (Vec<_>, Vec<_>) =
            members.into_iter().chain(spares).partition(|worker| {
                if request.add.contains(worker.name) {
                    return true;
                }
                worker.member && (!shrinks || self.must_stay(worker, only_gpus))
            });
        // Without a size to reach, only the named servers move.
        if totals.is_none() && request.fit.is_none() {
            movable.clear();
        }

        let desired = totals.map_or_else(Capacity::default, |totals| totals.desired);
        let query = WorkerQuery {
            desired,
            shrinks,
            fixed: &fixed,
            movable: &movable,
            accept_less: request.accept_less,
            // The tolerance of `--accept-less` applies only to the growth.
            base: if request.is_relative_growth() {
                pool.installed_capacity()
            } else {
                Capacity::default()
            },
        };

        if let Some(fit) = request.fit {
            let selection = workers::choose_to_fit(self.pod_capacity, fit, &fixed, &movable)
                .map_err(|pods| self.shortage(&query, None, Some((fit, pods))))?;
            return Ok(Selection {
                resolution: Resolution::new(pool, request, selection.workers)?,
                near_match: selection.near_match,
                risk: None,
                mismatch: None,
            });
        }

        let first = self.choose(&query)?;
        let mut selection = self.find_safer(&query, &first).unwrap_or(first);
        selection.mismatch = closest::explain_surplus(&query, &selection.resolution.workers);
        Ok(selection)
    }

    /// Like [`Self::select`], but also compares a shrink with the amount that it was to remove.
    pub fn select_checked(&self) -> Result<Selection<'a>, PlanError> {
        // The selection rejects this too, but without offering the smallest possible size.
        if removes_everything(self.pool, self.request) {
            decrease::check(self, Capacity::default())?;
        }

        let mut selection = self.select()?;
        let resolution = &selection.resolution;
        let removed = self
            .pool
            .installed_capacity()
            .saturating_sub(resolution.installed_after());

        self.require_schedulable_worker(resolution)?;

        // With named or exchanged servers, the amount is only a limit.
        if resolution.incoming.is_empty() && self.request.remove.is_empty() {
            selection.mismatch = decrease::check(self, removed)?;
        } else {
            decrease::require_any(self.request, removed)?;
        }
        Ok(selection)
    }

    /// Fails if a size has selected the last schedulable workers. They leave only by name.
    fn require_schedulable_worker(&self, resolution: &Resolution<'_>) -> Result<(), PlanError> {
        if resolution
            .workers
            .iter()
            .any(|worker| !worker.unschedulable)
        {
            return Ok(());
        }
        if self
            .member_options(None)
            .iter()
            .all(|worker| worker.unschedulable)
        {
            return Ok(());
        }

        let remaining = resolution.workers.iter().map(|worker| worker.name);
        Err(PlanError::precondition(
            format!(
                "that size would leave only workers that accept no pods: {}",
                format::list(remaining, 5)
            ),
            "repair them first, or name the workers to remove with `--remove`",
        ))
    }

    /// Returns the workers that this request may select for removal.
    pub fn removable_workers(&self) -> Vec<WorkerOption<'a>> {
        let mut workers = self.member_options(None);
        workers.retain(|worker| {
            !self.request.add.contains(worker.name) && !self.must_stay(worker, false)
        });
        workers
    }

    /// Selects the workers for a size, and assesses the removal of those that it leaves out.
    fn choose(&self, query: &WorkerQuery<'_, 'a>) -> Result<Selection<'a>, PlanError> {
        let Self {
            context,
            pool,
            request,
            survey,
            ..
        } = *self;
        let mut selection =
            closest::choose(query).map_err(|near_match| self.shortage(query, near_match, None))?;

        // Of comparable spares, take those that join sooner.
        warm::prefer(
            &mut selection,
            pool,
            &survey.candidates,
            &request.add,
            query.desired,
        );

        let resolution = Resolution::new(pool, request, selection.workers)?;
        let leaving = &resolution.outgoing;
        let has_choice = leaving.iter().any(|name| !request.remove.contains(name));
        let risk = if has_choice && context.simulates_drains {
            JointRisk::of(context, pool, leaving, &resolution.joining())
        } else {
            None
        };

        Ok(Selection {
            resolution,
            near_match: selection.near_match,
            risk,
            mismatch: None,
        })
    }

    /// Returns a safer selection than `first`, if its pods are not certain to fit and one is found.
    ///
    /// Workers that are safe to remove one by one may not be together, such as the only two with a
    /// label. So this selects again, each time keeping one more of the workers that would leave.
    fn find_safer(
        &self,
        query: &WorkerQuery<'_, 'a>,
        first: &Selection<'a>,
    ) -> Option<Selection<'a>> {
        let first_risk = first.risk.as_ref()?;
        if first_risk.certainty == Certainty::Certain {
            return None;
        }

        let mut seen = BTreeSet::new();
        let mut keep_one_more = |kept: &BTreeSet<ServerName>, risk: &JointRisk| -> VecDeque<_> {
            risk.worst_first
                .iter()
                .filter(|name| !self.request.remove.contains(*name))
                .map(|name| kept.iter().chain([name]).cloned().collect::<BTreeSet<_>>())
                .filter(|more| seen.insert(more.clone()))
                .collect()
        };

        let mut best = None;
        let mut best_rank = first_risk.rank();
        let mut untried = keep_one_more(&BTreeSet::new(), first_risk);
        for _ in 0..(RETRY_BUDGET / self.pool.members.len()).max(MIN_RETRIES) {
            let Some(kept) = untried.pop_front() else {
                break;
            };
            let (mut fixed, movable): (Vec<_>, Vec<_>) = query
                .movable
                .iter()
                .copied()
                .partition(|worker| kept.contains(worker.name));
            fixed.extend(query.fixed);

            let Ok(other) = self.choose(&WorkerQuery {
                fixed: &fixed,
                movable: &movable,
                ..*query
            }) else {
                continue;
            };
            let Some(risk) = &other.risk else {
                continue;
            };

            let mut next = keep_one_more(&kept, risk);
            if risk.rank() >= best_rank || !can_replace(query, &first.resolution, &other.resolution)
            {
                untried.append(&mut next);
                continue;
            }
            if risk.certainty == Certainty::Certain {
                return Some(other);
            }

            // Build on an improvement before trying anything else.
            next.append(&mut untried);
            untried = next;
            best_rank = risk.rank();
            best = Some(other);
        }
        best
    }

    /// Returns the members that run workloads and are not removed by name. With a `cluster`, each
    /// is rated by the pods that its removal would disrupt.
    fn member_options(&self, cluster: Option<&Cluster<'_>>) -> Vec<WorkerOption<'a>> {
        let status = self.context.observed.pools.get(&self.pool.name);
        let risks = cluster.map(risk::removal_risks).unwrap_or_default();

        let mut options = Vec::new();
        for (name, usable) in self.pool.workload_nodes() {
            if self.request.remove.contains(name) {
                continue;
            }

            let node = status.and_then(|status| status.nodes.get(name.as_str()));
            options.push(WorkerOption {
                name,
                capacity: self.pool.members[name].installed_capacity(),
                usable,
                zone: self.context.zone(name),
                member: true,
                is_restricted: false,
                unschedulable: node.is_some_and(|node| !node.is_schedulable()),
                disrupted_pods: risks.get(name.as_str()).copied().unwrap_or(0),
            });
        }
        options
    }

    /// Returns whether a shrink must not select this member. `only_gpus` is set if the request
    /// lowers nothing but the GPUs.
    fn must_stay(&self, member: &WorkerOption<'_>, only_gpus: bool) -> bool {
        let Self {
            context,
            pool,
            request,
            ..
        } = *self;
        let name = member.name;

        // A worker that is borrowed or in maintenance is removed only by name.
        if context.fleet.maintenance(name, context.now).is_some() || pool.loans.contains_key(name) {
            return true;
        }

        // A drain does not move storage replicas, and only the operator knows whether they have copies.
        if context.holds_replicas(name) {
            return true;
        }

        let is_outside_selector = context.fleet.servers.get(name).is_some_and(|server| {
            request
                .only
                .mismatch_reason(server, context.observed.facts(name))
                .is_some()
        });
        if is_outside_selector || pool.is_control_plane(name) {
            return true;
        }

        // A request about GPUs leaves the other workers alone, and pods without GPUs are no measure
        // of how many GPU workers the pool needs.
        if member.capacity.gpus == 0 {
            only_gpus || request.fit.is_some_and(|fit| fit.gpus > 0)
        } else {
            request.fit.is_some_and(|fit| fit.gpus == 0)
        }
    }

    /// Returns the error for a query that all servers together cannot satisfy. `fit` has the
    /// requested pods, and the most that would fit.
    fn shortage(
        &self,
        query: &WorkerQuery<'_, '_>,
        near_match: Option<NearMatch>,
        fit: Option<(Fit, u32)>,
    ) -> PlanError {
        let all = query.fixed.iter().chain(query.movable);
        PlanError::Shortage(Box::new(Shortage {
            desired: query.desired,
            base: query.base,
            servers: all.clone().filter(|worker| !worker.member).count(),
            available: select::total(all),
            excluded: self.survey.excluded.clone(),
            new_pool: false,
            fits_on_control_planes: false,
            near_match: near_match.map(|near_match| near_match.text),
            fit,
        }))
    }
}

/// Returns whether `other` answers `query` well enough to be taken instead of `first`.
fn can_replace(
    query: &WorkerQuery<'_, '_>,
    first: &Resolution<'_>,
    other: &Resolution<'_>,
) -> bool {
    if other.incoming.len() > first.incoming.len() {
        return false;
    }

    // A shrink keeps no worker that it does not need, and removes unschedulable ones first.
    let surplus = other.installed_after().saturating_sub(query.desired);
    for worker in query.movable {
        let stays = worker.member && !other.outgoing.contains(worker.name);
        let should_leave = surplus.covers(worker.capacity)
            || (worker.unschedulable && first.outgoing.contains(worker.name));
        if stays && should_leave {
            return false;
        }
    }

    // A much smaller shrink is for the operator to choose. The preview offers it.
    let removed = |change: &Resolution<'_>| {
        let before = change.pool.installed_capacity();
        before
            .saturating_sub(change.installed_after())
            .only_resources_of(query.desired)
    };
    if !is_within(
        closest::FAR_PERCENT,
        removed(other).min(removed(first)),
        removed(first),
    ) {
        return false;
    }

    // Draining more servers is worthwhile only if that comes about as close to the size.
    let weights = CapacityWeights::of(query.desired);
    let tolerated = workers::near_match_floor(other.installed_after());
    other.outgoing.len() <= first.outgoing.len()
        || weights.score(tolerated) <= weights.score(first.installed_after())
}
