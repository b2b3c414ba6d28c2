//! Generates kubeadm v1beta4 configuration (Kubernetes 1.31 and later) as JSON, which is valid
//! YAML.
//!
//! Versions and addresses are always explicit. Tokens and keys are added on the host.

use serde_json::{Value, json};

use super::repos::ResolvedRepos;
use crate::model::{Member, Pool, Role, ServerName};

const API: &str = "kubeadm.k8s.io/v1beta4";
const SOCKET: &str = "unix:///run/containerd/containerd.sock";
/// The API server port.
const PORT: u16 = 6443;

/// Returns the configuration documents for `kubeadm init`.
pub(crate) fn init(
    pool: &Pool,
    name: &ServerName,
    member: &Member,
    repos: &ResolvedRepos,
) -> String {
    let init = json!({
        "apiVersion": API,
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": member.address, "bindPort": PORT},
        "nodeRegistration": registration(name, member),
        "patches": {"directory": "/run/pooldeck/init/patches"},
        // This phase would print a bootstrap token.
        "skipPhases": ["show-join-command"],
        // Slow disks can take minutes. The step timeout exceeds the sum of these.
        "timeouts": {
            "controlPlaneComponentHealthCheck": "4m0s",
            "kubeletHealthCheck": "2m0s",
            "kubernetesAPICall": "1m0s",
            "etcdAPICall": "2m0s",
        },
    });
    let mut cluster = json!({
        "apiVersion": API,
        "kind": "ClusterConfiguration",
        "clusterName": pool.name.as_str(),
        "kubernetesVersion": pool.version,
        // Set even for one control plane: it cannot be added later.
        "controlPlaneEndpoint": format!("{}:{PORT}", pool.endpoint()),
        "apiServer": {"certSANs": [pool.endpoint(), member.address]},
        "networking": {
            "podSubnet": pool.pod_cidr,
            "serviceSubnet": pool.service_cidr,
            "dnsDomain": "cluster.local",
        },
        "controllerManager": {"extraArgs": [
            // The planner assigns node CIDRs, so routes are known in advance.
            {"name": "allocate-node-cidrs", "value": "false"},
            // Each controller requests a service account at startup. At the default 20 QPS that
            // delayed the first pod by five seconds.
            {"name": "kube-api-qps", "value": "100"},
            {"name": "kube-api-burst", "value": "200"},
        ]},
        "etcd": {"local": {"dataDir": "/var/lib/etcd"}},
    });
    if repos.custom_images {
        // With a custom repository kubeadm pulls `coredns` instead of `coredns/coredns`.
        cluster["imageRepository"] = json!(repos.images);
    }
    let kubelet = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "cgroupDriver": "systemd",
        "serializeImagePulls": false,
    });
    join_documents(&[init, cluster, kubelet])
}

/// Returns the configuration for `kubeadm join`.
///
/// The script writes the discovery file and replaces the `POOLDECK_KEY` placeholder with the
/// certificate key.
pub(crate) fn join(name: &ServerName, member: &Member) -> String {
    let mut join = json!({
        "apiVersion": API,
        "kind": "JoinConfiguration",
        "discovery": {"file": {"kubeConfigPath": "/run/pooldeck/join/discovery.conf"}},
        "nodeRegistration": registration(name, member),
        "patches": {"directory": "/run/pooldeck/join/patches"},
        "timeouts": {
            "discovery": "1m0s",
            "tlsBootstrap": "2m0s",
            "kubeletHealthCheck": "2m0s",
            "kubernetesAPICall": "1m0s",
        },
    });
    if member.role == Role::ControlPlane {
        join["controlPlane"] = json!({
            "localAPIEndpoint": {"advertiseAddress": member.address, "bindPort": PORT},
            "certificateKey": "POOLDECK_KEY",
        });
    }
    join_documents(&[join])
}

fn registration(name: &ServerName, member: &Member) -> Value {
    json!({
        "name": name.as_str(),
        "criSocket": SOCKET,
        "imagePullPolicy": "IfNotPresent",
        "imagePullSerial": false,
        "kubeletExtraArgs": [{"name": "node-ip", "value": member.address}],
    })
}

fn join_documents(documents: &[Value]) -> String {
    let texts: Vec<String> = documents.iter().map(Value::to_string).collect();
    texts.join("\n---\n")
}
