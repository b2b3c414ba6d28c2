//! A simulated Kubernetes cluster: nodes, etcd members, pods, PDBs and join tokens.
//!
//! It models only what the steps and the watch can observe.

mod deletion;
mod node;
mod pod;
mod release;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::{SignedDuration, Timestamp};
use pooldeck_cluster::objects::{Budget, ConfigMap};
use pooldeck_model::{
    Bytes, Capacity, ServerName,
    cluster::{
        cluster_health::{BrokenWebhook, ElectedComponent, UnavailableApi},
        etcd::EtcdAlarm,
        pods::{BudgetStatus, EvictablePods, NamedPod, Resources},
        replacement::ReplacementProblem,
        scheduling::Selector,
        termination::Termination,
    },
    host::devices::GpuVendor,
    pool::labels::LabelSelector,
};
use pooldeck_planner::plan::procedures::gpus::NVIDIA_ADDON;

pub use self::{
    deletion::{Obstacles, SimJob},
    node::SimNode,
    pod::{PodController, SimDeletion, SimPod, SimVolume},
};
use crate::{drill::SimDrill, host::SimHost};

pub(crate) const COREDNS: &str = "kube-system/coredns";
pub(crate) const KUBE_PROXY: &str = "kube-system/kube-proxy";

/// Kubernetes' `node-monitor-grace-period`: a node without heartbeats for this long becomes
/// NotReady.
pub(crate) const NODE_MONITOR_GRACE: SignedDuration = SignedDuration::from_secs(40);
/// How long a pod stays on a dead node before Kubernetes replaces it.
const NOT_READY_TOLERATION: SignedDuration = SignedDuration::from_mins(5);
/// A running kubelet recreates its deleted Node after this long (measured on kubeadm 1.33).
const REREGISTER_DELAY: SignedDuration = SignedDuration::from_secs(8);

/// How long a scheduled pod takes to become Ready.
pub(crate) const POD_STARTUP: SignedDuration = SignedDuration::from_millis(900);

/// How long a crashing pod is Ready after its start.
const TIME_TO_CRASH: SignedDuration = SignedDuration::from_millis(1500);

/// The size of a compacted etcd database.
pub const ETCD_SIZE: Bytes = Bytes(40 << 20);

/// The installed pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SimCni {
    /// Installed by pooldeck, with these images.
    Flannel(String),
    /// Installed by the operator.
    Other,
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
    /// Fault injection: how often etcd has stalled. Only the API servers' counters show it.
    pub etcd_stalls: u32,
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
    /// Fault injection, by workload.
    pub obstacles: BTreeMap<String, Obstacles>,
    /// The workloads whose anti-affinity allows only one of their pods on a node.
    pub one_per_node: BTreeSet<String>,
    /// By `namespace/name`.
    pub jobs: BTreeMap<String, SimJob>,
    /// Those of `kube-system`, by name.
    pub config_maps: BTreeMap<String, ConfigMap>,
    /// The UID of the pod that owns each Service of `kube-system`.
    pub services: BTreeMap<String, u64>,
    /// The last UID or `resourceVersion` that was given out.
    pub revision: u64,
    /// The grace period and restart policy of the workloads that do not have the defaults.
    pub terminations: BTreeMap<String, Termination>,
    /// Fault injection: how many seconds the pods of a workload take to exit after their stop signal.
    pub exit_seconds: BTreeMap<String, u32>,
    /// The result record of each step that had to kill a container, by run and step.
    pub unclean_stops: BTreeMap<(String, String), String>,
    /// The pods in the phase Failed, which hold no resources.
    pub failed_pods: Vec<SimPod>,
    /// The names of the objects and Jobs that keep a pool's gate closed, and since when.
    pub closed_gates: BTreeMap<String, Timestamp>,
    /// The names of objects that a pool's gate selects, but that do not exist.
    pub missing_objects: Vec<&'static str>,
    /// Fault injection: the workloads whose image cannot be pulled, and since when. A pod that was
    /// scheduled later does not become Ready.
    pub missing_images: BTreeMap<String, Timestamp>,
    /// Fault injection: likewise, the workloads whose new pods crash just after they have become Ready.
    pub crashing: BTreeMap<String, Timestamp>,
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
            etcd_stalls: 0,
            protected_grants: Vec::new(),
            nodes: BTreeMap::new(),
            pods: Vec::new(),
            ended_pods: VecDeque::new(),
            budgets: BTreeMap::new(),
            obstacles: BTreeMap::new(),
            one_per_node: BTreeSet::new(),
            jobs: BTreeMap::new(),
            config_maps: BTreeMap::new(),
            services: BTreeMap::new(),
            revision: 0,
            crashing: BTreeMap::new(),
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

    /// Returns a new UID or `resourceVersion`.
    pub(crate) const fn next_revision(&mut self) -> u64 {
        self.revision += 1;
        self.revision
    }

    /// Returns whether a Service exists. The garbage collector deletes it together with its owner.
    pub(crate) fn has_service(&self, name: &str) -> bool {
        let owner = self.services.get(name);
        owner.is_some_and(|uid| self.pods.iter().any(|pod| pod.uid == *uid))
    }

    /// Adds a pending pod, and its Job if that does not exist yet.
    pub fn add_pod(
        &mut self,
        workload: &str,
        owner: PodController,
        millicores: u64,
        memory: Bytes,
    ) -> &mut SimPod {
        self.pods_created += 1;
        let uid = self.next_revision();
        if owner == PodController::Job {
            self.jobs
                .entry(workload.to_owned())
                .or_insert_with(|| SimJob::new(uid));
        }

        let name = if owner == PodController::StatefulSet {
            let replicas = self.pods.iter().filter(|pod| pod.workload == workload);
            format!("{workload}-{}", replicas.count())
        } else {
            let suffix = crate::prng::mix(self.pods_created) & 0xffff;
            format!("{workload}-{suffix:04x}")
        };
        self.pods.push(SimPod {
            name,
            uid,
            workload: workload.to_owned(),
            owner,
            millicores,
            memory,
            ready_at: Timestamp::MAX,
            ..SimPod::default()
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
            uid: self.next_revision(),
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

        let mut workloads = vec![KUBE_PROXY];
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
            pod.deletion = Some(SimDeletion {
                at: now,
                grace_seconds: 0,
            });
        }
        self.failed_pods
            .retain(|pod| pod.node.as_deref() != Some(node));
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

            node.cordoned_at = node.unschedulable.then(|| node.cordoned_at.unwrap_or(now));

            // Other pods stay, so that tests can observe what a dead node held.
            if now.duration_since(node.last_heartbeat) > NOT_READY_TOLERATION {
                for pod in &mut self.pods {
                    if pod.node.as_ref() == Some(name) && pod.workload == COREDNS {
                        pod.terminates_at = Some(now);
                    }
                }
            }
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
        let mut occupied: BTreeSet<(String, String)> = self
            .pods
            .iter()
            .filter(|pod| self.one_per_node.contains(&pod.workload))
            .filter_map(|pod| Some((pod.workload.clone(), pod.node.clone()?)))
            .collect();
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

            let is_spread = self.one_per_node.contains(&pod.workload);
            let candidates = self.nodes.iter().filter(|(name, node)| {
                node.accepts(pod)
                    && pod.volume_node().is_none_or(|node| node == *name)
                    && !(is_spread && occupied.contains(&(pod.workload.clone(), (*name).clone())))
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
            if is_spread {
                occupied.insert((pod.workload.clone(), name.clone()));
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

    /// Returns, by node, the pods that a drain's preview names: those that would lose data, and
    /// those whose PDB allows no eviction. `replaces_first` is the pool's setting.
    pub fn evictable(&self, replaces_first: bool, now: Timestamp) -> BTreeMap<&str, EvictablePods> {
        let exhausted: Vec<&String> = self
            .budgets
            .iter()
            .filter(|(workload, min)| self.ready_count(workload, now).0 <= **min)
            .map(|(workload, _)| workload)
            .collect();

        let mut found: BTreeMap<&str, EvictablePods> = BTreeMap::new();
        for pod in &self.pods {
            if pod.owner == PodController::Node
                || pod.terminates_at.is_some()
                || pod.release.is_some()
            {
                continue;
            }
            let Some(node) = pod.node.as_deref() else {
                continue;
            };

            // A simulated PDB has the name of its workload.
            let mut blocking = Vec::new();
            let is_replaced_first = || {
                replaces_first
                    && pod.owner == PodController::Deployment
                    && self.is_ready(pod, now)
                    && self.replace_first_obstacle(pod, now).is_none()
            };
            if exhausted.contains(&&pod.workload) && !is_replaced_first() {
                blocking.push(pod.workload.clone());
            }
            let loses_data =
                pod.local || pod.volume_node().is_some() || pod.owner == PodController::None;
            if loses_data || !blocking.is_empty() {
                let named = NamedPod {
                    blocked_by: blocking,
                    ..pod.named()
                };
                found.entry(node).or_default().named.push(named);
            }
        }
        found
    }

    /// Returns the evictable pods that match any of `selectors`.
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

    /// Returns the status of a workload's PDB.
    pub(crate) fn budget(&self, workload: &str, now: Timestamp) -> Option<BudgetStatus> {
        let required = *self.budgets.get(workload)?;
        let (ready, total) = self.ready_count(workload, now);

        // A pod without a controller counts as healthy, but not as expected.
        let released = self.pods.iter().filter(|pod| {
            pod.release.is_some() && pod.workload == workload && self.is_ready(pod, now)
        });
        Some(BudgetStatus {
            ready: saturating_u32(ready + released.count()),
            required: saturating_u32(required),
            total: saturating_u32(total),
        })
    }

    /// Returns the PDBs that select the pods of a workload. A PDB has the name of its workload.
    pub(crate) fn budgets_of(&self, workload: &str, now: Timestamp) -> Vec<Budget> {
        let Some(counts) = self.budget(workload, now) else {
            return Vec::new();
        };

        let (namespace, name) = workload.split_once('/').unwrap_or_default();
        let budget = |suffix| Budget {
            namespace: namespace.to_owned(),
            name: format!("{name}{suffix}"),
            selector: Some(Selector::equal([("app", name)])),
            allows_disruption: counts.ready > counts.required,
            protects_both_of_two: counts.required > 1,
            counts,
            ..Budget::default()
        };

        let obstacles = self.obstacles.get(workload);
        if obstacles.is_some_and(|obstacles| obstacles.has_second_budget) {
            return vec![budget(""), budget("-2")];
        }
        vec![budget("")]
    }

    /// Returns the status of each PDB that requires and selects at least one pod.
    pub fn all_budgets(&self, now: Timestamp) -> BTreeMap<String, BudgetStatus> {
        self.budgets
            .keys()
            .filter_map(|workload| Some((workload.clone(), self.budget(workload, now)?)))
            .filter(|(_, budget)| budget.required > 0 && budget.total > 0)
            .collect()
    }

    /// Returns whether the pod is bound to a node, but will never stay Ready.
    pub fn is_failing(&self, pod: &SimPod) -> bool {
        self.lacks_image(pod) || is_affected(&self.crashing, pod)
    }

    pub(crate) fn lacks_image(&self, pod: &SimPod) -> bool {
        is_affected(&self.missing_images, pod)
    }

    pub(crate) fn has_crashed(&self, pod: &SimPod, now: Timestamp) -> bool {
        is_affected(&self.crashing, pod) && now.duration_since(pod.ready_at) >= TIME_TO_CRASH
    }

    /// Returns whether the pod's containers have started.
    pub(crate) fn is_running(&self, pod: &SimPod, now: Timestamp) -> bool {
        pod.node.is_some() && pod.ready_at <= now && !self.lacks_image(pod)
    }

    /// Returns how many pods of a workload are Ready, and how many its controller wants.
    pub fn ready_count(&self, workload: &str, now: Timestamp) -> (usize, usize) {
        let in_workload = || {
            self.pods
                .iter()
                .filter(|pod| pod.workload == workload && !pod.is_replaced)
        };
        let ready = in_workload().filter(|pod| self.is_ready(pod, now));
        (ready.count(), in_workload().count())
    }

    /// Returns whether the pod is Ready and not terminating.
    pub fn is_ready(&self, pod: &SimPod, now: Timestamp) -> bool {
        let node = pod.node.as_ref().and_then(|node| self.nodes.get(node));
        pod.terminates_at.is_none()
            && self.is_running(pod, now)
            && !self.has_crashed(pod, now)
            && node.is_some_and(|node| node.ready)
    }
}

/// Returns whether the pod was scheduled after the time that `faults` has for its workload.
fn is_affected(faults: &BTreeMap<String, Timestamp>, pod: &SimPod) -> bool {
    let since = faults.get(&pod.workload);
    pod.node.is_some() && since.is_some_and(|since| *since + POD_STARTUP < pod.ready_at)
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
