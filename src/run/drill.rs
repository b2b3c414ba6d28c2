//! Completes a drill's report with what only the journal knows.

use super::{Run, StepState};
use crate::{model::drill::DrillReport, steps::NodeEffect};

impl Run {
    /// Adds the duration of the reboot, so that the report stays whole when the steps are pruned.
    pub(super) fn with_node_recovery(&self, report: DrillReport) -> DrillReport {
        DrillReport {
            node_recovery_seconds: self.reboot_seconds(),
            ..report
        }
    }

    /// Returns `None` if the node may have been Ready long before the run noticed.
    fn reboot_seconds(&self) -> Option<u32> {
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
