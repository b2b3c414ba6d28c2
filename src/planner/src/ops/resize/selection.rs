//! Selects the workers that a pool has after a resize.
//!
//! This module decides which servers are *fixed*, and so part of every solution, and which are
//! *movable*: spares that may join and members that may leave. `plan::sizing` does the search.

use std::collections::BTreeSet;

use pooldeck_model::{Capacity, Pool, Role, ServerName, pool::fit::Fit, shell};

use super::{
    Resize, decrease,
    resolution::{Resolution, removes_everything},
    totals::{self, ResizeTotals},
};
use crate::plan::{
    NearMatch, PlanContext, PlanError,
    error::Shortage,
    format,
    pods::{
        PodCapacity,
        risk::{JointRisk, RemovalCosts},
    },
    sizing::{
        candidates::Survey,
        placement,
        select::DrainSimulator,
        surplus,
        worker_option::{self, WorkerOption},
        workers::{self, WorkerQuery, WorkerSelection},
    },
};

/// Limits the selections that a shrink compares, times the size of the cluster in pods. Each can take a
/// simulated drain. A pool of eight workers with a few pods each compares all.
const ATTEMPT_BUDGET: usize = 25_000;
const PODS_PER_NODE: usize = 10;
const MIN_ATTEMPTS: usize = 3;

/// Returns whether the request lets the selection remove workers.
fn may_remove(pool: &Pool, request: &Resize) -> bool {
    ResizeTotals::of(pool, request).is_some_and(|totals| totals.shrinks)
        || (request.fit.is_some() && request.shrink)
}

/// Measures the pool's workers, unless the request leaves no choice among them.
pub(super) fn removal_costs(
    context: &PlanContext<'_>,
    pool: &Pool,
    request: &Resize,
) -> RemovalCosts {
    if may_remove(pool, request) {
        RemovalCosts::of(context, pool)
    } else {
        RemovalCosts::default()
    }
}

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
    pub costs: &'s RemovalCosts,
    /// The only workers that may leave, if the operator has already seen a selection.
    pub previewed: Option<&'s BTreeSet<ServerName>>,
}

/// The selected change and its predicted effect on pods.
pub(super) struct Selection<'a> {
    pub resolution: Resolution<'a>,
    /// Says in one line why a size has selected those servers.
    pub reason: Option<String>,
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
            context,
            pool,
            request,
            survey,
            ..
        } = *self;
        let totals = ResizeTotals::of(pool, request);
        let shrinks = may_remove(pool, request);
        let only_gpus = totals.as_ref().is_some_and(|totals| totals.only_gpus);

        // Of equal servers, the last member leaves and the first spare joins.
        let mut members = self.member_options();
        members.reverse();
        let spares = survey.candidates.iter();
        let spares = spares.map(|spare| placement::worker_option(context, Some(pool), spare));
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
        let simulator = DrainSimulator {
            simulate: &|moved| self.simulate_drain(&fixed, moved),
            attempts: self.attempts(),
        };
        let query = WorkerQuery {
            desired,
            decrease: shrinks.then(|| totals::amount_to_remove(pool, request)),
            simulator: (shrinks && context.simulates_drains).then_some(&simulator),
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

        let WorkerSelection {
            workers,
            reason,
            risk,
            near_match,
            ..
        } = match request.fit {
            Some(fit) => workers::choose_to_fit(self.pod_capacity, fit, &fixed, &movable)
                .map_err(|pods| self.shortage(&query, None, Some((fit, pods))))?,
            None => workers::choose(&query)
                .map_err(|near_match| self.shortage(&query, near_match, None))?,
        };

        Ok(Selection {
            mismatch: surplus::explain(&query, &workers).filter(|_| request.fit.is_none()),
            resolution: Resolution::new(pool, request, workers)?,
            reason: match self.previewed {
                Some(_) => Some("selected as in the preview".to_owned()),
                None => reason,
            },
            near_match,
            risk,
        })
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
            .member_options()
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
        let mut workers = self.member_options();
        workers.retain(|worker| {
            !self.request.add.contains(worker.name) && !self.must_stay(worker, false)
        });
        workers
    }

    /// Predicts the drain if the `moved` servers join or leave, as well as the named ones.
    fn simulate_drain(
        &self,
        fixed: &[WorkerOption<'a>],
        moved: &[WorkerOption<'a>],
    ) -> Option<JointRisk> {
        let selected = moved.iter().filter(|server| server.member);
        let mut leaving: Vec<_> = selected.map(|server| server.name.clone()).collect();
        leaving.extend(self.request.remove.iter().cloned());
        leaving.sort_unstable();

        let spares = fixed.iter().chain(moved).filter(|server| !server.member);
        let joining: Vec<_> = spares.map(|spare| (spare.name, spare.usable)).collect();
        JointRisk::of(self.context, self.pool, self.costs, &leaving, &joining)
    }

    /// Returns how many selections a shrink may compare.
    fn attempts(&self) -> usize {
        let names = self.pool.members.keys();
        let pods = names.map(|name| self.costs.of_node(name.as_str()).pods as usize);
        let size: usize = pods.map(|pods| pods + PODS_PER_NODE).sum();
        (ATTEMPT_BUDGET / size.max(1)).max(MIN_ATTEMPTS)
    }

    /// Returns the members that run workloads and are not removed by name.
    fn member_options(&self) -> Vec<WorkerOption<'a>> {
        self.pool
            .workload_nodes()
            .filter(|(name, _)| !self.request.remove.contains(*name))
            .map(|(name, _)| WorkerOption::member(self.context, self.pool, name, self.costs))
            .collect()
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
        if self
            .previewed
            .is_some_and(|leaving| !leaving.contains(name))
        {
            return true;
        }

        // A worker that is in maintenance is removed only by name.
        if context.fleet.maintenance(name, context.now).is_some() {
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
            available: worker_option::total(all),
            excluded: self.survey.excluded.clone(),
            new_pool: false,
            fits_on_control_planes: false,
            near_match: near_match.map(|near_match| near_match.text),
            fit,
        }))
    }
}
