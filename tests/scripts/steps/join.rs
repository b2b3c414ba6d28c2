//! `token.sh` and `join.sh`, on a worker and on a second control plane, whose etcd member the first one needs for
//! quorum.

use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::{Compression, write::GzEncoder};
use pooldeck_model::{ScriptVerb, script::exit};
use serde_json::json;

use crate::{
    fakes::{ADDRESS, CONTROL_PLANES, NODE, System, kubeadm},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const FIRST: &str = CONTROL_PLANES[1].1;
const KUBELET_CONF: &str = "/etc/kubernetes/kubelet.conf";
const BOOTSTRAP_CONF: &str = "/etc/kubernetes/bootstrap-kubelet.conf";
const DATA: &str = "/var/lib/etcd/member";
/// A file that the API server's flags name.
const ENCRYPTION: &str = "/etc/kubernetes/apiserver/encryption.yaml";
/// While this file exists, the Node of an earlier attempt is Ready. It becomes `NotReady` after the next query.
const NODE_IS_READY: &str = "/run/node-is-ready";
const TOKEN: &str = "abcdef.0123456789abcdef";
const WORKER_PHASES: [&str; 3] = ["kubelet-start", "tls-bootstrap", "annotate"];
const CONTROL_PLANE_PHASES: [&str; 5] = [
    "certs",
    "kubelet-start",
    "tls-bootstrap",
    "annotate",
    "etcd",
];

fn secret(files: &[u8]) -> String {
    let secret = json!({
        "token": TOKEN,
        "ca": "Y2E=",
        "server": "https://web.pooldeck.internal:6443",
        "key": "00",
        "files": BASE64_STANDARD.encode(files),
    });
    secret.to_string()
}

fn join_worker() -> Step {
    Step::new("join")
        .with("KUBEADM", "kind: JoinConfiguration")
        .with("KUBELET_PATCH", "{}")
        .with_stdin(secret(&[]))
}

fn join_control_plane(host: &Host) -> Step {
    // The harness cannot prefix the paths in an archive.
    let path = host.root().real_path(ENCRYPTION);
    let path = path.strip_prefix("/").unwrap();
    let mut header = tar::Header::new_gnu();
    header.set_size(3);
    header.set_mode(0o600);
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    archive.append_data(&mut header, path, &b"key"[..]).unwrap();
    join_worker()
        .with("ETCD", &format!("{FIRST} {ADDRESS}"))
        .with("KUBEADM", "certificateKey: POOLDECK_KEY")
        .with_stdin(secret(&archive.into_inner().unwrap().finish().unwrap()))
}

fn prepared_host() -> Host {
    let mut host = Host::prepared();
    let entry = format!("{FIRST} web.pooldeck.internal\n");
    host.root().write("/etc/hosts", &entry);
    host.system.etcd.add(FIRST);
    host.system.listening.insert(format!("{FIRST}:6443"));
    host.fake(run_kubeadm);
    host
}

/// Attempts a join in which kubeadm fails after `phase`.
fn interrupt(host: &mut Host, step: &Step, phase: &str) {
    kubeadm::fail_after(phase, host.root());
    host.attempt(step).assert_stopped("kubeadm join failed");
}

/// Returns a control plane on which kubeadm failed after `phase`, and its step.
fn interrupted_control_plane(phase: &str) -> (Host, Step) {
    let mut host = prepared_host();
    let join = join_control_plane(&host);
    interrupt(&mut host, &join, phase);
    (host, join)
}

fn run_kubeadm(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    if call.matches("kubeadm reset -f") {
        system.etcd.set_running(ADDRESS, false);
    }
    if call.matches("kubectl get --raw /api/v1/nodes/") {
        let status = if root.exists(NODE_IS_READY) {
            "True"
        } else {
            "Unknown"
        };
        root.remove(NODE_IS_READY);
        let node = json!({"status": {"conditions": [{"type": "Ready", "status": status}]}});
        return Some(Reply::out(node.to_string()));
    }
    if call.program != "kubeadm" || !call.has("join") {
        return None;
    }
    if [DATA, KUBELET_CONF, BOOTSTRAP_CONF].map(|path| root.exists(path)) != [false; 3] {
        return Some(Reply::error("[ERROR FileAvailable]: already exists"));
    }
    if root.exists(NODE_IS_READY) {
        return Some(Reply::error(
            "error: a Node with this name and status Ready already exists",
        ));
    }
    if !system.etcd.has_quorum() || system.etcd.member(ADDRESS).is_some() {
        return Some(Reply::error("error: etcd cluster is not healthy"));
    }
    let (phases, server) = match root.read(call.option("--config")?)?.trim() {
        "certificateKey: 00" => (&CONTROL_PLANE_PHASES[..], ADDRESS),
        _ => (&WORKER_PHASES[..], "web.pooldeck.internal"),
    };
    let discovery = root.read("/run/pooldeck/join/discovery.conf")?;
    Some(kubeadm::run_phases(phases, root, |phase| match phase {
        "certs" => {
            for file in ["ca.crt", "etcd/healthcheck-client.key"] {
                root.write(&format!("/etc/kubernetes/pki/{file}"), "");
            }
            let admin = "server: https://web.pooldeck.internal:6443\n";
            root.write("/etc/kubernetes/admin.conf", admin);
        }
        "kubelet-start" => root.write(BOOTSTRAP_CONF, &discovery),
        "tls-bootstrap" => {
            root.write(KUBELET_CONF, &format!("server: https://{server}:6443\n"));
            root.write("/var/lib/kubelet/pki/kubelet-client-current.pem", "");
            kubeadm::register_node(system);
        }
        "annotate" => root.remove(BOOTSTRAP_CONF),
        _ => {
            root.create_dir(DATA);
            system.etcd.add(ADDRESS);
        }
    }))
}

fn assert_joined(host: &Host) {
    let (system, root) = (&host.system, host.root());
    assert!(system.cluster.get("Node", NODE).is_some());
    assert!(system.systemd.is_active("kubelet") && system.systemd.enabled.contains("kubelet"));
    assert!(root.exists("/etc/kubernetes/kubelet.conf.d/50-pooldeck.conf"));
    assert!(!root.exists("/run/pooldeck/join") && !root.exists(BOOTSTRAP_CONF));
}

fn assert_control_plane_joined(host: &Host) {
    assert_joined(host);
    assert!(host.system.etcd.is_running(ADDRESS) && host.root().exists(DATA));
    assert_eq!(host.root().read(ENCRYPTION).unwrap(), "key");
}

#[test]
fn worker_joins_after_any_fault() {
    FaultSearch::new(prepared_host(), [join_worker()])
        .slow()
        .always(|host| {
            let has_token = |call: &Call| call.matches(TOKEN);
            assert!(!host.calls.iter().any(has_token));
        })
        .when_done(assert_joined)
        .run();
}

#[test]
fn control_plane_joins_after_any_fault() {
    let host = prepared_host();
    let join = join_control_plane(&host);
    FaultSearch::new(host, [join])
        .slow()
        .when_done(assert_control_plane_joined)
        .run();
}

#[test]
fn worker_is_reset_only_if_it_has_no_certificate() {
    for (phase, is_reset) in [("kubelet-start", true), ("tls-bootstrap", false)] {
        let mut host = prepared_host();
        interrupt(&mut host, &join_worker(), phase);
        host.execute(&join_worker()).assert_done();
        assert_joined(&host);
        assert_eq!(host.called("kubeadm reset -f"), is_reset);
    }
}

#[test]
fn control_plane_with_only_a_kubelet_certificate_joins_again() {
    let (mut host, join) = interrupted_control_plane("tls-bootstrap");
    host.root().write(NODE_IS_READY, "");
    host.execute(&join).assert_done();
    assert_control_plane_joined(&host);
}

#[test]
fn node_that_pooldeck_did_not_join_is_not_reset() {
    let mut host = Host::new();
    host.attempt(&join_worker())
        .assert_stopped("did not create");
    host.execute(&join_worker().undo()).assert_done();
    assert!(host.root().exists(KUBELET_CONF) && host.system.systemd.is_active("kubelet"));
}

#[test]
fn repeats_an_interrupted_join_with_quorum_after_any_fault() {
    let (host, join) = interrupted_control_plane("etcd");
    FaultSearch::new(host, [join])
        .slow()
        .always(|host| assert!(host.system.etcd.has_quorum()))
        .when_done(assert_control_plane_joined)
        .run();
}

#[test]
fn undo_does_not_stop_a_member_that_it_cannot_remove() {
    let (mut host, join) = interrupted_control_plane("etcd");
    host.reply(
        "member/remove",
        Reply::error("etcdserver: unhealthy cluster"),
    );
    let outcome = host.attempt(&join.undo());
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

#[test]
fn rejoin_resets_a_joined_control_plane_once_and_keeps_its_data() {
    let mut host = prepared_host();
    let join = join_control_plane(&host);
    host.execute(&join).assert_done();
    host.root().write(&format!("{DATA}/db"), "old");
    host.system.etcd.members.pop();
    FaultSearch::new(host, [join.in_new_run().with("REJOIN", "1")])
        .slow()
        .when_done(|host| {
            assert_control_plane_joined(host);
            let kept = [8, 9].map(|run| {
                host.root()
                    .list(&format!("/var/lib/pooldeck/replaced/run-{run}"))
            });
            assert!(kept.iter().any(|files| !files.is_empty()));
            assert!(!host.root().exists(&format!("{DATA}/db")));
        })
        .run();
}
