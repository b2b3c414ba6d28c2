//! Finds the workers that other pools can spare when the spares have run out. Only an operator moves them.

use std::collections::BTreeMap;

use pooldeck_model::{
    Capacity, NodeStatus, Pool, PoolName, Role, ServerName,
    pool::{labels::LabelSelector, target::Target},
};

use super::placement;
use crate::plan::{
    PlanContext,
    checks::stored_data,
    format,
    pods::{self, PodImpact, PodRequirement, WorkloadResult},
};

/// Bounds the time that an error takes in a large fleet.
const MAX_SIMULATIONS: usize = 16;

/// Workers that one pool can lose together, without harm to any pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    pub pool: PoolName,
    pub servers: Vec<ServerName>,
    /// Their total capacity.
    pub capacity: Capacity,
    /// The pool's capacity without them.
    pub remaining: Capacity,
    /// The pool's CPU and memory requests without them, in percent of allocatable.
    pub requested: Option<(u64, u64)>,
}

impl Offer {
    /// Formats the offer with its effect: `batch can spare s05 (16 cores and 64 GiB); it keeps ...`.
    pub fn describe(&self) -> String {
        let requested = self
            .requested
            .map(|(cpu, memory)| format!(", {cpu}% and {memory}% requested"));
        format!(
            "{} can spare {} ({}); it keeps {}{}",
            self.pool,
            format::list(&self.servers, 8),
            format::size(self.capacity),
            format::size(self.remaining),
            requested.unwrap_or_default()
        )
    }
}

/// Returns whether `server`, which is in no pool or another, could be a worker of `pool`. This checks less than a
/// plan does, because a member's probe says little about it as a spare.
pub fn can_join(context: &PlanContext<'_>, server: &ServerName, pool: &Pool) -> bool {
    if !history_allows(context, server, &pool.name) {
        return false;
    }

    let facts = context.facts(server);
    let is_selected = context
        .server(server)
        .is_ok_and(|listed| listed.enabled && pool.scheduling.selector.matches(listed, facts));
    if !is_selected {
        return false;
    }

    match (facts, placement::architecture(context, pool)) {
        (Some(facts), Some(arch)) => facts.arch == arch,
        _ => true,
    }
}

/// Returns whether neither a scoped token's root access nor leftover data keeps `server` from `pool`.
fn history_allows(context: &PlanContext<'_>, server: &ServerName, pool: &PoolName) -> bool {
    let tenancy = context.fleet.tenancies.get(server);
    tenancy.is_none_or(|tenancy| tenancy.allows(pool))
        && stored_data::selection_obstacle(context, server, pool).is_none()
}

/// A worker that suits the other pool. Its own pool may still need it.
struct SuitableWorker<'a> {
    server: &'a ServerName,
    pool: &'a Pool,
    utilization: Option<u64>,
}

/// Selects the emptiest workers of the visible pools until they provide `missing` for the pool `to`, which need
/// not exist. The offers may provide less.
pub fn offers(
    context: &PlanContext<'_>,
    to: &PoolName,
    missing: Capacity,
    only: &LabelSelector,
    is_visible: &dyn Fn(&PoolName) -> bool,
) -> Vec<Offer> {
    let mut candidates = suitable_workers(context, to, missing, only, is_visible);
    candidates.sort_by_key(|worker| {
        (
            // A worker whose utilization is unknown may be full.
            worker.utilization.unwrap_or(u64::MAX),
            worker.pool.settings.automation.priority,
            worker.server,
        )
    });

    let mut offers: BTreeMap<&PoolName, Offer> = BTreeMap::new();
    let mut simulations = 0;
    for SuitableWorker { server, pool, .. } in candidates {
        if simulations == MAX_SIMULATIONS {
            break;
        }
        let offered: Capacity = offers.values().map(|offer| offer.capacity).sum();
        if offered.covers(missing) {
            break;
        }

        // The pool must be able to lose this worker together with those that it already offers.
        let mut servers = offers
            .get(&pool.name)
            .map(|offer| offer.servers.clone())
            .unwrap_or_default();
        servers.push(server.clone());
        let capacity: Capacity = servers.iter().map(|name| pool.members[name].capacity).sum();
        let remaining = pool.capacity().saturating_sub(capacity);
        if remaining.cores == 0 || !keeps_minimum(context, pool, &servers) {
            continue;
        }

        simulations += 1;
        let impact = PodImpact::of(context, pool, &servers, &[], &[]);
        let is_harmless = impact.unschedulable().is_none()
            && impact.workloads().iter().all(|workload| {
                workload.uncertain == 0 && workload.result() != WorkloadResult::JobFails
            })
            && pods::scale_down_blocker(context, pool, server, PodRequirement::MustReschedule)
                .is_none();
        if !is_harmless {
            continue;
        }

        let requested = impact
            .rescheduling
            .map(|rescheduling| rescheduling.after.percent());
        servers.sort();
        offers.insert(
            &pool.name,
            Offer {
                pool: pool.name.clone(),
                servers,
                capacity,
                remaining,
                requested,
            },
        );
    }
    offers.into_values().collect()
}

/// Returns the schedulable workers of the other visible pools that match `only` and could join `to`.
/// They have GPUs exactly if GPUs are `missing`.
fn suitable_workers<'a>(
    context: &PlanContext<'a>,
    to: &PoolName,
    missing: Capacity,
    only: &LabelSelector,
    is_visible: &dyn Fn(&PoolName) -> bool,
) -> Vec<SuitableWorker<'a>> {
    let mut workers = Vec::new();
    for name in context.fleet.pools.keys() {
        if name == to || !is_visible(name) {
            continue;
        }
        let Ok(pool) = context.pool(name) else {
            continue;
        };
        let Ok(cluster) = context.cluster(pool) else {
            continue;
        };

        for (server, member) in pool.with_role(Role::Worker) {
            let is_allowed = match context.fleet.pools.get(to) {
                Some(destination) => can_join(context, server, destination),
                None => history_allows(context, server, to),
            };
            let is_working = cluster
                .nodes
                .get(server.as_str())
                .is_some_and(NodeStatus::is_schedulable);
            let is_selected = context.server(server).is_ok_and(|listed| {
                only.mismatch_reason(listed, context.facts(server))
                    .is_none()
            });

            if is_allowed
                && is_selected
                && is_working
                && (member.capacity.gpus > 0) == (missing.gpus > 0)
            {
                workers.push(SuitableWorker {
                    server,
                    pool,
                    utilization: pods::node_utilization(cluster, server.as_str()),
                });
            }
        }
    }
    workers
}

/// Returns whether automation would leave the pool as it is without the `leaving` workers.
fn keeps_minimum(context: &PlanContext<'_>, pool: &Pool, leaving: &[ServerName]) -> bool {
    let target = Target::of(pool, context.now);
    let remaining = pool
        .installed_capacity()
        .saturating_sub(pool.installed_capacity_of(leaving));
    target.limits.fits.is_empty() && remaining.covers(target.limits.min.max(target.autoscale_min))
}
