//! Powers off a control plane that a restore has replaced and that cannot be cleaned. It still has the
//! cluster's CA and virtual IP.

use pooldeck_model::{
    Automation, AutomationMode, ServerName, hint,
    host::power::{Fencing, fencing},
    suggest,
};
use pooldeck_state::{
    status::runbook::replaced_control_plane,
    store::decision::{AutomaticChange, Decision, Verdict},
};

use super::scan::Scan;

pub(super) fn decide(scan: &Scan<'_>) -> Vec<Decision> {
    let cleanups = scan.snapshot.fleet.pending_cleanups.keys();
    cleanups.filter_map(|name| decision(scan, name)).collect()
}

fn decision(scan: &Scan<'_>, name: &ServerName) -> Option<Decision> {
    let (snapshot, fleet) = (scan.snapshot, &scan.snapshot.fleet);
    let cleanup = &fleet.pending_cleanups[name];
    let pool = fleet.pools.get(&cleanup.pool)?;
    snapshot.observed.servers.get(name)?.error.as_ref()?;
    // Act only once, so that an operator can power it on for its cleanup.
    let last_change = snapshot.records.get(name)?.last_power_change;
    if last_change.is_some_and(|(_, at)| cleanup.since <= at)
        || !snapshot.is_enabled(name)
        || fencing(fleet, &snapshot.observed, name, scan.now) != Fencing::On
    {
        return None;
    }
    replaced_control_plane(snapshot, name)?;
    let reason = format!(
        "a restore has replaced {name}, which still has the cluster's CA and virtual IP: power it off"
    );
    let verdict = match pool.automation.auto_heal {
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
