//! Finds the system containers that have recently exited and been started again.
//!
//! A pod's status has only the last exit of each container. The captain counts them over time.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use pooldeck_model::{
    ClusterStatus, RemoteName,
    cluster::{episodes::MAX_CALM, restart::Restart},
};

use super::{
    pods::CachedPod,
    system_pods::{self, STABLE_AFTER, SYSTEM_NAMESPACES},
};

/// How long after a start of etcd or an API server their clients may still exit because of the outage.
const OUTAGE_AFTERMATH: SignedDuration = SignedDuration::from_secs(30);

/// How long a kubelet may take to report that start, after it has reported a client's exit.
const REPORT_DELAY: SignedDuration = SignedDuration::from_secs(12);

const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";

/// A node writes the status of its own pods.
const MAX_PER_NODE: usize = 8;

/// When a container of a system pod last started and exited.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ContainerRuns {
    name: String,
    running_since: Option<Timestamp>,
    last_exit: Option<Exit>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
struct Exit {
    at: Timestamp,
    /// How long the container had been running.
    after: SignedDuration,
    is_out_of_memory: bool,
}

impl ContainerRuns {
    /// Summarizes the containers of a system pod that should keep running. Empty for any other pod.
    pub(super) fn of(pod: &Pod) -> Box<[Self]> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let policy = pod
            .spec
            .as_ref()
            .and_then(|spec| spec.restart_policy.as_deref());
        if !SYSTEM_NAMESPACES.contains(&namespace)
            || policy.is_some_and(|policy| policy != "Always")
        {
            return Box::default();
        }

        let status = pod.status.iter();
        let containers = status.flat_map(|status| status.container_statuses.iter().flatten());
        containers
            .filter_map(|container| {
                Some(Self {
                    name: RemoteName::parse(&container.name)?.into(),
                    running_since: system_pods::running_since(container),
                    last_exit: Exit::of(container),
                })
            })
            .take(MAX_PER_NODE)
            .collect()
    }

    fn serves_api(&self) -> bool {
        self.name == "etcd" || self.name == "kube-apiserver"
    }
}

impl Exit {
    fn of(container: &ContainerStatus) -> Option<Self> {
        let mut states = container.state.iter().chain(&container.last_state);
        let exit = states.find_map(|state| state.terminated.as_ref())?;

        // These are the containers from before a reboot.
        let reason = exit.reason.as_deref();
        if matches!(reason, Some("Unknown" | "ContainerStatusUnknown")) {
            return None;
        }

        let at = exit.finished_at.as_ref()?.0;
        // A container that could not be started has the start time zero.
        let started = exit.started_at.as_ref().map(|time| time.0);
        let started = started.filter(|time| *time > Timestamp::UNIX_EPOCH);
        Some(Self {
            at,
            after: at.duration_since(started.unwrap_or(at)),
            is_out_of_memory: reason == Some("OOMKilled"),
        })
    }
}

/// Records the recent restarts on each Ready node, except those that another fault explains.
pub(super) fn find(status: &mut ClusterStatus, pods: &BTreeMap<String, CachedPod>, now: Timestamp) {
    let mut containers = Vec::new();
    for (name, pod) in pods {
        if let Some(node) = &pod.node
            && !pod.terminating
            && !pod.finished
        {
            let runs = pod.readiness.containers.iter();
            containers.extend(runs.map(|container| (name, pod, node, container)));
        }
    }

    // A worker can give its pods any name, but cannot give its Node this label.
    let is_control_plane = |name: &str| {
        let node = status.nodes.get(name);
        node.is_some_and(|node| node.labels.contains_key(CONTROL_PLANE_LABEL))
    };
    let api_started = containers
        .iter()
        .filter(|(.., node, container)| container.serves_api() && is_control_plane(node))
        .filter_map(|(.., container)| container.running_since)
        .filter(|started| *started <= now + OUTAGE_AFTERMATH)
        .max();

    for (name, pod, node, container) in containers {
        let Some(exit) = container.last_exit else {
            continue;
        };
        let age = now.duration_since(exit.at);
        if age >= MAX_CALM {
            continue;
        }

        if exit.after < STABLE_AFTER {
            // A component that never works is down, and its own check reports that until it is fixed.
            if container.serves_api() || system_pods::has_own_check(name, pod) {
                continue;
            }
        } else if !container.serves_api() {
            // Every leader exits when the API server restarts, which says nothing about the leader.
            let follows_outage = api_started
                .is_some_and(|started| exit.at.duration_since(started) < OUTAGE_AFTERMATH);
            if follows_outage || age < REPORT_DELAY {
                continue;
            }
        }

        if let Some(node) = status.nodes.get_mut(node)
            && node.ready
            && node.restarts.len() < MAX_PER_NODE
        {
            node.restarts.push(Restart {
                component: container.name.clone(),
                pod: Some(name.clone()),
                exited_at: exit.at,
                started_at: container.running_since,
                is_out_of_memory: exit.is_out_of_memory,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use pooldeck_model::NodeStatus;
    use serde_json::{Value, json};

    use super::*;
    use crate::k8s::pods::summarize_pod;

    const NOW: i64 = 100_000;

    fn ago(seconds: i64) -> Timestamp {
        Timestamp::from_second(NOW - seconds).unwrap()
    }

    fn pod(namespace: &str, name: &str, started: i64, exit: &Value) -> (String, CachedPod) {
        let container = json!({
            "name": name, "image": "", "imageID": "", "ready": true, "restartCount": 1,
            "state": {"running": {"startedAt": ago(started)}},
            "lastState": {"terminated": exit},
        });
        let pod = json!({
            "metadata": {"namespace": namespace, "labels": {"component": name}},
            "spec": {"nodeName": "a", "containers": []},
            "status": {"containerStatuses": [container]},
        });
        let pod = summarize_pod(&serde_json::from_value(pod).unwrap());
        (format!("{namespace}/{name}"), pod)
    }

    #[test]
    fn exit_counts_unless_a_reboot_an_outage_or_another_check_explains_it() {
        let mut workers_pod = pod("kube-system", "etcd", 50, &Value::Null);
        workers_pod.1.node = Some("worker".to_owned());

        for (namespace, name, reason, ran, api_age, counts) in [
            ("kube-system", "kube-scheduler", "Error", 35, 900, true),
            ("kube-system", "kube-scheduler", "Unknown", 35, 900, false),
            ("kube-system", "kube-scheduler", "Error", 35, 50, false),
            ("kube-system", "kube-scheduler", "Error", 1, 900, false),
            ("kube-system", "csi-driver", "Error", 1, 900, true),
            ("shop", "csi-driver", "Error", 35, 900, false),
        ] {
            let exit = json!({
                "exitCode": 1, "reason": reason, "startedAt": ago(60 + ran), "finishedAt": ago(60),
            });
            let pods = BTreeMap::from([
                pod(namespace, name, 40, &exit),
                pod("kube-system", "kube-apiserver", api_age, &Value::Null),
                workers_pod.clone(),
            ]);
            let mut status = ClusterStatus::default();
            let node = NodeStatus {
                ready: true,
                labels: [(CONTROL_PLANE_LABEL.to_owned(), String::new())].into(),
                ..NodeStatus::default()
            };
            status.nodes.insert("a".to_owned(), node);

            find(&mut status, &pods, ago(0));

            let found = status.nodes["a"].restarts.len();
            assert_eq!(found, usize::from(counts), "{name}: {reason} after {ran} s");
        }
    }
}
