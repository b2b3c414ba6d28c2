
use std::collections::BTreeMap;

use super::found::HostEvidence;
use crate::fleet::{FleetId, ServerName};

/// Returns the fleet that the hosts' claims name. If there are several, `prefix` must select one.
pub fn select_fleet(
    servers: &BTreeMap<ServerName, HostEvidence>,
    prefix: Option<&str>,
) -> Result<FleetId, String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for claim in servers.values().filter_map(HostEvidence::claim) {
        // An unreadable claim has no fleet ID.
        if !claim.fleet.is_empty() {
            *counts.entry(&claim.fleet).or_default() += 1;
        }
    }
    let wanted = |fleet: &&str| prefix.is_none_or(|prefix| fleet.starts_with(prefix));
    let matching: Vec<&str> = counts.keys().copied().filter(wanted).collect();
    match (matching.as_slice(), prefix) {
        ([only], _) => Ok(FleetId((*only).to_owned())),
        ([], None) => Err(
            "no server that answers is claimed by a fleet: there is nothing to recover\nhint: `pooldeck` begins a new fleet"
                .to_owned(),
        ),
        ([], Some(prefix)) => Err(format!(
            "no server that answers is claimed by fleet `{prefix}`\nhint: {}",
            format_counts(&counts)
        )),
        (_, _) => Err(format!(
            "servers are claimed by more than one fleet: {}\nhint: name yours with `--fleet ID`; the servers of the others stay `not ours`",
            format_counts(&counts)
        )),
    }
}

fn format_counts(counts: &BTreeMap<&str, usize>) -> String {
    let parts = counts
        .iter()
        .map(|(fleet, count)| format!("{fleet} holds {count}"));
    let parts: Vec<String> = parts.collect();
    if parts.is_empty() {
        "no fleet holds a server that answers".to_owned()
    } else {
        parts.join(", ")
    }
}
