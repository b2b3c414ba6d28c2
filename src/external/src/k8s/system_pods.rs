//! Finds the system pods that do not work: CoreDNS, the CNI, kube-proxy and the controllers, and
//! pods whose sandbox cannot be created.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};
use pooldeck_model::{
    ClusterStatus, NodeStatus,
    cluster::scheduling::{PodTemplate, Taint},
};

use super::{
    pods::{CachedPod, label_pairs},
    restarts::{self, ContainerRuns},
    snapshot::CachedObjects,
    warnings::WarningCache,
};

/// The namespaces of the upstream manifests of Kubernetes' own pods and of the CNIs.
pub(super) const SYSTEM_NAMESPACES: [&str; 3] = ["kube-system", "kube-flannel", "calico-system"];

/// Time for which a restarted container counts as failing, since a crash loop is briefly Ready.
pub(super) const STABLE_AFTER: SignedDuration = SignedDuration::from_secs(10);

/// Sandbox failures of one pod that count as a fault. A single one is routine while a CNI starts.
const MIN_SANDBOX_FAILURES: u64 = 2;

const MAX_REASON_CHARS: usize = 64;

/// A part of Kubernetes that runs as pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
enum Component {
    #[strum(to_string = "CNI")]
    Cni,
    #[strum(to_string = "kube-proxy")]
    KubeProxy,
    #[strum(to_string = "CoreDNS")]
    CoreDns,
    #[strum(to_string = "kube-controller-manager")]
    ControllerManager,
    #[strum(to_string = "kube-scheduler")]
    Scheduler,
}

pub(super) fn is_coredns(name: &str, pod: &CachedPod) -> bool {
    matches!(Component::of(name, pod), Some(Component::CoreDns))
}

/// Returns whether [`find_problems`] reports this pod while it does not work.
pub(super) fn has_own_check(name: &str, pod: &CachedPod) -> bool {
    Component::of(name, pod).is_some()
}

impl Component {
    /// Recognizes a pod by the namespace and labels of its upstream manifest.
    fn of(name: &str, pod: &CachedPod) -> Option<Self> {
        let (namespace, _) = name.split_once('/')?;
        if !SYSTEM_NAMESPACES.contains(&namespace) {
            return None;
        }

        label_pairs(&pod.labels).find_map(|label| match label {
            ("app", "flannel") | ("k8s-app", "calico-node" | "canal" | "cilium") => Some(Self::Cni),
            ("k8s-app", "kube-proxy") => Some(Self::KubeProxy),
            ("k8s-app", "kube-dns") => Some(Self::CoreDns),
            ("component", "kube-controller-manager") => Some(Self::ControllerManager),
            ("component", "kube-scheduler") => Some(Self::Scheduler),
            _ => None,
        })
    }
}

/// The fields of a pod's status that show whether it works.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PodReadiness {
    pub(super) is_ready: bool,
    /// Why a container is not running, such as `CrashLoopBackOff`.
    reason: Option<Box<str>>,
    /// When a container last started after an exit.
    restarted: Option<Timestamp>,
    sandbox: Sandbox,
    /// Empty unless it is a system pod.
    pub(super) containers: Box<[ContainerRuns]>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Sandbox {
    /// The pod uses the host's network, or its kubelet has not reported yet.
    #[default]
    Irrelevant,
    MissingSince(Timestamp),
    Created(Timestamp),
}

impl Sandbox {
    fn of(pod: &Pod) -> Self {
        let uses_cni = pod
            .spec
            .as_ref()
            .is_some_and(|spec| spec.host_network != Some(true));
        if !uses_cni {
            return Self::Irrelevant;
        }
        let Some(condition) = condition(pod, "PodReadyToStartContainers") else {
            return Self::Irrelevant;
        };

        match &condition.last_transition_time {
            Some(time) if condition.status == "True" => Self::Created(time.0),
            Some(time) => Self::MissingSince(time.0),
            None => Self::Irrelevant,
        }
    }
}

fn condition<'a>(pod: &'a Pod, name: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == name)
}

/// Returns why a container is waiting or has terminated, reduced to a short alphanumeric word.
fn not_running_reason(container: &ContainerStatus) -> Option<Box<str>> {
    let state = container.state.as_ref()?;
    let waiting = state
        .waiting
        .as_ref()
        .and_then(|waiting| waiting.reason.as_deref());
    let reason = waiting.or_else(|| state.terminated.as_ref()?.reason.as_deref())?;

    let characters = reason.chars().filter(char::is_ascii_alphanumeric);
    Some(characters.take(MAX_REASON_CHARS).collect())
}

pub(super) fn running_since(container: &ContainerStatus) -> Option<Timestamp> {
    let running = container.state.as_ref()?.running.as_ref()?;
    Some(running.started_at.as_ref()?.0)
}

impl PodReadiness {
    pub(super) fn of(pod: &Pod) -> Self {
        let Some(status) = &pod.status else {
            return Self::default();
        };

        let init_containers = status.init_container_statuses.iter().flatten();
        let containers = init_containers.chain(status.container_statuses.iter().flatten());

        Self {
            is_ready: condition(pod, "Ready").is_some_and(|ready| ready.status == "True"),
            reason: containers
                .clone()
                .filter(|container| !container.ready)
                .find_map(not_running_reason),
            restarted: containers
                .filter(|container| container.restart_count > 0)
                .filter_map(running_since)
                .max(),
            sandbox: Sandbox::of(pod),
            containers: ContainerRuns::of(pod),
        }
    }

    fn is_crashing(&self) -> bool {
        matches!(
            self.reason.as_deref(),
            Some("CrashLoopBackOff" | "Error" | "OOMKilled")
        )
    }

    /// Describes why the pod does not work, to follow its name in a sentence.
    fn problem(&self, now: Timestamp) -> Option<String> {
        if self.is_ready {
            let has_restarted = self
                .restarted
                .is_some_and(|at| now.duration_since(at).abs() < STABLE_AFTER);
            return has_restarted.then(|| "has just restarted".to_owned());
        }

        match &self.reason {
            Some(reason) => Some(format!("is not Ready ({reason})")),
            None => Some("is not Ready".to_owned()),
        }
    }
}

/// Records the problems of system pods in `status` and its nodes, which must still have all their labels.
pub(super) fn find_problems(
    status: &mut ClusterStatus,
    objects: CachedObjects<'_>,
    warnings: Option<&WarningCache>,
    now: Timestamp,
) {
    let daemon_sets: Vec<_> = objects
        .daemon_sets
        .into_iter()
        .flatten()
        .filter_map(|(name, pod)| Some((Component::of(name, pod)?, &*pod.template)))
        .filter(|(component, _)| matches!(component, Component::Cni | Component::KubeProxy))
        .collect();

    // If the DaemonSets could not be listed, none is reported as missing.
    let is_listed = objects.daemon_sets.is_some();
    let installed: Vec<_> = daemon_sets
        .iter()
        .map(|(component, _)| *component)
        .collect();
    status.lacks_cni_daemon_set = is_listed && !installed.contains(&Component::Cni);
    status.lacks_kube_proxy = is_listed && !installed.contains(&Component::KubeProxy);

    restarts::find(status, objects.pods, now);

    let pods = SystemPods::find(objects.pods);
    if let Some(problem) = pods.dns_problem(now) {
        status.dns_problem = Some(problem.description);
        status.dns_problem_node = problem.node;
    }

    let mut sandboxes = warnings
        .map(|warnings| sandbox_failures(objects.pods, warnings))
        .unwrap_or_default();
    for (name, node) in &mut status.nodes {
        let expected: BTreeSet<_> = daemon_sets
            .iter()
            .filter(|(_, template)| should_run_on(template, name, node))
            .map(|(component, _)| *component)
            .collect();
        node.network_pods = expected.len();

        // A broken CNI pod also makes sandboxes fail, so report the pod if there is one.
        node.network_problem = expected
            .into_iter()
            .find_map(|component| pods.problem_on(name, component, now))
            .or_else(|| sandboxes.remove(name.as_str()));

        if node.labels.contains_key(Taint::CONTROL_PLANE) {
            node.control_plane_problem = [Component::ControllerManager, Component::Scheduler]
                .into_iter()
                .find_map(|component| pods.problem_on(name, component, now));
        }
    }
}

/// Returns whether a `DaemonSet` with this template should have a pod on the node.
fn should_run_on(template: &PodTemplate, name: &str, node: &NodeStatus) -> bool {
    // The DaemonSet controller adds tolerations for the taints that mirror node conditions.
    let mut taints = node
        .taints
        .iter()
        .filter(|taint| !taint.key.starts_with("node.kubernetes.io/"));
    template.selects_node(name, &node.labels) && taints.all(|taint| template.tolerates(taint))
}

/// The system pods that are neither finished nor terminating, each with its `NAMESPACE/NAME`.
#[derive(Default)]
struct SystemPods<'a> {
    /// The CoreDNS replicas, including unscheduled ones.
    dns: Vec<(&'a str, &'a CachedPod)>,
    /// The pod of each other component on each node.
    by_node: BTreeMap<(&'a str, Component), (&'a str, &'a CachedPod)>,
}

struct DnsProblem {
    description: String,
    /// The node of the pod that the description names.
    node: Option<String>,
}

impl<'a> SystemPods<'a> {
    fn find(pods: &'a BTreeMap<String, CachedPod>) -> Self {
        let mut found = Self::default();
        for (name, pod) in pods {
            if pod.finished || pod.terminating {
                continue;
            }

            match (Component::of(name, pod), &pod.node) {
                (Some(Component::CoreDns), _) => found.dns.push((name, pod)),
                (Some(component), Some(node)) => {
                    found.by_node.insert((node, component), (name, pod));
                }
                _ => {}
            }
        }
        found
    }

    /// Describes why `component` does not work on a node that should run it.
    fn problem_on(&self, node: &str, component: Component, now: Timestamp) -> Option<String> {
        match self.by_node.get(&(node, component)) {
            None => Some(format!("it has no {component} pod")),
            Some((name, pod)) => Some(format!("pod {name} {}", pod.readiness.problem(now)?)),
        }
    }

    /// Describes why CoreDNS does not work.
    fn dns_problem(&self, now: Timestamp) -> Option<DnsProblem> {
        if self.dns.is_empty() {
            return Some(DnsProblem {
                description: "CoreDNS has no pods".to_owned(),
                node: None,
            });
        }

        let problems: Vec<_> = self
            .dns
            .iter()
            .filter_map(|(name, pod)| Some((name, pod, pod.readiness.problem(now)?)))
            .collect();
        let total = self.dns.len();
        let ready = total - problems.len();

        // A replica that is merely unscheduled or starting is no problem while another one is Ready.
        let (name, pod, problem) = problems
            .iter()
            .find(|(_, pod, _)| ready == 0 || pod.readiness.is_crashing())?;
        Some(DnsProblem {
            description: format!("{ready} of {total} CoreDNS pods work: pod {name} {problem}"),
            node: pod.node.clone(),
        })
    }
}

/// Describes, by node, a pod whose sandbox keeps failing. If the node has created another sandbox
/// since, the cause is in that pod's spec and not in the node.
fn sandbox_failures<'a>(
    pods: &'a BTreeMap<String, CachedPod>,
    warnings: &WarningCache,
) -> BTreeMap<&'a str, String> {
    let mut failures = BTreeMap::new();
    for (name, event) in warnings.of_pods("FailedCreatePodSandBox") {
        let Some(pod) = pods
            .get(name)
            .filter(|pod| !pod.terminating && !pod.finished)
        else {
            continue;
        };
        let (Some(node), Sandbox::MissingSince(since)) = (&pod.node, pod.readiness.sandbox) else {
            continue;
        };

        // An older event is about an earlier sandbox, or an earlier pod with this name.
        let keeps_failing = event.count >= MIN_SANDBOX_FAILURES && since <= event.last;
        if !keeps_failing || failures.contains_key(node.as_str()) {
            continue;
        }

        let has_later_success = pods.values().any(|other| {
            matches!(other.readiness.sandbox, Sandbox::Created(at) if since < at)
                && other.node == pod.node
        });
        if !has_later_success {
            failures.insert(
                node.as_str(),
                format!("pod {name} cannot start: {}", event.message),
            );
        }
    }
    failures
}

#[cfg(test)]
mod tests {
    use kube::runtime::watcher;
    use serde_json::{Value, json};

    use super::*;
    use crate::k8s::pods::summarize_pod;

    const NOW: &str = "2026-12-01T12:00:00Z";

    fn pod(node: &str, label: (&str, &str), status: &Value) -> CachedPod {
        let pod = json!({"metadata": {"labels": {label.0: label.1}}, "spec": {"nodeName": node, "containers": []}, "status": status});
        summarize_pod(&serde_json::from_value(pod).unwrap())
    }

    fn ready() -> Value {
        json!({"conditions": [{"type": "Ready", "status": "True"}]})
    }

    fn container(is_ready: bool, state: &Value) -> Value {
        json!({
            "conditions": [{"type": "Ready", "status": if is_ready { "True" } else { "False" }}],
            "containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": is_ready, "restartCount": 3, "state": state}]
        })
    }

    fn sandbox(status: &str, at: &str) -> Value {
        json!({"conditions": [{"type": "PodReadyToStartContainers", "status": status, "lastTransitionTime": at}]})
    }

    /// Returns the status of a cluster with the node `a` and Flannel's `DaemonSet`.
    fn status(pods: Vec<(&str, CachedPod)>, warnings: Option<&WarningCache>) -> ClusterStatus {
        let flannel = pod("", ("app", "flannel"), &json!({}));
        let daemon_sets = BTreeMap::from([("kube-flannel/ds".to_owned(), flannel)]);
        let pods = pods
            .into_iter()
            .map(|(name, pod)| (name.to_owned(), pod))
            .collect();
        let nodes = BTreeMap::from([("a".to_owned(), NodeStatus::default())]);
        let objects = CachedObjects {
            serving: crate::k8s::services::ServingObjects::default(),
            nodes: &nodes,
            pods: &pods,
            budgets: None,
            volumes: None,
            claims: None,
            daemon_sets: Some(&daemon_sets),
        };
        let settings = pooldeck_model::pool::patching::PatchingSettings::default();
        crate::k8s::snapshot::build_status(objects, warnings, &settings, NOW.parse().unwrap())
    }

    #[test]
    fn cni_pod_must_exist_and_stay_ready() {
        let crashing = container(false, &json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        let started = |at| container(true, &json!({"running": {"startedAt": at}}));
        for (name, state, expected) in [
            ("kube-flannel/f", ready(), None),
            ("kube-flannel/f", started("2026-12-01T11:00:00Z"), None),
            (
                "kube-flannel/f",
                started("2026-12-01T11:59:58Z"),
                Some("pod kube-flannel/f has just restarted"),
            ),
            (
                "kube-flannel/f",
                crashing,
                Some("pod kube-flannel/f is not Ready (CrashLoopBackOff)"),
            ),
            ("tenant/f", ready(), Some("it has no CNI pod")),
        ] {
            let status = status(vec![(name, pod("a", ("app", "flannel"), &state))], None);
            assert_eq!(status.nodes["a"].network_problem.as_deref(), expected);
        }
    }

    #[test]
    fn dns_fails_without_a_ready_replica_or_with_a_crashing_one() {
        let crashing = container(false, &json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        for (states, is_problem) in [
            (vec![], true),
            (vec![json!({})], true),
            (vec![ready(), json!({})], false),
            (vec![ready(), crashing], true),
        ] {
            let pods = ["kube-system/a", "kube-system/b"].into_iter().zip(&states);
            let pods = pods.map(|(name, status)| (name, pod("a", ("k8s-app", "kube-dns"), status)));
            assert_eq!(
                status(pods.collect(), None).dns_problem.is_some(),
                is_problem,
                "{states:?}"
            );
        }
    }

    #[test]
    fn sandbox_failures_blame_the_node_unless_a_later_sandbox_works() {
        for (count, other_created, is_problem) in
            [(1, "10:00", false), (3, "10:00", true), (3, "11:59", false)]
        {
            let event = json!({
                "metadata": {}, "type": "Warning", "reason": "FailedCreatePodSandBox", "message": "no IP addresses",
                "involvedObject": {"kind": "Pod", "namespace": "shop", "name": "new"}, "count": count, "lastTimestamp": NOW
            });
            let mut warnings = WarningCache::default();
            warnings.apply(watcher::Event::Apply(
                serde_json::from_value(event).unwrap(),
            ));
            let pods = vec![
                ("kube-flannel/f", pod("a", ("app", "flannel"), &ready())),
                (
                    "shop/new",
                    pod("a", ("app", "x"), &sandbox("False", "2026-12-01T11:58:00Z")),
                ),
                (
                    "shop/other",
                    pod(
                        "a",
                        ("app", "x"),
                        &sandbox("True", &format!("2026-12-01T{other_created}:00Z")),
                    ),
                ),
            ];
            let expected = is_problem.then_some("pod shop/new cannot start: no IP addresses");
            assert_eq!(
                status(pods, Some(&warnings)).nodes["a"]
                    .network_problem
                    .as_deref(),
                expected
            );
        }
    }
}
