//! Closed ports: which of a node's ports do not answer, and what its firewall has to do with that.

use super::{Diagnosis, Explanation, Fault, FaultKind, NodeRemedy, Remedy, node::NodeCheck};
use crate::{Hint, ServerName, host::evidence::Evidence};

impl NodeCheck<'_> {
    /// Reports a Ready node whose kubelet accepts no connections from the control plane.
    pub(super) fn kubelet_port(&self) -> Option<Diagnosis> {
        if !self.node?.ready || !self.is_kubelet_port_closed() {
            return None;
        }

        let cause = "its kubelet does not answer on TCP port 10250, so `kubectl logs` and `kubectl exec` fail";
        let hint = format!(
            "check that TCP port 10250 passes from the control planes to {}",
            self.name
        );
        Some(Diagnosis::manual(FaultKind::KubeletPort, cause, hint))
    }

    fn is_kubelet_port_closed(&self) -> bool {
        let inspection = self.health.recent_inspection();
        let status = inspection.and_then(|result| result.as_ref().ok());
        if !status.is_some_and(|status| status.silent_kubelets.contains(&self.address)) {
            return false;
        }

        // The kubelet of an adopted node may use another port.
        let mut sockets = self.facts.into_iter().flat_map(|facts| &facts.listeners);
        sockets.any(|socket| socket.starts_with("tcp 10250 "))
            && !self.health.observed.is_overloaded(self.name)
    }

    /// Lists the TCP ports of this node that the inspecting control plane could not connect to.
    pub(super) fn closed_tcp_ports(&self) -> Vec<&'static str> {
        let mut ports = Vec::new();

        // A learner or a member without a leader is faulty too, but it has answered.
        let member = self
            .etcd()
            .and_then(|etcd| etcd.member_on(self.health.pool, self.name));
        if member.is_some_and(|member| member.status.is_err()) {
            ports.push("2379-2380");
        }

        let status = self.health.control_plane().ok();
        let has_answered =
            status.is_some_and(|status| status.unready_api_servers.contains(self.name));
        if self.is_component_down("kube-apiserver") && !has_answered {
            ports.push("6443");
        }
        if self.is_kubelet_port_closed() {
            ports.push("10250");
        }
        ports
    }

    /// Explains a fault by the firewall, if that drops packets and the node's components all run.
    /// Returns whether it did.
    pub(super) fn blame_firewall(&self, evidence: &Evidence, fault: &mut Fault) -> bool {
        let is_about_ports = matches!(
            fault.kind,
            FaultKind::KubeletPort | FaultKind::EtcdMember | FaultKind::ApiServer
        );
        let Some(rule) = evidence.firewall.first() else {
            return false;
        };

        // A firewall may be years old. It explains a closed port only if the node itself can use that.
        let ports = self.closed_tcp_ports();
        let works_locally = evidence.failures.is_empty() && evidence.api_error.is_none();
        if !is_about_ports || ports.is_empty() || !works_locally {
            return false;
        }

        let overlay_port = self.health.pool.repos.vxlan_port();
        let mut closed = tcp_ports(&ports);
        if self.overlay().is_some() {
            closed = format!("UDP port {overlay_port} and {closed}");
        }

        fault.cause = format!("{}; its firewall has the rule `{rule}`", fault.cause);
        fault.remedy = Remedy::Manual(self.open_ports(self.name, &closed));
        fault.explanation = Explanation::Found;
        true
    }

    /// Adds the firewall rules of this node or `peer` to a loss of pod traffic, or says that they show no
    /// cause.
    pub(super) fn lost_traffic(&self, symptom: String, peer: Option<&ServerName>) -> Diagnosis {
        let pool = self.health.pool;
        let port = pool.repos.vxlan_port();
        let mut symptom = symptom;
        let mut closed = format!("UDP port {port}");
        if pool.repos.flannel_direct_routing {
            closed.push_str(" and packets with pod addresses");
        }

        let others = self.closed_tcp_ports();
        if !others.is_empty() {
            let others = tcp_ports(&others);
            symptom = format!("{symptom}, and it does not answer on {others}");
            closed = format!("{closed} and {others}");
        }

        let mut ends = [self.name].into_iter().chain(peer);
        let rule =
            ends.find_map(|name| Some((name, self.health.evidence(name)?.firewall.first()?)));
        let is_inspected = self
            .health
            .evidence(self.name)
            .is_some_and(|evidence| evidence.is_thorough);

        let check = format!("check that the network passes {closed} between the nodes");
        let (cause, hint) = match rule {
            Some((server, rule)) => (
                format!("{symptom}; the firewall of {server} has the rule `{rule}`"),
                self.open_ports(server, &closed),
            ),
            None if is_inspected => (
                format!(
                    "{symptom}; the cause is unknown: its routes exist, and its firewall drops nothing"
                ),
                format!(
                    "{check}, for example with {} on both",
                    shell!("tcpdump -ni any udp port {}", port)
                )
                .into(),
            ),
            None => (symptom, check.into()),
        };

        // Flannel also writes its neighbour and forwarding entries again when it starts.
        let remedy = Remedy::After(hint, NodeRemedy::RestartNetwork);
        Diagnosis::new(FaultKind::PodNetwork, cause, remedy)
    }

    /// Says how to open `ports` on `server`. pooldeck itself can change only ufw and firewalld.
    fn open_ports(&self, server: &ServerName, ports: &str) -> Hint {
        let pool = self.health.pool;
        let allow = format!("allow {ports} from the other nodes in the firewall of {server}");

        let evidence = self.health.evidence(server);
        match evidence.and_then(|evidence| evidence.firewall_manager.as_ref()) {
            Some(manager) if !pool.adopted => hint!(
                "{allow}; {} restores the rules of {}",
                suggest!("pool set-sources", "{}", pool.name),
                manager.clone()
            ),
            _ => allow.into(),
        }
    }
}

fn tcp_ports(ports: &[&str]) -> String {
    match ports {
        [only] if !only.contains('-') => format!("TCP port {only}"),
        _ => format!("TCP ports {}", ports.join(", ")),
    }
}
