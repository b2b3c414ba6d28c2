//! What the selection knows about one server.

use pooldeck_model::{Capacity, Pool, ServerName};

use super::reach_target;
use crate::plan::{PlanContext, pods::risk::RemovalCosts};

/// A current or potential worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct WorkerOption<'a> {
    pub name: &'a ServerName,
    /// What it adds to the pool's size, with [installed](Capacity::installed) memory.
    pub capacity: Capacity,
    /// The same with usable memory, which pods get and previews show.
    pub usable: Capacity,
    pub zone: Option<&'a str>,
    /// Whether it is a worker now. Moving a member removes it; moving any other server adds it.
    pub member: bool,
    /// A spare that only the pools of a scoped token may use.
    pub is_restricted: bool,
    /// A member that currently accepts no pods.
    pub unschedulable: bool,
    /// A member that joined for a schedule.
    pub is_scheduled: bool,
    /// The harm that moving it does to workloads, as in [`RemovalCosts`].
    pub harm: u64,
    /// The pods that moving it evicts.
    pub pods: u32,
    /// Higher for a spare that takes longer to join.
    pub delay: u32,
}

impl<'a> WorkerOption<'a> {
    /// Describes a spare. `pool` is the one that it would join, if that exists.
    pub fn spare(
        context: &PlanContext<'a>,
        pool: Option<&Pool>,
        name: &'a ServerName,
        usable: Capacity,
    ) -> Self {
        Self {
            name,
            capacity: usable.installed(),
            usable,
            zone: context.zone(name),
            member: false,
            is_restricted: context.fleet.tenancies.contains_key(name),
            unschedulable: false,
            is_scheduled: false,
            harm: 0,
            pods: 0,
            delay: reach_target::join_delay(context, pool, name),
        }
    }

    /// Describes a member of `pool` that runs workloads.
    pub fn member(
        context: &PlanContext<'a>,
        pool: &Pool,
        name: &'a ServerName,
        costs: &RemovalCosts,
    ) -> Self {
        let member = &pool.members[name];
        let cluster = context.observed.pools.get(&pool.name);
        let node = cluster.and_then(|cluster| cluster.nodes.get(name.as_str()));
        let cost = costs.of_node(name.as_str());

        Self {
            name,
            capacity: member.installed_capacity(),
            usable: member.role.usable(member.capacity),
            zone: context.zone(name),
            member: true,
            is_restricted: false,
            unschedulable: node.is_some_and(|node| !node.is_schedulable()),
            is_scheduled: pool.added_by_schedule().any(|added| added == name),
            harm: cost.harm(),
            pods: cost.pods,
            delay: 0,
        }
    }
}

/// Adds up the servers, with usable memory.
pub(crate) fn usable_total<'a>(all: impl IntoIterator<Item = &'a WorkerOption<'a>>) -> Capacity {
    all.into_iter().map(|worker| worker.usable).sum()
}

/// Adds up the servers, with installed memory.
pub(crate) fn total<'a>(all: impl IntoIterator<Item = &'a WorkerOption<'a>>) -> Capacity {
    all.into_iter().map(|worker| worker.capacity).sum()
}
