//! What is wrong with a server. What somebody works on, or was never offered, is nobody's problem.

use std::net::IpAddr;

use super::{Health, Problem, ProblemTarget};
use crate::{
    model::{ConnectErrorKind, Facts, Role, ServerName, ServerState},
    status::ServerRow,
    store::snapshot::Snapshot,
};

pub(super) fn of(snapshot: &Snapshot, row: &ServerRow) -> Option<Problem> {
    let target = ProblemTarget::Server(row.name.clone());
    match (&row.state, row.health) {
        (ServerState::Disabled, _) | (_, Health::Maintenance) => None,
        // Who worked on it has gone, or forgot it: nobody lifts the cordon but a person.
        (ServerState::Member(_), _) if row.maintenance.is_some() && row.condition == "cordoned" => {
            let text = "its maintenance is over, still cordoned";
            let todo = format!("`pooldeck server return {}`", row.name);
            let over = row.maintenance.as_ref().map(|it| it.note.until);
            let kind = "maintenance over";
            Some(Problem::new(row.health, target, kind, text, todo).since(over))
        }
        (ServerState::NeedsCleanup(reason), _) => {
            let todo = way_to_clean(snapshot, &row.name);
            Some(Problem::new(
                Health::Unavailable,
                target,
                "leftovers",
                reason,
                todo,
            ))
        }
        (_, Health::Degraded | Health::Down) => {
            let pool = row
                .pool
                .as_ref()
                .map(|pool| format!("of {pool}: "))
                .unwrap_or_default();
            let (text, todo) = (format!("{pool}{}", row.condition), row.way_out(snapshot));
            Some(Problem::new(row.health, target, kind(row), text, todo).since(row.since))
        }
        _ => expectation(snapshot, row).map(|text| {
            let todo = "look for a part that died, or set what is expected right";
            Problem::new(Health::Degraded, target, "not as expected", text, todo)
        }),
    }
}

/// Under which an acknowledgement is kept: a machine that boots again and again is refused in turns with silence, and one problem.
fn kind(row: &ServerRow) -> &str {
    let silent = ConnectErrorKind::ALL
        .into_iter()
        .filter(|kind| kind.is_offline());
    let is_silent = silent
        .map(ConnectErrorKind::label)
        .any(|words| words == row.condition);
    if is_silent {
        ConnectErrorKind::Unreachable.label()
    } else {
        &row.condition
    }
}

/// Who is silent or was withdrawn is cleaned by nobody's command.
fn way_to_clean(snapshot: &Snapshot, name: &ServerName) -> String {
    let seen = snapshot.observed.servers.get(name);
    let facts = seen.and_then(|seen| seen.facts.as_ref());
    let debt = snapshot.fleet.pending_cleanups.get(name).zip(facts);
    if !snapshot.is_enabled(name) {
        "offer it again, so that it can be cleaned".to_owned()
    } else if seen.is_none_or(|seen| seen.error.is_some()) {
        "it can be cleaned once it answers".to_owned()
    } else if debt.is_some_and(|(debt, facts)| debt.may_be_obsolete(facts)) {
        format!("a later run has taken it since: see `kubectl get node {name}` before you clean it")
    } else {
        format!("`pooldeck server clean {name}` shows what would go")
    }
}

/// What keeps a member's pods from the others', while it looks well by itself.
pub(super) fn network(snapshot: &Snapshot, row: &ServerRow) -> Vec<Problem> {
    let (name, pool) = (&row.name, snapshot.fleet.pool_of(&row.name));
    let member = pool.and_then(|pool| Some((&pool.name, pool.members.get(name)?)));
    let Some((pool, member)) = member.filter(|_| row.health != Health::Maintenance) else {
        return Vec::new();
    };
    let problem = |kind, text: String, todo: String| {
        let target = ProblemTarget::Server(name.clone());
        Problem::new(Health::Degraded, target, kind, text, todo)
    };
    let seen = snapshot.observed.servers.get(name);
    let seen = seen.filter(|seen| seen.error.is_none());
    let missed = member.stale_routes.map(|run| {
        let text = format!("has missed the routes of {pool} that run {run} sent");
        let now = match seen {
            Some(_) if snapshot.is_enabled(name) => {
                format!("; `pooldeck pool resize {pool}` sends them now")
            }
            _ => String::new(),
        };
        let todo = format!("they are sent when it answers{now}");
        problem("routes missed", text, todo)
    });
    let moved = seen.and_then(|seen| seen.facts.as_ref());
    let moved = moved.filter(|facts| has_lost(facts, member.address));
    let moved = moved.map(|_| {
        let text = format!("has no longer its node address {}", member.address);
        let workers = snapshot.fleet.pools[pool].with_role(Role::Worker).count();
        let anew = match member.role {
            Role::Worker if workers > 1 => format!(
                ", or take it out and add it anew: `pooldeck pool resize {pool} --remove {name}`"
            ),
            _ => String::new(),
        };
        problem(
            "node address",
            text,
            format!("give it that one again, for good{anew}"),
        )
    });
    missed.into_iter().chain(moved).collect()
}

/// True when addresses were found on it, and that one is not among them.
fn has_lost(facts: &Facts, address: IpAddr) -> bool {
    let is = |text: &String| {
        let own = text.split('/').next().and_then(|own| own.parse().ok());
        own == Some(address)
    };
    !facts.addresses.is_empty() && !facts.addresses.iter().any(is)
}

/// What the operator expects and what was found: a dead DIMM shows itself here.
fn expectation(snapshot: &Snapshot, row: &ServerRow) -> Option<String> {
    let expect = snapshot.fleet.servers.get(&row.name)?.expected;
    let found = row.capacity?;
    if let Some(cores) = expect.cores
        && cores != found.cores
    {
        return Some(format!("{} found, {cores} expected", found.cpus()));
    }
    let memory = expect.memory?;
    // The kernel keeps a few percent of the installed memory for itself.
    let short = found.memory.0 * 100 < memory.0 * 94;
    short.then(|| format!("{} found, {memory} expected", found.memory))
}
