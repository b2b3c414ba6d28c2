//! Generates kubeadm v1beta4 configuration (Kubernetes 1.31 and later) as JSON, which is valid
//! YAML.
//!
//! Versions and addresses are always explicit. Tokens and keys are added on the host.

use pooldeck_model::{
    Endpoint, Member, Pool, Role, STARTUP_TAINT, ServerName, pool::endpoint::API_PORT,
};
use serde_json::{Value, json};

use super::{repos::ResolvedRepos, reservation::Reservation, security};

const API: &str = "kubeadm.k8s.io/v1beta4";
const SOCKET: &str = "unix:///run/containerd/containerd.sock";
const KUBELET_API: &str = "kubelet.config.k8s.io/v1beta1";

/// The directory of the API server's configuration files.
pub(crate) const API_SERVER_FILES: &str = "/etc/kubernetes/apiserver";

/// The secure defaults. `assets/steps/provision/init.sh` writes the files. The audit log takes at most 1.1 GB.
const API_SERVER_ARGS: [(&str, &str); 7] = [
    (
        "encryption-provider-config",
        "/etc/kubernetes/apiserver/encryption.yaml",
    ),
    (
        "admission-control-config-file",
        "/etc/kubernetes/apiserver/admission.yaml",
    ),
    (
        "audit-policy-file",
        "/etc/kubernetes/apiserver/audit-policy.yaml",
    ),
    ("audit-log-path", "/var/log/kube-apiserver/audit.log"),
    ("audit-log-maxsize", "100"),
    ("audit-log-maxbackup", "10"),
    ("audit-log-maxage", "30"),
];

fn host_directory(name: &str, path: &str, read_only: bool) -> Value {
    json!({
        "name": name,
        "hostPath": path,
        "mountPath": path,
        "readOnly": read_only,
        "pathType": "DirectoryOrCreate",
    })
}

pub(crate) fn api_server_files_volume() -> Value {
    host_directory("pooldeck-config", API_SERVER_FILES, true)
}

/// Returns the configuration documents for `kubeadm init`.
pub(crate) fn init(
    pool: &Pool,
    name: &ServerName,
    member: &Member,
    repos: &ResolvedRepos,
) -> String {
    join_documents(&init_documents(pool, name, member, repos))
}

/// The kubeadm documents of a restored control plane, as JSON.
pub(crate) struct RestoreConfiguration {
    /// The `InitConfiguration`.
    pub init: String,
    /// A merge patch for the backup's `ClusterConfiguration`.
    pub cluster_patch: String,
    /// The `ClusterConfiguration` to use if the backup has none.
    pub cluster_fallback: String,
}

/// Returns the documents that adapt a backup's configuration to the control plane `name`.
pub(crate) fn restore(
    pool: &Pool,
    name: &ServerName,
    member: &Member,
    repos: &ResolvedRepos,
) -> RestoreConfiguration {
    let [init, fallback, ..] = init_documents(pool, name, member, repos);
    let is_direct = matches!(pool.endpoint, Endpoint::Direct(_));
    let patch = json!({
        "kubernetesVersion": pool.version,
        "controlPlaneEndpoint": (!is_direct).then(|| pool.api()),
        "imageRepository": repos.images,
    });

    RestoreConfiguration {
        init: init.to_string(),
        cluster_patch: patch.to_string(),
        cluster_fallback: fallback.to_string(),
    }
}

/// Returns the `InitConfiguration`, `ClusterConfiguration`, `KubeletConfiguration` and
/// `KubeProxyConfiguration`, in that order.
fn init_documents(
    pool: &Pool,
    name: &ServerName,
    member: &Member,
    repos: &ResolvedRepos,
) -> [Value; 4] {
    let init = json!({
        "apiVersion": API,
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": member.address, "bindPort": API_PORT},
        "nodeRegistration": registration(name, member),
        "patches": {"directory": "/etc/kubernetes/patches"},
        // This phase would print a bootstrap token.
        "skipPhases": ["show-join-command"],
        // Slow disks can take minutes. The step timeout exceeds the sum of these.
        "timeouts": {
            "controlPlaneComponentHealthCheck": "4m0s",
            "kubeletHealthCheck": "2m0s",
            // kubeadm's first call also waits for etcd and the API server to start.
            "kubernetesAPICall": "4m0s",
            "etcdAPICall": "2m0s",
        },
    });

    let kubelet = json!({
        "apiVersion": KUBELET_API,
        "kind": "KubeletConfiguration",
        "cgroupDriver": "systemd",
        "serializeImagePulls": false,
        "failCgroupV1": !pool.repos.allow_cgroup_v1,
    });

    let kube_proxy = pool.repos.kube_proxy_configuration.apply(json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
    }));

    let cluster = cluster_configuration(pool, member, repos);
    let cluster = security::cluster_overrides(pool).apply(cluster);
    [init, cluster, kubelet, kube_proxy]
}

/// Returns the `ClusterConfiguration` of a pool that `member` creates, without the overrides.
pub(crate) fn cluster_configuration(pool: &Pool, member: &Member, repos: &ResolvedRepos) -> Value {
    let mut cluster = json!({
        "apiVersion": API,
        "kind": "ClusterConfiguration",
        "clusterName": pool.name.as_str(),
        "kubernetesVersion": pool.version,
        // Set even for one control plane: it cannot be added later.
        "controlPlaneEndpoint": pool.api(),
        "apiServer": {
            "certSANs": [pool.internal_name(), member.address],
            "extraArgs": API_SERVER_ARGS.map(|(name, value)| json!({"name": name, "value": value})),
            "extraVolumes": [
                api_server_files_volume(),
                host_directory("pooldeck-audit-log", "/var/log/kube-apiserver", false),
            ],
        },
        "networking": {
            "podSubnet": pool.pod_cidr,
            "serviceSubnet": pool.service_cidr,
            "dnsDomain": "cluster.local",
        },
        "controllerManager": {"extraArgs": [
            // Each controller requests a service account at startup. At the default 20 QPS that
            // delayed the first pod by five seconds.
            {"name": "kube-api-qps", "value": "100"},
            {"name": "kube-api-burst", "value": "200"},
        ]},
        "etcd": {"local": {"dataDir": "/var/lib/etcd"}},
    });

    if pool.repos.images.is_some() {
        // With a custom repository kubeadm pulls `coredns` instead of `coredns/coredns`.
        cluster["imageRepository"] = json!(repos.images);
    }
    cluster
}

/// Returns a node's reservations and the operator's overrides, for the kubelet's `--config-dir`.
///
/// `kubeadm upgrade` rewrites the kubelet's main configuration file, but keeps its flags.
pub(crate) fn kubelet_drop_in(member: &Member, pool: &Pool) -> String {
    let mut kubelet = Reservation::of(member.capacity).patch();
    kubelet["apiVersion"] = json!(KUBELET_API);
    kubelet["kind"] = json!("KubeletConfiguration");
    // The setting may have changed since the cluster was created.
    kubelet["failCgroupV1"] = json!(!pool.repos.allow_cgroup_v1);
    security::kubelet_overrides(pool).apply(kubelet).to_string()
}

/// Returns a drop-in with only the operator's overrides, or an empty string if there are none.
pub(crate) fn kubelet_overrides(pool: &Pool) -> String {
    let empty = json!({"apiVersion": KUBELET_API, "kind": "KubeletConfiguration"});
    let kubelet = security::kubelet_overrides(pool).apply(empty.clone());
    if kubelet == empty {
        String::new()
    } else {
        kubelet.to_string()
    }
}

/// Returns the configuration for `kubeadm join`.
///
/// The script writes the discovery file and replaces the `POOLDECK_KEY` placeholder with the
/// certificate key.
pub(crate) fn join(name: &ServerName, member: &Member, tainted: bool) -> String {
    let mut join = json!({
        "apiVersion": API,
        "kind": "JoinConfiguration",
        "discovery": {"file": {"kubeConfigPath": "/run/pooldeck/join/discovery.conf"}},
        "nodeRegistration": registration(name, member),
        "timeouts": {
            "discovery": "1m0s",
            "tlsBootstrap": "2m0s",
            "kubeletHealthCheck": "2m0s",
            "kubernetesAPICall": "1m0s",
        },
    });

    if member.role == Role::ControlPlane {
        join["controlPlane"] = json!({
            "localAPIEndpoint": {"advertiseAddress": member.address, "bindPort": API_PORT},
            "certificateKey": "POOLDECK_KEY",
        });
    }

    if tainted {
        join["nodeRegistration"]["taints"] =
            json!([{"key": STARTUP_TAINT, "effect": "NoSchedule"}]);
    }
    join_documents(&[join])
}

fn registration(name: &ServerName, member: &Member) -> Value {
    json!({
        "name": name.as_str(),
        "criSocket": SOCKET,
        "imagePullPolicy": "IfNotPresent",
        "imagePullSerial": false,
        "kubeletExtraArgs": [
            // kubeadm adds this only if the host name differs already, but it can change at any boot.
            {"name": "hostname-override", "value": name.as_str()},
            {"name": "node-ip", "value": member.address},
            {"name": "config-dir", "value": "/etc/kubernetes/kubelet.conf.d"},
        ],
    })
}

fn join_documents(documents: &[Value]) -> String {
    let texts: Vec<String> = documents.iter().map(Value::to_string).collect();
    texts.join("\n---\n")
}
