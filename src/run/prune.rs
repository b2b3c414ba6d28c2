//! Reduces an old run to its history entry: the request, servers, operator actions and outcome.

use super::{Event, EventKind, Run, RunRecord};

/// Shown in place of a pruned run's details.
pub const PRUNED: &str = "details were pruned; only the history entry of old runs is kept";

impl RunRecord {
    /// Returns the record with its plan reduced to what the history shows.
    pub fn pruned(&self) -> Self {
        Self {
            plan: self.plan.pruned().into(),
            ..self.clone()
        }
    }
}

impl Event {
    /// Returns whether the event is kept when its run is pruned.
    pub const fn survives_pruning(&self) -> bool {
        matches!(
            self.kind,
            EventKind::Skipped { .. }
                | EventKind::RemovalReverted { .. }
                | EventKind::Paused { .. }
                | EventKind::Resumed { .. }
                | EventKind::RollingBack { .. }
                | EventKind::Answered { .. }
                | EventKind::Proposed { .. }
                | EventKind::Ended { .. }
        )
    }
}

impl Run {
    /// Returns whether the run was pruned. A plan without steps is never accepted, so this is
    /// unambiguous.
    pub fn is_pruned(&self) -> bool {
        self.record.plan.steps.is_empty()
    }
}
