//! Faults of one node: its kubelet, address, control-plane components and pod network.

use std::net::{IpAddr, Ipv4Addr};

use super::{Diagnosis, EtcdStatus, Fault, FaultKind, NodeRemedy, PoolHealth, Remedy};
use crate::{
    Bytes, Cni, Facts, NodeStatus, Role, ServerName,
    cluster::cluster_health::KubeletCertificate,
    host::{boot_problem::BootProblemKind, cni_configuration::CniConfiguration, evidence::Failure},
};

/// Free disk space that the kubelet and containerd need to write their state.
const FULL_DISK: Bytes = Bytes(100 << 20);

/// How long a restart that did not help a static pod is not proposed again.
const RESTART_RETRY_HOURS: i64 = 1;

impl PoolHealth<'_> {
    /// Returns the fault of a member that explains its others, if it has any.
    pub fn node_fault(&self, name: &ServerName) -> Option<Fault> {
        let check = NodeCheck {
            health: self,
            name,
            address: self.pool.members.get(name)?.address,
            facts: self.observed.current_facts(name),
            node: self
                .cluster()
                .and_then(|cluster| cluster.nodes.get(name.as_str())),
        };

        let mut fault = self.fault(Some(name), check.first_diagnosis()?);
        if fault.remedy == Remedy::Node(NodeRemedy::RemoveCniConfiguration) {
            fault.changed_files = check.foreign_cni_files();
        }
        check.explain(&mut fault);
        Some(fault)
    }
}

/// The observations of one member, with a method for each fault that it can have.
pub(super) struct NodeCheck<'a> {
    pub health: &'a PoolHealth<'a>,
    pub name: &'a ServerName,
    /// The address with which the server joined.
    pub address: IpAddr,
    /// `None` while SSH fails.
    pub facts: Option<&'a Facts>,
    /// `None` if the Node is missing or the API server is unreachable.
    pub node: Option<&'a NodeStatus>,
}

impl NodeCheck<'_> {
    /// Runs the checks until one finds a fault. Causes come before their symptoms.
    fn first_diagnosis(&self) -> Option<Diagnosis> {
        let checks: &[fn(&Self) -> Option<Diagnosis>] = &[
            // These can make the node NotReady, and have more specific remedies.
            Self::not_joined,
            Self::certificate,
            Self::address,
            Self::etcd_partition,
            // The kubelet, which runs all the pods below.
            Self::readiness,
            Self::kubelet,
            // The API server depends on etcd.
            Self::etcd_member,
            Self::control_plane,
            // A Ready node whose pods cannot start or communicate.
            Self::startup_taint,
            Self::foreign_cni,
            Self::pod_network,
            Self::routes,
            Self::overlay,
            Self::silent_peer,
            // A node that works otherwise.
            Self::hardware,
            Self::gpus,
            Self::kubelet_port,
        ];
        checks.iter().find_map(|check| check(self))
    }

    pub(super) fn is_control_plane(&self) -> bool {
        self.health.pool.is_control_plane(self.name)
    }

    /// Returns the state of etcd if this node should be a member.
    pub(super) fn etcd(&self) -> Option<&EtcdStatus> {
        if !self.is_control_plane() {
            return None;
        }
        self.health.etcd().ok().flatten()
    }

    fn hardware(&self) -> Option<Diagnosis> {
        let fault = self.facts?.devices.serious_fault()?;
        let hint = hint!(
            "{}, or run {}",
            fault.remedy.clone(),
            suggest!("server replace", "{}", self.name)
        );
        Some(Diagnosis::manual(FaultKind::Hardware, &fault.message, hint))
    }

    /// Reports GPUs that pods cannot use although the pool has a device plugin.
    fn gpus(&self) -> Option<Diagnosis> {
        let PoolHealth { pool, observed, .. } = *self.health;
        let member = pool.members.get(self.name)?;
        if !pool.runs_workloads(member.role) {
            return None;
        }

        let gpus = member.capacity.format_gpus()?;
        if self.node?.allocatable_gpus() > 0 || !observed.has_device_plugin(pool) {
            return None;
        }

        let cause = format!("has {gpus}, but its Node advertises none");
        let hint = "check the GPU driver, and the log of the device plugin's pod on the node";
        Some(Diagnosis::manual(FaultKind::Gpu, cause, hint))
    }

    fn not_joined(&self) -> Option<Diagnosis> {
        if self.facts?.kubelet_certificate != Some(KubeletCertificate::NoKubeconfig) {
            return None;
        }

        // A server is probed rarely while it joins, so its facts can be older than its Node.
        let mut open_runs = self.health.fleet.open_runs.values();
        let is_joining = open_runs.any(|run| run.moving.contains(self.name));
        if is_joining && self.node.is_some_and(|node| node.ready) {
            return None;
        }

        let cause = "/etc/kubernetes/kubelet.conf is missing, as after `kubeadm reset`";
        // A reinstalled server has no claim, and nothing is left of what others had installed.
        let is_reinstalled = self.facts?.claim.is_none() && !self.is_only_control_plane();
        let remedy = if self.can_rejoin() || is_reinstalled {
            Remedy::Node(NodeRemedy::Rejoin)
        } else if self.is_only_control_plane() {
            let restore = suggest!("pool restore", "{} --from BACKUP", self.health.pool.name);
            Remedy::Manual(hint!("run {}", restore))
        } else {
            Remedy::Manual(hint!("run {}", suggest!("server replace", "{}", self.name)))
        };
        Some(Diagnosis::new(FaultKind::NotJoined, cause, remedy))
    }

    /// Returns whether the node may be reset and joined again. It may not if pooldeck did not install
    /// it, or if it has the only copy of etcd's data.
    fn can_rejoin(&self) -> bool {
        !self.health.pool.adopted && !self.is_only_control_plane()
    }

    fn is_only_control_plane(&self) -> bool {
        self.is_control_plane() && self.health.pool.with_role(Role::ControlPlane).count() == 1
    }

    /// Reports a kubelet whose client certificate is missing or has expired.
    fn certificate(&self) -> Option<Diagnosis> {
        let cause = match self.facts?.kubelet_certificate? {
            KubeletCertificate::Missing => {
                "the kubelet's client certificate is missing or unreadable".to_owned()
            }
            KubeletCertificate::Expires(at) if at <= self.health.now => format!(
                "the kubelet's client certificate expired on {}",
                at.strftime("%Y-%m-%d %H:%M UTC")
            ),
            _ => return None,
        };

        // A kubelet gets its certificate from the API server, so that must be renewed first.
        let remedy = self
            .expired_control_plane()
            .unwrap_or(Remedy::Node(NodeRemedy::RenewCertificate));
        Some(Diagnosis::new(FaultKind::KubeletCertificate, cause, remedy))
    }

    /// Returns the remedy if the certificates of a control plane have expired.
    pub(super) fn expired_control_plane(&self) -> Option<Remedy> {
        let PoolHealth { observed, pool, .. } = *self.health;
        let has_expired = pool
            .members
            .keys()
            .filter_map(|name| observed.renewal_deadline(pool, name))
            .any(|deadline| deadline <= self.health.now);
        if !has_expired {
            return None;
        }

        Some(Remedy::Manual(hint!(
            "the control plane's certificates have expired; run {}",
            suggest!("pool renew-certs", "{}", pool.name)
        )))
    }

    /// Reports a server or Node that no longer has the address with which it joined.
    ///
    /// A node with another address looks healthy, but pods on other nodes cannot reach it.
    fn address(&self) -> Option<Diagnosis> {
        let Self { name, address, .. } = *self;
        let is_lost = self.facts.is_some_and(|facts| {
            !facts.addresses.is_empty() && facts.interface_addresses().all(|own| own != address)
        });

        let (cause, fix) = if is_lost {
            (
                format!("no longer has its node address {address}"),
                "assign that address statically".to_owned(),
            )
        } else {
            // A dual-stack Node may list an address of the other family first.
            let reported = self.node?.internal_ip?;
            if reported == address || reported.is_ipv4() != address.is_ipv4() {
                return None;
            }
            (
                format!("its Node has the address {reported} instead of {address}"),
                format!("start the kubelet with `--node-ip={address}`"),
            )
        };

        let hint = hint!("{fix}, or run {}", suggest!("server replace", "{name}"));
        let remedy = if is_lost && self.can_rejoin() {
            Remedy::Node(NodeRemedy::Rejoin)
        } else {
            Remedy::Manual(hint)
        };
        Some(Diagnosis::new(FaultKind::NodeAddress, cause, remedy))
    }

    /// Reports a Node that is missing or NotReady.
    fn readiness(&self) -> Option<Diagnosis> {
        // Without the API server, every Node would look missing.
        self.health.cluster()?;
        let Some(node) = self.node else {
            let cause = "Node object is missing";
            let remedy = Remedy::Node(NodeRemedy::Register);
            return Some(Diagnosis::new(FaultKind::NodeMissing, cause, remedy));
        };

        // NotReady is expected until the operator has installed the pool's CNI.
        if node.ready || (node.lacks_cni && self.health.observed.awaits_cni(self.health.pool)) {
            return None;
        }

        // containerd has no network at all if its first configuration is invalid.
        if node.lacks_cni
            && let Some(foreign) = self.foreign_cni()
        {
            let cause = format!("NotReady because {}", foreign.cause);
            return Some(Diagnosis::new(FaultKind::NotReady, cause, foreign.remedy));
        }

        let (symptom, own_remedy) = self.not_ready_symptom(node);
        let cause = format!("NotReady {symptom}");
        let remedy = self.pool_remedy().unwrap_or(own_remedy);
        Some(Diagnosis::new(FaultKind::NotReady, cause, remedy))
    }

    /// Returns what the probe shows about a NotReady node, as the end of a sentence, and the remedy.
    fn not_ready_symptom(&self, node: &NodeStatus) -> (&'static str, Remedy) {
        let name = self.name;
        let Some(facts) = self.facts else {
            return ("and SSH fails", Remedy::Manual("restore SSH access".into()));
        };

        // No restart helps while the disk is full. A total of zero means that its size is unknown.
        if facts.disk_total.0 > 0 && facts.disk_free < FULL_DISK {
            let hint = hint!(
                "free space in /var/lib, then run {}",
                suggest!("server repair", "{name}")
            );
            return ("and its disk is full", Remedy::Manual(hint));
        }

        // All remaining remedies are restarts, so escalate if one has failed during this outage.
        if facts.restart_failed.is_some() && facts.restart_failed >= node.not_ready_since {
            let reboot = Remedy::Node(NodeRemedy::Reboot);
            return ("even after a restart of its kubelet", reboot);
        }

        let restart = Remedy::Node(NodeRemedy::Restart);
        if facts
            .stopped_services
            .iter()
            .any(|unit| unit == "containerd")
        {
            ("because containerd is not running", restart)
        } else if !facts.runs_kubelet() {
            ("and its kubelet is not running", restart)
        } else if node.lacks_cni {
            let restart_network = Remedy::Node(NodeRemedy::RestartNetwork);
            ("because it has no CNI configuration", restart_network)
        } else {
            ("although its kubelet is running", restart)
        }
    }

    /// Reports a kubelet that keeps exiting while its Node stays Ready.
    fn kubelet(&self) -> Option<Diagnosis> {
        if !self.node?.ready {
            return None;
        }

        // A probe can find the kubelet running between two exits, so the evidence counts too.
        let evidence = self.health.evidence(self.name);
        let failure = evidence.and_then(|evidence| evidence.failure("kubelet"));
        let has_crashed = failure.is_some_and(Failure::has_crashed);
        if !has_crashed && !self.facts?.restarts_kubelet() {
            return None;
        }

        let cause = "its kubelet keeps exiting";
        let remedy = Remedy::Node(NodeRemedy::Restart);
        Some(Diagnosis::new(FaultKind::Kubelet, cause, remedy))
    }

    /// Returns the remedy of a pool fault that makes nodes fail. Repairing a node cannot help then.
    pub(super) fn pool_remedy(&self) -> Option<Remedy> {
        // A failed control plane can be the reason why the endpoint does not work.
        let may_break_endpoint =
            self.is_control_plane() && self.health.pool.endpoint.vip().is_none();

        let faults = self.health.pool_faults();
        let fault = faults.iter().find(|fault| match fault.kind {
            FaultKind::ApiEndpoint if may_break_endpoint => false,
            kind => kind.affects_nodes(),
        })?;
        Some(Remedy::Manual(hint!("{}; {}", &fault.cause, fault.hint())))
    }

    /// Reports a running member without a leader. Its node then becomes NotReady too, because its
    /// kubelet uses the local API server.
    fn etcd_partition(&self) -> Option<Diagnosis> {
        let etcd = self.etcd()?;
        let member = etcd.member_on(self.health.pool, self.name)?;

        // Without quorum no member has a leader, which is a fault of the pool.
        let is_cut_off = member.status.is_ok() && !member.is_learner && !member.is_healthy();
        if !is_cut_off || !etcd.voters().has_quorum() {
            return None;
        }

        let hint = "check that TCP port 2380 passes between the control planes, and see etcd's log";
        let cause = "its etcd member cannot reach the leader";
        Some(Diagnosis::manual(FaultKind::EtcdMember, cause, hint))
    }

    /// Reports a control plane whose etcd member is missing, down or a learner.
    fn etcd_member(&self) -> Option<Diagnosis> {
        let name = self.name;
        let kind = FaultKind::EtcdMember;

        let Some(member) = self.etcd()?.member_on(self.health.pool, name) else {
            let cause = "it is not a member of etcd";
            return Some(Diagnosis::new(kind, cause, self.etcd_remedy()));
        };

        if let Err(error) = &member.status {
            let cause = format!("etcd is down: {error}");
            return Some(Diagnosis::new(kind, cause, self.component_remedy()));
        }

        if member.is_learner {
            let cause = "its etcd member is a learner, which does not vote";
            let replace = hint!(
                "stop its kubelet, then run {}",
                suggest!("server replace", "{name}")
            );
            let hint = hint!(
                "run {}, or {}",
                shell!("etcdctl member promote {}", format!("{:x}", member.id)),
                replace
            );
            return Some(Diagnosis::manual(kind, cause, hint));
        }

        None
    }

    /// Reports a failed API server, or else a failed scheduler or controller manager, unless a
    /// fault of the pool explains it.
    fn control_plane(&self) -> Option<Diagnosis> {
        if !self.is_control_plane() || self.pool_remedy().is_some() {
            return None;
        }

        let status = self.health.control_plane().ok();
        let (kind, cause) = match status.and_then(|status| status.api_servers.get(self.name)) {
            Some(Err(error)) => (
                FaultKind::ApiServer,
                format!("its API server is not ready: {error}"),
            ),
            _ => (
                FaultKind::ControlPlanePod,
                self.node?.control_plane_problem.clone()?,
            ),
        };
        Some(Diagnosis::new(kind, cause, self.component_remedy()))
    }

    /// Returns the remedy for a static pod that does not work. A restart of the kubelet ends the
    /// pod's restart backoff, and reads its manifest again.
    fn component_remedy(&self) -> Remedy {
        if let Some(remedy) = self.expired_control_plane() {
            return remedy;
        }

        if let Some(facts) = self.facts {
            let failed_recently = facts.restart_failed.is_some_and(|at| {
                self.health.now.duration_since(at).as_hours() < RESTART_RETRY_HOURS
            });
            if !failed_recently {
                return Remedy::Node(NodeRemedy::Restart);
            }
        }

        let name = self.name;
        Remedy::Manual(hint!(
            "check /etc/kubernetes/manifests and /var/log/pods on {name}, or stop its kubelet and run {}",
            suggest!("server replace", "{name}")
        ))
    }

    fn startup_taint(&self) -> Option<Diagnosis> {
        let node = self.node?;
        if !node.startup_taint || !node.ready {
            return None;
        }

        let cause = "takes no pods because it has the startup taint";
        let remedy = Remedy::Node(NodeRemedy::Register);
        Some(Diagnosis::new(FaultKind::Untested, cause, remedy))
    }

    /// Returns the paths of the network configurations that containerd prefers to the pool's, up to
    /// the first that leads to the pool's network.
    pub(super) fn foreign_cni_files(&self) -> Vec<String> {
        let cni = self.health.pool.cni;
        let Some(facts) = self.facts else {
            return Vec::new();
        };

        CniConfiguration::preceding(&facts.cni_configurations, cni)
            .iter()
            .take_while(|file| !file.leads_to(cni))
            .map(CniConfiguration::path)
            .collect()
    }

    /// Reports another CNI's configuration. It needs no symptom: if its plugin still works, new pods
    /// start, but on a network that no other node reaches.
    fn foreign_cni(&self) -> Option<Diagnosis> {
        let files = self.foreign_cni_files();
        let cause = format!(
            "containerd attaches new pods with {}, which sorts before the configuration of {}",
            files.first()?,
            self.health.pool.cni
        );
        let remedy = Remedy::Node(NodeRemedy::RemoveCniConfiguration);
        Some(Diagnosis::new(FaultKind::PodNetwork, cause, remedy))
    }

    /// Returns the configuration that containerd uses, if it may be a leftover: it precedes the
    /// pool's, or pooldeck does not know which of several is the pool's.
    fn doubtful_cni_file(&self) -> Option<String> {
        let all = &self.facts?.cni_configurations;
        let first = match self.health.pool.cni {
            Cni::None => all.first(),
            cni => CniConfiguration::preceding(all, cni).first(),
        };
        first.map(CniConfiguration::path)
    }

    /// Reports a Ready node whose own configuration or network pods leave its pods without a network.
    fn pod_network(&self) -> Option<Diagnosis> {
        let node = self.node.filter(|node| node.ready)?;
        let restart = Remedy::Node(NodeRemedy::RestartNetwork);

        let (cause, remedy) = if let Some(cause) = self.wrong_network_setting() {
            (cause, restart)
        } else {
            let symptom = node.network_problem.clone()?;
            match self.doubtful_cni_file() {
                Some(file) => {
                    let action = format!("if {file} is a leftover, remove it on {}", self.name);
                    (
                        format!("{symptom}; of several CNI configurations, containerd uses {file}"),
                        Remedy::After(action.into(), NodeRemedy::RestartNetwork),
                    )
                }
                None => (symptom, restart),
            }
        };

        let remedy = self.pool_remedy().unwrap_or(remedy);
        Some(Diagnosis::new(FaultKind::PodNetwork, cause, remedy))
    }

    /// Describes a setting of the host's network that a restart of the pod network corrects, and
    /// the site's file that has the same effect.
    pub(super) fn wrong_network_setting(&self) -> Option<String> {
        if let Some(cause) = self.stale_pod_cidr(self.node?) {
            return Some(cause);
        }

        let facts = self.facts?;
        let symptom = if facts.forwarding_disabled {
            "IP forwarding is disabled (net.ipv4.ip_forward)"
        } else if facts.bridge_filter_disabled && self.health.pool.cni == Cni::Flannel {
            "bridged traffic bypasses the rules of Services (net.bridge.bridge-nf-call-iptables)"
        } else {
            return None;
        };

        let problems = self.health.boot_problems(self.name);
        let setting = problems.iter().find(|problem| {
            matches!(
                problem.kind,
                BootProblemKind::Sysctl | BootProblemKind::SysctlReload
            )
        });
        Some(match setting {
            Some(setting) => format!("{symptom}; {setting}"),
            None => symptom.to_owned(),
        })
    }

    /// Reports routes that Flannel has lost, as after a restart of the host's network. If other nodes
    /// lack the same route, the cause is on the node that it leads to.
    fn routes(&self) -> Option<Diagnosis> {
        let unrouted = &self.health.evidence(self.name)?.unrouted;
        if !self.node?.ready || unrouted.is_empty() {
            return None;
        }

        let peers = self.health.overlay_peers(self.name);
        let missing: Vec<_> = peers
            .iter()
            .filter(|(_, cidr)| unrouted.contains(cidr))
            .collect();
        let (first, first_cidr) = missing.first()?;

        // Several missing routes always count as this node's fault.
        if missing.len() == 1 {
            let is_missing_elsewhere = peers
                .iter()
                .filter_map(|(name, _)| self.health.evidence(name))
                .any(|other| other.unrouted.contains(first_cidr));
            if is_missing_elsewhere {
                return None;
            }
        }

        let cause = match missing.len() {
            1 => format!("its route to the pods of {first} is missing"),
            count if count == peers.len() => {
                "its routes to the pods of the other nodes are missing".to_owned()
            }
            count => format!(
                "its routes to the pods of {first} and {} more are missing",
                count - 1
            ),
        };
        let remedy = Remedy::Node(NodeRemedy::RestartNetwork);
        Some(Diagnosis::new(FaultKind::PodNetwork, cause, remedy))
    }

    /// Reports a peer that does not answer this node, although the inspecting control plane reaches both.
    fn silent_peer(&self) -> Option<Diagnosis> {
        let silent = &self.health.evidence(self.name)?.silent;
        if !self.node?.ready || silent.is_empty() {
            return None;
        }

        let overlay = self.health.control_plane().ok()?.overlay.as_ref()?;
        let own_cidr = self.node?.pod_cidr?;

        for (peer, cidr) in self.health.overlay_peers(self.name) {
            let address = cidr.network();
            if !silent.contains(&address) {
                continue;
            }

            // `overlay` covers the inspecting control plane and the nodes that it cannot reach.
            if address == overlay.observer || overlay.unreachable.contains(&address) {
                continue;
            }

            // A peer without a route back cannot answer, which `routes` covers.
            if let Some(evidence) = self.health.evidence(peer)
                && evidence.unrouted.contains(&own_cidr)
            {
                continue;
            }

            let symptom = format!("pod traffic between it and {peer} is lost");
            return Some(self.lost_traffic(symptom, Some(peer)));
        }

        None
    }

    /// Reports a running node that the inspecting control plane cannot reach through Flannel. If
    /// that control plane reaches none of several nodes, the fault is its own.
    pub(super) fn overlay(&self) -> Option<Diagnosis> {
        // This runs for every node and `covers` visits every member, so it is checked last.
        let status = self.health.recent_inspection()?.as_ref().ok()?;
        let overlay = status.overlay.as_ref()?;
        if overlay.unreachable.is_empty() || !status.covers(self.health.pool) {
            return None;
        }

        // A node stays Ready for most of a minute after it goes down, but SSH fails at once.
        self.facts?;
        let own_address = overlay_address(self.node?)?;
        let is_observer = own_address == overlay.observer;
        if !is_observer && !overlay.unreachable.contains(&own_address) {
            return None;
        }

        // Only running nodes can show whether the observer itself is cut off.
        let nodes = &self.health.cluster()?.nodes;
        let (observers, peers): (Vec<_>, Vec<_>) = self
            .health
            .pool
            .members
            .keys()
            .filter(|name| self.health.observed.current_facts(name).is_some())
            .filter_map(|name| Some((name, overlay_address(nodes.get(name.as_str())?)?)))
            .partition(|(_, address)| *address == overlay.observer);
        let (observer, _) = *observers.first()?;
        let is_observer_isolated = peers.len() > 1
            && peers
                .iter()
                .all(|(_, address)| overlay.unreachable.contains(address));

        if is_observer && is_observer_isolated {
            Some(self.lost_traffic("its pod traffic reaches no other node".to_owned(), None))
        } else if !is_observer && !is_observer_isolated {
            let symptom = format!("pod traffic between it and {observer} is lost");
            Some(self.lost_traffic(symptom, Some(observer)))
        } else {
            // The fault is reported for the other end.
            None
        }
    }

    /// Describes an interface address that is in the pool's pod CIDR, but not in the node's.
    ///
    /// A Node that registers again may get another pod CIDR, which Flannel's bridge plugin rejects.
    fn stale_pod_cidr(&self, node: &NodeStatus) -> Option<String> {
        let pool = self.health.pool;
        if pool.cni != Cni::Flannel {
            return None;
        }

        let assigned = node.pod_cidr?;
        let mut addresses = self.facts?.interface_addresses();
        let stale = addresses.find(|address| match address {
            IpAddr::V4(address) => pool.pod_cidr.contains(address) && !assigned.contains(address),
            IpAddr::V6(_) => false,
        })?;

        Some(format!(
            "its pod network still uses {stale}, but its pod CIDR is {assigned}"
        ))
    }
}

/// Returns a Ready node's address in Flannel's overlay, which is the first of its pod CIDR.
fn overlay_address(node: &NodeStatus) -> Option<Ipv4Addr> {
    if !node.ready {
        return None;
    }
    Some(node.pod_cidr?.network())
}
