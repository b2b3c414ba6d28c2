//! What a control plane outside the fleet's pools reports about its cluster, for `pool adopt`.
//!
//! The report comes from `assets/steps/standalone/discover-cluster.sh` and is untrusted. The planner
//! matches it against its own probes, and each host confirms the CA before it is claimed.

use std::{collections::BTreeMap, net::IpAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{MachineId, Role};

/// Longer than any valid name, address or image repository.
const MAX_VALUE_CHARS: usize = 320;

/// One attempt to describe a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discovery {
    pub at: Timestamp,
    /// The cluster, or why it could not be described.
    pub result: Result<DiscoveredCluster, String>,
}

/// A kubeadm cluster, as reported by one of its control planes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoveredCluster {
    /// SHA-256 of the CA certificate, as 64 hex digits.
    pub ca: String,
    pub settings: ClusterSettings,
    pub nodes: Vec<DiscoveredNode>,
    /// `ADDRESS:PORT` of each API server, by node name.
    pub api_servers: BTreeMap<String, String>,
    /// Client URL of each stacked etcd member, by node name.
    pub etcd_members: BTreeMap<String, String>,
    /// As `NAMESPACE/NAME`.
    pub daemon_sets: Vec<String>,
    pub has_coredns: bool,
    /// The nodes that run pods without tolerations.
    #[serde(default)]
    pub untainted: Vec<String>,
    /// File names in `/etc/kubernetes/manifests` of the control plane that reported.
    pub manifests: Vec<String>,
}

/// The fields of kubeadm's `ClusterConfiguration` that decide whether a cluster can be adopted. An
/// unset field is empty. The rest is not kept, because it may contain secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    pub version: String,
    pub endpoint: String,
    pub pod_subnet: String,
    pub service_subnet: String,
    pub image_repository: String,
    pub certificates_dir: String,
    pub etcd_data_dir: String,
    pub external_etcd: bool,
    /// Host paths that are mounted into control-plane pods through `extraVolumes`.
    pub host_paths: Vec<String>,
}

/// A Node object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiscoveredNode {
    pub name: String,
    pub machine: MachineId,
    pub role: Role,
    /// kubelet version, such as `v1.37.3`.
    pub version: String,
    /// For example `containerd://2.3.7`.
    pub runtime: String,
    /// The first `InternalIP`.
    pub address: Option<IpAddr>,
}

impl DiscoveredCluster {
    /// Parses the script's output.
    ///
    /// # Errors
    /// Describes the first part that is missing or malformed.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut cluster = Self::default();
        for line in text.lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            match fields[..] {
                ["configuration", encoded] => cluster.settings = ClusterSettings::parse(encoded)?,
                ["ca", hash] if hash.len() == 64 && hash.bytes().all(|c| c.is_ascii_hexdigit()) => {
                    hash.clone_into(&mut cluster.ca);
                }
                ["node", ref rest @ ..] => {
                    let Some(node) = parse_node(rest) else {
                        return Err(format!("invalid node entry `{}`", clean(line)));
                    };
                    cluster.nodes.push(node);
                }
                ["untainted", node] => cluster.untainted.push(clean(node)),
                ["kube-apiserver", node, address] => {
                    cluster.api_servers.insert(clean(node), clean(address));
                }
                ["etcd", node, url] => {
                    cluster.etcd_members.insert(clean(node), clean(url));
                }
                ["DaemonSet", name] => cluster.daemon_sets.push(clean(name)),
                ["Deployment", "kube-system/coredns"] => cluster.has_coredns = true,
                ["manifest", file] => cluster.manifests.push(clean(file)),
                // Only the last line proves that the output was not cut off.
                ["end"] if !cluster.ca.is_empty() && !cluster.settings.version.is_empty() => {
                    return Ok(cluster);
                }
                _ => (),
            }
        }

        Err("the description of the cluster is incomplete".to_owned())
    }
}

impl ClusterSettings {
    /// Extracts the settings from a `ClusterConfiguration` in base64-encoded YAML.
    fn parse(encoded: &str) -> Result<Self, String> {
        let bytes = STANDARD.decode(encoded).unwrap_or_default();
        // The parser's message could quote a secret.
        let config: Value = serde_yaml::from_slice(&bytes)
            .map_err(|_| "the ConfigMap `kubeadm-config` is not valid YAML")?;

        let text = |value: &Value| clean(value.as_str().unwrap_or_default());
        let volumes = ["apiServer", "controllerManager", "scheduler"]
            .into_iter()
            .filter_map(|component| config[component]["extraVolumes"].as_array())
            .flatten();

        Ok(Self {
            version: text(&config["kubernetesVersion"]),
            endpoint: text(&config["controlPlaneEndpoint"]),
            pod_subnet: text(&config["networking"]["podSubnet"]),
            service_subnet: text(&config["networking"]["serviceSubnet"]),
            image_repository: text(&config["imageRepository"]),
            certificates_dir: text(&config["certificatesDir"]),
            etcd_data_dir: text(&config["etcd"]["local"]["dataDir"]),
            external_etcd: config["etcd"]["external"].is_object(),
            host_paths: volumes.map(|volume| text(&volume["hostPath"])).collect(),
        })
    }
}

/// Parses the fields `NAME MACHINE ROLE VERSION RUNTIME ADDRESS...`.
fn parse_node(fields: &[&str]) -> Option<DiscoveredNode> {
    let [name, machine, role, version, runtime, addresses @ ..] = fields else {
        return None;
    };

    Some(DiscoveredNode {
        name: clean(name),
        machine: MachineId(clean(machine)),
        role: [Role::ControlPlane, Role::Worker]
            .into_iter()
            .find(|known| known.as_str() == *role)?,
        version: clean(version),
        runtime: clean(runtime),
        address: addresses.first().and_then(|address| address.parse().ok()),
    })
}

/// Truncates the value and removes control characters.
fn clean(value: &str) -> String {
    let printable = value.chars().filter(|c| !c.is_control());
    printable.take(MAX_VALUE_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_complete_report_only() {
        let config = "kubernetesVersion: v1.37.3\netcd: {external: {endpoints: [x]}}\n\
            apiServer: {extraArgs: [{name: a, value: hunter2}], extraVolumes: [{hostPath: /etc/audit}]}";
        let text = format!(
            "node s01 aa control-plane v1.37.3 containerd://2.3.7 10.0.0.1 fd00::1\n\
             kube-apiserver s01 10.0.0.1:6443\nconfiguration {}\nca {}\nend\n",
            STANDARD.encode(config),
            "0f".repeat(32)
        );
        let cluster = DiscoveredCluster::parse(&text).unwrap();
        assert!(cluster.settings.external_etcd);
        assert_eq!(cluster.settings.host_paths, ["/etc/audit"]);
        assert_eq!(cluster.nodes[0].address, "10.0.0.1".parse().ok());
        assert!(!format!("{cluster:?}").contains("hunter2"));
        for (from, to) in [
            ("end\n", ""),
            ("ca 0f", "ca $("),
            ("configuration ", "configuration !"),
            ("control-plane", "master"),
        ] {
            let broken = text.replace(from, to);
            assert!(DiscoveredCluster::parse(&broken).is_err(), "{from}");
        }
    }
}
