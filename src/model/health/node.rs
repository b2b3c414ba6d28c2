//! Faults of one node: its kubelet, address, control-plane components and pod network.

use std::net::IpAddr;

use super::{Diagnosis, EtcdStatus, Fault, FaultKind, NodeRemedy, PoolHealth, Remedy};
use crate::model::{Bytes, Cni, Facts, NodeStatus, ServerName, cluster_health::KubeletCertificate};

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
            .or_else(|| check.etcd_member())
            .or_else(|| check.control_plane())
            .or_else(|| check.startup_taint())
            .or_else(|| check.pod_network())
            .or_else(|| check.overlay())
            .or_else(|| check.hardware())
            .or_else(|| check.gpus())?;
        Some(self.fault(kind, Some(name), cause, remedy))
    }
}

struct NodeCheck<'a> {
    health: &'a PoolHealth<'a>,
    name: &'a ServerName,
    /// The address with which the server joined.
    address: IpAddr,
    /// `None` while SSH fails.
    facts: Option<&'a Facts>,
    /// `None` if the Node is missing or the API server is unreachable.
    node: Option<&'a NodeStatus>,
}

impl NodeCheck<'_> {
    fn is_control_plane(&self) -> bool {
        self.health.pool.is_control_plane(self.name)
    }

    /// Returns the state of etcd if this node should be a member.
    fn etcd(&self) -> Option<&EtcdStatus> {
        self.is_control_plane()
            .then(|| self.health.etcd().ok().flatten())?
    }

    fn hardware(&self) -> Option<Diagnosis> {
        let fault = self.facts?.devices.serious_fault()?;
        let hint = format!(
            "{}, or run `pooldeck server replace {}`",
            fault.remedy, self.name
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
                Remedy::Manual(hint.to_owned()),
            )
        })
    }

    fn not_joined(&self) -> Option<Diagnosis> {
        (self.facts?.kubelet_certificate == Some(KubeletCertificate::NoKubeconfig)).then(|| {
            let remedy = if self.is_control_plane() || self.health.pool.adopted {
                Remedy::Manual(format!("run `pooldeck server replace {}`", self.name))
            } else {
                Remedy::Node(NodeRemedy::Rejoin)
            };
            let cause = "/etc/kubernetes/kubelet.conf is missing, as after `kubeadm reset`";
            (FaultKind::NotJoined, cause.to_owned(), remedy)
        })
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
    fn expired_control_plane(&self) -> Option<Remedy> {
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
            Remedy::Manual(format!(
                "the control plane's certificates have expired; run `pooldeck pool renew-certs {}`",
                pool.name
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
        let hint = format!("{fix}, or run `pooldeck server replace {name}`");
        Some((FaultKind::NodeAddress, cause, Remedy::Manual(hint)))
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
            None => (
                "and SSH fails",
                Remedy::Manual("restore SSH access".to_owned()),
            ),
            Some(facts) if facts.disk_total.0 > 0 && facts.disk_free < FULL_DISK => (
                "and its disk is full",
                Remedy::Manual(format!(
                    "free space in /var/lib, then run `pooldeck server repair {name}`"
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

    /// Returns the remedy of a pool fault that makes nodes fail. Repairing a node cannot help then.
    fn pool_remedy(&self) -> Option<Remedy> {
        let mut faults = self.health.pool_faults().into_iter();
        let fault = faults.find(|it| {
            // A failed control plane can be the reason why the endpoint does not work.
            it.kind.affects_nodes()
                && !(it.kind == FaultKind::ApiEndpoint
                    && self.is_control_plane()
                    && self.health.pool.endpoint.vip().is_none())
        })?;
        Some(Remedy::Manual(format!("{}; {}", fault.cause, fault.hint())))
    }

    /// Reports a running member without a leader. Its node then becomes NotReady too, because its
    /// kubelet uses the local API server.
    fn etcd_partition(&self) -> Option<Diagnosis> {
        let etcd = self.etcd()?;
        let member = etcd.member_on(self.health.pool, self.name)?;
        let is_cut_off = member.status.is_ok() && !member.is_learner && !member.is_healthy();
        (is_cut_off && etcd.voters().has_quorum()).then(|| {
            let hint = "allow TCP port 2380 between the control planes";
            let cause = "its etcd member cannot reach the leader";
            (
                FaultKind::EtcdMember,
                cause.to_owned(),
                Remedy::Manual(hint.to_owned()),
            )
        })
    }

    fn etcd_member(&self) -> Option<Diagnosis> {
        let (pool, name) = (self.health.pool, self.name);
        let etcd = self.etcd()?;
        let replace = format!("stop its kubelet, then run `pooldeck server replace {name}`");
        let (cause, remedy) = match etcd.member_on(pool, name).map(|it| (it, &it.status)) {
            None => (
                "it is not a member of etcd".to_owned(),
                Remedy::Manual(replace),
            ),
            Some((_, Err(error))) => (format!("etcd is down: {error}"), self.component_remedy()),
            Some((member, _)) if member.is_learner => (
                "its etcd member is a learner, which does not vote".to_owned(),
                Remedy::Manual(format!(
                    "run `etcdctl member promote {:x}`, or {replace}",
                    member.id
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
            _ => Remedy::Manual(format!(
                "check /etc/kubernetes/manifests and /var/log/pods on {name}, or stop its kubelet and run `pooldeck server replace {name}`"
            )),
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
        let cause = match (own == overlay.observer, is_isolated) {
            (true, true) => "its pod traffic reaches no other node".to_owned(),
            (false, false) => format!("pod traffic between it and {} is lost", observer.first()?.0),
            _ => return None,
        };
        let pool = self.health.pool;
        let direct = if pool.repos.flannel_direct_routing {
            " and packets with pod addresses"
        } else {
            ""
        };
        let hint = format!(
            "allow UDP port {}{direct} between the nodes; `pooldeck pool set-sources {}` restores the rules of ufw and firewalld",
            pool.repos.vxlan_port(),
            pool.name
        );
        Some((FaultKind::PodNetwork, cause, Remedy::Manual(hint)))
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
