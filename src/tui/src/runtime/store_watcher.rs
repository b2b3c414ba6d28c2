//! Polls the store's version and rebuilds the fleet status when it changes.

use std::{
    process,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender},
    },
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_client::StatusReader;
use pooldeck_model::cluster::pool_usage::Grouping;
use pooldeck_state::{
    run::Run,
    store::{Store, StoreError},
};
use pooldeck_status::FleetStatus;

use super::UiEvent;
use crate::{Msg, Subscription};

/// A read takes about 5 ms on a slow machine, and many dashboards may stay open for days.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// Used while a run is open.
const RUN_INTERVAL: Duration = Duration::from_secs(1);
/// Used while waiting for a command result.
const FAST_INTERVAL: Duration = Duration::from_millis(200);
/// How long polling stays fast after a command is submitted.
const FAST_PERIOD: Duration = Duration::from_secs(10);
/// Status depends on the time, so it is rebuilt even if the store is unchanged.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// A chart gains a point every 30 seconds.
const HISTORY_INTERVAL: Duration = Duration::from_secs(10);

/// An autostarted captain stays up while a reader has sent a heartbeat in the last minute.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Pause for this multiple of the read time, which limits the thread to 5% of a core.
const IDLE_FACTOR: u32 = 20;
/// Caps the pause after an outlier, such as a read interrupted by Ctrl-Z.
const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// A request from the UI thread.
#[derive(Debug)]
pub enum WatcherRequest {
    /// Also read this history and step output.
    Subscribe(Subscription),
    /// Drop a replaced status here: freeing a large fleet would delay a frame.
    Free(Arc<FleetStatus>),
    /// Poll quickly for ten seconds, because a command result is expected.
    PollFast,
}

/// Starts the thread that polls the store. It exits when the sender of `requests` is dropped.
///
/// Pass the `reader` that read the first frame's status, so that the store is not decoded twice.
pub fn start(
    store: Arc<dyn Store>,
    reader: StatusReader,
    now: fn() -> Timestamp,
    read_only: bool,
    requests: Receiver<WatcherRequest>,
    events: Sender<UiEvent>,
) -> std::io::Result<()> {
    let watcher = StoreWatcher {
        store,
        now,
        events,
        version: None,
        reader,
        last_poll: None,
        last_read: None,
        read_time: Duration::ZERO,
        // A captain that has just been started reports within this time.
        fast_until: Some(Instant::now() + IDLE_INTERVAL),
        subscription: Subscription::default(),
        history_read: None,
    };

    thread::Builder::new()
        .name("tui-store".to_owned())
        .spawn(move || {
            super::worker::yield_to_input();
            watcher.run(&requests, read_only);
        })?;
    Ok(())
}

struct StoreWatcher {
    store: Arc<dyn Store>,
    now: fn() -> Timestamp,
    events: Sender<UiEvent>,
    /// The store version that was last read. `None` forces a read at the next poll.
    version: Option<u64>,
    reader: StatusReader,
    last_poll: Option<Instant>,
    last_read: Option<Instant>,
    /// How long the last read of the status took.
    read_time: Duration,
    fast_until: Option<Instant>,
    subscription: Subscription,
    history_read: Option<Instant>,
}

impl StoreWatcher {
    /// Serves requests and polls until the UI thread is gone. Writes heartbeats unless `read_only`.
    fn run(mut self, requests: &Receiver<WatcherRequest>, read_only: bool) {
        let mut last_heartbeat: Option<Instant> = None;
        loop {
            match requests.recv_timeout(self.until_next_poll()) {
                Ok(WatcherRequest::Subscribe(subscription)) => {
                    self.subscription = subscription;
                    self.history_read = None;
                    self.read_subscription();
                }
                Ok(WatcherRequest::Free(status)) => drop(status),
                Ok(WatcherRequest::PollFast) => {
                    self.fast_until = Some(Instant::now() + FAST_PERIOD);
                }
                Err(RecvTimeoutError::Timeout) => self.poll(),
                Err(RecvTimeoutError::Disconnected) => break,
            }

            if !read_only && last_heartbeat.is_none_or(|at| at.elapsed() > HEARTBEAT_INTERVAL) {
                last_heartbeat = Some(Instant::now());
                self.write_heartbeat(Some((self.now)()));
            }
        }

        if !read_only {
            self.write_heartbeat(None);
        }
    }

    /// Writes or removes this reader's heartbeat. Failure is reported, since commands would fail
    /// too.
    fn write_heartbeat(&self, at: Option<Timestamp>) {
        let result = pooldeck_client::write_reader_heartbeat(&*self.store, process::id(), at);
        self.send(Msg::WriteError(result.err().map(StoreError::into)));
    }

    /// Returns the time until the next poll: shorter while changes are expected, longer if reads are slow.
    fn until_next_poll(&self) -> Duration {
        let fast = self.fast_until.is_some_and(|until| Instant::now() < until);
        let snapshot = self.reader.snapshot();
        let has_open_run =
            snapshot.is_some_and(|snapshot| snapshot.runs.values().any(Run::is_open));
        let interval = if fast {
            FAST_INTERVAL
        } else if has_open_run {
            RUN_INTERVAL
        } else {
            IDLE_INTERVAL
        };

        // Keep command results prompt even on a loaded machine.
        let limit = if fast { RUN_INTERVAL } else { MAX_INTERVAL };
        let pause = interval.max((self.read_time * IDLE_FACTOR).min(limit));

        let last_poll = self.last_poll.map(|at| at.elapsed());
        last_poll.map_or(Duration::ZERO, |since| pause.saturating_sub(since))
    }

    /// Reads the status if the store has changed or [`REFRESH_INTERVAL`] has passed.
    fn poll(&mut self) {
        self.last_poll = Some(Instant::now());

        match self.store.version() {
            Ok(version) if Some(version) == self.version => {
                if self
                    .last_read
                    .is_none_or(|at| at.elapsed() > REFRESH_INTERVAL)
                {
                    self.refresh();
                }
            }
            Ok(version) => {
                self.version = Some(version);
                self.refresh();
                self.read_subscription();
            }
            Err(error) => {
                self.version = None;
                self.send(Msg::ReadError(error.into()));
            }
        }
    }

    /// Reads the status, and sends it or the error to the UI thread.
    fn refresh(&mut self) {
        let start = Instant::now();
        let result = match self.reader.read(&*self.store, self.now) {
            Ok(status) => Msg::Status(Arc::new(status)),
            Err(error) => {
                // Retry at the next poll, so that the error clears even if the store does not
                // change.
                self.version = None;
                Msg::ReadError(error.into())
            }
        };
        self.send(result);

        self.read_time = start.elapsed();
        self.last_read = Some(Instant::now());
    }

    /// Sends the subscribed step output, and the usage if it is due. Unreadable output is shown as missing.
    fn read_subscription(&mut self) {
        if self
            .history_read
            .is_none_or(|at| at.elapsed() > HISTORY_INTERVAL)
        {
            self.history_read = Some(Instant::now());
            self.read_usage();
        }

        let output = self.subscription.output.iter().map(|&(run, step)| {
            let lines = pooldeck_client::step_output(&*self.store, run, step).unwrap_or_default();
            ((run, step), lines)
        });
        self.send(Msg::Output(output.collect()));
    }

    /// Sends the subscribed histories, totals and pool usage. An unreadable history is shown as missing.
    fn read_usage(&self) {
        let store = &*self.store;

        let histories = self.subscription.history.iter().map(|scope| {
            let history = pooldeck_client::usage_history(store, scope).unwrap_or_default();
            (scope.clone(), history)
        });
        self.send(Msg::History(histories.collect()));

        if let Some(snapshot) = self.reader.snapshot()
            && let Some(period) = self.subscription.usage_totals
        {
            let now = (self.now)();
            let totals = pooldeck_client::usage_totals(
                store,
                snapshot.fleet.pools.values(),
                Grouping::Label,
                now - period..now,
                now,
            );
            self.send(match totals {
                Ok(totals) => Msg::UsageTotals(totals),
                Err(error) => Msg::ReadError(error.into()),
            });
        }

        if let Some((pool, range)) = &self.subscription.pool_usage {
            self.send(match pooldeck_client::pool_usage(store, pool, *range) {
                Ok(usage) => Msg::PoolUsage(Box::new(usage)),
                Err(error) => Msg::ReadError(error.into()),
            });
        }
    }

    fn send(&self, msg: Msg) {
        drop(self.events.send(UiEvent::Msg(msg)));
    }
}
