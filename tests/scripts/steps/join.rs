//! `token.sh`, and `join.sh` on a second control plane, whose etcd member the first one needs for quorum.

use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::{Compression, write::GzEncoder};
use pooldeck::model::{ScriptVerb, script::exit};
use serde_json::json;

use crate::{
    fakes::{ADDRESS, CONTROL_PLANES, System},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const FIRST: &str = CONTROL_PLANES[1].1;
const KUBELET_CONF: &str = "/etc/kubernetes/kubelet.conf";
const DATA: &str = "/var/lib/etcd/member";

fn join() -> Step {
    let archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    let files = archive.into_inner().unwrap().finish().unwrap();
    let secret = json!({
        "token": "abcdef.0123456789abcdef",
        "ca": "Y2E=",
        "server": "https://web.pooldeck.internal:6443",
        "key": "00",
        "files": BASE64_STANDARD.encode(files),
    });
    Step::new("join")
        .with("ETCD", &format!("{FIRST} {ADDRESS}"))
        .with("KUBEADM", "certificateKey: POOLDECK_KEY")
        .with("KUBELET_PATCH", "{}")
        .with_stdin(secret.to_string())
}

/// Returns a server whose join was interrupted after kubeadm had added its etcd member.
fn interrupted_host() -> Host {
    let mut host = Host::new();
    host.root().remove(KUBELET_CONF);
    let entry = format!("{FIRST} web.pooldeck.internal\n");
    host.root().write("/etc/hosts", &entry);
    host.system.etcd.add(FIRST);
    host.system.listening.insert(format!("{FIRST}:6443"));
    host.fake(run_kubeadm);
    host.execute(&join()).assert_done();
    host.shell(&join(), "clear_marker joined");
    host
}

fn run_kubeadm(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    if call.program == "kubeadm" && call.has("reset") {
        system.etcd.set_running(ADDRESS, false);
        for path in [KUBELET_CONF, "/etc/kubernetes/pki", "/var/lib/kubelet/pki"] {
            root.remove(path);
        }
        return Some(Reply::ok());
    }
    if call.program != "kubeadm" || !call.has("join") {
        return None;
    }
    if root.exists(DATA) || root.exists(KUBELET_CONF) {
        return Some(Reply::error("[ERROR FileAvailable]: already exists"));
    }
    if !system.etcd.has_quorum() || system.etcd.member(ADDRESS).is_some() {
        return Some(Reply::error("error: etcd cluster is not healthy"));
    }
    root.write(KUBELET_CONF, "server: https://web.pooldeck.internal:6443\n");
    root.write("/var/lib/kubelet/pki/kubelet-client-current.pem", "");
    root.write("/etc/kubernetes/pki/etcd/healthcheck-client.key", "");
    root.create_dir(DATA);
    system.etcd.add(ADDRESS);
    (system.systemd.active).insert("kubelet".to_owned(), "1.36.8".to_owned());
    Some(Reply::ok())
}

#[test]
fn repeats_an_interrupted_join_with_quorum_after_any_fault() {
    FaultSearch::new(interrupted_host(), [join()])
        .slow()
        .always(|host| assert!(host.system.etcd.has_quorum()))
        .when_done(|host| {
            assert!(host.system.etcd.is_running(ADDRESS) && host.root().exists(DATA));
            assert!(host.system.systemd.enabled.contains("kubelet"));
            assert!(!host.root().exists("/run/pooldeck/join"));
        })
        .run();
}

#[test]
fn undo_does_not_stop_a_member_that_it_cannot_remove() {
    let mut host = interrupted_host();
    host.reply(
        "member/remove",
        Reply::error("etcdserver: unhealthy cluster"),
    );
    let outcome = host.attempt(&join().undo());
    outcome.assert_stopped("etcd member removal failed");
    assert!(host.system.etcd.has_quorum() && host.root().exists(DATA));
}

#[test]
fn control_plane_gets_no_token_if_a_manifest_cannot_be_read() {
    let mut host = Host::control_plane();
    host.reply("kubeadm upload-certs", Reply::lines(["0".repeat(64)]));
    host.reply("kubectl create --validate=false", Reply::ok());
    let token = Step::new("token").with("ROLE", "control-plane");
    let output = host.run(&token, ScriptVerb::Fetch);
    assert_eq!(output.code, exit::OK, "{}", output.text);

    host.reply("kubectl patch --local", Reply::error("out of memory"));
    let output = host.run(&token, ScriptVerb::Fetch);
    assert_eq!(output.code, exit::RETRY, "{}", output.text);
    assert!(!host.called("kubectl create"));
}
