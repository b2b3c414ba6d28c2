//! `configure-endpoint.sh` and `publish-endpoint.sh`: moving a cluster to another API endpoint.

use serde_json::json;

use super::rollout::{PEER, fail_once, worker_step};
use crate::{
    fakes::{ADDRESS, NODE, System, kubeadm},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const OLD_API: &str = "web.pooldeck.internal:6443";
const NEW_API: &str = "192.0.2.100:8443";
const SAVED_HOSTS: &str = "/var/lib/pooldeck/kept/hosts";
const SITE_HOSTS: &str = "192.0.2.5 nas\n";
/// The components that use the endpoint, each with the name of its process.
const CLIENTS: [(&str, &str); 2] = [
    ("kubelet", "kubelet"),
    ("controller-manager", "kube-controller"),
];

fn configure(api: &str) -> Step {
    worker_step("configure-endpoint")
        .with("API", api)
        .with("ENDPOINT", api.split_once(':').unwrap().0)
        .with("ENDPOINT_IP", &format!("{ADDRESS} {PEER}"))
}

fn publish() -> Step {
    Step::new("publish-endpoint")
        .with("API", NEW_API)
        .with("REVISION", NEW_API)
}

fn kubeconfig(api: &str) -> String {
    format!("clusters:\n- cluster:\n    server: https://{api}\n")
}

fn kubeconfig_path(name: &str) -> String {
    format!("/etc/kubernetes/{name}.conf")
}

/// Returns the file with the kubeconfig that a process read when it started.
fn loaded_path(process: &str) -> String {
    format!("/run/{process}.loaded")
}

/// Returns a control plane whose scheduler uses the local API server.
fn node() -> Host {
    let mut host = Host::new();
    let root = host.root();
    root.install_command("/usr/bin/pkill");
    root.write("/etc/hosts", SITE_HOSTS);
    root.write(&kubeconfig_path("admin"), &kubeconfig(OLD_API));
    let local = kubeconfig(&format!("{ADDRESS}:6443"));
    root.write(&kubeconfig_path("scheduler"), &local);
    for (name, process) in CLIENTS {
        root.write(&kubeconfig_path(name), &kubeconfig(OLD_API));
        root.write(&loaded_path(process), &kubeconfig(OLD_API));
    }
    host.reply("get --raw=/version", Reply::out("{}"));
    host.fake(|call, _, root| {
        let (name, process) = CLIENTS.into_iter().find(|(_, process)| call.has(process))?;
        (call.program == "pkill" || call.has("try-restart")).then(|| {
            let text = root.read(&kubeconfig_path(name)).unwrap();
            root.write(&loaded_path(process), &text);
            Reply::ok()
        })
    });
    host
}

fn assert_kubeconfigs(host: &Host, api: &str) {
    let root = host.root();
    for name in ["admin", "kubelet", "controller-manager"] {
        assert_eq!(root.read(&kubeconfig_path(name)).unwrap(), kubeconfig(api));
    }
    for (_, process) in CLIENTS {
        let loaded = root.read(&loaded_path(process)).unwrap();
        assert_eq!(loaded, kubeconfig(api), "{process}");
    }
    let scheduler = root.read(&kubeconfig_path("scheduler")).unwrap();
    assert!(scheduler.contains(ADDRESS));
}

fn assert_hosts_are_saved(host: &Host) {
    let saved = host.root().read(SAVED_HOSTS).unwrap_or_default();
    assert!(saved.contains(PEER), "{saved}");
    let hosts = host.root().read("/etc/hosts").unwrap();
    assert_eq!(hosts, format!("{SITE_HOSTS}{saved}"));
}

/// Returns a cluster with kube-proxy and Flannel. Their rollouts are stuck on a `NotReady` node, so
/// only a deleted pod is replaced.
fn cluster() -> Host {
    let mut host = Host::control_plane();
    let system = &mut host.system;
    for (namespace, name) in [
        ("kube-public", "cluster-info"),
        ("kube-system", "kube-proxy"),
    ] {
        system.cluster.add(json!({
            "kind": "ConfigMap",
            "metadata": {"namespace": namespace, "name": name},
            "data": {"kubeconfig": kubeconfig(OLD_API)},
        }));
    }
    for (namespace, name, labels) in [
        (
            "kube-system",
            "kube-proxy",
            json!({"k8s-app": "kube-proxy"}),
        ),
        ("kube-flannel", "kube-flannel-ds", json!({"app": "flannel"})),
    ] {
        let owner = json!({"app.kubernetes.io/managed-by": "pooldeck"});
        system.cluster.add(json!({
            "kind": "DaemonSet",
            "metadata": {"namespace": namespace, "name": name, "labels": owner},
            "spec": {"template": {"metadata": {"labels": labels}}},
        }));
        replace_pod(name, system);
    }
    let mut stuck = system.cluster.get("Pod", "kube-proxy").unwrap().clone();
    stuck["metadata"]["name"] = json!("stuck");
    stuck["spec"]["nodeName"] = json!("s03");
    system.cluster.add(stuck);
    system.cluster.get_mut("Node", "s03").unwrap()["status"] = json!({});
    host.fake(delete_pod);
    host
}

/// Simulates the `DaemonSet` controller: creates one Ready pod for the `DaemonSet` called `name`.
/// The pod is also called `name`.
///
/// The pod's `data` field is a copy of the kube-proxy `ConfigMap`, so a test can see which endpoint it started with.
fn replace_pod(name: &str, system: &mut System) {
    let cluster = &mut system.cluster;
    let daemon_set = cluster.get("DaemonSet", name).unwrap();
    let mut pod = daemon_set["spec"]["template"].clone();
    pod["kind"] = json!("Pod");
    pod["metadata"]["name"] = json!(name);
    pod["metadata"]["namespace"] = daemon_set["metadata"]["namespace"].clone();
    pod["spec"]["nodeName"] = json!(NODE);
    pod["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    pod["data"] = cluster.get("ConfigMap", "kube-proxy").unwrap()["data"].clone();
    cluster.add(pod);
}

fn delete_pod(call: &Call, system: &mut System, _: &Root) -> Option<Reply> {
    let name = call.args.last().filter(|_| call.matches("delete pod"))?;
    replace_pod(name, system);
    Some(Reply::ok())
}

fn assert_published(host: &Host) {
    let configuration = kubeadm::configuration(&host.system).unwrap();
    assert_eq!(configuration["controlPlaneEndpoint"], NEW_API);
    let get = |kind, name| host.system.cluster.get(kind, name).unwrap();
    for (kind, name) in [("ConfigMap", "cluster-info"), ("Pod", "kube-proxy")] {
        assert_eq!(get(kind, name)["data"]["kubeconfig"], kubeconfig(NEW_API));
    }
    let variables = &get("Pod", "kube-flannel-ds")["spec"]["containers"][0]["env"];
    assert_eq!(variables[0]["value"], "192.0.2.100");
    assert_eq!(variables[1]["value"], "8443");
}

#[test]
fn components_use_the_new_endpoint_after_any_fault() {
    FaultSearch::new(node(), [configure(NEW_API)])
        .when_done(|host| assert_kubeconfigs(host, NEW_API))
        .slow()
        .run();
}

#[test]
fn lists_a_new_control_plane_after_any_fault() {
    FaultSearch::new(node(), [configure(OLD_API)])
        .always(|host| {
            let hosts = host.root().read("/etc/hosts").unwrap();
            assert!(hosts.starts_with(SITE_HOSTS));
        })
        .when_done(assert_hosts_are_saved)
        .slow()
        .run();
}

#[test]
fn keeps_the_kubeconfigs_if_the_endpoint_does_not_respond() {
    let mut host = node();
    host.reply("get --raw=/version", Reply::error("connection refused"));
    let outcome = host.attempt(&configure(NEW_API));
    outcome.assert_stopped("does not answer from this server");
    assert_kubeconfigs(&host, OLD_API);
}

#[test]
fn publishes_the_endpoint_after_any_fault() {
    FaultSearch::new(cluster(), [publish()])
        .always(|host| {
            let configuration = kubeadm::configuration(&host.system).unwrap();
            assert_eq!(configuration["kubernetesVersion"], "v1.36.8");
        })
        .when_done(assert_published)
        .within_one_run()
        .slow()
        .run();
}

#[test]
fn restarts_the_controller_manager_after_an_interruption() {
    let mut host = node();
    let interrupted = "set -e; pkill() { exit 137; }; apply";
    assert_eq!(host.shell(&configure(NEW_API), interrupted).code, 137);
    host.execute(&configure(NEW_API)).assert_done();
    assert_kubeconfigs(&host, NEW_API);
}

#[test]
fn is_not_done_until_the_hosts_are_saved_for_the_next_boot() {
    let mut host = node();
    fail_once(&mut host, "mv kept/hosts");
    let outcome = host.attempt(&configure(OLD_API));
    outcome.assert_stopped("cannot write");
    host.execute(&configure(OLD_API)).assert_done();
    assert_hosts_are_saved(&host);
}
