//! Observed state: timestamped results of SSH probes and Kubernetes watches.
//!
//! A failed attempt records its error next to the last good result. Choose the accessor
//! accordingly: [`Observed::facts`] returns the last known facts, while [`Observed::current_facts`]
//! and [`Observed::reachable_cluster`] return nothing while the source is unreachable.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    addon::{AddonObservations, Capability},
    backup::BackupStatus,
    cluster::{
        cluster_health::{
            BrokenWebhook, Certificate, ElectedComponent, KubeletCertificate, Pressure,
            PressureKind, UnavailableApi, WarningEvent,
        },
        control_plane::Inspection,
        discovery::Discovery,
        node_problem::NodeProblem,
        node_role::NodeRole,
        omission::Omission,
        pods::{BudgetStatus, EvictablePods, Resources},
        replacement::ReplacementCheck,
        restart::Restart,
        scheduling::{Labels, PendingPods, PodTemplate, Taint, TemplateId, is_default},
        service::ServiceEndpoints,
        unavailable_workload::Disruption,
        upstream_dns::ForwardingSample,
    },
    health::{FaultOnset, history::HealthHistory},
    host::{
        boot_problem::BootProblem,
        claim::Claim,
        cni_configuration::CniConfiguration,
        connect::ConnectError,
        devices::{Devices, count_gpus},
        evidence::Evidence,
        hardware_id::HardwareId,
        packages::{ContainerdVersion, PackageReport, leading_version},
        power::BmcStatus,
        preflight::{PreflightFinding, PreflightReport, check_facts},
        source_report::SourceReport,
        stored_data::StoredData,
        warning::HostWarning,
    },
    id::{BootId, MachineId},
    name::{PoolName, ServerName},
    pool::{Pool, Role, cni::Cni},
    units::capacity::{Bytes, Capacity},
    usage::CpuTimes,
};

/// Pods are routinely Pending for a short time during a rollout or drain.
const PENDING_GRACE: SignedDuration = SignedDuration::from_mins(1);

/// The length to which the kernel truncates process names.
const MAX_PROCESS_NAME_LEN: usize = 15;

/// Parts of workload names that identify a GPU device plugin, or what installs one.
const DEVICE_PLUGIN_NAMES: [&str; 3] = [
    "nvidia-device-plugin",
    "amdgpu-device-plugin",
    "gpu-operator",
];

/// The processes of a node, with their names truncated to [`MAX_PROCESS_NAME_LEN`].
const KUBERNETES_PROCESSES: [&str; 6] = [
    "etcd",
    "kube-apiserver",
    "kube-controller",
    "kube-proxy",
    "kube-scheduler",
    "kubelet",
];

/// The latest observations of all servers and clusters.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Observed {
    /// A server is absent until its first probe attempt.
    pub servers: BTreeMap<ServerName, ServerStatus>,
    /// A pool is absent until its first watch attempt.
    pub pools: BTreeMap<PoolName, ClusterStatus>,
    /// Read through [`BmcStatus::of`], which skips the readings of a former address.
    #[serde(default)]
    pub bmcs: BTreeMap<ServerName, BmcStatus>,
}

impl Observed {
    /// Returns whether a member is both gone over SSH and not Ready in a reachable cluster.
    ///
    /// Either signal alone could be a network fault or a hung kubelet.
    pub fn is_lost(&self, pool: &PoolName, server: &ServerName) -> bool {
        let status = self.servers.get(server);
        let error = status.and_then(|status| status.error.as_ref());
        error.is_some_and(|error| error.kind.is_gone())
            && self.reachable_cluster(pool).is_some_and(|cluster| {
                let node = cluster.nodes.get(server.as_str());
                node.is_none_or(|node| !node.is_kubelet_up())
            })
    }

    /// Returns whether a member is reachable over SSH but not Ready. Its pods cannot terminate
    /// without a working kubelet.
    pub fn is_kubelet_down(&self, pool: &PoolName, server: &ServerName) -> bool {
        let is_reachable = self
            .servers
            .get(server)
            .is_some_and(|status| status.error.is_none() && status.last_seen.is_some());

        is_reachable
            && self.reachable_cluster(pool).is_some_and(|cluster| {
                let node = cluster.nodes.get(server.as_str());
                node.is_some_and(|node| !node.is_kubelet_up())
            })
    }

    /// Returns whether the operator has yet to install the CNI of a pool created without one.
    pub fn awaits_cni(&self, pool: &Pool) -> bool {
        if pool.cni != Cni::None {
            return false;
        }
        let Some(cluster) = self.pools.get(&pool.name) else {
            return false;
        };

        // A single Ready node shows that a CNI has been installed.
        cluster.nodes.values().all(|node| !node.ready)
            && cluster.nodes.values().any(|node| node.lacks_cni)
    }

    /// Returns whether a GPU server that joins the pool would get a device plugin.
    pub fn has_device_plugin(&self, pool: &Pool) -> bool {
        let has_addon = pool
            .addons
            .values()
            .any(|addon| addon.provides.contains(&Capability::Gpu));
        if has_addon {
            return true;
        }

        let Some(cluster) = self.pools.get(&pool.name) else {
            return false;
        };
        if cluster
            .nodes
            .values()
            .any(|node| node.allocatable_gpus() > 0)
        {
            return true;
        }

        // An operator's own plugin has no pod while the pool has no GPU node, so look for its name.
        cluster.templates.iter().any(|template| {
            DEVICE_PLUGIN_NAMES
                .iter()
                .any(|name| template.workload.name.contains(name))
        })
    }

    /// Returns the newest backup recorded on any of the pool's control planes.
    pub fn last_backup(&self, pool: &Pool) -> BackupStatus {
        let backups = pool
            .with_role(Role::ControlPlane)
            .map(|(name, _)| match self.facts(name) {
                Some(facts) => facts.backup.clone(),
                None => BackupStatus::Unknown,
            });
        BackupStatus::newest(backups.collect())
    }

    /// Returns the certificates that the last successful probe found on a control plane.
    pub fn certificates(&self, server: &ServerName) -> &[Certificate] {
        self.facts(server).map_or(&[], |facts| &facts.certificates)
    }

    /// Returns when the first of a control plane's renewable certificates expires.
    pub fn renewal_deadline(&self, pool: &Pool, server: &ServerName) -> Option<Timestamp> {
        self.certificates(server)
            .iter()
            .filter(|certificate| certificate.is_renewable(pool.external_etcd))
            .map(|certificate| certificate.expires)
            .min()
    }

    /// Returns a control plane that lacks the key of one of the pool's CAs.
    pub fn external_ca<'a>(&self, pool: &'a Pool) -> Option<&'a ServerName> {
        pool.with_role(Role::ControlPlane)
            .map(|(name, _)| name)
            .find(|name| self.facts(name).is_some_and(|facts| facts.external_ca))
    }

    /// Returns the facts of the server's last successful probe, however old it is.
    pub fn facts(&self, server: &ServerName) -> Option<&Facts> {
        self.servers.get(server)?.facts.as_ref()
    }

    /// Returns the facts of a server whose last probe succeeded.
    pub fn current_facts(&self, server: &ServerName) -> Option<&Facts> {
        let status = self.servers.get(server)?;
        if status.error.is_some() {
            return None;
        }
        status.facts.as_ref()
    }

    /// Returns whether the server answers SSH, but its last probe was slow or is still running.
    pub fn is_overloaded(&self, server: &ServerName) -> bool {
        let status = self.servers.get(server);
        status.is_some_and(|status| status.error.is_none() && status.overloaded_since.is_some())
    }

    /// Returns a member's containerd version: the installed one, unless its Node still reports an older one.
    pub fn containerd(&self, pool: &Pool, server: &ServerName) -> Option<ContainerdVersion> {
        let facts = self.facts(server)?;
        let release = leading_version(facts.containerd.as_ref()?)?;

        let node = self
            .pools
            .get(&pool.name)
            .and_then(|cluster| cluster.nodes.get(server.as_str()));
        let (release, revision) = match node.and_then(|node| node.containerd.clone()) {
            Some(running) if running < release => (running, None),
            _ => (release, facts.containerd_revision),
        };
        Some(ContainerdVersion { release, revision })
    }

    /// Returns the status of a pool whose API server has responded and has no current error.
    pub fn reachable_cluster(&self, pool: &PoolName) -> Option<&ClusterStatus> {
        let cluster = self.pools.get(pool);
        cluster.filter(|cluster| cluster.error.is_none() && cluster.last_seen.is_some())
    }
}

/// The latest probe results for a server.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerStatus {
    /// Time of the last attempt to sample or probe the server.
    pub last_attempt: Option<Timestamp>,
    /// Time of the last successful sample or probe, which produced `usage`.
    pub last_seen: Option<Timestamp>,
    /// Time of the last successful probe, which produced `facts`. It can precede `last_seen` by
    /// minutes, so compare this one with the time of a change.
    pub facts_at: Option<Timestamp>,
    /// Why the last attempt failed, or `None` if it succeeded.
    pub error: Option<ConnectError>,
    /// Since when the server has answered SSH but been slow to probe. Read it through
    /// [`Observed::is_overloaded`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overloaded_since: Option<Timestamp>,
    /// Fingerprint of the SSH host key (`SHA256:…`).
    pub host_key: Option<String>,
    pub facts: Option<Facts>,
    pub usage: Option<Usage>,
    /// Only refreshed while the server is enabled and in no pool.
    pub preflight: Option<PreflightReport>,
    /// Only for a control plane that is enabled, in no pool, and was probed on request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discovery: Option<Box<Discovery>>,
    /// Only refreshed while the server is in a pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packages: Option<Arc<PackageReport>>,
    /// Only refreshed by `server check`, while the server is enabled and in no pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<Arc<SourceReport>>,
    /// Only refreshed while the server is in a pool. Read it through
    /// [`PoolHealth`](crate::health::PoolHealth), which ignores outdated evidence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evidence: Option<Arc<Evidence>>,
}

impl ServerStatus {
    /// Returns whether the server has pending OS updates or needs a reboot. `None` if unknown.
    pub fn needs_patching(&self) -> Option<bool> {
        if self.facts.as_ref()?.reboot_required {
            return Some(true);
        }
        let updates = self.packages.as_ref()?.updates.as_ref().ok()?;
        Some(updates.count > 0)
    }

    /// Returns the time of the current `error`, or else that of `facts`.
    pub const fn probed_at(&self) -> Option<Timestamp> {
        if self.error.is_some() {
            self.last_attempt
        } else {
            self.facts_at
        }
    }

    /// Returns all preflight findings, errors first. They do not apply to a pool member.
    pub fn findings(&self) -> Vec<PreflightFinding> {
        let mut findings = self.facts.as_ref().map(check_facts).unwrap_or_default();
        findings.extend(
            self.preflight
                .iter()
                .flat_map(|report| &report.findings)
                .cloned(),
        );
        findings.sort_by_key(|finding| finding.severity);
        findings
    }

    /// Returns whether the server needs a second sample before its CPU usage is known.
    pub fn awaits_cpu_sample(&self) -> bool {
        self.error.is_none()
            && self
                .usage
                .is_some_and(|usage| usage.cpu.is_none() && usage.cpu_times.is_some())
    }
}

/// Host properties reported by `assets/steps/standalone/probe.sh`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a host"
)]
pub struct Facts {
    pub hostname: String,
    pub machine: Option<MachineId>,
    pub boot: Option<BootId>,
    /// From the DMI table, which only root can read.
    pub hardware: HardwareId,
    /// Zero cores or memory means unknown.
    pub capacity: Capacity,
    pub devices: Devices,
    /// Number of CPU sockets.
    pub sockets: u32,
    /// Size of the file system that holds `/var/lib`.
    pub disk_total: Bytes,
    pub disk_free: Bytes,
    /// Distribution and version, such as `debian12`.
    pub os: String,
    pub kernel: String,
    /// As printed by `uname -m`.
    pub arch: String,
    /// Clock skew relative to the captain, in seconds. Negative if the server is behind.
    pub clock_ahead: f64,
    /// Total active swap.
    pub swap: Bytes,
    /// cgroup version: 1, 2, or 0 if unknown.
    pub cgroup: u8,
    /// The server-side address of the SSH connection.
    pub ssh_address: Option<IpAddr>,
    /// Interface addresses in CIDR notation (`10.0.0.5/24`).
    pub addresses: Vec<String>,
    /// Route destinations.
    pub routes: Vec<String>,
    /// Whether root access is available.
    pub root: bool,
    /// Whether the server can resolve its own hostname.
    pub resolves_itself: bool,
    /// Installed containerd version.
    pub containerd: Option<String>,
    /// The revision of the containerd.io package. `None` for any other containerd.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub containerd_revision: Option<u32>,
    /// Installed kubelet version.
    pub kubelet: Option<String>,
    /// Container images of an unclaimed server that has all the packages of a node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<String>,
    /// Listening sockets other than standard system services (`tcp 389 slapd`), and workloads that may
    /// have no socket (`virtual machine qemu-kvm`).
    pub listeners: Vec<String>,
    /// A workload check that could not run. If set, the server may be in use.
    pub failed_check: Option<String>,
    /// Number of running containers outside the pool's cluster.
    pub containers: u32,
    /// Kubernetes files and processes found, such as `kubelet.conf` or `manifests`.
    pub kubernetes: Vec<String>,
    /// API server URL from the kubelet or admin kubeconfig.
    pub cluster: Option<String>,
    /// Hex SHA-256 of the cluster's CA certificate, which identifies the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_ca: Option<String>,
    /// Configuration written by pooldeck that is present, such as `hosts` or `sysctl`.
    pub marks: Vec<String>,
    /// pooldeck's systemd units and their states: `pooldeck-FLEET-RUN-STEP-ATTEMPT-VERB.service
    /// active/exited`.
    pub units: Vec<String>,
    pub claim: Option<Claim>,
    /// Version of the manual procedure stored on the server: `run 7, event 24`.
    pub manual_procedure: Option<String>,
    pub reboot_required: bool,
    /// Only reported by control planes.
    pub certificates: Vec<Certificate>,
    /// A control plane has the certificate of a CA, but not its key.
    #[serde(skip_serializing_if = "is_default")]
    pub external_ca: bool,
    /// Only reported by control planes.
    pub backup: BackupStatus,
    /// When the kubelet last wrote its rotating client certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet_certificate_issued: Option<Timestamp>,
    /// Only reported by claimed servers.
    #[serde(skip_serializing_if = "is_default")]
    pub kubelet_certificate: Option<KubeletCertificate>,
    /// When `server repair` last restarted the kubelet without success during this boot.
    #[serde(skip_serializing_if = "is_default")]
    pub restart_failed: Option<Timestamp>,
    /// IPv4 forwarding is off. Only reported by claimed servers.
    #[serde(skip_serializing_if = "is_default")]
    pub forwarding_disabled: bool,
    /// Which of containerd and the virtual IP's systemd units are not active on a claimed server.
    #[serde(skip_serializing_if = "is_default")]
    pub stopped_services: Vec<String>,
    /// The last time that systemd restarted containerd or the kubelet after an exit.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: Vec<Restart>,
    /// A node with Flannel does not pass bridged traffic to iptables, which Services need.
    #[serde(skip_serializing_if = "is_default")]
    pub bridge_filter_disabled: bool,
    /// The network configurations of a claimed node in name order, if it has several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cni_configurations: Vec<CniConfiguration>,
    /// Only reported by claimed nodes. Read it through
    /// [`PoolHealth::boot_fault`](crate::health::PoolHealth::boot_fault).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub boot_problems: Vec<BootProblem>,
    /// The Kubernetes and containerd packages that an OS upgrade would replace, because their apt
    /// hold or dnf exclude is missing. Empty on adopted nodes, whose holds the site manages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unheld_packages: Vec<String>,
    /// Only reported by claimed servers. Alerts read [`ServerStatus::lasting_warnings`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<HostWarning>,
}

impl Facts {
    /// Drops the listeners that match a process name, `PORT/tcp` or `PORT/udp` in `allowed`.
    pub fn ignore_services(&mut self, allowed: &[String]) {
        self.listeners
            .retain(|listener| !allowed.iter().any(|service| is_service(listener, service)));
    }

    /// Removes what cleaning up a member of `pool` removes, to predict the facts of the spare.
    pub fn forget_membership(&mut self, pool: &Pool) {
        self.claim = None;
        self.cluster = None;
        self.kubernetes.clear();
        self.ignore_services(&KUBERNETES_PROCESSES.map(str::to_owned));

        for networks in [&mut self.addresses, &mut self.routes] {
            networks.retain(|network| {
                !network
                    .parse::<ipnet::Ipv4Net>()
                    .is_ok_and(|net| pool.pod_cidr.contains(&net))
            });
        }
    }

    /// Returns [`Self::addresses`] without their prefix lengths.
    pub fn interface_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses
            .iter()
            .filter_map(|cidr| cidr.split('/').next()?.parse().ok())
    }

    pub fn has_admin_kubeconfig(&self) -> bool {
        self.kubernetes.iter().any(|mark| mark == "admin.conf")
    }

    pub fn runs_kubelet(&self) -> bool {
        self.kubernetes.iter().any(|mark| mark == "kubelet-running")
    }

    /// Returns whether the pod network has state in the kernel that a cleanup cannot remove, such as the
    /// eBPF programs of Cilium. See `assets/steps/lib/network-state-lib.sh`.
    pub fn needs_reboot_before_reuse(&self) -> bool {
        self.kubernetes
            .iter()
            .any(|mark| mark == "reboot-before-reuse")
    }

    /// Returns whether the kubelet has exited and systemd is about to start it again.
    pub fn restarts_kubelet(&self) -> bool {
        self.kubernetes
            .iter()
            .any(|mark| mark == "kubelet-restarting")
    }

    /// Names the workloads that do not belong to a pool's node. A check that could not run counts
    /// as one.
    ///
    /// On a claimed server, the probe already excludes the pool's own pods.
    pub fn foreign_workloads(&self) -> BTreeSet<String> {
        let mut workloads: BTreeSet<_> = self.foreign_listeners().map(str::to_owned).collect();
        if self.containers > 0 {
            workloads.insert("containers".to_owned());
        }
        if let Some(check) = &self.failed_check {
            workloads.insert(format!("not checked: {check}"));
        }
        workloads
    }

    /// Splits [`Self::listeners`] into the sockets and the rest, such as virtual machines.
    pub fn sockets_and_other_workloads(&self) -> (Vec<&str>, Vec<&str>) {
        let entries = self.listeners.iter().map(String::as_str);
        entries.partition(|entry| matches!(entry.split_once(' '), Some(("tcp" | "udp", _))))
    }

    /// Names the listening processes that are not Kubernetes components.
    pub fn foreign_listeners(&self) -> impl Iterator<Item = &str> {
        let names = self.listeners.iter().map(|listener| process_name(listener));
        names.filter(|name| !KUBERNETES_PROCESSES.contains(name))
    }
}

/// Resource usage reported by a sample or probe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// Millicores in use since the previous reading. `None` until there are two comparable ones.
    pub cpu: Option<u64>,
    /// The reading that the next one is compared with.
    pub cpu_times: Option<CpuTimes>,
    /// One-minute load average.
    pub load: f64,
    /// `MemTotal` minus `MemAvailable`.
    pub memory: Option<Bytes>,
    /// Seconds since boot.
    pub uptime: u64,
}

impl Usage {
    /// Derives [`Self::cpu`] from the `previous` reading of the same boot.
    pub fn measure_cpu(&mut self, previous: &Self, cores: u32) {
        let Some((times, earlier)) = self.cpu_times.zip(previous.cpu_times) else {
            return;
        };

        if self.uptime == previous.uptime {
            // Less than a second has passed, so a new value would mostly measure the probe itself.
            self.cpu = previous.cpu;
            self.cpu_times = previous.cpu_times;
        } else {
            self.cpu = times.millicores_since(earlier, cores);
        }
    }
}

/// The latest watch results for a pool's cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub struct ClusterStatus {
    /// Time of the last response from the API server.
    pub last_seen: Option<Timestamp>,
    /// Time of the last connection attempt.
    pub last_attempt: Option<Timestamp>,
    /// Why the API server is currently unreachable.
    pub error: Option<String>,
    /// By node name.
    pub nodes: BTreeMap<String, NodeStatus>,
    /// The last role of each member whose Node was deleted and has not been tested since. Set by the
    /// captain.
    #[serde(skip_serializing_if = "is_default")]
    pub former_roles: BTreeMap<String, NodeRole>,
    /// Number of unscheduled pods.
    pub pending: u32,
    /// Since when there have continuously been unscheduled pods. Set by the captain.
    pub pending_since: Option<Timestamp>,
    /// Total requests of the unscheduled pods.
    pub pending_requests: Resources,
    /// Warning events of the last hour, newest first. `None` if events could not be listed.
    pub warnings: Option<Vec<WarningEvent>>,
    /// PodDisruptionBudgets that require at least one healthy pod, by `namespace/name`. `None` if
    /// they could not be listed.
    pub budgets: Option<BTreeMap<String, BudgetStatus>>,
    /// The distinct scheduling constraints of all pods and `DaemonSet`s.
    pub templates: Arc<Vec<PodTemplate>>,
    pub pending_pods: BTreeMap<TemplateId, PendingPods>,
    /// The number of pods that are bound to a node but not Ready, by template.
    #[serde(skip_serializing_if = "is_default")]
    pub unready_pods: BTreeMap<TemplateId, u32>,
    /// The recent checks of whether evicted pods would be replaced, sorted by workload.
    #[serde(skip_serializing_if = "is_default")]
    pub replacements: Arc<Vec<ReplacementCheck>>,
    /// The Services whose endpoints are on only a few nodes, sorted by name.
    #[serde(skip_serializing_if = "is_default")]
    pub services: Arc<Vec<ServiceEndpoints>>,
    /// Whether Services or admission webhooks could not be listed.
    #[serde(skip_serializing_if = "is_default")]
    pub services_unknown: bool,
    /// The former `pod-template-hash` of each pod (`namespace/name`) that a drain has released from its
    /// ReplicaSet, and not yet evicted.
    #[serde(skip_serializing_if = "is_default")]
    pub released_pods: BTreeMap<String, String>,
    /// The pods that a new node receives if it matches their constraints.
    pub daemon_sets: Vec<TemplateId>,
    /// Whether PersistentVolumes could be listed. If not, pods with local volumes are not flagged.
    pub volumes_known: bool,
    /// Whether ReplicaSets or Jobs could not be listed. If so, their pods are not attributed to a
    /// Deployment or a CronJob.
    #[serde(skip_serializing_if = "is_default")]
    pub owners_unknown: bool,
    /// The objects that exceed a limit of the watch. An oversized pod is marked in its template instead.
    #[serde(skip_serializing_if = "is_default")]
    pub omissions: Vec<Omission>,
    /// `None` until the first poll, and after a failed one.
    pub addons: Option<Arc<AddonObservations>>,
    /// Why CoreDNS does not work.
    pub dns_problem: Option<String>,
    /// The node of the pod that `dns_problem` names.
    #[serde(skip_serializing_if = "is_default")]
    pub dns_problem_node: Option<String>,
    /// CoreDNS's latest counters. `None` until the first poll, and after a failed one.
    #[serde(skip_serializing_if = "is_default")]
    pub forwarding: Option<ForwardingSample>,
    /// No `DaemonSet` belongs to a CNI that pooldeck recognizes.
    pub lacks_cni_daemon_set: bool,
    /// kube-proxy has no `DaemonSet`.
    pub lacks_kube_proxy: bool,
    /// `None` if the last check of the webhooks and aggregated APIs failed.
    pub broken_webhooks: Option<Vec<BrokenWebhook>>,
    /// The aggregated APIs that do not answer, oldest failure first.
    #[serde(skip_serializing_if = "is_default")]
    pub unavailable_apis: Vec<UnavailableApi>,
    /// The components whose leader election Lease has expired.
    #[serde(skip_serializing_if = "is_default")]
    pub leaderless: Vec<ElectedComponent>,
    /// Set by the captain, over SSH, even while the API server is unreachable. Read it through
    /// [`PoolHealth`](crate::health::PoolHealth), which ignores an outdated one.
    pub inspection: Option<Arc<Inspection>>,
    /// The workloads that have not recovered from a run, newest run first. Set by the captain.
    #[serde(skip_serializing_if = "is_default")]
    pub disruptions: Vec<Disruption>,
    /// The intermittent symptoms that earlier observations have shown. Set by the captain.
    #[serde(skip_serializing_if = "is_default")]
    pub history: HealthHistory,
    /// One entry for each current fault. Set by the captain.
    pub onsets: Vec<FaultOnset>,
    /// Set on one update per sample interval. The captain moves it to the usage history, so a
    /// snapshot never has it.
    #[serde(skip)]
    pub usage: Option<Box<crate::cluster::pool_usage::UsageSample>>,
}

impl ClusterStatus {
    /// Returns the GPUs that the pods on `node` request.
    pub fn requested_gpus(&self, node: &NodeStatus) -> u64 {
        node.placed
            .iter()
            .filter_map(|&(id, pods)| {
                let gpus_per_pod = count_gpus(&self.templates.get(id)?.extended);
                Some(gpus_per_pod.saturating_mul(pods.into()))
            })
            .fold(0, u64::saturating_add)
    }

    /// Returns the templates of the pods on `node`, with a count for each.
    pub fn pods_on<'a>(
        &'a self,
        node: &'a NodeStatus,
    ) -> impl Iterator<Item = (&'a PodTemplate, u32)> {
        node.placed
            .iter()
            .map(|(id, count)| (&self.templates[*id], *count))
    }

    /// Returns whether there have been unscheduled pods for a minute, or for an unknown time.
    pub fn has_overdue_pods(&self, now: Timestamp) -> bool {
        self.pending > 0
            && self
                .pending_since
                .is_none_or(|since| now.duration_since(since).abs() >= PENDING_GRACE)
    }
}

/// A node as reported by the Kubernetes API.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a Node"
)]
pub struct NodeStatus {
    pub ready: bool,
    pub cordoned: bool,
    /// The node has the label with which a shutdown marks its cordons for the next start.
    #[serde(skip_serializing_if = "is_default")]
    pub cordoned_by_shutdown: bool,
    /// kubelet version.
    pub version: String,
    /// The version of the running containerd.
    #[serde(skip_serializing_if = "is_default")]
    pub containerd: Option<semver::Version>,
    /// `status.nodeInfo.machineID`.
    pub machine: String,
    pub allocatable_millicores: u64,
    pub allocatable_memory: Bytes,
    pub requested_millicores: u64,
    pub requested_memory: Bytes,
    /// Number of pods on the node.
    pub pods: u32,
    /// Allocatable pod count, or 0 if not reported.
    pub max_pods: u32,
    /// Allocatable resources other than CPU, memory and pods, in units or bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub extended: BTreeMap<String, u64>,
    /// Only those that a constraint of some pod refers to.
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Labels,
    #[serde(skip_serializing_if = "is_default")]
    pub taints: Vec<Taint>,
    /// The current labels (`KEY=VALUE`) and taints whose keys pooldeck has set, separated by spaces.
    #[serde(skip_serializing_if = "is_default")]
    pub managed: String,
    #[serde(skip_serializing_if = "is_default")]
    pub role: NodeRole,
    /// The pods on the node, with a count for each template.
    pub placed: Vec<(TemplateId, u32)>,
    /// Cluster Autoscaler's `scale-down-disabled` annotation.
    #[serde(skip_serializing_if = "is_default")]
    pub scale_down_disabled: bool,
    /// The data that stays on the server if it leaves its pool: node-local volumes, and whatever
    /// its `pooldeck/holds-data` annotation declares.
    #[serde(skip_serializing_if = "is_default")]
    pub data: StoredData,
    /// Pods that a drain would evict, or `None` if unknown. Behind an `Arc` because this is the
    /// bulk of the status, which is cloned on every store read.
    pub evictable: Option<Arc<EvictablePods>>,
    /// When the node stopped being Ready. The condition's heartbeat time is too coarse: the kubelet
    /// updates it only every five minutes.
    pub not_ready_since: Option<Timestamp>,
    pub pressures: Vec<Pressure>,
    /// The conditions of node-problem-detector that are true.
    #[serde(skip_serializing_if = "is_default")]
    pub problems: BTreeSet<NodeProblem>,
    /// The node has a custom taint, so ordinary pods are not scheduled on it.
    pub tainted: bool,
    /// The node still has the startup taint that the smoke test removes.
    pub startup_taint: bool,
    /// The kubelet works, but the node is NotReady because no CNI is configured.
    pub lacks_cni: bool,
    /// The first `InternalIP` in `status.addresses`.
    #[serde(skip_serializing_if = "is_default")]
    pub internal_ip: Option<IpAddr>,
    #[serde(skip_serializing_if = "is_default")]
    pub pod_cidr: Option<ipnet::Ipv4Net>,
    /// Why pods get no network: the CNI or kube-proxy pod does not work, or sandboxes keep failing.
    #[serde(skip_serializing_if = "is_default")]
    pub network_problem: Option<String>,
    /// How many of the CNI and kube-proxy `DaemonSet`s should have a pod on the node.
    #[serde(skip_serializing_if = "is_default")]
    pub network_pods: usize,
    /// Why kube-controller-manager or kube-scheduler does not work on this control plane.
    #[serde(skip_serializing_if = "is_default")]
    pub control_plane_problem: Option<String>,
    /// The recent restarts of its system containers.
    #[serde(skip_serializing_if = "is_default")]
    pub restarts: Vec<Restart>,
}

impl NodeStatus {
    /// Returns the CPU and memory that pods can request on the node in total.
    pub fn allocatable(&self) -> Resources {
        (self.allocatable_millicores, self.allocatable_memory).into()
    }

    /// Returns the CPU and memory that the pods on the node request.
    pub fn requested(&self) -> Resources {
        (self.requested_millicores, self.requested_memory).into()
    }

    /// Returns the GPUs that the node's device plugin advertises.
    pub fn allocatable_gpus(&self) -> u64 {
        count_gpus(&self.extended)
    }

    /// Counts a pod in [`Self::placed`].
    pub fn place(&mut self, template: TemplateId) {
        match self.placed.binary_search_by_key(&template, |(id, _)| *id) {
            Ok(index) => self.placed[index].1 += 1,
            Err(index) => self.placed.insert(index, (template, 1)),
        }
    }

    /// Adds a pod to the pod count and the requested totals.
    pub const fn add_requests(&mut self, requests: Resources) {
        self.pods += 1;
        self.requested_millicores = self
            .requested_millicores
            .saturating_add(requests.millicores);
        self.requested_memory.0 = self.requested_memory.0.saturating_add(requests.memory.0);
    }

    /// Returns whether the node is Ready, or would be if it had a CNI.
    pub const fn is_kubelet_up(&self) -> bool {
        self.ready || self.lacks_cni
    }

    /// Returns whether the node is Ready, uncordoned and free of pressure taints. Memory pressure
    /// is ignored because most pods tolerate it.
    pub fn is_schedulable(&self) -> bool {
        let mut pressures = self.pressures.iter();
        self.ready
            && !self.cordoned
            && pressures.all(|pressure| pressure.kind == PressureKind::Memory)
    }
}

/// Returns whether `listener` belongs to `service`: a process name, `PORT/tcp` or `PORT/udp`.
fn is_service(listener: &str, service: &str) -> bool {
    match service.split_once('/') {
        Some((port, protocol)) => listener.starts_with(&format!("{protocol} {port} ")),
        None => process_name(listener) == service.get(..MAX_PROCESS_NAME_LEN).unwrap_or(service),
    }
}

/// Extracts `slapd` from `tcp 389 slapd`. Returns the whole entry if the process is unknown.
fn process_name(listener: &str) -> &str {
    let name = listener.splitn(3, ' ').nth(2);
    name.filter(|name| *name != "-").unwrap_or(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowed_services_match_by_process_or_port() {
        let listeners = [
            "tcp 80 nginx",
            "udp 80 quic",
            "tcp 8080 java",
            "tcp 9 a-very-long-dae",
        ];
        let mut facts = Facts {
            listeners: listeners.map(str::to_owned).into(),
            ..Facts::default()
        };
        facts.ignore_services(&["80/tcp", "a-very-long-daemon", "jav"].map(str::to_owned));
        assert_eq!(facts.listeners, ["udp 80 quic", "tcp 8080 java"]);
    }

    #[test]
    fn foreign_workloads_exclude_kubernetes_components() {
        let foreign_workloads = |listeners: &[&str], containers| {
            let listeners = listeners.iter().map(|text| (*text).to_owned()).collect();
            let facts = Facts {
                listeners,
                containers,
                ..Facts::default()
            };
            facts
                .foreign_workloads()
                .into_iter()
                .collect::<Vec<_>>()
                .join(", ")
        };
        let kubernetes = ["tcp 10250 kubelet", "tcp 10257 kube-controller"];
        assert_eq!(foreign_workloads(&kubernetes, 0), "");
        let k3s = [
            "tcp 6443 k3s-server",
            "tcp 10250 k3s-server",
            "tcp 8080 -",
            "virtual machine kvm",
        ];
        assert_eq!(
            foreign_workloads(&k3s, 2),
            "containers, k3s-server, kvm, tcp 8080 -"
        );
        let unchecked = Facts {
            failed_check: Some("what listens there (ss)".to_owned()),
            ..Facts::default()
        };
        assert_eq!(unchecked.foreign_workloads().len(), 1);
    }
}
