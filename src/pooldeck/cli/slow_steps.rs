//! Says what slow steps are waiting for, so that following a run is never silent for long.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use pooldeck_planner::plan::StepId;
use pooldeck_state::{
    run::{Run, StepStatus},
    store::record::OutputLine,
};

/// A step is slow if it is in progress at two consecutive samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(20);

/// An unchanged notice is repeated after this many samples.
const REPEAT_SAMPLES: u32 = 3;

/// The most notices that one sample prints.
const MAX_NOTICES: usize = 5;

/// The steps that were in progress at the last sample.
#[derive(Default)]
pub struct SlowSteps(BTreeMap<StepId, SampledStep>);

#[derive(Default)]
struct SampledStep {
    /// How many consecutive samples have found the step in progress.
    samples: u32,
    last_notice: String,
}

impl SlowSteps {
    /// Returns the notices to print. `last_line` gives a step's latest output.
    pub fn sample<'a>(
        &mut self,
        run: &Run,
        last_line: impl Fn(StepId) -> Option<&'a OutputLine>,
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

            let mut sampled = previous.remove(&step.id).unwrap_or_default();
            let activity = activity(step.action.spec().label, progress.undo_started_at, line);
            let notice = format!("{}  {}: {activity}", step.target, step.action.name());

            let is_slow = sampled.samples > 0;
            let is_due =
                notice != sampled.last_notice || sampled.samples.is_multiple_of(REPEAT_SAMPLES);
            if is_slow && is_due && notices.len() < MAX_NOTICES {
                sampled.last_notice.clone_from(&notice);
                notices.push(notice);
            }

            sampled.samples += 1;
            self.0.insert(step.id, sampled);
        }
        notices
    }
}

/// Describes what a step is doing. An undo omits the label and the earlier output, which describe
/// the change that it reverts.
fn activity(label: &str, undo_started_at: Option<Timestamp>, line: Option<&OutputLine>) -> String {
    match (undo_started_at, line) {
        (None, None) => format!("in progress: {label}"),
        (None, Some(line)) => format!("in progress: {}", line.text),
        (Some(start), Some(line)) if start < line.at => format!("rolling back: {}", line.text),
        (Some(_), _) => "rolling back".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_shows_only_its_own_output() {
        let time = |second| Timestamp::from_second(second).unwrap();
        let line = OutputLine {
            at: time(10),
            text: "output".to_owned(),
        };
        for (undo_start, line, expected) in [
            (None, None, "in progress: preparing"),
            (None, Some(&line), "in progress: output"),
            (Some(20), Some(&line), "rolling back"),
            (Some(20), None, "rolling back"),
            (Some(5), Some(&line), "rolling back: output"),
        ] {
            assert_eq!(activity("preparing", undo_start.map(time), line), expected);
        }
    }
}
