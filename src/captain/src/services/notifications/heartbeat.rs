//! Sends a request from the active captain once a minute, so that a dead man's switch notices when it stops.

use std::time::{Duration, Instant};

use futures::FutureExt;
use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, FleetId};
use serde::Deserialize;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use super::{ReceiverKind, webhook::Webhook};

const INTERVAL: Duration = Duration::from_mins(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const FAILURES_BEFORE_ALERT: u32 = 3;

/// The `heartbeat` of `notifications.yaml`, which has the keys of a webhook.
#[derive(Clone, Deserialize)]
#[serde(try_from = "Webhook")]
pub struct Heartbeat(Webhook);

impl TryFrom<Webhook> for Heartbeat {
    type Error = String;

    fn try_from(webhook: Webhook) -> Result<Self, String> {
        webhook.validate(ReceiverKind::Webhook)?;
        Ok(Self(webhook))
    }
}

impl Heartbeat {
    /// Posts one heartbeat, within 30 seconds. Errors contain no secrets.
    pub async fn send(&self, fleet: &FleetId, now: Timestamp) -> Result<(), Diagnostic> {
        let body = json!({ "fleet": fleet, "status": "alive", "at": now });
        self.0.post(self.0.url()?, &body, None).await
    }
}

/// Sends heartbeats, one at a time.
#[derive(Default)]
pub(super) struct HeartbeatSender {
    attempt: Option<AbortOnDropHandle<Result<(), Diagnostic>>>,
    /// When the last attempt started.
    started: Option<Instant>,
    /// Consecutive failed attempts.
    failures: u32,
    /// Set once several attempts in a row have failed.
    pub error: Option<String>,
}

impl HeartbeatSender {
    /// Collects the result of the last heartbeat, and starts the next if it is due.
    pub fn tick(&mut self, heartbeat: &Heartbeat, fleet: &FleetId) {
        if let Some(task) = &mut self.attempt {
            let Some(result) = task.now_or_never() else {
                return;
            };
            self.attempt = None;

            // The panic message is omitted, because it may contain the secret URL.
            let result = result.unwrap_or_else(|_| {
                Err(Diagnostic::new(
                    ErrorKind::Internal,
                    "the heartbeat task panicked",
                ))
            });
            if let Err(error) = result {
                self.failures += 1;
                if self.failures >= FAILURES_BEFORE_ALERT {
                    self.error = Some(error.summary());
                }
            } else {
                self.failures = 0;
                self.error = None;
            }
        }

        // Retry quickly after a failure, but only until the alert is raised.
        let interval = if (1..FAILURES_BEFORE_ALERT).contains(&self.failures) {
            RETRY_INTERVAL
        } else {
            INTERVAL
        };
        if self.started.is_some_and(|at| at.elapsed() < interval) {
            return;
        }

        let heartbeat = heartbeat.clone();
        let fleet = fleet.clone();
        let task = tokio::spawn(async move { heartbeat.send(&fleet, Timestamp::now()).await });
        self.attempt = Some(AbortOnDropHandle::new(task));
        self.started = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panicked_send_counts_as_a_failure() {
        let heartbeat = serde_json::from_value(json!({"url": "https://example.org/"})).unwrap();
        let task = tokio::spawn(async { panic!("injected") });
        while !task.is_finished() {
            tokio::task::yield_now().await;
        }
        let mut sender = HeartbeatSender {
            attempt: Some(AbortOnDropHandle::new(task)),
            started: Some(Instant::now()),
            failures: FAILURES_BEFORE_ALERT - 1,
            error: None,
        };

        sender.tick(&heartbeat, &FleetId("fleet".to_owned()));
        assert!(sender.error.is_some());
    }
}
