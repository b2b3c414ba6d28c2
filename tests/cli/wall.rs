//! The wall as a process: startup, feeds, shutdown and systemd notification.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_fixtures::fleet;
use pooldeck_model::usage::UsageHistory;
use pooldeck_tui::wall::{WallView, feed::FeedMessage};
use portable_pty::CommandBuilder;
use rustix::process::Signal;

use crate::pty::Pty;

/// Returns the view of the fixture fleet.
pub fn view() -> WallView {
    let site = Some("room7".to_owned());
    WallView::new(
        &fleet::world(),
        |_| UsageHistory::default(),
        fleet::now(),
        site,
    )
}

fn pooldeck(arguments: &[&str]) -> CommandBuilder {
    let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
    command.args(arguments);
    command.env("LANG", "C.UTF-8");
    command.env("TERM", "linux");
    for name in [
        "NO_COLOR",
        "LC_ALL",
        "LC_CTYPE",
        "NOTIFY_SOCKET",
        "WATCHDOG_USEC",
        "WATCHDOG_PID",
    ] {
        command.env_remove(name);
    }
    command
}

fn wall(file: &Path) -> CommandBuilder {
    pooldeck(&["wall", "--view", file.to_str().unwrap()])
}

/// The fixture view with current timestamps.
fn fresh() -> WallView {
    let now = Timestamp::now();
    let mut view = WallView { at: now, ..view() };
    view.captain.iter_mut().for_each(|it| it.at = now);
    view.pools
        .iter_mut()
        .for_each(|it| it.last_seen = Some(now));
    view
}

fn put(file: &Path) {
    let new = file.with_extension("new");
    fs::write(&new, serde_json::to_string(&fresh()).unwrap()).unwrap();
    fs::rename(new, file).unwrap();
}

#[test]
fn starts_without_a_view_and_picks_it_up() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("view.json");
    let mut pty = Pty::start(wall(&file));
    pty.until("NO VIEW yet");
    put(&file);
    pty.until("captain jump1");
    pty.until("┌ Runs: 1");
    assert!(!pty.is_cooked());
    // Keys other than the quit keys are ignored.
    pty.press("jRAy\r:2 ?\x1b[A\x1b[200~q\x1b[201~");
    fs::write(&file, "{\"format\": 9}").unwrap();
    pty.until("unsupported view format 9");
    pty.press("q");
    let status = pty.ended();
    assert!(status.success());
    pty.assert_restored();
}

#[test]
fn never_opens_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("fleet.db");
    let place = format!("sqlite:{}", store.display());
    put(&dir.path().join("fleet.wall.json"));
    let mut pty = Pty::start(pooldeck(&["wall", "--store", &place]));
    pty.until("captain jump1");
    pty.press("\x03");
    let status = pty.ended();
    assert!(status.success());
    let there = fs::read_dir(dir.path()).unwrap().count();
    assert_eq!(there, 1, "only the view file should exist");
}

#[test]
fn hangup_exits_with_failure() {
    let dir = tempfile::tempdir().unwrap();
    let mut pty = Pty::stalled(wall(&dir.path().join("view.json")));
    pty.wait_for("raw mode", || !pty.is_cooked());
    pty.hang_up();
    let status = pty.ended();
    assert!(!status.success());
}

#[test]
fn sigterm_restores_the_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let mut pty = Pty::start(wall(&dir.path().join("view.json")));
    pty.until("NO VIEW yet");
    pty.signal(Signal::TERM);
    assert_eq!(pty.ended().exit_code(), 143);
    pty.assert_restored();
}

/// Installs a fake `ssh` that prints one feed line, records the call and exits.
fn fake_ssh(dir: &Path) -> CommandBuilder {
    let feed = FeedMessage {
        sent: Timestamp::now(),
        view: Some(fresh()),
        error: None,
    };
    fs::write(
        dir.join("line"),
        serde_json::to_string(&feed).unwrap() + "\n",
    )
    .unwrap();
    let text = format!(
        "#!/bin/sh\necho \"$*\" >>{dir}/calls\ncat {dir}/line\necho 'ssh: connect to host 203.0.113.7 port 22: gone' >&2\nexit 255\n",
        dir = dir.display()
    );
    let ssh = dir.join("ssh");
    fs::write(&ssh, text).unwrap();
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = pooldeck(&["wall", "--via", "ssh:jump1"]);
    let path = std::env::var("PATH").unwrap();
    command.env("PATH", format!("{}:{path}", dir.display()));
    command
}

#[test]
fn remote_feed_reconnects() {
    let dir = tempfile::tempdir().unwrap();
    let mut pty = Pty::start(fake_ssh(dir.path()));
    pty.until("captain jump1");
    pty.until("connection to `jump1` closed");
    let calls = || fs::read_to_string(dir.path().join("calls")).unwrap_or_default();
    let end = Instant::now() + Duration::from_mins(2);
    while calls().lines().count() < 2 {
        assert!(Instant::now() < end, "timed out waiting for a reconnect");
        thread::sleep(Duration::from_millis(20));
    }
    let first = calls().lines().next().unwrap().to_owned();
    assert!(first.starts_with("-a -x -k ") && first.contains("-o BatchMode=yes"));
    assert!(first.ends_with(" jump1 pooldeck wall --feed"));
    assert!(!pty.screen().contents().contains("203.0.113"));
    pty.press("q");
    assert!(pty.ended().success());
}

#[test]
fn option_like_host_is_rejected() {
    for via in ["ssh:-oProxyCommand=true", "ssh:", "jump1", "ssh:a b"] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_pooldeck"));
        let output = command.args(["wall", "--via", via]).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{via}");
    }
}

#[test]
fn feed_prints_json_lines_until_stdout_closes() {
    use std::io::{BufRead, BufReader};
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("view.json");
    put(&file);
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    let command = command.args(["wall", "--feed", "--view", file.to_str().unwrap()]);
    let mut child = command
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let first: FeedMessage = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    assert_eq!(first.view.unwrap().pools.len(), 3);
    fs::remove_file(&file).unwrap();
    put(&file);
    let second: FeedMessage = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    assert!(second.view.is_some() || second.error.is_some());
    drop(lines);
    let end = Instant::now() + Duration::from_mins(2);
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            assert!(status.success());
            break;
        }
        assert!(Instant::now() < end, "timed out waiting for exit");
        thread::sleep(Duration::from_millis(50));
    }
}

fn received(socket: &UnixDatagram) -> Vec<String> {
    socket.set_nonblocking(true).unwrap();
    let mut bytes = [0; 64];
    let next = || {
        let n = socket.recv(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes[..n]).trim_end().to_owned())
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn drawing_notifies_the_watchdog() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    let file = dir.path().join("view.json");
    let with_watchdog = |mut command: CommandBuilder| {
        command.env("NOTIFY_SOCKET", path.to_str().unwrap());
        command.env("WATCHDOG_USEC", "400000");
        command
    };
    let pty = Pty::start(with_watchdog(wall(&file)));
    pty.until("NO VIEW yet");
    let end = Instant::now() + Duration::from_mins(2);
    let mut all = Vec::new();
    while all.iter().filter(|it| *it == "WATCHDOG=1").count() < 2 {
        all.extend(received(&socket));
        assert!(Instant::now() < end, "{all:?}");
        thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(all[0], "READY=1");
    drop(pty);
}
