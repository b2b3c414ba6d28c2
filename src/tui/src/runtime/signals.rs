//! Signal and hangup handling.
//!
//! These threads exit the process themselves: once the terminal is gone, crossterm's reader spins
//! and a write can block forever.

use std::{future::poll_fn, process, sync::mpsc, task::Poll, thread, time::Duration};

use rustix::{
    event::{PollFd, PollFlags, poll},
    process::Signal as Name,
};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{FLUSH_TIMEOUT, UiEvent, external_tool, terminal, worker::PendingWrites};

/// By shell convention, a process that a signal ends exits with this plus the signal's number.
const SIGNAL_EXIT_BASE: i32 = 128;
/// The exit status after the terminal was closed.
pub(crate) const HANGUP_EXIT_CODE: i32 = SIGNAL_EXIT_BASE + Name::HUP.as_raw();

/// A stalled terminal must not delay the exit.
const RESTORE_TIMEOUT: Duration = Duration::from_millis(150);

/// Catchable signals that terminate by default, including those from resource limits and timers.
const FATAL_SIGNALS: [Name; 17] = [
    Name::HUP,
    Name::INT,
    Name::QUIT,
    Name::TERM,
    Name::ABORT,
    Name::USR1,
    Name::USR2,
    Name::ALARM,
    Name::VTALARM,
    Name::PROF,
    Name::XCPU,
    Name::XFSZ,
    Name::IO,
    Name::POWER,
    Name::STKFLT,
    Name::TRAP,
    Name::SYS,
];

/// Starts the signal and hangup threads. The handlers are installed when this returns.
pub fn start<M: Send + 'static>(
    events: mpsc::Sender<UiEvent<M>>,
    pending: PendingWrites,
) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let listeners = {
        let _guard = runtime.enter();
        Listeners::install()?
    };

    let pending_on_hangup = pending.clone();
    thread::Builder::new()
        .name("tui-signals".to_owned())
        .spawn(move || runtime.block_on(handle_signals(listeners, &events, &pending)))?;
    thread::Builder::new()
        .name("tui-hangup".to_owned())
        .spawn(move || exit_on_hangup(&pending_on_hangup))?;
    Ok(())
}

/// Blocks until the terminal is closed, and then exits the process.
///
/// SIGHUP is not always delivered (a lost tmux pane, for example), but POLLHUP is.
fn exit_on_hangup(pending: &PendingWrites) {
    let input = std::io::stdin();
    loop {
        // With no events requested, poll(2) reports only a hangup or an error.
        let mut watched = [PollFd::new(&input, PollFlags::empty())];
        match poll(&mut watched, None) {
            Err(rustix::io::Errno::INTR) => (),
            Err(_) => return,
            Ok(_) => exit(HANGUP_EXIT_CODE, pending),
        }
    }
}

/// A stream for each signal that is handled.
struct Listeners {
    /// The [`FATAL_SIGNALS`], each with its number.
    fatal: Vec<(i32, Signal)>,
    resized: Signal,
    continued: Signal,
}

impl Listeners {
    /// Installs the handlers. Must be called within a Tokio runtime.
    fn install() -> std::io::Result<Self> {
        let listen = |name: Name| signal(SignalKind::from_raw(name.as_raw()));

        let mut fatal = Vec::new();
        for name in FATAL_SIGNALS {
            fatal.push((name.as_raw(), listen(name)?));
        }
        Ok(Self {
            fatal,
            resized: listen(Name::WINCH)?,
            continued: listen(Name::CONT)?,
        })
    }
}

/// Exits the process on a fatal signal, and forwards the other signals to the UI thread.
async fn handle_signals<M>(
    mut listeners: Listeners,
    events: &mpsc::Sender<UiEvent<M>>,
    pending: &PendingWrites,
) {
    loop {
        tokio::select! {
            number = next_signal(&mut listeners.fatal) => {
                // In raw mode Ctrl-C is a key, so it raises SIGINT only in an external tool.
                // That must not end the dashboard, even if the tool has exited by now.
                let is_for_tool = number == Name::INT.as_raw() && external_tool::has_run();
                if !is_for_tool {
                    exit(SIGNAL_EXIT_BASE + number, pending);
                }
            }
            // crossterm 0.29 drops a resize that arrives together with a key
            // (event/source/unix/mio.rs returns at the first ready event).
            _ = listeners.resized.recv() => drop(events.send(UiEvent::Resized)),
            _ = listeners.continued.recv() => drop(events.send(UiEvent::Continued)),
        }
    }
}

/// Returns the number of the first signal received.
async fn next_signal(signals: &mut [(i32, Signal)]) -> i32 {
    poll_fn(|context| {
        for (number, signal) in &mut *signals {
            if signal.poll_recv(context).is_ready() {
                return Poll::Ready(*number);
            }
        }
        Poll::Pending
    })
    .await
}

/// Restores the terminal, waits for pending writes and exits with `code`.
pub fn exit(code: i32, pending: &PendingWrites) {
    external_tool::remove_kubeconfig();

    // Restoring writes to the terminal, which can block forever, so another thread does it.
    let (done, wait) = mpsc::channel();
    let restoring = thread::Builder::new().spawn(move || {
        terminal::restore();
        _ = done.send(());
    });
    if restoring.is_ok() {
        _ = wait.recv_timeout(RESTORE_TIMEOUT);
    }

    pending.wait(FLUSH_TIMEOUT);
    process::exit(code);
}
