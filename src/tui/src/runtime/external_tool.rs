//! Runs programs that take over the terminal: ssh, `support-bundle`, and k9s or a shell with kubectl, which get
//! a temporary, personal kubeconfig.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs, io,
    io::Write,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
        mpsc::Sender,
    },
    thread,
};

use pooldeck_model::{Diagnostic, ErrorKind, PoolName, ServerName, fleet::note::is_unprintable};

use super::{UiEvent, terminal};
use crate::Msg;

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
    Ok(pooldeck_state::status::format::sentence(result.trim()))
}

/// Runs `pooldeck server ssh`. `command` is `pooldeck server` without a subcommand.
///
/// # Errors
/// If ssh fails or the connection is lost. The cause is the end of ssh's error output.
pub fn shell(command: &[OsString], server: &ServerName) -> Result<(), Diagnostic> {
    /// ssh(1), EXIT STATUS. Any other status is that of the remote shell's last command.
    const SSH_ERROR: i32 = 255;
    let failed = || {
        Diagnostic::new(
            ErrorKind::Unavailable,
            format!("the SSH session on {server} failed"),
        )
    };
    let (program, args) = command.split_first().ok_or_else(failed)?;
    let mut out = terminal::open().map_err(|error| failed().with_cause(error))?;
    drop(writeln!(
        out,
        "ssh to {server}; exit to return to the dashboard"
    ));
    let child = Command::new(program)
        .args(args)
        .args(["ssh", server.as_str()])
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.map_err(|error| failed().with_cause(error))?;
    let (stderr, kept) = (child.stderr.take(), Arc::new(Mutex::new(Vec::new())));
    let (output, (finished, wait)) = (Arc::clone(&kept), std::sync::mpsc::channel::<()>());
    // The dashboard would cover ssh's messages at once, so their end is also kept. The thread is not joined, because
    // a control master can keep the pipe open.
    thread::spawn(move || {
        let (mut stderr, mut buffer, _finished) = (stderr?, [0; 1024], finished);
        while let Ok(length @ 1..) = io::Read::read(&mut stderr, &mut buffer) {
            if is_running() {
                drop(out.write_all(&buffer[..length]));
            }
            let mut kept = kept.lock().ok()?;
            let excess = kept.len().saturating_sub(buffer.len());
            kept.drain(..excess);
            kept.extend(&buffer[..length]);
        }
        Some(())
    });
    let status = child.wait().map_err(|error| failed().with_cause(error))?;
    _ = wait.recv_timeout(std::time::Duration::from_millis(500));
    if status.code().is_some_and(|code| code != SSH_ERROR) {
        return Ok(());
    }
    let output = output.lock().unwrap_or_else(PoisonError::into_inner);
    let output = String::from_utf8_lossy(&output);
    let lines: Vec<_> = output
        .lines()
        .map(|line| line.trim().replace(is_unprintable, ""))
        .filter(|line| !line.is_empty())
        .collect();
    Err(
        failed().with_cause(match &lines[lines.len().saturating_sub(3)..] {
            [] => status.to_string(),
            last => last.join("\n"),
        }),
    )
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
    let status = command.env("KUBECONFIG", &path).status();
    let status = status.map_err(|error| format!("failed to start {tool}: {error}"))?;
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
    *KUBECONFIG_PATH
        .lock()
        .unwrap_or_else(PoisonError::into_inner) = Some(file.path().to_path_buf());
    file.write_all(&output.stdout).map_err(failed)?;
    file.keep()
        .map(|(_, path)| path)
        .map_err(|error| failed(error.error))
}

fn on_path(name: &str) -> bool {
    let executable = |dir: PathBuf| {
        let file = fs::metadata(dir.join(OsStr::new(name)));
        file.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    env::var_os("PATH").is_some_and(|path| env::split_paths(&path).any(executable))
}
