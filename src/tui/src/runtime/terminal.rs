//! Enters and restores terminal modes, including after a panic or SIGKILL.
//!
//! SIGKILL cannot be handled, so a separate shell process, the guard, reads the terminal's state from
//! a pipe. The pipe closes when this process dies, and the guard then restores the terminal if needed.

use std::{
    fs::File,
    io,
    io::{IsTerminal, Write},
    os::{fd::AsFd, unix::process::CommandExt},
    process::{ChildStdin, Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use rustix::process::{getpgid, getpgrp, getppid, getsid};

/// Alternate screen, bracketed paste, hidden cursor. Mouse reporting stays off so that text
/// selection works.
pub const ENTER: &[u8] = b"\x1b[?1049h\x1b[?2004h\x1b[?25l";
/// Reports clicks and the wheel in SGR encoding. Motion reports would saturate a slow link.
pub const MOUSE: &[u8] = b"\x1b[?1000h\x1b[?1006h";
pub const NO_MOUSE: &[u8] = b"\x1b[?1006l\x1b[?1000l";
/// Resets every mode that may be on, including an interrupted synchronized update.
const LEAVE: &str = "\x1b[?2026l\x1b[0m\x1b[?1006l\x1b[?1000l\x1b[?2004l\x1b[?25h\x1b[?1049l";
/// A panic in one of these threads ends the UI.
pub const UI_THREADS: [&str; 4] = ["tui-ui", "tui-tty", "tui-input", "wall-ui"];

static ACQUIRED: AtomicBool = AtomicBool::new(false);

/// Returns whether both stdin and stdout are terminals.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Duplicates stdout as an unbuffered file.
pub fn open() -> io::Result<File> {
    Ok(File::from(io::stdout().as_fd().try_clone_to_owned()?))
}

/// Enables raw mode. The caller sends [`ENTER`] with the first frame.
pub fn acquire() -> io::Result<()> {
    // After a suspend the shell has reset the modes, but crossterm still considers raw mode
    // enabled.
    drop(crossterm::terminal::disable_raw_mode());
    crossterm::terminal::enable_raw_mode()?;

    ACQUIRED.store(true, Ordering::SeqCst);
    notify_guard(&ACQUIRED);
    Ok(())
}

/// Restores the terminal. Idempotent, best effort and callable from any thread.
pub fn restore() {
    if ACQUIRED.swap(false, Ordering::SeqCst) {
        if let Ok(mut tty) = open() {
            drop(tty.write_all(LEAVE.as_bytes()));
        }
        drop(crossterm::terminal::disable_raw_mode());
        notify_guard(&ACQUIRED);
    }
}

/// The terminal's modes before another program used it.
pub struct SavedModes(Option<rustix::termios::Termios>);

impl SavedModes {
    /// Undoes what a full-screen program may have set: synchronized output, colours, mouse and focus
    /// reports, the scroll region, origin and insert mode, autowrap, the character set and application keys.
    const RESET: &[u8] =
        b"\x18\x1b[?2026l\x1b[0m\x1b[?1000l\x1b[?1002l\x1b[?1003l\x1b[?1004l\x1b[?1006l\
        \x1b7\x1b[?6l\x1b[r\x1b8\x1b[4l\x1b[?7h\x1b(B\x0f\x1b[?1l\x1b>";

    pub fn save() -> Self {
        Self(rustix::termios::tcgetattr(io::stdin()).ok())
    }

    /// Restores the modes, which a program cannot do if it is killed or its connection drops.
    pub fn restore(self) {
        if let Some(modes) = &self.0 {
            _ = rustix::termios::tcsetattr(
                io::stdin(),
                rustix::termios::OptionalActions::Flush,
                modes,
            );
        }
        drop(open().and_then(|mut tty| tty.write_all(Self::RESET)));
    }
}

/// Ensures that the terminal is restored even if the process is killed.
pub fn restore_on_kill() {
    spawn_guard(&ACQUIRED, LEAVE);
}

/// Restores the terminal before a UI thread's panic is printed. Other panics are only logged.
pub fn install_panic_hook() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let current = thread::current();
        let is_ui_thread = current
            .name()
            .is_some_and(|name| UI_THREADS.contains(&name));

        if is_ui_thread || !ACQUIRED.load(Ordering::SeqCst) {
            restore();
            previous(info);
        } else {
            tracing::error!(thread = current.name(), "{info}");
        }
    }));
}

/// Reads `true` or `false` (terminal acquired) from stdin until EOF, then prints `$1` if it was
/// still acquired.
///
/// It acts only while one of the process groups in `$2` is in the foreground. Most shells reset the
/// tty modes themselves, so `stty sane` runs only if they stay unchanged. SIGTTOU is ignored
/// because the script changes the terminal from the background.
const GUARD_SCRIPT: &str = r#"trap '' HUP INT QUIT TERM TSTP TTIN TTOU
exec 3<&1
back() { read -r _ _ _ _ _ _ _ front _ </proc/$$/stat && case " $1 " in *" $front "*) ;; *) false ;; esac; }
while read -r taken; do modes=; [ "$taken" = true ] && modes=$(stty -g <&3); done
[ "$modes" ] && back "$2" || exit 0
printf %s "$1"
sleep 0.2
back "$2" && [ "$(stty -g <&3)" = "$modes" ] && stty sane <&3"#;

static GUARD_STDIN: Mutex<Option<ChildStdin>> = Mutex::new(None);

/// Starts the guard shell. Failure is ignored, since a normal exit restores the terminal anyway.
fn spawn_guard(acquired: &AtomicBool, leave: &str) {
    let shell = Command::new("sh")
        .args(["-c", GUARD_SCRIPT, "sh", leave, &owner_groups()])
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        // Survive signals sent to this process group.
        .process_group(0)
        .spawn();

    if let Ok(shell) = shell {
        *GUARD_STDIN.lock().unwrap_or_else(PoisonError::into_inner) = shell.stdin;
        notify_guard(acquired);
    }
}

/// Returns the process groups of this process, its parent and the session leader.
fn owner_groups() -> String {
    let mut groups = vec![getpgrp().to_string()];
    if let Some(parent) = getppid()
        && let Ok(group) = getpgid(Some(parent))
    {
        groups.push(group.to_string());
    }
    if let Ok(session) = getsid(None) {
        groups.push(session.to_string());
    }
    groups.join(" ")
}

/// Tells the guard whether the terminal is acquired.
///
/// The flag is read under the lock, so that the last line sent is always current.
fn notify_guard(acquired: &AtomicBool) {
    if let Some(pipe) = &mut *GUARD_STDIN.lock().unwrap_or_else(PoisonError::into_inner) {
        drop(writeln!(pipe, "{}", acquired.load(Ordering::SeqCst)));
    }
}
