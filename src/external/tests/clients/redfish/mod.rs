//! The Redfish client: which system it controls, the health that it reads and the certificates that it trusts.

mod certificates;
mod service;

use pooldeck_model::{
    ErrorKind,
    host::{hardware_id::HardwareId, power::PowerAction},
};
use serde_json::{Value, json};

use self::service::{RedfishService, power};

const UUID_A: &str = "f0112233-4455-6677-8899-aabbccddee0f";
const UUID_B: &str = "4c4c4544-0042-3510-8052-b4c04f4e4d32";

fn path(id: &str) -> String {
    format!("/redfish/v1/Systems/{id}")
}

/// Returns a running system with a reset action.
fn system(id: &str, uuid: &str, serial: &str) -> Value {
    json!({
        "@odata.id": path(id),
        "UUID": uuid,
        "SerialNumber": serial,
        "PowerState": "On",
        "Actions": {"#ComputerSystem.Reset": {"target": format!("{}/Reset", path(id))}},
    })
}

/// Returns the resources of a BMC that lists these systems.
fn listing(systems: &[(&str, Value)]) -> Value {
    let links = systems.iter().map(|(id, _)| json!({"@odata.id": path(id)}));
    let mut resources = json!({"/redfish/v1/Systems": {"Members": links.collect::<Vec<_>>()}});
    for (id, system) in systems {
        resources[path(id)] = system.clone();
    }
    resources
}

#[tokio::test]
async fn identity_that_a_sibling_may_share_never_permits_a_cycle() {
    let host = HardwareId::new(UUID_A, "BLADE7");
    // The UUID and serial number of the configured system, its sibling, and whether it is cycled.
    for ((uuid, serial), sibling, is_cycled) in [
        (("", "BLADE7"), system("0", "", "blade7"), false),
        ((UUID_A, ""), system("0", UUID_A, ""), false),
        (("", "BLADE7"), json!(500), false),
        (("", "BLADE7"), system("0", "", "BLADE8"), true),
        ((UUID_A, "BLADE7"), system("0", UUID_B, "BLADE7"), true),
        ((UUID_A, "BLADE7"), system("0", UUID_A, "BLADE8"), true),
        ((UUID_A, "BLADE7"), json!(500), true),
    ] {
        let resources = listing(&[("0", sibling), ("1", system("1", uuid, serial))]);
        let service = RedfishService::start(resources.clone(), None);
        let result = power(&service.bmc(&path("1")), &host, PowerAction::Cycle).await;

        let expected = if is_cycled {
            (None, 2)
        } else {
            (Some(ErrorKind::FailedPrecondition), 0)
        };
        let found = (result.err().map(|error| error.kind), service.resets().len());
        assert_eq!(found, expected, "{resources}");
    }
}

#[tokio::test]
async fn system_is_not_its_own_sibling_under_another_path() {
    let own = system("1", "", "SN01");
    let mut resources = listing(&[("1", own.clone())]);
    resources[path("Self")] = own;
    let service = RedfishService::start(resources, None);

    let host = HardwareId::new("", "SN01");
    for id in ["1/", "Self"] {
        power(&service.bmc(&path(id)), &host, PowerAction::Cycle)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn only_system_with_a_reset_action_is_chosen() {
    let host = HardwareId::new(UUID_A, "");
    for baseboard in [json!({"UUID": UUID_B, "PowerState": "On"}), json!(404)] {
        let resources = listing(&[("GPUs", baseboard), ("Host", system("Host", UUID_A, ""))]);
        let service = RedfishService::start(resources, None);
        power(&service.bmc(""), &host, PowerAction::Cycle)
            .await
            .unwrap();

        let expected = ["ForceOff", "On"].map(|reset| format!("{} {reset}", path("Host")));
        assert_eq!(service.resets(), expected);
    }
}

#[tokio::test]
async fn choice_between_several_hosts_is_left_to_the_operator() {
    let host = HardwareId::new(UUID_A, "");
    for (other, cause) in [
        (
            system("1", UUID_B, ""),
            "/redfish/v1/Systems/0, /redfish/v1/Systems/1",
        ),
        (json!(503), "503"),
    ] {
        let resources = listing(&[("0", system("0", UUID_A, "")), ("1", other)]);
        let service = RedfishService::start(resources, None);
        let error = power(&service.bmc(""), &host, PowerAction::On)
            .await
            .unwrap_err();
        assert!(error.summary().contains(cause), "{error:?}");
    }
}

#[tokio::test]
async fn health_names_the_subsystems_with_a_fault() {
    let status = |health: &str| json!({"Status": {"Health": health}});
    let hpe = |key: &str| json!({"Hpe": {"AggregateHealthStatus": {key: status("Warning")}}});
    let dell = json!({"Dell": {"DellSystem": {
        "PSRollupStatus": "Error", "FanRollupStatus": "OK", "StorageRollupStatus": null, "SELRollupStatus": "Error",
    }}});
    let chassis =
        |id: &str| json!({"Chassis": [{"@odata.id": format!("/redfish/v1/Chassis/{id}")}]});

    // The system's own health, one more of its properties, and the result.
    for (health, key, value, expected) in [
        ("OK", "Oem", json!({}), Some("ok")),
        ("Unknown", "MemorySummary", status("OK"), None),
        (
            "",
            "Status",
            json!({"Health": "OK", "HealthRollup": "Warning"}),
            Some("warning"),
        ),
        (
            "Critical",
            "MemorySummary",
            status("Critical"),
            Some("critical (memory)"),
        ),
        (
            "Critical",
            "Oem",
            dell,
            Some("critical (power supply, event log)"),
        ),
        ("OK", "Oem", hpe("Storage"), Some("warning (storage)")),
        ("OK", "Oem", hpe("Network"), Some("ok")),
        ("Warning", "Oem", hpe("Network"), Some("ok")),
        ("OK", "Links", chassis("1"), Some("critical")),
        ("OK", "Links", chassis("missing"), Some("ok")),
    ] {
        let mut own = system("1", UUID_A, "");
        own["Status"] = json!({"Health": health});
        own[key] = value;
        let mut resources = listing(&[("1", own.clone())]);
        resources["/redfish/v1/Chassis/1"] = status("Critical");

        let service = RedfishService::start(resources, None);
        let read = power(
            &service.bmc(""),
            &HardwareId::default(),
            PowerAction::Status,
        )
        .await;
        let found = read.unwrap().health.map(|health| health.to_string());
        assert_eq!(found.as_deref(), expected, "{own}");
    }
}

#[tokio::test]
async fn oversized_response_is_rejected() {
    let mut own = system("1", UUID_A, "");
    own["Description"] = json!("x".repeat(1 << 20));
    let service = RedfishService::start(listing(&[("1", own)]), None);

    let read = power(
        &service.bmc(""),
        &HardwareId::default(),
        PowerAction::Status,
    )
    .await;
    assert!(read.unwrap_err().summary().contains("larger than 1 MiB"));
}
