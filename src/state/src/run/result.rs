//! The results that steps report. A node writes them, so only values of the expected type are journaled.

use pooldeck_model::{
    host::sync_latency::SyncLatency,
    script::script_output::{self, RecordTag},
};
use pooldeck_planner::{
    plan::script::step_results,
    steps::{Action, NodeEffect},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Run, StepState};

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
        let record = script_output::records(output, RecordTag::Result).last()?;
        if record.len() > MAX_RESULT_BYTES {
            return None;
        }

        Some(Self {
            action,
            value: step_results::normalize(action, record)?,
            reboot_seconds: None,
        })
    }

    /// Decodes the value. `None` if it has another shape.
    pub fn decode<T: DeserializeOwned>(&self) -> Option<T> {
        T::deserialize(&self.value).ok()
    }

    /// Returns the value, if the step is the one that measures a disk.
    pub(super) fn sync_latency(&self) -> Option<SyncLatency> {
        if self.action != step_results::DISK_MEASURER {
            return None;
        }
        self.decode()
    }
}

impl Run {
    /// Returns what the operator should know although no step has failed: the disks too slow for etcd.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.sync_latencies
            .values()
            .filter_map(SyncLatency::warning)
    }

    /// Returns the duration of the first reboot, or `None` if the node may have been Ready long
    /// before the run noticed.
    pub(super) fn reboot_seconds(&self) -> Option<u32> {
        let (_, reboot) = self.progress().find(|(step, progress)| {
            step.effect() == NodeEffect::Reboots && progress.state == StepState::Verified
        })?;
        let start = reboot.started_at?;
        let end = reboot.ended_at?;

        // A pause, a wait or a change of captain during the reboot would inflate its duration.
        if self.continued_at.iter().any(|at| start < *at && *at <= end) {
            return None;
        }
        end.duration_since(start).as_secs().try_into().ok()
    }
}
