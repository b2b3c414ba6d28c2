//! `support-bundle`: its contents, its masking, and what it does when parts are down.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use base64::{Engine, prelude::BASE64_STANDARD};
use pooldeck_captain::services::logs::{KnownSecrets, Redactor};
use pooldeck_model::{
    Actor, ScriptVerb,
    auth::access::{AccessChange, AccessRequest, AccessRole},
    host::evidence::Evidence,
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::store::{command, command::CommandKind, sqlite::SqliteStore};
use serde_json::Value;

use super::{
    SIZES,
    json::assert_matches_schema,
    pool_usage::{fleet, unpack},
    support::{CliFleet, capture, eventually, run},
};

/// Every planted secret contains this, so that a partly masked one is found too.
const CANARY: &str = "c4n4ry";

/// The name and content of each password or key file. No pattern matches these secrets, so the
/// bundle must read the files to mask them.
const SECRET_FILES: [(&str, &str); 7] = [
    ("registry", "c4n4ry registry"),
    ("proxy", "c4n4ry/pr\"oxy"),
    ("bmc", "c4n4ry-bmc"),
    ("proxmox", "c4n4ry-0000-proxmox"),
    ("smtp", "c4n4ry-smtp"),
    ("slack", "https://chat.example/c4n4ry-hook"),
    ("store.recovery.key", "c4n4ryRecoveryKey="),
];

/// Lines with a credential that is in no settings file, so only a redaction pattern can mask it.
const SECRET_LINES: &str = include_str!("secrets.txt");

const PRIVATE_KEY: &str =
    "-----BEGIN EC PRIVATE KEY-----\nMHcCc4n4ry\n-----END EC PRIVATE KEY-----";

fn bundle(fleet: &CliFleet, flags: &str) -> (Value, BTreeMap<String, String>) {
    let result = fleet.json(&format!("support-bundle {flags}"));
    assert_matches_schema(&result, "SupportBundleJson");
    let file = Path::new(result["file"].as_str().unwrap());
    assert_eq!(
        fs::metadata(file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let files = unpack(file);
    (result, files)
}

fn write_secret_settings(directory: &Path) {
    for (name, secret) in SECRET_FILES {
        fs::write(directory.join(name), format!("{secret}\n")).unwrap();
    }
    let path = directory.display();
    let notifications = format!(
        "receivers:\n  chat: {{slack: {{url_file: {path}/slack}}}}\n  mail: {{email: {{password_file: {path}/smtp}}}}\n"
    );
    fs::write(directory.join("store.notifications.yaml"), notifications).unwrap();
    let inventory = format!(
        r#"
all:
  vars:
    ansible_become: true
    ansible_become_password: c4n4ry-sudo
    ansible_ssh_common_args: -o "ProxyCommand=tunnel c4n4ry-option %h"
    unrelated: c4n4ry-variable
    pooldeck_use: true
    pooldeck_proxmox:
      url: https://pve.example:8006
      user: ops
      token_id: ops@pve!pooldeck
      token_file: {path}/proxmox
      ssh_public_keys: ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"]
    pooldeck_kubernetes:
      containerd_packages_key: "https://mirror.example/gpg?download=c4n4ry-query"
      proxy: {{url: "http://proxy.example:3128", username: ops, password_file: {path}/proxy}}
      registry_credentials: {{harbor.example: {{username: robot, password_file: {path}/registry}}}}
      cluster_configuration: {{apiServer: {{extraEnvs: [{{name: KMS_TOKEN, value: c4n4ry-override}}]}}}}
  hosts:
    s01: {{pooldeck_bmc: {{address: "ipmi://10.0.0.9", username: admin, password_file: {path}/bmc}}}}
"#
    );
    fs::write(directory.join("hosts.yaml"), inventory).unwrap();
}

#[test]
fn no_kind_of_secret_is_in_the_bundle() {
    let fleet = fleet();
    let directory = fleet.dir.path();
    let token = fleet.json("token create ci --role admin")["secret"].clone();
    let token = token.as_str().unwrap();
    let encoded = BASE64_STANDARD.encode("robot:c4n4ry registry");
    let certificate_key = "c4".repeat(32);
    let mut lines: Vec<_> = SECRET_LINES
        .lines()
        .chain([PRIVATE_KEY])
        .map(str::to_owned)
        .collect();
    let bare = SECRET_FILES.iter().map(|(_, secret)| *secret);
    let bare = bare.chain([
        token,
        &encoded,
        "c4n4ry%2Fpr%22oxy",
        "c4n4ry-sudo",
        "c4n4ry-s3",
    ]);
    lines.extend(bare.map(|secret| format!("quoted {secret} by mistake")));
    lines.push(format!("--certificate-key {certificate_key}"));
    fs::write(directory.join("captain.log"), lines.join("\n") + "\n").unwrap();
    let worker = "s02".parse().unwrap();
    fleet
        .rack
        .machine(&worker, |host| host.disk.kubelet_log = lines);
    write_secret_settings(directory);

    let mut command = Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    command.args([
        "support-bundle",
        "--file",
        "bundle.tar.gz",
        "--store",
        "sqlite:store.db",
    ]);
    command
        .args(["--inventory", "hosts.yaml"])
        .current_dir(directory);
    let output = capture(command.env("AWS_SECRET_ACCESS_KEY", "c4n4ry-s3"));
    assert_eq!(output.code, 0, "{output:?}");

    let files = unpack(&directory.join("bundle.tar.gz"));
    for path in ["captain.log", "logs/pools/web/s02/kubelet.log"] {
        assert!(
            files[path].contains("quoted (redacted) by mistake"),
            "{output:?}"
        );
    }
    assert!(files["inventory.json"].contains("KMS_TOKEN"), "{output:?}");
    for (path, text) in &files {
        let is_leak = |line: &&str| {
            let mut others = [&token[token.len() - 64..], &encoded, &certificate_key].into_iter();
            line.to_lowercase().contains(CANARY) || others.any(|secret| line.contains(secret))
        };
        assert_eq!(text.lines().find(is_leak), None, "{path}");
        if path.rsplit('.').next() == Some("json") {
            serde_json::from_str::<Value>(text).expect(path);
        }
    }
}

#[test]
fn bundle_has_the_failed_run_and_the_logs_of_its_rolled_back_server() {
    let fleet = CliFleet::new(&SIZES).probed();
    let (server, fault) = ("s01".parse().unwrap(), ScriptFault::Fails(1));
    fleet
        .rack
        .inject_fault(&server, "init", ScriptVerb::Apply, fault, 9);
    assert_eq!(
        fleet.run("pool create web --server s02 --yes --wait").code,
        1
    );
    assert_eq!(fleet.run("server check s03").code, 0);

    let (_, files) = bundle(&fleet, "");
    assert!(files["versions.txt"].starts_with("pooldeck 0."));
    assert!(files["runs/1.log"].contains("s01  claim: "));
    assert!(files["servers.json"].contains("\"kubelet\": \"1.37.3-1.1\""));
    for path in [
        "alerts.json",
        "doctor.txt",
        "logs/spares/s01/kubelet.log",
        "logs/spares/s01/denials.log",
    ] {
        assert!(files.contains_key(path), "{path}: {:?}", files.keys());
    }
    assert!(!files.contains_key("logs/spares/s03/kubelet.log"));
    // Within the same second, the default file name would exist already.
    let code = |server| {
        fleet
            .run(&format!(
                "support-bundle --file other.tar.gz --server {server}"
            ))
            .code
    };
    assert_eq!((code("nobody"), code("s05")), (1, 2));
}

#[test]
fn names_and_addresses_are_masked_on_request() {
    let fleet = fleet();
    let (result, files) = bundle(&fleet, "--mask-names");
    assert!(files.contains_key("logs/pools/pool-1/server-2/kubelet.log"));
    let legend = fs::read_to_string(result["legend"].as_str().unwrap()).unwrap();
    assert!(legend.contains("server-2 s02\n"), "{legend}");
    for (path, text) in &files {
        let words = text.split(|character: char| !character.is_ascii_alphanumeric());
        let names: Vec<_> = words
            .filter(|word| ["s01", "s02", "web"].contains(word))
            .collect();
        assert!(
            names.is_empty() && !text.contains("10.20.1."),
            "{path}: {text}"
        );
    }
}

#[test]
fn no_kind_of_secret_is_in_the_evidence_of_a_node() {
    let redactor = Redactor::new(KnownSecrets::default()).unwrap();
    for line in SECRET_LINES.lines() {
        let output = format!("log kubelet {line}\nend");
        let evidence = Evidence::parse(&output, |text| redactor.redact(text)).unwrap();
        let shown = evidence.lines().concat().to_lowercase();
        assert!(
            shown.contains("(redacted)") && !shown.contains(CANARY),
            "{shown}"
        );
    }
}

#[test]
fn names_of_tokens_scopes_and_grant_users_are_masked() {
    let fleet = fleet();
    fleet.json("token create skunkworks --role viewer --pool moonshot-*");
    assert_eq!(fleet.run("token revoke skunkworks --yes").code, 0);
    let request = AccessRequest::new(
        "gwendolyn",
        AccessRole::View,
        None,
        AccessRequest::DEFAULT_TTL,
    )
    .unwrap();
    let id = "gwendolyn-1".to_owned();
    let store = SqliteStore::open(&fleet.dir.path().join("store.db")).unwrap();
    for change in [
        AccessChange::Issue { id, request },
        AccessChange::Revoke("barnaby".to_owned()),
    ] {
        let kind = CommandKind::Access("web".parse().unwrap(), change);
        let command = command::Command::new(Actor::from("ops1"), jiff::Timestamp::now(), kind);
        pooldeck_commands::execute(&store, &command).unwrap();
    }

    let (_, plain) = bundle(&fleet, "--file plain.tar.gz");
    let (_, masked) = bundle(&fleet, "--mask-names");
    for name in ["skunkworks", "moonshot", "gwendolyn", "barnaby"] {
        assert!(plain["timeline.txt"].contains(name), "{name}");
        for (path, text) in &masked {
            assert!(!text.contains(name), "{name} is in {path}");
        }
    }
}

#[test]
fn bundle_lists_what_is_down_and_has_the_rest() {
    let mut fleet = fleet();
    let missing = |result: &Value| result["missing"].to_string();
    fleet.rack.power_off(&"s01".parse().unwrap());
    let (result, files) = bundle(&fleet, "--file pool-down.tar.gz");
    assert!(missing(&result).contains("etcd of s01"), "{result}");
    assert!(files.contains_key("logs/pools/web/s02/kubelet.log"));

    // Without a captain, the command uses ssh itself.
    fleet.kill_captain();
    let ssh = fleet.dir.path().join("bin/ssh");
    fs::create_dir(fleet.dir.path().join("bin")).unwrap();
    fs::write(
        &ssh,
        "#!/bin/sh\necho 'ssh: connect to host: Connection refused' >&2\nexit 255\n",
    )
    .unwrap();
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    let (result, files) = fleet.end_lease_during(|| bundle(&fleet, "--file captain-down.tar.gz"));
    assert!(missing(&result).contains("packages of s02"), "{result}");
    assert!(files["runs/list.txt"].contains("succeeded"));
    eventually("the request is withdrawn", || {
        (fleet.pending_commands() == 0).then_some(())
    });
}

#[test]
fn bundle_is_written_without_a_readable_store() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("store.db"), "not a database").unwrap();
    fs::write(directory.join("captain.log"), "last words\n").unwrap();
    let output = run(
        "support-bundle --file b.tar.gz --store sqlite:store.db",
        &[],
        directory,
    );
    assert!(
        output.code == 0 && output.stderr.contains("missing the store"),
        "{output:?}"
    );
    assert_eq!(
        unpack(&directory.join("b.tar.gz"))["captain.log"],
        "last words\n"
    );
    run(
        "support-bundle --file m.tar.gz --store sqlite:store.db --mask-names",
        &[],
        directory,
    );
    assert!(!unpack(&directory.join("m.tar.gz")).contains_key("captain.log"));
}
