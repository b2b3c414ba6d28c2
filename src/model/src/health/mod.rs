//! The health model: derives the faults of a pool and its nodes from observations.
//!
//! Status, alerts, previews, repairs and auto-heal all read these faults, so they agree on what is
//! wrong and on its remedy.
//!
//! [`PoolHealth`] is the entry point. A pool can have several faults at once (`cluster.rs`), but a
//! node has at most one: the first of an ordered list of checks (`node.rs`). If that fault is only
//! a symptom, the evidence from the host replaces its cause and remedy (`cause.rs`).
//!
//! Faults are derived again on every call. The time at which each began is stored, as a
//! [`FaultOnset`], so that a brief one is not [reported](Fault::is_persistent). Symptoms that come and
//! go are counted in the [`history`].

mod boot;
mod cause;
mod cluster;
mod firewall;
pub mod history;
mod instability;
mod node;
mod packages;
mod upstream_dns;

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ClusterStatus, Fleet, Hint, Observed, Pool, PoolName, Role, ServerName,
    cluster::{
        control_plane::ControlPlaneStatus,
        etcd::{EtcdMember, EtcdStatus, Voters},
    },
    host::{
        evidence::Evidence,
        power::{BmcStatus, PowerState},
    },
};

/// How often the captain inspects a healthy control plane.
pub const INSPECTION_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// The share of its quota at which etcd's size is a fault. It leaves time for a repair.
pub const ETCD_SIZE_WARNING_PERCENT: u64 = 80;

/// Age at which an inspection counts as unknown. It allows for two missed ones.
const MAX_INSPECTION_AGE: SignedDuration = SignedDuration::from_mins(2);

/// Age at which evidence is ignored. The captain renews that of a failed node every minute.
const MAX_EVIDENCE_AGE: SignedDuration = SignedDuration::from_secs(100);

/// What is wrong. `Display` gives the second half of its alert's ID.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::EnumIter,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum FaultKind {
    /// etcd has no leader.
    EtcdQuorum,
    EtcdAlarm,
    /// etcd has a member that is not one of the pool's control planes.
    EtcdExtraMember,
    /// etcd's database is close to its quota.
    EtcdSize,
    /// The virtual IP or external load balancer does not lead to an API server.
    ApiEndpoint,
    /// Several control planes hold the virtual IP.
    VipConflict,
    /// The virtual IP cannot move to a control plane, because its keepalived or HAProxy is stopped.
    VipFailover,
    /// No replica of kube-scheduler or kube-controller-manager is the leader, although one runs.
    LeaderElection,
    /// etcd keeps stalling or being slow, or a component of the control plane keeps restarting.
    UnstableControlPlane,
    /// Another system container, containerd or a kubelet keeps restarting.
    Restarts,
    CniMissing,
    KubeProxyMissing,
    #[serde(rename = "coredns")]
    #[strum(to_string = "coredns")]
    CoreDns,
    /// CoreDNS is running, but cannot reach its upstream resolver.
    UpstreamDns,
    /// An admission webhook fails closed and does not answer.
    Webhook,
    /// An aggregated API is unavailable, which blocks the deletion of namespaces.
    AggregatedApi,
    /// A workload has not recovered from a run.
    Workload,
    /// A check cannot run.
    HealthUnknown,

    /// The kubelet has no kubeconfig, as after `kubeadm reset`.
    NotJoined,
    KubeletCertificate,
    NodeAddress,
    NodeMissing,
    NotReady,
    /// The kubelet keeps exiting, but runs long enough each time to keep its Node Ready.
    Kubelet,
    /// A control plane's etcd member is down, missing or a learner.
    EtcdMember,
    ApiServer,
    /// kube-scheduler or kube-controller-manager is not running.
    ControlPlanePod,
    PodNetwork,
    /// The kubelet reports to the API server, but accepts no connections from it.
    KubeletPort,
    /// The node still has the startup taint, as after its Node was deleted and registered again.
    Untested,
    /// A disk, memory module, CPU or GPU has failed or is about to.
    Hardware,
    /// The node has GPUs, but its device plugin advertises none.
    Gpu,
    /// The node's next boot undoes a setting that it needs.
    NextBoot,
    /// An OS upgrade could replace a package of Kubernetes or containerd, because it is not held.
    PackageHold,
}

impl FaultKind {
    /// Returns a short label for tables.
    pub const fn label(self) -> &'static str {
        match self {
            Self::EtcdQuorum => "no quorum",
            Self::EtcdAlarm => "etcd alarm",
            Self::EtcdExtraMember => "extra member",
            Self::EtcdSize => "etcd size",
            Self::ApiEndpoint => "no endpoint",
            Self::VipConflict => "VIP conflict",
            Self::VipFailover => "no failover",
            Self::LeaderElection => "no leader",
            Self::UnstableControlPlane => "unstable",
            Self::Restarts => "restarts",
            Self::CniMissing => "no CNI",
            Self::KubeProxyMissing => "no kube-proxy",
            Self::CoreDns => "no DNS",
            Self::UpstreamDns => "no upstream",
            Self::Webhook => "webhook down",
            Self::AggregatedApi => "API missing",
            Self::Workload => "workload down",
            Self::HealthUnknown => "unknown",
            Self::NotJoined => "not joined",
            Self::KubeletCertificate => "certificate",
            Self::NodeAddress => "wrong address",
            Self::NodeMissing => "no node",
            Self::NotReady => "NotReady",
            Self::Kubelet => "crashing",
            Self::EtcdMember => "etcd down",
            Self::ApiServer => "API down",
            Self::ControlPlanePod => "pod down",
            Self::PodNetwork => "no network",
            Self::KubeletPort => "port closed",
            Self::Untested => "untested",
            Self::Hardware => "hardware",
            Self::Gpu => "no GPUs",
            Self::NextBoot => "next boot",
            Self::PackageHold => "no hold",
        }
    }

    /// Returns whether the fault stops the whole cluster from accepting changes.
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::EtcdQuorum | Self::EtcdAlarm | Self::ApiEndpoint)
    }

    /// Returns whether nodes fail as a consequence of this fault, so that repairing them does not help.
    pub const fn affects_nodes(self) -> bool {
        self.is_outage() || matches!(self, Self::CniMissing)
    }

    /// Returns whether this fault of a node is a symptom, whose cause is on the host.
    pub const fn needs_evidence(self) -> bool {
        matches!(
            self,
            Self::NodeMissing
                | Self::NotReady
                | Self::Kubelet
                | Self::EtcdMember
                | Self::ApiServer
                | Self::ControlPlanePod
                | Self::PodNetwork
                | Self::KubeletPort
        )
    }

    /// Returns whether the fault has a grace period and is observed through the API server.
    const fn needs_api(self) -> bool {
        matches!(
            self,
            Self::CniMissing
                | Self::KubeProxyMissing
                | Self::CoreDns
                | Self::Webhook
                | Self::AggregatedApi
                | Self::LeaderElection
                | Self::Workload
                | Self::ControlPlanePod
                | Self::PodNetwork
                | Self::KubeletPort
                | Self::Gpu
        )
    }

    /// Returns how long the fault must last before it is reported, because a healthy cluster shows
    /// it briefly: during an election, a failover or the restart of a pod.
    const fn grace(self) -> SignedDuration {
        SignedDuration::from_secs(match self {
            Self::EtcdQuorum | Self::EtcdMember | Self::ApiServer | Self::ApiEndpoint => 15,
            Self::Webhook
            | Self::VipFailover
            | Self::PodNetwork
            | Self::Workload
            | Self::Kubelet => 20,
            // The probe of the previous holder can take this long to show a failover.
            Self::VipConflict => 25,
            Self::CniMissing
            | Self::CoreDns
            | Self::UpstreamDns
            | Self::ControlPlanePod
            | Self::KubeletPort
            | Self::KubeProxyMissing => 30,
            Self::HealthUnknown | Self::AggregatedApi => 45,
            Self::LeaderElection => 60,
            Self::Gpu => 120,
            Self::EtcdAlarm
            | Self::EtcdExtraMember
            | Self::EtcdSize
            | Self::UnstableControlPlane
            | Self::Restarts
            | Self::NotJoined
            | Self::KubeletCertificate
            | Self::NodeAddress
            | Self::NodeMissing
            | Self::NotReady
            | Self::Hardware
            | Self::NextBoot
            | Self::PackageHold
            | Self::Untested => 0,
        })
    }
}

/// What `server repair` does to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRemedy {
    /// Restarts containerd and the kubelet.
    Restart,
    /// Also recreates the node's CNI and kube-proxy pods.
    RestartNetwork,
    RenewCertificate,
    /// Registers the Node again, and restores its labels and pod network.
    Register,
    /// Runs `kubeadm join` again.
    Rejoin,
    Reboot,
    /// Puts back the configuration that pooldeck installed, and restarts what uses it.
    RestoreConfiguration,
    /// Replaces the etcd member with an empty one, which gets its data from the others.
    RebuildEtcd,
    /// Gives the kubelet `--hostname-override`, and restarts it.
    RestoreName,
    /// Removes the network configurations that precede the pool's, and restarts the pod network.
    RemoveCniConfiguration,
    /// Writes pooldeck's sysctls and modules again, enables the services and keeps the node name.
    RestoreBootSettings,
    /// Holds the packages of Kubernetes and containerd again.
    RestoreHolds,
}

impl NodeRemedy {
    /// Describes the remedy as an imperative whose object is the node.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Restart => "restart its kubelet",
            Self::RestartNetwork => "restart its pod network",
            Self::RenewCertificate => "renew its kubelet certificate",
            Self::Register => "register its Node again",
            Self::Rejoin => "join it again",
            Self::Reboot => "reboot it",
            Self::RestoreConfiguration => "restore its configuration",
            Self::RebuildEtcd => "rebuild its etcd member",
            Self::RestoreName => "restart its kubelet under its node name",
            Self::RemoveCniConfiguration => "remove the other CNI's configuration",
            Self::RestoreBootSettings => "restore its boot settings",
            Self::RestoreHolds => "hold its packages again",
        }
    }

    /// Returns why auto-heal only proposes the remedy, if it does.
    pub const fn needs_operator(self) -> Option<&'static str> {
        match self {
            Self::Rejoin => Some("it resets the node"),
            Self::RestoreConfiguration
            | Self::RemoveCniConfiguration
            | Self::RestoreBootSettings
            | Self::RestoreHolds => Some("it reverts manual changes"),
            Self::RebuildEtcd => Some("it replaces the member's data"),
            _ => None,
        }
    }
}

/// How a fault is fixed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// `server repair` fixes it.
    Node(NodeRemedy),
    /// `server repair` fixes it once the operator has done what the text says.
    After(Hint, NodeRemedy),
    /// `pool repair` fixes it, by doing what the text says.
    Pool(&'static str),
    /// The operator must do what the text says.
    Manual(Hint),
}

impl Remedy {
    /// Returns what `server repair` would do.
    pub const fn on_node(&self) -> Option<NodeRemedy> {
        match self {
            Self::Node(remedy) | Self::After(_, remedy) => Some(*remedy),
            Self::Pool(_) | Self::Manual(_) => None,
        }
    }
}

/// What the evidence from a node adds to one of its faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Explanation {
    /// The fault needs no evidence, or has none yet.
    None,
    /// The fault's cause starts with the first failure on the node.
    Found,
    /// The evidence shows no cause, so the remedy is only an attempt.
    Unknown,
}

/// An observed problem with its cause and remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    pub pool: PoolName,
    /// `None` if it concerns the whole pool.
    pub server: Option<ServerName>,
    /// What was observed. For display only.
    pub cause: String,
    pub remedy: Remedy,
    pub explanation: Explanation,
    /// Lines that support the cause, such as the differences in a file. For display only.
    pub evidence: Vec<String>,
    /// The files that [`NodeRemedy::RestoreConfiguration`] puts back, or
    /// [`NodeRemedy::RemoveCniConfiguration`] removes.
    pub changed_files: Vec<String>,
    /// When the captain first observed it. `None` until its next update.
    pub since: Option<Timestamp>,
}

impl Fault {
    /// Returns the operator's next action.
    pub fn hint(&self) -> Hint {
        match (&self.remedy, &self.server) {
            // These two special cases must precede the general arm for `Remedy::Node`.
            (Remedy::Node(_), Some(server)) if self.explanation == Explanation::Unknown => {
                hint!(
                    "see the evidence in {} and {}, or try {}",
                    shell!("pooldeck server show {}", server),
                    shell!("pooldeck server logs {}", server),
                    suggest!("server repair", "{server}")
                )
            }
            (Remedy::Node(_), Some(server)) if self.kind == FaultKind::NodeAddress => hint!(
                "give it its address back, or run {} to join it again with the one that it has now",
                suggest!("server repair", "{server}")
            ),
            (Remedy::After(text, _), Some(server)) => {
                hint!(
                    "{}, then run {} unless it recovers",
                    text,
                    suggest!("server repair", "{server}")
                )
            }
            (Remedy::Node(remedy), Some(server)) => {
                hint!(
                    "run {} to {}",
                    suggest!("server repair", "{server}"),
                    remedy.label().to_string()
                )
            }
            (Remedy::Pool(effect), _) => {
                hint!(
                    "run {} to {effect}",
                    suggest!("pool repair", "{}", self.pool)
                )
            }
            (Remedy::Manual(text) | Remedy::After(text, _), _) => text.clone(),
            (Remedy::Node(remedy), None) => remedy.label().into(),
        }
    }

    /// Returns whether the repair can make the node worse. It deletes network pods that may still
    /// work, and the unknown cause may keep their replacements from starting.
    pub fn is_repair_risky(&self) -> bool {
        self.kind == FaultKind::PodNetwork && self.explanation == Explanation::Unknown
    }

    /// Returns whether the fault has lasted long enough to be reported.
    pub fn is_persistent(&self, now: Timestamp) -> bool {
        let age = self.since.map(|since| now.duration_since(since).abs());
        self.kind.grace() <= age.unwrap_or_default()
    }
}

/// Gives the cause, after the server's name if there is one.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.server {
            Some(server) => write!(f, "{server}: {}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}

/// When the captain first observed a fault that still exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultOnset {
    pub kind: FaultKind,
    pub server: Option<ServerName>,
    pub since: Timestamp,
}

/// The observations of one pool, from which its faults are derived.
#[derive(Clone, Copy)]
pub struct PoolHealth<'a> {
    fleet: &'a Fleet,
    observed: &'a Observed,
    pool: &'a Pool,
    now: Timestamp,
}

impl<'a> PoolHealth<'a> {
    pub const fn new(
        fleet: &'a Fleet,
        observed: &'a Observed,
        pool: &'a Pool,
        now: Timestamp,
    ) -> Self {
        Self {
            fleet,
            observed,
            pool,
            now,
        }
    }

    /// Returns the faults of the pool, most severe first, and then those of its members. Includes
    /// those that are not [persistent](Fault::is_persistent) yet.
    pub fn faults(&self) -> Vec<Fault> {
        let mut faults = self.pool_faults();
        faults.extend(
            self.pool
                .members
                .keys()
                .filter_map(|name| self.node_fault(name)),
        );
        faults
    }

    /// Returns the value of [`ClusterStatus::onsets`] that includes the current faults.
    pub fn onsets(&self) -> Vec<FaultOnset> {
        let mut onsets: Vec<_> = self
            .faults()
            .into_iter()
            .map(|fault| FaultOnset {
                kind: fault.kind,
                server: fault.server,
                since: fault.since.unwrap_or(self.now),
            })
            .collect();

        // While the API server is unreachable, keep the onsets of the faults that only it can show.
        // Otherwise each reconnection would hide a lasting fault for its grace period.
        if self.cluster().is_none()
            && let Some(status) = self.observed.pools.get(&self.pool.name)
        {
            let hidden: Vec<_> = status
                .onsets
                .iter()
                .filter(|onset| !onsets.contains(onset) && onset.kind.needs_api())
                .cloned()
                .collect();
            onsets.extend(hidden);
        }

        onsets
    }

    /// Returns the latest inspection of the control plane.
    ///
    /// # Errors
    /// Why there is none that is recent and covers the pool's current control planes.
    pub fn control_plane(&self) -> Result<&'a ControlPlaneStatus, &'a str> {
        match self.recent_inspection() {
            Some(Ok(status)) if status.covers(self.pool) => Ok(status),
            Some(Err(error)) => Err(error),
            _ => Err("the control planes have not been inspected recently"),
        }
    }

    /// Returns the result of the latest inspection, which may cover other control planes. Unlike
    /// [`Self::control_plane`], it does not visit every member.
    fn recent_inspection(&self) -> Option<&'a Result<ControlPlaneStatus, String>> {
        let cluster = self.observed.pools.get(&self.pool.name)?;
        let inspection = cluster.inspection.as_deref()?;
        let age = self.now.duration_since(inspection.at).abs();
        (age < MAX_INSPECTION_AGE).then_some(&inspection.result)
    }

    /// Returns the observed state of etcd, or `None` if it is external.
    ///
    /// # Errors
    /// Why it is unknown.
    pub fn etcd(&self) -> Result<Option<&'a EtcdStatus>, &'a str> {
        if self.pool.external_etcd {
            return Ok(None);
        }

        match &self.control_plane()?.etcd {
            Some(Ok(etcd)) => Ok(Some(etcd)),
            Some(Err(error)) => Err(error),
            None => Ok(None),
        }
    }

    /// Counts the voters that remain if the control plane `server` loses power, while those in
    /// `also_down` and those that a BMC reports off are down too. `None` if
    /// that does not affect quorum: it is a worker, etcd is external, or quorum is already lost.
    ///
    /// # Errors
    /// Why etcd's state is unknown.
    pub fn voters_after_power_loss(
        &self,
        server: &ServerName,
        also_down: &[&ServerName],
    ) -> Result<Option<Voters>, &'a str> {
        if !self.pool.is_control_plane(server) {
            return Ok(None);
        }
        let Some(etcd) = self.etcd()? else {
            return Ok(None);
        };
        if !etcd.voters().has_quorum() {
            return Ok(None);
        }

        // The last inspection may still show a member as healthy that has since lost power.
        let mut down: Vec<_> = self
            .pool
            .with_role(Role::ControlPlane)
            .map(|(name, _)| name)
            .filter(|name| self.is_reported_off(name))
            .collect();
        down.extend(also_down);
        down.push(server);

        Ok(Some(etcd.voters_without(self.pool, &down)))
    }

    /// Returns whether the server's BMC reported it off, and it has not answered over SSH since.
    fn is_reported_off(&self, server: &ServerName) -> bool {
        let Some(bmc) = BmcStatus::of(self.fleet, self.observed, server) else {
            return false;
        };
        let Ok(reading) = &bmc.reading else {
            return false;
        };

        let status = self.observed.servers.get(server);
        let last_seen = status.and_then(|status| status.last_seen);
        reading.power == PowerState::Off && last_seen <= Some(bmc.at)
    }

    /// Returns the server that left the pool without cleanup and has this member's address. Its
    /// cleanup removes the member.
    pub fn former_control_plane(&self, member: &EtcdMember) -> Option<&'a ServerName> {
        let host: std::net::IpAddr = member.host.parse().ok()?;

        for (name, cleanup) in &self.fleet.pending_cleanups {
            if cleanup.pool == self.pool.name
                && let Some(facts) = self.observed.facts(name)
                && facts.interface_addresses().any(|address| address == host)
            {
                return Some(name);
            }
        }
        None
    }

    /// Returns the recent evidence from a reachable server.
    pub fn evidence(&self, server: &ServerName) -> Option<&'a Evidence> {
        let status = self.observed.servers.get(server)?;
        if status.error.is_some() {
            return None;
        }

        let evidence = status.evidence.as_deref()?;
        let age = self.now.duration_since(evidence.at).abs();
        (age < MAX_EVIDENCE_AGE).then_some(evidence)
    }

    /// Returns the other members to which `server` must have Flannel routes, with their pod CIDRs.
    /// It omits those that have a problem of their own.
    pub fn overlay_peers(&self, server: &ServerName) -> Vec<(&'a ServerName, ipnet::Ipv4Net)> {
        if self.pool.cni != crate::Cni::Flannel {
            return Vec::new();
        }
        let Some(cluster) = self.cluster() else {
            return Vec::new();
        };

        let mut peers = Vec::new();
        for name in self.pool.members.keys() {
            if name == server || self.observed.current_facts(name).is_none() {
                continue;
            }
            let Some(node) = cluster.nodes.get(name.as_str()) else {
                continue;
            };

            let works = node.ready && !node.startup_taint && node.network_problem.is_none();
            if works && let Some(pod_cidr) = node.pod_cidr {
                peers.push((name, pod_cidr));
            }
        }
        peers
    }

    /// Returns the addresses of the other control planes if their etcd members are all healthy and
    /// a majority. Only then do they have every committed write, and does etcd accept a new member.
    pub fn etcd_majority_without(&self, server: &ServerName) -> Option<Vec<std::net::IpAddr>> {
        let etcd = self.etcd().ok()??;

        let mut addresses = Vec::new();
        for (name, control_plane) in self.pool.with_role(Role::ControlPlane) {
            let member = etcd.member_on(self.pool, name);
            let is_voting = member.is_some_and(|member| member.is_healthy() && !member.is_learner);
            if name != server && is_voting {
                addresses.push(control_plane.address);
            }
        }

        let total = self.pool.with_role(Role::ControlPlane).count();
        let is_majority = addresses.len() > total / 2;
        let has_all_others = addresses.len() + 1 == total;
        (is_majority && has_all_others).then_some(addresses)
    }

    /// Returns the cluster's status, unless its API server is unreachable.
    fn cluster(&self) -> Option<&'a ClusterStatus> {
        self.observed.reachable_cluster(&self.pool.name)
    }

    /// Turns a diagnosis into a fault of `server`, or of the pool, with its recorded onset.
    fn fault(&self, server: Option<&ServerName>, diagnosis: Diagnosis) -> Fault {
        let Diagnosis {
            kind,
            cause,
            remedy,
        } = diagnosis;

        let cluster = self.observed.pools.get(&self.pool.name);
        let mut onsets = cluster.into_iter().flat_map(|cluster| &cluster.onsets);
        let onset = onsets.find(|onset| onset.kind == kind && onset.server.as_ref() == server);

        Fault {
            kind,
            pool: self.pool.name.clone(),
            server: server.cloned(),
            cause,
            remedy,
            explanation: Explanation::None,
            evidence: Vec::new(),
            changed_files: Vec::new(),
            since: onset.map(|onset| onset.since),
        }
    }
}

/// What a single check has found.
struct Diagnosis {
    kind: FaultKind,
    cause: String,
    remedy: Remedy,
}

impl Diagnosis {
    fn new(kind: FaultKind, cause: impl Into<String>, remedy: Remedy) -> Self {
        Self {
            kind,
            cause: cause.into(),
            remedy,
        }
    }

    /// Creates a diagnosis that the operator must fix by following `hint`.
    fn manual(kind: FaultKind, cause: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::new(kind, cause, Remedy::Manual(hint.into()))
    }
}
