//! Selects a pool's workers, and looks for a slightly smaller alternative.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{Bytes, Capacity, Pool, ServerName, pool::fit::Fit};

use super::{
    rank::{self, Direction, Goal, Rank},
    reason,
    select::{self, DrainSimulator},
    worker_option::{self, WorkerOption},
};
use crate::plan::{
    NearMatch, PlanContext, format,
    pods::{
        PodCapacity,
        risk::{JointRisk, RemovalCosts},
    },
};

/// Allowed shortfall of a near match.
const SHORT_PERCENT: u64 = 5;

/// A current or possible worker, with the capacity that it offers to workloads.
pub type Worker<'a> = (&'a ServerName, Capacity);

/// The input of worker selection.
#[derive(Clone, Copy)]
pub(crate) struct WorkerQuery<'s, 'a> {
    /// The least total, with installed memory.
    pub desired: Capacity,
    /// Set if members may be removed. The resources that the request does not lower are zero.
    pub decrease: Option<Capacity>,
    /// Workers that are part of every solution.
    pub fixed: &'s [WorkerOption<'a>],
    /// Servers that may join or leave. Of two equal ones, the first does.
    pub movable: &'s [WorkerOption<'a>],
    /// Prefer a near match if it moves fewer servers or is closer.
    pub accept_less: bool,
    /// The part of `desired` that a near match must provide in full. The tolerance applies to the rest.
    pub base: Capacity,
    /// Without it, a removal is ranked by the harm that each worker does alone.
    pub simulator: Option<&'s DrainSimulator<'s, 'a>>,
}

impl<'s, 'a> WorkerQuery<'s, 'a> {
    /// Returns the query for `spares` that provide `desired`.
    pub fn of_spares(desired: Capacity, spares: &'s [WorkerOption<'a>]) -> Self {
        Self {
            desired,
            decrease: None,
            fixed: &[],
            movable: spares,
            accept_less: false,
            base: Capacity::default(),
            simulator: None,
        }
    }

    /// Returns the goal of a search that accepts any total from `floor` on.
    pub(super) fn goal(&self, floor: Capacity) -> Goal {
        let members = self.movable.iter().filter(|server| server.member);
        let before = worker_option::total(self.fixed.iter().chain(members));

        let (direction, amount) = match self.decrease {
            None => (Direction::Add, self.desired.saturating_sub(before)),
            Some(named) if before.covers(self.desired) => {
                let surplus = before.saturating_sub(self.desired);
                (Direction::Remove, surplus.only_resources_of(named))
            }
            Some(_) => (Direction::Exchange, Capacity::default()),
        };
        Goal {
            direction,
            before,
            floor,
            amount,
        }
    }
}

/// The workers after the change.
#[derive(Default)]
pub(crate) struct WorkerSelection<'a> {
    /// Sorted by name.
    pub workers: Vec<WorkerOption<'a>>,
    /// How many of the movable servers join or leave.
    pub moved: usize,
    pub rank: Rank,
    /// Says in one line why those servers move. `None` if none do.
    pub reason: Option<String>,
    /// Set if workers leave, and their drain was simulated.
    pub risk: Option<JointRisk>,
    pub near_match: Option<NearMatch>,
}

impl WorkerSelection<'_> {
    pub fn names(&self) -> impl Iterator<Item = ServerName> {
        self.workers.iter().map(|worker| worker.name.clone())
    }
}

/// Selects the workers. If the desired capacity is unreachable, the error holds the near match, if
/// any.
pub(crate) fn choose<'a>(
    query: &WorkerQuery<'_, 'a>,
) -> Result<WorkerSelection<'a>, Option<NearMatch>> {
    // GPU servers join only if GPUs are missing.
    let lacks_gpus = query.goal(query.desired).before.gpus < query.desired.gpus;
    let mut movable = query.movable.to_vec();
    movable.retain(|server| server.member || server.capacity.gpus == 0 || lacks_gpus);
    let query = WorkerQuery {
        movable: &movable,
        ..*query
    };

    let exact = attempt(&query, query.desired);
    let near_floor =
        query.base.min(query.desired) + near_match_floor(query.desired.saturating_sub(query.base));
    let simulator = query.simulator.filter(|_| query.accept_less);
    let short = attempt(&WorkerQuery { simulator, ..query }, near_floor)
        .filter(|short| !worker_option::total(&short.workers).covers(query.desired));

    // A near match is reported if it moves fewer servers, is closer, or is the only solution. It is
    // selected only with `accept_less`.
    let cost = |selection: &WorkerSelection<'_>| {
        let total = worker_option::total(&selection.workers).only_resources_of(query.desired);
        (selection.moved, rank::distance(total, query.desired))
    };
    let short = short.filter(|short| {
        let exact = exact.as_ref();
        exact.is_none_or(|exact| cost(short) < cost(exact))
    });
    let near_match = short.as_ref().map(|short| near_match(query.desired, short));

    match short.filter(|_| query.accept_less).or(exact) {
        Some(selection) => Ok(WorkerSelection {
            near_match,
            ..selection
        }),
        None => Err(near_match),
    }
}

/// Selects workers that provide at least `floor`, or returns `None` if that is unreachable.
fn attempt<'a>(query: &WorkerQuery<'_, 'a>, floor: Capacity) -> Option<WorkerSelection<'a>> {
    let goal = query.goal(floor);
    let mut choices =
        select::select(&goal, query.fixed, query.movable, query.simulator).into_iter();
    let best = choices.next()?;

    let moved: BTreeSet<_> = best.moved.iter().map(|server| server.name).collect();
    let movable = query.movable.iter();
    let selected = movable.filter(|server| server.member != moved.contains(server.name));
    let mut workers: Vec<_> = query.fixed.iter().chain(selected).copied().collect();
    workers.sort_unstable_by_key(|worker| worker.name);

    Some(WorkerSelection {
        workers,
        moved: moved.len(),
        rank: best.rank,
        reason: reason::explain(&goal, &best, choices.as_slice()),
        risk: best.risk,
        near_match: None,
    })
}

/// Returns the goal of moving one server towards `amount`.
const fn one_step(direction: Direction, amount: Capacity) -> Goal {
    Goal {
        direction,
        before: amount,
        floor: amount,
        amount,
    }
}

/// Sorts some `workers` of `pool` by the rank of removing that one alone. `amount` is what the pool
/// should lose in total, or zero if any size will do.
pub fn removal_order<'a>(
    context: &PlanContext<'a>,
    pool: &'a Pool,
    costs: &RemovalCosts,
    amount: Capacity,
    workers: &[&'a ServerName],
) -> Vec<&'a ServerName> {
    let candidates: BTreeSet<_> = workers.iter().collect();
    let option = |name| WorkerOption::member(context, pool, name, costs);
    let others = pool.workload_nodes().map(|(name, _)| name);
    let fixed: Vec<_> = others
        .filter(|name| !candidates.contains(name))
        .map(option)
        .collect();
    let movable: Vec<_> = workers.iter().copied().map(option).collect();

    let ordered = select::order(&one_step(Direction::Remove, amount), &fixed, &movable);
    ordered.iter().map(|worker| worker.name).collect()
}

/// Sorts `spares` by the rank of adding that one alone, for as many cores as the `workers` have on average.
pub fn addition_order<'a>(
    context: &PlanContext<'a>,
    pool: Option<&Pool>,
    workers: &[Worker<'a>],
    spares: &[Worker<'a>],
) -> Vec<&'a ServerName> {
    let options = |servers: &[Worker<'a>]| -> Vec<_> {
        let option =
            |&(name, usable): &Worker<'a>| WorkerOption::spare(context, pool, name, usable);
        servers.iter().map(option).collect()
    };
    let fixed = options(workers);
    let count = u32::try_from(workers.len()).unwrap_or(u32::MAX).max(1);
    let amount = Capacity::new(worker_option::total(&fixed).cores / count, Bytes(0));

    let ordered = select::order(&one_step(Direction::Add, amount), &fixed, &options(spares));
    ordered.iter().map(|spare| spare.name).collect()
}

/// The most that a pool may grow by.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    pub servers: usize,
    /// The limit on the total capacity of those servers.
    pub room: Capacity,
}

impl Budget {
    pub const fn one_server(room: Capacity) -> Self {
        Self { servers: 1, room }
    }
}

/// Selects some of `spares` within `budget`, for a requirement that is not a sum of capacities.
///
/// Repeatedly takes the smallest spare that is enough, or else the largest. Of two with the same `size`, it takes
/// the first. The result may not be enough.
pub fn select_until<'a, Size: Ord>(
    spares: &[Worker<'a>],
    budget: Budget,
    size: impl Fn(Worker<'a>) -> Size,
    is_enough: &dyn Fn(&[Worker<'a>]) -> bool,
) -> Vec<Worker<'a>> {
    let mut by_size: BTreeMap<Size, Vec<Worker<'a>>> = BTreeMap::new();
    for &spare in spares {
        by_size.entry(size(spare)).or_default().push(spare);
    }
    let mut groups: Vec<_> = by_size.into_values().collect();

    let mut added = Vec::new();
    let mut room = budget.room;
    while added.len() < budget.servers && !is_enough(&added) {
        groups.retain_mut(|group| {
            group.retain(|(_, capacity)| room.covers(*capacity));
            !group.is_empty()
        });

        let enough = groups
            .iter()
            .position(|group| is_enough(&[&added, &group[..1]].concat()));
        let largest = groups.len().checked_sub(1);
        let Some(index) = enough.or(largest) else {
            break;
        };

        let (name, capacity) = groups[index].remove(0);
        room = room.saturating_sub(capacity);
        added.push((name, capacity));
    }
    added
}

/// Orders workers by their hardware. Memory counts in whole GiB, so that servers of one model are equal.
pub const fn hardware_size((_, capacity): Worker<'_>) -> (u32, u32, u64) {
    (capacity.gpus, capacity.cores, capacity.memory.0 >> 30)
}

/// Selects the spares that `workers` need for `fit`, within `budget`.
pub(crate) fn select_to_fit<'a>(
    pod_capacity: &PodCapacity<'_>,
    fit: Fit,
    workers: &[Worker<'a>],
    spares: &[Worker<'a>],
    budget: Budget,
) -> Vec<Worker<'a>> {
    let spares: Vec<_> = spares
        .iter()
        .copied()
        .filter(|spare| pod_capacity.on(fit, *spare) > 0)
        .filter(|(_, capacity)| (capacity.gpus > 0) == (fit.gpus > 0))
        .collect();

    let size = |spare| (pod_capacity.on(fit, spare), hardware_size(spare));
    select_until(&spares, budget, size, &|added| {
        pod_capacity.fits(fit, workers.iter().chain(added).copied())
    })
}

/// Selects the workers on which `fit` fits: the fixed ones, and as few of the movable ones as it finds.
/// The error is the most pods that could fit.
pub(crate) fn choose_to_fit<'a>(
    pod_capacity: &PodCapacity<'_>,
    fit: Fit,
    fixed: &[WorkerOption<'a>],
    movable: &[WorkerOption<'a>],
) -> Result<WorkerSelection<'a>, u32> {
    let worker = |option: &WorkerOption<'a>| (option.name, option.usable);
    let (members, spares): (Vec<_>, Vec<_>) = movable.iter().partition(|option| option.member);
    let mut workers: Vec<_> = fixed.iter().chain(&members).map(worker).collect();

    let spares: Vec<_> = spares.iter().map(worker).collect();
    let added = select_to_fit(
        pod_capacity,
        fit,
        &workers,
        &spares,
        Budget {
            servers: usize::MAX,
            room: Capacity::UNLIMITED,
        },
    );
    workers.extend(&added);
    let count = pod_capacity.count(fit, workers.iter().copied());

    if count < fit.pods {
        return Err(count);
    }

    // Remove the members that the pods do not need.
    let any_size = one_step(Direction::Remove, Capacity::default());
    for member in select::order(&any_size, fixed, &members) {
        let others = workers
            .iter()
            .copied()
            .filter(|(name, _)| *name != member.name);
        if pod_capacity.fits(fit, others) {
            workers.retain(|(name, _)| *name != member.name);
        }
    }

    let mut selected: Vec<_> = fixed.iter().chain(movable).copied().collect();
    selected.retain(|option| workers.contains(&worker(option)));
    selected.sort_unstable_by_key(|option| option.name);
    Ok(WorkerSelection {
        workers: selected,
        moved: added.len(),
        ..WorkerSelection::default()
    })
}

fn near_match(desired: Capacity, selection: &WorkerSelection<'_>) -> NearMatch {
    let workers = &selection.workers;
    NearMatch {
        servers: workers.iter().map(|worker| worker.name.clone()).collect(),
        capacity: worker_option::usable_total(workers),
        text: describe_shortfall(desired, selection),
    }
}

/// Returns the least capacity that is a near match for `desired`. GPUs have no tolerance.
pub fn near_match_floor(desired: Capacity) -> Capacity {
    let cores = u32::try_from(less_tolerance(desired.cores.into())).unwrap_or(u32::MAX);
    let memory = Bytes(less_tolerance(desired.memory.0));
    Capacity::new(cores, memory).with_gpus(desired.gpus)
}

/// Reduces `amount` by [`SHORT_PERCENT`], rounding up.
fn less_tolerance(amount: u64) -> u64 {
    let part = (u128::from(amount) * u128::from(100 - SHORT_PERCENT)).div_ceil(100);
    u64::try_from(part).unwrap_or(u64::MAX)
}

/// Describes the dimensions that fall short: `3 servers give 192 GiB of 200 GiB`.
fn describe_shortfall(desired: Capacity, set: &WorkerSelection<'_>) -> String {
    let total = worker_option::total(&set.workers);
    let mut parts = Vec::new();
    if total.cores < desired.cores {
        parts.push(format!(
            "{} of {}",
            total.cores,
            format::cpus(desired.cores)
        ));
    }
    if total.memory < desired.memory {
        parts.push(format!("{} of {}", total.memory, desired.memory));
    }
    if parts.is_empty() {
        parts.push(format::size(total));
    }

    let count = format::count(set.workers.len(), "server");
    let verb = if set.workers.len() == 1 {
        "gives"
    } else {
        "give"
    };
    format!("{count} {verb} {}", parts.join(" and "))
}
