//! Converts the health data in smartctl's text output to the fields of its `--json` output.
//!
//! Public collections of drive reports have only the text.

use serde_json::{Value, json};

pub fn to_json(text: &str) -> Value {
    let mut report = json!({});
    let mut attributes = Vec::new();

    for line in text.lines() {
        let words: Vec<_> = line.split_whitespace().collect();
        attributes.extend(attribute(&words));

        match words[..] {
            ["0x07", "0x008", _size, value, ..] => {
                let table = json!([{"offset": 8, "value": number(value)}]);
                report["ata_device_statistics"] = json!({"pages": [{"number": 7, "table": table}]});
            }
            [
                operation @ ("read:" | "write:" | "verify:"),
                ..,
                uncorrected,
            ] => {
                report["scsi_error_counter_log"][operation.trim_end_matches(':')] =
                    json!({"total_uncorrected_errors": number(uncorrected)});
            }
            _ => add_field(&mut report, line),
        }
    }

    if !attributes.is_empty() {
        report["ata_smart_attributes"] = json!({"table": attributes});
    }
    report
}

/// Adds the value of a line `LABEL: VALUE`, if it is about health.
fn add_field(report: &mut Value, line: &str) {
    const NVME: &str = "nvme_smart_health_information_log";
    let Some((label, value)) = line.split_once(':') else {
        return;
    };

    let value = value.trim();
    match label {
        "SMART overall-health self-assessment test result" => {
            report["smart_status"]["passed"] = json!(value == "PASSED");
        }
        "SMART Health Status" => {
            report["device"]["protocol"] = json!("SCSI");
            report["smart_status"]["passed"] = json!(value == "OK");
        }
        "Critical Warning" => report[NVME]["critical_warning"] = json!(number(value)),
        "Percentage Used" => report[NVME]["percentage_used"] = json!(number(value)),
        "Media and Data Integrity Errors" => report[NVME]["media_errors"] = json!(number(value)),
        "Elements in grown defect list" => report["scsi_grown_defect_list"] = json!(number(value)),
        "Percentage used endurance indicator" => {
            report["scsi_percentage_used_endurance_indicator"] = json!(number(value));
        }
        _ => {}
    }
}

/// Converts a row of the ATA attribute table, in the format of `smartctl -x` or of `smartctl -a`.
fn attribute(words: &[&str]) -> Option<Value> {
    let [id, name, flags, value, _worst, _threshold, rest @ ..] = words else {
        return None;
    };
    let (failed, raw) = match rest {
        ["Pre-fail" | "Old_age", _updated, failed, raw @ ..] => (failed, raw),
        [failed, raw @ ..] => (failed, raw),
        [] => return None,
    };
    let when_failed = match *failed {
        "-" => "",
        "NOW" | "FAILING_NOW" => "now",
        "Past" | "In_the_past" => "past",
        _ => return None,
    };

    // `-x` prints the flags as `PO--CK`, starting with the lowest bit.
    let flags = number(flags).unwrap_or_else(|| {
        let letters = flags.chars().take(8).enumerate();
        letters
            .filter(|(_, letter)| *letter != '-')
            .map(|(bit, _)| 1_u64 << bit)
            .sum()
    });
    Some(json!({
        "id": id.parse::<u8>().ok()?,
        "name": name,
        "value": number(value),
        "when_failed": when_failed,
        "flags": {"value": flags},
        "raw": {"value": number(raw.first()?), "string": raw.join(" ")},
    }))
}

/// Parses `0x04`, `91%` or `1,024`. The separator of thousands depends on the locale.
fn number(text: &str) -> Option<u64> {
    if let Some(digits) = text.strip_prefix("0x") {
        return u64::from_str_radix(digits, 16).ok();
    }

    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    digits.parse().ok()
}
