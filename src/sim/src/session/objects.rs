//! Converts the simulated cluster to the objects that steps read.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_cluster::objects::{
    ContainerProblem, Controller, Deletion, Event, Job, JobState, Node, NodeCondition, NodeTaint,
    Phase, Pod, Readiness,
};
use pooldeck_model::cluster::scheduling::{Taint, Workload};

use crate::{
    cluster::{
        KUBE_PROXY, NODE_MONITOR_GRACE, PodController, SimCluster, SimCni, SimJob, SimNode, SimPod,
        saturating_u32,
    },
    fault::CniFault,
    host::SimHost,
    simulator::SimState,
};

/// The age from which no step tells one Ready pod from another.
const MAX_SCALED_AGE: SignedDuration = SignedDuration::from_mins(1);

/// One cluster at one instant.
pub struct View<'a> {
    pub world: &'a SimState,
    pub id: u64,
    pub cluster: &'a SimCluster,
    pub now: Timestamp,
    speedup: u32,
}

/// Rounds a time down to the resolution of the Kubernetes API.
fn to_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

/// Derives a Node's `resourceVersion` from its content, because tests change that directly.
pub fn resource_version(node: &SimNode) -> String {
    let mut hasher = DefaultHasher::new();
    (node.uid, &node.machine, &node.version, node.ready).hash(&mut hasher);
    (&node.labels, &node.annotations, node.unschedulable).hash(&mut hasher);
    for taint in node.all_taints() {
        (taint.key, taint.value, taint.effect).hash(&mut hasher);
    }
    hasher.finish().to_string()
}

fn event(is_warning: bool, reason: &str, message: &str) -> Event {
    Event {
        is_warning,
        reason: reason.to_owned(),
        message: message.to_owned(),
    }
}

impl<'a> View<'a> {
    pub fn new(world: &'a SimState, id: u64, speedup: u32) -> Self {
        Self {
            world,
            id,
            cluster: &world.clusters[&id],
            now: world.now(),
            speedup,
        }
    }

    /// Returns a node's host if its kubelet is running.
    pub fn running_host(&self, node: &str) -> Option<&'a SimHost> {
        let host = self.world.machines.get(node)?;
        host.is_alive_in(self.id, self.now).then_some(host)
    }

    pub fn node(&self, name: &str, node: &SimNode) -> Node {
        let (condition, message) = if node.ready {
            (NodeCondition::Ready, "kubelet is posting ready status")
        } else if self.now.duration_since(node.last_heartbeat) > NODE_MONITOR_GRACE {
            (
                NodeCondition::Unknown,
                "Kubelet stopped posting node status.",
            )
        } else {
            let message = "NetworkPluginNotReady: cni plugin not initialized";
            (NodeCondition::LacksNetwork, message)
        };

        let mut labels = node.labels.clone();
        if node.control_plane {
            labels.insert(Taint::CONTROL_PLANE.to_owned(), String::new());
        }
        let taints = node.all_taints().into_iter().map(|taint| NodeTaint {
            added_at: node
                .cordoned_at
                .filter(|_| taint.key == Taint::UNSCHEDULABLE)
                .map(to_seconds),
            taint,
        });

        Node {
            name: name.to_owned(),
            uid: node.uid.to_string(),
            resource_version: resource_version(node),
            machine: node.machine.clone(),
            address: node.address.clone(),
            kubelet_version: node.version.clone(),
            condition,
            message: message.to_owned(),
            pressures: Vec::new(),
            unschedulable: node.unschedulable,
            labels,
            annotations: node.annotations.clone(),
            taints: taints.collect(),
            gpus: self.cluster.advertised_gpus(node).into(),
        }
    }

    pub fn pod(&self, pod: &SimPod) -> Pod {
        let (cluster, now) = (self.cluster, self.now);
        let (namespace, name) = pod.path();
        let workload = pod.controller();
        let is_running = cluster.is_running(pod, now);

        let problem = if cluster.lacks_image(pod) {
            Some(ContainerProblem::Image)
        } else if cluster.has_crashed(pod, now) {
            Some(ContainerProblem::Crash { exit_code: Some(1) })
        } else {
            None
        };
        let deletion = pod.terminates_at.map(|at| {
            let (at, grace) = pod.deletion.map_or((at, 0), |it| (it.at, it.grace_seconds));
            Deletion {
                grace_seconds: grace.into(),
                due: to_seconds(at) + SignedDuration::from_secs(grace.into()),
                finalizers: pod.finalizer.iter().map(|&name| name.to_owned()).collect(),
            }
        });

        Pod {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            uid: pod.uid.to_string(),
            labels: pod.all_labels(),
            created_at: to_seconds(pod.created_at),
            node: pod.node.clone(),
            address: is_running
                .then(|| format!("10.244.{}.{}", pod.uid / 256 % 256, pod.uid % 256)),
            job: (pod.owner == PodController::Job).then(|| workload.name.clone()),
            release: pod.release.clone(),
            workload,
            runs_to_completion: pod.owner == PodController::Job
                || pod.termination(cluster).never_restarts,
            has_local_data: pod.local,
            claims: pod.claim().into_iter().collect(),
            ignores_cordon: pod.tolerates_cordon,
            uses_host_network: pod.owner == PodController::Node,
            phase: if is_running {
                Phase::Running
            } else {
                Phase::Pending
            },
            readiness: self.readiness(cluster.is_ready(pod, now), pod.ready_at),
            containers_ready: is_running && problem.is_none(),
            is_unschedulable: pod.node.is_none(),
            problem,
            deletion,
            ..Pod::default()
        }
    }

    /// Converts one of [`SimCluster::failed_pods`].
    pub fn failed_pod(&self, pod: &SimPod) -> Pod {
        Pod {
            phase: Phase::Failed,
            readiness: Readiness::default(),
            containers_ready: false,
            problem: Some(ContainerProblem::CannotStart),
            ..self.pod(pod)
        }
    }

    /// Makes a Ready pod age with the speedup, so that a step's wait for it to be stable shrinks too.
    fn readiness(&self, is_ready: bool, since: Timestamp) -> Readiness {
        let ready_since = is_ready.then(|| {
            let age = self.now.duration_since(since).min(MAX_SCALED_AGE);
            let extra = age * (self.speedup.cast_signed() - 1);
            to_seconds(since.checked_sub(extra).unwrap_or(since))
        });
        Readiness {
            ready_since,
            restarted_at: None,
        }
    }

    /// Returns the DaemonSet of the pod network. Its pods follow from the state of the nodes.
    pub fn cni(&self) -> Option<Workload> {
        let path = match self.cluster.cni.as_ref()? {
            SimCni::Flannel(_) => "kube-flannel/kube-flannel-ds",
            SimCni::Other => "kube-system/calico-node",
        };
        Some(Workload::new("DaemonSet", path))
    }

    fn is_cni_rejected(&self, node: &str) -> bool {
        let host = self.world.machines.get(node);
        host.is_some_and(|host| host.faults.cni == Some(CniFault::Rejected))
    }

    /// Returns the node's pod of [`Self::cni`], which is Ready when the node is.
    pub fn cni_pod(&self, name: &str, node: &SimNode) -> Option<Pod> {
        let workload = self.cni().filter(|_| !self.is_cni_rejected(name))?;
        let label = match self.cluster.cni {
            Some(SimCni::Flannel(_)) => ("app", "flannel"),
            _ => ("k8s-app", "calico-node"),
        };
        let labels = [label, ("pod-template-generation", "1")];

        Some(Pod {
            namespace: workload.namespace.clone(),
            name: format!("{}-{name}", workload.name),
            uid: format!("cni-{}", node.uid),
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            node: Some(name.to_owned()),
            workload,
            ignores_cordon: true,
            uses_host_network: true,
            phase: if node.ready {
                Phase::Running
            } else {
                Phase::Pending
            },
            readiness: self.readiness(node.ready, Timestamp::UNIX_EPOCH),
            containers_ready: node.ready,
            ..Pod::default()
        })
    }

    /// Returns the Deployments, `StatefulSet`s and `DaemonSet`s. Each wants the pods that it has.
    pub fn controllers(&self) -> Vec<Controller> {
        let mut all = BTreeMap::<&str, Controller>::new();
        for pod in self.cluster.pods.iter().filter(|pod| !pod.is_replaced) {
            let is_listed = match pod.owner {
                PodController::Deployment | PodController::StatefulSet => true,
                PodController::Node => pod.workload == KUBE_PROXY,
                PodController::Job | PodController::None => false,
            };
            if is_listed {
                let controller = all.entry(&pod.workload).or_insert_with(|| Controller {
                    workload: pod.controller(),
                    ..Controller::default()
                });
                controller.wanted += 1;
                controller.available += u32::from(self.cluster.is_ready(pod, self.now));
            }
        }

        let nodes = &self.cluster.nodes;
        let cni = self.cni().map(|workload| Controller {
            workload,
            wanted: saturating_u32(nodes.len()),
            available: saturating_u32(nodes.values().filter(|node| node.ready).count()),
            lacks_host_pods: nodes.keys().any(|name| self.is_cni_rejected(name)),
            ..Controller::default()
        });
        all.into_values().chain(cni).collect()
    }

    pub fn job(&self, path: &str, job: &SimJob) -> Job {
        let state = match job.ends_at.filter(|at| *at <= self.now) {
            None => JobState::Active,
            Some(at) if job.has_failed() => JobState::Failed {
                reason: "BackoffLimitExceeded: Job has reached the specified backoff limit"
                    .to_owned(),
                at: to_seconds(at),
            },
            Some(_) => JobState::Complete,
        };

        let (ready, wanted) = self.cluster.ready_count(path, self.now);
        Job {
            workload: Workload::new("Job", path),
            uid: job.uid.to_string(),
            wanted: if state == JobState::Active {
                saturating_u32(wanted)
            } else {
                0
            },
            ready: saturating_u32(ready),
            succeeded: (state == JobState::Complete).into(),
            failed: job.failed_pods,
            state,
        }
    }

    pub fn pod_events(&self, pod: &Pod) -> Vec<Event> {
        let Some(node) = &pod.node else {
            let nodes = self.cluster.nodes.len();
            let message = format!("0/{nodes} nodes are available");
            return vec![event(true, "FailedScheduling", &message)];
        };
        if self.running_host(node).is_none() {
            return Vec::new();
        }

        let last = match pod.problem {
            Some(ContainerProblem::Image) => {
                event(true, "Failed", "Failed to pull image: not found")
            }
            Some(_) => event(true, "BackOff", "Back-off restarting failed container"),
            None => return vec![event(false, "Pulling", "Pulling image")],
        };
        vec![event(false, "Pulling", "Pulling image"), last]
    }

    pub fn controller_events(&self, workload: &Workload) -> Vec<Event> {
        let mut nodes = self.cluster.nodes.keys();
        if self.cni().as_ref() != Some(workload) || !nodes.any(|name| self.is_cni_rejected(name)) {
            return Vec::new();
        }

        let message = "Error creating: failed calling webhook \"pods.policy.example.org\"";
        vec![event(true, "FailedCreate", message)]
    }
}
