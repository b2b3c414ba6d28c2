//! Brings the stored schedules and fits within the bounds that format 22 checks when it decodes them.
//!
//! Format 21 accepted any number of pods from an API client, and any time for `--keep-until`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::store::snapshot::decode;

const MAX_PODS: u64 = 150_000;

/// The start of the year 2200.
const LATEST_TIME: Timestamp = Timestamp::constant(7_258_118_400, 0);

pub(super) fn clamp_to_bounds(records: &mut BTreeMap<String, String>) {
    for (key, text) in records {
        // A damaged record is reported after the migrations.
        if (key.starts_with("pool/") || key.starts_with("run/"))
            && let Ok(mut record) = decode::<Value>(key, text)
        {
            let original = record.clone();
            clamp_within(&mut record);
            if record != original {
                *text = record.to_string();
            }
        }
    }
}

/// Clamps each schedule and fit in `value`. A plan has them in its request, its pools and its steps.
fn clamp_within(value: &mut Value) {
    let is_fit = value["survive"].is_u64() && value["requests"].is_array();
    if is_fit {
        clamp_number(value.pointer_mut("/pods"), 1, MAX_PODS);
        clamp_number(value.pointer_mut("/requests/0"), 0, u32::MAX.into());
    }

    let is_schedule = value["lead"].is_string() && value["min"].is_object();
    if is_schedule {
        for field in ["from", "until"] {
            let time = value[field].as_str().and_then(|text| text.parse().ok());
            if time > Some(LATEST_TIME) {
                value[field] = LATEST_TIME.to_string().into();
            }
        }
    }

    match value {
        Value::Object(fields) => fields.values_mut().for_each(clamp_within),
        Value::Array(items) => items.iter_mut().for_each(clamp_within),
        _ => (),
    }
}

fn clamp_number(value: Option<&mut Value>, min: u64, max: u64) {
    if let Some(value) = value
        && let Some(number) = value.as_u64()
    {
        *value = number.clamp(min, max).into();
    }
}
