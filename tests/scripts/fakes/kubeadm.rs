//! `kubeadm`, and the files that it creates on a control plane.

use serde_json::{Value, json};

use super::{NODE, System, systemd};
use crate::harness::{Call, Host, Reply, Root};

pub const MANIFESTS: &str = "/etc/kubernetes/manifests";
pub const PKI: &str = "/etc/kubernetes/pki";
/// The static pods whose image tag is the Kubernetes version.
pub const COMPONENTS: [&str; 3] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
pub const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";
/// Names the phase after which the next `kubeadm init` or `kubeadm join` fails.
const LAST_PHASE: &str = "/run/kubeadm-last-phase";

impl Host {
    /// Returns a server that has the packages of a node, and is in no cluster.
    pub fn prepared() -> Self {
        let mut host = Self::new();
        host.root().remove("/etc/kubernetes");
        host.system.cluster.remove("Node", NODE);
        host.system.systemd.active.remove("kubelet");
        host.system.systemd.enabled.remove("kubelet");
        host
    }
}

/// Makes the next [`run_phases`] fail after `phase`.
pub fn fail_after(phase: &str, root: &Root) {
    root.write(LAST_PHASE, phase);
}

/// Calls `run` for each phase of a kubeadm command, up to the one given to [`fail_after`].
pub fn run_phases(phases: &[&str], root: &Root, mut run: impl FnMut(&str)) -> Reply {
    for phase in phases {
        run(phase);
        if root.read(LAST_PHASE).as_deref() == Some(phase) {
            root.remove(LAST_PHASE);
            return Reply::error("error: context deadline exceeded");
        }
    }
    Reply::ok()
}

/// Starts the kubelet, which creates its Node.
pub fn register_node(system: &mut System) {
    (system.cluster).add(json!({"kind": "Node", "metadata": {"name": NODE}}));
    systemd::start("kubelet", system);
}

/// Sets a top-level field of the `ClusterConfiguration` in kubeadm-config.
pub fn configure(system: &mut System, field: &str, value: Value) {
    let mut configuration = configuration(system).unwrap_or_else(|| json!({}));
    configuration[field] = value;
    system.cluster.add(json!({
        "kind": "ConfigMap",
        "metadata": {"namespace": "kube-system", "name": "kubeadm-config"},
        "data": {"ClusterConfiguration": serde_yaml::to_string(&configuration).unwrap()},
    }));
}

/// Returns the `ClusterConfiguration` in kubeadm-config.
pub fn configuration(system: &System) -> Option<Value> {
    let config_map = system.cluster.get("ConfigMap", "kubeadm-config")?;
    serde_yaml::from_str(config_map["data"]["ClusterConfiguration"].as_str()?).ok()
}

/// Returns the manifest of a static pod.
pub fn manifest(component: &str, root: &Root) -> Option<String> {
    root.read(&format!("{MANIFESTS}/{component}.yaml"))
}

/// Sets the version in the existing manifests, and adds the API server's `extraArgs`.
pub fn update_manifests(configuration: &Value, root: &Root) {
    let version = configuration["kubernetesVersion"].as_str().unwrap();
    for component in COMPONENTS {
        let Some(old) = manifest(component, root) else {
            continue;
        };
        let (before, image) = old.split_once("    image: ").unwrap();
        let (_, after) = image.split_once('\n').unwrap();
        let flags = configuration["apiServer"]["extraArgs"].as_array();
        let flags = flags.into_iter().flatten().map(|flag| {
            let [name, value] = ["name", "value"].map(|key| flag[key].as_str().unwrap());
            format!("    - --{name}={value}\n")
        });
        let flags: String = flags
            .filter(|flag| component == "kube-apiserver" && !before.contains(flag))
            .collect();
        root.write(
            &format!("{MANIFESTS}/{component}.yaml"),
            &format!("{before}{flags}    image: registry.k8s.io/{component}:{version}\n{after}"),
        );
    }
}

/// Writes a certificate and its key, unless they exist. Each has its file name and the `certSANs`.
fn write_certificate(name: &str, configuration: &Value, root: &Root) {
    let directory = configuration["certificatesDir"].as_str().unwrap_or(PKI);
    let names = &configuration["apiServer"]["certSANs"];
    for extension in ["key", "crt"] {
        let file = format!("{}.{extension}", name.replace("etcd-", "etcd/"));
        let path = format!("{directory}/{file}");
        if !root.exists(&path) {
            root.write(&path, &format!("{file} {names}\n"));
        }
    }
}

pub(super) fn reply(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    let own_version = format!("v{}", system.packages.upstream_version("kubeadm")?);
    let from_file = || {
        let text = root.read(call.option("--config")?)?;
        serde_yaml::from_str::<Value>(text.split("\n---\n").next()?).ok()
    };
    let images = || {
        let configuration = from_file().unwrap_or_default();
        let version = configuration["kubernetesVersion"].as_str();
        let version = version.or(call.option("--kubernetes-version"))?;
        let names = COMPONENTS.into_iter().chain(["kube-proxy"]);
        let images = names.map(|name| format!("registry.k8s.io/{name}:{version}"));
        let pause = "registry.k8s.io/pause:3.10".to_owned();
        Some(images.chain([pause]).collect::<Vec<_>>())
    };
    let with_value = [
        "--config",
        "--cri-socket",
        "--image-repository",
        "--kubernetes-version",
        "-o",
    ];
    match call.operands(&with_value)[..] {
        ["version"] => Some(Reply::lines([own_version])),
        ["config", "images", "list"] => Some(Reply::lines(images()?)),
        ["config", "images", "pull"] => {
            system.runtime.images.extend(images()?);
            Some(Reply::ok())
        }
        ["init", "phase", "certs", name] => {
            write_certificate(name, &from_file()?, root);
            Some(Reply::ok())
        }
        ["reset"] => Some(reset(call, system, root)),
        ["upgrade", "apply", version] if version != own_version => Some(Reply::error(
            "error: the version is higher than that of kubeadm",
        )),
        ["upgrade", "apply", version] => {
            configure(system, "kubernetesVersion", version.into());
            upgrade_node(call, system, root)
        }
        ["upgrade", "node", ..] if !call.has("--dry-run") => upgrade_node(call, system, root),
        _ => None,
    }
}

/// Stops the node and deletes its files. This assumes the worst: it overlooks every mount.
fn reset(call: &Call, system: &mut System, root: &Root) -> Reply {
    system.systemd.active.remove("kubelet");
    for directory in [MANIFESTS, PKI, "/var/lib/kubelet"] {
        root.remove(directory);
        root.create_dir(directory);
    }
    for name in ["admin", "bootstrap-kubelet", "kubelet", "super-admin"] {
        root.remove(&format!("/etc/kubernetes/{name}.conf"));
    }
    if call.option("--skip-phases") != Some("remove-etcd-member") {
        root.remove("/var/lib/etcd/member");
    }
    Reply::ok()
}

/// Rewrites the node's files from the cluster's configuration.
fn upgrade_node(call: &Call, system: &System, root: &Root) -> Option<Reply> {
    let configuration = configuration(system)?;
    update_manifests(&configuration, root);
    if !call.has("phase") && call.option("--skip-phases") != Some("kubelet-config") {
        let version = configuration["kubernetesVersion"].as_str()?;
        root.write(KUBELET_CONFIG, &format!("# kubeadm {version}\n"));
    }
    Some(Reply::ok())
}
