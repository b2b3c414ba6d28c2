//! Rotating the key with which the API servers encrypt Secrets.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use pooldeck_model::text::checksum::sha256;
use serde_json::{Value, json};

use crate::harness::{Call, FaultSearch, Host, Reply, Root, Step};

const CONFIGURATION: &str = "/etc/kubernetes/apiserver/encryption.yaml";
/// One file per Secret in etcd, which contains the name of its key.
const SECRETS: &str = "/var/lib/etcd/secrets";

fn change(keys: &str) -> Step {
    Step::new("change-encryption-keys").with("KEYS", keys)
}

/// Returns the names of the keys. The first one encrypts.
fn keys(root: &Root) -> Vec<String> {
    let text = root.read(CONFIGURATION).unwrap();
    let entries = text.split("{name: ").skip(1);
    let names = entries.filter_map(|entry| entry.split(',').next());
    names.map(str::to_owned).collect()
}

fn used_keys(root: &Root) -> Vec<String> {
    let names = root.list(SECRETS).into_iter();
    let keys = names.filter_map(|name| root.read(&format!("{SECRETS}/{name}")));
    keys.collect()
}

/// Returns one Secret per page, so that the script has to continue.
fn read_secrets(call: &Call, root: &Root) -> Option<Reply> {
    let request: Value = serde_json::from_str(&call.stdin).ok()?;
    request.get("limit")?;
    let from = STANDARD.decode(request["key"].as_str()?).ok()?;
    let mut names = root.list(SECRETS);
    names.sort();
    let path = |name: &String| format!("/registry/secrets/shop/{name}");
    let mut page = json!({"header": {"revision": "9"}});
    if let Some(name) = names.iter().find(|name| *path(name).as_bytes() >= *from) {
        let key = root.read(&format!("{SECRETS}/{name}"))?;
        let value = format!("k8s:enc:secretbox:v1:{key}:some ciphertext");
        page["kvs"] =
            json!([{"key": STANDARD.encode(path(name)), "value": STANDARD.encode(value)}]);
    }
    Some(Reply::out(page.to_string()))
}

/// Returns a control plane whose API servers load each change at once.
fn control_plane() -> Host {
    let mut host = Host::control_plane();
    host.shell(&change("add"), r#"write_keys "$(new_key key1)""#);
    for name in ["db", "tls"] {
        host.root().write(&format!("{SECRETS}/{name}"), "key1");
    }
    host.fake(|call, _, root| {
        if call.has("--raw=/metrics") {
            let metric = "apiserver_encryption_config_controller_last_config_info";
            let hash = sha256(root.read(CONFIGURATION)?);
            return Some(Reply::lines([format!(
                "{metric}{{hash=\"sha256:{hash}\"}} 1"
            )]));
        }
        if call.matches("kubectl patch") {
            for line in call.stdin.lines() {
                let secret: Value = serde_json::from_str(line).ok()?;
                let name = secret["metadata"]["name"].as_str()?;
                root.write(&format!("{SECRETS}/{name}"), &keys(root)[0]);
            }
            return Some(Reply::ok());
        }
        read_secrets(call, root)
    });
    host
}

#[test]
fn every_secret_stays_readable_after_any_fault() {
    let verify = Step::new("verify-encryption");
    let steps = [change("add"), change("promote"), change("prune"), verify];
    FaultSearch::new(control_plane(), steps)
        .within_one_run()
        .always(|host| {
            let (used, keys) = (used_keys(host.root()), keys(host.root()));
            assert!(
                used.iter().all(|key| keys.contains(key)),
                "{used:?} {keys:?}"
            );
        })
        .when_done(|host| {
            let keys = keys(host.root());
            assert!(keys.len() == 1 && keys[0] != "key1", "{keys:?}");
        })
        .run();
}

#[test]
fn new_key_is_not_used_until_every_api_server_has_it() {
    let mut host = control_plane();
    host.execute(&change("add")).assert_done();
    host.fake(|call, _, _| {
        let is_third = call.option("--server")?.contains("192.0.2.13");
        (is_third && call.has("--raw=/metrics")).then(Reply::ok)
    });
    host.execute(&change("promote"))
        .assert_stopped("192.0.2.13 is down or has other keys");
    assert_eq!(keys(host.root())[0], "key1");
}

#[test]
fn old_key_stays_while_a_secret_cannot_be_rewritten() {
    let mut host = control_plane();
    for keys in ["add", "promote"] {
        host.execute(&change(keys)).assert_done();
    }
    host.reply(
        "kubectl patch",
        Reply::error("Error from server (Forbidden): denied"),
    );
    host.execute(&change("prune"))
        .assert_stopped("shop/db shop/tls");
    assert_eq!(keys(host.root()).len(), 2);
}

#[test]
fn edited_configuration_is_not_replaced() {
    let mut host = control_plane();
    let edited = host.root().read(CONFIGURATION).unwrap() + "  - resources: [configmaps]\n";
    host.root().write(CONFIGURATION, &edited);
    host.execute(&change("add")).assert_stopped("was edited");
    assert_eq!(host.root().read(CONFIGURATION), Some(edited));
}

#[test]
fn copy_never_removes_the_key_in_use() {
    let mut host = control_plane();
    let other = format!("other {}\n", STANDARD.encode([0; 32]));
    let copy = Step::new("copy-encryption-keys").with_stdin(other);
    host.execute(&copy).assert_stopped("lacks the key");
    assert_eq!(keys(host.root()), ["key1"]);
}
