//! Determines a pool's members from its cluster, the backup and the claims.

use std::collections::BTreeMap;

use super::{
    ClaimedHost, Recovery, cleanup,
    evidence::{ClusterDescription, Evidence, NodeDescription},
    pools::Known,
    runs::{elsewhere, node_elsewhere},
};
use crate::model::{Member, PendingCleanup, Pool, RunId, ServerName};

type Members = BTreeMap<ServerName, (Member, String)>;

pub(super) fn of_the_cluster(
    evidence: &Evidence,
    known: &Known<'_>,
    told: &ClusterDescription,
    recovery: &mut Recovery,
) -> Members {
    let mut members = bound(known);
    for node in &told.nodes {
        if known.bound.contains(&node.name) {
            continue;
        }
        let Some(by) = witnesses(evidence, known, node, recovery) else {
            continue;
        };
        match member(evidence, known, told, node) {
            Some(member) => drop(members.insert(node.name.clone(), (member, by))),
            None => half_joined(evidence, known, node, recovery),
        }
    }
    for it in &known.claimed {
        let is_node = told.node_of(it.machine).is_some();
        if !is_node && !known.bound.contains(&it.name) {
            without_a_node(evidence, known, it, recovery);
        }
    }
    let gone = known.copy.into_iter().flat_map(|copy| &copy.members);
    for (name, was) in gone {
        let answers = evidence.machine(&was.machine).is_some();
        let is_node = told.node_of(&was.machine).is_some();
        let moved = node_elsewhere(evidence, name, &known.name).is_some();
        if !answers && !is_node && !moved && !known.bound.contains(name) {
            let debt = PendingCleanup {
                pool: known.name.clone(),
                machine: was.machine.clone(),
                run: RunId(0),
                since: evidence.at,
                reason: "it does not answer, and its node is gone".to_owned(),
                cidr_index: Some(was.cidr_index),
            };
            recovery.cleanups.insert(name.clone(), debt);
        }
    }
    members
}

pub(super) fn of_the_copy(
    evidence: &Evidence,
    known: &Known<'_>,
    recovery: &mut Recovery,
) -> Members {
    let mut members = bound(known);
    let Some(copy) = known.copy else {
        return members;
    };
    for (name, was) in &copy.members {
        if known.bound.contains(name) {
            continue;
        }
        let claimed = known.claimed.iter().any(|it| *it.machine == was.machine);
        let by = match evidence.machine(&was.machine) {
            Some(_) if claimed => "copy, claim",
            Some(_) => continue,
            None if node_elsewhere(evidence, name, &known.name).is_some() => continue,
            None => "copy",
        };
        members.insert(name.clone(), (was.clone(), by.to_owned()));
    }
    for it in &known.claimed {
        let is_in = members
            .values()
            .any(|(member, _)| member.machine == *it.machine);
        if !is_in && !known.bound.contains(&it.name) {
            let what = format!(
                "it is claimed for pool {}, the copy does not know it there, and the pool's API does not answer",
                known.name
            );
            recovery.add_conflict(&it.name, what, cleanup::PERSON);
        }
    }
    members
}

fn bound(known: &Known<'_>) -> Members {
    let copy = known.copy.into_iter().flat_map(|copy| &copy.members);
    let held = copy.filter(|(name, _)| known.bound.contains(*name));
    held.map(|(name, member)| (name.clone(), (member.clone(), "copy, held run".to_owned())))
        .collect()
}

fn witnesses(
    evidence: &Evidence,
    known: &Known<'_>,
    node: &NodeDescription,
    recovery: &mut Recovery,
) -> Option<String> {
    let in_copy = known.copy.and_then(|copy| copy.members.get(&node.name));
    let in_copy = in_copy.is_some_and(|was| was.machine == node.machine);
    let mut by = vec!["cluster"];
    if in_copy {
        by.push("copy");
    }
    let pool = &known.name;
    let machine = evidence.machine(&node.machine);
    let is_told = in_copy || machine.is_some_and(|it| it.claim().is_some());
    let other = elsewhere(evidence, pool, |told| told.node_of(&node.machine).is_some());
    let other = other.or_else(|| node_elsewhere(evidence, &node.name, pool));
    if let Some(other) = other.filter(|_| !is_told) {
        let what = format!("it is a node of pools {pool} and {other}, and no claim says of which");
        let so = "needs a person: it is not taken in, and not selected while it runs as a node";
        recovery.add_conflict(&node.name, what, so);
        return None;
    }
    let Some(witness) = machine else {
        let listed = evidence.servers.contains_key(&node.name);
        if !listed {
            let reason = format!(
                "it is a node of pool {pool} and stands in no inventory: list it there, or `kubectl delete node {}` where it is gone for good",
                node.name
            );
            recovery.unreachable.insert(node.name.clone(), reason);
            return None;
        }
        if evidence.servers[&node.name].facts.is_ok() {
            let what =
                format!("it is a node of pool {pool}, and another machine answers at its address");
            recovery.add_conflict(
                &node.name,
                what,
                "it stays a member; nothing is done on that other machine",
            );
        }
        return Some(by.join(", "));
    };
    match witness.claim() {
        Some(claim) if !claim.belongs_to(&evidence.fleet) => {
            let what = format!("it is a node of pool {pool}, and {}", claim.describe());
            recovery.add_conflict(&node.name, what, cleanup::PERSON);
            return None;
        }
        Some(claim) if claim.pool != pool.as_str() => {
            let what = format!(
                "it is a node of pool {pool}, and claimed for pool `{}`",
                claim.pool
            );
            recovery.add_conflict(&node.name, what, cleanup::PERSON);
            return None;
        }
        Some(_) => by.push("claim"),
        None => {
            let what = format!("it is a node of pool {pool}, and has no claim");
            recovery.add_conflict(
                &node.name,
                what,
                "it stays a member; every step on it is refused until a person has looked",
            );
        }
    }
    Some(by.join(", "))
}

fn member(
    evidence: &Evidence,
    known: &Known<'_>,
    told: &ClusterDescription,
    node: &NodeDescription,
) -> Option<Member> {
    let was = known.copy.and_then(|copy| copy.members.get(&node.name));
    let was = was.filter(|was| was.machine == node.machine);
    let facts = evidence.machine(&node.machine);
    let facts = facts.and_then(|it| it.facts.as_ref().ok());
    let seen = facts.map(|facts| facts.capacity);
    let seen = seen.filter(|it| 0 < it.cores && 0 < it.memory.0);
    Some(Member {
        role: node.role,
        machine: node.machine.clone(),
        address: node.address,
        cidr_index: slot(told, node).or_else(|| was.map(|was| was.cidr_index))?,
        capacity: seen
            .or_else(|| was.map(|was| was.capacity))
            .unwrap_or(node.capacity),
        stale_routes: was.and_then(|was| was.stale_routes),
    })
}

pub(super) fn slot(told: &ClusterDescription, node: &NodeDescription) -> Option<u16> {
    let own = node.pod_cidr?;
    let nth = told
        .pod_cidr
        .subnets(24)
        .ok()?
        .position(|range| range == own)?;
    u16::try_from(nth).ok()
}

fn half_joined(
    evidence: &Evidence,
    known: &Known<'_>,
    node: &NodeDescription,
    recovery: &mut Recovery,
) {
    let claimed = known.claimed.iter().find(|it| *it.machine == node.machine);
    match claimed {
        Some(it) => {
            let reason = "it was joined and never finished";
            cleanup::owe(evidence, it, reason, None, recovery);
        }
        None => recovery.add_conflict(
            &node.name,
            format!("it is a node of pool {} without a range", known.name),
            cleanup::PERSON,
        ),
    }
}

fn without_a_node(
    evidence: &Evidence,
    known: &Known<'_>,
    it: &ClaimedHost<'_>,
    recovery: &mut Recovery,
) {
    let was = |copy: &Pool| copy.members.get(&it.name).map(|was| was.cidr_index);
    let slot = known.copy.and_then(was);
    if cleanup::kubelet_runs(it) {
        let what = format!(
            "its claim says that it is in pool {}, its kubelet runs, and its cluster does not know it",
            known.name
        );
        recovery.add_conflict(&it.name, what, cleanup::PERSON);
        return;
    }
    cleanup::owe(evidence, it, "its cluster does not know it", slot, recovery);
}
