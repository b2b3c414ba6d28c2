//! `renew-certs.sh`: restarting a control plane only with renewed certificates, and while its peers serve.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::Value;

use crate::{
    fakes::{CONTROL_PLANES, System, kubeadm},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const RENEWED_FILES: &str = "pki/apiserver.crt pki/apiserver-kubelet-client.crt pki/apiserver-etcd-client.crt \
    pki/front-proxy-client.crt pki/etcd/server.crt pki/etcd/peer.crt pki/etcd/healthcheck-client.crt \
    admin.conf controller-manager.conf scheduler.conf";

fn renew() -> Step {
    Step::new("renew-certs")
        .with("PEERS", CONTROL_PLANES[1].1)
        .with("KUBEADM", "kind: ClusterConfiguration")
}

fn control_plane() -> Host {
    let mut host = Host::control_plane();
    // The script reads only the validity, which is from 2025 to 2035.
    let validity = BASE64_STANDARD.encode("250101000000Z..350101000000Z");
    let pem = format!("-----BEGIN CERTIFICATE-----\n{validity}\n-----END CERTIFICATE-----\n");
    let kubelet = "/var/lib/kubelet/pki/kubelet-client-current.pem";
    for path in ["/etc/kubernetes/pki/ca.crt", kubelet] {
        host.root().write(path, &pem);
    }
    host.fake(renew_certificate);
    host.fake(replace_pods);
    host
}

fn renew_certificate(call: &Call, _: &mut System, root: &Root) -> Option<Reply> {
    let name = call.option("renew")?;
    let mut files = RENEWED_FILES.split_whitespace();
    let file =
        files.find(|file| *file == name || file.replace('/', "-") == format!("pki-{name}.crt"))?;
    let path = format!("/etc/kubernetes/{file}");
    root.write(&path, &(root.read(&path)? + "# renewed\n"));
    Some(Reply::ok())
}

/// Implements `kubectl label --local`, and a kubelet that at once replaces the pod of a changed manifest.
fn replace_pods(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    if call.matches("containers ls pooldeck/certificates") {
        let is_running = system.systemd.is_active("kubelet");
        return Some(Reply::lines(is_running.then_some("sandbox")));
    }
    let ["label", label] = call.operands(&["-f", "-o"])[..] else {
        return None;
    };
    let (key, value) = label.split_once('=')?;
    let mut pod: Value = serde_yaml::from_str(&root.read(call.option("-f")?)?).ok()?;
    pod["metadata"]["labels"][key] = value.into();
    Some(Reply::out(serde_yaml::to_string(&pod).ok()?))
}

fn count_restarted(host: &Host) -> usize {
    let path = |name| format!("{}/{name}.yaml", kubeadm::MANIFESTS);
    let manifests = kubeadm::COMPONENTS.map(|name| host.root().read(&path(name)).unwrap());
    let is_labelled = |manifest: &&String| manifest.contains("pooldeck/certificates");
    manifests.iter().filter(is_labelled).count()
}

#[test]
fn restarts_pods_only_with_renewed_certificates_after_any_fault() {
    FaultSearch::new(control_plane(), [renew()])
        .slow()
        .always(|host| {
            for file in RENEWED_FILES.split_whitespace() {
                let text = host.root().read(&format!("/etc/kubernetes/{file}"));
                let is_renewed = text.unwrap().contains("renewed");
                assert!(is_renewed || count_restarted(host) == 0, "{file}");
            }
        })
        .when_done(|host| {
            assert_eq!(count_restarted(host), kubeadm::COMPONENTS.len());
            assert!(host.system.systemd.is_active("kubelet"));
        })
        .run();
}

#[test]
fn restarts_nothing_while_a_peer_is_down() {
    let mut host = control_plane();
    host.reply("/readyz", Reply::error("connection refused"));
    host.execute(&renew()).assert_stopped("refusing to restart");
    assert_eq!(count_restarted(&host), 0);
}
