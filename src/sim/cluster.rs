//! A simulated Kubernetes cluster: nodes, etcd members, pods, PDBs and join tokens.
//!
//! It models only what the step scripts can observe.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::machine::SimHost;
use crate::fleet::{Bytes, Capacity, ServerName};

/// Kubernetes' `node-monitor-grace-period`: a node without heartbeats for this long becomes
/// NotReady.
const NODE_MONITOR_GRACE: SignedDuration = SignedDuration::from_secs(40);
/// A running kubelet recreates its deleted Node after this long (measured on kubeadm 1.33).
const REREGISTER_DELAY: SignedDuration = SignedDuration::from_secs(8);

/// A Node object.
#[derive(Debug, Clone, Default)]
pub struct SimNode {
    /// `status.nodeInfo.machineID`.
    pub machine: String,
    /// `InternalIP`.
    pub address: String,
    /// kubelet's version.
    pub version: String,
    /// `spec.podCIDR`.
    pub pod_cidr: Option<String>,
    /// ID of the run that cordoned the node; an empty string for an external cordon.
    pub cordoned: Option<String>,
    /// Run ID and start time of the current drain.
    pub drain: Option<(String, Timestamp)>,
    pub labels: BTreeMap<String, String>,
    pub allocatable: Capacity,
    pub last_heartbeat: Timestamp,
    pub ready: bool,
    pub control_plane: bool,
}

/// A pod's controller, which determines what an eviction does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodController {
    /// Recreated on another node.
    Deployment,
    /// A `DaemonSet` or static pod, which is not evicted.
    SimNode,
    /// A bare pod, which is not recreated.
    None,
}

/// A Pod object.
#[derive(Debug, Clone)]
pub struct SimPod {
    /// `namespace/name`.
    pub name: String,
    /// `namespace/name` of the workload.
    pub workload: String,
    pub owner: PodController,
    /// Whether the pod has an emptyDir volume.
    pub local: bool,
    /// `None` while pending.
    pub node: Option<String>,
    /// CPU request.
    pub millicores: u64,
    /// Memory request.
    pub memory: Bytes,
    pub ready_at: Timestamp,
    /// When a terminating pod disappears.
    pub terminates_at: Option<Timestamp>,
}

/// The state of one cluster.
#[derive(Debug, Clone)]
pub struct SimCluster {
    pub pool: String,
    /// Selected fields of kubeadm's `ClusterConfiguration`.
    pub config: BTreeMap<&'static str, String>,
    /// etcd members: `true` for voters, `false` for learners.
    pub etcd: BTreeMap<ServerName, bool>,
    pub nodes: BTreeMap<String, SimNode>,
    pub pods: Vec<SimPod>,
    /// PDBs, as `minAvailable` by workload.
    pub budgets: BTreeMap<String, usize>,
    /// Join tokens and their expiry.
    pub tokens: BTreeMap<String, Timestamp>,
    /// Fault injection: this many of the next tokens are created already expired.
    pub stale_tokens: u32,
    /// Deletion time of Nodes whose kubelet may still be running.
    pub deleted: BTreeMap<String, Timestamp>,
    /// Counter for generating pod names.
    pub pods_created: u64,
}

impl SimCluster {
    /// Creates a cluster with one etcd member and no nodes.
        pub fn new(pool: String, control_plane: ServerName) -> Self {
        Self {
            pool,
            config: BTreeMap::new(),
            etcd: BTreeMap::from([(control_plane, true)]),
            nodes: BTreeMap::new(),
            pods: Vec::new(),
            budgets: BTreeMap::new(),
            tokens: BTreeMap::new(),
            stale_tokens: 0,
            deleted: BTreeMap::new(),
            pods_created: 0,
        }
    }

    /// Returns whether a majority of etcd voters is up.
        pub fn has_quorum(
        &self,
        id: u64,
        machines: &BTreeMap<ServerName, SimHost>,
        now: Timestamp,
    ) -> bool {
        let voters = || self.etcd.iter().filter(|(_, votes)| **votes);
        let alive = |name: &ServerName| {
            let machine = machines.get(name);
            machine.is_some_and(|it| it.disk.etcd && it.serves_in(id, now))
        };
        voters().filter(|(name, _)| alive(name)).count() * 2 > voters().count()
    }

    /// Adds a pending pod.
    pub fn add_pod(&mut self, workload: &str, owner: PodController, millicores: u64, memory: Bytes) -> &mut SimPod {
        self.pods_created += 1;
        self.pods.push(SimPod {
            name: format!("{workload}-{:04x}", super::prng::mix(self.pods_created) & 0xffff),
            workload: workload.to_owned(),
            owner,
            local: false,
            node: None,
            millicores,
            memory,
            ready_at: Timestamp::MAX,
            terminates_at: None,
        });
        let last = self.pods.len() - 1;
        &mut self.pods[last]
    }

    /// Registers a host's Node and its system pods.
    pub fn register(&mut self, machine: &SimHost, now: Timestamp) {
        let name = machine.hardware.name.to_string();
        let (size, version) = (machine.hardware.capacity, &machine.disk.packages);
        let control_plane = self.etcd.contains_key(&machine.hardware.name);
        let node = SimNode {
            machine: machine.hardware.machine.to_string(),
            address: machine.hardware.address.to_string(),
            version: version.clone().unwrap_or_default(),
            allocatable: allocatable(size),
            last_heartbeat: now,
            control_plane,
            ..SimNode::default()
        };
        self.deleted.remove(&name);
        self.nodes.insert(name.clone(), node);
        let mut workloads = vec!["kube-system/kube-proxy"];
        if control_plane {
            workloads.extend(["kube-system/etcd", "kube-system/kube-apiserver"]);
            workloads.extend([
                "kube-system/kube-scheduler",
                "kube-system/kube-controller-manager",
            ]);
        }
        for workload in workloads {
            let cpu = if workload.ends_with("proxy") { 0 } else { 150 };
            let pod = self.add_pod(workload, PodController::SimNode, cpu, Bytes(0));
            (pod.node, pod.ready_at) = (Some(name.clone()), now);
        }
    }

    /// Deletes a Node with its pods.
    pub fn remove(&mut self, node: &str, now: Timestamp) {
        if self.nodes.remove(node).is_some() {
            self.deleted.insert(node.to_owned(), now);
        }
        for pod in self
            .pods
            .iter_mut()
            .filter(|pod| pod.node.as_deref() == Some(node))
        {
            pod.terminates_at = Some(now);
        }
    }

    /// Advances heartbeats, pod termination and scheduling to `now`.
    pub fn advance(&mut self, id: u64, machines: &BTreeMap<ServerName, SimHost>, now: Timestamp) {
        let reregistering: Vec<String> = self
            .deleted
            .iter()
            .filter(|(_, since)| now.duration_since(**since) >= REREGISTER_DELAY)
            .map(|(name, _)| name.clone())
            .collect();
        for name in reregistering {
            match machines.get(name.as_str()) {
                Some(machine) if machine.is_alive_in(id, now) => self.register(machine, now),
                _ => drop(self.deleted.remove(&name)),
            }
        }
        for (name, node) in &mut self.nodes {
            let machine = machines.get(name.as_str());
            let alive = machine.filter(|machine| machine.is_alive_in(id, now));
            if let Some(machine) = alive {
                node.last_heartbeat = now;
                node.ready = node.pod_cidr.is_some() && machine.disk.network.is_some();
            } else if now.duration_since(node.last_heartbeat) > NODE_MONITOR_GRACE {
                node.ready = false;
            }
        }
        self.reap_pods(now);
        self.schedule_pods(now);
    }
}

/// Subtracts the system and kubelet reservations.
fn allocatable(size: Capacity) -> Capacity {
    Capacity::new(
        size.cores,
        Bytes(
            size.memory
                .0
                .saturating_sub(size.memory.0 / 20 + (600 << 20)),
        ),
    )
}
