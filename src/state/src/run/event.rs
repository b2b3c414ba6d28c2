//! Events in a run's journal. An event takes effect only after it is stored.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Diagnostic, Epoch, Member, RunId, ServerName};
use pooldeck_planner::plan::{StepId, pods::ActualPods};
use serde::{Deserialize, Serialize};

use super::{BlockedPod, Reply};

/// One journal entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Time on the captain's clock.
    pub at: Timestamp,
    /// Epoch of the captain that wrote the event.
    pub epoch: Epoch,
    pub kind: EventKind,
}

/// What an [`Event`] records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum EventKind {
    /// An attempt started, after its initial check.
    Started {
        step: StepId,
        /// Counts from 1.
        attempt: u32,
        /// Whether the check was unsatisfied. Only the first attempt's value counts, so state that
        /// predates the run is never undone.
        changes: bool,
        /// The control-plane host running the script, if it does not run on the target.
        executor: Option<ServerName>,
    },
    /// The step's check passed.
    Verified {
        step: StepId,
    },
    /// An apply or undo attempt failed and will be retried.
    Retrying {
        step: StepId,
        reason: Diagnostic,
        /// Earliest time of the next attempt.
        after: Timestamp,
        /// Time the server was unreachable or no captain ran, which does not count toward the deadline.
        #[serde(default, skip_serializing_if = "SignedDuration::is_zero")]
        unreachable_for: SignedDuration,
    },
    /// The step failed permanently.
    Failed {
        step: StepId,
        reason: Diagnostic,
    },
    /// The run continues without this server.
    Skipped {
        server: ServerName,
        reason: Diagnostic,
    },
    /// The server's steps are undone and it stays in the pool.
    RemovalReverted {
        server: ServerName,
        reason: Diagnostic,
    },
    UndoStarted {
        step: StepId,
        /// Counts from 1.
        attempt: u32,
        /// The control-plane host running the script, if it does not run on the target.
        executor: Option<ServerName>,
    },
    Undone {
        step: StepId,
    },
    /// The undo failed permanently.
    UndoFailed {
        step: StepId,
        reason: Diagnostic,
    },
    /// No new step starts until the run is resumed.
    Paused {
        /// The operator or automatic rule responsible.
        by: String,
        reason: String,
    },
    /// The run pauses once its current servers are back in service.
    PauseRequested {
        by: String,
    },
    /// The run is paused for an urgent one. The captain resumes it afterwards, unless it has become worse.
    Yielded {
        to: RunId,
    },
    /// The run `by` takes this one's place. Its attempts are stopped, and nothing is undone. `Ended` follows.
    Superseded {
        by: RunId,
    },
    /// Other runs have changed the pool while this one was paused. No step runs on a member that left.
    MembersChanged {
        left: BTreeSet<ServerName>,
        joined: BTreeMap<ServerName, Member>,
    },
    Resumed {
        by: String,
    },
    /// Every server is rolled back, or finished if it is past its point of no return.
    RollingBack {
        /// The operator or automatic rule responsible.
        by: String,
        cause: RollbackCause,
    },
    /// The server's steps wait for an external condition, such as an SSH key or disk space.
    Waiting {
        server: ServerName,
        reason: Diagnostic,
    },
    /// The server's steps wait for `run resume`.
    AwaitingOperator {
        server: ServerName,
        reason: Diagnostic,
    },
    /// Like `AwaitingOperator`, after evictions have done harm. The node is uncordoned meanwhile.
    DrainStopped {
        server: ServerName,
        reason: Diagnostic,
    },
    /// These pods block a drain. An empty list clears the block.
    Blocked {
        step: StepId,
        pods: Vec<BlockedPod>,
    },
    /// An operator decided what happens to a server that the run waits for.
    Answered {
        server: ServerName,
        by: String,
        reply: Reply,
    },
    /// Suggests a follow-up request, which needs its own confirmation.
    Proposed {
        /// The servers and the command to run.
        text: Diagnostic,
    },
    /// A step's check printed a result.
    Reported(super::StepResult),
    /// The plan's next plan was started as this run.
    Continued {
        run: RunId,
    },
    /// Ends `Waiting`, `AwaitingOperator` or `DrainStopped` for a server.
    WaitEnded {
        server: ServerName,
    },
    Ended {
        outcome: Outcome,
    },
    /// A component has crashed on a server whose step is slow or has failed. This event can follow `Ended`.
    Diagnosed {
        server: ServerName,
        /// The component's exit status and last error. For display only.
        cause: String,
    },
    /// An unavailable workload has its pods back. This event can follow `Ended`.
    WorkloadRecovered {
        /// `NAMESPACE/KIND/NAME`.
        workload: String,
    },
    /// What became of the evicted pods. This event follows `Ended`.
    PodsSettled {
        /// In the order of the plan's workloads.
        workloads: Vec<ActualPods>,
    },
}

/// Why a run is rolling back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RollbackCause {
    /// An operator cancelled the run.
    Cancel,
    /// An operator requested a rollback.
    Rollback,
    /// A required step failed.
    Failure,
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// Every step was verified.
    Succeeded,
    /// A workload lost available pods that the preview did not predict, or a shutdown continued after a
    /// step had failed.
    Degraded(Diagnostic),
    /// Succeeded except for these skipped or reverted servers.
    SucceededWithout(Vec<ServerName>),
    /// Failed; work in progress was undone or finished.
    Failed(Diagnostic),
    RolledBack,
    Cancelled,
    /// Ended in a state that an operator must inspect.
    Stuck(Diagnostic),
}

impl EventKind {
    /// Truncates the reason of an event that a step reports, which may quote its server.
    pub fn truncate_reason(&mut self) {
        if let Self::Retrying { reason, .. }
        | Self::Failed { reason, .. }
        | Self::UndoFailed { reason, .. }
        | Self::Waiting { reason, .. } = self
        {
            reason.truncate();
        }
    }

    /// Builds a `Retrying` event for a server that stayed reachable.
    pub const fn retrying(step: StepId, reason: Diagnostic, after: Timestamp) -> Self {
        Self::Retrying {
            step,
            reason,
            after,
            unreachable_for: SignedDuration::ZERO,
        }
    }
}

impl Outcome {
    /// Returns whether the whole plan was applied.
    pub const fn is_complete(&self) -> bool {
        matches!(self, Self::Succeeded | Self::Degraded(_))
    }

    /// Returns the error with which the run ended, if it has one.
    pub const fn error(&self) -> Option<&Diagnostic> {
        match self {
            Self::Degraded(error) | Self::Failed(error) | Self::Stuck(error) => Some(error),
            _ => None,
        }
    }

    /// Returns the label shown in tables.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Degraded(_) => "degraded",
            Self::SucceededWithout(_) => "partially succeeded",
            Self::Failed(_) => "failed",
            Self::RolledBack => "rolled back",
            Self::Cancelled => "cancelled",
            Self::Stuck(_) => "stuck",
        }
    }
}
