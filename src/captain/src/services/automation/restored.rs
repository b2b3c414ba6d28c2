//! Powers off a control plane that a restore has replaced and that cannot be cleaned. It still has the
//! cluster's CA and virtual IP.

use pooldeck_model::{
    Automation, AutomationMode, ServerName, hint,
    host::power::{Fencing, fencing},
    suggest,
};
use pooldeck_state::store::decision::{AutomaticChange, Decision, Verdict};

use super::scan::Scan;

/// Returns a decision for each replaced control plane that is unreachable but still powered on.
pub(super) fn decide(scan: &Scan<'_>) -> Vec<Decision> {
    let cleanups = scan.snapshot.fleet.pending_cleanups.keys();
    cleanups.filter_map(|name| decision(scan, name)).collect()
}

fn decision(scan: &Scan<'_>, name: &ServerName) -> Option<Decision> {
    let snapshot = scan.snapshot;
    let fleet = &snapshot.fleet;
    let cleanup = &fleet.pending_cleanups[name];
    let pool = fleet.pools.get(&cleanup.pool)?;

    // A server that SSH can reach is cleaned instead.
    let is_reachable = snapshot.observed.servers.get(name)?.error.is_none();
    if is_reachable {
        return None;
    }

    // Act only once, so that an operator can power it on for its cleanup.
    let last_change = snapshot.records.get(name)?.last_power_change;
    if last_change.is_some_and(|(_, at)| cleanup.since <= at) {
        return None;
    }

    let can_power_off = snapshot.is_enabled(name)
        && fencing(fleet, &snapshot.observed, name, scan.now) == Fencing::On;
    if !can_power_off || !fleet.replaced_control_planes.contains_key(name) {
        return None;
    }

    let reason = format!(
        "a restore has replaced {name}, which still has the cluster's CA and virtual IP: power it off"
    );
    let verdict = match pool.settings.automation.auto_heal {
        AutomationMode::Auto => Verdict::acting(reason, AutomaticChange::PowerOff(name.clone())),
        _ => Verdict::blocked(
            reason,
            hint!("run {}", suggest!("server power", "{name} off")),
        ),
    };
    Some(Decision {
        automation: Automation::AutoHeal,
        pool: pool.name.clone(),
        server: Some(name.clone()),
        verdict: scan.check(verdict),
    })
}
