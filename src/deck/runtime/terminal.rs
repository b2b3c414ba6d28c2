//! Enters and restores terminal modes, including after a panic or SIGKILL.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    os::fd::AsFd,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use super::guard;

/// Alternate screen, bracketed paste, hidden cursor. Mouse reporting stays off so that text
/// selection works.
pub const ENTER: &[u8] = b"\x1b[?1049h\x1b[?2004h\x1b[?25l";
/// Reports clicks and the wheel in SGR encoding. Motion reports would saturate a slow link.
pub const MOUSE: &[u8] = b"\x1b[?1000h\x1b[?1006h";
pub const NO_MOUSE: &[u8] = b"\x1b[?1006l\x1b[?1000l";
/// Resets every mode that may be on, including an interrupted synchronized update.
const LEAVE: &str = "\x1b[?2026l\x1b[0m\x1b[?1006l\x1b[?1000l\x1b[?2004l\x1b[?25h\x1b[?1049l";
/// A panic in one of these threads ends the UI.
pub const UI_THREADS: [&str; 4] = ["deck-ui", "deck-tty", "deck-input", "wall-ui"];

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
    guard::notify_guard(&ACQUIRED);
    Ok(())
}

/// Restores the terminal. Idempotent, best effort and callable from any thread.
pub fn restore() {
    if ACQUIRED.swap(false, Ordering::SeqCst) {
        if let Ok(mut tty) = open() {
            drop(tty.write_all(LEAVE.as_bytes()));
        }
        drop(crossterm::terminal::disable_raw_mode());
        guard::notify_guard(&ACQUIRED);
    }
}

/// Ensures that the terminal is restored even if the process is killed.
pub fn restore_on_kill() {
    guard::spawn_guard(&ACQUIRED, LEAVE);
}

/// Restores the terminal before a UI thread's panic is printed. Other panics are only logged.
pub fn install_panic_hook() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        let current = thread::current();
        let is_ui_thread = current.name().is_some_and(|name| UI_THREADS.contains(&name));
        if is_ui_thread || !ACQUIRED.load(Ordering::SeqCst) {
            restore();
            previous(info);
        } else {
            tracing::error!(thread = current.name(), "{info}");
        }
    }));
}
