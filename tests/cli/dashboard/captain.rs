//! The real binary with a captain: autostart, other operators and lost sessions.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use pooldeck_state::store::{snapshot::Snapshot, sqlite::SqliteStore};
use portable_pty::CommandBuilder;
use rustix::process::Signal;

use super::{OVERVIEW, demo::Demo};
use crate::{pty, pty::Pty};

#[test]
fn run_survives_a_lost_session_and_invalidates_another_review() {
    let demo = Demo::start();
    let [mut first, mut second] = [(); 2].map(|()| {
        let mut pty = Pty::start(demo.dashboard());
        pty.until(OVERVIEW);
        pty.press("jjR+\r");
        pty.until("Y apply");
        pty
    });
    first.confirm_until("elapsed");
    first.signal(Signal::HUP);
    first.ended();
    second.until("Cannot apply");
    second.press("Yqq3/web\r\r");
    second.until("› Run ");
    second.until("took");
    second.until("Succeeded");
}

/// Starts the dashboard with no captain and an inventory whose servers refuse SSH.
fn first_login(folder: &Path) -> Pty {
    let hosts = "all:\n  vars: { ansible_port: 1, pooldeck_use: true }\n  hosts:\n    \
        s1: { ansible_host: 127.0.0.1 }\n    s2: { ansible_host: 127.0.0.2 }\n";
    fs::write(folder.join("hosts.yaml"), hosts).unwrap();
    let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
    command.args(["--store", &format!("sqlite:{}/fleet.db", folder.display())]);
    command.args(["--inventory", &format!("{}/hosts.yaml", folder.display())]);
    command.env("LANG", "C.UTF-8");
    command.env("HOME", folder);
    let ssh = folder.join("ssh");
    let script =
        "#!/bin/sh\necho 'ssh: connect to host s port 1: Connection refused' >&2\nexit 255\n";
    fs::write(&ssh, script).unwrap();
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    command.env("PATH", format!("{}:/usr/bin:/bin", folder.display()));
    command.env("XDG_CONFIG_HOME", folder);
    Pty::start(command)
}

#[test]
fn first_frame_does_not_wait_for_the_captain() {
    let folder = tempfile::tempdir().unwrap();
    let dashboard = first_login(folder.path());
    dashboard.until("refused");
    assert!(dashboard.has_shown("Starting the captain"));
    let text = dashboard.screen().contents();
    assert!(
        !text.contains("STALE") && !text.contains("Starting"),
        "{text}"
    );
    let store = SqliteStore::open_read_only(&folder.path().join("fleet.db")).unwrap();
    let captain = Snapshot::read(&store).unwrap().captain.unwrap();
    pty::signal(captain.pid, Signal::TERM);
}

#[test]
fn autostart_failure_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("captain.log")).unwrap();
    let dashboard = first_login(folder.path());
    dashboard.until("failed to start a captain");
    dashboard.until("STALE");
}
