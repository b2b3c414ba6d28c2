//! Explains the symptom of a node with the evidence from its host.
//!
//! The checks follow the dependencies: the disk, containerd, the kubelet, etcd, the API server, the
//! controllers and the pod network. The first that fails explains the rest.

use super::{Explanation, Fault, FaultKind, NodeRemedy, Remedy, node::NodeCheck};
use crate::{
    Facts,
    host::{
        boot_problem::BootProblemKind,
        evidence::{
            CONTROL_PLANE_COMPONENTS, ChangedFile, Evidence, Failure, FailureState, HostChange,
            NETWORK_CONTAINERS,
        },
    },
};

/// The first failure on a node.
struct Cause<'a> {
    text: String,
    remedy: Remedy,
    /// The changed files that configure the failed component.
    files: Vec<&'a ChangedFile>,
}

impl<'a> Cause<'a> {
    fn new(text: impl std::fmt::Display, remedy: Remedy) -> Self {
        Self {
            text: text.to_string(),
            remedy,
            files: Vec::new(),
        }
    }

    /// Blames `symptom` on changed `files`, which a repair restores. `None` if there are none.
    fn from_changed_files(
        symptom: impl std::fmt::Display,
        files: Vec<&'a ChangedFile>,
    ) -> Option<Self> {
        let first = files.first()?;
        Some(Self {
            text: format!("{symptom}; {first}"),
            remedy: Remedy::Node(NodeRemedy::RestoreConfiguration),
            files,
        })
    }
}

impl NodeCheck<'_> {
    /// Puts the cause of `fault` before its symptom, or notes that the evidence shows none.
    pub(super) fn explain(&self, fault: &mut Fault) {
        let Some(evidence) = self.health.evidence(self.name) else {
            return;
        };
        if !evidence.is_thorough || !fault.kind.needs_evidence() {
            return;
        }

        // The kubelet works, so none of the failures below can be the cause.
        if fault.kind == FaultKind::KubeletPort {
            self.blame_firewall(evidence, fault);
            return;
        }

        let Some(cause) = self.first_failure(evidence, fault.kind) else {
            if self.blame_firewall(evidence, fault) {
                return;
            }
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
        // A restart does not help a network pod that cannot be created or cannot pull its image.
        if fault.kind == FaultKind::PodNetwork {
            return fault.remedy == Remedy::Node(NodeRemedy::RestartNetwork)
                && self.node.is_some_and(|node| node.network_problem.is_some())
                && self.wrong_network_setting().is_none();
        }

        let is_restart = matches!(
            fault.remedy,
            Remedy::Node(NodeRemedy::Restart | NodeRemedy::Reboot)
        );
        is_restart
            && service_failure(evidence).is_none()
            && self.facts.is_some_and(Facts::runs_kubelet)
    }

    /// Returns the first failure in the order of dependencies that can explain a fault of this `kind`.
    fn first_failure<'e>(&self, evidence: &'e Evidence, kind: FaultKind) -> Option<Cause<'e>> {
        // An obstacle on the host keeps every component from starting.
        if let Some(obstacle) = evidence.obstacle("host") {
            return Some(Cause::new(
                obstacle,
                self.fix_first("fix that", NodeRemedy::Restart),
            ));
        }

        if let Some(failure) = service_failure(evidence) {
            let cause = self.service(evidence, failure);
            return self.with_broken_files(evidence, failure, cause);
        }

        // A kubelet exits for lack of CRI only while it starts, so a running one shows no failure.
        if evidence.lacks_cri
            && let Some(obstacle) = evidence.obstacle("kubelet")
        {
            if let Some(cause) =
                Cause::from_changed_files(obstacle, evidence.files_of("containerd"))
            {
                return Some(cause);
            }
            let remedy = self.fix_first("fix that", NodeRemedy::Restart);
            return Some(Cause::new(obstacle, remedy));
        }

        if kind == FaultKind::PodNetwork {
            return self.network(evidence);
        }

        if self.is_control_plane() {
            if let Some(cause) = self.static_pod(evidence) {
                return Some(cause);
            }

            // The remaining checks explain only a NotReady control plane whose API server works.
            // Its kubelet uses the local API server, so a failure of that is a fault of its own.
            if kind != FaultKind::NotReady || !self.has_api_server() {
                return None;
            }
        }

        if let Some(cause) = self.connection(evidence) {
            return Some(cause);
        }

        // The network pods explain the node's state only if its kubelet reports a missing CNI.
        if self.node?.lacks_cni {
            self.network(evidence)
        } else {
            None
        }
    }

    /// Returns a remedy that starts with the operator's `action` on this server.
    fn fix_first(&self, action: &str, remedy: NodeRemedy) -> Remedy {
        Remedy::After(format!("{action} on {}", self.name).into(), remedy)
    }

    /// Explains a failure of containerd or the kubelet. `None` if it was only stopped, which the
    /// symptom already says.
    fn service<'e>(&self, evidence: &'e Evidence, failure: &Failure) -> Option<Cause<'e>> {
        Some(match failure.state {
            FailureState::NotRunning => return None,
            FailureState::Hung => {
                let has_tried = self
                    .facts
                    .is_some_and(|facts| facts.restart_failed.is_some());
                let remedy = if has_tried {
                    NodeRemedy::Reboot
                } else {
                    NodeRemedy::Restart
                };
                Cause::new(failure, Remedy::Node(remedy))
            }
            FailureState::Masked => {
                let action = format!("run {}", shell!("systemctl unmask {}", failure.component));
                Cause::new(failure, self.fix_first(&action, NodeRemedy::Restart))
            }
            _ => self.failed_start(evidence, failure),
        })
    }

    /// Adds edited files that fail validation to the `cause` of a service's `failure`.
    ///
    /// A repair restarts containerd and the kubelet, so it must restore the broken files of both.
    fn with_broken_files<'e>(
        &self,
        evidence: &'e Evidence,
        failure: &Failure,
        cause: Option<Cause<'e>>,
    ) -> Option<Cause<'e>> {
        let problems = self.health.boot_problems(self.name);
        let mut broken = Vec::new();
        for file in &evidence.files {
            let path = Some(file.path.as_str());
            if problems.iter().any(|problem| problem.broken_file() == path) {
                broken.push(file);
            }
        }

        let Some(mut cause) = cause else {
            return Cause::from_changed_files(failure, broken);
        };

        // A restart cannot fix a broken file, so restore the file instead.
        if cause.remedy == Remedy::Node(NodeRemedy::Restart) {
            return Cause::from_changed_files(&cause.text, broken).or(Some(cause));
        }

        // Only a repair that already restores files can restore more.
        if !cause.files.is_empty() {
            broken.retain(|file| !cause.files.contains(file));
            cause.files.extend(broken);
        }
        Some(cause)
    }

    /// Explains why containerd or the kubelet does not stay running.
    fn failed_start<'e>(&self, evidence: &'e Evidence, failure: &Failure) -> Cause<'e> {
        // By default, the kubelet refuses to start with swap on.
        if failure.component == "kubelet"
            && evidence.host.contains(&HostChange::Swap)
            && evidence.files_of("kubelet").is_empty()
        {
            let remedy = Remedy::Node(NodeRemedy::RestoreConfiguration);
            return Cause::new(format!("{failure}; {}", HostChange::Swap), remedy);
        }

        if let Some(cause) = self.with_configuration(evidence, failure) {
            return cause;
        }

        let remedy = self.fix_first("fix that error", NodeRemedy::Restart);
        Cause::new(failure, remedy)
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
        if let Some(cause) = Cause::from_changed_files(failure, files) {
            return Some(cause);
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

        for component in CONTROL_PLANE_COMPONENTS {
            if let Some(failure) = evidence.failure(component) {
                if let Some(cause) = self.with_configuration(evidence, failure) {
                    return Some(cause);
                }
                let remedy = self.static_pod_remedy(evidence, failure);
                return Some(Cause::new(failure, remedy));
            }

            // It runs, but an edit can make it unreachable. The search ends here even without an
            // edit, because the later components depend on this one.
            if self.is_component_down(component) {
                let symptom = format!("{component} runs but does not work");
                return Cause::from_changed_files(symptom, evidence.files_of(component));
            }
        }

        None
    }

    /// Returns whether the last inspection found that this node's etcd or API server does not work.
    pub(super) fn is_component_down(&self, component: &str) -> bool {
        match component {
            "etcd" => self.etcd().is_some_and(|etcd| {
                let member = etcd.member_on(self.health.pool, self.name);
                member.is_none_or(|member| !member.is_healthy() || member.is_learner)
            }),
            "kube-apiserver" => !self.has_api_server(),
            _ => false,
        }
    }

    /// Returns the remedy for a failed static pod that has no changed file and no obstacle.
    fn static_pod_remedy(&self, evidence: &Evidence, failure: &Failure) -> Remedy {
        if failure.component == "etcd" && self.has_lost_etcd_data(failure) {
            return match self.etcd_remedy() {
                // Without copies to compare the files with, an edited manifest goes unnoticed.
                Remedy::Node(remedy) if evidence.is_untracked => {
                    self.fix_first("rule out a mistake in etcd's manifest", remedy)
                }
                remedy => remedy,
            };
        }

        if failure.error.is_empty() && !failure.has_crashed() {
            // A restarted kubelet has been seen to take that long while its API server hangs.
            let wait = "give its kubelet two minutes to start it";
            return Remedy::After(wait.into(), NodeRemedy::Restart);
        }

        self.fix_first("fix that error", NodeRemedy::Restart)
    }

    /// Returns whether this `failure` of etcd suggests that the member's data cannot be used.
    fn has_lost_etcd_data(&self, failure: &Failure) -> bool {
        // etcd exits with 0 once it learns that it was removed, so the member list counts too.
        let was_removed = self
            .etcd()
            .is_some_and(|etcd| etcd.member_on(self.health.pool, self.name).is_none());
        matches!(failure.state, FailureState::Exited(_)) || was_removed
    }

    /// Returns whether this node's API server is ready, or at least not known to have failed.
    fn has_api_server(&self) -> bool {
        let status = self.health.control_plane().ok();
        status
            .and_then(|status| status.api_servers.get(self.name))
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
        if let Some(change) = changes.find(|change| matches!(change, HostChange::Hostname(_))) {
            // Registering a missing Node restores its name too.
            let remedy = match self.node {
                Some(_) => NodeRemedy::RestoreName,
                None => NodeRemedy::Register,
            };
            return Some(Cause::new(change, Remedy::Node(remedy)));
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

        if evidence.host.contains(&HostChange::Hosts) {
            // The step that restarts the kubelet puts the entries back.
            let text = format!("{text}; {}", HostChange::Hosts);
            return Some(Cause::new(text, Remedy::Node(NodeRemedy::Restart)));
        }

        let remedy = self.fix_first("fix that error", NodeRemedy::Restart);
        Some(Cause::new(text, remedy))
    }

    /// Explains a kubelet that logs errors although a new connection works. HAProxy keeps a
    /// connection that it accepted while no API server was ready.
    fn hung_connection<'e>(&self, evidence: &Evidence) -> Option<Cause<'e>> {
        // Only the workers of a pool with a virtual IP connect through HAProxy.
        if self.health.pool.endpoint.vip().is_none() || self.is_control_plane() {
            return None;
        }

        let mut api_servers = self.health.control_plane().ok()?.api_servers.iter();
        let (failed, _) = api_servers.find(|(_, state)| state.is_err())?;
        let (_, error) = evidence
            .errors
            .iter()
            .find(|(service, _)| service == "kubelet")?;

        let text = format!(
            "its kubelet is probably still connected to the failed API server of {failed}: `{error}`"
        );
        Some(Cause::new(text, Remedy::Node(NodeRemedy::Restart)))
    }

    /// Explains a failure of the pod network by resolv.conf, a kernel module, a network pod or Flannel's
    /// files.
    fn network<'e>(&self, evidence: &Evidence) -> Option<Cause<'e>> {
        // This comes first, because the other remedies delete network pods that could not start again.
        for change in &evidence.host {
            if let HostChange::ResolvConf(path) = change {
                let action = format!(
                    "restore {path} on {}, with a nameserver that pods can reach",
                    self.name
                );
                return Some(Cause::new(change, Remedy::Manual(action.into())));
            }
        }

        let failure = NETWORK_CONTAINERS
            .iter()
            .find_map(|name| evidence.failure(name));

        let mut changes = evidence.host.iter();
        if let Some(module) = changes.find(|change| matches!(change, HostChange::Module(_))) {
            let text = match failure {
                Some(failure) => format!("{failure}; {module}"),
                None => module.to_string(),
            };
            return Some(self.missing_module(&text));
        }

        if let Some(failure) = failure {
            let remedy = Remedy::After("fix that error".into(), NodeRemedy::RestartNetwork);
            return Some(Cause::new(failure, remedy));
        }

        // Flannel's files do not matter while containerd uses another CNI.
        if !self.foreign_cni_files().is_empty() {
            return None;
        }
        evidence.host.iter().find_map(|change| {
            let remedy = match change {
                HostChange::CniPlugin(_) => {
                    let action = format!("reinstall the package kubernetes-cni on {}", self.name);
                    Remedy::Manual(action.into())
                }
                HostChange::FlannelFile(_) | HostChange::NoPodAddresses => {
                    Remedy::Node(NodeRemedy::RestartNetwork)
                }
                _ => return None,
            };
            Some(Cause::new(change, remedy))
        })
    }

    /// Adds the site's file that disables a kernel module to `text`. No repair can load it then.
    fn missing_module<'e>(&self, text: &str) -> Cause<'e> {
        let problems = self.health.boot_problems(self.name);
        let disabled = problems
            .iter()
            .find(|problem| problem.kind == BootProblemKind::Module);

        if let Some(problem) = disabled
            && let Some(action) = problem.manual_fix()
        {
            let remedy = self.fix_first(&action, NodeRemedy::RestoreConfiguration);
            return Cause::new(format!("{text}; {problem}"), remedy);
        }
        Cause::new(text, Remedy::Node(NodeRemedy::RestoreConfiguration))
    }
}

/// Returns the failure of containerd, or else that of the kubelet, which depends on it.
fn service_failure(evidence: &Evidence) -> Option<&Failure> {
    evidence
        .failure("containerd")
        .or(evidence.failure("kubelet"))
}
