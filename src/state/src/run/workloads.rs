//! The workloads that a run has left with fewer available pods, from the results of its gates.

use pooldeck_model::{
    Diagnostic, ErrorKind,
    cluster::unavailable_workload::{GateFinding, UnavailableWorkload},
};
use pooldeck_planner::plan::procedures::gates::{FINAL_CHECK, WORKLOAD_REPORTERS};

use super::{Outcome, Run, StepResult};

impl StepResult {
    /// Returns whether the value is a list of [`GateFinding`].
    pub(super) fn lists_workloads(&self) -> bool {
        WORKLOAD_REPORTERS.contains(&self.action)
    }
}

impl Run {
    /// Returns the workloads that were unavailable when a step last checked, including those that
    /// have recovered since.
    pub fn reported_workloads(&self) -> Vec<UnavailableWorkload> {
        self.gate_findings()
            .into_iter()
            .filter_map(|finding| match finding {
                GateFinding::Workload(workload) => workload.sanitized(),
                GateFinding::ClosedGate { .. } => None,
            })
            .collect()
    }

    /// Returns the result of the final check, or else of the latest gate.
    fn gate_findings(&self) -> Vec<GateFinding> {
        let latest = WORKLOAD_REPORTERS
            .iter()
            .find_map(|action| self.results.get(action));
        latest.and_then(StepResult::decode).unwrap_or_default()
    }

    /// Returns the reported workloads that have not recovered. While the run is open, it omits those
    /// whose pods are still starting.
    pub fn unavailable_workloads(&self) -> Vec<UnavailableWorkload> {
        let mut workloads = self.reported_workloads();
        workloads.retain(|workload| {
            !self.recovered.contains(&workload.workload) && (workload.failing || !self.is_open())
        });
        workloads
    }

    /// Returns whether journaling `result` would add nothing to the list of workloads.
    pub(super) fn repeats_workloads(&self, result: &StepResult) -> bool {
        if !result.lists_workloads() {
            return false;
        }

        let is_empty = result.value.as_array().is_some_and(Vec::is_empty);
        if is_empty && self.gate_findings().is_empty() {
            return true;
        }

        // After a recovery, the same list means that the workload is unavailable again.
        let previous = self.results.get(&result.action);
        self.recovered.is_empty() && previous.is_some_and(|previous| previous.value == result.value)
    }

    /// Returns the outcome of a run that has verified every step.
    pub(super) fn outcome_for_workloads(&self) -> Outcome {
        // Only the final check can degrade a run. A gate reports an intermediate state.
        if !self.results.contains_key(&FINAL_CHECK) {
            return Outcome::Succeeded;
        }
        let workloads = self.reported_workloads();
        let Some(first) = workloads.first() else {
            return self.outcome_for_gates();
        };

        let message = match workloads.len() - 1 {
            0 => format!("{} did not recover", first.workload),
            more => format!("{} and {more} more did not recover", first.workload),
        };
        let causes: Vec<_> = workloads.iter().map(ToString::to_string).collect();
        let error = Diagnostic::new(ErrorKind::Unavailable, message);
        Outcome::Degraded(error.with_cause(causes.join("\n")).with_hint(first.hint()))
    }

    /// Returns the outcome of a run whose workloads have all recovered.
    fn outcome_for_gates(&self) -> Outcome {
        let mut closed = Vec::new();
        for finding in self.gate_findings() {
            if let GateFinding::ClosedGate { gate } = finding {
                closed.push(gate.replace(char::is_control, ""));
            }
        }
        if closed.is_empty() {
            return Outcome::Succeeded;
        }

        Outcome::Degraded(
            Diagnostic::new(
                ErrorKind::Unavailable,
                "a gate of the pool is closed after the run",
            )
            .with_cause(closed.join("\n"))
            .with_hint("repair what the gate waits for, or correct the pool's gates"),
        )
    }
}
