//! Reduces an old run to its history entry: the request, servers, operator actions and outcome.

use super::{Event, EventKind, Run, RunRecord};
use crate::plan::{Generations, MemberChange, Plan, PlanSummary, RunPolicy};

/// Shown in place of a pruned run's details.
pub const PRUNED: &str = "its details were pruned: of old runs only the history's line is kept";

impl RunRecord {
    /// Returns the record without steps, keeping only the title and the added and removed servers
    /// of its summary.
    pub fn pruned(&self) -> Self {
        let names = |moves: &[MemberChange]| {
            let name = |it: &MemberChange| MemberChange {
                reason: String::new(),
                ..it.clone()
            };
            moves.iter().map(name).collect()
        };
        let Plan {
            id,
            request,
            summary: effects,
            ..
        } = &*self.plan;
        let plan = Plan {
            id: id.clone(),
            request: request.clone(),
            summary: PlanSummary {
                title: effects.title.clone(),
                incoming: names(&effects.incoming),
                outgoing: names(&effects.outgoing),
                ..PlanSummary::default()
            },
            steps: Vec::new(),
            policy: RunPolicy::default(),
            generations: Generations::default(),
            pool: None,
            control_planes: Vec::new(),
        };
        Self {
            plan: plan.into(),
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
