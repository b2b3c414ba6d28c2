//! Says what slow steps are waiting for, so that following a run is never silent for long.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    plan::StepId,
    run::{Run, StepStatus},
};

/// A step is slow if it is in progress at two consecutive samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(20);
/// An unchanged notice is repeated after this many samples.
const REPEAT_SAMPLES: u32 = 3;
const MAX_NOTICES: usize = 5;

/// The steps in progress at the last sample, each with its sample count and last notice.
#[derive(Default)]
pub struct SlowSteps(BTreeMap<StepId, (u32, String)>);

impl SlowSteps {
    /// Returns the notices to print. `last_line` gives a step's latest output.
    pub fn sample<'a>(
        &mut self,
        run: &Run,
        last_line: impl Fn(StepId) -> Option<&'a str>,
    ) -> Vec<String> {
        let mut previous = std::mem::take(&mut self.0);
        let mut notices = Vec::new();
        for (step, progress) in run.progress() {
            let line = last_line(step.id);
            match run.step_status(step, progress) {
                StepStatus::Running
                | StepStatus::Retrying
                | StepStatus::Undoing
                | StepStatus::UndoRetrying => (),
                // It waits for a connection or a fence before its first check.
                StepStatus::Pending if line.is_some() => (),
                _ => continue,
            }
            let (samples, mut printed) = previous.remove(&step.id).unwrap_or_default();
            let detail = line.unwrap_or(step.action.spec().label);
            let notice = format!(
                "{}  {}: in progress: {detail}",
                step.target,
                step.action.name()
            );
            if samples > 0
                && (notice != printed || samples.is_multiple_of(REPEAT_SAMPLES))
                && notices.len() < MAX_NOTICES
            {
                printed.clone_from(&notice);
                notices.push(notice);
            }
            self.0.insert(step.id, (samples + 1, printed));
        }
        notices
    }
}
