//! Replays recorded `smartctl` output through the probe. Each file describes one disk.

use serde_json::Value;

use super::{check_severity, replay, smart_text};
use crate::harness::{Host, Reply};

/// Probes a server with the disk of `report` and a healthy one, which must not hide it.
fn check(report: &Value, expected: &str) -> Result<(), String> {
    let mut host = Host::new();
    host.root().install_command("/usr/bin/smartctl");
    let scan = ["/dev/sda -d scsi", "/dev/nvme0 -d nvme"];
    host.reply("smartctl --scan", Reply::lines(scan));
    host.reply("smartctl /dev/sda", Reply::out(report.to_string()));
    let healthy = r#"{"smart_status":{"passed":true}}"#;
    host.reply("smartctl /dev/nvme0", Reply::out(healthy));

    let devices = host.probe("hardware_health").devices;
    let unknown = devices.describe_unmonitored_disks();
    if expected.starts_with("health shown as unknown") {
        return match unknown {
            Some(text) if text.contains("sda") => Ok(()),
            _ => Err("its health is not shown as unknown".to_owned()),
        };
    }
    if let Some(unknown) = unknown {
        return Err(format!("the health is {unknown}"));
    }

    let Some(severity) = expected.strip_suffix(" (wear)") else {
        return check_severity(expected, &devices.faults);
    };
    check_severity(severity, &devices.faults)?;
    match devices.faults.first() {
        Some(fault) if fault.message.contains("write endurance") => Ok(()),
        other => Err(format!("found {other:?}")),
    }
}

#[test]
#[ignore = "needs recordings: `cargo xtask captures=DIRECTORY`"]
fn json() {
    replay("smart", |capture| {
        let report: Value =
            serde_json::from_str(&capture.text).map_err(|error| error.to_string())?;
        check(&report, &capture.expected)
    });
}

#[test]
#[ignore = "needs recordings: `cargo xtask captures=DIRECTORY`"]
fn text() {
    replay("smart-text", |capture| {
        check(&smart_text::to_json(&capture.text), &capture.expected)
    });
}
