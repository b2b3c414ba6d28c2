//! Stalled terminals, oversized input, panics and lost sessions.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use pooldeck::{
    status::FleetStatus,
    store::{snapshot::Snapshot, sqlite::SqliteStore},
};
use portable_pty::CommandBuilder;
use rustix::process::Signal;

use super::{
    demo::Demo,
    driver::Driver,
    pty::{self, Pty},
};

#[test]
fn stalled_terminal_resumes_with_the_latest_frame() {
    let mut pty = Pty::stalled(pty::dashboard("default"));
    pty.wait_for("raw mode", || !pty.is_cooked());
    // Each key redraws the screen and the kernel buffers at most ten frames. The rest must be
    // dropped.
    for _ in 0..40 {
        pty.press("2");
        thread::sleep(Duration::from_millis(60));
        pty.press("1");
        thread::sleep(Duration::from_millis(60));
    }
    pty.press("2");
    pty.read();
    pty.until("ZONE");
    pty.until_idle();
    let bytes = pty.bytes().len();
    assert!(bytes < 40_000, "{bytes} bytes were queued");
    pty.assert_repaint_unchanged();
    pty.press("?G");
    pty.until("frames were dropped");
}

#[test]
fn slow_link_hides_clock_and_handles_keys() {
    let mut pty = Pty::start(pty::dashboard("slow"));
    pty.until("slow link");
    pty.until_idle();
    pty.press("2");
    pty.until("ZONE");
}

#[test]
fn huge_paste_is_ignored() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until("ALERTS");
    let bomb = "RAyY\r\x03q\x1b[A".repeat(20_000);
    pty.press(&format!("\x1b[200~{bomb}\x1b[201~"));
    pty.until("paste is ignored");
    pty.press("2");
    pty.until("ZONE");
}

#[test]
fn worker_survives_a_panicking_job() {
    let mut pty = Pty::start(pty::dashboard("unwritable"));
    pty.until("ALERTS");
    for _ in 0..2 {
        pty.press("1jjR112");
        pty.until("closest fit");
        pty.press("\r");
        pty.until("Y confirms");
        // Close the preview without confirming.
        pty.press("qq");
        pty.until("ALERTS");
    }
    pty.press("3\rA\r");
    pty.until("y applies it");
    pty.confirm_until("internal error");
    pty.press("1jjR112");
    pty.until("closest fit");
    assert!(!pty.screen().contents().contains("panicked"));
}

/// Extracts a pool row's numbers, except for the fluctuating usage.
fn numbers(text: &str, name: &str) -> Vec<String> {
    let Some(line) = text.lines().find(|line| line.starts_with(name)) else {
        return Vec::new();
    };
    let line = line.split(", ").next().unwrap().to_owned()
        + line
            .rsplit("unknown")
            .next()
            .filter(|it| *it != line)
            .unwrap_or("");
    let mut cells: Vec<&str> = line.split_whitespace().collect();
    cells.retain(|cell| cell.contains(|c: char| c.is_ascii_digit()));
    if cells.len() == 10 {
        cells.remove(6);
        cells.remove(2);
    }
    let plain = |cell: &str| cell.trim_matches(['≥', '!', '?']).to_owned();
    cells.into_iter().map(plain).collect()
}

#[test]
fn run_survives_a_lost_session() {
    let demo = Demo::start();
    let mut first = Pty::start(demo.dashboard());
    first.until("web");
    let begin = Instant::now();
    // The CLI and the dashboard agree once every server has been probed.
    loop {
        let (listed, shown) = (demo.run("pool list"), first.screen().contents());
        let same = ["web", "batch", "lab", "spare"].into_iter().all(|name| {
            let (listed, shown) = (numbers(&listed, name), numbers(&shown, name));
            listed == shown && listed.len() > 2
        });
        if same {
            break;
        }
        assert!(
            begin.elapsed() < Duration::from_mins(2),
            "{listed}\n{shown}"
        );
        thread::sleep(Duration::from_millis(200));
    }

    // The demo cannot launch k9s. The dashboard must report that and resume.
    first.press("o");
    first.until("needs real servers");
    let asked = demo.run("pool resize web --cores +48 --yes --no-wait");
    first.press("3");
    first.until("grow web");
    first.press("\r");
    first.until("verify");
    first.signal(Signal::HUP);
    first.ended();
    let meanwhile = demo.run("run list");
    assert!(!meanwhile.contains("succeeded"), "{meanwhile}");
    let done = demo.wait("succeeded", "run list");
    assert!(done.contains("grow web"), "{asked}\n{done}");
    let mut second = Pty::start(demo.dashboard());
    second.until("web");
    second.press("3");
    second.until("succeeded");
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
    dashboard.until("SSH refused");
    assert!(dashboard.has_shown("starting a captain"));
    let text = dashboard.screen().contents();
    assert!(
        !text.contains("NO CAPTAIN") && !text.contains("starting"),
        "{text}"
    );
    let store = SqliteStore::open_read_only(&folder.path().join("fleet.db")).unwrap();
    let captain = Snapshot::read(&store).unwrap().captain.unwrap();
    pty::signal(captain.pid, Signal::TERM);
}

#[test]
fn dead_autostarted_captain_is_reported() {
    let mut driver = Driver::new();
    let with_captain = driver.model.status.snapshot.clone();
    let mut without_captain = with_captain.clone();
    without_captain.captain = None;
    driver.model.autostarted = Some(driver.model.now);
    driver.see(FleetStatus::new(without_captain, driver.model.now));
    assert!(driver.text().contains("starting a captain"));
    driver.see(FleetStatus::new(with_captain, driver.model.now));
    driver.wait(11_000);
    assert!(
        driver.text().contains("NO CAPTAIN since"),
        "{}",
        driver.text()
    );
}

#[test]
fn autostart_failure_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("captain.log")).unwrap();
    let dashboard = first_login(folder.path());
    dashboard.until("failed to start a captain");
    dashboard.until("NO CAPTAIN yet");
}
