//! The files and state of a control plane, as `kubeadm init` leaves them.

use serde_json::json;

use super::{ADDRESS, NODE};
use crate::harness::Host;

/// The names and addresses of the control planes, starting with the host.
pub const CONTROL_PLANES: [(&str, &str); 3] = [
    (NODE, ADDRESS),
    ("s02", "192.0.2.12"),
    ("s03", "192.0.2.13"),
];

/// The static pods of a control plane.
pub const STATIC_PODS: [&str; 4] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

const KEY_PAIRS: &str = "ca apiserver apiserver-etcd-client apiserver-kubelet-client front-proxy-ca \
    front-proxy-client etcd/ca etcd/healthcheck-client etcd/peer etcd/server";

const CLUSTER_CONFIGURATION: &str = "apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
controlPlaneEndpoint: web.pooldeck.internal:6443
etcd:
  local:
    dataDir: /var/lib/etcd
kubernetesVersion: v1.36.8
";

impl Host {
    /// Returns the first of the three healthy [`CONTROL_PLANES`] of a cluster with stacked etcd.
    pub fn control_plane() -> Self {
        let mut host = Self::new();
        let root = host.root();
        for name in KEY_PAIRS.split_whitespace() {
            for file in [format!("{name}.crt"), format!("{name}.key")] {
                root.write(&format!("/etc/kubernetes/pki/{file}"), &format!("{file}\n"));
            }
        }
        root.write("/etc/kubernetes/pki/sa.key", "sa.key\n");
        let kubeconfig = root.read("/etc/kubernetes/kubelet.conf").unwrap();
        for name in ["admin", "controller-manager", "scheduler"] {
            root.write(&format!("/etc/kubernetes/{name}.conf"), &kubeconfig);
        }
        for name in STATIC_PODS {
            let path = format!("/etc/kubernetes/manifests/{name}.yaml");
            root.write(&path, &manifest(name));
        }
        root.write("/var/lib/etcd/member/snap/db", "live data\n");
        root.write("/var/lib/pooldeck/made", "kubernetes\netcd\njoined\n");

        let system = &mut host.system;
        for (name, address) in CONTROL_PLANES {
            system.etcd.add(address);
            system.listening.insert(format!("{address}:6443"));
            let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            let known = system.cluster.get("Node", name).cloned();
            let mut node = known.unwrap_or_else(|| json!({"kind": "Node", "status": ready}));
            let labels = json!({"node-role.kubernetes.io/control-plane": ""});
            node["metadata"] = json!({"name": name, "labels": labels});
            system.cluster.add(node);
        }
        system.cluster.add(json!({
            "kind": "ConfigMap",
            "metadata": {"namespace": "kube-system", "name": "kubeadm-config"},
            "data": {"ClusterConfiguration": CLUSTER_CONFIGURATION},
        }));
        host
    }
}

fn manifest(name: &str) -> String {
    let (flag, tag) = match name {
        "etcd" => ("--data-dir=/var/lib/etcd", "3.6.8-0"),
        _ => ("--bind-address=0.0.0.0", "v1.36.8"),
    };
    format!(
        "apiVersion: v1
kind: Pod
metadata:
  labels:
    component: {name}
  name: {name}
  namespace: kube-system
spec:
  containers:
  - command:
    - {name}
    - {flag}
    image: registry.k8s.io/{name}:{tag}
    name: {name}
"
    )
}
