//! The captain's notification task: reloads the settings, updates the ledgers and delivers.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::FutureExt;
use jiff::Timestamp;
use pooldeck_client::StatusReader;
use pooldeck_model::{Diagnostic, Epoch, ErrorKind};
use pooldeck_state::store::{Commit, Store, StoreError, json, record::key, snapshot::decode};
use pooldeck_status::HEARTBEAT_TIMEOUT;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Config, Evaluation, Ledger, Message, Receiver, heartbeat::HeartbeatSender,
    webhook::RESEND_INTERVAL,
};

/// The shortest pause between ticks. Also the rate limit: Slack accepts one message a second.
const INTERVAL: Duration = Duration::from_secs(1);

/// In a large fleet, pausing for this multiple of the work limits the task to a tenth of a core.
const IDLE_FACTOR: u32 = 10;

const MAX_INTERVAL: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_mins(5);
const FAILURES_BEFORE_ALERT: u32 = 3;

/// A handle to the task. Dropping it stops the task.
pub struct Notifier {
    report: watch::Receiver<Report>,
    task: AbortOnDropHandle<()>,
}

/// The result of the task's latest tick.
#[derive(Default)]
struct Report {
    configured: bool,
    error: Option<String>,
}

impl Notifier {
    /// Starts the task for the holder of `epoch`, unless the store has no directory for the
    /// settings. `previous_error` is reported until the task has its own result.
    pub fn start(
        store: Arc<dyn Store>,
        epoch: Epoch,
        previous_error: Option<String>,
    ) -> Option<Self> {
        let worker = Worker {
            path: store.local_file(pooldeck_state::store::NOTIFICATIONS_FILE)?,
            store,
            epoch,
            started: Timestamp::now(),
            text: None,
            config: None,
            reader: StatusReader::default(),
            saved: None,
            ledgers: BTreeMap::new(),
            deliveries: BTreeMap::new(),
            heartbeat: HeartbeatSender::default(),
        };

        let (sender, report) = watch::channel(Report {
            configured: worker.path.exists(),
            error: previous_error,
        });
        let task = tokio::spawn(worker.run(sender));
        Some(Self {
            report,
            task: AbortOnDropHandle::new(task),
        })
    }

    /// Whether there are receivers, or a settings file that has yet to be corrected.
    pub fn is_configured(&self) -> bool {
        self.report.borrow().configured
    }

    /// Describes invalid settings and failing receivers on one line.
    pub fn error(&self) -> Option<String> {
        if self.task.is_finished() {
            return Some("internal error; restart the captain".to_owned());
        }
        self.report.borrow().error.clone()
    }
}

/// The state of the notification task.
struct Worker {
    store: Arc<dyn Store>,
    epoch: Epoch,
    path: PathBuf,
    started: Timestamp,
    /// The last valid settings, as text and parsed.
    text: Option<String>,
    config: Option<Config>,
    reader: StatusReader,
    /// The JSON of `ledgers` that is in the store. `None` until it is loaded.
    saved: Option<String>,
    ledgers: BTreeMap<String, Ledger>,
    deliveries: BTreeMap<String, Delivery>,
    heartbeat: HeartbeatSender,
}

impl Worker {
    /// Ticks and publishes each report until the task is aborted or a tick panics.
    async fn run(mut self, reports: watch::Sender<Report>) {
        loop {
            let started = Instant::now();

            // A tick blocks on the file and the store, so the worker moves to a thread and back.
            let Ok((report, worker)) = spawn_blocking(move || (self.tick(), self)).await else {
                return;
            };
            self = worker;
            reports.send_replace(report);

            sleep((started.elapsed() * IDLE_FACTOR).clamp(INTERVAL, MAX_INTERVAL)).await;
        }
    }

    fn tick(&mut self) -> Report {
        // If the file is invalid, the last valid settings stay in effect.
        let mut errors = Vec::new();
        if let Err(error) = self.reload() {
            errors.push(error.summary());
        } else if self.config.is_none() {
            // There is no file, so release the cached status.
            self.reader = StatusReader::default();
            return Report::default();
        }

        if let Err(error) = self.advance() {
            errors.push(Diagnostic::from(error).summary());
        }
        for (name, ledger) in &self.ledgers {
            if let Some(error) = &ledger.error {
                errors.push(format!("{name}: {error}"));
            }
        }
        if let Some(error) = &self.heartbeat.error {
            errors.push(format!("heartbeat: {error}"));
        }

        let configured = match &self.config {
            Some(config) => !config.receivers.is_empty() || config.heartbeat.is_some(),
            // There is a file, but it has yet to be corrected.
            None => true,
        };
        Report {
            configured,
            error: (!errors.is_empty()).then(|| errors.join("; ")),
        }
    }

    /// Reads the settings file and applies it if it has changed. An error changes nothing.
    fn reload(&mut self) -> Result<(), Diagnostic> {
        let text = Config::read(&self.path)?;
        if text == self.text {
            return Ok(());
        }

        self.config = text
            .as_ref()
            .map(|text| Config::parse(&self.path, text))
            .transpose()?;
        self.text = text;

        // The edit may be the fix, so skip the backoff.
        self.heartbeat = HeartbeatSender::default();
        for delivery in self.deliveries.values_mut() {
            delivery.finished = None;
        }
        Ok(())
    }

    /// Sends the heartbeat, updates and commits the ledgers, and starts the deliveries that are due.
    fn advance(&mut self) -> Result<(), StoreError> {
        let Some(config) = &self.config else {
            return Ok(());
        };

        // Continue the previous captain's ledgers, so that no alert is reported twice.
        if self.saved.is_none() {
            let text = self
                .store
                .get(key::NOTIFICATIONS)?
                .map_or_else(|| "{}".to_owned(), |record| record.value);
            self.ledgers = decode(key::NOTIFICATIONS, &text)?;
            self.saved = Some(text);
        }

        // Only the captain that holds the lease may send.
        let status = self.reader.read(&*self.store, Timestamp::now)?;
        let lease = status.snapshot.lease.as_ref();
        if lease.is_none_or(|lease| lease.epoch != self.epoch) {
            return Ok(());
        }

        // This task can outlive an event loop that hangs. The heartbeat must then stop.
        let now = Timestamp::now();
        if let Some(heartbeat) = &config.heartbeat
            && let Some(captain) = &status.snapshot.captain
            && now.duration_since(captain.at) <= HEARTBEAT_TIMEOUT
        {
            self.heartbeat.tick(heartbeat, &status.snapshot.fleet.id);
        }

        // The clock may have been set back.
        self.started = self.started.min(now);
        let evaluation = Evaluation::new(&status, self.started, now);

        // Forget receivers that were removed or changed their kind, on which a ledger's keys depend.
        self.ledgers.retain(|name, ledger| {
            config
                .receivers
                .get(name)
                .is_some_and(|receiver| receiver.kind == ledger.kind)
        });
        self.deliveries
            .retain(|name, _| self.ledgers.contains_key(name));

        for (name, receiver) in &config.receivers {
            let ledger = self
                .ledgers
                .entry(name.clone())
                .or_insert_with(|| Ledger::new(receiver.kind));
            let delivery = self.deliveries.entry(name.clone()).or_default();
            delivery.record_result(ledger);
            ledger.update(&evaluation, receiver.min_severity, config.hold());
        }

        // Commit before sending, so that a repeat after a crash has the same idempotency key.
        let text = Some(json(&self.ledgers)?);
        if text != self.saved {
            self.store.commit(&Commit {
                writes: BTreeMap::from([(key::NOTIFICATIONS.to_owned(), text.clone())]),
                epoch: Some(self.epoch),
                ..Commit::default()
            })?;
            self.saved = text;
        }

        for (name, delivery) in &mut self.deliveries {
            delivery.start_due(&config.receivers[name], &self.ledgers[name], &evaluation);
        }
        Ok(())
    }
}

/// Sends one receiver's messages, one at a time.
#[derive(Default)]
struct Delivery {
    attempt: Option<Attempt>,
    /// When the last attempt ended.
    finished: Option<Instant>,
    /// Consecutive failed attempts.
    failures: u32,
    /// When a keep-alive message was last due.
    kept_alive: Option<Instant>,
}

/// A message that is being sent.
struct Attempt {
    message: Message,
    task: AbortOnDropHandle<Result<(), Diagnostic>>,
}

impl Delivery {
    /// Starts sending the oldest message, or else a keep-alive, unless an attempt is in progress or
    /// the backoff has not ended.
    fn start_due(&mut self, receiver: &Receiver, ledger: &Ledger, evaluation: &Evaluation<'_>) {
        let is_within = |since: Option<Instant>, span| since.is_some_and(|at| at.elapsed() < span);
        if self.attempt.is_some() || is_within(self.finished, backoff(self.failures)) {
            return;
        }

        let mut message = ledger.outbox.front().cloned();
        if message.is_none() && !is_within(self.kept_alive, RESEND_INTERVAL) {
            self.kept_alive = Some(Instant::now());
            message = ledger.keep_alive(evaluation);
        }
        let Some(message) = message else {
            return;
        };

        let receiver = receiver.clone();
        let copy = message.clone();
        let task = tokio::spawn(async move { receiver.send(&copy, Timestamp::now()).await });
        self.attempt = Some(Attempt {
            message,
            task: AbortOnDropHandle::new(task),
        });
    }

    /// Records the result of the current attempt, if it has ended.
    fn record_result(&mut self, ledger: &mut Ledger) {
        let Some(Attempt { message, task }) = &mut self.attempt else {
            return;
        };
        let Some(joined) = task.now_or_never() else {
            return;
        };
        let result =
            joined.unwrap_or_else(|_| Err(Diagnostic::new(ErrorKind::Internal, "internal error")));

        match result {
            Ok(()) => {
                ledger.outbox.retain(|queued| queued != message);
                self.failures = 0;
                ledger.error = None;
            }
            Err(error) => {
                self.failures += 1;
                if FAILURES_BEFORE_ALERT <= self.failures {
                    ledger.error = Some(error.summary());
                    // The receiver may be rejecting only this message, as with HTTP 400.
                    if error.kind == ErrorKind::InvalidInput {
                        ledger.postpone(message);
                    }
                }
            }
        }

        self.attempt = None;
        self.finished = Some(Instant::now());
    }
}

/// Returns the pause after consecutive `failures`: 0, 1, 3, 7, ... seconds, up to [`MAX_BACKOFF`].
fn backoff(failures: u32) -> Duration {
    Duration::from_secs(2_u64.saturating_pow(failures) - 1).min(MAX_BACKOFF)
}
