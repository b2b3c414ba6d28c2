//! What is wrong with the fleet as a whole: somebody said stop, the captain cannot see or keep what it should, the files are broken.

use super::{Health, Problem, ProblemTarget};
use crate::{
    status::ServerRow,
    store::{FREE_TO_START, heartbeat::ControllerStatus, snapshot::Snapshot},
};

/// With less free space than this where the store is, somebody should look before nothing starts any more.
const NEARLY_FULL: u64 = 1_000_000_000;

pub(super) fn all(snapshot: &Snapshot, servers: &[ServerRow]) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut say = |light, kind, text: String, todo: &str| {
        found.push(Problem::new(light, ProblemTarget::Fleet, kind, text, todo));
    };
    if let Some(stop) = &snapshot.stop {
        let text = format!("{} said stop, nothing new starts", stop.by);
        let todo = "`pooldeck stop --clear` lifts it";
        say(Health::Maintenance, "stopped", text, todo);
    }
    if let Some(first) = snapshot.inventory.problems.first() {
        let first = first.lines().next().unwrap_or_default();
        let text = format!("the inventory cannot be read, the last good one counts: {first}");
        let todo = "`pooldeck inventory check` names every mistake";
        say(Health::Degraded, "inventory", text, todo);
    }
    if let Some(captain) = &snapshot.captain {
        if let Some(reason) = &captain.backup_error {
            let text = format!("the store has no new copy on a server: {reason}");
            let todo = "where it names a server, look there; it is tried again by itself";
            say(Health::Degraded, "no copy", text, todo);
        }
        if let Some(free) = captain.store_free.filter(|free| free.0 < NEARLY_FULL) {
            let (megabytes, place) = (free.0 / 1_000_000, &snapshot.location);
            let is_full = free.0 < FREE_TO_START;
            let light = if is_full {
                Health::Down
            } else {
                Health::Degraded
            };
            let least = FREE_TO_START / 1_000_000;
            let text =
                format!("{megabytes} MB are free at {place}, below {least} MB nothing new starts");
            say(light, "store full", text, "free some space there");
        }
        found.extend(storm(captain, servers));
    }
    found
}

/// One line for all that the captain is blind to.
fn storm(captain: &ControllerStatus, servers: &[ServerRow]) -> Option<Problem> {
    captain.partition.as_ref()?;
    let gateway = captain.gateway.as_ref();
    let silent = gateway.and_then(|it| Some((it.address, it.unreachable_since()?)));
    let blind = servers.iter().filter(|row| row.partitioned);
    let text = match (blind.clone().count(), silent) {
        (0, Some((address, _))) => format!("the captain's gateway {address} is silent"),
        (count, _) => format!("{count} of {} servers are silent", servers.len()),
    };
    let first = silent.map_or_else(String::new, |(address, _)| {
        format!(", gateway {address} first")
    });
    let todo = format!("check the captain's network{first}; nothing new starts until then");
    let since = blind.filter_map(|row| row.since);
    let since = since.chain(silent.map(|(_, since)| since)).min();
    let problem = Problem::new(Health::Down, ProblemTarget::Fleet, "network", text, todo);
    Some(problem.since(since))
}
