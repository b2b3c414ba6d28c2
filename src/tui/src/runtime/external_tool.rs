//! Runs programs that take over the terminal: ssh, `support-bundle`, and k9s or a shell with kubectl, which get
//! a temporary, personal kubeconfig.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs, io,
    io::{Read, Write},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::{ChildStderr, Command, ExitStatus, Stdio},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc::{Sender, channel},
    },
    thread,
    time::Duration,
};

use pooldeck_model::{
    Diagnostic, ErrorKind, PoolName, ServerName, fleet::note::is_unprintable, shell,
};

use super::{UiEvent, terminal};
use crate::Msg;

/// How long to wait for the rest of ssh's error output after it exits.
const STDERR_TIMEOUT: Duration = Duration::from_millis(500);
/// How many lines of ssh's error output an error quotes.
const MAX_CAUSE_LINES: usize = 3;

static RUNNING: AtomicBool = AtomicBool::new(false);
static HAS_RUN: AtomicBool = AtomicBool::new(false);
static KUBECONFIG_PATH: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Returns whether an external tool has the terminal.
pub fn is_running() -> bool {
    RUNNING.load(Ordering::SeqCst)
}

/// Returns whether an external tool has ever had the terminal.
pub fn has_run() -> bool {
    HAS_RUN.load(Ordering::SeqCst)
}

/// Deletes the temporary kubeconfig. Call on every exit path: it grants cluster-admin access.
pub fn remove_kubeconfig() {
    if let Some(path) = KUBECONFIG_PATH
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .take()
    {
        drop(fs::remove_file(path));
    }
}

/// Runs `job` while the terminal is released, then sends [`UiEvent::ToolExited`] with its message.
pub fn start(
    job: impl FnOnce() -> Option<Msg> + Send + 'static,
    events: Sender<UiEvent>,
) -> io::Result<()> {
    HAS_RUN.store(true, Ordering::SeqCst);
    RUNNING.store(true, Ordering::SeqCst);

    thread::Builder::new()
        .name("tui-tool".to_owned())
        .spawn(move || {
            let modes = terminal::SavedModes::save();
            let message = job();
            modes.restore();

            remove_kubeconfig();
            RUNNING.store(false, Ordering::SeqCst);
            drop(events.send(UiEvent::ToolExited(message)));
        })?;
    Ok(())
}

/// Runs `command`, which is `pooldeck support-bundle`, and returns its result. Its progress goes to the
/// terminal.
pub fn support_bundle(command: &[OsString], masks_names: bool) -> Result<String, Diagnostic> {
    let failed = || {
        Diagnostic::new(ErrorKind::Io, "failed to write a support bundle")
            .with_hint("run `pooldeck support-bundle` in a writable directory")
    };
    let (program, args) = command.split_first().ok_or_else(failed)?;

    let output = Command::new(program)
        .args(args)
        .args(masks_names.then_some("--mask-names"))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| failed().with_cause(error))?;
    if !output.status.success() {
        return Err(failed().with_cause(output.status));
    }

    let result = String::from_utf8_lossy(&output.stdout);
    Ok(pooldeck_status::format::sentence(result.trim()))
}

/// Runs `pooldeck server ssh`. `command` is `pooldeck server` without a subcommand.
///
/// # Errors
/// If the session ends with any status but 0. The cause is the end of ssh's error output.
pub fn shell(command: &[OsString], server: &ServerName) -> Result<(), Diagnostic> {
    let failed = || session_failure(server);
    let (program, args) = command.split_first().ok_or_else(failed)?;

    let mut out = terminal::open().map_err(|error| failed().with_cause(error))?;
    drop(writeln!(
        out,
        "ssh to {server}; exit to return to the dashboard"
    ));

    let mut child = Command::new(program)
        .args(args)
        .args(["ssh", server.as_str()])
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| failed().with_cause(error))?;

    // The dashboard covers ssh's messages as soon as it exits, so their end is also kept.
    let stderr = child.stderr.take();
    let tail = Arc::new(Mutex::new(Vec::new()));
    let relay_tail = Arc::clone(&tail);
    let (relay_running, relay_finished) = channel::<()>();
    thread::spawn(move || {
        if let Some(stderr) = stderr {
            relay_stderr(stderr, out, &relay_tail);
        }
        drop(relay_running);
    });

    let status = child.wait().map_err(|error| failed().with_cause(error))?;
    // The thread is not joined, because a control master can keep the pipe open.
    _ = relay_finished.recv_timeout(STDERR_TIMEOUT);

    let tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
    check_session(server, status, &tail)
}

fn session_failure(server: &ServerName) -> Diagnostic {
    Diagnostic::new(
        ErrorKind::Unavailable,
        format!("the SSH session on {server} failed"),
    )
}

/// Fails unless a session ended with status 0. `stderr` is the end of ssh's error output.
fn check_session(server: &ServerName, status: ExitStatus, stderr: &[u8]) -> Result<(), Diagnostic> {
    /// ssh(1), EXIT STATUS. Any other status is that of the remote shell.
    const SSH_ERROR: i32 = 255;

    let cause = last_lines(stderr);
    match status.code() {
        Some(0) => Ok(()),
        Some(SSH_ERROR) | None => {
            Err(session_failure(server).with_cause(cause.unwrap_or_else(|| status.to_string())))
        }
        // This may only be the status of the user's last command. But `nologin` and an expired password
        // end a session in the same way, and the dashboard has already covered their message.
        Some(code) => {
            let message = format!("the shell on {server} exited with status {code}");
            let error = Diagnostic {
                cause,
                ..Diagnostic::new(ErrorKind::Unavailable, message)
            };
            Err(error.with_hint(format!(
                "if it did not open, run {} to see why",
                shell!("pooldeck server ssh {}", server)
            )))
        }
    }
}

/// Copies `stderr` to the terminal until it closes, and keeps up to 2 KiB of its end in `tail`.
fn relay_stderr(mut stderr: ChildStderr, mut terminal: fs::File, tail: &Mutex<Vec<u8>>) {
    let mut buffer = [0; 1024];
    while let Ok(length @ 1..) = stderr.read(&mut buffer) {
        // Output that arrives after the session would be drawn over the dashboard.
        if is_running() {
            drop(terminal.write_all(&buffer[..length]));
        }

        let Ok(mut tail) = tail.lock() else {
            return;
        };
        let excess = tail.len().saturating_sub(buffer.len());
        tail.drain(..excess);
        tail.extend(&buffer[..length]);
    }
}

/// Returns the last non-empty lines of `output` without unprintable characters, if there are any.
fn last_lines(output: &[u8]) -> Option<String> {
    let lines: Vec<_> = String::from_utf8_lossy(output)
        .lines()
        .map(|line| line.trim().replace(is_unprintable, ""))
        .filter(|line| !line.is_empty())
        .collect();
    if lines.is_empty() {
        return None;
    }

    let first = lines.len().saturating_sub(MAX_CAUSE_LINES);
    Some(lines[first..].join("\n"))
}

/// Runs k9s or a shell. `fetch` is `pooldeck pool` without a subcommand.
pub fn run_tool(pool: &PoolName, fetch: &[OsString]) -> Result<(), String> {
    let (mut command, tool) = if on_path("k9s") {
        (Command::new("k9s"), "k9s")
    } else if on_path("kubectl") {
        let shell = env::var_os("SHELL").filter(|shell| !shell.is_empty());
        (
            Command::new(shell.unwrap_or_else(|| "/bin/sh".into())),
            "a shell with kubectl",
        )
    } else {
        return Err(
            "neither k9s nor kubectl is in PATH; use `pooldeck pool kubeconfig` with other tools"
                .to_owned(),
        );
    };

    // The caller of the dashboard may hold the `io::stdout` lock.
    let mut out = terminal::open().map_err(|error| error.to_string())?;
    drop(writeln!(
        out,
        "{tool} on pool {pool}; exit to return to the dashboard"
    ));

    let path = fetch_kubeconfig(pool, fetch)?;
    let status = command
        .env("KUBECONFIG", &path)
        .status()
        .map_err(|error| format!("failed to start {tool}: {error}"))?;

    // A shell exits with the status of its last command, which is not an error here.
    if tool == "k9s" && !status.success() {
        return Err(format!("k9s failed: {status}"));
    }
    Ok(())
}

/// Writes the kubeconfig to a mode 0600 file, in `XDG_RUNTIME_DIR` (a tmpfs) if that is set.
fn fetch_kubeconfig(pool: &PoolName, fetch: &[OsString]) -> Result<PathBuf, String> {
    let failed = |error: io::Error| format!("failed to fetch the kubeconfig of {pool}: {error}");
    let [program, args @ ..] = fetch else {
        return Err("no kubeconfig command is configured".to_owned());
    };

    let output = Command::new(program)
        .args(args)
        .args(["kubeconfig", pool.as_str()])
        .stderr(Stdio::piped())
        .output()
        .map_err(failed)?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }

    let dir = env::var_os("XDG_RUNTIME_DIR").map_or_else(env::temp_dir, PathBuf::from);
    let mut file = tempfile::Builder::new()
        .prefix("pooldeck-kubeconfig-")
        .permissions(fs::Permissions::from_mode(0o600))
        .tempfile_in(dir)
        .map_err(failed)?;

    // Record the path before writing the secret, so that an exit on a signal removes the file.
    *KUBECONFIG_PATH
        .lock()
        .unwrap_or_else(PoisonError::into_inner) = Some(file.path().to_path_buf());
    file.write_all(&output.stdout).map_err(failed)?;
    file.keep()
        .map(|(_, path)| path)
        .map_err(|error| failed(error.error))
}

/// Returns whether a directory in `PATH` has an executable with this name.
fn on_path(name: &str) -> bool {
    let Some(path) = env::var_os("PATH") else {
        return false;
    };
    env::split_paths(&path)
        .filter_map(|dir| fs::metadata(dir.join(OsStr::new(name))).ok())
        .any(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn every_unsuccessful_session_is_reported_with_its_last_message() {
        let server: ServerName = "s01".parse().unwrap();
        let check =
            |code: i32| check_session(&server, ExitStatus::from_raw(code << 8), b"denied\n");

        assert!(check(0).is_ok());
        for code in [1, 254, 255] {
            assert_eq!(check(code).unwrap_err().cause.as_deref(), Some("denied"));
        }
    }
}
