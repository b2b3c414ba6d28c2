//! Handing the terminal to k9s, and terminal control sequences.

use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf};

use pooldeck_fixtures::fleet::Files;
use rustix::process::Signal;

use super::{OVERVIEW, SERVERS};
use crate::{pty, pty::Pty};

/// Creates a stub k9s that prints its kubeconfig, traps SIGINT and reads one line.
fn with_k9s() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let k9s = folder.path().join("k9s");
    let script = "#!/bin/sh\ntrap 'echo INTERRUPTED' INT\ncat \"$KUBECONFIG\"\nstat -c 'mode %a' \"$KUBECONFIG\"\n\
        echo READY\n\
        while ! read -r line; do :; done\necho \"input $line\" >\"$XDG_RUNTIME_DIR/input\"\n";
    fs::write(&k9s, script).unwrap();
    fs::set_permissions(&k9s, fs::Permissions::from_mode(0o755)).unwrap();
    folder
}

fn dashboard(folder: &tempfile::TempDir) -> portable_pty::CommandBuilder {
    let mut command = pty::dashboard("visit");
    let path = std::env::var("PATH").unwrap();
    command.env("PATH", format!("{}:{path}", folder.path().display()));
    command.env("XDG_RUNTIME_DIR", folder.path());
    command
}

fn files(folder: &tempfile::TempDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder.path()).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.to_string_lossy().contains("kubeconfig"))
        .collect()
}

#[test]
fn k9s_gets_the_terminal_and_kubeconfig_is_removed() {
    let folder = with_k9s();
    let mut pty = Pty::start(dashboard(&folder));
    pty.until(OVERVIEW);
    pty.press("o");
    pty.until("READY");
    let screen = pty.screen().contents();
    assert!(screen.contains("kubeconfig of batch"), "{screen}");
    assert!(screen.contains("mode 600"), "{screen}");
    assert!(pty.is_cooked(), "k9s got a raw terminal");
    pty.press("\x03");
    pty.until("INTERRUPTED");
    pty.press("all of it\n");
    pty.until(OVERVIEW);
    let input = fs::read_to_string(folder.path().join("input")).unwrap();
    assert_eq!(input.trim(), "input all of it");
    assert_eq!(files(&folder), Vec::<PathBuf>::new());
    pty.press("2");
    pty.until(SERVERS);
    pty.press("q");
    assert!(pty.ended().success());
    pty.assert_restored();
}

#[test]
fn support_bundle_masks_names_by_default() {
    let mut pty = Pty::start(pty::dashboard("clock"));
    pty.until(OVERVIEW);
    pty.press(":support");
    pty.until("Make a support bundle");
    pty.press("\r");
    pty.until("Secrets are always masked");
    pty.press_until("\r", "Wrote a bundle with --mask-names");
    pty.signal(Signal::TERM);
    pty.ended();
    pty.assert_restored();
}

#[test]
fn hangup_during_k9s_removes_the_kubeconfig() {
    let folder = with_k9s();
    let mut pty = Pty::start(dashboard(&folder));
    pty.until(OVERVIEW);
    pty.press("o");
    pty.until("READY");
    assert_eq!(files(&folder).len(), 1);
    pty.signal(Signal::HUP);
    let status = pty.ended();
    assert!(!status.success());
    assert_eq!(files(&folder), Vec::<PathBuf>::new());
}

#[test]
fn kubeconfig_failure_is_reported() {
    let folder = with_k9s();
    let mut command = dashboard(&folder);
    command.env(
        "POOLDECK_TEST_KUBECONFIG",
        "echo error: connection refused >&2; exit 1",
    );
    let mut pty = Pty::start(command);
    pty.until(OVERVIEW);
    pty.press("o");
    pty.until("error: connection refused");
    pty.press("q");
    assert!(pty.ended().success());
    pty.assert_restored();
}

#[test]
fn copy_uses_osc52_and_mouse_is_opt_in() {
    let (mut command, folder) = (pty::dashboard("default"), tempfile::tempdir().unwrap());
    command.env("XDG_RUNTIME_DIR", folder.path());
    let mut pty = Pty::start(command);
    pty.until(OVERVIEW);
    let written = |pty: &Pty| String::from_utf8_lossy(&pty.bytes()).into_owned();
    assert!(!written(&pty).contains("\x1b[?1000h"));
    pty.press("c");
    pty.until("clipboard");
    // The base64 of `batch`.
    assert!(written(&pty).contains("\x1b]52;c;YmF0Y2g=\x07"));
    let kept = std::fs::read_to_string(folder.path().join("pooldeck-copied"));
    assert_eq!(kept.unwrap(), "batch\n");
    pty.press("m");
    pty.until("mouse is on");
    assert!(written(&pty).contains("\x1b[?1000h\x1b[?1006h"));
    // Scroll down one notch (three rows), then click the border, which selects nothing.
    pty.press("2>");
    pty.until(SERVERS);
    pty.press("\x1b[<65;10;10M\x1b[<0;1;10M\x1b[<0;1;10m");
    pty.press("\r");
    pty.until("Servers › s04");
    pty.press("\x03");
    assert!(pty.ended().success());
    pty.assert_restored();
    assert!(written(&pty).contains("\x1b[?1006l\x1b[?1000l\x1b[?2004l"));
}

#[test]
fn exit_message_lists_open_runs() {
    let without = [
        ("q", true, "continues in the background: grow batch"),
        (
            "2\x03",
            false,
            "is halted until a captain starts: grow batch",
        ),
    ];
    for (keys, captain_acts, expected) in without {
        let files = Files::new();
        let _lease = captain_acts.then(|| files.lead());
        let mut command = portable_pty::CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
        command.args(["--read-only", "--store", &files.store()]);
        command.env("TERM", "xterm-256color");
        command.env("XDG_CONFIG_HOME", "/nonexistent");
        let mut pty = Pty::start(command);
        pty.until(OVERVIEW);
        pty.press(keys);
        assert!(pty.ended().success());
        pty.assert_restored();
        // The message follows the sequences that restore the terminal.
        pty.until(&format!("run 12 {expected}"));
    }
}

#[test]
fn shell_gives_the_terminal_back_however_it_ends() {
    // Like ssh with a remote editor, the stub takes the terminal, and does not restore it if the connection drops.
    let script = r#"echo "READY $0 $1"; read -r line; [ "$line" != exit ] || exit 1
        stty raw -echo; printf '\033[?1049h\033[?1003h\033[5;9r\033[?6h'
        [ "$line" != kill ] || kill -KILL $$
        echo 'client_loop: send disconnect: Broken pipe' >&2; exit 255"#;
    let mut command = pty::dashboard("default");
    command.env("POOLDECK_TEST_SHELL", script);
    let mut pty = Pty::start(command);
    pty.until(OVERVIEW);
    pty.press("2");
    pty.until(SERVERS);
    for (input, notice) in [
        ("drop\n", "Broken pipe"),
        ("kill\n", "SIGKILL"),
        ("exit\n", ""),
    ] {
        pty.press("s");
        pty.wait_for("the shell", || {
            pty.is_cooked() && pty.screen().contents().contains("READY ssh s")
        });
        pty.press(input);
        pty.until(SERVERS);
        pty.until(notice);
        let screen = pty.screen();
        assert!(
            screen
                .contents()
                .lines()
                .next()
                .unwrap()
                .contains("2 Servers"),
            "{}",
            screen.contents()
        );
        assert_eq!(screen.mouse_protocol_mode(), vt100::MouseProtocolMode::None);
        assert_eq!(screen.contents().contains("session on"), !notice.is_empty());
    }
    pty.press("q");
    assert!(pty.ended().success());
    pty.assert_restored();
}
