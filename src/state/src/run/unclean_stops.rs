//! The containers that a shutdown had to kill, or whose preStop hook failed.

use std::collections::BTreeSet;

use pooldeck_model::{
    Diagnostic, ErrorKind,
    cluster::termination::{UncleanStop, UncleanStops},
};
use pooldeck_planner::plan::script::step_results::CONTAINER_STOPPERS;

use super::{Run, StepResult};

/// How many containers the outcome names. The log of each step has all of its own.
const LISTED_CONTAINERS: usize = 20;

impl StepResult {
    /// Returns the value, if the step is one that stops containers.
    pub(super) fn unclean_stops(&self) -> Option<UncleanStops> {
        if !CONTAINER_STOPPERS.contains(&self.action) {
            return None;
        }
        self.decode()
    }
}

impl Run {
    /// Returns whether a repeated attempt has reported the same containers again.
    pub(super) fn repeats_unclean_stops(&self, result: &StepResult) -> bool {
        result
            .unclean_stops()
            .is_some_and(|report| self.unclean_stops.contains(&report))
    }

    /// Names the containers that did not stop cleanly, if there are any.
    pub(super) fn unclean_stop_error(&self) -> Option<Diagnostic> {
        let reports = &self.unclean_stops;
        let stops: BTreeSet<&UncleanStop> = reports
            .iter()
            .flat_map(|report| &report.containers)
            .collect();
        let first = stops.first()?.pod.escape_debug();

        let message = if stops
            .iter()
            .map(|stop| &stop.pod)
            .collect::<BTreeSet<_>>()
            .len()
            == 1
        {
            format!("pod {first} did not stop cleanly")
        } else {
            format!("{first} and other pods did not stop cleanly")
        };

        let listed = stops.iter().take(LISTED_CONTAINERS);
        let mut causes: Vec<_> = listed.map(ToString::to_string).collect();
        let unlisted: usize = reports.iter().map(|report| report.unlisted as usize).sum();
        let more = stops.len() - causes.len() + unlisted;
        if more > 0 {
            causes.push(format!("and {more} more"));
        }

        let hint = "check their data after the start; a killed container needs to handle its stop signal, or a longer grace period or deadline";
        let error = Diagnostic::new(ErrorKind::StepFailed, message);
        Some(error.with_cause(causes.join("\n")).with_hint(hint))
    }
}
