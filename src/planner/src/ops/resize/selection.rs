//! Selects the workers that a pool has after a resize.
//!
//! This module decides which servers are *fixed*, and so part of every solution, and which are
//! *movable*: spares that may join and members that may leave. `plan::sizing` does the search.

use pooldeck_model::{Capacity, Pool, Role, pool::fit::Fit};

use super::{Resize, resolution::Resolution, totals::ResizeTotals};
use crate::plan::{
    NearMatch, PlanContext, PlanError,
    error::Shortage,
    pods::{PodCapacity, PodImpact, risk},
    procedures::warm,
    scheduler::Cluster,
    sizing::{
        candidates::Survey,
        placement::{self, worker_option},
        select::{self, WorkerOption},
        workers::{self, WorkerQuery, WorkerSelection},
    },
};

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
            "to remove a control plane, add `--control-planes N`; see `pooldeck pool show {pool}`"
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
    pub pods: PodImpact,
}

/// How thoroughly to search for workers to remove.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    /// Considers the risk of removing each worker on its own.
    Quick,
    /// Also tries other selections if pods would have no node left. Each takes a simulated drain.
    AvoidStranding,
}

impl<'a> Selector<'_, 'a> {
    /// Selects the workers and predicts the effect on pods. Tries other selections only if pods would not fit.
    pub fn select(&self) -> Result<Selection<'a>, PlanError> {
        let request = self.request;
        let first = self.select_with(Search::Quick)?;

        let has_choice = first
            .resolution
            .outgoing
            .iter()
            .any(|name| !request.remove.contains(name));
        let may_not_fit = first
            .pods
            .rescheduling
            .as_ref()
            .is_none_or(|result| result.pending > 0);
        if self.context.simulates_drains && request.fit.is_none() && has_choice && may_not_fit {
            return self.select_with(Search::AvoidStranding);
        }
        Ok(first)
    }

    fn select_with(&self, search: Search) -> Result<Selection<'a>, PlanError> {
        let Self { context, pool, .. } = *self;
        let selection = self.select_workers(search)?;
        let resolution = Resolution::new(pool, self.request, selection.workers)?;

        let pods = PodImpact::of(
            context,
            pool,
            &resolution.outgoing,
            &resolution.lost(context),
            &resolution.joining(),
        );
        Ok(Selection {
            resolution,
            near_match: selection.near_match,
            pods,
        })
    }

    /// Selects the workers after the resize. Named servers always take precedence.
    fn select_workers(&self, search: Search) -> Result<WorkerSelection<'a>, PlanError> {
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
                pool.capacity()
            } else {
                Capacity::default()
            },
        };

        if let Some(fit) = request.fit {
            return workers::choose_to_fit(self.pod_capacity, fit, &fixed, &movable)
                .map_err(|pods| self.shortage(&query, None, Some((fit, pods))));
        }

        let mut selection = workers::choose(&query)
            .map_err(|near_match| self.shortage(&query, near_match, None))?;
        if search == Search::AvoidStranding
            && let Some(cluster) = &cluster
        {
            selection = workers::avoid_stranding(cluster, pool, &query, selection);
        }

        // Of comparable spares, take those that join sooner.
        warm::prefer(
            &mut selection,
            pool,
            &survey.candidates,
            &request.add,
            desired,
        );
        Ok(selection)
    }

    /// Returns the members that run workloads and are not removed by name. With a `cluster`, each
    /// is rated by the pods that its removal would disrupt.
    fn member_options(&self, cluster: Option<&Cluster<'_>>) -> Vec<WorkerOption<'a>> {
        let status = self.context.observed.pools.get(&self.pool.name);
        let risks = cluster.map(risk::removal_risks).unwrap_or_default();

        let mut options = Vec::new();
        for (name, capacity) in self.pool.workload_nodes() {
            if self.request.remove.contains(name) {
                continue;
            }

            let node = status.and_then(|status| status.nodes.get(name.as_str()));
            options.push(WorkerOption {
                name,
                capacity,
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
