//! JSON output of `pooldeck run`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ServerName, cluster::unavailable_workload::UnavailableWorkload,
    pool::drill::DrillReport,
};
use pooldeck_planner::plan::{IfBlocked, pods::ActualPods};
use pooldeck_state::{
    run::{BlockCause, BlockedDrain, BlockedPod, Outcome, Reply, Run, StepStatus},
    store::{record::EmergencyStop, snapshot::Snapshot},
};
use pooldeck_status::{drill, events};
use schemars::JsonSchema;
use serde::Serialize;

use super::plan::{PlanJson, PlannedStepJson, WorkloadJson};

/// Output of commands that start or control a run, and of `run show --wait`.
#[derive(Serialize, JsonSchema)]
pub struct OperationJson {
    /// `null` unless this command started the run.
    pub plan: Option<PlanJson>,
    pub run: RunDetailJson,
}

/// Output of `fleet shutdown` and `fleet start`.
#[derive(Serialize, JsonSchema)]
pub struct FleetRunsJson {
    /// The title of each planned run.
    pub details: Vec<String>,
    pub warnings: Vec<String>,
    /// Empty with `--plan-only`.
    pub runs: Vec<RunDetailJson>,
    /// The reason for each pool that got no run.
    pub failures: Vec<Diagnostic>,
}

/// Output of `run list`.
#[derive(Serialize, JsonSchema)]
pub struct RunListJson {
    stop: Option<EmergencyStop>,
    /// Newest first.
    runs: Vec<RunJson>,
}

impl RunListJson {
    pub fn new<'a>(snapshot: &Snapshot, runs: impl Iterator<Item = &'a Run>) -> Self {
        Self {
            stop: snapshot.stop.clone(),
            runs: runs.map(Into::into).collect(),
        }
    }
}

/// Summary of a run.
#[derive(Serialize, JsonSchema)]
pub(super) struct RunJson {
    id: u64,
    title: String,
    /// The request as a command line.
    request: String,
    pool: Option<String>,
    plan: String,
    by: String,
    accepted: Timestamp,
    last_event: Timestamp,
    steps_verified: Option<usize>,
    steps_total: Option<usize>,
    /// The steps and logs of this old run have been deleted.
    pruned: bool,
    /// `running`, `blocked`, `waiting`, `paused`, `rolling back`, `finishing` or the outcome.
    state: &'static str,
    /// `null` while the run is open; `succeeded` or `waiting for a CNI` if everything was done.
    outcome: Option<&'static str>,
    error: Option<Diagnostic>,
    /// The workloads that had lost available pods when the run last checked them.
    unavailable_workloads: Vec<UnavailableWorkload>,
    /// Servers that the run continued without.
    skipped: BTreeMap<String, Diagnostic>,
    /// Servers whose removal was reverted.
    reverted: BTreeMap<String, Diagnostic>,
    /// Servers that are waiting for a condition or an operator.
    waiting: BTreeMap<String, Diagnostic>,
    /// An alternative to a reverted removal.
    suggestion: Option<Diagnostic>,
    /// The run that continues this one, such as the second half of a move.
    next_run: Option<u64>,
}

impl From<&Run> for RunJson {
    fn from(run: &Run) -> Self {
        let plan = run.plan();
        let (steps_verified, steps_total) = run.step_counts();
        // Pruning deletes a run's steps, so their counts are unknown.
        let has_steps = !run.is_pruned();

        Self {
            id: run.id().0,
            title: plan.summary.title.clone(),
            request: plan.request.to_string(),
            pool: plan.request.pool().map(ToString::to_string),
            plan: plan.id.0.clone(),
            by: run.record.by.to_string(),
            accepted: run.record.accepted,
            last_event: run.last_event_at,
            steps_verified: has_steps.then_some(steps_verified),
            steps_total: has_steps.then_some(steps_total),
            pruned: run.is_pruned(),
            state: events::state(run),
            outcome: run.result_label(),
            error: run.outcome.as_ref().and_then(Outcome::error).cloned(),
            unavailable_workloads: run.reported_workloads(),
            skipped: with_string_keys(&run.skipped),
            reverted: with_string_keys(&run.reverted),
            waiting: with_string_keys(&run.waiting),
            suggestion: run.proposed.clone(),
            next_run: run.next.map(|id| id.0),
        }
    }
}

fn with_string_keys(errors: &BTreeMap<ServerName, Diagnostic>) -> BTreeMap<String, Diagnostic> {
    errors
        .iter()
        .map(|(server, error)| (server.to_string(), error.clone()))
        .collect()
}

/// Output of `run show`.
#[derive(Serialize, JsonSchema)]
pub struct RunDetailJson {
    #[serde(flatten)]
    summary: RunJson,
    steps: Vec<StepJson>,
    blocked: Vec<BlockedDrainJson>,
    /// Why each server is waiting at a gate or for pods, by server name.
    waiting_for: BTreeMap<String, String>,
    /// The crash that was found on each server with a slow or failed step, by server name.
    causes: BTreeMap<String, String>,
    /// Problems that did not stop the run, such as a disk that is too slow for etcd.
    warnings: Vec<String>,
    decisions: Vec<DecisionJson>,
    /// Workloads with evicted pods. Empty unless the whole plan was applied.
    workloads: Vec<WorkloadOutcomeJson>,
    /// `null` unless the run is a drill that has collected its results.
    drill: Option<DrillJson>,
}

/// The report of a drill.
#[derive(Serialize, JsonSchema)]
struct DrillJson {
    #[serde(flatten)]
    report: DrillReport,
    /// `null` if there were no requests.
    error_percent: Option<f64>,
}

/// The predicted and the actual result for one workload.
#[derive(Serialize, JsonSchema)]
struct WorkloadOutcomeJson {
    #[serde(flatten)]
    predicted: WorkloadJson,
    /// `null` until the pods have settled, or if that was not observed.
    actual: Option<ActualPods>,
}

impl From<&Run> for RunDetailJson {
    fn from(run: &Run) -> Self {
        let steps = run.progress().map(|(step, progress)| StepJson {
            planned: step.into(),
            state: run.step_status(step, progress),
            error: events::step_error(&progress.state).cloned(),
            attempt: progress.attempt,
            started: progress.started_at,
            ended: progress.ended_at,
        });

        let decisions = run.answers.iter().map(|decision| DecisionJson {
            at: decision.at,
            by: decision.by.clone(),
            server: decision.server.to_string(),
            action: decision.reply.clone(),
        });

        Self {
            summary: run.into(),
            steps: steps.collect(),
            blocked: run.blocked_drains().map(Into::into).collect(),
            waiting_for: run
                .held_steps()
                .map(|held| (held.step.target.to_string(), held.reason.to_owned()))
                .collect(),
            causes: run
                .unresolved_causes()
                .into_iter()
                .map(|(server, cause)| (server.to_string(), cause.to_owned()))
                .collect(),
            warnings: run.warnings().collect(),
            decisions: decisions.collect(),
            drill: drill::report(run).map(|report| DrillJson {
                report,
                error_percent: report.error_percent(),
            }),
            workloads: run
                .workload_results()
                .map(|(predicted, actual)| WorkloadOutcomeJson {
                    predicted: predicted.into(),
                    actual,
                })
                .collect(),
        }
    }
}

/// A step and its progress.
#[derive(Serialize, JsonSchema)]
struct StepJson {
    #[serde(flatten)]
    planned: PlannedStepJson,
    state: StepStatus,
    error: Option<Diagnostic>,
    attempt: u32,
    started: Option<Timestamp>,
    ended: Option<Timestamp>,
}

/// A drain that is not making progress.
#[derive(Serialize, JsonSchema)]
struct BlockedDrainJson {
    server: String,
    step: u32,
    since: Timestamp,
    /// When `on_timeout` takes effect.
    until: Option<Timestamp>,
    on_timeout: IfBlocked,
    /// The drain has stopped, and the node is schedulable until an operator decides.
    uncordoned: bool,
    pods: Vec<BlockedPodJson>,
}

impl From<BlockedDrain<'_>> for BlockedDrainJson {
    fn from(drain: BlockedDrain<'_>) -> Self {
        Self {
            server: drain.server.to_string(),
            step: drain.step.0,
            since: drain.since,
            until: drain.until,
            on_timeout: drain.on_timeout,
            uncordoned: drain.is_uncordoned,
            pods: drain.pods.iter().map(Into::into).collect(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct BlockedPodJson {
    pod: String,
    owner: String,
    cause: BlockCause,
    /// The cause as a sentence.
    message: String,
    /// What `run resolve ... force` does with the pod.
    force_effect: &'static str,
}

impl From<&BlockedPod> for BlockedPodJson {
    fn from(pod: &BlockedPod) -> Self {
        Self {
            pod: pod.pod.clone(),
            owner: pod.owner.clone(),
            cause: pod.cause.clone(),
            message: pod.cause.to_string(),
            force_effect: pod.cause.force_effect(),
        }
    }
}

/// A use of `run resolve`.
#[derive(Serialize, JsonSchema)]
struct DecisionJson {
    at: Timestamp,
    by: String,
    server: String,
    action: Reply,
}

/// Output of `run logs`.
#[derive(Serialize, JsonSchema)]
pub struct RunLogsJson {
    pub run: u64,
    pub lines: Vec<LogLineJson>,
}

/// An event or a line of step output.
#[derive(Serialize, JsonSchema)]
pub struct LogLineJson {
    pub at: Timestamp,
    pub text: String,
}
