//! What the list of problems says already and belongs here: the fleet's and the runs' problems, and servers that no record explains.

use super::{Area, Finding, FleetStatus};
use crate::{
    model::{ConnectErrorKind, ServerName},
    status::{Problem, ProblemTarget},
};

/// Kinds of servers' problems that are more than a server that is off.
const UNEXPLAINED: [&str; 3] = ["no-node", "not-listed", "leftovers"];

/// Host keys, and who has another machine's name, are a person's to judge.
const JUDGED: [ConnectErrorKind; 3] = [
    ConnectErrorKind::HostKeyUnknown,
    ConnectErrorKind::HostKeyChanged,
    ConnectErrorKind::MachineIdMismatch,
];

pub(super) fn all(world: &FleetStatus) -> Vec<Finding> {
    let counted = world.problems.iter().filter(|it| it.acknowledged.is_none());
    counted.filter_map(|it| finding(world, it)).collect()
}

fn finding(world: &FleetStatus, problem: &Problem) -> Option<Finding> {
    let area = match &problem.target {
        ProblemTarget::Fleet => area(problem),
        ProblemTarget::Run(_) => Area::Runs,
        ProblemTarget::Server(server) if is_ours(world, server, problem) => Area::Servers,
        ProblemTarget::Server(_) | ProblemTarget::Pool(_) => return None,
    };
    let severity = problem.severity();
    let (text, todo) = (problem.message.as_str(), problem.hint.as_str());
    Some(Finding::new(severity, (area, &problem.subject), text, todo))
}

fn kind(problem: &Problem) -> &str {
    let id = problem.id.as_str();
    id.split_once('/').map_or(id, |(_, kind)| kind)
}

fn area(problem: &Problem) -> Area {
    match kind(problem) {
        "no-copy" => Area::Backups,
        "inventory" => Area::Inventory,
        "store-full" => Area::Store,
        _ => Area::Captain,
    }
}

/// True for what a person has to look into, and not only to switch on.
fn is_ours(world: &FleetStatus, server: &ServerName, problem: &Problem) -> bool {
    let seen = world.snapshot.observed.servers.get(server);
    let trouble = seen.and_then(|seen| Some(seen.error.as_ref()?.kind));
    UNEXPLAINED.contains(&kind(problem)) || trouble.is_some_and(|it| JUDGED.contains(&it))
}
