//! The table of workloads in a preview, a what-if and a finished run.

use pooldeck_planner::{
    ops::Plan,
    plan::pods::{ActualPods, PodImpact, WorkloadImpact, WorkloadResult, WorkloadVerdict},
};
use pooldeck_state::run::Run;

use super::{Health, format};

/// How long after a run its actual result is still expected. The captain records it within 30 seconds.
const RESULT_WAIT_SECONDS: i64 = 45;

/// One workload with pods on the drained nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadRow {
    pub health: Health,
    /// The symbol that starts the row, such as `✓`. It is `~` if the pods are only likely to fit.
    pub mark: &'static str,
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
    longest_name: usize,
}

impl WorkloadTable {
    /// Describes what the drains or the shutdown of a plan would do to each workload.
    pub fn predicted(plan: &Plan) -> Self {
        Self::of(&plan.summary.pods)
    }

    /// Describes the predicted result for each workload of `pods`.
    pub fn of(pods: &PodImpact) -> Self {
        let rows = pods
            .listed_workloads()
            .map(|impact| WorkloadRow::predicted(impact, health(impact), &impact.describe()));
        Self::new(rows.collect(), "RESULT".to_owned())
    }

    /// Describes the workloads on nodes that fail. Without `has_api`, no pod is replaced.
    pub fn after_failure(workloads: &[WorkloadImpact], has_api: bool) -> Self {
        let mut rows = Vec::new();
        for impact in workloads {
            let (health, result) = if !has_api {
                (Health::Degraded, "not replaced".to_owned())
            } else if impact.awaits_node_deletion() {
                let result = format!(
                    "waits until the Node is deleted, then {}",
                    impact.describe()
                );
                (health(impact).max(Health::Degraded), result)
            } else {
                (health(impact), impact.describe())
            };

            // A workload without another replica is down until its pods are replaced.
            let (health, others) = match impact.unaffected {
                _ if impact.workload.is_bare_pod() || impact.belongs_to_node() => {
                    (health, String::new())
                }
                0 if has_api => (
                    health.max(Health::Degraded),
                    "; no other replica".to_owned(),
                ),
                0 => (Health::Down, "; no other replica".to_owned()),
                others => (health, format!("; {others} on other nodes")),
            };

            rows.push(WorkloadRow::predicted(
                impact,
                health,
                &format!("{result}{others}"),
            ));
        }
        Self::new(rows, "RESULT".to_owned())
    }

    /// Compares the prediction with the actual result. Empty unless the run is complete.
    pub fn compared(run: &Run, now: jiff::Timestamp) -> Self {
        let is_recent = now.duration_since(run.last_event_at).as_secs() < RESULT_WAIT_SECONDS;
        let unknown = if is_recent {
            "waiting for the pods"
        } else {
            "not observed"
        };
        let width = run
            .workload_results()
            .map(|(impact, _)| describe_predicted(impact).len())
            .max()
            .unwrap_or(0);

        let mut rows = Vec::new();
        for (impact, actual) in run.workload_results() {
            if impact.belongs_to_node() {
                continue;
            }

            let (health, actual) = match actual {
                Some(actual) => (
                    actual_health(impact, actual),
                    describe_actual(impact, actual),
                ),
                None => (Health::Unknown, unknown.to_owned()),
            };
            let result = format!("{:width$}  {actual}", describe_predicted(impact));
            rows.push(WorkloadRow::new(impact, health, result));
        }
        Self::new(rows, format!("{:width$}  ACTUAL", "PREDICTED"))
    }

    fn new(mut rows: Vec<WorkloadRow>, result_heading: String) -> Self {
        rows.sort_by_key(|row| std::cmp::Reverse(row.health));
        let longest = rows.iter().map(|row| row.name.len()).max().unwrap_or(0);
        Self {
            rows,
            result_heading,
            longest_name: longest,
        }
    }

    /// Formats the column headings for a view with this many `columns`. Returns `None` for an empty table.
    pub fn heading(&self, columns: usize) -> Option<String> {
        let width = self.name_width(columns);
        (!self.rows.is_empty())
            .then(|| format!("  {:width$}  PODS  {}", "WORKLOAD", self.result_heading))
    }

    /// Formats the columns before the result.
    pub fn prefix(&self, row: &WorkloadRow, columns: usize) -> String {
        let width = self.name_width(columns);
        let name = format::short(&row.name, width);
        format!("{} {name:width$}  {:>4}  ", row.mark, row.pods)
    }

    /// Returns the width of the names. They get at most half of the view, so that the results stay readable.
    fn name_width(&self, columns: usize) -> usize {
        self.longest_name.min(columns / 2).max("WORKLOAD".len())
    }
}

impl WorkloadRow {
    /// Returns whether the row lacks a check mark, which includes pods that are only likely to fit.
    pub fn is_at_risk(&self) -> bool {
        self.mark != Health::Ok.mark()
    }

    fn predicted(impact: &WorkloadImpact, health: Health, result: &str) -> Self {
        let mut row = Self::new(impact, health, format::sentence(result));
        if health == Health::Ok && impact.result() == WorkloadResult::Likely {
            row.mark = "~";
        }
        row
    }

    fn new(impact: &WorkloadImpact, health: Health, result: String) -> Self {
        Self {
            health,
            mark: health.mark(),
            name: impact.workload.to_string(),
            pods: impact.pods,
            result,
        }
    }
}

impl From<WorkloadResult> for Health {
    fn from(result: WorkloadResult) -> Self {
        match result.verdict() {
            WorkloadVerdict::Fails => Self::Down,
            WorkloadVerdict::Warning => Self::Degraded,
            WorkloadVerdict::Unknown => Self::Unknown,
            WorkloadVerdict::Likely | WorkloadVerdict::Ok => Self::Ok,
        }
    }
}

fn health(impact: &WorkloadImpact) -> Health {
    impact.result().into()
}

fn actual_health(impact: &WorkloadImpact, actual: ActualPods) -> Health {
    if actual.available() == impact.pods {
        // A pod is Ready without its data, too.
        if impact.pods_with(WorkloadResult::LeavesData) > 0 {
            return Health::Degraded;
        }
        Health::Ok
    } else if actual.pending + actual.unready > 0 {
        Health::Down
    } else {
        Health::Degraded
    }
}

fn describe_predicted(impact: &WorkloadImpact) -> String {
    // A pod with several results counts under the first of these.
    let labels = [
        (WorkloadResult::Unschedulable, "unschedulable"),
        (WorkloadResult::LeavesData, "without data"),
        (WorkloadResult::Waits, "waiting"),
        (WorkloadResult::Uncertain, "uncertain"),
        (WorkloadResult::Likely, "likely"),
    ];

    let mut remaining = impact.pods - impact.pods_where(WorkloadResult::ends_pods);
    let mut parts = Vec::new();
    for (result, label) in labels {
        let pods = impact.pods_with(result).min(remaining);
        remaining -= pods;
        parts.push((pods, label));
    }
    parts.insert(0, (remaining, "available"));
    counts(impact, &parts)
}

fn describe_actual(impact: &WorkloadImpact, actual: ActualPods) -> String {
    counts(
        impact,
        &[
            (actual.available(), "available"),
            (actual.unready, "not Ready"),
            (actual.pending, "Pending"),
        ],
    )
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

    parts
        .iter()
        .copied()
        .chain([(rest, label)])
        .filter(|(count, _)| *count > 0)
        .map(|(count, label)| format!("{count} {label}"))
        .collect::<Vec<_>>()
        .join(", ")
}
