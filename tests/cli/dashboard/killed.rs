//! The terminal is restored when the dashboard is killed.

use std::fs;

use portable_pty::CommandBuilder;
use rustix::process::Signal;

use super::{OVERVIEW, SERVERS};
use crate::{pty, pty::Pty};

/// Starts the dashboard from a shell and returns the PTY, the dashboard's PID and its guard's.
fn shell(words: &[&str]) -> (Pty, u32, u32) {
    let mut command = CommandBuilder::new(words[0]);
    command.args(&words[1..]);
    let dashboard = pty::dashboard("default");
    for (name, value) in dashboard.iter_full_env_as_str() {
        command.env(name, value);
    }
    command.env("PS1", "shell> ");
    let folder = tempfile::tempdir().unwrap();
    let pid = folder.path().join("pid");
    let mut pty = Pty::start(command);
    pty.until("shell>");
    let argv = dashboard
        .get_argv()
        .iter()
        .map(|word| word.to_string_lossy());
    let argv: Vec<String> = argv.map(Into::into).collect();
    pty.press(&format!(
        "sh -c 'echo $$ >{}; exec \"$0\" \"$@\"' {}\r",
        pid.display(),
        argv.join(" ")
    ));
    pty.until(OVERVIEW);
    let pid = fs::read_to_string(pid).unwrap().trim().parse().unwrap();
    let guard = wait_for_guard(&pty, pid);
    (pty, pid, guard)
}

// Field numbers from proc_pid_stat(5).
const STATE: usize = 3;
const PPID: usize = 4;
const CMINFLT: usize = 11;

/// Reads a field of `/proc/PID/stat`; `None` if the process is gone.
fn stat(pid: u32, field: usize) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = text.rsplit_once(") ")?;
    fields.split(' ').nth(field - STATE).map(str::to_owned)
}

/// Returns the PID of the terminal guard once it has saved the terminal modes.
fn wait_for_guard(pty: &Pty, dashboard: u32) -> u32 {
    let mut guard = None;
    pty.wait_for("the guard to start", || {
        guard = fs::read_dir("/proc")
            .unwrap()
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok())
            .filter(|pid| stat(*pid, PPID) == Some(dashboard.to_string()))
            // Page faults of children are counted only after `stty` has exited.
            .find(|pid| stat(*pid, CMINFLT).is_some_and(|faults| faults != "0"));
        guard.is_some()
    });
    guard.unwrap()
}

fn wait_for_exit(pty: &Pty, guard: u32) {
    pty.wait_for("the guard to exit", || {
        stat(guard, STATE).is_none_or(|state| state == "Z")
    });
}

#[test]
fn sigkill_restores_the_terminal() {
    for words in [&["bash", "--norc", "--noprofile", "-i"][..], &["sh", "-i"]] {
        let (mut pty, pid, guard) = shell(words);
        pty::signal(pid, Signal::KILL);
        wait_for_exit(&pty, guard);
        pty.wait_for("the main screen", || {
            !pty.screen().alternate_screen() && !pty.screen().hide_cursor()
        });
        if words[0] == "sh" {
            // Unlike bash, sh does not reset the terminal mode itself.
            assert!(pty.is_cooked());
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
    let (mut pty, pid, guard) = shell(&["bash", "--norc", "--noprofile", "-i"]);
    pty::signal(pid, Signal::STOP);
    pty.until("shell>");
    let other = pty::dashboard("default").get_argv().clone();
    let other: Vec<String> = other.iter().map(|it| it.to_string_lossy().into()).collect();
    pty.press(&format!("{}\r", other.join(" ")));
    pty.wait_for("the second dashboard", || {
        !pty.screen().contents().contains("shell>")
    });
    pty.press("2");
    pty.until(SERVERS);
    pty::signal(pid, Signal::KILL);
    wait_for_exit(&pty, guard);
    assert!(pty.screen().alternate_screen() && !pty.is_cooked());
    pty.press("1");
    pty.until(OVERVIEW);
}

#[test]
fn guard_does_nothing_after_normal_exit() {
    let mut pty = Pty::start(pty::dashboard("default"));
    pty.until(OVERVIEW);
    let guard = wait_for_guard(&pty, pty.pid());
    pty.press("q");
    assert!(pty.ended().success());
    wait_for_exit(&pty, guard);
    pty.assert_restored();
    pty.until_idle();
    let text = String::from_utf8_lossy(&pty.bytes()).into_owned();
    assert_eq!(text.matches("\x1b[?1049l").count(), 1);
}
