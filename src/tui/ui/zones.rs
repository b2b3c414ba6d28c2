//! Worker counts per zone.

use std::collections::{BTreeMap, BTreeSet};

use crate::{model::ServerName, status::FleetStatus};

/// Formats worker counts as `a 3, b 3, c 2 → 3`. Empty if no worker has a zone.
pub fn words(
    status: &FleetStatus,
    before: &BTreeSet<ServerName>,
    after: &BTreeSet<ServerName>,
) -> String {
    let (before, after) = (status.zones(before), status.zones(after));
    let all: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    if all.iter().all(|zone| zone.is_empty()) {
        return String::new();
    }
    let count = |all: &BTreeMap<String, usize>, zone: &str| all.get(zone).copied().unwrap_or(0);
    let parts = all.into_iter().map(|zone| {
        let name = if zone.is_empty() { "none" } else { zone };
        match (count(&before, zone), count(&after, zone)) {
            (was, is) if was == is => format!("{name} {is}"),
            (was, is) => format!("{name} {was} → {is}"),
        }
    });
    parts.collect::<Vec<_>>().join(", ")
}
