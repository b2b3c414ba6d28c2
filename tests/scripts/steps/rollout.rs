//! The hosts and variables that the tests of `pool upgrade` and `pool reconfigure` share.

use serde_json::json;

use crate::{
    fakes::{
        self, ADDRESS, CONTROL_PLANES, NODE,
        kubeadm::{self, COMPONENTS, PKI},
    },
    harness::{Host, Reply, Root, Step},
};

/// The address of another control plane.
pub const PEER: &str = CONTROL_PLANES[1].1;

/// Returns a step on a worker, with the sources of a pool whose target version is v1.37.3.
pub fn worker_step(name: &'static str) -> Step {
    Step::new(name)
        .with("ROLE", "worker")
        .with("VERSION", "v1.37.3")
        .with("PACKAGES", "http://mirror.example/kubernetes")
        .with("CONTAINERD_PACKAGES", "http://mirror.example/kubernetes")
        .with("ALLOW_UNSIGNED", "1")
}

/// Returns a step on a control plane. It names only one [`PEER`], because more add only calls.
pub fn control_plane_step(name: &'static str) -> Step {
    worker_step(name)
        .with("ROLE", "control-plane")
        .with("ETCD", &format!("{ADDRESS} {PEER}"))
}

/// Returns a worker of a v1.36.8 cluster.
pub fn worker() -> Host {
    let mut host = Host::new();
    host.root().install_command("/usr/bin/kubelet");
    kubeadm::configure(&mut host.system, "kubernetesVersion", json!("v1.36.8"));
    host
}

/// Returns a control plane whose API server follows its manifest and certificate at once.
pub fn control_plane() -> Host {
    let mut host = Host::control_plane();
    kubeadm::configure(&mut host.system, "certificatesDir", json!(PKI));
    for component in COMPONENTS {
        host.system.cluster.add(json!({
            "kind": "Pod",
            "metadata": {"namespace": "kube-system", "name": format!("{component}-{NODE}")},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        }));
    }
    host.fake(|call, _, root| {
        // Since Kubernetes 1.33, a control plane's kubelet.conf points to its own address.
        let is_local = call.matches("kubectl kubelet.conf")
            || call.has(&format!("--server=https://{ADDRESS}:6443"));
        if is_local && !api_server_starts(root) {
            return Some(Reply::error("connection refused"));
        }
        let manifest = kubeadm::manifest("kube-apiserver", root)?;
        let (_, version) = manifest.split_once("/kube-apiserver:")?;
        let version = json!({"gitVersion": version.lines().next()});
        call.has("--raw=/version").then(|| Reply::lines([version]))
    });
    host
}

/// Whether the API server's key matches its certificate, and its manifest has no flag `--invalid`.
pub fn api_server_starts(root: &Root) -> bool {
    let [key, certificate] =
        ["key", "crt"].map(|extension| root.read(&format!("{PKI}/apiserver.{extension}")));
    key.map(|key| key.replace(".key", ".crt")) == certificate
        && kubeadm::manifest("kube-apiserver", root).is_some_and(|text| !text.contains("--invalid"))
}

/// Makes the first call that matches `words` fail.
pub fn fail_once(host: &mut Host, words: &'static str) {
    host.fake(move |call, _, root| {
        (call.matches(words) && !root.exists("/run/failed-once")).then(|| {
            root.write("/run/failed-once", "");
            fakes::failure(call)
        })
    });
}
