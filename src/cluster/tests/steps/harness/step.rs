//! A step with its variables, and the attempts in which the captain executes it.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::Mutex,
    task::{Context, Poll, Waker},
};

use async_trait::async_trait;
use jiff::Timestamp;
use pooldeck_cluster::{Check, Reporter, StepError, gate::recovery};
use pooldeck_model::{
    Diagnostic, ErrorKind,
    cluster::{
        blocked_pod::BlockedPod,
        scheduling::Workload,
        unavailable_workload::{GateFinding, Replicas, UnavailableWorkload},
    },
};
use pooldeck_planner::steps::ClusterStep;

use super::{ADDRESS, Cluster, MACHINE_ID, NODE, VERSION, session::Session};

/// How often [`Cluster::execute`] tries a step that asks to be retried.
const MAX_ATTEMPTS: usize = 12;

type Variables = BTreeMap<String, String>;

#[derive(Debug, Clone)]
pub struct Step {
    kind: ClusterStep,
    variables: Variables,
    holds_lease: bool,
}

impl Step {
    /// Returns a step of run 7 for the worker [`NODE`].
    pub fn new(kind: ClusterStep) -> Self {
        let step = Self {
            kind,
            variables: Variables::new(),
            holds_lease: true,
        };
        [
            ("POOL", "web"),
            ("HOLDER", "ada on captain"),
            ("RUN", "7"),
            ("STEP", "1"),
            ("LIMIT", "960"),
            ("ROLE", "worker"),
            ("NODE", NODE),
            ("NODE_IP", ADDRESS),
            ("MACHINE_ID", MACHINE_ID),
            ("VERSION", VERSION),
            ("CNI", "flannel"),
            ("SMOKE_IMAGE", "registry.example:5000/busybox:1"),
        ]
        .into_iter()
        .fold(step, |step, (name, value)| step.with(name, value))
    }

    /// Sets the variable `POOLDECK_NAME`.
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.variables
            .insert(format!("POOLDECK_{name}"), value.to_owned());
        self
    }

    /// Returns the rollback of this step.
    pub fn undo(self) -> Self {
        self.with("UNDONE", "1")
    }

    /// Returns the step of a captain that another has replaced.
    pub const fn without_lease(mut self) -> Self {
        self.holds_lease = false;
        self
    }

    fn is_undo(&self) -> bool {
        self.variables.contains_key("POOLDECK_UNDONE")
    }

    /// Identifies the step among those that are executed on one cluster.
    fn id(&self) -> String {
        let [run, step, node] =
            ["RUN", "STEP", "NODE"].map(|name| &self.variables[&format!("POOLDECK_{name}")]);
        format!("{:?} {run} {step} {node}", self.kind)
    }
}

/// What the captain remembers of a step that has yet to succeed or fail.
#[derive(Debug, Clone)]
pub(super) struct OpenStep {
    started: Timestamp,
    /// What its last attempt waited for.
    reported: String,
}

/// The result of `check`, `apply` and `check`, as the captain decides it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Status {
    Done,
    #[default]
    Retry,
    Failed,
}

/// The status of a step, and its latest reports.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    pub status: Status,
    pub blocked: Vec<BlockedPod>,
    findings: Vec<GateFinding>,
    error: Option<Diagnostic>,
    log: Vec<String>,
}

impl Outcome {
    #[track_caller]
    pub fn error(&self) -> &Diagnostic {
        self.error
            .as_ref()
            .unwrap_or_else(|| panic!("expected an error: {self:#?}"))
    }

    /// Returns the workloads of a gate's result that the captain accepts.
    pub fn workloads(&self) -> Vec<UnavailableWorkload> {
        let workloads = self.findings.iter().filter_map(|finding| match finding {
            GateFinding::Workload(workload) => workload.clone().sanitized(),
            GateFinding::ClosedGate { .. } => None,
        });
        workloads.collect()
    }

    pub fn closed_gates(&self) -> Vec<&str> {
        let gates = self.findings.iter().filter_map(|finding| match finding {
            GateFinding::Workload(_) => None,
            GateFinding::ClosedGate { gate } => Some(gate.as_str()),
        });
        gates.collect()
    }

    /// Returns everything that an operator can read about the step.
    pub fn text(&self) -> String {
        let mut lines = self.log.clone();
        lines.extend(self.blocked.iter().map(ToString::to_string));
        lines.extend(self.workloads().iter().map(ToString::to_string));
        if let Some(error) = &self.error {
            lines.push(error.message.clone());
            lines.extend(error.cause.clone());
            lines.extend(error.hint.as_ref().map(ToString::to_string));
        }
        lines.join("\n")
    }

    #[track_caller]
    pub fn assert_done(&self) {
        assert!(self.status == Status::Done, "{self:#?}");
    }

    /// Asserts that the step is not done, and that it has reported `text`.
    #[track_caller]
    pub fn assert_stopped(&self, text: &str) {
        assert!(
            self.status != Status::Done && self.text().contains(text),
            "expected the step to stop with `{text}`: {self:#?}"
        );
    }

    fn stop(&mut self, error: StepError) {
        let (status, error) = match error {
            StepError::Waiting(message) => (
                Status::Retry,
                Diagnostic::new(ErrorKind::InProgress, message),
            ),
            StepError::Unavailable(error) | StepError::Transient(error) => (Status::Retry, error),
            StepError::Failed(error) => (Status::Failed, error),
            StepError::Superseded => (
                Status::Failed,
                Diagnostic::new(ErrorKind::StepFailed, "superseded"),
            ),
        };
        (self.status, self.error) = (status, Some(error));
    }
}

struct Recorder {
    outcome: Mutex<Outcome>,
    holds_lease: bool,
}

#[async_trait]
impl Reporter for Recorder {
    fn log(&self, line: &str) {
        self.outcome.lock().unwrap().log.push(line.to_owned());
    }

    fn report_blocked(&self, pods: Vec<BlockedPod>) {
        self.outcome.lock().unwrap().blocked = pods;
    }

    fn report_findings(&self, findings: Vec<GateFinding>) {
        self.outcome.lock().unwrap().findings = findings;
    }

    async fn holds_lease(&self) -> bool {
        self.holds_lease
    }
}

/// The fake answers at once, so a step needs no runtime.
fn run<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("the step waits for something other than its cluster"),
    }
}

impl Cluster {
    /// Attempts a step until it is done or has failed, at most [`MAX_ATTEMPTS`] times.
    pub fn execute(&mut self, step: &Step) -> Outcome {
        let mut outcome = self.attempt(step);
        for _ in 1..MAX_ATTEMPTS {
            if outcome.status != Status::Retry {
                break;
            }
            self.advance(1);
            outcome = self.next_attempt(step);
        }
        outcome
    }

    /// Runs `check` and, if the step is not done, `apply` and `check` again.
    pub fn attempt(&mut self, step: &Step) -> Outcome {
        self.requests.clear();
        self.next_attempt(step)
    }

    /// Runs only `apply`, or `undo` for a rollback.
    pub fn apply(&mut self, step: &Step) -> Outcome {
        self.requests.clear();
        self.change(step, &step.variables)
    }

    /// Counts the pods of the workload `NAMESPACE/KIND/NAME`, as the captain does to end its alert.
    pub fn count_pods(&mut self, key: &str) -> Replicas {
        let workload = Workload::from_key(key).unwrap();
        run(recovery::count(&Session::open(self), &workload)).unwrap()
    }

    fn next_attempt(&mut self, step: &Step) -> Outcome {
        let mut open = self.open_steps.remove(&step.id()).unwrap_or(OpenStep {
            started: self.now,
            reported: String::new(),
        });
        let limit: i64 = step.variables["POOLDECK_LIMIT"].parse().unwrap();
        let remaining = limit - self.now.duration_since(open.started).as_secs();
        let mut variables = step.variables.clone();
        variables
            .entry("POOLDECK_REMAINING".to_owned())
            .or_insert(remaining.to_string());
        variables.insert("POOLDECK_REPORTED".to_owned(), open.reported.clone());

        let mut outcome = Outcome::default();
        if step.is_undo() || self.verify(step, &variables, &mut outcome).is_some() {
            outcome = self.change(step, &variables);
            if let Some(problem) = self.verify(step, &variables, &mut outcome)
                && outcome.error.is_none()
            {
                outcome.stop(StepError::Failed(Diagnostic::new(
                    ErrorKind::StepFailed,
                    problem,
                )));
            }
        }

        if outcome.status == Status::Retry {
            open.reported.clone_from(&outcome.error().message);
            self.open_steps.insert(step.id(), open);
        }
        outcome
    }

    /// Runs `check`. Returns what is missing, or else sets the status of `outcome`.
    fn verify(
        &mut self,
        step: &Step,
        variables: &Variables,
        outcome: &mut Outcome,
    ) -> Option<String> {
        let check = run(pooldeck_cluster::check(
            step.kind,
            &Session::open(self),
            variables,
        ));
        match (check, step.is_undo()) {
            (Ok(Check::Satisfied { findings, .. }), false) => {
                outcome.status = Status::Done;
                outcome.findings = findings.unwrap_or_default();
            }
            (Ok(Check::Unsatisfied(problem)), false) => return Some(problem),
            (Ok(Check::Satisfied { .. }), true) => {
                return Some("the step is not undone".to_owned());
            }
            // A rollback is done only if `undo` has succeeded too.
            (Ok(Check::Unsatisfied(_)), true) => (),
            (Err(error), _) => outcome.stop(error),
        }
        None
    }

    fn change(&mut self, step: &Step, variables: &Variables) -> Outcome {
        let recorder = Recorder {
            outcome: Mutex::default(),
            holds_lease: step.holds_lease,
        };
        let session = Session::open(self);
        let result = if step.is_undo() {
            run(pooldeck_cluster::undo(
                step.kind, &session, variables, &recorder,
            ))
        } else {
            run(pooldeck_cluster::apply(
                step.kind, &session, variables, &recorder,
            ))
        };

        let mut outcome = recorder.outcome.into_inner().unwrap();
        match result {
            Ok(()) => outcome.status = Status::Done,
            Err(error) => outcome.stop(error),
        }
        outcome
    }
}
