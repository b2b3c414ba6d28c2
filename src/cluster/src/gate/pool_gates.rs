//! Evaluates a pool's own gates, for runs, previews and alerts.

use jiff::SignedDuration;
use pooldeck_model::{
    error::truncate,
    pool::gate::{Gate, GateRule, GateState, ObjectGate},
};
use serde_json::Value;

use crate::{
    StepError,
    api::{ApiError, ApiResult, ClusterRead, GateObjects, Write},
    context::Context,
    objects::{Job, JobState},
    text::one_line,
};

/// Size limit for the description of an object's state.
const MAX_STATE_BYTES: usize = 200;

/// How long a gate's failed Job is kept before it is replaced.
const JOB_RETRY_DELAY: SignedDuration = SignedDuration::from_mins(1);

/// Returns the current state of a gate, without starting its Job.
pub async fn state(api: &dyn ClusterRead, gate: &Gate) -> GateState {
    let state = match gate.rule() {
        GateRule::Objects(gate) => api
            .gate_objects(gate)
            .await
            .map(|objects| judge(gate, objects)),
        GateRule::Job {
            namespace,
            cron_job,
        } => api.has_cron_job(namespace, cron_job).await.map(|exists| {
            if exists {
                GateState::Exists(format!("cronjob/{cron_job}"))
            } else {
                GateState::Invalid(format!(
                    "cronjob/{cron_job} (not found in namespace {namespace})"
                ))
            }
        }),
    };
    state.unwrap_or_else(|error| GateState::Unknown(error.to_string()))
}

/// The state of one object, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ObjectState {
    Open,
    /// It has no value at the gate's path.
    Unset,
    Closed,
    /// The path does not lead to a single plain value.
    Invalid,
}

/// Returns the state of a gate, with the first object in that state. An invalid gate is never open.
fn judge(gate: &ObjectGate, objects: GateObjects) -> GateState {
    let resource = &gate.resource;
    let objects = match objects {
        GateObjects::Found(objects) => objects,
        GateObjects::Invalid(error) => return GateState::Invalid(format!("{resource} ({error})")),
    };

    let states: Vec<_> = objects
        .iter()
        .map(|(name, values)| (name, judge_object(gate, values)))
        .collect();
    let Some(worst) = states.iter().map(|(_, (state, _))| *state).max() else {
        return GateState::Invalid(describe_empty_selection(gate));
    };

    let affected: Vec<_> = states
        .iter()
        .filter(|(_, (state, _))| *state == worst)
        .collect();
    let (name, (_, details)) = affected[0];
    let mut text = one_line(&format!("{resource}/{name} ({details})"));
    truncate(&mut text, MAX_STATE_BYTES);
    if affected.len() > 1 {
        text = format!("{text} and {} more", affected.len() - 1);
    }

    match worst {
        ObjectState::Open => GateState::Open(text),
        // A path that no object has is a mistake in the gate.
        ObjectState::Unset if affected.len() == states.len() => GateState::Invalid(text),
        ObjectState::Unset | ObjectState::Closed => GateState::Closed(text),
        ObjectState::Invalid => GateState::Invalid(text),
    }
}

/// Compares the `values` at the gate's path in one object, and describes them.
fn judge_object(gate: &ObjectGate, values: &[Value]) -> (ObjectState, String) {
    let path = &gate.path;
    let actual = match values {
        [] | [Value::Null] => String::new(),
        [Value::String(text)] => text.clone(),
        [Value::Array(_) | Value::Object(_)] => {
            return (
                ObjectState::Invalid,
                format!("{path} is a list or an object"),
            );
        }
        [scalar] => scalar.to_string(),
        _ => {
            return (
                ObjectState::Invalid,
                format!("{path} has {} values, not one", values.len()),
            );
        }
    };

    if actual.is_empty() {
        return (ObjectState::Unset, format!("{path} is not set"));
    }
    if actual.contains('\n') {
        return (ObjectState::Invalid, format!("{path} has several lines"));
    }

    match (gate.must_equal, actual == gate.value) {
        (true, true) | (false, false) => (ObjectState::Open, actual),
        (true, false) => (ObjectState::Closed, format!("{actual}, not {}", gate.value)),
        (false, true) => (ObjectState::Closed, actual),
    }
}

fn describe_empty_selection(gate: &ObjectGate) -> String {
    let name = gate.name.as_ref().map(|name| format!("/{name}"));
    let namespace = gate
        .namespace
        .as_ref()
        .map(|namespace| format!(" in namespace {namespace}"));
    let labels = gate
        .selector
        .as_ref()
        .map(|selector| format!(" with labels {selector}"));

    let [name, namespace, labels] = [name, namespace, labels].map(Option::unwrap_or_default);
    format!("{}{name} (not found{namespace}{labels})", gate.resource)
}

/// The gates of a step's pool, which `GATES` has one per line.
pub(crate) struct PoolGates<'a> {
    context: &'a Context<'a>,
    /// A gate that cannot be parsed stays as its text, and never opens.
    gates: Vec<Result<Gate, &'a str>>,
}

/// The Job that a step starts for a gate.
struct GateJob<'a> {
    namespace: &'a str,
    cron_job: &'a str,
    name: String,
}

impl<'a> PoolGates<'a> {
    pub fn new(context: &'a Context<'a>) -> Self {
        let lines = context.variables.text("GATES").lines();
        Self {
            context,
            gates: lines.map(|text| text.parse().map_err(|_| text)).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.gates.is_empty()
    }

    /// Returns why each gate on objects is closed.
    pub async fn closed_by_objects(&self) -> ApiResult<Vec<String>> {
        let mut closed = Vec::new();
        for gate in &self.gates {
            let gate = match gate.as_ref().map(Gate::rule) {
                Ok(GateRule::Objects(gate)) => gate,
                Ok(GateRule::Job { .. }) => continue,
                Err(text) => {
                    closed.push(format!("the invalid gate `{text}`"));
                    continue;
                }
            };

            let objects = self.context.api.gate_objects(gate).await;
            match objects.map(|objects| judge(gate, objects)) {
                Ok(GateState::Open(_)) => (),
                Ok(
                    GateState::Closed(text)
                    | GateState::Invalid(text)
                    | GateState::Exists(text)
                    | GateState::Unknown(text),
                ) => closed.push(text),
                Err(ApiError::Superseded) => return Err(ApiError::Superseded),
                // One type can be unavailable while the rest of the API works.
                Err(error) => closed.push(format!("{} ({error})", gate.resource)),
            }
        }
        Ok(closed)
    }

    /// Starts the Job of each gate that has one, and returns those that have not succeeded.
    pub async fn closed_by_jobs(&self) -> Result<Vec<String>, StepError> {
        let mut closed = Vec::new();
        for gate in self.jobs() {
            let subject = format!("Job {}/{}", gate.namespace, gate.name);
            let Some(job) = self.find(&gate).await? else {
                closed.push(match self.start(&gate).await? {
                    None => subject,
                    Some(error) => format!("{subject} ({error})"),
                });
                continue;
            };

            match job.state {
                JobState::Complete => (),
                JobState::Active => closed.push(subject),
                JobState::Failed { at, .. } => {
                    closed.push(format!("{subject} (failed)"));
                    if self.context.api.now().duration_since(at) >= JOB_RETRY_DELAY {
                        self.delete(job).await;
                    }
                }
            }
        }
        Ok(closed)
    }

    /// Deletes the Jobs that the step has started, as far as that is possible.
    pub async fn delete_jobs(&self) {
        for gate in self.jobs() {
            if let Ok(Some(job)) = self.find(&gate).await {
                self.delete(job).await;
            }
        }
    }

    fn jobs(&self) -> Vec<GateJob<'_>> {
        let variables = self.context.variables;
        let mut jobs = Vec::new();
        for (index, gate) in self.gates.iter().flatten().enumerate() {
            if let GateRule::Job {
                namespace,
                cron_job,
            } = gate.rule()
            {
                jobs.push(GateJob {
                    namespace,
                    cron_job,
                    name: format!(
                        "pooldeck-gate-{}-{}-{index}",
                        variables.run(),
                        variables.text("STEP")
                    ),
                });
            }
        }
        jobs
    }

    async fn find(&self, gate: &GateJob<'_>) -> ApiResult<Option<Job>> {
        let jobs = self.context.api.jobs(Some(gate.namespace)).await?;
        Ok(jobs.into_iter().find(|job| job.workload.name == gate.name))
    }

    /// Creates a gate's Job. Returns why the API server has refused that.
    async fn start(&self, gate: &GateJob<'_>) -> Result<Option<String>, StepError> {
        let write = Write::CreateJob {
            namespace: gate.namespace.to_owned(),
            name: gate.name.clone(),
            cron_job: gate.cron_job.to_owned(),
        };
        match self.context.try_write(&write).await {
            Ok(_) | Err(ApiError::Conflict) => Ok(None),
            Err(ApiError::NotFound) => Ok(Some(format!("cronjob/{} not found", gate.cron_job))),
            Err(ApiError::Refused(refusal)) => Ok(Some(refusal.message)),
            Err(error) => Err(StepError::write_failed("start the Job of a gate", error)),
        }
    }

    async fn delete(&self, job: Job) {
        let write = Write::DeleteJob {
            namespace: job.workload.namespace,
            name: job.workload.name,
            uid: job.uid,
        };
        self.context.write_optional(&write).await;
    }
}
