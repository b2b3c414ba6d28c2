//! Responses of BMCs, as a JSON object from each URL path to its resource.

#[path = "../../../src/external/tests/clients/redfish/service.rs"]
mod service;

use pooldeck_model::{
    ErrorKind,
    host::{
        bmc_health::{BmcHealth, BmcSeverity},
        hardware_id::HardwareId,
        power::PowerAction,
    },
};
use serde_json::Value;

use self::service::{RedfishService, power};
use super::{Capture, replay};

#[test]
#[ignore = "needs recordings: `cargo xtask captures=DIRECTORY`"]
fn redfish() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    replay("redfish", |capture| runtime.block_on(check(capture)));
}

/// Requests a power cycle, and compares the result with each clause of the expected value.
async fn check(capture: &Capture) -> Result<(), String> {
    let resources: Value =
        serde_json::from_str(&capture.text).map_err(|error| error.to_string())?;
    let (host_path, configured) = paths(&capture.expected, &resources).ok_or("no such system")?;
    let system = &resources[host_path];

    let service = RedfishService::start(resources.clone(), None);
    let result = power(&service.bmc(configured), &dmi(system), PowerAction::Cycle).await;
    let resets = service.resets();
    let health = result
        .as_ref()
        .ok()
        .and_then(|status| status.health.as_ref());

    for clause in capture.expected.split("; ") {
        let holds = if clause.ends_with("cycle refused") {
            // A BMC that cannot be read proves nothing about its verification.
            let kind = result.as_ref().err().map(|error| error.kind);
            matches!(
                kind,
                Some(ErrorKind::FailedPrecondition | ErrorKind::Conflict)
            ) && resets.is_empty()
        } else if let Some(report) = clause.strip_prefix("the BMC reports ") {
            health.is_some_and(|health| reports(health, report))
        } else if clause == "cycle works" {
            let is_own = |reset: &String| reset.starts_with(&format!("{host_path} "));
            !resets.is_empty() && resets.iter().all(is_own)
        } else if clause == "verified" {
            // Only a verified BMC permits a cycle.
            result.is_ok()
        } else {
            return Err(format!("unknown clause `{clause}`"));
        };
        if !holds {
            return Err(format!("found {result:?} and the resets {resets:?}"));
        }
    }

    // Whatever else is expected, a fault in the recording must be reported.
    let has_fault = ["Health", "HealthRollup"].iter().any(|key| {
        matches!(
            system["Status"][*key].as_str(),
            Some("Warning" | "Critical")
        )
    });
    if result.is_ok() && has_fault && health.is_none_or(|health| health.severity == BmcSeverity::Ok)
    {
        return Err(format!("found the health {health:?}"));
    }
    Ok(())
}

/// Returns the path of the host's system, and the path in its inventory entry, which may be empty.
fn paths<'a>(expected: &str, resources: &'a Value) -> Option<(&'a str, &'a str)> {
    let members = resources["/redfish/v1/Systems"]["Members"].as_array()?;
    let mut paths = members.iter().filter_map(|link| link["@odata.id"].as_str());

    let Some(rest) = expected.strip_prefix("host ") else {
        let host =
            paths.find(|path| !resources[*path]["Actions"]["#ComputerSystem.Reset"].is_null());
        return Some((host?, ""));
    };
    let (ids, _) = rest.split_once(':')?;
    let (host, configured) = ids.split_once(" with the path of ")?;
    let find = |id: &str| paths.clone().find(|path| resources[*path]["Id"] == id);
    Some((find(host)?, find(configured)?))
}

/// Returns the DMI values of a system's host, which the recordings lack. On Dell servers, the serial
/// number is the service tag.
fn dmi(system: &Value) -> HardwareId {
    let text = |key: &str| system[key].as_str().unwrap_or_default();
    let is_dell = text("Manufacturer").starts_with("Dell");
    HardwareId::new(
        text("UUID"),
        text(if is_dell { "SKU" } else { "SerialNumber" }),
    )
}

/// Returns whether the finding has each word of `report`, such as `critical storage`. Text after a
/// comma is a remark.
fn reports(health: &BmcHealth, report: &str) -> bool {
    let words = report.split(',').next().unwrap_or_default();
    health
        .finding()
        .is_some_and(|finding| words.split(' ').all(|word| finding.message.contains(word)))
}
