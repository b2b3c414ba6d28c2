//! Startup, input, resizing and shutdown in a pseudo-terminal.

use std::{collections::BTreeMap, sync::Arc, thread, time::Duration};

use jiff::Timestamp;
use pooldeck_fixtures::fleet;
use pooldeck_model::{Epoch, FleetId};
use pooldeck_state::store::{
    Commit, Lease, RestoredState, Revision, Store, StoreError, Versioned, memory::MemoryStore,
};
use pooldeck_tui::{DashboardOptions, dashboard};
use portable_pty::CommandBuilder;
use rustix::process::Signal;

use super::{OVERVIEW, SERVERS};
use crate::{pty, pty::Pty};

/// A store that panics in `version` or `commit`.
struct Faulty(MemoryStore, Fault);

#[derive(PartialEq)]
enum Fault {
    Version,
    Commit,
}

impl Store for Faulty {
    fn fleet(&self) -> FleetId {
        self.0.fleet()
    }
    fn location(&self) -> String {
        self.0.location()
    }
    fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        self.0.get(key)
    }
    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Versioned>, StoreError> {
        self.0.list(prefix)
    }
    fn commit(&self, commit: &Commit) -> Result<(), StoreError> {
        assert!(self.1 != Fault::Commit, "injected worker panic");
        self.0.commit(commit)
    }
    fn version(&self) -> Result<u64, StoreError> {
        assert!(self.1 != Fault::Version, "injected store watcher panic");
        self.0.version()
    }
    fn revision(&self) -> Result<Revision, StoreError> {
        self.0.revision()
    }
    fn write_cache(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        self.0.write_cache(values)
    }
    fn read_cache(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        self.0.read_cache(prefix)
    }
    fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError> {
        self.0.campaign(holder)
    }
    fn renew(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.0.renew(epoch)
    }
    fn restore(&self, read: Revision, lost: &RestoredState) -> Result<(), StoreError> {
        self.0.restore(read, lost)
    }
    fn resign(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.0.resign(epoch)
    }
    fn lease(&self) -> Result<Option<Lease>, StoreError> {
        self.0.lease()
    }
    fn free_bytes(&self) -> Option<u64> {
        self.0.free_bytes()
    }
}

/// A clock that panics on the UI thread once the trigger file exists.
fn broken_clock() -> Timestamp {
    let trigger = std::env::var("POOLDECK_TEST_TRIGGER").unwrap();
    assert!(
        thread::current().name() != Some("tui-ui") || !std::fs::exists(trigger).unwrap(),
        "injected UI panic"
    );
    fleet::now()
}

/// A clock that advances from the fixture time, so input guards expire.
fn running_clock() -> Timestamp {
    static BEGAN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    let since = BEGAN.get_or_init(std::time::Instant::now).elapsed();
    fleet::now() + jiff::SignedDuration::try_from(since).unwrap()
}

/// Runs the dashboard when re-executed by name in a PTY. Otherwise does nothing.
#[test]
fn child() {
    let Ok(mode) = std::env::var("POOLDECK_TEST_CHILD") else {
        return;
    };
    let mut options = DashboardOptions::new("me@here".into());
    options.now = match mode.as_str() {
        "panic" => broken_clock,

        "clock" | "unwritable" | "onboarding" => running_clock,
        _ => fleet::now,
    };
    if mode == "visit" {
        let print = std::env::var("POOLDECK_TEST_KUBECONFIG");
        let print = print.unwrap_or_else(|_| "echo kubeconfig of $1".to_owned());
        options.pool_command = ["sh", "-c", &print].map(Into::into).into();
    }
    if let Ok(script) = std::env::var("POOLDECK_TEST_SHELL") {
        options.server_command = ["sh", "-c", &script].map(Into::into).into();
    }
    options.bundle_command = ["echo", "wrote a bundle with"].map(Into::into).into();

    let store: Arc<dyn Store> = match mode.as_str() {
        "faulty" => Arc::new(Faulty(fleet::store(), Fault::Version)),
        "unwritable" => Arc::new(Faulty(fleet::store(), Fault::Commit)),
        "onboarding" => Arc::new(fleet::new_store(
            &std::env::var("POOLDECK_TEST_INVENTORY").unwrap(),
        )),
        _ => Arc::new(fleet::store()),
    };
    if let Err(report) = dashboard(store, options) {
        println!("{report}");
        std::process::exit(9);
    }
}

#[test]
fn first_frame_needs_no_terminal_queries() {
    let pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    let bytes = String::from_utf8_lossy(&pty.bytes()).into_owned();
    for question in [
        "\x1b[6n",
        "\x1b[c",
        "\x1b[0c",
        "\x1b[>c",
        "\x1b[?u",
        "$p",
        "\x1b]11;?",
    ] {
        assert!(
            !bytes.contains(question),
            "sent terminal query {question:?}"
        );
    }
}

#[test]
fn quit_restores_the_terminal() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    assert!(!pty.is_cooked());
    pty.press("2");
    pty.until(SERVERS);
    pty.press("/s17\r");
    pty.until("1 of 60");
    pty.press("\x1b[200~RRqqAA\x1b[201~");
    pty.until("Pasting is not");
    pty.press("q");
    let status = pty.ended();
    assert!(status.success());
    pty.assert_restored();
}

#[test]
fn burst_of_keys_is_read_to_its_end() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    pty.press(&format!("{}2", "j".repeat(3000)));
    pty.until(SERVERS);
}

#[test]
fn rapid_resizes_end_with_a_correct_frame() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    for n in 1..60_u16 {
        pty.resize(1 + n * 5, 1 + n);
        if n % 7 == 0 {
            pty.press("2");
        }
        thread::sleep(Duration::from_millis(3));
    }
    pty.resize(100, 30);
    let is_home = |pty: &Pty| {
        let text = pty.screen_at(100, 30).contents();
        text.contains(OVERVIEW) && text.lines().nth(29).is_some_and(|it| it.contains("quit"))
    };
    // crossterm can leave a key that arrives together with a resize unread until the next one.
    for _ in 0..600 {
        pty.press("1\x0c");
        thread::sleep(Duration::from_millis(100));
        if is_home(&pty) {
            break;
        }
    }
    pty.wait_for("the home screen at 100x30", || is_home(&pty));
}

#[test]
fn absurd_terminal_size_is_capped() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    for (cols, rows) in [
        (u16::MAX, u16::MAX),
        (0, 0),
        (u16::MAX, 24),
        (1, 1),
        (80, 24),
    ] {
        pty.resize(cols, rows);
        thread::sleep(Duration::from_millis(120));
        let memory = pty.anonymous_memory_mib();
        assert!(memory < 100, "{memory} MiB at {cols}x{rows}");
    }
    pty.press("2\x0c");
    pty.until(SERVERS);
    pty.press("q");
    assert!(pty.ended().success());
    pty.assert_restored();
}

#[test]
fn hangup_exits() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    pty.signal(Signal::HUP);
    let status = pty.ended();
    assert!(!status.success());
    // SIGHUP goes to the session leader, here a shell, so the dashboard must detect the hangup
    // itself.
    let mut command = CommandBuilder::new("sh");
    let again = pty::dashboard("default");
    command.args(["-c", "trap '' HUP; \"$0\" \"$@\"; exit $?"]);
    command.args(again.get_argv());
    for (name, value) in again.iter_full_env_as_str() {
        command.env(name, value);
    }
    // A reader thread would keep the terminal open.
    let mut pty = Pty::stalled(command);
    pty.wait_for("raw mode", || !pty.is_cooked());
    pty.hang_up();
    pty.ended();
}

#[test]
fn fatal_signals_restore_the_terminal() {
    for (signal, code) in [
        (Signal::TERM, 143),
        (Signal::ALARM, 142),
        (Signal::XCPU, 152),
        (Signal::ABORT, 134),
    ] {
        let mut pty = Pty::start(pty::dashboard("default"));
        pty.until(OVERVIEW);
        pty.signal(signal);
        let status = pty.ended();
        assert_eq!(status.exit_code(), code, "{signal:?}");
        pty.assert_restored();
    }
}

#[test]
fn stalled_terminal_does_not_block_exit() {
    let mut pty = Pty::stalled(pty::dashboard("default"));
    pty.wait_for("raw mode", || !pty.is_cooked());
    for _ in 0..40 {
        pty.press("2132");
    }
    thread::sleep(Duration::from_millis(300));
    pty.signal(Signal::TERM);
    pty.ended();
}

#[test]
fn ui_panic_restores_the_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let trigger = dir.path().join("trigger");
    let mut command = pty::dashboard("panic");
    command.env("POOLDECK_TEST_TRIGGER", &trigger);
    let mut pty = Pty::start(command);
    pty.until(OVERVIEW);
    std::fs::write(trigger, "").unwrap();
    let status = pty.ended();
    assert_eq!(status.exit_code(), 9);
    pty.assert_restored();
    pty.until("the dashboard panicked");
}

#[test]
fn background_panic_keeps_the_screen() {
    let mut pty = Pty::start(pty::dashboard("faulty"));
    pty.until(OVERVIEW);
    thread::sleep(Duration::from_millis(400));
    assert!(pty.screen().alternate_screen() && !pty.is_cooked());
    pty.press("2");
    pty.until(SERVERS);
    assert!(!pty.screen().contents().contains("panicked"));
}

#[test]
fn suspend_and_resume() {
    let mut command = CommandBuilder::new("bash");
    command.args(["--norc", "--noprofile", "-i"]);
    let dashboard = pty::dashboard("default");
    for (name, value) in dashboard.iter_full_env_as_str() {
        command.env(name, value);
    }
    command.env("PS1", "shell> ");
    let mut pty = Pty::start(command);
    pty.until("shell>");
    let words: Vec<String> = dashboard
        .get_argv()
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    pty.press(&format!("{}\r", words.join(" ")));
    pty.until(OVERVIEW);
    pty.press("\x1a");
    pty.until("Stopped");
    assert!(!pty.screen().alternate_screen());
    pty.press("fg\r");
    pty.until(OVERVIEW);
    pty.wait_for("the alternate screen", || pty.screen().alternate_screen());
    pty.press("2");
    pty.until(SERVERS);
    // The dashboard is the shell's child, so killing the shell could leave it behind.
    pty.press("q");
    pty.wait_for("the main screen", || !pty.screen().alternate_screen());
}

#[test]
fn no_color_keeps_the_cursor_reversed() {
    let mut command = pty::dashboard("default");
    command.env("NO_COLOR", "1");
    let mut pty = Pty::start(command);
    pty.until(OVERVIEW);
    pty.press("2j");
    pty.until(SERVERS);
    pty.wait_for("only the cursor row to be reversed", || {
        let screen = pty.screen();
        let is_reversed =
            |row: &u16| (3..6).all(|col| screen.cell(*row, col).is_some_and(vt100::Cell::inverse));
        // Below the tab bar, border, column headings and first server.
        (1..24).filter(is_reversed).eq([4])
    });
    let text = String::from_utf8_lossy(&pty.bytes()).into_owned();

    assert!(
        !text.contains("\x1b[m"),
        "a bare reset undoes the reversed row"
    );
    for colour in ["38;5;", "48;5;", "\x1b[31m"] {
        assert!(!text.contains(colour), "{colour}");
    }
}

#[test]
fn huge_paste_is_ignored() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    let bomb = "RAyY\r\x03q\x1b[A".repeat(20_000);
    pty.press(&format!("\x1b[200~{bomb}\x1b[201~"));
    pty.until("Pasting is not");
    pty.press("2");
    pty.until(SERVERS);
}

#[test]
fn worker_survives_a_panicking_job() {
    let mut pty = Pty::start(pty::dashboard("unwritable"));
    pty.until(OVERVIEW);
    pty.press("3\rp");
    pty.confirm_until("nternal error");
    pty.press("q1jjR112\r");
    pty.until("+ s24");
}

#[test]
fn navigation_leaks_no_threads_or_files() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    let mut round = || {
        pty.press("23?q41gjjR112\r");
        pty.until("+ s24");
        pty.press("qqo");
        pty.until("no Kubernetes API");
        pty.resource_counts()
    };
    let before = round();
    for _ in 0..5 {
        assert_eq!(round(), before);
    }
}
