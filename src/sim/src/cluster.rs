//! A simulated Kubernetes cluster: nodes, etcd members, pods, PDBs and join tokens.
//!
//! It models only what the step scripts can observe.

use std::{collections::BTreeMap, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Bytes, Capacity, ServerName,
    cluster::{
        blocked_pod::BlockCause,
        cluster_health::BrokenWebhook,
        etcd::EtcdAlarm,
        pods::{BudgetStatus, EvictablePods, NamedPod},
        scheduling::{PodTemplate, Selector, Taint, Toleration, Workload},
    },
    host::devices::GpuVendor,
    pool::labels::LabelSelector,
};
use pooldeck_planner::plan::procedures::gpus::NVIDIA_ADDON;

use crate::{drill::SimDrill, host::SimHost};

/// Kubernetes' `node-monitor-grace-period`: a node without heartbeats for this long becomes
/// NotReady.
const NODE_MONITOR_GRACE: SignedDuration = SignedDuration::from_secs(40);
/// How long a pod stays on a dead node before Kubernetes replaces it.
const NOT_READY_TOLERATION: SignedDuration = SignedDuration::from_mins(5);
/// A running kubelet recreates its deleted Node after this long (measured on kubeadm 1.33).
const REREGISTER_DELAY: SignedDuration = SignedDuration::from_secs(8);

/// The size of a compacted etcd database.
pub const ETCD_SIZE: Bytes = Bytes(40 << 20);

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
    /// The available pods now, and the most at any gate of the run, by `NAMESPACE/KIND/NAME`.
    pub available: BTreeMap<String, (usize, usize)>,
    /// The step's result record.
    pub result: String,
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
    pub nodes: BTreeMap<String, SimNode>,
    pub pods: Vec<SimPod>,
    /// PDBs, as `minAvailable` by workload.
    pub budgets: BTreeMap<String, usize>,
    /// Fault injection: what holds the pods of a workload until an operator forces them.
    pub holds: BTreeMap<String, BlockCause>,
    pub gates: BTreeMap<String, SimGate>,
    /// The pods that each workload lacked when a shutdown cordoned the nodes, until the pool is started.
    pub shutdown: Option<BTreeMap<String, usize>>,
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
            nodes: BTreeMap::new(),
            pods: Vec::new(),
            budgets: BTreeMap::new(),
            holds: BTreeMap::new(),
            gates: BTreeMap::new(),
            shutdown: None,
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
        voters().filter(|(name, _)| alive(name)).count() * 2
            > voters().count() + self.stale_members.len()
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
        let (size, version) = (machine.hardware.capacity, &machine.disk.packages);
        let control_plane = self.etcd.contains_key(&machine.hardware.name);
        let node = SimNode {
            machine: machine.hardware.machine.to_string(),
            address: machine.hardware.address.to_string(),
            version: version.clone().unwrap_or_default(),
            allocatable: allocatable(size).with_gpus(if machine.faults.broken_gpu_driver {
                0
            } else {
                size.gpus
            }),
            last_heartbeat: now,
            startup_taint: machine
                .disk
                .kubernetes
                .as_ref()
                .is_some_and(|it| it.startup_taint),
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
            let pod = self.add_pod(workload, PodController::Node, cpu, Bytes(0));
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
            let alive = machine.filter(|machine| {
                machine.is_alive_in(id, now) && !machine.faults.stops_api_server()
            });
            if let Some(machine) = alive {
                node.last_heartbeat = now;
                node.ready = self.cni.is_some() && machine.faults.cni_at(now).is_none();
            } else if now.duration_since(node.last_heartbeat) > NODE_MONITOR_GRACE {
                node.ready = false;
            }
            // Other pods stay, so that tests can observe what a dead node held.
            if now.duration_since(node.last_heartbeat) > NOT_READY_TOLERATION {
                let dns = self.pods.iter_mut().filter(|pod| {
                    pod.node.as_ref() == Some(name) && pod.workload == "kube-system/coredns"
                });
                dns.for_each(|pod| pod.terminates_at = Some(now));
            }
        }
        self.reap_pods(now);
        self.schedule_pods(now);
    }

    pub(crate) fn reap_pods(&mut self, now: Timestamp) {
        let terminated = |pod: &SimPod| pod.terminates_at.is_some_and(|at| at <= now);
        let ended: Vec<SimPod> = self
            .pods
            .iter()
            .filter(|pod| terminated(pod))
            .cloned()
            .collect();
        self.pods.retain(|pod| !terminated(pod));
        for pod in ended
            .iter()
            .filter(|pod| pod.owner == PodController::Deployment)
        {
            let next = self.add_pod(&pod.workload, pod.owner, pod.millicores, pod.memory);
            next.local = pod.local;
            next.gpus = pod.gpus;
            next.node_selector = pod.node_selector;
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

    pub(crate) fn schedule_pods(&mut self, now: Timestamp) {
        if self.pods.iter().all(|pod| pod.node.is_some()) {
            return;
        }
        let mut requested = self.requested();
        let nodes = self
            .nodes
            .iter()
            .map(|(name, node)| (name.clone(), self.advertised_gpus(node)));
        let mut free_gpus: BTreeMap<_, _> = nodes.filter(|(_, gpus)| *gpus > 0).collect();
        for pod in &self.pods {
            if let Some(free) = pod.node.as_ref().and_then(|it| free_gpus.get_mut(it)) {
                *free = free.saturating_sub(pod.gpus);
            }
        }
        // The nodes only get fuller, so a pod like the one that just failed would fail too.
        let mut unschedulable: Option<SimPod> = None;
        for pod in self.pods.iter_mut().filter(|pod| pod.node.is_none()) {
            if self.awaiting_volume.contains(&pod.workload.as_str())
                || unschedulable
                    .as_ref()
                    .is_some_and(|other| other.has_same_template(pod))
            {
                continue;
            }
            let fits = |(name, node): &(&String, &SimNode)| {
                let (cpu, memory) = requested.get(*name).copied().unwrap_or_default();
                let has_capacity = u64::from(node.allocatable.cores) * 1000 >= cpu + pod.millicores
                    && node.allocatable.memory.0 >= memory + pod.memory.0
                    && pod.gpus <= free_gpus.get(*name).copied().unwrap_or(0);
                // Only system pods tolerate the control-plane taint.
                let tolerated = node.taints.is_empty()
                    && (!node.control_plane
                        || node.runs_workloads
                        || pod.workload.starts_with("kube-system/"));
                node.ready
                    && !node.startup_taint
                    && node.cordoned.is_none()
                    && has_capacity
                    && tolerated
                    && pod.node_selector.is_none_or(|(key, value)| {
                        node.labels.get(key).is_some_and(|it| it == value)
                    })
            };
            let place = self.nodes.iter().filter(fits).min_by_key(|(name, node)| {
                let (cpu, _) = requested.get(*name).copied().unwrap_or_default();
                (cpu * 100 / u64::from(node.allocatable.cores.max(1)), *name)
            });
            if let Some((name, _)) = place {
                let sum = requested.entry(name.clone()).or_default();
                *sum = (sum.0 + pod.millicores, sum.1 + pod.memory.0);
                free_gpus
                    .entry(name.clone())
                    .and_modify(|it| *it -= pod.gpus);
                pod.node = Some(name.clone());
                pod.ready_at = now.checked_add(POD_STARTUP).unwrap_or(now);
            } else {
                unschedulable = Some(pod.clone());
            }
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

    /// Returns the requested `(millicores, bytes)` by node.
    pub fn requested(&self) -> BTreeMap<String, (u64, u64)> {
        let mut requested = BTreeMap::<String, (u64, u64)>::new();
        for pod in &self.pods {
            if let Some(node) = &pod.node {
                if !requested.contains_key(node) {
                    requested.insert(node.clone(), (0, 0));
                }
                if let Some(sum) = requested.get_mut(node) {
                    *sum = (sum.0 + pod.millicores, sum.1 + pod.memory.0);
                }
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

    /// Returns the pods that a drain would evict, by node.
    pub fn evictable(&self, now: Timestamp) -> BTreeMap<&str, EvictablePods> {
        let exhausted = self.budgets.iter();
        let exhausted =
            exhausted.filter(|(workload, min)| self.ready_count(workload, now).0 <= **min);
        let exhausted: Vec<&String> = exhausted.map(|(workload, _)| workload).collect();
        let mut found: BTreeMap<&str, EvictablePods> = BTreeMap::new();
        let moves = |pod: &&SimPod| pod.owner != PodController::Node && pod.terminates_at.is_none();
        for pod in self.pods.iter().filter(moves) {
            let Some(node) = pod.node.as_deref() else {
                continue;
            };
            let blocking = exhausted
                .iter()
                .filter(|workload| ***workload == pod.workload);
            let blocking: Vec<String> = blocking.map(|workload| (*workload).clone()).collect();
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
            let label = |key: &str| pod.workload.rsplit('/').next().filter(|_| key == "app");
            pod.owner != PodController::Node && selectors.iter().any(|it| it.matches_with(label))
        })
    }

    /// Returns the status of each PDB.
    pub fn all_budgets(&self, now: Timestamp) -> BTreeMap<String, BudgetStatus> {
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let status = |(workload, min): (&String, &usize)| {
            let (ready, all) = self.ready_count(workload, now);
            let budget = BudgetStatus {
                ready: count(ready),
                required: count(*min),
                total: count(all),
            };
            (workload.clone(), budget)
        };
        let wants = self.budgets.iter().filter(|(_, min)| **min > 0);
        wants.map(status).filter(|(_, it)| it.total > 0).collect()
    }

    /// Returns whether the pod is bound to a node that cannot pull its image.
    pub fn is_failing(&self, pod: &SimPod) -> bool {
        let since = self.missing_images.get(&pod.workload);
        pod.node.is_some() && since.is_some_and(|since| *since + POD_STARTUP < pod.ready_at)
    }

    /// Returns a workload's `(ready, total)` pod counts.
    pub fn ready_count(&self, workload: &str, now: Timestamp) -> (usize, usize) {
        let in_workload = || self.pods.iter().filter(|pod| pod.workload == workload);
        let ready = in_workload().filter(|pod| {
            let node = pod.node.as_ref().and_then(|node| self.nodes.get(node));
            pod.terminates_at.is_none()
                && pod.ready_at <= now
                && !self.is_failing(pod)
                && node.is_some_and(|node| node.ready)
        });
        (ready.count(), in_workload().count())
    }
}

/// Returns the extended resources for a number of GPUs.
pub(crate) fn gpu_resource(gpus: u32) -> BTreeMap<String, u64> {
    let resource = (gpus > 0).then(|| (GpuVendor::Nvidia.resource().to_owned(), gpus.into()));
    resource.into_iter().collect()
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

const POD_STARTUP: SignedDuration = SignedDuration::from_millis(900);

impl SimPod {
    /// Returns whether both pods have the same [`Self::template`], without building it.
    pub(crate) fn has_same_template(&self, other: &Self) -> bool {
        let key = |it: &Self| {
            (
                it.millicores,
                it.memory,
                it.owner,
                it.local,
                it.node_selector,
                it.terminates_at.is_some(),
            )
        };
        self.workload == other.workload
            && key(self) == key(other)
            && self.owner != PodController::None
    }

    pub(crate) fn template(&self, cluster: &SimCluster) -> PodTemplate {
        let is_system =
            self.owner != PodController::Node && self.workload.starts_with("kube-system/");
        let toleration = || Toleration {
            key: Some(Taint::CONTROL_PLANE.to_owned()),
            ..Toleration::default()
        };
        PodTemplate {
            workload: match self.owner {
                PodController::Deployment => Workload::new("Deployment", &self.workload),
                PodController::Node => Workload::new("Node", &self.workload),
                PodController::None => Workload::new("Pod", &self.name),
            },
            requests: (self.millicores, self.memory).into(),
            extended: gpu_resource(self.gpus),
            node_selector: Selector::equal(self.node_selector),
            tolerations: is_system.then(toleration).into_iter().collect(),
            terminating: self.terminates_at.is_some(),
            budget: cluster
                .budgets
                .contains_key(&self.workload)
                .then(|| self.workload.clone()),
            needs_local_data: self.local,
            ..PodTemplate::default()
        }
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
