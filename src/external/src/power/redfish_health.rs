//! Reads a server's health from its Redfish `ComputerSystem` and `Chassis` resources.
//!
//! The standard names only memory and processors there. HPE iLO and Dell iDRAC add a summary of the
//! other subsystems, so those are named without a request for each drive and power supply.

use pooldeck_model::host::bmc_health::{BmcHealth, BmcSeverity, Subsystem};
use serde_json::Value;

/// The members of `Oem.Hpe.AggregateHealthStatus`. Each has a `Status`.
const HPE_SUBSYSTEMS: [(&str, Subsystem); 8] = [
    ("Storage", Subsystem::Storage),
    ("PowerSupplies", Subsystem::PowerSupply),
    ("Fans", Subsystem::Fans),
    ("Temperatures", Subsystem::Temperature),
    ("Memory", Subsystem::Memory),
    ("Processors", Subsystem::Processors),
    ("SmartStorageBattery", Subsystem::Battery),
    ("Network", Subsystem::Network),
];

/// The members of `Oem.Dell.DellSystem`. Each is a string.
const DELL_SUBSYSTEMS: [(&str, Subsystem); 10] = [
    ("StorageRollupStatus", Subsystem::Storage),
    ("PSRollupStatus", Subsystem::PowerSupply),
    ("FanRollupStatus", Subsystem::Fans),
    ("TempRollupStatus", Subsystem::Temperature),
    ("VoltRollupStatus", Subsystem::Voltage),
    ("SysMemPrimaryStatus", Subsystem::Memory),
    ("CPURollupStatus", Subsystem::Processors),
    ("BatteryRollupStatus", Subsystem::Battery),
    ("IntrusionRollupStatus", Subsystem::ChassisIntrusion),
    ("SELRollupStatus", Subsystem::EventLog),
];

/// Returns `None` if neither resource reports its health. `chassis` is null if it was not read.
pub(super) fn parse(system: &Value, chassis: &Value) -> Option<BmcHealth> {
    let hpe = &system["Oem"]["Hpe"]["AggregateHealthStatus"];
    let dell = &system["Oem"]["Dell"]["DellSystem"];

    let mut states = vec![
        (Subsystem::Memory, status(&system["MemorySummary"])),
        (Subsystem::Processors, status(&system["ProcessorSummary"])),
    ];
    states.extend(HPE_SUBSYSTEMS.map(|(key, subsystem)| (subsystem, status(&hpe[key]))));
    states.extend(DELL_SUBSYSTEMS.map(|(key, subsystem)| (subsystem, severity(&dell[key]))));

    let known = states
        .into_iter()
        .filter_map(|(subsystem, state)| Some((subsystem, state?)));
    BmcHealth::new(status(system).max(status(chassis)), known)
}

/// Returns the worse of a resource's own health and that of the resources below it.
fn status(resource: &Value) -> Option<BmcSeverity> {
    let status = &resource["Status"];
    severity(&status["Health"]).max(severity(&status["HealthRollup"]))
}

/// `Degraded` and `Error` are Dell's terms. Anything else, such as `Unknown` or null, is `None`.
fn severity(value: &Value) -> Option<BmcSeverity> {
    match value.as_str()?.to_ascii_lowercase().as_str() {
        "ok" => Some(BmcSeverity::Ok),
        "warning" | "degraded" => Some(BmcSeverity::Warning),
        "critical" | "error" => Some(BmcSeverity::Critical),
        _ => None,
    }
}
