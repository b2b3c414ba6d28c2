
use std::{future::poll_fn, task::Poll};

use tokio::signal::unix::{Signal, SignalKind, signal};

const SHUTDOWN_SIGNALS: [fn() -> SignalKind; 3] = [
    SignalKind::terminate,
    SignalKind::interrupt,
    SignalKind::hangup,
];

/// Shutdown signal handlers. They outlive an epoch, so no signal is lost between two.
#[derive(Debug, Default)]
pub struct ShutdownSignals(Vec<Signal>);

impl ShutdownSignals {
    /// Listens for SIGTERM, SIGINT and SIGHUP.
        pub fn new() -> Self {
        Self(
            SHUTDOWN_SIGNALS
                .iter()
                .filter_map(|kind| signal(kind()).ok())
                .collect(),
        )
    }

    /// Waits for a signal. Never completes for `ShutdownSignals::default()`.
    pub async fn recv(&mut self) {
        poll_fn(|context| {
            let mut signals = self.0.iter_mut();
            if signals.any(|it| it.poll_recv(context).is_ready()) {
                return Poll::Ready(());
            }
            Poll::Pending
        })
        .await;
    }
}
