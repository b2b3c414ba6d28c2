//! Explains why a workload lacks pods. Drains and gates use this to decide how long to wait.

use pooldeck_model::{cluster::scheduling::Workload, error::truncate, shell};

use crate::{
    api::{ApiResult, ClusterRead, EventSubject},
    objects::{ContainerProblem, Event, Job, JobState, Pod},
};

const MAX_REASON_BYTES: usize = 400;

/// A warning about too many name servers, which is harmless.
pub const DNS_WARNING: &str = "DNSConfigForming";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cause {
    pub kind: CauseKind,
    /// Empty if nothing is known.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CauseKind {
    /// Nothing is known to be wrong.
    #[default]
    Starting,
    /// The Job or the pod will not run again.
    Ended,
    /// The API server refuses its pods.
    Rejected,
    /// Its controller has created no pod, and reports no error.
    Missing,
    /// Its pod may be waiting for another pod to move.
    Dependent,
    /// Its pod keeps crashing.
    Crashing,
    /// Its pod has crashed, and is Ready again for now.
    Restarted,
    /// Its pod cannot be scheduled, get its image or start.
    Failed,
}

impl Cause {
    pub fn new(kind: CauseKind, reason: impl Into<String>) -> Self {
        let mut reason = reason.into();
        truncate(&mut reason, MAX_REASON_BYTES);
        Self { kind, reason }
    }

    /// Returns why a Job will not finish its work, or `None` if it still may. `is_interrupted` means
    /// that it has counted an evicted pod as a success.
    pub fn of_job(job: &Job, is_interrupted: bool) -> Option<Self> {
        let reason = match &job.state {
            _ if is_interrupted => {
                "its evicted pod exited with status 0, so the Job may count unfinished work as complete".to_owned()
            }
            JobState::Failed { reason, .. } => {
                format!("the Job failed after its pod was evicted: {reason}")
            }
            JobState::Active | JobState::Complete => return None,
        };
        Some(Self::new(CauseKind::Ended, reason))
    }

    /// Finds the cause. `pods` must include those of the workload.
    pub async fn find(api: &dyn ClusterRead, workload: &Workload, pods: &[Pod]) -> ApiResult<Self> {
        let now = api.now();
        let own = || pods.iter().filter(|pod| pod.replaced_by() == *workload);
        if let Some(pod) = own().find(|pod| pod.is_ready() && !pod.is_healthy(now)) {
            let reason = format!(
                "{} has restarted, and has been Ready for less than a minute",
                describe(pod)
            );
            return Ok(Self::new(CauseKind::Restarted, reason));
        }

        // The newest pod is the replacement. An older one may have been failing before the run.
        let unready = own().filter(|pod| pod.is_active() && !pod.is_ready());
        let of_pod = match unready.max_by_key(|pod| pod.created_at) {
            Some(pod) => Some(Self::of_pod(
                pod,
                &api.events(EventSubject::Pod(pod)).await?,
            )),
            None => None,
        };
        if let Some(cause) = &of_pod
            && cause.kind == CauseKind::Starting
        {
            return Ok(cause.clone());
        }

        if let Some(rejection) = creation_failure(api, workload).await? {
            let reason = format!("its pods cannot be created: {rejection}");
            return Ok(Self::new(CauseKind::Rejected, reason));
        }

        Ok(match (of_pod, workload.kind.as_str()) {
            (Some(cause), _) => cause,
            // The controllers report their errors. They can also wait, for a Job's backoff or
            // `minReadySeconds`. The other two kinds create no pods.
            (
                None,
                "Deployment" | "StatefulSet" | "DaemonSet" | "Job" | "Pod" | "PodDisruptionBudget",
            ) => Self::default(),
            (None, _) => Self::new(
                CauseKind::Missing,
                "its controller has not created a new pod",
            ),
        })
    }

    /// Explains a pod that is not Ready.
    fn of_pod(pod: &Pod, events: &[Event]) -> Self {
        let warning = main_warning(pod, events);
        let last = events.iter().rfind(|event| event.reason != DNS_WARNING);

        let (kind, problem) = match (pod.problem, last.map(|event| event.reason.as_str())) {
            (Some(ContainerProblem::Image), _) => {
                (CauseKind::Failed, "cannot pull its image".to_owned())
            }
            (Some(ContainerProblem::Crash { exit_code }), _) => {
                (CauseKind::Crashing, describe_crash(pod, exit_code))
            }
            (None, _) if pod.is_unschedulable && pod.has_pod_affinity => {
                (CauseKind::Dependent, "cannot be scheduled".to_owned())
            }
            (None, _) if pod.is_unschedulable => {
                (CauseKind::Failed, "cannot be scheduled".to_owned())
            }
            (None, Some("FailedAttachVolume")) => {
                (CauseKind::Dependent, "cannot attach a volume".to_owned())
            }
            (Some(ContainerProblem::CannotStart), _)
            | (None, Some("FailedMount" | "FailedCreatePodSandBox")) => {
                (CauseKind::Failed, "cannot start".to_owned())
            }
            (None, _) => (CauseKind::Starting, "is not Ready".to_owned()),
        };

        let details = warning.map(|event| format!(": {}", event.message));
        Self::new(
            kind,
            format!("{} {problem}{}", describe(pod), details.unwrap_or_default()),
        )
    }
}

/// Returns `pod NAME on NODE`.
fn describe(pod: &Pod) -> String {
    match &pod.node {
        Some(node) => format!("pod {} on {node}", pod.name),
        None => format!("pod {}", pod.name),
    }
}

/// Refers to the pod's log instead of quoting it, because that can contain secrets.
fn describe_crash(pod: &Pod, exit_code: Option<i32>) -> String {
    let status = exit_code.map(|code| format!(" with exit status {code}"));
    let command = shell!("kubectl -n {} logs --previous {}", pod.namespace, pod.name);
    format!(
        "keeps crashing{} (see {command})",
        status.unwrap_or_default()
    )
}

/// Returns the warning with the most details. The others tend to report only the backoff.
fn main_warning<'a>(pod: &Pod, events: &'a [Event]) -> Option<&'a Event> {
    current_warnings(pod, events)
        .filter(|event| event.reason != "BackOff" && event.reason != DNS_WARNING)
        .max_by_key(|event| event.message.len())
}

/// Returns a pod's warnings, without those about a node or a sandbox that it has got since.
pub fn current_warnings<'a>(
    pod: &Pod,
    events: &'a [Event],
) -> impl DoubleEndedIterator<Item = &'a Event> + use<'a> {
    let is_scheduled = pod.node.is_some();
    // A host-network pod has its node's address even without a sandbox.
    let has_sandbox = pod.address.is_some() && !pod.uses_host_network;

    let warnings = events.iter().filter(|event| event.is_warning);
    warnings.filter(move |event| match event.reason.as_str() {
        "FailedScheduling" => !is_scheduled,
        "FailedCreatePodSandBox" => !has_sandbox,
        _ => true,
    })
}

/// Returns why the workload's controller cannot create pods, if it reports that.
pub async fn creation_failure(
    api: &dyn ClusterRead,
    workload: &Workload,
) -> ApiResult<Option<String>> {
    // A Deployment's events belong to its ReplicaSets.
    if workload.is_deployment() {
        let controllers = api.controllers(Some(&workload.namespace)).await?;
        let own = controllers
            .into_iter()
            .find(|controller| controller.workload == *workload);
        return Ok(own.and_then(|controller| controller.creation_failure));
    }

    let last = api.events(EventSubject::Controller(workload)).await?.pop();
    Ok(last
        .filter(|event| event.reason == "FailedCreate")
        .map(|event| event.message))
}
