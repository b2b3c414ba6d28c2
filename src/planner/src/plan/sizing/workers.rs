//! Selects a pool's workers, looks for a slightly smaller alternative, and explains the choice.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{Bytes, Capacity, ServerName, pool::fit::Fit};

use super::select::{self, CapacityWeights, SelectionGoal, SelectionRank, WorkerOption};
use crate::plan::{NearMatch, format, pods::PodCapacity};

/// Allowed shortfall of a near match.
const SHORT_PERCENT: u64 = 5;

/// A current or possible worker, with the capacity that it offers to workloads.
pub type Worker<'a> = (&'a ServerName, Capacity);

/// The input of worker selection.
pub(crate) struct WorkerQuery<'s, 'a> {
    /// The least total, with installed memory.
    pub desired: Capacity,
    /// Whether members may be removed.
    pub shrinks: bool,
    /// Workers that are part of every solution.
    pub fixed: &'s [WorkerOption<'a>],
    /// Servers that may join or leave.
    pub movable: &'s [WorkerOption<'a>],
    /// Prefer a near match if it moves fewer servers or is closer.
    pub accept_less: bool,
    /// The part of `desired` that a near match must provide in full. The tolerance applies to the rest.
    pub base: Capacity,
}

impl<'s, 'a> WorkerQuery<'s, 'a> {
    /// Returns the goal of a search that accepts any total from `floor` on.
    pub(super) const fn goal(&self, floor: Capacity) -> SelectionGoal<'s, 'a> {
        SelectionGoal {
            desired: self.desired,
            floor,
            shrinks: self.shrinks,
            fixed: self.fixed,
        }
    }
}

/// The workers after the change.
pub(crate) struct WorkerSelection<'a> {
    /// Sorted by name.
    pub workers: Vec<WorkerOption<'a>>,
    pub rank: SelectionRank<'a>,
    pub near_match: Option<NearMatch>,
}

impl<'a> WorkerSelection<'a> {
    /// Returns the workers that the pool has after some servers join or leave. `moves` holds their
    /// indices in `movable`.
    pub(super) fn new(
        goal: &SelectionGoal<'_, 'a>,
        movable: &[WorkerOption<'a>],
        moves: &BTreeSet<usize>,
    ) -> Self {
        let mut workers = select::after(goal, movable, moves);
        workers.sort_unstable_by_key(|worker| worker.name);

        Self {
            workers,
            rank: select::rank(goal, movable, moves, CapacityWeights::of(goal.desired)),
            near_match: None,
        }
    }
}

/// Selects the workers. If the desired capacity is unreachable, the error holds the near match, if
/// any.
///
/// GPU servers join only if GPUs are missing, and as few as possible.
pub(crate) fn choose<'a>(
    query: &WorkerQuery<'_, 'a>,
) -> Result<WorkerSelection<'a>, Option<NearMatch>> {
    let is_gpu_spare = |server: &WorkerOption<'_>| !server.member && server.capacity.gpus > 0;
    if !query.movable.iter().any(is_gpu_spare) {
        return choose_among(query);
    }

    let (gpu_spares, others): (Vec<_>, Vec<_>) =
        query.movable.iter().copied().partition(is_gpu_spare);
    let members = others.iter().filter(|server| server.member);
    let present = select::total(query.fixed.iter().chain(members));
    let missing = query.desired.saturating_sub(present).gpus;
    if missing == 0 {
        return choose_among(&WorkerQuery {
            movable: &others,
            ..*query
        });
    }

    // Choose the GPU servers first, and then the others around them. A near match never lacks GPUs.
    let Some(for_gpus) = choose_for_gpus(&gpu_spares, missing) else {
        return Err(None);
    };
    let mut fixed = query.fixed.to_vec();
    for spare in gpu_spares {
        if for_gpus.workers.iter().any(|gpu| gpu.name == spare.name) {
            fixed.push(spare);
        }
    }

    let Ok(mut selection) = choose_among(&WorkerQuery {
        fixed: &fixed,
        movable: &others,
        ..*query
    }) else {
        // Only other GPU servers can provide the cores or memory.
        return choose_among(query);
    };
    selection.rank.moved += for_gpus.rank.moved;
    Ok(selection)
}

/// Selects spares that provide `gpus`. The capacities in the result are not the real ones.
fn choose_for_gpus<'a>(spares: &[WorkerOption<'a>], gpus: u32) -> Option<WorkerSelection<'a>> {
    // Counting GPUs as cores makes the search minimize the servers, and then the surplus GPUs.
    let gpus_as_cores: Vec<_> = spares
        .iter()
        .map(|spare| WorkerOption {
            capacity: Capacity::new(spare.capacity.gpus, spare.capacity.memory),
            ..*spare
        })
        .collect();

    let query = WorkerQuery {
        desired: Capacity::new(gpus, Bytes(0)),
        shrinks: false,
        fixed: &[],
        movable: &gpus_as_cores,
        accept_less: false,
        base: Capacity::default(),
    };
    choose_among(&query).ok()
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
    let (mut members, spares): (Vec<_>, Vec<_>) = movable.iter().partition(|option| option.member);
    let mut workers: Vec<_> = fixed
        .iter()
        .chain(members.iter().copied())
        .map(worker)
        .collect();

    let spares: Vec<_> = spares.into_iter().map(worker).collect();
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

    // Remove the members that the pods do not need: the least disruptive first, then the smallest.
    members.sort_by_key(|member| (member.disrupted_pods, pod_capacity.on(fit, worker(member))));
    for member in members {
        let others = workers
            .iter()
            .copied()
            .filter(|(name, _)| *name != member.name);
        if pod_capacity.fits(fit, others) {
            workers.retain(|(name, _)| *name != member.name);
        }
    }
    if count < fit.pods {
        return Err(count);
    }

    // With every worker fixed, this query only sorts and ranks them.
    let chosen = fixed
        .iter()
        .chain(movable)
        .filter(|option| workers.contains(&worker(option)));
    let query = WorkerQuery {
        desired: Capacity::default(),
        shrinks: false,
        fixed: &chosen.copied().collect::<Vec<_>>(),
        movable: &[],
        accept_less: false,
        base: Capacity::default(),
    };
    let mut selection = choose_among(&query).map_err(|_| count)?;
    selection.rank.moved += added.len();
    Ok(selection)
}

/// Like [`choose`], but treats GPU servers like any others.
fn choose_among<'a>(query: &WorkerQuery<'_, 'a>) -> Result<WorkerSelection<'a>, Option<NearMatch>> {
    // Every other spare that a tenant uses becomes restricted too, so try without them first.
    let reusable = query
        .movable
        .iter()
        .filter(|server| server.member || server.is_restricted);
    let movable = &reusable.copied().collect::<Vec<_>>();
    if movable.iter().any(|server| server.is_restricted)
        && let Some(selection) = attempt(&WorkerQuery { movable, ..*query }, query.desired)
    {
        return Ok(selection);
    }

    let exact = attempt(query, query.desired);
    let near_floor =
        query.base.min(query.desired) + near_match_floor(query.desired.saturating_sub(query.base));
    let short = attempt(query, near_floor);

    // A near match is reported if it moves fewer servers, is closer, or is the only solution. It is
    // selected only with `accept_less`.
    let cost = |selection: &WorkerSelection<'_>| {
        let rank = &selection.rank;
        (rank.moved, rank.disrupted_pods, rank.distance)
    };
    match (exact, short) {
        (Some(exact), Some(short)) if cost(&short) < cost(&exact) => {
            let near_match = Some(near_match(query.desired, &short));
            let taken = if query.accept_less { short } else { exact };
            Ok(WorkerSelection {
                near_match,
                ..taken
            })
        }
        (Some(exact), _) => Ok(exact),
        (None, Some(short)) if query.accept_less => Ok(WorkerSelection {
            near_match: Some(near_match(query.desired, &short)),
            ..short
        }),
        (None, short) => Err(short.map(|short| near_match(query.desired, &short))),
    }
}

fn near_match(desired: Capacity, selection: &WorkerSelection<'_>) -> NearMatch {
    let workers = &selection.workers;
    NearMatch {
        servers: workers.iter().map(|worker| worker.name.clone()).collect(),
        capacity: select::usable_total(workers),
        text: describe_shortfall(desired, selection),
    }
}

/// Selects workers that provide at least `floor`, or returns `None` if that is unreachable.
fn attempt<'a>(query: &WorkerQuery<'_, 'a>, floor: Capacity) -> Option<WorkerSelection<'a>> {
    let goal = query.goal(floor);
    let moves = select::select(&goal, query.movable)?;
    Some(WorkerSelection::new(&goal, query.movable, &moves))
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
    let total = select::total(&set.workers);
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

/// Explains why a server was selected. `workers` lists all workers after the change.
pub(crate) fn reason_to_add(
    workers: &[WorkerOption<'_>],
    name: &ServerName,
    desired: Capacity,
) -> String {
    let Some(worker) = workers.iter().find(|worker| worker.name == name) else {
        return "requested by name".to_owned();
    };
    if let Some(gpus) = worker.capacity.format_gpus() {
        return format!("provides {gpus}");
    }

    let added = workers.iter().filter(|other| !other.member).count();
    let total = select::total(workers);
    // An unconstrained dimension has no surplus.
    let surplus = match desired.constraints() {
        (Some(_), Some(_)) => total.saturating_sub(desired).with_gpus(0),
        (Some(_), None) => Capacity::new(total.saturating_sub(desired).cores, Bytes(0)),
        (None, _) => Capacity::new(0, total.saturating_sub(desired).memory),
    };
    let surplus = if surplus == Capacity::default() {
        "no surplus".to_owned()
    } else {
        format!("surplus {}", format::amount(surplus))
    };

    let fit = if added == 1 {
        format!("closest fit, {surplus}")
    } else {
        format!("closest fit with {added} servers, {surplus}")
    };

    if let Some(zone) = worker.zone {
        let in_zone = workers.iter().filter(|other| other.zone == Some(zone));
        if workers.len() > 1 && in_zone.count() == 1 {
            return format!("{fit}; only worker in zone {zone}");
        }
    }
    fit
}

/// Explains why a server can be removed. `workers` lists those that remain.
pub(crate) fn reason_to_remove(workers: &[WorkerOption<'_>], removed: usize) -> String {
    let rest = format::size(select::usable_total(workers));
    if removed == 1 {
        format!("{rest} remain without it")
    } else {
        format!("{rest} remain without these {removed}")
    }
}
