//! `pool kubeconfig`, with a shell script in place of `ssh`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

use pooldeck_model::ScriptVerb;
use pooldeck_sim::ScriptFault;

use super::{SIZES, support::CliFleet};

/// Prints admin.conf, or fails like a step script if the file `fail` exists.
const FAKE_SSH: &str = r#"#!/bin/sh
echo "$*" >ssh-args
if [ -e fail ]; then
  printf '::error:: etcd is down\n::hint:: restart etcd\n' >&2
  exit 1
fi
cat >input
case "$(cat input)" in
*pooldeck-kubeconfig*)
  echo 'Welcome: [#pooldeck-kubeconfig'
  echo "clusters: [{name: k, cluster: {server: 'https://web.pooldeck.internal:6443', certificate-authority-data: QUJD}}]"
  echo "users: [{name: u, user: {client-certificate-data: QUJE, client-key-data: QUJF}}]"
  printf '#pooldeck-kubeconfig\nGoodbye'
  ;;
*)
  mv input script
  echo 'grant from-the-login-shell ann view * 2030-01-01T00:00:00Z'
  echo '#pooldeck-access'
  sed -n "s/^export POOLDECK_GRANT='\(.*\)'/\1/p" script | grep . >issued && mv issued id
  echo "grant $(cat id) ann edit shop 2031-01-01T00:00:00Z"
  if [ -e protected ]; then echo "kept $(cat id) denied by a policy"; else echo "deleted $(cat id)"; fi
  echo 'unconfined shop'
  echo "credentials QUJD $(cat token)"
  [ ! -e drop ]
  ;;
esac
"#;

fn fleet_with_fake_ssh() -> CliFleet {
    let fleet = CliFleet::new(&SIZES).probed();
    let dir = fleet.dir.path();
    fs::create_dir(dir.join("bin")).unwrap();
    fs::write(dir.join("bin/ssh"), FAKE_SSH).unwrap();
    fs::set_permissions(dir.join("bin/ssh"), Permissions::from_mode(0o755)).unwrap();
    assert_eq!(fleet.run("pool create web --cores 8 --yes --wait").code, 0);
    fleet
}

#[test]
fn downloads_use_strict_ssh_and_are_audited() {
    let fleet = fleet_with_fake_ssh();
    let dir = fleet.dir.path();
    let unconfirmed = fleet.run("pool kubeconfig web --admin");
    assert!(unconfirmed.code != 0 && !dir.join("ssh-args").exists());
    let kubeconfig = fleet.run("pool kubeconfig web --admin --confirm web");
    assert!(
        kubeconfig.stdout.contains("server: https://10.20.1.1:6443"),
        "{kubeconfig:?}"
    );
    let args = fs::read_to_string(dir.join("ssh-args")).unwrap();
    for option in [
        "-a -x -k ",
        "StrictHostKeyChecking=yes",
        "ClearAllForwardings=yes",
    ] {
        assert!(args.contains(option), "{option}: {args}");
    }
    let history = fleet.run("timeline").stdout;
    assert!(history.contains("admin certificate of web"), "{history}");
    assert_eq!(fleet.run("pool kubeconfig web --read-only").code, 1);

    fs::write(dir.join("fail"), "").unwrap();
    let failed = fleet.run("pool kubeconfig web");
    assert!(failed.stderr.contains("s01: etcd is down"), "{failed:?}");
}

#[test]
fn token_is_printed_only_on_stdout_and_grants_are_audited() {
    const ISSUE: &str = "pool kubeconfig web --user ann --role edit --namespace shop --ttl 2h";
    const TOKEN: &str = "header.secret.signature";
    let fleet = fleet_with_fake_ssh();
    let file = |name: &str| fleet.dir.path().join(name);
    fs::write(file("token"), TOKEN).unwrap();

    let preview = fleet.json(&format!("{ISSUE} --plan-only"));
    assert_eq!(preview["ttl_seconds"], 7200);
    for flags in ["--admin --ttl 1h", "--user ann", "--context other"] {
        assert_eq!(
            fleet.run(&format!("pool kubeconfig web {flags}")).code,
            2,
            "{flags}"
        );
    }
    assert_eq!(fleet.run(&format!("{ISSUE} --read-only")).code, 1);
    assert!(!file("ssh-args").exists());

    let issued = fleet.run(ISSUE);
    for part in [TOKEN, "namespace: \"shop\""] {
        assert!(issued.stdout.contains(part), "{issued:?}");
    }
    let id = fs::read_to_string(file("id")).unwrap().trim().to_owned();
    for part in [&format!("{id} until 2031-01-01"), "Pod Security"] {
        assert!(issued.stderr.contains(part), "{issued:?}");
    }
    let script = fs::read_to_string(file("script")).unwrap();
    for variable in [
        "TTL='7200'",
        "CLUSTER_ROLE='edit'",
        "EPOCH='1'",
        "HOST_MACHINE='",
    ] {
        assert!(
            script.contains(&format!("export POOLDECK_{variable}")),
            "{variable}"
        );
    }
    let is_pending = || {
        fleet
            .run("pool list-grants web")
            .stdout
            .contains("revocation pending")
    };
    assert!(!is_pending());

    // The captain would otherwise finish the revocation before it is listed.
    fleet.rack.inject_fault(
        &"s01".parse().unwrap(),
        "access",
        ScriptVerb::Fetch,
        ScriptFault::Hangs,
        u32::MAX,
    );
    fs::write(file("protected"), "").unwrap();
    let kept = fleet.run("pool revoke-grant web ann");
    let result = format!("{id}: denied by a policy");
    assert!(kept.code == 1 && kept.stderr.contains(&result), "{kept:?}");
    fs::remove_file(file("protected")).unwrap();
    let revoked = fleet.json("pool revoke-grant web ann");
    assert_eq!(revoked["grants"].as_array().unwrap().len(), 1);
    // The fake cluster keeps the grant.
    assert!(is_pending());
    let history = fleet.run("timeline").stdout;
    for entry in [
        &format!("access to web as {id}"),
        "revoke access to web: ann",
    ] {
        assert!(history.contains(entry), "{history}");
    }
    assert!(!history.contains(TOKEN) && !issued.stderr.contains(TOKEN));

    fs::write(file("token"), "a, exec: {command: sh}").unwrap();
    assert_eq!(fleet.run(ISSUE).code, 1);
    fs::write(file("token"), TOKEN).unwrap();
    fs::write(file("drop"), "").unwrap();
    let dropped = fleet.run(ISSUE);
    assert!(
        dropped.code == 1 && !format!("{dropped:?}").contains(TOKEN),
        "{dropped:?}"
    );
}

#[test]
fn merge_creates_a_private_kubeconfig_and_prints_no_secret() {
    let fleet = fleet_with_fake_ssh();
    fs::write(fleet.dir.path().join("token"), "QUJF").unwrap();
    let merged = fleet.run("pool kubeconfig web --merge -o json");
    assert!(
        merged.code == 0 && !format!("{merged:?}").contains("QUJF"),
        "{merged:?}"
    );
    let second = fleet.run("pool kubeconfig web --merge --context other");
    assert!(second.stderr.contains("use-context other"), "{second:?}");

    let path = fleet.dir.path().join(".kube/config");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let config = kube::config::Kubeconfig::read_from(path).unwrap();
    assert_eq!(config.current_context.as_deref(), Some("web"));
    let users: Vec<_> = config.auth_infos.iter().map(|it| &it.name).collect();
    assert_eq!(users, ["web-personal", "other-personal"]);
}

#[test]
fn destroy_removes_only_the_merged_entries() {
    let fleet = fleet_with_fake_ssh();
    let path = fleet.dir.path().join(".kube/config");
    fs::create_dir(path.parent().unwrap()).unwrap();
    fs::write(&path, "clusters: [{name: prod, cluster: {server: p}}]").unwrap();
    fs::write(fleet.dir.path().join("token"), "QUJF").unwrap();
    assert_eq!(fleet.run("pool kubeconfig web --merge").code, 0);
    fleet.await_healthy("web");

    let destroyed = fleet.run("pool destroy web --confirm web --wait");
    assert!(
        destroyed.code == 0 && destroyed.stderr.contains("context \"web\""),
        "{destroyed:?}"
    );
    let config = fs::read_to_string(path).unwrap();
    assert!(
        config.contains("prod") && !config.contains("web"),
        "{config}"
    );
}

#[test]
fn grant_that_could_not_be_issued_is_not_listed_as_done() {
    let fleet = fleet_with_fake_ssh();
    fs::write(fleet.dir.path().join("fail"), "").unwrap();
    assert_eq!(fleet.run("pool kubeconfig web").code, 1);

    let history = fleet.run("timeline").stdout;
    assert!(
        history.contains("rejected: grant access") && !history.contains("done: grant access"),
        "{history}"
    );
}

#[test]
fn trust_continues_after_a_failure() {
    let fleet = fleet_with_fake_ssh();
    fs::write(fleet.dir.path().join("fail"), "").unwrap();
    let failed = fleet.run("server trust s02 s03 --yes");
    assert_eq!(failed.code, 1);
    for text in ["2 of 2 servers", "cause: s02: ", "\ns03: "] {
        assert!(failed.stderr.contains(text), "{failed:?}");
    }
}
