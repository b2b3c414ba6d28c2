//! The health model: derives the faults of a pool and its nodes from observations.
//!
//! Status, alerts, previews, repairs and auto-heal all read these faults, so they agree on what is
//! wrong and on its remedy.

mod cause;
mod cluster;
mod node;

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Hint;
use crate::{
    ClusterStatus, Fleet, Observed, Pool, PoolName, Role, ServerName,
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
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
    CniMissing,
    KubeProxyMissing,
    #[serde(rename = "coredns")]
    #[strum(to_string = "coredns")]
    CoreDns,
    /// An admission webhook fails closed and does not answer.
    Webhook,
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
    /// The node still has the startup taint, as after its Node was deleted and registered again.
    Untested,
    /// A disk, memory module, CPU or GPU has failed or is about to.
    Hardware,
    /// The node has GPUs, but its device plugin advertises none.
    Gpu,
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
            Self::CniMissing => "no CNI",
            Self::KubeProxyMissing => "no kube-proxy",
            Self::CoreDns => "no DNS",
            Self::Webhook => "webhook down",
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
            Self::Untested => "untested",
            Self::Hardware => "hardware",
            Self::Gpu => "no GPUs",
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
                | Self::Workload
                | Self::ControlPlanePod
                | Self::PodNetwork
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
            Self::CniMissing | Self::CoreDns | Self::ControlPlanePod | Self::KubeProxyMissing => 30,
            Self::HealthUnknown => 45,
            Self::Gpu => 120,
            Self::EtcdAlarm
            | Self::EtcdExtraMember
            | Self::EtcdSize
            | Self::NotJoined
            | Self::KubeletCertificate
            | Self::NodeAddress
            | Self::NodeMissing
            | Self::NotReady
            | Self::Hardware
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
        }
    }

    /// Returns why auto-heal only proposes the remedy, if it does.
    pub const fn needs_operator(self) -> Option<&'static str> {
        match self {
            Self::Rejoin => Some("it resets the node"),
            Self::RestoreConfiguration => Some("it reverts manual changes"),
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
    /// The files that [`NodeRemedy::RestoreConfiguration`] puts back.
    pub changed_files: Vec<String>,
    /// When the captain first observed it. `None` until its next update.
    pub since: Option<Timestamp>,
}

impl Fault {
    /// Returns the operator's next action.
    pub fn hint(&self) -> Hint {
        match (&self.remedy, &self.server) {
            (Remedy::Node(_), Some(server)) if self.explanation == Explanation::Unknown => {
                hint!(
                    "see the evidence in `pooldeck server show {server}` and `pooldeck server logs {server}`, or try {}",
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
        let onset = |fault: Fault| FaultOnset {
            kind: fault.kind,
            server: fault.server,
            since: fault.since.unwrap_or(self.now),
        };
        let mut onsets: Vec<_> = self.faults().into_iter().map(onset).collect();
        // Otherwise each reconnection would hide a lasting fault for its grace period.
        if let (None, Some(status)) = (self.cluster(), self.observed.pools.get(&self.pool.name)) {
            let hidden: Vec<_> = status
                .onsets
                .iter()
                .filter(|it| !onsets.contains(it) && it.kind.needs_api())
                .collect();
            onsets.extend(hidden.into_iter().cloned());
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
        (self.now.duration_since(inspection.at).abs() < MAX_INSPECTION_AGE)
            .then_some(&inspection.result)
    }

    /// Returns the observed state of etcd, or `None` if it is external.
    ///
    /// # Errors
    /// Why it is unknown.
    pub fn etcd(&self) -> Result<Option<&'a EtcdStatus>, &'a str> {
        if self.pool.external_etcd {
            return Ok(None);
        }
        let etcd = self.control_plane()?.etcd.as_ref();
        etcd.map(|it| it.as_ref().map_err(String::as_str))
            .transpose()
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
        let is_off = |name: &&ServerName| {
            let seen = self.observed.servers.get(*name).and_then(|it| it.last_seen);
            let bmc =
                BmcStatus::of(self.fleet, self.observed, name).filter(|it| seen <= Some(it.at));
            bmc.is_some_and(|it| {
                it.reading
                    .as_ref()
                    .is_ok_and(|it| it.power == PowerState::Off)
            })
        };
        let control_planes = self
            .pool
            .with_role(Role::ControlPlane)
            .map(|(name, _)| name);
        let down: Vec<_> = control_planes
            .filter(is_off)
            .chain(also_down.iter().copied())
            .chain([server])
            .collect();
        let etcd = self.etcd()?.filter(|it| it.voters().has_quorum());
        Ok(etcd.map(|it| it.voters_without(self.pool, &down)))
    }

    /// Returns the server that left the pool without cleanup and has this member's address. Its
    /// cleanup removes the member.
    pub fn former_control_plane(&self, member: &EtcdMember) -> Option<&'a ServerName> {
        let host: std::net::IpAddr = member.host.parse().ok()?;
        let cleanups = self.fleet.pending_cleanups.iter();
        let mut former = cleanups
            .filter(|(_, it)| it.pool == self.pool.name)
            .map(|(name, _)| name);
        former.find(|name| {
            let facts = self
                .observed
                .servers
                .get(*name)
                .and_then(|it| it.facts.as_ref());
            facts.is_some_and(|it| it.interface_addresses().any(|address| address == host))
        })
    }

    /// Returns the recent evidence from a reachable server.
    pub fn evidence(&self, server: &ServerName) -> Option<&'a Evidence> {
        let status = self.observed.servers.get(server)?;
        let evidence = status
            .evidence
            .as_deref()
            .filter(|_| status.error.is_none())?;
        (self.now.duration_since(evidence.at).abs() < MAX_EVIDENCE_AGE).then_some(evidence)
    }

    /// Returns the other members to which `server` must have Flannel routes, with their pod CIDRs.
    /// It omits those that have a problem of their own.
    pub fn overlay_peers(&self, server: &ServerName) -> Vec<(&'a ServerName, ipnet::Ipv4Net)> {
        let cluster = self
            .cluster()
            .filter(|_| self.pool.cni == crate::Cni::Flannel);
        let peer = |name: &'a ServerName| {
            self.observed.current_facts(name)?;
            let node = cluster?.nodes.get(name.as_str())?;
            let works = node.ready && !node.startup_taint && node.network_problem.is_none();
            Some((name, node.pod_cidr.filter(|_| works && name != server)?))
        };
        self.pool.members.keys().filter_map(peer).collect()
    }

    /// Returns the addresses of the other control planes if their etcd members are all healthy and
    /// a majority. Only then do they have every committed write, and does etcd accept a new member.
    pub fn etcd_majority_without(&self, server: &ServerName) -> Option<Vec<std::net::IpAddr>> {
        let etcd = self.etcd().ok()??;
        let control_planes = || self.pool.with_role(Role::ControlPlane);
        let healthy = control_planes().filter(|(name, _)| {
            let member = etcd.member_on(self.pool, name);
            *name != server && member.is_some_and(|it| it.is_healthy() && !it.is_learner)
        });
        let addresses: Vec<_> = healthy.map(|(_, member)| member.address).collect();
        let count = control_planes().count();
        (addresses.len() > count / 2 && addresses.len() + 1 == count).then_some(addresses)
    }

    fn cluster(&self) -> Option<&'a ClusterStatus> {
        self.observed.reachable_cluster(&self.pool.name)
    }

    fn fault(
        &self,
        kind: FaultKind,
        server: Option<&ServerName>,
        cause: String,
        remedy: Remedy,
    ) -> Fault {
        let cluster = self.observed.pools.get(&self.pool.name);
        let mut onsets = cluster.into_iter().flat_map(|it| &it.onsets);
        let onset = onsets.find(|it| it.kind == kind && it.server.as_ref() == server);
        Fault {
            kind,
            pool: self.pool.name.clone(),
            server: server.cloned(),
            cause,
            remedy,
            explanation: Explanation::None,
            evidence: Vec::new(),
            changed_files: Vec::new(),
            since: onset.map(|it| it.since),
        }
    }
}

/// A fault's kind, cause and remedy.
type Diagnosis = (FaultKind, String, Remedy);
