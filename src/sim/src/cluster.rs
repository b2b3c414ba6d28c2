//! A simulated Kubernetes cluster: nodes, etcd members, pods, PDBs and join tokens.
//!
//! It models only what the step scripts can observe.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Bytes, Capacity, ServerName,
    cluster::{
        blocked_pod::BlockCause,
        cluster_health::{BrokenWebhook, ElectedComponent, UnavailableApi},
        etcd::EtcdAlarm,
        pods::{BudgetStatus, EvictablePods, NamedPod, Resources},
        replacement::ReplacementProblem,
        scheduling::{PodTemplate, Selector, Taint, Toleration, Workload},
        termination::Termination,
    },
    host::devices::GpuVendor,
    pool::labels::LabelSelector,
};
use pooldeck_planner::plan::procedures::gpus::NVIDIA_ADDON;

use crate::{drill::SimDrill, host::SimHost};

/// Kubernetes' `node-monitor-grace-period`: a node without heartbeats for this long becomes
/// NotReady.
pub(crate) const NODE_MONITOR_GRACE: SignedDuration = SignedDuration::from_secs(40);
/// How long a pod stays on a dead node before Kubernetes replaces it.
const NOT_READY_TOLERATION: SignedDuration = SignedDuration::from_mins(5);
/// A running kubelet recreates its deleted Node after this long (measured on kubeadm 1.33).
const REREGISTER_DELAY: SignedDuration = SignedDuration::from_secs(8);

/// How long a scheduled pod takes to become Ready.
const POD_STARTUP: SignedDuration = SignedDuration::from_millis(900);

const MAX_ENDED_PODS: usize = 200;

/// The size of a compacted etcd database.
pub const ETCD_SIZE: Bytes = Bytes(40 << 20);

/// The value of [`SimNode::cordoned`] that stands for the label with which a shutdown marks its cordons.
pub(crate) const SHUTDOWN_CORDON: &str = "shutdown";

/// A Node object.
#[derive(Debug, Clone, Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a Node"
)]
pub struct SimNode {
    /// `status.nodeInfo.machineID`.
    pub machine: String,
    /// `InternalIP`.
    pub address: String,
    /// kubelet's version.
    pub version: String,
    pub annotations: BTreeMap<&'static str, String>,
    pub startup_taint: bool,
    /// ID of the run that cordoned the node; an empty string for an external cordon.
    pub cordoned: Option<String>,
    /// Run ID and start time of the current drain.
    pub drain: Option<(String, Timestamp)>,
    pub labels: BTreeMap<String, String>,
    /// Besides the startup taint and that of a control plane.
    pub taints: Vec<Taint>,
    /// The labels and taints that pooldeck has set, as in [`NodeStatus::managed`](pooldeck_model::NodeStatus).
    pub managed: String,
    /// A control plane whose taint has been removed.
    pub runs_workloads: bool,
    /// The usable CPUs, memory and GPUs. Pods can request the GPUs only with a device plugin.
    pub allocatable: Capacity,
    pub last_heartbeat: Timestamp,
    pub ready: bool,
    pub control_plane: bool,
    /// Fault injection: why its pods get no network.
    pub network_problem: Option<String>,
}

impl SimNode {
    /// Returns whether the node is Ready, and neither cordoned nor tainted.
    pub(crate) fn is_schedulable(&self) -> bool {
        self.ready && !self.startup_taint && self.cordoned.is_none() && self.taints.is_empty()
    }

    /// Returns whether the node's state, taints and labels allow the pod, regardless of capacity.
    fn accepts(&self, pod: &SimPod) -> bool {
        if !self.is_schedulable() {
            return false;
        }

        // Only system pods tolerate the control-plane taint.
        if self.control_plane && !self.runs_workloads && !pod.workload.starts_with("kube-system/") {
            return false;
        }

        pod.node_selector
            .is_none_or(|(key, value)| self.labels.get(key).is_some_and(|label| label == value))
    }

    /// Returns whether the pod's CPU and memory fit beside what is already `requested`.
    fn has_room(&self, pod: &SimPod, requested: Resources) -> bool {
        u64::from(self.allocatable.cores) * 1000 >= requested.millicores + pod.millicores
            && self.allocatable.memory.0 >= requested.memory.0 + pod.memory.0
    }
}

/// A pod's controller, which determines what an eviction does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodController {
    /// Recreated on another node.
    Deployment,
    /// A `DaemonSet` or static pod, which is not evicted.
    Node,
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
    /// A label that its node must have, as key and value.
    pub node_selector: Option<(&'static str, &'static str)>,
    /// `None` while pending.
    pub node: Option<String>,
    /// CPU request.
    pub millicores: u64,
    /// Memory request.
    pub memory: Bytes,
    /// GPU request.
    pub gpus: u32,
    pub ready_at: Timestamp,
    /// When a terminating pod disappears.
    pub terminates_at: Option<Timestamp>,
}

/// The installed pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimCni {
    /// Installed by pooldeck, with these images.
    Flannel(String),
    /// Installed by the operator.
    Other,
}

/// Models the `ConfigMap` in which `gate.sh` records the state of the workloads when a gate opens.
#[derive(Debug, Clone)]
pub struct SimGate {
    pub run: String,
    pub step: String,
    pub opened_at: Timestamp,
    /// By `NAMESPACE/KIND/NAME`.
    pub available: BTreeMap<String, AvailablePods>,
    /// The pods that a shutdown has ended, as `NAMESPACE/Pod/NAME`.
    pub failed_pods: Vec<String>,
    /// The step's result record.
    pub result: String,
}

/// Models the `ConfigMap` in which `drain.sh` records the workloads that it has evicted.
#[derive(Debug, Clone, Default)]
pub struct SimDrain {
    pub run: String,
    /// The Ready pods of each workload before its first eviction.
    pub ready_before: BTreeMap<String, usize>,
    /// Since when a replacement has been failing, or a gate closed.
    pub harm_since: Option<Timestamp>,
    pub is_done: bool,
}

/// The available pods of a workload, as a gate recorded them.
#[derive(Debug, Clone, Copy, Default)]
pub struct AvailablePods {
    /// When the latest gate opened.
    pub latest: usize,
    /// The most at any gate of the run.
    pub most: usize,
}

/// The state of one cluster.
#[derive(Debug, Clone)]
pub struct SimCluster {
    pub pool: String,
    /// No node is Ready without one.
    pub cni: Option<SimCni>,
    pub addons: crate::addons::SimAddons,
    /// Selected fields of kubeadm's `ClusterConfiguration`.
    pub config: BTreeMap<&'static str, String>,
    /// `controlPlaneEndpoint`.
    pub endpoint: String,
    /// The annotation with which kube-proxy was last restarted.
    pub endpoint_revision: String,
    /// The run that last replaced the data with a snapshot, if any.
    pub restored_by: String,
    /// Created with kubeadm alone, so its certificates lack a pool's internal name.
    pub is_hand_built: bool,
    /// etcd members: `true` for voters, `false` for learners.
    pub etcd: BTreeMap<ServerName, bool>,
    /// Fault injection: the peer hosts, by member ID, of voters that no server runs.
    pub stale_members: BTreeMap<u64, String>,
    /// Fault injection: etcd rejects writes.
    pub etcd_alarm: Option<EtcdAlarm>,
    pub etcd_size: Bytes,
    /// Fault injection: they are reported, but reject nothing.
    pub broken_webhooks: Vec<BrokenWebhook>,
    /// Fault injection: aggregated APIs to report as unavailable. Simulated requests still succeed.
    pub unavailable_apis: Vec<UnavailableApi>,
    /// Fault injection: components whose leader Lease is reported as expired. Simulated pods still start.
    pub leaderless: Vec<ElectedComponent>,
    /// Fault injection: the IDs of the grants whose deletion an admission policy denies.
    pub protected_grants: Vec<String>,
    pub nodes: BTreeMap<String, SimNode>,
    pub pods: Vec<SimPod>,
    /// The pods that terminated last, oldest first, for the logs of their nodes.
    pub ended_pods: VecDeque<SimPod>,
    /// PDBs, as `minAvailable` by workload.
    pub budgets: BTreeMap<String, usize>,
    /// Fault injection: what holds the pods of a workload until an operator forces them.
    pub holds: BTreeMap<String, BlockCause>,
    pub gates: BTreeMap<String, SimGate>,
    /// The latest drain of each node.
    pub drains: BTreeMap<String, SimDrain>,
    /// The pods that each workload lacked when a shutdown cordoned the nodes, until the pool is started.
    pub shutdown: Option<BTreeMap<String, usize>>,
    /// The grace period and restart policy of the workloads that do not have the defaults.
    pub terminations: BTreeMap<String, Termination>,
    /// Fault injection: how many seconds the pods of a workload take to exit after their stop signal.
    pub exit_seconds: BTreeMap<String, u32>,
    /// The result record of each step that had to kill a container, by run and step.
    pub unclean_stops: BTreeMap<(String, String), String>,
    /// The pods that a shutdown has ended, as `NAMESPACE/Pod/NAME`, until a start takes them over.
    pub failed_pods: Vec<String>,
    /// The names of the objects and Jobs that keep a pool's gate closed, and since when.
    pub closed_gates: BTreeMap<String, Timestamp>,
    /// The names of objects that a pool's gate selects, but that do not exist.
    pub missing_objects: Vec<&'static str>,
    /// Fault injection: the workloads whose image cannot be pulled, and since when. A pod that was
    /// scheduled later does not become Ready.
    pub missing_images: BTreeMap<String, Timestamp>,
    /// Drills, by namespace.
    pub drills: BTreeMap<String, SimDrill>,
    /// Join tokens and their expiry.
    pub tokens: BTreeMap<String, Timestamp>,
    /// Fault injection: this many of the next tokens are created already expired.
    pub stale_tokens: u32,
    /// Deletion time of Nodes whose kubelet may still be running.
    pub deleted: BTreeMap<String, Timestamp>,
    /// Counter for generating pod names.
    pub pods_created: u64,
    /// Workload, reason and message of Warning events that repeat every five minutes.
    pub recurring_warnings: Vec<[&'static str; 3]>,
    /// Labels by namespace.
    pub namespace_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// The namespace and requested storage of each PersistentVolumeClaim.
    pub volume_claims: Vec<(String, Bytes)>,
    /// Fault injection: workloads whose pods stay Pending because their claim gets no volume.
    pub awaiting_volume: Vec<&'static str>,
    /// Fault injection: what the check of a workload reports. Its pods are replaced regardless.
    pub replacement_problems: BTreeMap<String, ReplacementProblem>,
}

impl SimCluster {
    /// Creates a cluster with one etcd member and no nodes.
    pub fn new(pool: String, control_plane: ServerName) -> Self {
        Self {
            endpoint: format!("{pool}.pooldeck.internal:6443"),
            endpoint_revision: String::new(),
            restored_by: String::new(),
            is_hand_built: false,
            pool,
            config: BTreeMap::new(),
            cni: None,
            addons: crate::addons::SimAddons::default(),
            etcd: BTreeMap::from([(control_plane, true)]),
            stale_members: BTreeMap::new(),
            etcd_alarm: None,
            etcd_size: ETCD_SIZE,
            broken_webhooks: Vec::new(),
            unavailable_apis: Vec::new(),
            leaderless: Vec::new(),
            protected_grants: Vec::new(),
            nodes: BTreeMap::new(),
            pods: Vec::new(),
            ended_pods: VecDeque::new(),
            budgets: BTreeMap::new(),
            holds: BTreeMap::new(),
            gates: BTreeMap::new(),
            drains: BTreeMap::new(),
            shutdown: None,
            terminations: BTreeMap::new(),
            exit_seconds: BTreeMap::new(),
            unclean_stops: BTreeMap::new(),
            failed_pods: Vec::new(),
            closed_gates: BTreeMap::new(),
            missing_objects: Vec::new(),
            missing_images: BTreeMap::new(),
            drills: BTreeMap::new(),
            tokens: BTreeMap::new(),
            stale_tokens: 0,
            deleted: BTreeMap::new(),
            pods_created: 0,
            recurring_warnings: Vec::new(),
            namespace_labels: BTreeMap::new(),
            volume_claims: Vec::new(),
            awaiting_volume: Vec::new(),
            replacement_problems: BTreeMap::new(),
        }
    }

    /// Returns whether a majority of etcd voters is up.
    pub fn has_quorum(
        &self,
        id: u64,
        machines: &BTreeMap<ServerName, SimHost>,
        now: Timestamp,
    ) -> bool {
        let voters = self.etcd.iter().filter(|(_, votes)| **votes);
        let serving = voters
            .clone()
            .filter_map(|(name, _)| machines.get(name))
            .filter(|host| host.disk.etcd && host.serves_in(id, now))
            .count();

        // Stale members never answer, but they raise the majority that is needed.
        serving * 2 > voters.count() + self.stale_members.len()
    }

    /// Returns whether the node's kubelet reports that it has no network.
    pub fn lacks_cni(&self, node: &SimNode, now: Timestamp) -> bool {
        self.cni.is_none() && now.duration_since(node.last_heartbeat) <= NODE_MONITOR_GRACE
    }

    /// Adds a pending pod.
    pub fn add_pod(
        &mut self,
        workload: &str,
        owner: PodController,
        millicores: u64,
        memory: Bytes,
    ) -> &mut SimPod {
        self.pods_created += 1;
        self.pods.push(SimPod {
            gpus: 0,
            name: format!(
                "{workload}-{:04x}",
                crate::prng::mix(self.pods_created) & 0xffff
            ),
            workload: workload.to_owned(),
            owner,
            local: false,
            node_selector: None,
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
        let size = machine.hardware.capacity;
        let gpus = if machine.faults.broken_gpu_driver {
            0
        } else {
            size.gpus
        };
        let control_plane = self.etcd.contains_key(&machine.hardware.name);

        let node = SimNode {
            machine: machine.hardware.machine.to_string(),
            address: machine.hardware.address.to_string(),
            version: machine.disk.packages.clone().unwrap_or_default(),
            allocatable: allocatable(size).with_gpus(gpus),
            last_heartbeat: now,
            startup_taint: machine
                .disk
                .kubernetes
                .as_ref()
                .is_some_and(|kubeadm| kubeadm.startup_taint),
            control_plane,
            ..SimNode::default()
        };
        self.deleted.remove(&name);
        self.nodes.insert(name.clone(), node);

        let mut workloads = vec!["kube-system/kube-proxy"];
        if control_plane {
            workloads.extend([
                "kube-system/etcd",
                "kube-system/kube-apiserver",
                "kube-system/kube-scheduler",
                "kube-system/kube-controller-manager",
            ]);
        }
        for workload in workloads {
            let cpu = if workload.ends_with("proxy") { 0 } else { 150 };
            let pod = self.add_pod(workload, PodController::Node, cpu, Bytes(0));
            pod.node = Some(name.clone());
            pod.ready_at = now;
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
        self.reregister_nodes(id, machines, now);
        self.update_heartbeats(id, machines, now);

        // Reaping comes first: it frees capacity and creates the replacements to schedule.
        self.reap_pods(now);
        self.schedule_pods(now);
    }

    /// Recreates the deleted Nodes whose kubelet is still running.
    fn reregister_nodes(
        &mut self,
        id: u64,
        machines: &BTreeMap<ServerName, SimHost>,
        now: Timestamp,
    ) {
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
    }

    /// Updates each Node's readiness from its host, and evicts CoreDNS from dead nodes.
    fn update_heartbeats(
        &mut self,
        id: u64,
        machines: &BTreeMap<ServerName, SimHost>,
        now: Timestamp,
    ) {
        for (name, node) in &mut self.nodes {
            if let Some(machine) = machines.get(name.as_str())
                && machine.is_alive_in(id, now)
                && !machine.faults.stops_api_server()
            {
                node.last_heartbeat = now;
                node.ready = self.cni.is_some() && machine.faults.cni_at(now).is_none();
            } else if now.duration_since(node.last_heartbeat) > NODE_MONITOR_GRACE {
                node.ready = false;
            }

            // Other pods stay, so that tests can observe what a dead node held.
            if now.duration_since(node.last_heartbeat) > NOT_READY_TOLERATION {
                for pod in &mut self.pods {
                    if pod.node.as_ref() == Some(name) && pod.workload == "kube-system/coredns" {
                        pod.terminates_at = Some(now);
                    }
                }
            }
        }
    }

    /// Removes the pods that have terminated, and replaces those of Deployments with pending ones.
    pub(crate) fn reap_pods(&mut self, now: Timestamp) {
        let ended: Vec<SimPod> = self
            .pods
            .extract_if(.., |pod| pod.terminates_at.is_some_and(|at| at <= now))
            .collect();

        for pod in ended
            .iter()
            .filter(|pod| pod.owner == PodController::Deployment)
        {
            let replacement = self.add_pod(&pod.workload, pod.owner, pod.millicores, pod.memory);
            replacement.local = pod.local;
            replacement.gpus = pod.gpus;
            replacement.node_selector = pod.node_selector;
        }

        self.ended_pods.extend(ended);
        while self.ended_pods.len() > MAX_ENDED_PODS {
            self.ended_pods.pop_front();
        }
    }

    /// Returns the GPUs that pods can request on the node.
    pub fn advertised_gpus(&self, node: &SimNode) -> u32 {
        if node.allocatable.gpus > 0 && self.addons.installed.contains_key(NVIDIA_ADDON) {
            node.allocatable.gpus
        } else {
            0
        }
    }

    /// Returns the GPUs that no pod has requested, for each node that advertises any.
    fn free_gpus(&self) -> BTreeMap<String, u32> {
        let mut free_gpus: BTreeMap<_, _> = self
            .nodes
            .iter()
            .map(|(name, node)| (name.clone(), self.advertised_gpus(node)))
            .filter(|(_, gpus)| *gpus > 0)
            .collect();

        for pod in &self.pods {
            if let Some(free) = pod.node.as_ref().and_then(|node| free_gpus.get_mut(node)) {
                *free = free.saturating_sub(pod.gpus);
            }
        }
        free_gpus
    }

    /// Binds each pending pod to the suitable node with the smallest share of its CPU requested.
    pub(crate) fn schedule_pods(&mut self, now: Timestamp) {
        if self.pods.iter().all(|pod| pod.node.is_some()) {
            return;
        }

        let mut requested = self.requested();
        let mut free_gpus = self.free_gpus();
        let mut unschedulable: Option<SimPod> = None;
        for pod in self.pods.iter_mut().filter(|pod| pod.node.is_none()) {
            if self.awaiting_volume.contains(&pod.workload.as_str()) {
                continue;
            }
            // The nodes only get fuller, so a pod like the one that just failed would fail too.
            if let Some(other) = &unschedulable
                && other.has_same_template(pod)
            {
                continue;
            }

            let candidates = self.nodes.iter().filter(|(name, node)| {
                node.accepts(pod)
                    && node.has_room(pod, requested.get(*name).copied().unwrap_or_default())
                    && pod.gpus <= free_gpus.get(*name).copied().unwrap_or(0)
            });
            let emptiest = candidates.min_by_key(|(name, node)| {
                let cpu = requested.get(*name).map_or(0, |sum| sum.millicores);
                (cpu * 100 / u64::from(node.allocatable.cores.max(1)), *name)
            });
            let Some((name, _)) = emptiest else {
                unschedulable = Some(pod.clone());
                continue;
            };

            let sum = requested.entry(name.clone()).or_default();
            sum.millicores += pod.millicores;
            sum.memory.0 += pod.memory.0;
            if let Some(free) = free_gpus.get_mut(name) {
                *free -= pod.gpus;
            }
            pod.node = Some(name.clone());
            pod.ready_at = now.checked_add(POD_STARTUP).unwrap_or(now);
        }
    }

    /// Removes one pod of a workload if it has more than `min`.
    pub fn scale_down(&mut self, workload: &str, min: usize) {
        let in_workload = |pod: &SimPod| pod.workload == workload;
        if self.pods.iter().filter(|pod| in_workload(pod)).count() > min
            && let Some(last) = self.pods.iter().rposition(in_workload)
        {
            self.pods.remove(last);
        }
    }

    /// Returns the pods that are bound to `node`.
    pub(crate) fn pods_on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a SimPod> {
        self.pods
            .iter()
            .filter(move |pod| pod.node.as_deref() == Some(node))
    }

    /// Returns the sum of the pods' requests, by node.
    pub fn requested(&self) -> BTreeMap<String, Resources> {
        let mut requested = BTreeMap::<String, Resources>::new();
        for pod in &self.pods {
            let Some(node) = &pod.node else {
                continue;
            };

            // `entry` would clone the node's name for every pod.
            if let Some(sum) = requested.get_mut(node) {
                sum.millicores += pod.millicores;
                sum.memory.0 += pod.memory.0;
            } else {
                requested.insert(node.clone(), Resources::from((pod.millicores, pod.memory)));
            }
        }
        requested
    }

    /// Evicts the pod at index `pod`.
    ///
    /// # Errors
    /// The name of the PDB that refuses the eviction.
    pub fn evict(&mut self, pod: usize, ends_in: Duration, now: Timestamp) -> Result<(), String> {
        let workload = self.pods[pod].workload.clone();
        let (ready_count, _) = self.ready_count(&workload, now);
        if self
            .budgets
            .get(&workload)
            .is_some_and(|min| ready_count <= *min)
        {
            return Err(workload);
        }

        self.pods[pod].terminates_at = Some(now.checked_add(ends_in).unwrap_or(now));
        Ok(())
    }

    /// Returns, by node, the pods that a drain's preview names: those that would lose data, and
    /// those whose PDB allows no eviction.
    pub fn evictable(&self, now: Timestamp) -> BTreeMap<&str, EvictablePods> {
        let exhausted: Vec<&String> = self
            .budgets
            .iter()
            .filter(|(workload, min)| self.ready_count(workload, now).0 <= **min)
            .map(|(workload, _)| workload)
            .collect();

        let mut found: BTreeMap<&str, EvictablePods> = BTreeMap::new();
        for pod in &self.pods {
            if pod.owner == PodController::Node || pod.terminates_at.is_some() {
                continue;
            }
            let Some(node) = pod.node.as_deref() else {
                continue;
            };

            // A simulated PDB has the name of its workload.
            let mut blocking = Vec::new();
            if exhausted.contains(&&pod.workload) {
                blocking.push(pod.workload.clone());
            }
            if pod.local || pod.owner == PodController::None || !blocking.is_empty() {
                let named = NamedPod {
                    blocked_by: blocking,
                    ..pod.named()
                };
                found.entry(node).or_default().named.push(named);
            }
        }
        found
    }

    /// Returns the evictable pods that match any of `selectors`. Each simulated pod has a single label,
    /// `app=<workload name>`.
    pub fn awaited_pods<'a>(
        &'a self,
        selectors: &'a [LabelSelector],
    ) -> impl Iterator<Item = &'a SimPod> {
        self.pods.iter().filter(|pod| {
            pod.owner != PodController::Node
                && selectors
                    .iter()
                    .any(|selector| selector.matches_with(|key| pod.label(key)))
        })
    }

    /// Returns the status of each PDB that requires and selects at least one pod.
    pub fn all_budgets(&self, now: Timestamp) -> BTreeMap<String, BudgetStatus> {
        self.budgets
            .iter()
            .filter(|(_, min)| **min > 0)
            .map(|(workload, min)| {
                let (ready, total) = self.ready_count(workload, now);
                let budget = BudgetStatus {
                    ready: saturating_u32(ready),
                    required: saturating_u32(*min),
                    total: saturating_u32(total),
                };
                (workload.clone(), budget)
            })
            .filter(|(_, budget)| budget.total > 0)
            .collect()
    }

    /// Returns whether the pod is bound to a node that cannot pull its image.
    pub fn is_failing(&self, pod: &SimPod) -> bool {
        let since = self.missing_images.get(&pod.workload);
        pod.node.is_some() && since.is_some_and(|since| *since + POD_STARTUP < pod.ready_at)
    }

    /// Returns a workload's `(ready, total)` pod counts.
    pub fn ready_count(&self, workload: &str, now: Timestamp) -> (usize, usize) {
        let in_workload = || self.pods.iter().filter(|pod| pod.workload == workload);
        let ready = in_workload().filter(|pod| self.is_ready(pod, now));
        (ready.count(), in_workload().count())
    }

    /// Returns whether the pod is Ready and not terminating.
    pub fn is_ready(&self, pod: &SimPod, now: Timestamp) -> bool {
        let node = pod.node.as_ref().and_then(|node| self.nodes.get(node));
        pod.terminates_at.is_none()
            && pod.ready_at <= now
            && !self.is_failing(pod)
            && node.is_some_and(|node| node.ready)
    }
}

/// Returns the extended resources for a number of GPUs.
pub(crate) fn gpu_resource(gpus: u32) -> BTreeMap<String, u64> {
    if gpus == 0 {
        return BTreeMap::new();
    }
    BTreeMap::from([(GpuVendor::Nvidia.resource().to_owned(), gpus.into())])
}

pub(crate) fn saturating_u32(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Subtracts the system and kubelet reservations.
fn allocatable(size: Capacity) -> Capacity {
    let reserved = size.memory.0 / 20 + (600 << 20);
    Capacity::new(size.cores, Bytes(size.memory.0.saturating_sub(reserved)))
}

impl SimPod {
    /// Returns whether both pods have the same [`Self::template`], without building it.
    pub(crate) fn has_same_template(&self, other: &Self) -> bool {
        // A bare pod's template contains its own name.
        if self.owner == PodController::None {
            return false;
        }

        self.workload == other.workload
            && self.millicores == other.millicores
            && self.memory == other.memory
            && self.gpus == other.gpus
            && self.owner == other.owner
            && self.local == other.local
            && self.node_selector == other.node_selector
            && self.terminates_at.is_some() == other.terminates_at.is_some()
    }

    fn label(&self, key: &str) -> Option<&str> {
        match key {
            "app" => self.workload.rsplit('/').next(),
            _ => None,
        }
    }

    /// Returns what scheduling predictions need to know about the pod.
    pub(crate) fn template(&self, cluster: &SimCluster) -> PodTemplate {
        let mut tolerations = Vec::new();
        if self.owner != PodController::Node && self.workload.starts_with("kube-system/") {
            tolerations.push(Toleration {
                key: Some(Taint::CONTROL_PLANE.to_owned()),
                ..Toleration::default()
            });
        }

        PodTemplate {
            workload: match self.owner {
                PodController::Deployment => Workload::new("Deployment", &self.workload),
                PodController::Node => Workload::new("Node", &self.workload),
                PodController::None => Workload::new("Pod", &self.name),
            },
            requests: (self.millicores, self.memory).into(),
            extended: gpu_resource(self.gpus),
            node_selector: Selector::equal(self.node_selector),
            tolerations,
            terminating: self.terminates_at.is_some(),
            budget: cluster
                .budgets
                .contains_key(&self.workload)
                .then(|| self.workload.clone()),
            needs_local_data: self.local,
            termination: self.termination(cluster),
            ..PodTemplate::default()
        }
    }

    pub(crate) fn termination(&self, cluster: &SimCluster) -> Termination {
        let termination = cluster.terminations.get(&self.workload);
        termination.copied().unwrap_or_default()
    }

    /// Converts the pod to the form used in previews.
    pub fn named(&self) -> NamedPod {
        let (_, owner) = self
            .workload
            .rsplit_once('/')
            .unwrap_or(("", &self.workload));
        NamedPod {
            name: self.name.clone(),
            owner: (self.owner != PodController::None).then(|| format!("Deployment {owner}")),
            local_data: self.local,
            ..NamedPod::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_with_different_gpu_requests_have_different_templates() {
        let pod = |gpus| SimPod {
            name: "ml/train-1".to_owned(),
            workload: "ml/train".to_owned(),
            owner: PodController::Deployment,
            local: false,
            node_selector: None,
            node: None,
            millicores: 100,
            memory: Bytes::gib(1),
            gpus,
            ready_at: Timestamp::MAX,
            terminates_at: None,
        };
        assert!(pod(1).has_same_template(&pod(1)));
        assert!(!pod(1).has_same_template(&pod(2)));
    }
}
