//! The type of the result that each step reports.

use pooldeck_model::{
    cluster::{termination::UncleanStops, unavailable_workload::GateFinding},
    host::sync_latency::SyncLatency,
    pool::drill::DrillReport,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{plan::procedures::gates::WORKLOAD_REPORTERS, steps::Action};

/// The steps whose result is an [`UncleanStops`].
pub const CONTAINER_STOPPERS: [Action; 2] = [Action::StopPods, Action::PowerOff];

/// The step whose result is a [`SyncLatency`].
pub const DISK_MEASURER: Action = Action::Preflight;

/// Parses `json` as the result type of `action`, which drops unknown fields and bounds the depth.
///
/// Returns `None` if it has another shape, or if `action` reports no result.
pub fn normalize(action: Action, json: &str) -> Option<serde_json::Value> {
    match action {
        Action::MeasureDrill => round_trip::<DrillReport>(json),
        DISK_MEASURER => round_trip::<SyncLatency>(json),
        _ if CONTAINER_STOPPERS.contains(&action) => round_trip::<UncleanStops>(json),
        _ if WORKLOAD_REPORTERS.contains(&action) => round_trip::<Vec<GateFinding>>(json),
        _ => None,
    }
}

fn round_trip<T: DeserializeOwned + Serialize>(json: &str) -> Option<serde_json::Value> {
    serde_json::to_value(serde_json::from_str::<T>(json).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_values_never_reach_the_journal() {
        let nested = "[".repeat(125) + &"]".repeat(125);
        for action in Action::ALL {
            assert_eq!(normalize(action, &nested), None);
        }
        let fields = r#""workload":"a/b/c","available":0,"needed":1,"failing":true,"reason":"""#;
        let json = format!(r#"[{{{fields},"extra":{nested}}}]"#);
        let value = normalize(Action::Gate, &json).unwrap();
        assert!(!value.to_string().contains("extra"));
    }
}
