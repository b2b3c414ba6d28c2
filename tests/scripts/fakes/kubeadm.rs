//! `kubeadm`, and the files that it creates on a control plane.

use serde_json::{Value, json};

use super::{NODE, System};
use crate::harness::{Call, Reply, Root};

pub const MANIFESTS: &str = "/etc/kubernetes/manifests";
pub const PKI: &str = "/etc/kubernetes/pki";
/// The static pods whose image tag is the Kubernetes version.
pub const COMPONENTS: [&str; 3] = [
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];
pub const KUBELET_CONFIG: &str = "/var/lib/kubelet/config.yaml";

/// Stores a `ClusterConfiguration` in kubeadm-config. `api_server` may have `extraArgs` and `certSANs`.
pub fn configure(system: &mut System, version: &str, api_server: &Value) {
    let configuration = json!({
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version,
        "certificatesDir": PKI,
        "apiServer": api_server,
    });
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

/// Makes the host a control plane of v1.36.8, with manifests, a serving certificate and Ready pods.
pub fn init(system: &mut System, root: &Root) {
    configure(system, "v1.36.8", &json!({}));
    let configuration = configuration(system).unwrap();
    write_manifests(&configuration, root);
    write_certificate("apiserver", &configuration, root);
    for component in COMPONENTS {
        system.cluster.add(json!({
            "kind": "Pod",
            "metadata": {"namespace": "kube-system", "name": format!("{component}-{NODE}")},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        }));
    }
}

/// Returns the image tag in a static pod's manifest.
pub fn manifest_version(component: &str, root: &Root) -> Option<String> {
    let manifest = root.read(&format!("{MANIFESTS}/{component}.yaml"))?;
    Some(manifest.lines().next()?.rsplit(':').next()?.to_owned())
}

/// Writes the static pods. Each has its image in the first line, followed by its flags.
pub fn write_manifests(configuration: &Value, root: &Root) {
    let version = configuration["kubernetesVersion"].as_str().unwrap();
    let etcd = "    image: registry.k8s.io/etcd:3.6.5-0\n";
    root.write(&format!("{MANIFESTS}/etcd.yaml"), etcd);
    for component in COMPONENTS {
        let mut lines = vec![format!(
            "    image: registry.k8s.io/{component}:{version}\n"
        )];
        if component == "kube-apiserver" {
            let flags = configuration["apiServer"]["extraArgs"].as_array();
            lines.extend(flags.into_iter().flatten().map(|flag| {
                let [name, value] = ["name", "value"].map(|key| flag[key].as_str().unwrap());
                format!("    - --{name}={value}\n")
            }));
        }
        root.write(&format!("{MANIFESTS}/{component}.yaml"), &lines.concat());
    }
}

/// Writes a certificate and its key, unless they exist. Both contain the names, so a pair is equal.
fn write_certificate(name: &str, configuration: &Value, root: &Root) {
    let directory = configuration["certificatesDir"].as_str().unwrap();
    let names = &configuration["apiServer"]["certSANs"];
    for extension in ["key", "crt"] {
        let path = format!("{directory}/{}.{extension}", name.replace("etcd-", "etcd/"));
        if !root.exists(&path) {
            root.write(&path, &format!("{name} {names}\n"));
        }
    }
}

pub(super) fn reply(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    let own_version = format!("v{}", system.packages.upstream_version("kubeadm")?);
    let from_file = || {
        let text = root.read(call.option("--config")?)?;
        serde_yaml::from_str::<Value>(text.split("\n---\n").next()?).ok()
    };
    let with_value = [
        "--config",
        "--image-repository",
        "--kubernetes-version",
        "-o",
    ];
    match call.operands(&with_value)[..] {
        ["version"] => Some(Reply::lines([own_version])),
        ["config", "images", "list"] => {
            let configuration = from_file().unwrap_or_default();
            let version = configuration["kubernetesVersion"].as_str();
            let version = version.or(call.option("--kubernetes-version"))?;
            let names = COMPONENTS.into_iter().chain(["kube-proxy"]);
            let images = names.map(|name| format!("registry.k8s.io/{name}:{version}"));
            let pause = "registry.k8s.io/pause:3.10".to_owned();
            Some(Reply::lines(images.chain([pause])))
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
            configure(system, version, &configuration(system)?["apiServer"]);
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
    if manifest_version("kube-apiserver", root).is_some() {
        write_manifests(&configuration, root);
    }
    if !call.has("phase") && call.option("--skip-phases") != Some("kubelet-config") {
        let version = configuration["kubernetesVersion"].as_str()?;
        root.write(KUBELET_CONFIG, &format!("# kubeadm {version}\n"));
    }
    Some(Reply::ok())
}
