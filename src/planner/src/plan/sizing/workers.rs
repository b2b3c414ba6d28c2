//! Selects a pool's workers, looks for a slightly smaller alternative, and explains the choice.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{Bytes, Capacity, Pool, Role, ServerName, pool::fit::Fit};

use super::select::{self, CapacityWeights, SelectionGoal, SelectionRank, WorkerOption};
use crate::plan::{
    NearMatch, format,
    pods::{PodCapacity, risk},
    scheduler::Cluster,
};

/// Allowed shortfall of a near match. Four "64 GB" servers have 250.8 GiB, not 256.
const SHORT_PERCENT: u64 = 5;

/// A current or possible worker, with the capacity that it offers to workloads.
pub type Worker<'a> = (&'a ServerName, Capacity);

/// The input of worker selection.
pub(crate) struct WorkerQuery<'s, 'a> {
    pub desired: Capacity,
    /// Whether members may be removed.
    pub shrinks: bool,
    /// Workers that are part of every solution.
    pub fixed: &'s [WorkerOption<'a>],
    /// Servers that may join or leave.
    pub movable: &'s [WorkerOption<'a>],
    /// Prefer a near match if it moves fewer servers.
    pub accept_less: bool,
    /// The part of `desired` that a near match must provide in full. The tolerance applies to the rest.
    pub base: Capacity,
}

/// The workers after the change.
pub(crate) struct WorkerSelection<'a> {
    /// Sorted by name.
    pub workers: Vec<WorkerOption<'a>>,
    pub rank: SelectionRank<'a>,
    pub near_match: Option<NearMatch>,
}

/// Selects the workers. If the desired capacity is unreachable, the error holds the near match, if
/// any.
///
/// GPU servers join only if GPUs are missing, and as few as possible.
pub(crate) fn choose<'a>(
    query: &WorkerQuery<'_, 'a>,
) -> Result<WorkerSelection<'a>, Option<NearMatch>> {
    let is_gpu_spare = |it: &WorkerOption<'_>| !it.member && it.capacity.gpus > 0;
    if !query.movable.iter().any(is_gpu_spare) {
        return choose_among(query);
    }
    let (gpu_spares, others): (Vec<_>, Vec<_>) =
        query.movable.iter().copied().partition(is_gpu_spare);
    let present = select::total(
        query
            .fixed
            .iter()
            .chain(others.iter().filter(|it| it.member)),
    );
    let missing = query.desired.saturating_sub(present).gpus;
    if missing == 0 {
        return choose_among(&WorkerQuery {
            movable: &others,
            ..*query
        });
    }
    // Counting GPUs as cores makes the search minimize the servers, and then the surplus GPUs.
    let as_cores = |it: &WorkerOption<'a>| WorkerOption {
        capacity: Capacity::new(it.capacity.gpus, it.capacity.memory),
        ..*it
    };
    let for_gpus = choose_among(&WorkerQuery {
        desired: Capacity::new(missing, Bytes(0)),
        shrinks: false,
        fixed: &[],
        movable: &gpu_spares.iter().map(as_cores).collect::<Vec<_>>(),
        accept_less: false,
        base: Capacity::default(),
    })
    .map_err(|_| None)?;
    let is_chosen =
        |it: &&WorkerOption<'_>| for_gpus.workers.iter().any(|other| other.name == it.name);
    let fixed: Vec<_> = query
        .fixed
        .iter()
        .chain(gpu_spares.iter().filter(is_chosen))
        .copied()
        .collect();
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

/// Selects up to `limit` of `spares` within `room`, for a requirement that is not a sum of capacities.
///
/// Repeatedly takes the smallest spare that is enough, or else the largest. Of two with the same `size`, it takes
/// the first. The result may not be enough.
pub fn select_until<'a, Size: Ord>(
    spares: &[Worker<'a>],
    (limit, mut room): (usize, Capacity),
    size: impl Fn(Worker<'a>) -> Size,
    is_enough: &dyn Fn(&[Worker<'a>]) -> bool,
) -> Vec<Worker<'a>> {
    let mut by_size: BTreeMap<Size, Vec<Worker<'a>>> = BTreeMap::new();
    for &spare in spares {
        by_size.entry(size(spare)).or_default().push(spare);
    }
    let (mut groups, mut added): (Vec<_>, _) = (by_size.into_values().collect(), Vec::new());
    while added.len() < limit && !is_enough(&added) {
        groups.retain_mut(|group| {
            group.retain(|(_, capacity)| room.covers(*capacity));
            !group.is_empty()
        });
        let enough = groups
            .iter()
            .position(|group| is_enough(&[&added, &group[..1]].concat()));
        let Some(index) = enough.or(groups.len().checked_sub(1)) else {
            break;
        };
        let spare = groups[index].remove(0);
        room = room.saturating_sub(spare.1);
        added.push(spare);
    }
    added
}

/// Orders workers by their hardware. Servers of one model are equal.
pub const fn hardware_size((_, capacity): Worker<'_>) -> (u32, u32, u64) {
    (capacity.gpus, capacity.cores, capacity.memory.0 >> 30)
}

/// Selects the spares that `workers` need for `fit`, within a number of servers and their total capacity.
pub(crate) fn select_to_fit<'a>(
    pod_capacity: &PodCapacity<'_>,
    fit: Fit,
    workers: &[Worker<'a>],
    spares: &[Worker<'a>],
    limits: (usize, Capacity),
) -> Vec<Worker<'a>> {
    let helps = |spare: &Worker<'_>| {
        pod_capacity.on(fit, *spare) > 0 && (spare.1.gpus > 0) == (fit.gpus > 0)
    };
    let spares: Vec<_> = spares.iter().copied().filter(helps).collect();
    let size = |spare| (pod_capacity.on(fit, spare), hardware_size(spare));
    select_until(&spares, limits, size, &|added| {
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
    let worker = |option: &WorkerOption<'a>| (option.name, option.capacity);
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
        (usize::MAX, Capacity::UNLIMITED),
    );
    workers.extend(&added);
    let count = pod_capacity.count(fit, workers.iter().copied());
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
    let mut selection = choose_among(&query)
        .ok()
        .filter(|_| count >= fit.pods)
        .ok_or(count)?;
    selection.rank.moved += added.len();
    Ok(selection)
}

fn choose_among<'a>(query: &WorkerQuery<'_, 'a>) -> Result<WorkerSelection<'a>, Option<NearMatch>> {
    // Every other spare that a tenant uses becomes restricted too, so try without them first.
    let reusable = query
        .movable
        .iter()
        .filter(|it| it.member || it.is_restricted);
    let movable = &reusable.copied().collect::<Vec<_>>();
    if movable.iter().any(|it| it.is_restricted)
        && let Some(selection) = attempt(&WorkerQuery { movable, ..*query }, query.desired)
    {
        return Ok(selection);
    }
    let exact = attempt(query, query.desired);
    let short = attempt(
        query,
        query.base.min(query.desired) + near_match_floor(query.desired.saturating_sub(query.base)),
    );
    let near_match = |set: &WorkerSelection<'_>| NearMatch {
        servers: set.workers.iter().map(|it| it.name.clone()).collect(),
        capacity: select::total(&set.workers),
        text: describe_shortfall(query.desired, set),
    };
    match (exact, short) {
        (Some(exact), Some(short)) if short.rank.moved < exact.rank.moved => {
            let near_match = Some(near_match(&short));
            let taken = if query.accept_less { short } else { exact };
            Ok(WorkerSelection {
                near_match,
                ..taken
            })
        }
        (Some(exact), _) => Ok(exact),
        (None, Some(short)) if query.accept_less => Ok(WorkerSelection {
            near_match: Some(near_match(&short)),
            ..short
        }),
        (None, short) => Err(short.map(|short| near_match(&short))),
    }
}

/// Workers that are safe to remove one by one may not be together, such as the only two with a
/// label. Selects again a few times, each time avoiding one more of them.
pub(crate) fn avoid_stranding<'a>(
    cluster: &Cluster<'_>,
    pool: &Pool,
    query: &WorkerQuery<'_, 'a>,
    mut best: WorkerSelection<'a>,
) -> WorkerSelection<'a> {
    const RETRIES: usize = 2;
    let assess = |selection: &WorkerSelection<'_>| {
        let members = pool.with_role(Role::Worker).map(|(name, _)| name);
        let leaving = members.filter(|name| {
            selection
                .workers
                .binary_search_by_key(name, |it| it.name)
                .is_err()
        });
        risk::stranded_by(
            cluster,
            &leaving.map(ServerName::as_str).collect::<Vec<_>>(),
        )
    };
    let (mut fewest, mut hosts) = assess(&best);
    let mut movable = query.movable.to_vec();
    for _ in 0..RETRIES {
        let Some(host) = movable.iter_mut().find(|it| {
            it.disrupted_pods < risk::OUTAGE_WEIGHT && hosts.contains(&it.name.as_str())
        }) else {
            break;
        };
        host.disrupted_pods += risk::OUTAGE_WEIGHT;
        let Ok(other) = choose(&WorkerQuery {
            movable: &movable,
            ..*query
        }) else {
            break;
        };
        let pending;
        (pending, hosts) = assess(&other);
        if pending < fewest {
            (fewest, best) = (pending, other);
        }
    }
    best
}

fn attempt<'a>(query: &WorkerQuery<'_, 'a>, floor: Capacity) -> Option<WorkerSelection<'a>> {
    let goal = SelectionGoal {
        desired: query.desired,
        floor,
        shrinks: query.shrinks,
        fixed: query.fixed,
    };
    let moves: BTreeSet<usize> = select::select(&goal, query.movable)?;
    let mut workers = select::after(&goal, query.movable, &moves);
    workers.sort_by_key(|it| it.name);
    let rank = select::rank(
        &goal,
        query.movable,
        &moves,
        CapacityWeights::of(query.desired),
    );
    Some(WorkerSelection {
        workers,
        rank,
        near_match: None,
    })
}

pub fn near_match_floor(desired: Capacity) -> Capacity {
    let less = |n: u64| {
        let part = (u128::from(n) * u128::from(100 - SHORT_PERCENT)).div_ceil(100);
        u64::try_from(part).unwrap_or(u64::MAX)
    };
    Capacity::new(
        u32::try_from(less(desired.cores.into())).unwrap_or(u32::MAX),
        Bytes(less(desired.memory.0)),
    )
    .with_gpus(desired.gpus)
}

/// Describes the dimensions that fall short: `3 servers give 188.1 of 192 GiB`.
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
        parts.push(format!(
            "{:.1} of {}",
            total.memory.as_gib(),
            desired.memory
        ));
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
    let Some(it) = workers.iter().find(|it| it.name == name) else {
        return "requested by name".to_owned();
    };
    if let Some(gpus) = it.capacity.format_gpus() {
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
    let alone = |zone: &str| {
        let of = |it: &&WorkerOption<'_>| it.zone == Some(zone);
        workers.iter().filter(of).count() == 1
    };
    match it.zone {
        Some(zone) if workers.len() > 1 && alone(zone) => {
            format!("{fit}; only worker in zone {zone}")
        }
        _ => fit,
    }
}

/// Explains why a server can be removed. `workers` lists those that remain.
pub(crate) fn reason_to_remove(workers: &[WorkerOption<'_>], removed: usize) -> String {
    let rest = format::size(select::total(workers));
    if removed == 1 {
        format!("{rest} remain without it")
    } else {
        format!("{rest} remain without these {removed}")
    }
}
