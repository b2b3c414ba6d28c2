//! The table of workloads in a preview, a what-if and a finished run.

use pooldeck_planner::{
    ops::Plan,
    plan::pods::{ActualPods, WorkloadImpact, WorkloadResult},
};

use super::{Health, format};
use crate::run::Run;

/// One workload with pods on the drained nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadRow {
    pub health: Health,
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub pods: u32,
    /// The prediction. For a finished run, it is padded and followed by the actual result.
    pub result: String,
}

/// Workloads, worst first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadTable {
    pub rows: Vec<WorkloadRow>,
    result_heading: String,
    name_width: usize,
}

impl WorkloadTable {
    /// Longer names shift their row instead of widening the table.
    const MAX_NAME_WIDTH: usize = 28;

    pub fn predicted(plan: &Plan) -> Self {
        let row = |it| WorkloadRow::new(it, health(it), format::sentence(&it.describe()));
        Self::new(
            plan.summary.pods.workloads().iter().map(row).collect(),
            "RESULT".to_owned(),
        )
    }

    /// Describes the workloads on nodes that fail. Without `has_api`, no pod is replaced.
    pub fn after_failure(workloads: &[WorkloadImpact], has_api: bool) -> Self {
        let row = |it: &WorkloadImpact| {
            let (health, result) = if !has_api {
                (Health::Degraded, "not replaced".to_owned())
            } else if it.awaits_node_deletion() {
                let result = format!("waits until the Node is deleted, then {}", it.describe());
                (health(it).max(Health::Degraded), result)
            } else {
                (health(it), it.describe())
            };
            let (health, others) = match it.unaffected {
                _ if it.workload.is_bare_pod() => (health, String::new()),
                0 if has_api => (
                    health.max(Health::Degraded),
                    "; no other replica".to_owned(),
                ),
                0 => (Health::Down, "; no other replica".to_owned()),
                others => (health, format!("; {others} on other nodes")),
            };
            WorkloadRow::new(it, health, format::sentence(&format!("{result}{others}")))
        };
        Self::new(workloads.iter().map(row).collect(), "RESULT".to_owned())
    }

    /// Compares the prediction with the actual result. Empty unless the run is complete.
    pub fn compared(run: &Run, now: jiff::Timestamp) -> Self {
        // The captain records the result within 30 seconds.
        let is_recent = now.duration_since(run.last_event_at).as_secs() < 45;
        let unknown = if is_recent {
            "waiting for the pods"
        } else {
            "not observed"
        };
        let predicted = |it: &WorkloadImpact| {
            counts(
                it,
                &[
                    (it.rescheduled(), "available"),
                    (it.unschedulable, "unschedulable"),
                    (it.uncertain, "uncertain"),
                ],
            )
        };
        let width = run
            .workload_results()
            .map(|(it, _)| predicted(it).len())
            .max()
            .unwrap_or(0);
        let row = |(it, actual): (&WorkloadImpact, Option<ActualPods>)| {
            let (health, actual) = actual.map_or((Health::Unknown, unknown.to_owned()), |actual| {
                let health = match actual.available() {
                    all if all == it.pods => Health::Ok,
                    _ if actual.pending + actual.unready > 0 => Health::Down,
                    _ => Health::Degraded,
                };
                (
                    health,
                    counts(
                        it,
                        &[
                            (actual.available(), "available"),
                            (actual.unready, "not Ready"),
                            (actual.pending, "Pending"),
                        ],
                    ),
                )
            });
            WorkloadRow::new(it, health, format!("{:width$}  {actual}", predicted(it)))
        };
        Self::new(
            run.workload_results().map(row).collect(),
            format!("{:width$}  ACTUAL", "PREDICTED"),
        )
    }

    fn new(mut rows: Vec<WorkloadRow>, result_heading: String) -> Self {
        rows.sort_by_key(|it| std::cmp::Reverse(it.health));
        let longest = rows.iter().map(|it| it.name.len()).max().unwrap_or(0);
        Self {
            rows,
            result_heading,
            name_width: longest.clamp("WORKLOAD".len(), Self::MAX_NAME_WIDTH),
        }
    }

    /// Returns `None` for an empty table.
    pub fn heading(&self) -> Option<String> {
        let width = self.name_width;
        (!self.rows.is_empty())
            .then(|| format!("  {:width$}  PODS  {}", "WORKLOAD", self.result_heading))
    }

    /// Formats the columns before the result.
    pub fn prefix(&self, row: &WorkloadRow) -> String {
        let symbol = row.health.mark();
        let width = self.name_width;
        format!("{symbol} {:width$}  {:>4}  ", row.name, row.pods)
    }
}

impl WorkloadRow {
    fn new(impact: &WorkloadImpact, health: Health, result: String) -> Self {
        Self {
            health,
            name: impact.workload.to_string(),
            pods: impact.pods,
            result,
        }
    }
}

fn health(impact: &WorkloadImpact) -> Health {
    match impact.result() {
        WorkloadResult::Unschedulable | WorkloadResult::Deleted => Health::Down,
        WorkloadResult::Blocked | WorkloadResult::LosesData => Health::Degraded,
        WorkloadResult::Uncertain => Health::Unknown,
        WorkloadResult::Reschedules => Health::Ok,
    }
}

/// Formats as `2 available, 1 Pending`, accounting for all evicted pods.
fn counts(impact: &WorkloadImpact, parts: &[(u32, &str)]) -> String {
    let rest = parts
        .iter()
        .fold(impact.pods, |rest, (count, _)| rest.saturating_sub(*count));
    let label = if impact.workload.is_bare_pod() {
        "deleted"
    } else {
        "not replaced"
    };
    let parts = parts
        .iter()
        .copied()
        .chain([(rest, label)])
        .filter(|(count, _)| *count > 0);
    parts
        .map(|(count, label)| format!("{count} {label}"))
        .collect::<Vec<_>>()
        .join(", ")
}
