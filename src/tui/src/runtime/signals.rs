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
    let (fatal, others) = {
        let _guard = runtime.enter();
        let wait = |it: Name| signal(SignalKind::from_raw(it.as_raw()));
        let fatal = FATAL_SIGNALS.iter().map(|it| Ok((it.as_raw(), wait(*it)?)));
        let fatal: std::io::Result<Vec<(i32, Signal)>> = fatal.collect();
        (fatal?, [wait(Name::WINCH)?, wait(Name::CONT)?])
    };
    let pending_on_hangup = pending.clone();
    thread::Builder::new()
        .name("tui-signals".to_owned())
        .spawn(move || runtime.block_on(wait(fatal, others, &events, &pending)))?;
    // SIGHUP is not always delivered (a lost tmux pane, for example), but POLLHUP is.
    thread::Builder::new()
        .name("tui-hangup".to_owned())
        .spawn(move || {
            let input = std::io::stdin();
            loop {
                let mut watched = [PollFd::new(&input, PollFlags::empty())];
                match poll(&mut watched, None) {
                    Err(rustix::io::Errno::INTR) => (),
                    Err(_) => return,
                    Ok(_) => exit(129, &pending_on_hangup),
                }
            }
        })?;
    Ok(())
}

async fn wait<M>(
    mut fatal: Vec<(i32, Signal)>,
    [mut resized, mut continued]: [Signal; 2],
    events: &mpsc::Sender<UiEvent<M>>,
    pending: &PendingWrites,
) {
    loop {
        tokio::select! {
            number = next_signal(&mut fatal) => {
                // Only an external tool's Ctrl-C is a signal, and the tool may have exited by now.
                if number != Name::INT.as_raw() || !external_tool::has_run() {
                    exit(128 + number, pending);
                }
            }
            // crossterm 0.29 drops a resize that arrives together with a key
            // (event/source/unix/mio.rs returns at the first ready event).
            _ = resized.recv() => drop(events.send(UiEvent::Resized)),
            _ = continued.recv() => drop(events.send(UiEvent::Continued)),
        }
    }
}

/// Returns the number of the first signal received.
async fn next_signal(signals: &mut [(i32, Signal)]) -> i32 {
    poll_fn(|context| {
        let received = signals
            .iter_mut()
            .find_map(|(number, signal)| signal.poll_recv(context).is_ready().then_some(*number));
        received.map_or(Poll::Pending, Poll::Ready)
    })
    .await
}

/// Restores the terminal, waits for pending writes and exits with `code`.
pub fn exit(code: i32, pending: &PendingWrites) {
    external_tool::remove_kubeconfig();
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
