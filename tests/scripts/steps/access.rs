//! The deletion of grants by `access.sh`.

use pooldeck_model::ScriptVerb;
use serde_json::json;

use crate::harness::{Host, Reply, Step};

const GRANTS: [&str; 3] = ["alice-1", "alice-2", "bob-1"];

fn host_with_grants() -> Host {
    let mut host = Host::control_plane();
    for id in GRANTS {
        for (kind, namespace, name) in [
            ("ServiceAccount", "pooldeck-access", id.to_owned()),
            ("RoleBinding", "shop", format!("pooldeck-{id}")),
        ] {
            let labels = json!({"pooldeck/grant": id});
            let metadata = json!({"namespace": namespace, "name": name, "labels": labels});
            host.system
                .cluster
                .add(json!({"kind": kind, "metadata": metadata}));
        }
    }
    host
}

fn add_finalizer(host: &mut Host, kind: &str, name: &str) {
    let object = host.system.cluster.get_mut(kind, name).unwrap();
    object["metadata"]["finalizers"] = json!(["example.com/keep"]);
}

/// Deletes all grants, and returns the exit code and the output.
fn delete(host: &mut Host) -> (i32, String) {
    let step = Step::new("access")
        .with("ACCESS", "delete")
        .with("GRANT", &GRANTS.join(" "));
    let output = host.run(&step, ScriptVerb::Fetch);
    (output.code, output.text)
}

#[test]
fn finalizers_keep_no_account_alive() {
    let mut host = host_with_grants();
    add_finalizer(&mut host, "RoleBinding", "pooldeck-alice-1");
    add_finalizer(&mut host, "ServiceAccount", "alice-2");

    let expected = "deleted alice-1\ndeleted alice-2\ndeleted bob-1\n";
    assert_eq!(delete(&mut host), (0, expected.to_owned()));
    for id in GRANTS {
        assert_eq!(host.system.cluster.get("ServiceAccount", id), None);
    }
    assert_eq!(
        host.system.cluster.get("RoleBinding", "pooldeck-bob-1"),
        None
    );
}

#[test]
fn account_that_cannot_be_deleted_is_reported_with_its_reason() {
    const DENIED: &str = r#"serviceaccounts "alice-1" is forbidden: denied by a policy"#;
    let mut host = host_with_grants();
    host.fake(|call, system, _| {
        if !call.matches("delete serviceaccount") {
            return None;
        }
        system.cluster.remove("ServiceAccount", "alice-2");
        system.cluster.remove("ServiceAccount", "bob-1");
        Some(Reply::error(DENIED))
    });

    let expected = format!("kept alice-1 {DENIED}\ndeleted alice-2\ndeleted bob-1\n");
    assert_eq!(delete(&mut host), (0, expected));
}

#[test]
fn nothing_is_reported_as_deleted_unless_that_was_observed() {
    let mut host = host_with_grants();
    host.reply("get serviceaccounts", Reply::error("connection refused"));

    let (code, output) = delete(&mut host);
    assert!(
        code != 0 && output.contains("connection refused"),
        "{output}"
    );
    assert!(!output.contains("deleted"), "{output}");
}
