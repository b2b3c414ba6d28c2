//! Waits for pods for as long as they make progress, and explains why they do not start.
//!
//! The kubelet records an event for each stage of a pod's start, and repeats a warning for as long as
//! it fails.

use std::{collections::BTreeSet, time::Duration};

use pooldeck_model::{cluster::scheduling::Workload, shell};

use crate::{
    StepError,
    api::{ApiResult, ClusterRead, EventSubject, PodQuery, Write},
    cause::{self, DNS_WARNING},
    context::Context,
    error::rejection_hint,
    objects::{ContainerProblem, Event, Node, NodeCondition, Phase, Pod},
};

pub const SYSTEM_NAMESPACE: &str = "kube-system";

const QUICK_POLL: Duration = Duration::from_millis(250);
const SLOW_POLL: Duration = Duration::from_secs(1);

/// How long a wait polls quickly. Most end within this time.
const QUICK_PHASE: Duration = Duration::from_secs(20);

/// How often a wait looks for progress, which takes several requests.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);

/// How long pods may be rejected before a wait ends.
const REJECTION_LIMIT: Duration = Duration::from_secs(30);

/// After this long, a wait that makes progress ends its attempt, so that the run can pause or roll back.
const ATTEMPT_LIMIT: Duration = Duration::from_mins(1);

/// How many pods an error quotes, and how many warnings of each.
const QUOTED_PODS: usize = 3;
const QUOTED_WARNINGS: usize = 2;

/// What the pods that a step waits for are doing.
pub enum Progress {
    /// Describes a pod that is on its way to Ready.
    Starting(String),
    /// Describes why a DaemonSet cannot create its pod.
    Rejected(String),
    Stalled,
}

/// The progress of a wait that no pod can extend.
pub fn no_progress() -> impl Future<Output = Result<Progress, StepError>> {
    std::future::ready(Ok(Progress::Stalled))
}

/// A wait that lasts for as long as something is starting. The captain limits its total time.
pub struct Wait<'a> {
    context: &'a Context<'a>,
    /// How long it lasts without progress.
    limit: Duration,
    started: Duration,
    progressed: Duration,
    inspected: Duration,
    logged: String,
}

impl<'a> Wait<'a> {
    pub fn new(context: &'a Context<'a>, limit: Duration) -> Self {
        let now = context.api.elapsed();
        Self {
            context,
            limit,
            started: now,
            progressed: now,
            inspected: now,
            logged: String::new(),
        }
    }

    /// Sleeps until the next poll, and returns whether the wait has stalled. `progress` is evaluated
    /// only every few seconds.
    ///
    /// # Errors
    /// [`StepError::Waiting`] after a minute. It is returned only on progress, so that the next attempt
    /// need not remember any time without it.
    pub async fn has_stalled(
        &mut self,
        progress: impl Future<Output = Result<Progress, StepError>> + Send,
    ) -> Result<bool, StepError> {
        let api = self.context.api;
        let is_recent = api.elapsed().saturating_sub(self.started) < QUICK_PHASE;
        api.sleep(if is_recent { QUICK_POLL } else { SLOW_POLL })
            .await;
        if api.elapsed().saturating_sub(self.inspected) < INSPECTION_INTERVAL {
            return Ok(false);
        }

        let progress = progress.await?;
        self.inspected = api.elapsed();
        if let Progress::Starting(state) | Progress::Rejected(state) = &progress
            && *state != self.logged
        {
            self.context.log(state);
            self.logged.clone_from(state);
        }

        let idle = self.inspected.saturating_sub(self.progressed);
        match progress {
            Progress::Starting(state)
                if self.inspected.saturating_sub(self.started) >= ATTEMPT_LIMIT =>
            {
                Err(StepError::Waiting(state))
            }
            Progress::Starting(_) => {
                self.progressed = self.inspected;
                Ok(false)
            }
            Progress::Rejected(_) => Ok(idle >= REJECTION_LIMIT),
            Progress::Stalled => Ok(idle >= self.limit),
        }
    }
}

/// Returns the pods that should be Ready but are not.
pub fn unready(pods: &[Pod]) -> impl Iterator<Item = &Pod> {
    let expected = pods
        .iter()
        .filter(|pod| pod.phase != Phase::Succeeded && pod.deletion.is_none());
    expected.filter(|pod| !pod.readiness.is_ready())
}

async fn last_event(api: &dyn ClusterRead, pod: &Pod) -> ApiResult<Option<Event>> {
    let events = api.events(EventSubject::Pod(pod)).await?;
    Ok(events
        .into_iter()
        .rfind(|event| event.reason != DNS_WARNING))
}

/// Returns whether any of `pods` is on its way to Ready.
pub async fn progress_of(api: &dyn ClusterRead, pods: &[Pod]) -> Result<Progress, StepError> {
    for pod in unready(pods).filter(|pod| pod.problem.is_none()) {
        let stage = if pod.is_probing {
            " (startup probe)".to_owned()
        } else {
            match last_event(api, pod).await? {
                Some(event) if event.is_warning => continue,
                Some(event) => format!(" ({})", event.reason),
                None => String::new(),
            }
        };
        return Ok(Progress::Starting(format!(
            "pod {} is starting{stage}",
            pod.path()
        )));
    }
    Ok(Progress::Stalled)
}

/// Like [`progress_of`], for the pods that `query` selects.
pub async fn progress_in(
    api: &dyn ClusterRead,
    query: PodQuery<'_>,
) -> Result<Progress, StepError> {
    progress_of(api, &api.pods(query).await?).await
}

/// Returns the next action for the first of `pods` that is not Ready, if there is one.
pub async fn pod_hint(api: &dyn ClusterRead, pods: &[Pod]) -> ApiResult<Option<String>> {
    let Some(pod) = unready(pods).min_by_key(|pod| pod.problem.is_none()) else {
        return Ok(None);
    };

    let last_reason = last_event(api, pod).await?.map(|event| event.reason);
    Ok(Some(match (pod.problem, last_reason.as_deref()) {
        (Some(ContainerProblem::Image), _) => {
            "check the image's name, and that the node can reach and log in to its registry"
                .to_owned()
        }
        (Some(ContainerProblem::Crash { .. }), _) => {
            format!(
                "see {}",
                shell!(
                    "kubectl -n {} logs {} --all-containers",
                    pod.namespace,
                    pod.name
                )
            )
        }
        (_, Some("FailedCreatePodSandBox")) => {
            "check the CNI plugins and `journalctl -u containerd` on the server".to_owned()
        }
        _ => format!(
            "see {}",
            shell!("kubectl -n {} describe pod {}", pod.namespace, pod.name)
        ),
    }))
}

/// Returns the last crash message and warnings of the first few `pods` that are not Ready.
pub async fn pod_warnings(api: &dyn ClusterRead, pods: &[Pod]) -> ApiResult<Vec<String>> {
    let mut lines = Vec::new();
    for pod in unready(pods).take(QUOTED_PODS) {
        let events = api.events(EventSubject::Pod(pod)).await?;
        let warnings: Vec<_> = cause::current_warnings(pod, &events).collect();

        // Of the warnings with one reason, the longest has the details.
        let mut reasons = BTreeSet::new();
        let mut quoted: Vec<_> = warnings
            .iter()
            .rev()
            .filter(|event| reasons.insert(&event.reason))
            .take(QUOTED_WARNINGS)
            .filter_map(|latest| {
                let alike = warnings
                    .iter()
                    .filter(|event| event.reason == latest.reason);
                alike.max_by_key(|event| event.message.len())
            })
            .map(|event| format!("{}: {}", event.reason, event.message))
            .collect();

        // A termination message can be the end of a log, and that of a user's pod may contain secrets.
        if pod.namespace == SYSTEM_NAMESPACE || pod.uses_host_network {
            quoted.extend(pod.crash_message.clone());
        }

        lines.extend(
            quoted
                .iter()
                .rev()
                .map(|text| format!("pod {}: {text}", pod.name)),
        );
    }
    Ok(lines)
}

/// The host-network pods of the step's node, such as those of the CNI and kube-proxy.
pub struct Daemons<'a> {
    pub context: &'a Context<'a>,
    /// `None` means all.
    pub namespace: Option<&'a str>,
}

impl Daemons<'_> {
    pub async fn pods(&self) -> ApiResult<Vec<Pod>> {
        let query = PodQuery {
            namespace: self.namespace,
            ..PodQuery::on_node(self.context.variables.node())
        };
        let mut pods = self.context.api.pods(query).await?;
        pods.retain(|pod| pod.uses_host_network);
        Ok(pods)
    }

    /// Also wakes the `DaemonSet`s that have no pod on the node.
    pub async fn progress(&self) -> Result<Progress, StepError> {
        if let starting @ Progress::Starting(_) =
            progress_of(self.context.api, &self.pods().await?).await?
        {
            return Ok(starting);
        }

        for set in self.missing().await? {
            self.context
                .write_optional(&Write::WakeController(set))
                .await;
        }
        let rejection = self.rejections().await?.into_iter().next();
        Ok(rejection.map_or(Progress::Stalled, Progress::Rejected))
    }

    /// Returns why `DaemonSet`s cannot create their pods on the node.
    pub async fn rejections(&self) -> ApiResult<Vec<String>> {
        let mut rejections = Vec::new();
        for set in self.missing().await? {
            let events = self
                .context
                .api
                .events(EventSubject::Controller(&set))
                .await?;
            if let Some(event) = events.iter().rfind(|event| event.reason == "FailedCreate") {
                rejections.push(format!("DaemonSet {set}: {}", event.message));
            }
        }
        Ok(rejections)
    }

    /// Returns the first few `DaemonSet`s that lack pods, and have none on the node.
    async fn missing(&self) -> ApiResult<Vec<Workload>> {
        let pods = self.pods().await?;
        let controllers = self.context.api.controllers(self.namespace).await?;
        let mut sets: Vec<_> = controllers
            .into_iter()
            .filter(|set| {
                set.lacks_host_pods && !pods.iter().any(|pod| pod.workload == set.workload)
            })
            .map(|set| set.workload)
            .collect();

        sets.sort_by_key(|set| !set.namespace.starts_with("kube-"));
        sets.truncate(2 * QUOTED_PODS);
        Ok(sets)
    }
}

/// Returns the timeout for `DaemonSet`s whose pods are rejected, if there are any.
pub fn rejected(message: &str, rejections: Vec<String>) -> Option<StepError> {
    let hint = rejection_hint(rejections.first()?);
    Some(StepError::timed_out(message, hint).with_cause(rejections))
}

/// Reads the step's Node before a failure is reported.
///
/// # Errors
/// If an outage of the node explains that failure.
pub async fn responsive_node(context: &Context<'_>) -> Result<Node, StepError> {
    let name = context.variables.node();
    match context.api.node(name).await? {
        Some(node) if node.condition != NodeCondition::Unknown => Ok(node),
        _ => Err(StepError::transient(
            format!("node `{name}` stopped responding"),
            "check the server's power and network connection, and `systemctl status kubelet`",
        )),
    }
}

/// Returns whether the pod is kube-proxy or a CNI's daemon, by the labels of their upstream manifests.
pub fn is_network_daemon(pod: &Pod) -> bool {
    let has_label = pod.label("app") == Some("flannel")
        || matches!(
            pod.label("k8s-app"),
            Some("kube-proxy" | "calico-node" | "canal" | "cilium")
        );
    has_label
        && matches!(
            pod.namespace.as_str(),
            SYSTEM_NAMESPACE | "kube-flannel" | "calico-system"
        )
}

/// Selects the pods of CoreDNS.
pub fn dns_pods() -> PodQuery<'static> {
    PodQuery::in_namespace(SYSTEM_NAMESPACE).with_labels("k8s-app=kube-dns")
}

pub fn dns_deployment() -> Workload {
    Workload::named(SYSTEM_NAMESPACE, "Deployment", "coredns")
}

/// Returns a timeout with the reason why CoreDNS is not running.
pub async fn dns_timed_out(api: &dyn ClusterRead, message: &str) -> ApiResult<StepError> {
    let deployment = dns_deployment();
    if let Some(rejection) = cause::creation_failure(api, &deployment).await? {
        let error = StepError::timed_out(message, rejection_hint(&rejection));
        return Ok(error.with_cause([format!("Deployment {deployment}: {rejection}")]));
    }

    // The second replica cannot be scheduled until a second node is tested. That must not hide why the
    // first is stuck.
    let mut pods = api.pods(dns_pods()).await?;
    if unready(&pods).any(|pod| pod.node.is_some()) {
        pods.retain(|pod| pod.node.is_some());
    }

    let hint = pod_hint(api, &pods).await?;
    let hint = hint
        .unwrap_or_else(|| "see `kubectl -n kube-system describe deployment coredns`".to_owned());
    Ok(StepError::timed_out(message, hint).with_cause(pod_warnings(api, &pods).await?))
}
