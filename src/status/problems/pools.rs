//! What is wrong with a pool as a whole.

use super::{Health, Problem, ProblemTarget};
use crate::{
    model::{Bytes, ClusterStatus, Role},
    plan::Request,
    run::Run,
    status::PoolRow,
    store::snapshot::Snapshot,
};

pub(super) fn of(snapshot: &Snapshot, row: &PoolRow) -> Vec<Problem> {
    let below = below_asked(snapshot, row);
    let mut found: Vec<Problem> = below.into_iter().collect();
    let Some(cluster) = snapshot.observed.pools.get(&row.name) else {
        return found;
    };
    found.extend(silent(snapshot, row, cluster));
    found.extend(lost_controls(snapshot, row));
    let pods = match cluster.pending {
        // What it said before it fell silent is no news.
        _ if cluster.error.is_some() => None,
        0 => None,
        1 => Some("1 pod waits for a place".to_owned()),
        n => Some(format!("{n} pods wait for a place")),
    };
    let todo = "add a server, or see `kubectl get events`";
    if !is_made_or_ended(snapshot, row) {
        found.extend(pods.map(|text| degraded(row, "pods wait", text, todo)));
        found.extend(memory(row));
    }
    found
}

fn degraded(row: &PoolRow, kind: &str, text: String, todo: &str) -> Problem {
    let target = ProblemTarget::Pool(row.name.clone());
    Problem::new(Health::Degraded, target, kind, text, todo)
}

/// Its API does not answer, where it should, and where that is not the captain's own network.
fn silent(snapshot: &Snapshot, row: &PoolRow, cluster: &ClusterStatus) -> Option<Problem> {
    let trouble = cluster.error.as_ref().filter(|_| !row.partitioned)?;
    if is_made_or_ended(snapshot, row) {
        return None;
    }
    let trouble = trouble.lines().next().unwrap_or_default();
    let text = format!("its API is not heard: {trouble}");
    let pool = snapshot.fleet.pools.get(&row.name);
    let control = pool.and_then(|pool| pool.with_role(Role::ControlPlane).next());
    let off = control.filter(|(name, _)| {
        let seen = snapshot.observed.servers.get(*name);
        seen.is_some_and(|seen| seen.error.is_some())
    });
    let on = control.map_or_else(String::new, |(name, _)| format!(" on {name}"));
    let todo = match off {
        Some((name, _)) => format!("bring {name} back first: it cannot be reached either"),
        None => format!("see `crictl ps -a` and `journalctl -u kubelet`{on}"),
    };
    let target = ProblemTarget::Pool(row.name.clone());
    let problem = Problem::new(Health::Down, target, "api silent", text, todo);
    Some(problem.since(cluster.last_seen))
}

/// Then it is no wonder that a part of it is not there.
fn is_made_or_ended(snapshot: &Snapshot, row: &PoolRow) -> bool {
    snapshot.runs.values().any(|run| {
        let request = &run.plan().request;
        let of_it = run.is_open() && request.pool() == Some(&row.name);
        of_it && matches!(request, Request::Create(_) | Request::Destroy(_))
    })
}

/// One of several control planes is lost, and the pool goes on.
fn lost_controls(snapshot: &Snapshot, row: &PoolRow) -> Option<Problem> {
    let text = row.quorum_warning()?;
    let todo = "bring the lost one back";
    (!is_made_or_ended(snapshot, row)).then(|| degraded(row, "control planes", text, todo))
}

/// Pods that use more than they said, where little is left: the next step is an eviction.
fn memory(row: &PoolRow) -> Option<Problem> {
    if row.api_unreachable {
        return None;
    }
    let (used, req, max) = (
        row.memory.used?,
        row.memory.requested?,
        row.memory.allocatable?,
    );
    let over = 0 < req.value && req.value < used.value;
    let high = max.value * 85 < used.value * 100;
    let gib = |value: u64| Bytes(value).as_gib();
    (over && high).then(|| {
        let text = format!(
            "{:.0} GiB of memory are in use, and pods requested only {:.0}",
            gib(used.value),
            gib(req.value)
        );
        let todo = "add a server, or have them request what they use";
        degraded(row, "memory over", text, todo)
    })
}

/// A pool that lost a server has less than was asked; up to 5 % less may be what was accepted.
fn below_asked(snapshot: &Snapshot, row: &PoolRow) -> Option<Problem> {
    let pool = snapshot.fleet.pools.get(&row.name)?;
    let changes = |run: &Run| run.is_open() && run.plan().request.pool() == Some(&row.name);
    if snapshot.runs.values().any(changes) {
        return None;
    }
    let (hw, asked) = (pool.capacity(), pool.desired);
    let short = |has: u64, asked: u64| has.saturating_mul(100) < asked.saturating_mul(95);
    let is_short = short(hw.cores.into(), asked.cores.into()) || short(hw.memory.0, asked.memory.0);
    is_short.then(|| {
        let asked = asked.format_desired();
        let text = format!("has {}, {}, and {asked} were asked", hw.cpus(), hw.memory);
        let todo = "add a server, or ask for less";
        degraded(row, "below asked", text, todo)
    })
}
