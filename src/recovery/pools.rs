//! Rebuilds each pool from its cluster or the backup.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ClaimedHost, RecoveredPool, Recovery, cleanup,
    evidence::{ClusterDescription, Evidence, HostEvidence},
    members,
};
use crate::model::{Facts, Pool, PoolName, Role, ServerName};

pub(super) struct Known<'a> {
    pub name: PoolName,
    pub copy: Option<&'a Pool>,
    pub claimed: Vec<ClaimedHost<'a>>,
    pub bound: BTreeSet<ServerName>,
}

enum Api<'a> {
    Answers(&'a ClusterDescription),
    Silent(String),
    Gone,
    Two(String),
}

pub(super) fn pools(evidence: &Evidence, recovery: &mut Recovery) {
    let copied = evidence.backup.as_ref();
    let copied = copied.map(|copy| &copy.snapshot.fleet.pools);
    let claimed = evidence.claimed().map(|it| it.pool);
    let names: BTreeSet<PoolName> = claimed
        .chain(copied.into_iter().flat_map(|all| all.keys().cloned()))
        .collect();
    for name in names {
        let held = recovery.runs.values().filter(|it| it.over.is_none());
        let held = held.filter(|it| {
            let pool = it.run.plan().pool.as_ref();
            pool.is_some_and(|pool| pool.name == name)
        });
        let subjects = held.flat_map(|it| it.run.plan().targets());
        let known = Known {
            bound: subjects.cloned().collect(),
            claimed: evidence.claimed().filter(|it| it.pool == name).collect(),
            copy: copied.and_then(|all| all.get(&name)),
            name,
        };
        pool(evidence, &known, recovery);
    }
}

fn pool(evidence: &Evidence, known: &Known<'_>, recovery: &mut Recovery) {
    let remade = match (api(evidence, known), known.copy) {
        (Api::Two(reason), _) | (Api::Silent(reason), None) => Err(reason),
        (Api::Answers(told), copy) => match from_cluster(told, copy, known) {
            None if copy.is_none() && told.nodes.iter().all(|node| node.pod_cidr.is_none()) => {
                return cleanup::of_a_pool_that_is_gone(evidence, known, recovery);
            }
            None => Err("its control plane has no range for pods".to_owned()),
            Some(mut base) => {
                let by = members::of_the_cluster(evidence, known, told, recovery);
                let left = told.nodes.iter().filter(|node| {
                    !by.contains_key(&node.name) && !recovery.cleanups.contains_key(&node.name)
                });
                let slots = left.filter_map(|node| members::slot(told, node));
                base.pool.retired_cidr_indexes.extend(slots);
                Ok((base, by))
            }
        },
        (Api::Silent(_), Some(copy)) => {
            stopped(known, recovery);
            let by = members::of_the_copy(evidence, known, recovery);
            Ok((remade(copy.clone(), "copy", false), by))
        }
        (Api::Gone, Some(copy)) if !known.bound.is_empty() => {
            let by = members::of_the_copy(evidence, known, recovery);
            Ok((remade(copy.clone(), "copy", false), by))
        }
        (Api::Gone, _) => return cleanup::of_a_pool_that_is_gone(evidence, known, recovery),
    };
    let (mut it, members) = match remade {
        Ok(evidence) => evidence,
        Err(reason) => return lost(known, recovery, reason),
    };
    for (name, (member, by)) in members {
        it.member_sources.insert(name.clone(), by);
        it.pool.members.insert(name, member);
    }
    let left = known.claimed.iter().map(|left| &left.name);
    let left = left.filter(|name| {
        !it.pool.members.contains_key(*name) && !recovery.cleanups.contains_key(*name)
    });
    let slots = left.filter_map(|name| Some(known.copy?.members.get(name)?.cidr_index));
    it.pool.retired_cidr_indexes.extend(slots);
    if it.pool.with_role(Role::ControlPlane).next().is_none() {
        return lost(
            known,
            recovery,
            "none of its control planes is known".to_owned(),
        );
    }
    if it.size_inferred {
        it.pool.desired = it.pool.capacity();
    }
    recovery.pools.insert(known.name.clone(), it);
}

fn stopped(known: &Known<'_>, recovery: &mut Recovery) {
    let mut heads = known.claimed.iter().filter(|it| says_control_plane(it));
    let runs = heads.clone().any(cleanup::kubelet_runs);
    let pool = &known.name;
    if known.bound.is_empty() && heads.next().is_some() && !runs {
        recovery.add_conflict(
            pool,
            "the copy has it as a pool that lives, and no kubelet runs on its control plane",
            format!(
                "it stays a pool: `systemctl enable --now kubelet` there brings it back; where its end was under way, `pooldeck pool destroy {pool} --without-drain` goes on with that"
            ),
        );
    }
}

fn lost(known: &Known<'_>, recovery: &mut Recovery, reason: String) {
    for it in &known.claimed {
        let what = format!(
            "it is claimed for pool {}, which cannot be made again now",
            known.name
        );
        recovery.add_conflict(&it.name, what, cleanup::PERSON);
    }
    recovery.unrecoverable.insert(known.name.clone(), reason);
}

fn api<'a>(evidence: &'a Evidence, known: &Known<'a>) -> Api<'a> {
    let mut heads: Vec<&ClaimedHost<'a>> = known.claimed.iter().collect();
    heads.retain(|it| says_control_plane(it));
    let mut answers: BTreeMap<&str, (&ServerName, &ClusterDescription)> = BTreeMap::new();
    let mut silent = None;
    for head in &heads {
        match evidence.clusters.get(&head.host.server.name) {
            Some(Ok(told)) => {
                answers.entry(&told.uid).or_insert((&head.name, told));
            }
            other => {
                let reason = other.and_then(|it| it.as_ref().err());
                let reason = reason.map_or("it was not asked", String::as_str);
                silent.get_or_insert_with(|| {
                    format!("{} does not say what is in it: {reason}", head.name)
                });
            }
        }
    }
    let mut each = answers.into_values();
    match (each.next(), each.next()) {
        (Some((one, _)), Some((other, _))) => {
            let reason =
                format!("{one} and {other} are each the control plane of a cluster of its name");
            return Api::Two(reason);
        }
        (Some((_, told)), None) => return Api::Answers(told),
        (None, _) => (),
    }
    let stands = heads.iter().any(|it| {
        let facts = it.host.facts.as_ref();
        facts.is_ok_and(stands)
    });
    match silent {
        Some(reason) if stands => Api::Silent(reason),
        Some(_) => match known.copy.map(|copy| silent_heads(evidence, copy)) {
            Some(names) if !names.is_empty() => Api::Silent(format!(
                "no control plane that answers stands, and {} did not answer",
                names.join(", ")
            )),
            _ => Api::Gone,
        },
        None => without_a_head(evidence, known),
    }
}

fn says_control_plane(it: &ClaimedHost<'_>) -> bool {
    let claim = it.host.claim();
    claim.is_some_and(|claim| claim.role == Role::ControlPlane.as_str())
}

fn stands(facts: &Facts) -> bool {
    let files = ["admin.conf", "manifests"];
    facts
        .kubernetes
        .iter()
        .any(|mark| files.contains(&mark.as_str()))
}

fn without_a_head(evidence: &Evidence, known: &Known<'_>) -> Api<'static> {
    let endpoint = format!("https://{}.pooldeck.internal:", known.name);
    let looks_like_it = |it: &&HostEvidence| {
        let facts = it.facts.as_ref();
        facts.is_ok_and(|facts| {
            let cluster = facts.cluster.as_deref();
            stands(facts) && cluster.is_some_and(|it| it.starts_with(&endpoint))
        })
    };
    if let Some(it) = evidence.servers.values().find(looks_like_it) {
        let name = &it.server.name;
        return Api::Silent(format!(
            "{name} looks like its control plane, and is not claimed as that"
        ));
    }
    let silent: Vec<String> = match known.copy {
        Some(copy) => silent_heads(evidence, copy),
        None => evidence
            .servers
            .iter()
            .filter(|(_, it)| it.facts.is_err())
            .map(|(name, _)| name.to_string())
            .collect(),
    };
    match silent.as_slice() {
        [] => Api::Gone,
        names => Api::Silent(format!(
            "its control plane is not among those that answer, and {} did not",
            names.join(", ")
        )),
    }
}

fn silent_heads(evidence: &Evidence, copy: &Pool) -> Vec<String> {
    copy.with_role(Role::ControlPlane)
        .filter(|(_, member)| evidence.machine(&member.machine).is_none())
        .map(|(name, _)| name.to_string())
        .collect()
}

fn remade(pool: Pool, from: &'static str, sized: bool) -> RecoveredPool {
    let pool = Pool {
        generation: pool.generation + 1,
        members: BTreeMap::new(),
        ..pool
    };
    let by = BTreeMap::new();
    RecoveredPool {
        pool,
        source: from,
        size_inferred: sized,
        member_sources: by,
    }
}

fn from_cluster(
    told: &ClusterDescription,
    copy: Option<&Pool>,
    known: &Known<'_>,
) -> Option<RecoveredPool> {
    let mut heads = told
        .nodes
        .iter()
        .filter(|node| node.role == Role::ControlPlane);
    let bound = |name: &ServerName| known.bound.contains(name);
    heads.find(|node| node.pod_cidr.is_some() || bound(&node.name))?;
    let same =
        |pool: &&Pool| pool.pod_cidr == told.pod_cidr && pool.service_cidr == told.service_cidr;
    if let Some(copy) = copy.filter(same) {
        return Some(remade(copy.clone(), "copy and cluster", false));
    }
    let head = known.claimed.iter().find(|it| says_control_plane(it))?;
    let wish = copy.cloned();
    let pool = Pool {
        retired_cidr_indexes: std::collections::BTreeSet::new(),
        name: known.name.clone(),
        desired: wish.as_ref().map(|it| it.desired).unwrap_or_default(),
        version: told.version.clone(),
        pod_cidr: told.pod_cidr,
        service_cidr: told.service_cidr,
        repos: head.host.server.repos.clone(),
        env: wish.as_ref().and_then(|it| it.env.clone()),
        protected: wish.as_ref().is_none_or(|it| it.protected),
        generation: wish.as_ref().map_or(0, |it| it.generation),
        members: BTreeMap::new(),
    };
    Some(remade(pool, "cluster", wish.is_none()))
}
