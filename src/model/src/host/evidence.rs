//! What `assets/steps/standalone/diagnose-node.sh` finds on a node. The output is untrusted, so it is bounded.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr},
};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::RemoteName;

/// The static pods of a control plane. Each depends on the one before it, or on the API server.
pub const CONTROL_PLANE_COMPONENTS: [&str; 4] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
/// The names of the containers of kube-proxy and of the CNIs that pooldeck recognizes.
pub const NETWORK_CONTAINERS: [&str; 6] = [
    "kube-proxy",
    "install-cni-plugin",
    "install-cni",
    "kube-flannel",
    "calico-node",
    "cilium-agent",
];

const MAX_LINES: usize = 120;
const MAX_TEXT_CHARS: usize = 400;
const MANIFESTS: &str = "/etc/kubernetes/manifests/";

/// The state of a node's services, system containers, configuration and network at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// When the collection started.
    pub at: Timestamp,
    /// Unless this is set, only the pod network was checked.
    pub is_thorough: bool,
    /// The services and containers that do not work.
    pub failures: Vec<Failure>,
    /// The latest errors of the kubelet, containerd and the containers that keep restarting, as
    /// `(component, text)`, newest first.
    pub errors: Vec<(String, String)>,
    /// The files that differ from what pooldeck installed.
    pub files: Vec<ChangedFile>,
    /// Whether the node has no copies to compare its files with, as after an adoption.
    pub is_untracked: bool,
    /// What keeps a component from starting, as `(component, text)`. `host` stands for all of them.
    pub obstacles: Vec<(String, String)>,
    pub host: BTreeSet<HostChange>,
    /// Whether containerd runs without its CRI plugin.
    pub lacks_cri: bool,
    /// Why the kubelet's credentials cannot read its Node.
    pub api_error: Option<String>,
    /// The pod CIDRs of other nodes to which the host has no route.
    pub unrouted: BTreeSet<Ipv4Net>,
    /// The overlay addresses of other nodes that have a route, but do not answer.
    pub silent: BTreeSet<Ipv4Addr>,
    /// Rules of the host's firewall that drop packets.
    pub firewall: Vec<String>,
    /// `ufw` or `firewalld`, if one is active.
    pub firewall_manager: Option<String>,
    /// The name servers that a new pod would get. Only read while an upstream of CoreDNS fails.
    pub nameservers: Vec<IpAddr>,
    /// How each failed upstream of CoreDNS responds to the host.
    pub resolvers: BTreeMap<IpAddr, ResolverState>,
}

/// How a DNS resolver responds to CoreDNS's health check, which asks for the root's name servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::EnumString)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum ResolverState {
    Answers,
    /// It answers only if it need not ask another server, as in a site without internet access.
    CannotRecurse,
    Silent,
}

/// A systemd service or a system container that does not work. `Display` describes it and quotes its error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Such as `kubelet` or `etcd`.
    pub component: String,
    pub state: FailureState,
    /// Its last error. Empty if it logged none.
    pub error: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureState {
    /// It has exited with this status.
    Exited(i32),
    OutOfMemory,
    /// A service that was stopped, or a static pod without a container.
    NotRunning,
    Masked,
    /// A service that runs, but does not answer requests.
    Hung,
}

/// A configuration file that differs from the copy that the last step kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedFile {
    pub path: String,
    pub change: FileChange,
    /// The first removed (`-`) and added (`+`) lines.
    pub diff: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileChange {
    Changed,
    Missing,
    Added,
}

/// A difference between the host and the state that a node needs. `Display` describes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HostChange {
    Swap,
    /// This kernel module is not loaded.
    Module(String),
    /// The kubelet would register under this name instead of that of its Node.
    Hostname(String),
    /// `/etc/hosts` has lost the entries that pooldeck added.
    Hosts,
    /// Its etcd member belongs to another cluster than those of the other control planes.
    SeparateEtcd,
    /// etcd's data directory has no write-ahead log.
    NoEtcdData,
    /// This plugin of the package `kubernetes-cni`, which Flannel calls, is missing.
    CniPlugin(String),
    /// This file, which Flannel's pod writes when it starts, is missing.
    FlannelFile(String),
    /// Every address of the node's pod CIDR is reserved.
    NoPodAddresses,
    /// This file, which is the kubelet's `resolvConf`, is missing or a dangling link.
    ResolvConf(String),
}

impl Evidence {
    pub const SCRIPT: &str = "diagnose-node";

    /// Parses the script's output, and passes each quoted text through `redact`. Returns `None` if the
    /// output is incomplete.
    pub fn parse(output: &str, redact: impl Fn(&str) -> String) -> Option<Self> {
        if !output.lines().any(|line| line == "end") {
            return None;
        }

        let mut evidence = Self::default();
        for line in output.lines().take(MAX_LINES) {
            evidence.add(line, &|text| sanitize(text, &redact));
        }
        Some(evidence)
    }

    /// Adds one line of the form `KEY [SUBJECT] [TEXT]`, passing free text through `quote`. Returns
    /// `None` for an invalid line, which is ignored.
    fn add(&mut self, line: &str, quote: &impl Fn(&str) -> String) -> Option<()> {
        let (key, rest) = line.split_once(' ').unwrap_or((line, ""));
        let (subject, text) = rest.split_once(' ').unwrap_or((rest, ""));

        match key {
            "unit" | "container" => {
                let (state, error) = text.split_once(' ').unwrap_or((text, ""));
                self.failures.push(Failure {
                    component: plain_name(subject)?,
                    state: FailureState::parse(state)?,
                    error: quote(error),
                });
            }
            "log" => {
                // Errors arrive newest first, and a service exited with its newest error.
                let crash = self
                    .failures
                    .iter_mut()
                    .find(|failure| failure.component == subject && failure.has_crashed());
                if let Some(failure) = crash
                    && failure.error.is_empty()
                {
                    failure.error = quote(text);
                }
                self.errors.push((plain_name(subject)?, quote(text)));
            }

            "untracked" => self.is_untracked = true,
            "changed" => self.add_file(subject, FileChange::Changed)?,
            "missing" => self.add_file(subject, FileChange::Missing)?,
            "added" => self.add_file(subject, FileChange::Added)?,
            "diff" => {
                let file = self.files.iter_mut().find(|file| file.path == subject)?;
                file.diff.push(quote(text));
            }

            "obstacle" => self.obstacles.push((plain_name(subject)?, quote(text))),
            "no-cri" => {
                self.lacks_cri = true;
                let text = match quote(rest).as_str() {
                    "" => "containerd's CRI plugin is disabled".to_owned(),
                    error => format!("a plugin of containerd has failed: `{error}`"),
                };
                self.obstacles.push(("kubelet".to_owned(), text));
            }

            "api" => self.api_error = Some(quote(rest)),
            "unrouted" => {
                self.unrouted.insert(subject.parse().ok()?);
            }
            "silent" => {
                self.silent.insert(subject.parse().ok()?);
            }
            "firewall" => self.firewall.push(quote(rest)),
            "firewall-manager" => self.firewall_manager = plain_name(subject),
            "nameserver" => self.nameservers.push(subject.parse().ok()?),
            "resolver" => {
                self.resolvers
                    .insert(subject.parse().ok()?, text.parse().ok()?);
            }

            _ => {
                self.host.insert(HostChange::parse(key, subject)?);
            }
        }
        Some(())
    }

    fn add_file(&mut self, path: &str, change: FileChange) -> Option<()> {
        self.files.push(ChangedFile {
            path: plain_name(path)?,
            change,
            diff: Vec::new(),
        });
        Some(())
    }

    pub fn failure(&self, component: &str) -> Option<&Failure> {
        self.failures
            .iter()
            .find(|failure| failure.component == component)
    }

    /// Returns the crashed component on which the other crashed ones depend.
    pub fn first_crash(&self) -> Option<&Failure> {
        ["containerd", "kubelet"]
            .into_iter()
            .chain(CONTROL_PLANE_COMPONENTS)
            .chain(NETWORK_CONTAINERS)
            .filter_map(|component| self.failure(component))
            .find(|failure| failure.has_crashed())
    }

    /// Describes what keeps the node from becoming Ready, however long a step waits for it.
    pub fn lasting_failure(&self) -> Option<String> {
        let mut failures = self.failures.iter();
        let masked = failures.find(|failure| failure.state == FailureState::Masked);
        if let Some(failure) = masked.or_else(|| self.first_crash()) {
            return Some(failure.to_string());
        }

        let mut changes = self.host.iter();
        let hostname = changes.find(|change| matches!(change, HostChange::Hostname(_)));
        hostname.map(ToString::to_string)
    }

    /// Returns what keeps `component` from starting.
    pub fn obstacle(&self, component: &str) -> Option<&str> {
        let found = self.obstacles.iter().find(|(name, _)| name == component);
        found.map(|(_, text)| text.as_str())
    }

    /// Returns the changed files that configure `component`.
    pub fn files_of(&self, component: &str) -> Vec<&ChangedFile> {
        self.files
            .iter()
            .filter(|file| file.configures(component))
            .collect()
    }

    /// Lists everything that was found, one item per line.
    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.failures.iter().map(ToString::to_string).collect();
        lines.extend(self.obstacles.iter().map(|(_, text)| text.clone()));
        lines.extend(self.host.iter().map(ToString::to_string));
        lines.extend(self.files.iter().flat_map(ChangedFile::lines));

        if let Some(error) = &self.api_error {
            lines.push(format!("request to the API server: {error}"));
        }
        for (service, text) in &self.errors {
            lines.push(format!("{service} logged: {text}"));
        }
        lines
    }
}

/// Removes control characters and secrets from `text`, and limits its length.
fn sanitize(text: &str, redact: &impl Fn(&str) -> String) -> String {
    // Redact more than is kept: a secret that is cut off might no longer match a pattern.
    let printable: String = text
        .trim()
        // Without its tab, a key and its secret would become one word.
        .replace('\t', " ")
        .chars()
        .filter(|c| !c.is_control())
        .take(4 * MAX_TEXT_CHARS)
        .collect();
    redact(&printable).chars().take(MAX_TEXT_CHARS).collect()
}

/// Returns a name or path, unless it is too long or has unusual characters.
fn plain_name(name: &str) -> Option<String> {
    RemoteName::parse(name).map(String::from)
}

impl HostChange {
    fn parse(key: &str, subject: &str) -> Option<Self> {
        match key {
            "swap" => Some(Self::Swap),
            "module" => plain_name(subject).map(Self::Module),
            "hostname" => plain_name(subject).map(Self::Hostname),
            "hosts" => Some(Self::Hosts),
            "separate-etcd" => Some(Self::SeparateEtcd),
            "no-etcd-data" => Some(Self::NoEtcdData),
            "cni-plugin" => plain_name(subject).map(Self::CniPlugin),
            "flannel-file" => plain_name(subject).map(Self::FlannelFile),
            "no-pod-addresses" => Some(Self::NoPodAddresses),
            "resolv-conf" => plain_name(subject).map(Self::ResolvConf),
            _ => None,
        }
    }
}

impl Failure {
    pub const fn has_crashed(&self) -> bool {
        matches!(
            self.state,
            FailureState::Exited(_) | FailureState::OutOfMemory
        )
    }
}

impl FailureState {
    fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "oom" => Self::OutOfMemory,
            "stopped" | "absent" => Self::NotRunning,
            "masked" => Self::Masked,
            "hung" => Self::Hung,
            status => Self::Exited(status.trim_start_matches("exited:").parse().ok()?),
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ", self.component)?;
        match self.state {
            // A killed process logs nothing about that, so its last error would mislead.
            FailureState::Exited(137) => return f.write_str("is killed by SIGKILL"),
            FailureState::Exited(status) => write!(f, "exits with status {status}")?,
            FailureState::OutOfMemory => return f.write_str("is killed for lack of memory"),
            FailureState::NotRunning => f.write_str("is not running")?,
            FailureState::Masked => f.write_str("is masked in systemd")?,
            FailureState::Hung => f.write_str("is running, but does not respond")?,
        }

        match self.error.as_str() {
            "" => Ok(()),
            error => write!(f, ": `{error}`"),
        }
    }
}

impl ChangedFile {
    fn configures(&self, component: &str) -> bool {
        match self.path.strip_prefix(MANIFESTS) {
            // The kubelet also reads a copy such as `etcd.yaml.bak`.
            Some(name) => name.starts_with(component),
            None if self.path.contains("containerd") => component == "containerd",
            None => component == "kubelet",
        }
    }

    /// Describes the change, followed by the lines that differ.
    pub fn lines(&self) -> Vec<String> {
        [self.to_string()]
            .into_iter()
            .chain(self.diff.iter().cloned())
            .collect()
    }
}

impl fmt::Display for ChangedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let change = match self.change {
            FileChange::Changed => "differs from what pooldeck installed",
            FileChange::Missing => "is missing",
            FileChange::Added => "was not installed by pooldeck",
        };
        write!(f, "{} {change}", self.path)
    }
}

impl fmt::Display for HostChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Swap => f.write_str("swap is on"),
            Self::Module(name) => write!(f, "the kernel module {name} is not loaded"),
            Self::Hostname(name) => write!(f, "its host name has changed to {name}"),
            Self::CniPlugin(name) => write!(f, "the CNI plugin /opt/cni/bin/{name} is missing"),
            Self::FlannelFile(path) => write!(f, "{path}, which flannel writes, is missing"),
            Self::NoPodAddresses => f.write_str("every address of its pod CIDR is reserved"),
            Self::ResolvConf(path) => write!(
                f,
                "{path}, the kubelet's `resolvConf`, is missing or a dangling link, so no new pod can start"
            ),
            Self::Hosts => f.write_str("/etc/hosts has lost the entries that pooldeck added"),
            Self::NoEtcdData => f.write_str("its etcd member has lost its data directory"),
            Self::SeparateEtcd => f.write_str(
                "its etcd member has started a separate cluster, as after losing its data",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(output: &str) -> Option<Evidence> {
        Evidence::parse(output, |text| text.replace("hunter2", "(redacted)"))
    }

    #[test]
    fn first_crash_follows_the_dependencies() {
        let output = "container kube-apiserver 1 no etcd\nunit kubelet running\nlog kubelet old\n\
                      container etcd 2 failed to open database\nend";
        let evidence = parse(output).unwrap();
        let expected = "etcd exits with status 2: `failed to open database`";
        assert_eq!(evidence.first_crash().unwrap().to_string(), expected);
    }

    #[test]
    fn service_exits_with_its_newest_error() {
        let output = "unit kubelet exited:1\nlog kubelet bad hunter2\u{1b}\nlog kubelet old\nend";
        let expected = "kubelet exits with status 1: `bad (redacted)`";
        assert_eq!(parse(output).unwrap().failures[0].to_string(), expected);
    }

    #[test]
    fn killed_service_is_not_explained_by_its_log() {
        let evidence = parse("unit kubelet exited:137\nlog kubelet unrelated\nend").unwrap();
        assert_eq!(
            evidence.failures[0].to_string(),
            "kubelet is killed by SIGKILL"
        );
    }

    #[test]
    fn incomplete_output_and_unsafe_paths_are_ignored() {
        assert_eq!(parse("unit kubelet exited:1"), None);
        assert_eq!(parse("changed /etc/$(id)\nend"), Some(Evidence::default()));
    }
}
