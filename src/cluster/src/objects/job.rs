//! A Job, with the pods that it has counted and the pods that it still wants.

use jiff::Timestamp;
use k8s_openapi::api::batch::v1 as api;
use pooldeck_model::cluster::scheduling::Workload;

use super::count;
use crate::text::one_line;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Job {
    pub workload: Workload,
    pub uid: String,
    /// How many pods it should run now.
    pub wanted: u32,
    pub ready: u32,
    /// This and `failed` include the pods that the Job has yet to add to its counters.
    pub succeeded: u32,
    pub failed: u32,
    pub state: JobState,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum JobState {
    #[default]
    Active,
    Complete,
    Failed {
        /// Such as `BackoffLimitExceeded: Job has reached the specified backoff limit`.
        reason: String,
        at: Timestamp,
    },
}

impl Job {
    pub fn of(job: &api::Job) -> Self {
        let (no_spec, no_status) = Default::default();
        let spec: &api::JobSpec = job.spec.as_ref().unwrap_or(&no_spec);
        let status: &api::JobStatus = job.status.as_ref().unwrap_or(&no_status);

        let uncounted = status.uncounted_terminated_pods.as_ref();
        let total = |counted, uids: Option<&Vec<String>>| {
            let uncounted = u32::try_from(uids.map_or(0, Vec::len)).unwrap_or(u32::MAX);
            count(counted).saturating_add(uncounted)
        };
        let succeeded = total(
            status.succeeded,
            uncounted.and_then(|pods| pods.succeeded.as_ref()),
        );
        let failed = total(
            status.failed,
            uncounted.and_then(|pods| pods.failed.as_ref()),
        );

        let state = state(status);
        let parallelism = count(spec.parallelism);
        let wanted = match spec.completions {
            _ if state != JobState::Active || spec.suspend == Some(true) => 0,
            Some(completions) => {
                parallelism.min(count(Some(completions)).saturating_sub(succeeded))
            }
            // A Job without a completion count starts no pod after its first success.
            None if succeeded > 0 => 0,
            None => parallelism,
        };

        let namespace = job.metadata.namespace.as_deref().unwrap_or_default();
        let name = job.metadata.name.as_deref().unwrap_or_default();
        Self {
            workload: Workload::named(namespace, "Job", name),
            uid: job.metadata.uid.clone().unwrap_or_default(),
            wanted,
            ready: count(status.ready),
            succeeded,
            failed,
            state,
        }
    }

    pub const fn has_failed(&self) -> bool {
        matches!(self.state, JobState::Failed { .. })
    }
}

/// Returns the Job's outcome as soon as it is decided, even if pods are still terminating.
fn state(status: &api::JobStatus) -> JobState {
    let find = |types: [&str; 2]| {
        let mut conditions = status.conditions.iter().flatten();
        conditions
            .find(|condition| condition.status == "True" && types.contains(&&*condition.type_))
    };

    if let Some(failure) = find(["Failed", "FailureTarget"]) {
        let [reason, message] =
            [&failure.reason, &failure.message].map(|text| text.as_deref().unwrap_or_default());
        return JobState::Failed {
            reason: one_line(&format!("{reason}: {message}")),
            at: failure
                .last_transition_time
                .as_ref()
                .map(|time| time.0)
                .unwrap_or_default(),
        };
    }
    match find(["Complete", "SuccessCriteriaMet"]) {
        Some(_) => JobState::Complete,
        None => JobState::Active,
    }
}
