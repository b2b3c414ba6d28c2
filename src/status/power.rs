//! BMC status for display, and the preview of a power change.

use jiff::Timestamp;

use super::{FleetStatus, format, runbook};
use crate::{
    model::{
        AutomationMode, Diagnostic, NodeStatus, Pool, Role, ServerName,
        hardware_id::Ownership,
        power::{BmcStatus, Fencing, PowerAction, PowerState, fencing},
    },
    store::snapshot::Snapshot,
};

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
    /// Why the operator must type the server's name, if that is required.
    pub risk: Option<String>,
}

impl PowerPreview {
    /// # Errors
    /// If the action is not allowed whatever the BMC reports.
    pub fn new(
        status: &FleetStatus,
        name: &ServerName,
        action: PowerAction,
        now: Timestamp,
    ) -> Result<Self, Diagnostic> {
        let Snapshot {
            fleet, observed, ..
        } = &status.snapshot;
        status.snapshot.bmc_for(name, action)?;
        let interrupts = action.cuts_power() && fencing(fleet, observed, name, now) != Fencing::Off;
        let mut warnings = Vec::new();
        let mut risk = None;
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
                warnings.extend(member_warnings(status, pool, name, now));
            }
        } else if matches!(action, PowerAction::On | PowerAction::Cycle) {
            if let Some(warning) = runbook::replaced_control_plane(&status.snapshot, name) {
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
        })
    }
}

fn member_warnings(
    status: &FleetStatus,
    pool: &Pool,
    name: &ServerName,
    now: Timestamp,
) -> Vec<String> {
    let cluster = status.cluster(&pool.name, now);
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
        && !status.snapshot.fleet.maintenance_windows.contains_key(name)
    {
        warnings.push(format!("auto-heal replaces {name} once it has been NotReady for {:#}; maintenance prevents that", settings.heal_after));
    }
    let voters: Vec<_> = pool
        .with_role(Role::ControlPlane)
        .map(|(name, _)| name)
        .collect();
    if voters.contains(&name) {
        // A Node stays Ready for most of a minute after its server has failed.
        let is_up = |name: &ServerName| {
            let Snapshot {
                fleet, observed, ..
            } = &status.snapshot;
            let ssh = observed.servers.get(name);
            let off_since = BmcStatus::of(fleet, observed, name)
                .filter(|it| {
                    it.reading
                        .as_ref()
                        .is_ok_and(|it| it.power == PowerState::Off)
                })
                .map(|it| it.at);
            ssh.is_some_and(|it| it.error.is_none() && it.last_seen > off_since)
                && node(name).is_some_and(NodeStatus::is_kubelet_up)
        };
        let left = voters.iter().filter(|it| **it != name && is_up(it)).count();
        let (pool, all) = (&pool.name, voters.len());
        warnings.push(if cluster.is_none() && all > 1 {
            format!("pool {pool} may lose etcd quorum: the state of its control planes is unknown")
        } else if left > all / 2 {
            format!("pool {pool} keeps etcd quorum with {left} of {all} control planes")
        } else {
            format!(
                "pool {pool} loses etcd quorum and its API: {left} of {all} control planes remain"
            )
        });
    }
    warnings
}
