//! JSON output of `pooldeck server power`.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ServerName,
    host::{
        bmc_health::BmcHealth,
        hardware_id::Ownership,
        power::{BmcStatus, PowerAction, PowerState},
    },
};
use pooldeck_state::store::snapshot::Snapshot;
use pooldeck_status::power::PowerPreview;
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `server power`.
#[derive(Serialize, JsonSchema)]
pub struct PowerJson {
    server: String,
    action: PowerAction,
    /// The action was executed and verified. False for `status` and `--plan-only`.
    applied: bool,
    /// The value that `--confirm` requires, if any.
    confirm: Option<String>,
    warnings: Vec<String>,
    bmc: Option<BmcJson>,
}

impl PowerJson {
    pub fn new(
        snapshot: &Snapshot,
        name: &ServerName,
        action: PowerAction,
        preview: PowerPreview,
        applied: bool,
    ) -> Self {
        Self {
            server: name.to_string(),
            action,
            applied,
            confirm: preview.risk.is_some().then_some(preview.confirm),
            warnings: preview.warnings,
            bmc: BmcJson::new(snapshot, name),
        }
    }
}

/// A server's baseboard management controller and its latest reading.
#[derive(Serialize, JsonSchema)]
pub(super) struct BmcJson {
    address: String,
    checked_at: Option<Timestamp>,
    power: Option<PowerState>,
    /// The BMC reported this server's system UUID or serial number.
    verified: bool,
    /// Null if it is unknown. A fault stays here while the BMC cannot be read.
    health: Option<BmcHealth>,
    error: Option<Diagnostic>,
}

impl BmcJson {
    /// Returns `None` if the server is unknown or has no BMC.
    pub(super) fn new(snapshot: &Snapshot, name: &ServerName) -> Option<Self> {
        let bmc = snapshot.fleet.servers.get(name)?.bmc.as_ref()?;
        let status = BmcStatus::of(&snapshot.fleet, &snapshot.observed, name);

        // `permit` turns the reading into an error if the BMC belongs to another machine.
        let result = status.map(|status| status.permit(name, PowerAction::Status));
        let reading = result.clone().and_then(Result::ok);

        Some(Self {
            address: bmc.address.clone(),
            checked_at: status.map(|status| status.at),
            power: reading.map(|reading| reading.power),
            verified: reading.is_some_and(|reading| reading.ownership == Ownership::Verified),
            health: status.and_then(|status| status.health.clone()),
            error: result.and_then(Result::err),
        })
    }
}
