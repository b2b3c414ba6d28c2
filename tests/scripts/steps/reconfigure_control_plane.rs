//! `reconfigure-control-plane.sh`: regenerating static pods and certificates, with a rollback.

use serde_json::json;

use super::rollout::{PEER, api_server_starts, control_plane, control_plane_step, fail_once};
use crate::{
    fakes::kubeadm::{self, MANIFESTS, PKI},
    harness::{FaultSearch, Host, Reply, Step},
};

fn reconfigure() -> Step {
    control_plane_step("reconfigure-control-plane")
}

/// Returns a control plane whose kubeadm-config has a new flag and a new name for the API server.
/// `pending` is what `check-control-plane.sh` has marked for regeneration.
fn host_with_flag(flag: &str, pending: &[&str]) -> Host {
    let mut host = control_plane();
    let flags = json!([{"name": flag, "value": "1"}]);
    let api_server = json!({"extraArgs": flags, "certSANs": ["api.example"]});
    kubeadm::configure(&mut host.system, "apiServer", api_server);
    let markers: Vec<_> = (pending.iter())
        .map(|name| format!("regenerate-{name}\n"))
        .collect();
    host.root()
        .write("/var/lib/pooldeck/made", &markers.concat());
    host
}

fn assert_certificate_regenerated(host: &Host) {
    let certificate = host.root().read(&format!("{PKI}/apiserver.crt")).unwrap();
    assert!(certificate.contains("api.example"));
    assert!(api_server_starts(host.root()));
}

/// Asserts that a working manifest of the API server is in use, or saved for a rollback.
fn assert_recoverable(host: &Host) {
    let saved = "/var/lib/pooldeck/kept/manifests/kube-apiserver.yaml";
    let saved = host.root().read(saved);
    assert!(
        api_server_starts(host.root()) || saved.is_some_and(|text| !text.contains("--invalid"))
    );
}

#[test]
fn loads_the_configuration_after_any_fault() {
    let host = host_with_flag("v", &["apiserver", "manifests"]);
    FaultSearch::new(host, [reconfigure()])
        .when_done(|host| {
            let manifest = kubeadm::manifest("kube-apiserver", host.root()).unwrap();
            assert!(manifest.contains("--v=1"));
            assert_certificate_regenerated(host);
        })
        .run();
}

#[test]
fn no_failed_call_loses_the_working_manifests() {
    FaultSearch::new(host_with_flag("invalid", &["manifests"]), [reconfigure()])
        .always(assert_recoverable)
        .run_refused();
}

#[test]
fn rollback_keeps_a_new_etcd_that_works() {
    let mut host = host_with_flag("invalid", &["manifests"]);
    host.fake(|call, _, root| {
        if call.matches("kubeadm upgrade") {
            let manifest = kubeadm::manifest("etcd", root)?.replace("3.6.8", "3.7.0");
            root.write(&format!("{MANIFESTS}/etcd.yaml"), &manifest);
        }
        None
    });

    let outcome = host.execute(&reconfigure());

    outcome.assert_stopped("restored its previous manifests");
    assert!(api_server_starts(host.root()));
    assert!(
        kubeadm::manifest("etcd", host.root())
            .unwrap()
            .contains("3.7.0")
    );
}

#[test]
fn rolls_back_a_control_plane_with_external_etcd() {
    let mut host = host_with_flag("invalid", &["manifests"]);
    host.root().remove(&format!("{MANIFESTS}/etcd.yaml"));
    let outcome = host.execute(&reconfigure());
    outcome.assert_stopped("restored its previous manifests");
    assert!(api_server_starts(host.root()));
}

#[test]
fn changes_nothing_if_the_manifests_cannot_be_saved() {
    let mut host = host_with_flag("invalid", &["manifests"]);
    fail_once(&mut host, "cp -a /etc/kubernetes/manifests");
    host.execute(&reconfigure()).assert_stopped("");
    assert!(!host.called("kubeadm upgrade"));
}

#[test]
fn repeats_a_rollback_that_failed() {
    let mut host = host_with_flag("invalid", &["manifests"]);
    fail_once(&mut host, "cp kept/manifests/kube-apiserver.yaml");
    host.execute(&reconfigure()).assert_stopped("");
    host.execute(&reconfigure()).assert_stopped("restored");
    assert!(api_server_starts(host.root()));
}

#[test]
fn completes_a_half_replaced_key_pair_without_the_api_server() {
    let mut host = host_with_flag("v", &["apiserver"]);
    fail_once(&mut host, "mv apiserver.crt.pooldeck-new");
    host.attempt(&reconfigure()).assert_stopped("apiserver.crt");
    host.execute(&reconfigure()).assert_done();
    assert_certificate_regenerated(&host);
}

#[test]
fn refuses_while_another_control_plane_is_down() {
    let mut host = host_with_flag("v", &["apiserver", "manifests"]);
    host.system.etcd.set_running(PEER, false);
    host.execute(&reconfigure()).assert_stopped("refusing");
    assert!(!host.called("kubeadm"));
}

/// Returns a control plane with this many MiB free in `/etc/kubernetes`.
fn with_free_space(mut host: Host, mebibytes: u32) -> Host {
    host.root().install_command("/usr/bin/df");
    host.reply(
        "df",
        Reply::lines(["Avail".to_owned(), format!("{mebibytes}M")]),
    );
    host
}

#[test]
fn check_needs_space_for_kubeadms_copy_of_etcd() {
    let mut host = with_free_space(host_with_flag("v", &["manifests"]), 400);
    host.root().create_dir("/var/lib/etcd");

    let outcome = host.execute(&control_plane_step("check-control-plane"));

    outcome.assert_stopped("only 400 MiB are free");
}

#[test]
fn new_run_discards_saved_manifests_only_if_the_current_ones_work() {
    let saved = "/var/lib/pooldeck/kept/manifests";
    let check = control_plane_step("check-control-plane");
    for is_healthy in [true, false] {
        let mut host = with_free_space(host_with_flag("v", &["manifests"]), 9000);
        host.root().write(&format!("{saved}/etcd.yaml"), "stale");
        if !is_healthy {
            host.reply("kubectl get kube-scheduler", Reply::error("not found"));
        }
        host.execute(&check).assert_done();
        assert_eq!(host.root().exists(saved), !is_healthy);
    }
}

#[test]
fn new_run_keeps_an_older_manifest_only_for_a_component_that_is_down() {
    let saved = |component: &str| format!("/var/lib/pooldeck/kept/manifests/{component}.yaml");
    let working = ["etcd", "kube-apiserver", "kube-controller-manager"];
    let mut host = with_free_space(host_with_flag("v", &["manifests"]), 9000);
    for component in working.into_iter().chain(["kube-scheduler"]) {
        host.root().write(&saved(component), "older");
    }
    host.reply("kubectl get kube-scheduler", Reply::error("not found"));

    host.execute(&control_plane_step("check-control-plane"))
        .assert_done();

    let read = |path: &str| host.root().read(path).unwrap();
    assert_eq!(read(&saved("kube-scheduler")), "older");
    for component in working {
        let current = read(&format!("{MANIFESTS}/{component}.yaml"));
        assert_eq!(read(&saved(component)).trim_end(), current.trim_end());
    }
}
