//! `prepare-api-server.sh` and `bind-groups.sh`.

use crate::harness::{Host, Reply, Step};

fn prepare(file: &str) -> Step {
    Step::new("prepare-api-server").with("API_SERVER_FILES", &format!("{file} {{}}"))
}

#[test]
fn provider_of_an_adopted_cluster_is_not_replaced() {
    for flag in [
        "--oidc-issuer-url=https://sso",
        "--authentication-config=/srv/own.yaml",
    ] {
        let mut host = Host::control_plane();
        let manifest = "/etc/kubernetes/manifests/kube-apiserver.yaml";
        host.root().write(manifest, &format!("    - {flag}\n"));
        host.execute(&prepare("authentication-1.json"))
            .assert_stopped(flag);
    }
}

#[test]
fn hardened_control_plane_keeps_the_default_admission_file() {
    let mut host = Host::control_plane();
    host.execute(&prepare("admission-1.json")).assert_done();
    assert!(
        host.root()
            .exists("/etc/kubernetes/apiserver/admission.yaml")
    );
}

#[test]
fn group_cannot_write_to_the_namespace_of_an_add_on() {
    let mut host = Host::control_plane();
    host.reply("get clusterrolebindings,rolebindings", Reply::ok());
    host.reply(
        "get deployments,daemonsets,statefulsets",
        Reply::lines(["traefik"]),
    );
    let step = Step::new("bind-groups").with("BINDINGS", "traefik/name {}");
    host.execute(&step.with("WRITABLE", "shop traefik"))
        .assert_stopped("an add-on runs in");
}
