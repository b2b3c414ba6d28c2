//! `prepare-api-server.sh` and `bind-groups.sh`.

use serde_json::{Value, json};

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

/// Returns a binding in `shop` without a label.
fn binding(name: &str, group: &str) -> Value {
    json!({
        "kind": "RoleBinding",
        "metadata": {"namespace": "shop", "name": name},
        "subjects": [{"kind": "Group", "name": group}],
    })
}

#[test]
fn binding_is_deleted_without_its_label_and_despite_a_finalizer() {
    let mut host = Host::control_plane();
    let mut own = binding("pooldeck-oidc-0a1b", "oidc:dev");
    own["metadata"]["finalizers"] = json!(["example.com/keep"]);
    host.system.cluster.add(own);
    let mut imitation = binding("--all", "oidc:ops");
    imitation["metadata"]["labels"] = json!({"pooldeck/oidc": "true"});
    host.system.cluster.add(imitation);

    host.execute(&Step::new("bind-groups").with("BINDINGS", ""))
        .assert_done();
    let exists = |name| host.system.cluster.get("RoleBinding", name).is_some();
    assert!(!exists("pooldeck-oidc-0a1b") && exists("--all"));
}

#[test]
fn copied_binding_of_a_removed_group_stops_the_step() {
    let mut host = Host::control_plane();
    host.system
        .cluster
        .add(binding("copy$(id)", "oidc:dev team"));
    host.system.cluster.add(binding("other", "oidc:dev"));
    let step = Step::new("bind-groups")
        .with("BINDINGS", "")
        .with("REMOVED", "oidc:qa\noidc:dev team");
    host.execute(&step)
        .assert_stopped("did not create: shop/copy??id?\n");

    host.system.cluster.remove("RoleBinding", "copy$(id)");
    host.execute(&step).assert_done();
}
