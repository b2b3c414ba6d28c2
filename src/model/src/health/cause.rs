//! Explains the symptom of a node with the evidence from its host.
//!
//! The checks follow the dependencies: the disk, containerd, the kubelet, etcd, the API server, the
//! controllers and the pod network. The first that fails explains the rest.

use super::{Explanation, Fault, FaultKind, NodeRemedy, Remedy, node::NodeCheck};
use crate::{
    Facts,
    host::evidence::{
        CONTROL_PLANE_COMPONENTS, ChangedFile, Evidence, Failure, FailureState, HostChange,
        NETWORK_CONTAINERS,
    },
};

/// The first failure on a node.
struct Cause<'a> {
    text: String,
    remedy: Remedy,
    /// The changed files that configure the failed component.
    files: Vec<&'a ChangedFile>,
}

impl Cause<'_> {
    fn new(text: impl std::fmt::Display, remedy: Remedy) -> Self {
        Self {
            text: text.to_string(),
            remedy,
            files: Vec::new(),
        }
    }
}

impl NodeCheck<'_> {
    /// Puts the cause of `fault` before its symptom, or notes that the evidence shows none.
    pub(super) fn explain(&self, fault: &mut Fault) {
        let evidence = self.health.evidence(self.name);
        let Some(evidence) = evidence.filter(|it| it.is_thorough && fault.kind.needs_evidence())
        else {
            return;
        };
        let Some(cause) = self.first_failure(evidence, fault.kind) else {
            if self.is_guess(fault, evidence) {
                fault.explanation = Explanation::Unknown;
                fault.cause.push_str("; the cause is unknown");
                fault.evidence = evidence.lines();
                if fault.evidence.is_empty() {
                    let nothing =
                        "its services and system containers run, and have logged no error";
                    fault.evidence.push(nothing.to_owned());
                }
            }
            return;
        };
        let symptom = match fault.kind {
            FaultKind::NotReady => "; the node is NotReady",
            FaultKind::NodeMissing => "; its Node is missing",
            _ => "",
        };
        fault.cause = cause.text + symptom;
        fault.explanation = Explanation::Found;
        fault.remedy = self.expired_control_plane().unwrap_or(cause.remedy);
        fault.evidence = cause.files.iter().flat_map(|file| file.lines()).collect();
        fault.changed_files = cause.files.iter().map(|file| file.path.clone()).collect();
    }

    /// Returns whether the fault's remedy is a restart or reboot that no observation calls for.
    fn is_guess(&self, fault: &Fault, evidence: &Evidence) -> bool {
        let is_stopped = ["containerd", "kubelet"].map(|unit| evidence.failure(unit).is_some());
        matches!(
            fault.remedy,
            Remedy::Node(NodeRemedy::Restart | NodeRemedy::Reboot)
        ) && is_stopped == [false; 2]
            && self.facts.is_some_and(Facts::runs_kubelet)
    }

    fn first_failure<'e>(&self, evidence: &'e Evidence, kind: FaultKind) -> Option<Cause<'e>> {
        if let Some(obstacle) = evidence.obstacle("host") {
            return Some(Cause::new(
                obstacle,
                self.fix_first("fix that", NodeRemedy::Restart),
            ));
        }
        if let Some(failure) = (evidence.failure("containerd")).or(evidence.failure("kubelet")) {
            return self.service(evidence, failure);
        }
        // The kubelet exits without CRI only while it starts.
        if let Some(obstacle) = evidence.obstacle("kubelet").filter(|_| evidence.lacks_cri) {
            let files = evidence.files_of("containerd");
            return Some(match files.first() {
                Some(first) => Cause {
                    text: format!("{obstacle}; {first}"),
                    remedy: Remedy::Node(NodeRemedy::RestoreConfiguration),
                    files,
                },
                None => Cause::new(obstacle, self.fix_first("fix that", NodeRemedy::Restart)),
            });
        }
        if kind == FaultKind::PodNetwork {
            return network(evidence);
        }
        if self.is_control_plane() {
            if let Some(cause) = self.static_pod(evidence) {
                return Some(cause);
            }
            // Its kubelet uses the local API server, which has a fault of its own.
            if kind != FaultKind::NotReady || !self.has_api_server() {
                return None;
            }
        }
        let lacks_cni = self.node.is_some_and(|node| node.lacks_cni);
        (self.connection(evidence)).or_else(|| network(evidence).filter(|_| lacks_cni))
    }

    /// Returns a remedy that starts with the operator's `action` on this server.
    fn fix_first(&self, action: &str, remedy: NodeRemedy) -> Remedy {
        Remedy::After(format!("{action} on {}", self.name).into(), remedy)
    }

    /// Explains a failure of containerd or the kubelet. `None` if it was only stopped, which the
    /// symptom already says.
    fn service<'e>(&self, evidence: &'e Evidence, failure: &Failure) -> Option<Cause<'e>> {
        let restore = Remedy::Node(NodeRemedy::RestoreConfiguration);
        Some(match failure.state {
            FailureState::NotRunning => return None,
            FailureState::Hung => {
                let has_tried = self.facts.is_some_and(|it| it.restart_failed.is_some());
                let remedy = if has_tried {
                    NodeRemedy::Reboot
                } else {
                    NodeRemedy::Restart
                };
                Cause::new(failure, Remedy::Node(remedy))
            }
            FailureState::Masked => {
                let action = format!("run `systemctl unmask {}`", failure.component);
                Cause::new(failure, self.fix_first(&action, NodeRemedy::Restart))
            }
            _ if failure.component == "kubelet"
                && evidence.host.contains(&HostChange::Swap)
                && evidence.files_of("kubelet").is_empty() =>
            {
                Cause::new(format!("{failure}; {}", HostChange::Swap), restore)
            }
            _ => self
                .with_configuration(evidence, failure)
                .unwrap_or_else(|| {
                    Cause::new(
                        failure,
                        self.fix_first("fix that error", NodeRemedy::Restart),
                    )
                }),
        })
    }

    /// Explains a failure by the component's changed files, or else by an obstacle to its start.
    fn with_configuration<'e>(
        &self,
        evidence: &'e Evidence,
        failure: &Failure,
    ) -> Option<Cause<'e>> {
        let mut files = evidence.files_of(&failure.component);
        // The kubelet exits if containerd runs without its CRI plugin.
        if files.is_empty() && failure.component == "kubelet" && evidence.lacks_cri {
            files = evidence.files_of("containerd");
        }
        if let Some(first) = files.first() {
            let remedy = Remedy::Node(NodeRemedy::RestoreConfiguration);
            let text = format!("{failure}; {first}");
            return Some(Cause {
                text,
                remedy,
                files,
            });
        }
        let obstacle = evidence.obstacle(&failure.component)?;
        let remedy = self.fix_first("fix that", NodeRemedy::Restart);
        Some(Cause::new(format!("{failure}; {obstacle}"), remedy))
    }

    /// Returns the first static pod that has failed, unless one that it depends on is down.
    fn static_pod<'e>(&self, evidence: &'e Evidence) -> Option<Cause<'e>> {
        if evidence.host.contains(&HostChange::SeparateEtcd) {
            return Some(Cause::new(HostChange::SeparateEtcd, self.etcd_remedy()));
        }
        if evidence.host.contains(&HostChange::NoEtcdData) && evidence.files_of("etcd").is_empty() {
            return Some(Cause::new(HostChange::NoEtcdData, self.etcd_remedy()));
        }
        let member = self
            .etcd()
            .map(|etcd| etcd.member_on(self.health.pool, self.name));
        for component in CONTROL_PLANE_COMPONENTS {
            let is_down = match component {
                "etcd" => {
                    member.is_some_and(|it| it.is_none_or(|it| !it.is_healthy() || it.is_learner))
                }
                "kube-apiserver" => !self.has_api_server(),
                _ => false,
            };
            let Some(failure) = evidence.failure(component) else {
                if !is_down {
                    continue;
                }
                // It runs, but an edit can make it unreachable.
                let files = evidence.files_of(component);
                let text = format!("{component} runs but does not work; {}", files.first()?);
                let remedy = Remedy::Node(NodeRemedy::RestoreConfiguration);
                return Some(Cause {
                    text,
                    remedy,
                    files,
                });
            };
            // etcd exits with 0 once it learns that it was removed.
            let has_lost_data = component == "etcd"
                && (matches!(failure.state, FailureState::Exited(_)) || member == Some(None));
            return self.with_configuration(evidence, failure).or_else(|| {
                let remedy = if has_lost_data {
                    match self.etcd_remedy() {
                        Remedy::Node(remedy) if evidence.is_untracked => {
                            self.fix_first("rule out a mistake in etcd's manifest", remedy)
                        }
                        remedy => remedy,
                    }
                } else if failure.error.is_empty() && !failure.has_crashed() {
                    // Observed: while its API server hangs, a new kubelet takes that long.
                    let wait = "give its kubelet two minutes to start it".to_owned();
                    Remedy::After(wait.into(), NodeRemedy::Restart)
                } else {
                    self.fix_first("fix that error", NodeRemedy::Restart)
                };
                Some(Cause::new(failure, remedy))
            });
        }
        None
    }

    fn has_api_server(&self) -> bool {
        let status = self.health.control_plane().ok();
        status
            .and_then(|it| it.api_servers.get(self.name))
            .is_none_or(Result::is_ok)
    }

    /// Returns the remedy for an etcd member whose data cannot be used.
    pub(super) fn etcd_remedy(&self) -> Remedy {
        if self.health.etcd_majority_without(self.name).is_some() {
            return Remedy::Node(NodeRemedy::RebuildEtcd);
        }
        Remedy::Manual(hint!(
            "only a majority in which all other members are healthy can rebuild it; fix that error, or run {}",
            suggest!("pool restore", "{} --from BACKUP", self.health.pool.name)
        ))
    }

    /// Explains why a running kubelet does not report to the API server.
    fn connection<'e>(&self, evidence: &'e Evidence) -> Option<Cause<'e>> {
        // The symptom already names a fault of the pool that cuts off every node.
        if self.pool_remedy().is_some() {
            return None;
        }
        let mut changes = evidence.host.iter();
        if let Some(change) = changes.find(|it| matches!(it, HostChange::Hostname(_))) {
            let action = format!("run `hostnamectl set-hostname {}`", self.name);
            return Some(Cause::new(
                change,
                self.fix_first(&action, NodeRemedy::Restart),
            ));
        }
        let Some(error) = &evidence.api_error else {
            return self.hung_connection(evidence);
        };
        let text = format!("its kubelet cannot use the API server: `{error}`");
        let port = self.health.pool.api().port.to_string();
        if let Some(rule) = evidence
            .firewall
            .iter()
            .find(|rule| rule.split(' ').any(|word| word == port))
        {
            let remedy = self.fix_first(&format!("allow TCP port {port}"), NodeRemedy::Restart);
            return Some(Cause::new(
                format!("{text}; its firewall has the rule `{rule}`"),
                remedy,
            ));
        }
        Some(if evidence.host.contains(&HostChange::Hosts) {
            // The kubelet's unit puts the entries back.
            let text = format!("{text}; {}", HostChange::Hosts);
            Cause::new(text, Remedy::Node(NodeRemedy::Restart))
        } else {
            Cause::new(text, self.fix_first("fix that error", NodeRemedy::Restart))
        })
    }

    /// Explains a kubelet that logs errors although a new connection works. HAProxy keeps a
    /// connection that it accepted while no API server was ready.
    fn hung_connection<'e>(&self, evidence: &Evidence) -> Option<Cause<'e>> {
        self.health.pool.endpoint.vip()?;
        let mut api_servers = self.health.control_plane().ok()?.api_servers.iter();
        let (failed, _) = api_servers.find(|(_, state)| state.is_err())?;
        let (_, error) = (evidence.errors.iter()).find(|(service, _)| service == "kubelet")?;
        let text = format!(
            "its kubelet is probably still connected to the failed API server of {failed}: `{error}`"
        );
        (!self.is_control_plane()).then(|| Cause::new(text, Remedy::Node(NodeRemedy::Restart)))
    }
}

/// Explains a failure of the CNI's or kube-proxy's pod.
fn network<'e>(evidence: &Evidence) -> Option<Cause<'e>> {
    let failure = NETWORK_CONTAINERS
        .iter()
        .find_map(|name| evidence.failure(name))?;
    let mut changes = evidence.host.iter();
    if let Some(module) = changes.find(|change| matches!(change, HostChange::Module(_))) {
        let remedy = Remedy::Node(NodeRemedy::RestoreConfiguration);
        return Some(Cause::new(format!("{failure}; {module}"), remedy));
    }
    let remedy = Remedy::After("fix that error".into(), NodeRemedy::RestartNetwork);
    Some(Cause::new(failure, remedy))
}
