//! `pool kubeconfig`, with a shell script in place of `ssh`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
};

use super::{SIZES, support::CliFleet};

/// Prints admin.conf, or fails like a step script if the file `fail` exists.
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
    let history = fleet.run("run history").stdout;
    assert!(
        history.contains("download the kubeconfig of web"),
        "{history}"
    );
    assert_eq!(fleet.run("pool kubeconfig web --read-only").code, 1);

    fs::write(dir.join("fail"), "").unwrap();
    let failed = fleet.run("pool kubeconfig web");
    assert!(failed.stderr.contains("s01: etcd is down"), "{failed:?}");
}
