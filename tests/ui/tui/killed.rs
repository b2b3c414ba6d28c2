//! The terminal is restored when the dashboard is killed.

use std::{
    process::Command,
    thread,
    time::{Duration, Instant},
};

use portable_pty::CommandBuilder;

use super::{pty, pty::Pty};

/// Starts the dashboard from a shell and returns the PTY and the dashboard's PID.
fn shell(words: &[&str]) -> (Pty, String) {
    let mut command = CommandBuilder::new(words[0]);
    command.args(&words[1..]);
    let deck = pty::dashboard("room");
    for (name, value) in deck.iter_full_env_as_str() {
        command.env(name, value);
    }
    command.env("PS1", "shell> ");
    let folder = tempfile::tempdir().unwrap();
    let pid = folder.path().join("pid");
    let mut pty = Pty::start(command);
    pty.until("shell>");
    let argv = deck.get_argv().iter().map(|word| word.to_string_lossy());
    let argv: Vec<String> = argv.map(Into::into).collect();
    pty.press(&format!(
        "sh -c 'echo $$ >{}; exec \"$0\" \"$@\"' {}\r",
        pid.display(),
        argv.join(" ")
    ));
    pty.until("PROBLEMS");
    let pid = std::fs::read_to_string(pid).unwrap().trim().to_owned();
    // The terminal guard process starts after the first frame.
    let children = |pid: &str| Command::new("pgrep").args(["-P", pid]).output().unwrap();
    soon(|| !children(&pid).stdout.is_empty());
    (pty, pid)
}

fn signal(name: &str, pid: &str) {
    let sent = Command::new("kill").args(["-s", name, pid]).status();
    assert!(sent.unwrap().success());
}

fn soon(is_so: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(10);
    while !is_so() {
        assert!(Instant::now() < end, "timed out waiting for condition");
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn sigkill_restores_the_terminal() {
    for words in [&["bash", "--norc", "--noprofile", "-i"][..], &["sh", "-i"]] {
        let (mut pty, pid) = shell(words);
        signal("KILL", &pid);
        soon(|| !pty.screen().alternate_screen() && !pty.screen().hide_cursor());
        if words[0] == "sh" {
            // Unlike bash, sh does not reset the terminal mode itself.
            soon(|| pty.is_cooked());
        } else {
            // Wait for the guard's delayed check of the terminal mode.
            thread::sleep(Duration::from_millis(600));
        }
        pty.press("echo it-is-$((40+2))\r");
        pty.until("it-is-42");
        if words[0] == "bash" {
            pty.press("echo of-bsh-\x1b[D\x1b[D\x1b[Da$((40+2))\r");
            pty.until("of-ba42sh-");
        }
    }
}

#[test]
fn guard_leaves_another_programs_terminal_alone() {
    let (mut pty, pid) = shell(&["bash", "--norc", "--noprofile", "-i"]);
    signal("STOP", &pid);
    pty.until("shell>");
    let other = pty::dashboard("room").get_argv().clone();
    let other: Vec<String> = other.iter().map(|it| it.to_string_lossy().into()).collect();
    pty.press(&format!("{}\r", other.join(" ")));
    soon(|| !pty.screen().contents().contains("shell>"));
    pty.press("2");
    pty.until("ZONE");
    signal("KILL", &pid);
    thread::sleep(Duration::from_millis(600));
    assert!(pty.screen().alternate_screen() && !pty.is_cooked());
    pty.press("1");
    pty.until("PROBLEMS");
}

#[test]
fn guard_does_nothing_after_normal_exit() {
    let mut pty = Pty::start(pty::dashboard("room"));
    pty.until("PROBLEMS");
    pty.press("qq");
    assert!(pty.ended().0.success());
    thread::sleep(Duration::from_millis(300));
    let text = String::from_utf8_lossy(&pty.bytes()).into_owned();
    assert_eq!(text.matches("\x1b[?1049l").count(), 1);
}
