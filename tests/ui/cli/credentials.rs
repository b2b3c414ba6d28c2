//! `pool kubeconfig` and `pool backup`, with a shell script in place of `ssh`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

use super::{SIZES, json::assert_matches_schema, support::CliFleet};

/// Replies to both commands, or fails like a step script if the file `fail` exists.
const FAKE_SSH: &str = r#"#!/bin/sh
echo "$*" >ssh-args
if [ -e fail ]; then
  printf '::error:: etcd is down\n::hint:: restart etcd\n' >&2
  exit 1
fi
case "$*" in
*admin.conf*)
  echo 'Welcome: [#pooldeck-kubeconfig'
  echo "clusters: [{name: k, cluster: {server: 'https://web.pooldeck.internal:6443', certificate-authority-data: QUJD}}]"
  echo "users: [{name: u, user: {client-certificate-data: QUJE, client-key-data: QUJF}}]"
  printf '#pooldeck-kubeconfig\nGoodbye'
  ;;
*)
  printf 'pooldeck-backup-%s\n3 ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\nabc' "$PPID"
  cat >/dev/null
  ;;
esac
"#;

#[test]
fn downloads_use_strict_ssh_and_are_audited() {
    let fleet = CliFleet::new(&SIZES).probed();
    let dir = fleet.dir.path();
    fs::create_dir(dir.join("bin")).unwrap();
    fs::write(dir.join("bin/ssh"), FAKE_SSH).unwrap();
    fs::set_permissions(dir.join("bin/ssh"), Permissions::from_mode(0o755)).unwrap();
    assert_eq!(fleet.run("pool create web --cores 8 --yes --wait").code, 0);

    let kubeconfig = fleet.run("pool kubeconfig web");
    assert!(
        kubeconfig.stdout.contains("server: https://10.20.1.1:6443"),
        "{kubeconfig:?}"
    );
    let args = fs::read_to_string(dir.join("ssh-args")).unwrap();
    for option in [
        " -a ",
        "StrictHostKeyChecking=yes",
        "ClearAllForwardings=yes",
    ] {
        assert!(args.contains(option), "{option}: {args}");
    }
    assert_matches_schema(
        &fleet.json("pool backup web --to web.tgz"),
        "BackupFileJson",
    );
    assert_eq!(fs::read(dir.join("web.tgz")).unwrap(), b"abc");
    let history = fleet.run("run history").stdout;
    for action in ["download the kubeconfig of web", "back up web"] {
        assert!(history.contains(action), "{history}");
    }
    assert_eq!(fleet.run("pool kubeconfig web --read-only").code, 1);

    fs::write(dir.join("fail"), "").unwrap();
    let failed = fleet.json("pool backup web --to failed.tgz");
    assert_eq!(failed["errors"][0]["cause"], "s01: etcd is down");
    assert_eq!(failed["errors"][0]["hint"], "restart etcd");
    assert!(!dir.join("failed.tgz").exists());
}
