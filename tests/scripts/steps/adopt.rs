//! `adopt.sh`: claiming a node of an existing cluster without changing it.

use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::harness::{FaultSearch, Host, Step};

const CLAIM: &str = "/var/lib/pooldeck/claim";
const MARKERS: &str = "/var/lib/pooldeck/made";
const CA: &str = "/etc/kubernetes/pki/ca.crt";
/// The SHA-256 of `abc`, which is `YWJj` in Base64.
const FINGERPRINT: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

fn adopt() -> Step {
    Step::new("adopt")
        .with("ROLE", "control-plane")
        .with("AT", "2026-01-01T00:00:00Z")
        .with("CA", FINGERPRINT)
        .with("API", "api.example:6443")
}

/// Returns an unclaimed control plane whose kubeconfigs do not use the cluster's endpoint.
fn control_plane() -> Host {
    let host = Host::control_plane();
    let root = host.root();
    root.remove("/var/lib/pooldeck");
    root.write(
        CA,
        "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n",
    );
    root.write(
        "/etc/kubernetes/admin.conf",
        "server: https://admin.example:6443\n",
    );
    root.write("/var/lib/kubelet/pki/kubelet-client-current.pem", "");
    // A snapshot cannot contain a socket, so it is beside the root.
    let socket = root.real_path("/../containerd.sock");
    mknodat(CWD, &socket, FileType::Socket, Mode::RWXU, 0).unwrap();
    root.link("/run/containerd/containerd.sock", socket);
    host
}

fn has_marker(host: &Host, name: &str) -> bool {
    let markers = host.root().read(MARKERS).unwrap_or_default();
    markers.lines().any(|marker| marker == name)
}

fn assert_unclaimed(host: &Host) {
    for path in [CLAIM, MARKERS, "/etc/motd.d/pooldeck"] {
        assert!(!host.root().exists(path), "{path}");
    }
}

#[test]
fn adoption_can_be_finished_after_any_fault() {
    FaultSearch::new(control_plane(), [adopt()])
        .slow()
        .always(|host| assert!(host.root().exists(CLAIM) || !host.root().exists(MARKERS)))
        .when_done(|host| {
            assert!(host.root().read(CLAIM).unwrap().contains("origin=adopted"));
            let endpoints = ["api-api.example:6443", "api-admin.example:6443"];
            for name in endpoints
                .into_iter()
                .chain(["joined", "etcd", "kubernetes"])
            {
                assert!(has_marker(host, name), "{name}");
            }
        })
        .run();
}

#[test]
fn adoption_can_be_undone_after_any_fault() {
    let host = control_plane();
    let system = host.system.clone();
    FaultSearch::new(host, [adopt()])
        .slow()
        .within_one_run()
        .before_repeat(|host| {
            host.execute(&adopt().undo()).assert_done();
            assert_unclaimed(host);
            assert!(host.root().exists(CA) && host.root().exists("/var/lib/etcd/member"));
            assert_eq!(host.system.systemd, system.systemd);
        })
        .run();
}

#[test]
fn external_etcd_is_not_marked_for_deletion() {
    let mut host = control_plane();
    let step = adopt().with("EXTERNAL_ETCD", "1");
    host.execute(&step).assert_done();
    assert!(!has_marker(&host, "etcd"));
    assert!(host.root().read(CLAIM).unwrap().contains("etcd=external"));
}

#[test]
fn node_that_differs_from_the_plan_is_not_claimed() {
    for (step, error) in [
        (adopt().with("CA", "00"), "not a node of that cluster"),
        (adopt().with("ROLE", "worker"), "runs an API server"),
    ] {
        let mut host = control_plane();
        host.attempt(&step).assert_stopped(error);
        assert_unclaimed(&host);
    }
}

#[test]
fn claim_of_a_created_pool_is_neither_replaced_nor_removed() {
    let mut host = Host::control_plane();
    let claim = host.root().read(CLAIM);
    host.attempt(&adopt()).assert_stopped("is in pool `web`");
    host.execute(&adopt().undo()).assert_done();
    assert_eq!(host.root().read(CLAIM), claim);
    assert!(has_marker(&host, "etcd"));
}
