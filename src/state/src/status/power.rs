//! BMC status for display, and the preview of a power change.

use jiff::Timestamp;
use pooldeck_model::{
    AutomationMode, Diagnostic, Pool, Role, ServerName,
    cluster::etcd::Voters,
    health::PoolHealth,
    host::{
        hardware_id::Ownership,
        power::{BmcStatus, Fencing, PowerAction, fencing},
    },
};

use super::{format, runbook};
use crate::store::snapshot::Snapshot;

/// Describes a server's BMC and its latest reading on one line. `None` if it has no BMC.
pub fn describe_bmc(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> Option<String> {
    let address = &snapshot.fleet.servers.get(name)?.bmc.as_ref()?.address;
    let Some(status) = BmcStatus::of(&snapshot.fleet, &snapshot.observed, name) else {
        return Some(format!("{address}, not read yet"));
    };
    let state = match status.permit(name, PowerAction::Status) {
        Ok(it) if it.ownership == Ownership::Verified => {
            format!("{address}, verified, power {}", it.power)
        }
        Ok(it) => format!("{address}, not verified, power {}", it.power),
        Err(error) => error.summary(),
    };
    Some(format!(
        "{state} ({} ago)",
        format::age(now.duration_since(status.at))
    ))
}

/// What a power change would do.
#[derive(Debug)]
pub struct PowerPreview {
    /// For example `Power off s03`.
    pub title: String,
    pub warnings: Vec<String>,
    /// Why the operator must type [`Self::confirm`], if that is required.
    pub risk: Option<String>,
    /// The server's name, or the pool's if it may lose etcd quorum.
    pub confirm: String,
}

impl PowerPreview {
    /// # Errors
    /// If the action is not allowed whatever the BMC reports.
    pub fn new(
        snapshot: &Snapshot,
        name: &ServerName,
        action: PowerAction,
        now: Timestamp,
    ) -> Result<Self, Diagnostic> {
        let Snapshot {
            fleet, observed, ..
        } = snapshot;
        snapshot.bmc_for(name, action)?;
        let interrupts = action.cuts_power() && fencing(fleet, observed, name, now) != Fencing::Off;
        let mut warnings = Vec::new();
        let (mut risk, mut confirm) = (None, name.to_string());
        if interrupts {
            risk = Some(format!("{name} loses power immediately"));
            warnings.push(format!(
                "{name} is not shut down first, so unwritten data is lost"
            ));
            warnings.extend(
                fleet
                    .busy
                    .get(name)
                    .map(|run| format!("run {run} is changing {name} and is interrupted")),
            );
            if let Some(pool) = fleet.pool_of(name) {
                warnings.extend(member_warnings(snapshot, pool, name));
                let health = PoolHealth::new(fleet, observed, pool, now);
                let remaining = health.voters_after_power_loss(name, &snapshot.losing_power());
                let pool = &pool.name;
                let warning = match remaining {
                    Ok(None) => None,
                    Ok(Some(it)) if it.has_quorum() => {
                        Some(format!("pool {pool} keeps etcd quorum with {it}"))
                    }
                    Ok(Some(it)) => Some(format!(
                        "pool {pool} loses etcd quorum and its API: {it} remain"
                    )),
                    Err(cause) => Some(format!("pool {pool} may lose etcd quorum: {cause}")),
                };
                if !remaining.is_ok_and(|it| it.is_none_or(Voters::has_quorum)) {
                    (risk, confirm) = (warning.clone(), pool.to_string());
                }
                warnings.extend(warning);
            }
        } else if matches!(action, PowerAction::On | PowerAction::Cycle) {
            if let Some(warning) = runbook::replaced_control_plane(snapshot, name) {
                risk = Some("the nodes may connect to the old cluster".to_owned());
                warnings.push(warning);
            } else if let Some(cleanup) = fleet.pending_cleanups.get(name) {
                warnings.push(format!(
                    "its kubelet may register with pool {} again until it is cleaned",
                    cleanup.pool
                ));
            }
        }
        Ok(Self {
            title: format!("Power {action} {name}"),
            warnings,
            risk,
            confirm,
        })
    }
}

fn member_warnings(snapshot: &Snapshot, pool: &Pool, name: &ServerName) -> Vec<String> {
    let cluster = snapshot.observed.reachable_cluster(&pool.name);
    let node = |name: &ServerName| cluster?.nodes.get(name.as_str());
    let pods = node(name).map_or_else(
        || "its pods".to_owned(),
        |it| format::count(it.pods as usize, "pod"),
    );
    let mut warnings = vec![format!(
        "{pods} in pool {} will stop without a drain",
        pool.name
    )];
    let settings = &pool.automation;
    if settings.auto_heal == AutomationMode::Auto
        && pool.members[name].role == Role::Worker
        && !snapshot.fleet.maintenance_windows.contains_key(name)
    {
        warnings.push(format!("auto-heal replaces {name} once it has been NotReady for {:#}; maintenance prevents that", settings.heal_after));
    }
    warnings
}
