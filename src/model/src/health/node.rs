//! Faults of one node: its kubelet, address, control-plane components and pod network.

use std::net::IpAddr;

use super::{Diagnosis, EtcdStatus, Fault, FaultKind, NodeRemedy, PoolHealth, Remedy};
use crate::{
    Bytes, Cni, Facts, NodeStatus, Role, ServerName, cluster::cluster_health::KubeletCertificate,
};

/// Free disk space that the kubelet and containerd need to write their state.
const FULL_DISK: Bytes = Bytes(100 << 20);

impl PoolHealth<'_> {
    /// Returns the fault of a member that explains its others, if it has any.
    pub fn node_fault(&self, name: &ServerName) -> Option<Fault> {
        let check = NodeCheck {
            health: self,
            name,
            address: self.pool.members.get(name)?.address,
            facts: self.observed.current_facts(name),
            node: self.cluster().and_then(|it| it.nodes.get(name.as_str())),
        };
        let (kind, cause, remedy) = (check.not_joined())
            .or_else(|| check.certificate())
            .or_else(|| check.address())
            .or_else(|| check.etcd_partition())
            .or_else(|| check.readiness())
            .or_else(|| check.kubelet())
            .or_else(|| check.etcd_member())
            .or_else(|| check.control_plane())
            .or_else(|| check.startup_taint())
            .or_else(|| check.pod_network())
            .or_else(|| check.routes())
            .or_else(|| check.overlay())
            .or_else(|| check.silent_peer())
            .or_else(|| check.hardware())
            .or_else(|| check.gpus())?;
        let mut fault = self.fault(kind, Some(name), cause, remedy);
        check.explain(&mut fault);
        Some(fault)
    }
}

pub(super) struct NodeCheck<'a> {
    pub health: &'a PoolHealth<'a>,
    pub name: &'a ServerName,
    /// The address with which the server joined.
    address: IpAddr,
    /// `None` while SSH fails.
    pub facts: Option<&'a Facts>,
    /// `None` if the Node is missing or the API server is unreachable.
    pub node: Option<&'a NodeStatus>,
}

impl NodeCheck<'_> {
    pub(super) fn is_control_plane(&self) -> bool {
        self.health.pool.is_control_plane(self.name)
    }

    /// Returns the state of etcd if this node should be a member.
    pub(super) fn etcd(&self) -> Option<&EtcdStatus> {
        self.is_control_plane()
            .then(|| self.health.etcd().ok().flatten())?
    }

    fn hardware(&self) -> Option<Diagnosis> {
        let fault = self.facts?.devices.serious_fault()?;
        let hint = hint!(
            "{}, or run {}",
            fault.remedy.clone(),
            suggest!("server replace", "{}", self.name)
        );
        Some((
            FaultKind::Hardware,
            fault.message.clone(),
            Remedy::Manual(hint),
        ))
    }

    fn gpus(&self) -> Option<Diagnosis> {
        let PoolHealth { pool, observed, .. } = *self.health;
        let member = pool
            .members
            .get(self.name)
            .filter(|it| pool.runs_workloads(it.role))?;
        let gpus = member.capacity.format_gpus()?;
        (self.node?.allocatable_gpus() == 0 && observed.has_device_plugin(pool)).then(|| {
            let hint = "check the GPU driver, and the log of the device plugin's pod on the node";
            (
                FaultKind::Gpu,
                format!("has {gpus}, but its Node advertises none"),
                Remedy::Manual(hint.into()),
            )
        })
    }

    fn not_joined(&self) -> Option<Diagnosis> {
        (self.facts?.kubelet_certificate == Some(KubeletCertificate::NoKubeconfig)).then(|| {
            let replace =
                || Remedy::Manual(hint!("run {}", suggest!("server replace", "{}", self.name)));
            let remedy = self.rejoin().unwrap_or_else(replace);
            let cause = "/etc/kubernetes/kubelet.conf is missing, as after `kubeadm reset`";
            (FaultKind::NotJoined, cause.to_owned(), remedy)
        })
    }

    /// Returns the remedy that joins the node again, unless pooldeck did not install it or it has the
    /// only copy of etcd's data.
    fn rejoin(&self) -> Option<Remedy> {
        let pool = self.health.pool;
        let is_alone = self.is_control_plane() && pool.with_role(Role::ControlPlane).count() == 1;
        (!pool.adopted && !is_alone).then_some(Remedy::Node(NodeRemedy::Rejoin))
    }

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
        // A kubelet gets its certificate from the API server.
        let remedy = self
            .expired_control_plane()
            .unwrap_or(Remedy::Node(NodeRemedy::RenewCertificate));
        Some((FaultKind::KubeletCertificate, cause, remedy))
    }

    /// Returns the remedy if the certificates of a control plane have expired.
    pub(super) fn expired_control_plane(&self) -> Option<Remedy> {
        let PoolHealth {
            observed,
            pool,
            now,
            ..
        } = *self.health;
        let mut deadlines = pool
            .members
            .keys()
            .filter_map(|it| observed.renewal_deadline(pool, it));
        deadlines.any(|at| at <= now).then(|| {
            Remedy::Manual(hint!(
                "the control plane's certificates have expired; run {}",
                suggest!("pool renew-certs", "{}", pool.name)
            ))
        })
    }

    /// A node with another address looks healthy, but pods on other nodes cannot reach it.
    fn address(&self) -> Option<Diagnosis> {
        let (name, address) = (self.name, self.address);
        let is_lost = self.facts.is_some_and(|facts| {
            !facts.addresses.is_empty() && facts.interface_addresses().all(|it| it != address)
        });
        let (cause, fix) = match self.node.and_then(|it| it.internal_ip) {
            _ if is_lost => (
                format!("no longer has its node address {address}"),
                "assign that address statically".to_owned(),
            ),
            Some(reported) if reported != address && reported.is_ipv4() == address.is_ipv4() => (
                format!("its Node has the address {reported} instead of {address}"),
                format!("start the kubelet with `--node-ip={address}`"),
            ),
            _ => return None,
        };
        let hint = hint!("{fix}, or run {}", suggest!("server replace", "{name}"));
        let remedy = (self.rejoin().filter(|_| is_lost)).unwrap_or(Remedy::Manual(hint));
        Some((FaultKind::NodeAddress, cause, remedy))
    }

    fn readiness(&self) -> Option<Diagnosis> {
        self.health.cluster()?;
        let Some(node) = self.node else {
            let cause = "Node object is missing".to_owned();
            return Some((
                FaultKind::NodeMissing,
                cause,
                Remedy::Node(NodeRemedy::Register),
            ));
        };
        if node.ready || node.lacks_cni && self.health.observed.awaits_cni(self.health.pool) {
            return None;
        }
        let name = self.name;
        let restart = Remedy::Node(NodeRemedy::Restart);
        let (symptom, remedy) = match self.facts {
            None => ("and SSH fails", Remedy::Manual("restore SSH access".into())),
            Some(facts) if facts.disk_total.0 > 0 && facts.disk_free < FULL_DISK => (
                "and its disk is full",
                Remedy::Manual(hint!(
                    "free space in /var/lib, then run {}",
                    suggest!("server repair", "{name}")
                )),
            ),
            Some(facts)
                if facts.restart_failed.is_some()
                    && facts.restart_failed >= node.not_ready_since =>
            {
                (
                    "even after a restart of its kubelet",
                    Remedy::Node(NodeRemedy::Reboot),
                )
            }
            Some(facts) if facts.stopped_services.iter().any(|it| it == "containerd") => {
                ("because containerd is not running", restart)
            }
            Some(facts) if !facts.runs_kubelet() => ("and its kubelet is not running", restart),
            Some(_) if node.lacks_cni => (
                "because it has no CNI configuration",
                Remedy::Node(NodeRemedy::RestartNetwork),
            ),
            Some(_) => ("although its kubelet is running", restart),
        };
        let remedy = self.pool_remedy().unwrap_or(remedy);
        Some((FaultKind::NotReady, format!("NotReady {symptom}"), remedy))
    }

    fn kubelet(&self) -> Option<Diagnosis> {
        // A probe can find the kubelet running between two exits.
        let evidence = self.health.evidence(self.name);
        let failure = evidence.and_then(|evidence| evidence.failure("kubelet"));
        let has_crashed = failure.is_some_and(crate::host::evidence::Failure::has_crashed);
        (self.node?.ready && (has_crashed || self.facts?.restarts_kubelet())).then(|| {
            let cause = "its kubelet keeps exiting".to_owned();
            (FaultKind::Kubelet, cause, Remedy::Node(NodeRemedy::Restart))
        })
    }

    /// Returns the remedy of a pool fault that makes nodes fail. Repairing a node cannot help then.
    pub(super) fn pool_remedy(&self) -> Option<Remedy> {
        let mut faults = self.health.pool_faults().into_iter();
        let fault = faults.find(|it| {
            // A failed control plane can be the reason why the endpoint does not work.
            it.kind.affects_nodes()
                && !(it.kind == FaultKind::ApiEndpoint
                    && self.is_control_plane()
                    && self.health.pool.endpoint.vip().is_none())
        })?;
        Some(Remedy::Manual(hint!("{}; {}", &fault.cause, fault.hint())))
    }

    /// Reports a running member without a leader. Its node then becomes NotReady too, because its
    /// kubelet uses the local API server.
    fn etcd_partition(&self) -> Option<Diagnosis> {
        let etcd = self.etcd()?;
        let member = etcd.member_on(self.health.pool, self.name)?;
        let is_cut_off = member.status.is_ok() && !member.is_learner && !member.is_healthy();
        (is_cut_off && etcd.voters().has_quorum()).then(|| {
            let hint =
                "check that TCP port 2380 passes between the control planes, and see etcd's log";
            let cause = "its etcd member cannot reach the leader";
            (
                FaultKind::EtcdMember,
                cause.to_owned(),
                Remedy::Manual(hint.into()),
            )
        })
    }

    fn etcd_member(&self) -> Option<Diagnosis> {
        let (pool, name) = (self.health.pool, self.name);
        let etcd = self.etcd()?;
        let replace = hint!(
            "stop its kubelet, then run {}",
            suggest!("server replace", "{name}")
        );
        let (cause, remedy) = match etcd.member_on(pool, name).map(|it| (it, &it.status)) {
            None => ("it is not a member of etcd".to_owned(), self.etcd_remedy()),
            Some((_, Err(error))) => (format!("etcd is down: {error}"), self.component_remedy()),
            Some((member, _)) if member.is_learner => (
                "its etcd member is a learner, which does not vote".to_owned(),
                Remedy::Manual(hint!(
                    "run `etcdctl member promote {}`, or {}",
                    format!("{:x}", member.id),
                    replace
                )),
            ),
            Some(_) => return None,
        };
        Some((FaultKind::EtcdMember, cause, remedy))
    }

    fn control_plane(&self) -> Option<Diagnosis> {
        if !self.is_control_plane() || self.pool_remedy().is_some() {
            return None;
        }
        let status = self.health.control_plane().ok();
        let (kind, cause) = match status.and_then(|it| it.api_servers.get(self.name)) {
            Some(Err(error)) => (
                FaultKind::ApiServer,
                format!("its API server is not ready: {error}"),
            ),
            _ => (
                FaultKind::ControlPlanePod,
                self.node?.control_plane_problem.clone()?,
            ),
        };
        Some((kind, cause, self.component_remedy()))
    }

    /// Returns the remedy for a static pod that does not work. A restart of the kubelet ends the
    /// pod's restart backoff, and reads its manifest again.
    fn component_remedy(&self) -> Remedy {
        let name = self.name;
        let is_old = |at| self.health.now.duration_since(at).as_hours() >= 1;
        self.expired_control_plane().unwrap_or_else(|| match self.facts {
            Some(facts) if facts.restart_failed.is_none_or(is_old) => Remedy::Node(NodeRemedy::Restart),
            _ => Remedy::Manual(hint!("check /etc/kubernetes/manifests and /var/log/pods on {name}, or stop its kubelet and run {}", suggest!("server replace", "{name}"))),
        })
    }

    fn startup_taint(&self) -> Option<Diagnosis> {
        (self.node?.startup_taint && self.node?.ready).then(|| {
            let cause = "takes no pods because it has the startup taint".to_owned();
            (
                FaultKind::Untested,
                cause,
                Remedy::Node(NodeRemedy::Register),
            )
        })
    }

    fn pod_network(&self) -> Option<Diagnosis> {
        let node = self.node.filter(|it| it.ready)?;
        let cause = self
            .stale_pod_cidr(node)
            .or_else(|| {
                let cause = "IP forwarding is disabled (net.ipv4.ip_forward)";
                self.facts?.forwarding_disabled.then(|| cause.to_owned())
            })
            .or_else(|| node.network_problem.clone())?;
        let remedy = self
            .pool_remedy()
            .unwrap_or(Remedy::Node(NodeRemedy::RestartNetwork));
        Some((FaultKind::PodNetwork, cause, remedy))
    }

    /// Reports routes that Flannel has lost, as after a restart of the host's network. If other nodes
    /// lack the same route, the cause is on the node that it leads to.
    fn routes(&self) -> Option<Diagnosis> {
        let unrouted = &self.health.evidence(self.name)?.unrouted;
        self.node
            .filter(|node| node.ready && !unrouted.is_empty())?;
        let peers = self.health.overlay_peers(self.name);
        let is_routed_elsewhere = |cidr| {
            let mut others = peers
                .iter()
                .filter_map(|(name, _)| self.health.evidence(name));
            others.all(|other| !other.unrouted.contains(cidr))
        };
        let missing: Vec<_> = peers
            .iter()
            .filter(|(_, cidr)| unrouted.contains(cidr))
            .collect();
        let (first, _) = missing.first()?;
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
        let is_own = missing.len() > 1 || missing.iter().any(|(_, cidr)| is_routed_elsewhere(cidr));
        is_own.then_some((
            FaultKind::PodNetwork,
            cause,
            Remedy::Node(NodeRemedy::RestartNetwork),
        ))
    }

    /// Reports a peer that does not answer this node, although the inspecting control plane reaches both.
    fn silent_peer(&self) -> Option<Diagnosis> {
        let silent = &self.health.evidence(self.name)?.silent;
        self.node.filter(|node| node.ready && !silent.is_empty())?;
        let overlay = self.health.control_plane().ok()?.overlay.as_ref()?;
        let own = self.node?.pod_cidr?;
        let peers = self.health.overlay_peers(self.name);
        let (peer, _) = peers.into_iter().find(|(name, cidr)| {
            let address = cidr.network();
            silent.contains(&address)
                && address != overlay.observer
                && !overlay.unreachable.contains(&address)
                && self
                    .health
                    .evidence(name)
                    .is_none_or(|it| !it.unrouted.contains(&own))
        })?;
        Some(self.lost_traffic(
            format!("pod traffic between it and {peer} is lost"),
            Some(peer),
        ))
    }

    /// Adds the firewall rules of this node or `peer` to `symptom`, or says that they show no cause.
    fn lost_traffic(&self, symptom: String, peer: Option<&ServerName>) -> Diagnosis {
        let pool = self.health.pool;
        let port = pool.repos.vxlan_port();
        let direct = if pool.repos.flannel_direct_routing {
            " and packets with pod addresses"
        } else {
            ""
        };
        let mut ends = [self.name].into_iter().chain(peer);
        let rule =
            ends.find_map(|name| Some((name, self.health.evidence(name)?.firewall.first()?)));
        let is_inspected = self
            .health
            .evidence(self.name)
            .is_some_and(|it| it.is_thorough);
        let check = format!("check that UDP port {port}{direct} passes between the nodes");
        let (cause, hint) = match rule {
            Some((server, rule)) => (
                format!("{symptom}; the firewall of {server} has the rule `{rule}`"),
                hint!(
                    "allow UDP port {port}{direct} between the nodes; {} restores the rules of ufw and firewalld",
                    suggest!("pool set-sources", "{}", pool.name)
                ),
            ),
            None if is_inspected => (
                format!(
                    "{symptom}; the cause is unknown: its routes exist, and its firewall drops nothing"
                ),
                format!("{check}, for example with `tcpdump -ni any udp port {port}` on both")
                    .into(),
            ),
            None => (symptom, check.into()),
        };
        // Flannel also writes its neighbour and forwarding entries again when it starts.
        (
            FaultKind::PodNetwork,
            cause,
            Remedy::After(hint, NodeRemedy::RestartNetwork),
        )
    }

    /// Reports a running node that the inspecting control plane cannot reach through Flannel. If
    /// that control plane reaches none of several nodes, the fault is its own.
    fn overlay(&self) -> Option<Diagnosis> {
        let status = self.health.recent_inspection()?.as_ref().ok()?;
        let overlay = (status.overlay.as_ref())
            .filter(|it| !it.unreachable.is_empty() && status.covers(self.health.pool))?;
        let address = |node: &NodeStatus| Some(node.pod_cidr.filter(|_| node.ready)?.network());
        // A node stays Ready for most of a minute after it goes down, but SSH fails at once.
        let own = self.facts.and(self.node).and_then(address)?;
        if own != overlay.observer && !overlay.unreachable.contains(&own) {
            return None;
        }
        let nodes = &self.health.cluster()?.nodes;
        let running = self.health.pool.members.keys();
        let running = running.filter(|it| self.health.observed.current_facts(it).is_some());
        let peers = running.filter_map(|name| Some((name, address(nodes.get(name.as_str())?)?)));
        let (observer, peers): (Vec<_>, Vec<_>) = peers.partition(|it| it.1 == overlay.observer);
        let is_isolated =
            peers.len() > 1 && peers.iter().all(|it| overlay.unreachable.contains(&it.1));
        let (observer, _) = *observer.first()?;
        match (own == overlay.observer, is_isolated) {
            (true, true) => {
                Some(self.lost_traffic("its pod traffic reaches no other node".to_owned(), None))
            }
            (false, false) => {
                let symptom = format!("pod traffic between it and {observer} is lost");
                Some(self.lost_traffic(symptom, Some(observer)))
            }
            _ => None,
        }
    }

    /// A Node that registers again may get another pod CIDR, which Flannel's bridge plugin rejects.
    fn stale_pod_cidr(&self, node: &NodeStatus) -> Option<String> {
        let pool = self.health.pool;
        let assigned = node.pod_cidr.filter(|_| pool.cni == Cni::Flannel)?;
        let stale = self.facts?.interface_addresses().find(|address| {
            matches!(address, IpAddr::V4(it) if pool.pod_cidr.contains(it) && !assigned.contains(it))
        })?;
        Some(format!(
            "its pod network still uses {stale}, but its pod CIDR is {assigned}"
        ))
    }
}
