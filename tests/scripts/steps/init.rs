//! `init.sh`: creating a cluster on its first control plane.

use pooldeck_model::ScriptVerb;
use serde_json::json;

use crate::{
    fakes::{
        ADDRESS, Cluster, NODE, STATIC_PODS, System,
        kubeadm::{self, MANIFESTS},
    },
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const ADMIN_CONF: &str = "/etc/kubernetes/admin.conf";
const ENCRYPTION: &str = "/etc/kubernetes/apiserver/encryption.yaml";
/// The fake's etcd data, which is a copy of the [`ENCRYPTION`] that it was written with.
const DATA: &str = "/var/lib/etcd/member/snap/db";
const PHASES: [&str; 6] = [
    "certs",
    "kubeconfig",
    "control-plane",
    "kubelet-start",
    "bootstrap-token",
    "addon",
];

fn init() -> Step {
    Step::new("init")
        .with("API", "api.example:6443")
        .with("KUBEADM", "kind: InitConfiguration")
        .with("KUBELET_PATCH", "{}")
}

fn prepared_host() -> Host {
    let mut host = Host::prepared();
    host.fake(|call, system, root| {
        if call.program == "kubeadm" && call.has("init") {
            return Some(run_kubeadm(call, system, root));
        }
        let is_serving = root.exists(ADMIN_CONF) && root.exists(DATA);
        (call.program == "kubectl" && !is_serving).then(|| Reply::error("connection refused"))
    });
    host
}

fn run_kubeadm(call: &Call, system: &mut System, root: &Root) -> Reply {
    assert!(root.exists(call.option("--config").unwrap()));
    if root.exists(DATA) || !root.list(MANIFESTS).is_empty() {
        return Reply::error("[ERROR DirAvailable--var-lib-etcd]: /var/lib/etcd is not empty");
    }
    kubeadm::run_phases(&PHASES, root, |phase| match phase {
        "certs" => root.write("/etc/kubernetes/pki/ca.crt", ""),
        "kubeconfig" => {
            root.write(ADMIN_CONF, "server: https://api.example:6443\n");
            let local = format!("server: https://{ADDRESS}:6443\n");
            root.write("/etc/kubernetes/kubelet.conf", &local);
        }
        "control-plane" => {
            for name in STATIC_PODS {
                root.write(&format!("{MANIFESTS}/{name}.yaml"), "");
            }
        }
        "kubelet-start" => {
            root.write(DATA, &root.read(ENCRYPTION).unwrap());
            system.cluster = Cluster::default();
            kubeadm::register_node(system);
        }
        "bootstrap-token" => system.cluster.add(json!({
            "kind": "Secret",
            "metadata": {"namespace": "kube-system", "name": "bootstrap-token-abcdef"},
            "type": "bootstrap.kubernetes.io/token",
        })),
        _ => (system.cluster).add(json!({"kind": "DaemonSet", "metadata": {"name": "kube-proxy"}})),
    })
}

fn assert_initialized(host: &Host) {
    let (system, root) = (&host.system, host.root());
    assert!(system.cluster.get("Node", NODE).is_some());
    assert!(system.cluster.get("DaemonSet", "kube-proxy").is_some());
    assert!(system.systemd.is_active("kubelet") && system.systemd.enabled.contains("kubelet"));
    assert_eq!(root.read(DATA), root.read(ENCRYPTION));
    // This marker keeps a later attempt from deleting the data.
    let markers = root.read("/var/lib/pooldeck/made").unwrap();
    assert!(markers.contains("initialised"));
    assert!(!root.exists("/run/pooldeck/init"));
}

/// Returns a host on which `kubeadm init` failed after `phase`.
fn host_failed_after(phase: &str) -> Host {
    let mut host = prepared_host();
    kubeadm::fail_after(phase, host.root());
    host.attempt(&init()).assert_stopped("kubeadm init failed");
    host
}

#[test]
fn creates_a_complete_cluster_after_any_fault() {
    FaultSearch::new(prepared_host(), [init()])
        .slow()
        .when_done(assert_initialized)
        .run();
}

#[test]
fn ready_api_server_without_addons_is_initialized_again() {
    let mut host = host_failed_after("bootstrap-token");
    host.execute(&init()).assert_done();
    assert_initialized(&host);
    let token = host.system.cluster.get("Secret", "bootstrap-token-abcdef");
    assert_eq!(token, None);
}

#[test]
fn undo_removes_a_partial_control_plane() {
    let mut host = host_failed_after("kubelet-start");
    host.execute(&init().undo()).assert_done();
    assert!(!host.root().exists(DATA) && !host.root().exists("/etc/kubernetes"));
    assert!(!host.system.systemd.enabled.contains("kubelet"));
}

#[test]
fn finished_control_plane_is_not_reset_while_it_is_down() {
    let mut host = prepared_host();
    host.execute(&init()).assert_done();
    let data = host.root().read(DATA);
    host.reply("/readyz", Reply::error("connection refused"));
    host.attempt(&init().in_new_run())
        .assert_stopped("unreachable");
    host.run(&init(), ScriptVerb::Apply);
    assert_eq!(host.root().read(DATA), data);
}

#[test]
fn control_plane_of_the_site_is_neither_accepted_nor_reset() {
    let mut host = Host::control_plane();
    host.root().remove("/var/lib/pooldeck/made");
    host.attempt(&init()).assert_stopped("did not create");
    host.execute(&init().undo()).assert_done();
    assert!(host.root().exists(DATA) && host.root().exists(ADMIN_CONF));
}

#[test]
fn etcd_data_of_the_site_survives_a_repeat_and_an_undo() {
    let mut host = prepared_host();
    host.root().write(DATA, "site\n");
    host.attempt(&init()).assert_stopped("is not empty");
    host.root().write("/etc/kubernetes/pki/ca.crt", "");
    host.attempt(&init()).assert_stopped("is not empty");
    host.execute(&init().undo()).assert_done();
    assert_eq!(host.root().read(DATA).unwrap(), "site\n");
}
