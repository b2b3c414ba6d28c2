//! BMC status for display, and the preview of a power change.

use jiff::Timestamp;
use pooldeck_model::{
    AutomationMode, Diagnostic, Pool, Role, ServerName,
    fleet::stay_off::StayOff,
    health::PoolHealth,
    host::{
        hardware_id::Ownership,
        power::{BmcStatus, Fencing, PowerAction, fencing},
    },
};
use pooldeck_state::store::snapshot::Snapshot;

use super::format;

/// Describes a server's BMC and its latest reading on one line. `None` if it has no BMC.
pub fn describe_bmc(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> Option<String> {
    let address = &snapshot.fleet.servers.get(name)?.bmc.as_ref()?.address;
    let Some(status) = BmcStatus::of(&snapshot.fleet, &snapshot.observed, name) else {
        return Some(format!("{address}, not read yet"));
    };

    let state = match status.permit(name, PowerAction::Status) {
        Ok(reading) if reading.ownership == Ownership::Verified => {
            format!("{address}, verified, power {}", reading.power)
        }
        Ok(reading) => format!("{address}, not verified, power {}", reading.power),
        Err(error) => error.summary(),
    };
    Some(format!(
        "{state} ({} ago)",
        format::age(now.duration_since(status.at))
    ))
}

/// Describes the health that a server's BMC last reported. `None` until a BMC has been contacted.
pub fn describe_bmc_health(snapshot: &Snapshot, name: &ServerName) -> Option<String> {
    let status = BmcStatus::of(&snapshot.fleet, &snapshot.observed, name)?;
    Some(match &status.health {
        Some(health) if status.reading.is_ok() => health.to_string(),
        Some(health) => format!("{health} when it last answered"),
        None => "unknown".to_owned(),
    })
}

/// Says in one sentence what `action` does to a server.
pub fn describe_effect(name: &ServerName, action: PowerAction) -> String {
    match action {
        PowerAction::Status => format!("Asks the BMC whether {name} is on, and changes nothing."),
        PowerAction::On => format!("Switches {name} on through its BMC, so that it boots."),
        PowerAction::Off => format!("Cuts the power of {name} through its BMC."),
        PowerAction::Cycle => format!("Switches {name} off and on again through its BMC."),
    }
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
    /// Previews `action` on a server.
    ///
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

        let mut preview = Self {
            title: format!("Power {action} {name}"),
            warnings: Vec::new(),
            risk: None,
            confirm: name.to_string(),
        };

        // Cycling a server that is already off interrupts nothing, and only starts it.
        if action.cuts_power() && fencing(fleet, observed, name, now) != Fencing::Off {
            preview.warn_of_power_loss(snapshot, name, now);
        } else if matches!(action, PowerAction::On | PowerAction::Cycle) {
            preview.warn_of_boot(snapshot, name);
        }

        if action != PowerAction::Status
            && let Some(pool) = fleet.pool_of(name)
            && let Some(fault) = PoolHealth::new(fleet, observed, pool, now).boot_fault(name)
        {
            preview.warnings.push(format!("on {name}, {}", fault.cause));
        }
        Ok(preview)
    }

    /// Adds the effects of cutting the power of a server that may be running.
    fn warn_of_power_loss(&mut self, snapshot: &Snapshot, name: &ServerName, now: Timestamp) {
        let fleet = &snapshot.fleet;
        self.risk = Some(format!("{name} loses power immediately"));
        self.warnings.push(format!(
            "{name} is not shut down first, so unwritten data is lost"
        ));
        if let Some(run) = fleet.busy.get(name) {
            self.warnings
                .push(format!("run {run} is changing {name} and is interrupted"));
        }

        let Some(pool) = fleet.pool_of(name) else {
            return;
        };
        self.warnings.extend(member_warnings(snapshot, pool, name));

        let health = PoolHealth::new(fleet, &snapshot.observed, pool, now);
        let pool = &pool.name;
        let quorum_risk = match health.voters_after_power_loss(name, &snapshot.losing_power()) {
            Ok(None) => return,
            Ok(Some(voters)) if voters.has_quorum() => {
                self.warnings
                    .push(format!("pool {pool} keeps etcd quorum with {voters}"));
                return;
            }
            Ok(Some(voters)) => {
                format!("pool {pool} loses etcd quorum and its API: {voters} remain")
            }
            Err(cause) => format!("pool {pool} may lose etcd quorum: {cause}"),
        };

        // Power commands must remain available in an emergency, so this is not an error. The
        // operator confirms with the pool's name instead.
        self.confirm = pool.to_string();
        self.risk = Some(quorum_risk.clone());
        self.warnings.push(quorum_risk);
    }

    /// Adds the effects of starting a server that still has the configuration of its former pool.
    fn warn_of_boot(&mut self, snapshot: &Snapshot, name: &ServerName) {
        if let Some(reason) = snapshot.fleet.must_stay_off(name) {
            if matches!(reason, StayOff::Replaced(_)) {
                self.risk = Some("the nodes may connect to the old cluster".to_owned());
            }
            self.warnings.push(reason.to_string());
        } else if let Some(cleanup) = snapshot.fleet.pending_cleanups.get(name) {
            self.warnings.push(format!(
                "its kubelet may register with pool {} again until it is cleaned",
                cleanup.pool
            ));
        }
    }
}

/// Describes what a member's power loss does to its pods, and whether auto-heal would replace it.
fn member_warnings(snapshot: &Snapshot, pool: &Pool, name: &ServerName) -> Vec<String> {
    let cluster = snapshot.observed.reachable_cluster(&pool.name);
    let pods = match cluster.and_then(|cluster| cluster.nodes.get(name.as_str())) {
        Some(node) => format::count(node.pods as usize, "pod"),
        None => "its pods".to_owned(),
    };
    let mut warnings = vec![format!(
        "{pods} in pool {} will stop without a drain",
        pool.name
    )];

    let settings = &pool.settings.automation;
    if settings.auto_heal == AutomationMode::Auto
        && pool.members[name].role == Role::Worker
        && !snapshot.fleet.maintenance_windows.contains_key(name)
    {
        let warning = format!(
            "auto-heal replaces {name} once it has been NotReady for {:#}; maintenance prevents that",
            settings.heal_after
        );
        warnings.push(warning);
    }
    warnings
}
