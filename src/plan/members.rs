
use std::collections::BTreeSet;

use super::{PlanError, candidates::Candidate, words};
use crate::fleet::{Fleet, Member, Pool, Role};

/// Builds the member record of a joining server, with the first free node CIDR.
///
/// The CIDR of a server that left without verified cleanup stays reserved, because its pods may
/// still be running.
pub(super) fn allocate_node_cidr(
    fleet: &Fleet,
    pool: &Pool,
    candidate: &Candidate<'_>,
    role: Role,
) -> Result<Member, PlanError> {
    let pending = fleet.pending_cleanups.values().filter(|cleanup| cleanup.pool == pool.name);
    let members = pool.members.values().map(|member| member.cidr_index);
    let used: BTreeSet<u16> = members
        .chain(pending.filter_map(|cleanup| cleanup.cidr_index))
        .chain(pool.retired_cidr_indexes.iter().copied())
        .collect();
    let cidr_index = (0..=u16::MAX).find(|cidr_index| !used.contains(cidr_index) && pool.node_cidr(*cidr_index).is_some());
    let Some(cidr_index) = cidr_index else {
        return Err(PlanError::Setting(format!(
            "the range `{}` of the pods of `{}` has room for {} and no more\nhint: a pool that is to grow further needs a larger `--pod-cidr` when it is created",
            pool.pod_cidr,
            pool.name,
            words::count(pool.members.len(), "node")
        )));
    };
    Ok(Member {
        role,
        machine: candidate.machine.clone(),
        address: candidate.address.into(),
        cidr_index,
        capacity: candidate.capacity,
        stale_routes: None,
    })
}
