//! The results that steps report. A node writes them, so only values of the expected type are journaled.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Run, StepState};
use crate::{
    model::{
        drill::DrillReport,
        script_output::{self, RecordTag},
        unavailable_workload::UnavailableWorkload,
    },
    plan::gates::WORKLOAD_REPORTERS,
    steps::{Action, NodeEffect},
};

/// Size limit for a step result. Larger ones are ignored.
const MAX_RESULT_BYTES: usize = 4096;

/// The JSON value that a step's check, or a gate that is still waiting, printed as a `result` record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepResult {
    pub action: Action,
    pub value: serde_json::Value,
    /// The duration of the run's first reboot, if that preceded the result. It is kept here because
    /// the steps of old runs are pruned.
    pub reboot_seconds: Option<u32>,
}

impl StepResult {
    /// Reads the last `result` record in a script's output. `None` if there is none of the type
    /// that `action` reports. Unknown fields are dropped.
    pub fn parse(action: Action, output: &str) -> Option<Self> {
        let record = script_output::records(output, RecordTag::Result).last();
        let record = record.filter(|it| it.len() <= MAX_RESULT_BYTES)?;
        let value = match action {
            Action::MeasureDrill => normalize::<DrillReport>(record)?,
            _ if WORKLOAD_REPORTERS.contains(&action) => {
                normalize::<Vec<UnavailableWorkload>>(record)?
            }
            _ => return None,
        };
        Some(Self {
            action,
            value,
            reboot_seconds: None,
        })
    }

    /// Decodes the value. `None` if it has another shape.
    pub fn decode<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(&self.value).ok()
    }
}

fn normalize<T: DeserializeOwned + Serialize>(text: &str) -> Option<serde_json::Value> {
    serde_json::to_value(serde_json::from_str::<T>(text).ok()?).ok()
}

impl Run {
    /// Returns the duration of the first reboot, or `None` if the node may have been Ready long
    /// before the run noticed.
    pub(super) fn reboot_seconds(&self) -> Option<u32> {
        let (_, reboot) = self.progress().find(|(step, progress)| {
            step.effect() == NodeEffect::Reboots && progress.state == StepState::Verified
        })?;
        let (start, end) = (reboot.started_at?, reboot.ended_at?);
        if self.continued_at.iter().any(|at| start < *at && *at <= end) {
            return None;
        }
        end.duration_since(start).as_secs().try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_values_never_reach_the_journal() {
        let nested = "[".repeat(125) + &"]".repeat(125);
        for action in Action::ALL {
            assert_eq!(
                StepResult::parse(action, &format!("::result:: {nested}")),
                None
            );
        }
        let fields = r#""workload":"a/b/c","available":0,"needed":1,"failing":true,"reason":"""#;
        let output = format!(r#"::result:: [{{{fields},"extra":{nested}}}]"#);
        let result = StepResult::parse(Action::Gate, &output).unwrap();
        assert!(!result.value.to_string().contains("extra"));
    }
}
