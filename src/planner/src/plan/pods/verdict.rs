//! The results that a drain can have for a workload, and how serious each is.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An effect of a drain on a workload, worst first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadResult {
    /// No controller recreates the pods.
    Deleted,
    /// The evictions exceed a Job's retries, or its failure policy ends it.
    JobFails,
    /// The API server refuses to create the new pods.
    Rejected,
    /// The new pods refer to an object that does not exist.
    CannotStart,
    /// The new pods fit on no node.
    Unschedulable,
    /// The pods start on another node, without the data that they have on this one.
    LeavesData,
    /// A PodDisruptionBudget or a webhook forbids the eviction.
    Blocked,
    /// An annotation asks that the pods are not evicted, or the eviction interrupts the rest of their gang.
    Discouraged,
    /// Something could not be checked or predicted.
    Uncertain,
    /// The pods find no other node, and are down until their server returns.
    Waits,
    /// The pods lose an `emptyDir` or other local data.
    LosesData,
    /// The workload, or a Service of it, has no Ready pod until a replacement is Ready.
    Interrupted,
    /// A shutdown's deadline leaves the pods less than their grace period.
    MayBeKilled,
    /// The pods fit in every simulated placement order, but that is no proof.
    Likely,
    /// The pods are evicted, recreated, admitted and scheduled, and their data follows. The workload
    /// keeps a Ready pod throughout.
    Reschedules,
}

/// How serious a result is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WorkloadVerdict {
    /// `✕`: the workload does not return as it was.
    Fails,
    /// `▲`: it delays the drain, is down for a while or loses temporary data.
    Warning,
    /// `?`
    Unknown,
    /// `~`
    Likely,
    /// `✓`
    Ok,
}

/// One reason why a workload does not simply reschedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Concern {
    pub result: WorkloadResult,
    /// How many pods it applies to.
    pub pods: u32,
    /// For display only.
    pub reason: String,
}

impl WorkloadResult {
    pub const fn verdict(self) -> WorkloadVerdict {
        match self {
            Self::Deleted
            | Self::JobFails
            | Self::Rejected
            | Self::CannotStart
            | Self::Unschedulable
            | Self::LeavesData => WorkloadVerdict::Fails,
            Self::Blocked
            | Self::Discouraged
            | Self::Waits
            | Self::LosesData
            | Self::Interrupted
            | Self::MayBeKilled => WorkloadVerdict::Warning,
            Self::Uncertain => WorkloadVerdict::Unknown,
            Self::Likely => WorkloadVerdict::Likely,
            Self::Reschedules => WorkloadVerdict::Ok,
        }
    }

    pub fn is_failure(self) -> bool {
        self.verdict() == WorkloadVerdict::Fails
    }

    /// Returns whether the pods do not run again, even if their node returns.
    pub const fn ends_pods(self) -> bool {
        matches!(
            self,
            Self::Deleted | Self::JobFails | Self::Rejected | Self::CannotStart
        )
    }

    /// Returns whether the pods are certain to run on another node, with or without their data.
    pub const fn moves_pods(self) -> bool {
        matches!(
            self,
            Self::LeavesData
                | Self::Discouraged
                | Self::LosesData
                | Self::Interrupted
                | Self::Reschedules
        )
    }
}

impl Concern {
    pub(super) fn new(result: WorkloadResult, pods: u32, reason: impl Into<String>) -> Self {
        Self {
            result,
            pods,
            reason: reason.into(),
        }
    }

    /// Formats as `2 of 5 unschedulable: insufficient CPU`, without the numbers if it covers all `evicted` pods.
    pub fn describe(&self, evicted: u32) -> String {
        let Self {
            result,
            pods,
            reason,
        } = self;
        let label = match result {
            WorkloadResult::Deleted => "deleted",
            WorkloadResult::JobFails => "the Job fails",
            WorkloadResult::Rejected => "rejected",
            WorkloadResult::CannotStart => "cannot start",
            WorkloadResult::Unschedulable => "unschedulable",
            WorkloadResult::Uncertain => "uncertain",
            WorkloadResult::Waits => "down until its server returns",
            WorkloadResult::MayBeKilled => "may be killed",
            WorkloadResult::Likely => "likely",
            WorkloadResult::LeavesData
            | WorkloadResult::Blocked
            | WorkloadResult::Discouraged
            | WorkloadResult::LosesData
            | WorkloadResult::Interrupted
            | WorkloadResult::Reschedules => return reason.clone(),
        };

        if *pods >= evicted || *result == WorkloadResult::JobFails {
            format!("{label}: {reason}")
        } else {
            format!("{pods} of {evicted} {label}: {reason}")
        }
    }
}
