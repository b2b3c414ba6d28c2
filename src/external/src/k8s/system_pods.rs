//! Finds the system pods that do not work: CoreDNS, the CNI, kube-proxy and the controllers, and
//! pods whose sandbox cannot be created.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use pooldeck_model::{ClusterStatus, cluster::scheduling::Taint};

use super::{
    pods::{CachedPod, label_pairs},
    snapshot::CachedObjects,
    warnings::WarningCache,
};

/// Time for which a restarted container counts as failing, since a crash loop is briefly Ready.
const STABLE_AFTER: SignedDuration = SignedDuration::from_secs(10);
/// Sandbox failures of one pod that count as a fault. A single one is routine while a CNI starts.
const MIN_SANDBOX_FAILURES: u64 = 2;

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

impl Component {
    /// Recognizes a pod by the namespace and labels of its upstream manifest.
    fn of(name: &str, pod: &CachedPod) -> Option<Self> {
        let (namespace, _) = name.split_once('/')?;
        if !["kube-system", "kube-flannel", "calico-system"].contains(&namespace) {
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
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Sandbox {
    /// The pod uses the host's network, or its kubelet has not reported yet.
    #[default]
    Irrelevant,
    MissingSince(Timestamp),
    Created(Timestamp),
}

impl PodReadiness {
    pub(super) fn of(pod: &Pod) -> Self {
        let Some(status) = &pod.status else {
            return Self::default();
        };
        let condition = |name| {
            status
                .conditions
                .iter()
                .flatten()
                .find(|it| it.type_ == name)
        };
        let containers = || {
            let init_containers = status.init_container_statuses.iter().flatten();
            init_containers.chain(status.container_statuses.iter().flatten())
        };
        let reason = containers().filter(|it| !it.ready).find_map(|it| {
            let state = it.state.as_ref()?;
            let waiting = state.waiting.as_ref().and_then(|it| it.reason.as_deref());
            waiting.or_else(|| state.terminated.as_ref()?.reason.as_deref())
        });
        let restarts = containers().filter(|it| it.restart_count > 0);
        let restarts =
            restarts.filter_map(|it| it.state.as_ref()?.running.as_ref()?.started_at.as_ref());
        let uses_cni = pod
            .spec
            .as_ref()
            .is_some_and(|it| it.host_network != Some(true));
        let sandbox = condition("PodReadyToStartContainers")
            .filter(|_| uses_cni)
            .and_then(|it| {
                let at = it.last_transition_time.as_ref()?.0;
                Some(if it.status == "True" {
                    Sandbox::Created(at)
                } else {
                    Sandbox::MissingSince(at)
                })
            });
        Self {
            is_ready: condition("Ready").is_some_and(|it| it.status == "True"),
            reason: reason.map(|it| {
                it.chars()
                    .filter(char::is_ascii_alphanumeric)
                    .take(64)
                    .collect()
            }),
            restarted: restarts.map(|it| it.0).max(),
            sandbox: sandbox.unwrap_or_default(),
        }
    }

    /// Describes why the pod does not work, to follow its name in a sentence.
    fn problem(&self, now: Timestamp) -> Option<String> {
        let has_restarted = self
            .restarted
            .is_some_and(|at| now.duration_since(at).abs() < STABLE_AFTER);
        match &self.reason {
            _ if self.is_ready => has_restarted.then(|| "has just restarted".to_owned()),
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
    let daemon_sets = objects.daemon_sets.into_iter().flatten();
    let daemon_sets: Vec<_> = daemon_sets
        .filter_map(|(name, it)| Some((Component::of(name, it)?, &*it.template)))
        .filter(|(component, _)| matches!(component, Component::Cni | Component::KubeProxy))
        .collect();
    let lacks = |component| {
        objects.daemon_sets.is_some() && daemon_sets.iter().all(|(it, _)| *it != component)
    };
    status.lacks_cni_daemon_set = lacks(Component::Cni);
    status.lacks_kube_proxy = lacks(Component::KubeProxy);

    let mut by_node: BTreeMap<(&str, Component), (&str, &CachedPod)> = BTreeMap::new();
    let mut dns = Vec::new();
    for (name, pod) in objects
        .pods
        .iter()
        .filter(|(_, it)| !it.finished && !it.terminating)
    {
        match (Component::of(name, pod), &pod.node) {
            (Some(Component::CoreDns), _) => dns.push((name.as_str(), pod)),
            (Some(component), Some(node)) => drop(by_node.insert((node, component), (name, pod))),
            _ => (),
        }
    }
    if let Some((problem, node)) = dns_problem(&dns, now) {
        (status.dns_problem, status.dns_problem_node) = (Some(problem), node);
    }

    let mut sandboxes = warnings
        .map(|it| sandbox_failures(objects.pods, it))
        .unwrap_or_default();
    for (name, node) in &mut status.nodes {
        let problem = |component: Component| match by_node.get(&(name.as_str(), component)) {
            None => Some(format!("it has no {component} pod")),
            Some((name, pod)) => Some(format!("pod {name} {}", pod.readiness.problem(now)?)),
        };
        // The controller adds tolerations for the taints that mirror node conditions.
        let taints = || {
            node.taints
                .iter()
                .filter(|it| !it.key.starts_with("node.kubernetes.io/"))
        };
        let fitting = daemon_sets.iter().filter(|(_, template)| {
            template.selects_node(name, &node.labels) && taints().all(|it| template.tolerates(it))
        });
        let expected: BTreeSet<_> = fitting.map(|(component, _)| *component).collect();
        node.network_pods = expected.len();
        node.network_problem =
            (expected.into_iter().find_map(problem)).or_else(|| sandboxes.remove(name.as_str()));
        if node.labels.contains_key(Taint::CONTROL_PLANE) {
            let controllers = [Component::ControllerManager, Component::Scheduler];
            node.control_plane_problem = controllers.into_iter().find_map(problem);
        }
    }
}

/// Describes why CoreDNS does not work, and returns the node of the pod that it names.
///
/// A replica that is merely unscheduled or starting is no problem while another one is Ready.
fn dns_problem(pods: &[(&str, &CachedPod)], now: Timestamp) -> Option<(String, Option<String>)> {
    let problems = pods
        .iter()
        .filter_map(|(name, pod)| Some((name, pod, pod.readiness.problem(now)?)));
    let problems: Vec<_> = problems.collect();
    let is_crashing = |pod: &CachedPod| {
        matches!(
            pod.readiness.reason.as_deref(),
            Some("CrashLoopBackOff" | "Error" | "OOMKilled")
        )
    };
    let ready = pods.len() - problems.len();
    match problems
        .iter()
        .find(|(_, pod, _)| ready == 0 || is_crashing(pod))
    {
        Some((name, pod, problem)) => {
            let total = pods.len();
            let text = format!("{ready} of {total} CoreDNS pods work: pod {name} {problem}");
            Some((text, pod.node.clone()))
        }
        None => (pods.is_empty()).then(|| ("CoreDNS has no pods".to_owned(), None)),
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
        let Some(pod) = pods.get(name).filter(|it| !it.terminating && !it.finished) else {
            continue;
        };
        let (Some(node), Sandbox::MissingSince(since)) = (&pod.node, pod.readiness.sandbox) else {
            continue;
        };
        let is_later_success = |other: &CachedPod| {
            matches!(other.readiness.sandbox, Sandbox::Created(at) if since < at)
                && other.node == pod.node
        };
        if event.count >= MIN_SANDBOX_FAILURES
            && since <= event.last
            && !failures.contains_key(node.as_str())
            && !pods.values().any(is_later_success)
        {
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
    use pooldeck_model::NodeStatus;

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
            .map(|(name, it)| (name.to_owned(), it))
            .collect();
        let nodes = BTreeMap::from([("a".to_owned(), NodeStatus::default())]);
        let objects = CachedObjects {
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
            let pods = pods.map(|(name, it)| (name, pod("a", ("k8s-app", "kube-dns"), it)));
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
