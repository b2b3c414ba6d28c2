//! The one ranking of selections.
//!
//! `Rank` first sets aside the selections that do not meet a request.
//! Of those that do, the best does the least harm to workloads, then comes closest
//! to the size, and then causes the least disruption and waste.

use std::{collections::BTreeMap, ops::Add};

use pooldeck_model::{Bytes, Capacity};

use super::{
    combinations::{deviation, is_within},
    worker_option::WorkerOption,
};

/// A result that differs from the request by more than this is not what the operator meant.
pub(crate) const FAR_PERCENT: u128 = 25;

/// A shrink evicts more pods rather than miss its amount by more than this.
pub(crate) const SHRINK_PERCENT: u128 = 5;

/// Typical memory per CPU, which puts both on one scale.
const MEMORY_PER_CORE: Bytes = Bytes::gib(4);

/// A resource that the request does not name counts this many times less as waste: 32 GiB are one core.
const UNNAMED_DIVISOR: u128 = 8;

/// Each server counts as this much waste, so that many small ones do not move to save a few cores.
const SERVER_OVERHEAD: Capacity = Capacity::new(4, Bytes(0));

/// Each evicted pod counts as this much waste, so that a pool does not lose half its memory to spare one.
const POD_OVERHEAD: Capacity = Capacity::new(2, Bytes(0));

/// One GPU outweighs any number of the other reasons in [`Rank::reluctance`].
const GPU_RELUCTANCE: i64 = 1 << 20;

/// Returns the size of `capacity` as one number, without its GPUs.
pub fn score(capacity: Capacity) -> u128 {
    u128::from(capacity.cores) * u128::from(MEMORY_PER_CORE.0) + u128::from(capacity.memory.0)
}

/// Returns the [`score`] of the surplus and the shortfall together.
pub fn distance(capacity: Capacity, wanted: Capacity) -> u128 {
    score(capacity.saturating_sub(wanted)) + score(wanted.saturating_sub(capacity))
}

/// The quality of a selection. Lower is better, compared in field order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// A shrink does not meet its request if it keeps a worker that the size does not need.
    pub keeps_unneeded: bool,
    /// Nor does it if it misses its amount by over [`FAR_PERCENT`]. This is then the deviation.
    pub shortfall: u128,
    pub harm: u64,
    /// Rises with GPUs that were not requested, and with spares that a scoped token would restrict.
    /// Falls with workers that are unschedulable or joined for a schedule.
    pub reluctance: i64,
    /// The deviation from the amount, or zero if that is close enough.
    pub miss: u128,
    /// No waste justifies an eviction if the request can be met without any.
    pub evicts: bool,
    /// The [`score`] of the difference from the amount, of the unnamed resources, and of the overhead of
    /// the servers and the evicted pods.
    pub waste: u128,
    pub evicted: u32,
    /// The remaining fields break ties between equal servers.
    pub delay: u32,
    /// Rises as the workers concentrate in fewer zones.
    pub crowding: i64,
    /// The sum of the servers' positions in the input.
    pub position: usize,
}

impl Add for Rank {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keeps_unneeded: self.keeps_unneeded || other.keeps_unneeded,
            shortfall: self.shortfall + other.shortfall,
            harm: self.harm + other.harm,
            reluctance: self.reluctance + other.reluctance,
            miss: self.miss + other.miss,
            evicts: self.evicts || other.evicts,
            evicted: self.evicted + other.evicted,
            waste: self.waste + other.waste,
            delay: self.delay + other.delay,
            crowding: self.crowding + other.crowding,
            position: self.position + other.position,
        }
    }
}

/// Which servers may move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Add,
    Remove,
    /// One resource rises and another falls, so servers may join and leave.
    Exchange,
}

/// What a selection must achieve. All capacities have installed memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Goal {
    pub direction: Direction,
    /// The pool's capacity if no server moves.
    pub before: Capacity,
    /// The least capacity afterwards.
    pub floor: Capacity,
    /// What the request asks to add or remove. The resources that it does not name are zero.
    pub amount: Capacity,
}

impl Goal {
    /// Returns the part of a rank that depends only on the capacity that has `moved` in total.
    pub fn rank_of_total(&self, moved: Capacity) -> Rank {
        let beyond = |percent| {
            if is_within(percent, moved, self.amount) {
                0
            } else {
                deviation(moved, self.amount)
            }
        };
        let (shortfall, miss) = match self.direction {
            Direction::Remove => (beyond(FAR_PERCENT), beyond(SHRINK_PERCENT)),
            Direction::Add | Direction::Exchange => (0, beyond(FAR_PERCENT)),
        };

        Rank {
            shortfall,
            miss,
            waste: distance(moved.only_resources_of(self.amount), self.amount),
            ..Rank::default()
        }
    }

    /// Returns the part of a rank that each of the `movable` servers adds if it moves. The `fixed` ones
    /// are workers in any case.
    pub fn ranks_of_servers(
        &self,
        fixed: &[WorkerOption<'_>],
        movable: &[WorkerOption<'_>],
    ) -> Vec<Rank> {
        // Every other spare that a tenant uses becomes restricted too.
        let reuses_restricted = movable.iter().any(|server| server.is_restricted);

        let mut ranks = Vec::new();
        for (position, server) in movable.iter().enumerate() {
            let named = server.capacity.only_resources_of(self.amount);
            let unnamed = server.capacity.saturating_sub(named);

            // A spare's GPUs always count, so that no more join than the request needs.
            let reluctance = if server.member {
                i64::from(unnamed.gpus) * GPU_RELUCTANCE
                    - i64::from(server.unschedulable || server.is_scheduled)
            } else {
                i64::from(server.capacity.gpus) * GPU_RELUCTANCE
                    + i64::from(reuses_restricted && !server.is_restricted)
            };

            let overhead = score(SERVER_OVERHEAD) + u128::from(server.pods) * score(POD_OVERHEAD);
            ranks.push(Rank {
                harm: server.harm,
                reluctance,
                evicted: server.pods,
                evicts: server.pods > 0,
                waste: overhead + score(unnamed) / UNNAMED_DIVISOR,
                delay: server.delay,
                position,
                ..Rank::default()
            });
        }

        add_crowding(&mut ranks, fixed, movable);
        ranks
    }
}

/// Sets each server's crowding to the number of other workers in its zone, once the better servers of
/// its size there have moved. For a member, the number is negative.
fn add_crowding(ranks: &mut [Rank], fixed: &[WorkerOption<'_>], movable: &[WorkerOption<'_>]) {
    let mut workers = BTreeMap::<_, i64>::new();
    let members = movable.iter().filter(|server| server.member);
    for zone in fixed.iter().chain(members).filter_map(|worker| worker.zone) {
        *workers.entry(zone).or_default() += 1;
    }

    let mut order: Vec<_> = (0..movable.len()).collect();
    order.sort_unstable_by_key(|index| ranks[*index]);

    let mut moved = BTreeMap::<_, i64>::new();
    for index in order {
        let server = &movable[index];
        let Some(zone) = server.zone else { continue };

        let present = workers.get(zone).copied().unwrap_or(0);
        let earlier = moved
            .entry((server.member, score(server.capacity), zone))
            .or_default();
        ranks[index].crowding = if server.member {
            *earlier + 1 - present
        } else {
            present + *earlier
        };
        *earlier += 1;
    }
}
