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
use pooldeck_state::{
    status::HEARTBEAT_TIMEOUT,
    store::{Commit, Store, StoreError, json, record::key, snapshot::decode},
};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    Config, Evaluation, Ledger, Message, Receiver, heartbeat::HeartbeatSender,
    webhook::RESEND_INTERVAL,
};

/// Also the rate limit: Slack accepts one message a second.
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
        let mut worker = Worker {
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
        let task = tokio::spawn(async move {
            loop {
                let started = Instant::now();
                let Ok((report, returned)) = spawn_blocking(move || (worker.tick(), worker)).await
                else {
                    return;
                };
                worker = returned;
                sender.send_replace(report);
                sleep((started.elapsed() * IDLE_FACTOR).clamp(INTERVAL, MAX_INTERVAL)).await;
            }
        });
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
    fn tick(&mut self) -> Report {
        let invalid = self.reload().err();
        let receivers = self
            .config
            .as_ref()
            .map(|config| config.receivers.len() + usize::from(config.heartbeat.is_some()));
        if invalid.is_none() && receivers.is_none() {
            self.reader = StatusReader::default();
            return Report::default();
        }
        let failed = self.advance().err().map(Diagnostic::from);
        let mut errors: Vec<_> = invalid
            .iter()
            .chain(&failed)
            .map(Diagnostic::summary)
            .collect();
        for (name, ledger) in &self.ledgers {
            errors.extend(
                ledger
                    .error
                    .as_ref()
                    .map(|error| format!("{name}: {error}")),
            );
        }
        errors.extend(
            self.heartbeat
                .error
                .as_ref()
                .map(|error| format!("heartbeat: {error}")),
        );
        Report {
            configured: receivers != Some(0),
            error: (!errors.is_empty()).then(|| errors.join("; ")),
        }
    }

    fn reload(&mut self) -> Result<(), Diagnostic> {
        let text = Config::read(&self.path)?;
        if text != self.text {
            self.config = text
                .as_ref()
                .map(|it| Config::parse(&self.path, it))
                .transpose()?;
            self.text = text;
            self.heartbeat = HeartbeatSender::default();
            // The edit may be the fix, so skip the backoff.
            for delivery in self.deliveries.values_mut() {
                delivery.finished = None;
            }
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        let Some(config) = &self.config else {
            return Ok(());
        };
        if self.saved.is_none() {
            let text = self
                .store
                .get(key::NOTIFICATIONS)?
                .map_or_else(|| "{}".to_owned(), |it| it.value);
            self.ledgers = decode(key::NOTIFICATIONS, &text)?;
            self.saved = Some(text);
        }
        let status = self.reader.read(&*self.store, Timestamp::now)?;
        if status
            .snapshot
            .lease
            .as_ref()
            .is_none_or(|it| it.epoch != self.epoch)
        {
            return Ok(());
        }
        let now = Timestamp::now();
        // This task can outlive an event loop that hangs.
        let is_alive = (status.snapshot.captain.as_ref())
            .is_some_and(|captain| now.duration_since(captain.at) <= HEARTBEAT_TIMEOUT);
        if let Some(heartbeat) = config.heartbeat.as_ref().filter(|_| is_alive) {
            self.heartbeat.tick(heartbeat, &status.snapshot.fleet.id);
        }
        // The clock may have been set back.
        self.started = self.started.min(now);
        let evaluation = Evaluation::new(&status, self.started, now);
        self.ledgers.retain(|name, ledger| {
            config
                .receivers
                .get(name)
                .is_some_and(|it| it.kind == ledger.kind)
        });
        self.deliveries
            .retain(|name, _| self.ledgers.contains_key(name));
        for (name, receiver) in &config.receivers {
            let ledger = self
                .ledgers
                .entry(name.clone())
                .or_insert_with(|| Ledger::new(receiver.kind));
            self.deliveries
                .entry(name.clone())
                .or_default()
                .collect(ledger);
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
    attempt: Option<(Message, AbortOnDropHandle<Result<(), Diagnostic>>)>,
    /// When the last attempt ended.
    finished: Option<Instant>,
    /// Consecutive failed attempts.
    failures: u32,
    kept_alive: Option<Instant>,
}

impl Delivery {
    fn start_due(&mut self, receiver: &Receiver, ledger: &Ledger, evaluation: &Evaluation<'_>) {
        let is_within = |since: Option<Instant>, span| since.is_some_and(|it| it.elapsed() < span);
        if self.attempt.is_some() || is_within(self.finished, backoff(self.failures)) {
            return;
        }
        let mut message = ledger.outbox.front().cloned();
        if message.is_none() && !is_within(self.kept_alive, RESEND_INTERVAL) {
            self.kept_alive = Some(Instant::now());
            message = ledger.keep_alive(evaluation);
        }
        self.attempt = message.map(|message| {
            let (receiver, copy) = (receiver.clone(), message.clone());
            let task = tokio::spawn(async move { receiver.send(&copy, Timestamp::now()).await });
            (message, AbortOnDropHandle::new(task))
        });
    }

    /// Records the result of the current attempt, if it has ended.
    fn collect(&mut self, ledger: &mut Ledger) {
        let Some((message, task)) = &mut self.attempt else {
            return;
        };
        let Some(joined) = task.now_or_never() else {
            return;
        };
        match joined.unwrap_or_else(|_| Err(Diagnostic::new(ErrorKind::Internal, "internal error")))
        {
            Ok(()) => {
                ledger.outbox.retain(|it| it != message);
                (self.failures, ledger.error) = (0, None);
            }
            Err(error) => {
                self.failures += 1;
                if FAILURES_BEFORE_ALERT <= self.failures {
                    ledger.error = Some(error.summary());
                    if error.kind == ErrorKind::InvalidInput {
                        ledger.postpone(message);
                    }
                }
            }
        }
        (self.attempt, self.finished) = (None, Some(Instant::now()));
    }
}

/// 0, 1, 3, 7, ... seconds.
fn backoff(failures: u32) -> Duration {
    Duration::from_secs(2_u64.saturating_pow(failures) - 1).min(MAX_BACKOFF)
}
