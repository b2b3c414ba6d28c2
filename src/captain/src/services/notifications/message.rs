//! Messages as they are stored in an outbox, independent of the receiver's format.

use jiff::Timestamp;
use pooldeck_model::FleetId;
use pooldeck_state::store::metadata::{AlertId, Severity};
use pooldeck_status::{Alert, AlertTarget};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// An alert as it was when it fired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    pub id: AlertId,
    pub kind: String,
    pub target: AlertTarget,
    pub severity: Severity,
    pub message: String,
    pub hint: String,
    /// When the captain first saw the alert.
    pub started_at: Timestamp,
}

impl Notice {
    pub(super) fn new(alert: &Alert, started_at: Timestamp) -> Self {
        Self {
            id: alert.id.clone(),
            kind: alert.id.kind().to_owned(),
            target: alert.target.clone(),
            severity: alert.severity(),
            message: alert.message.clone(),
            hint: alert.hint.as_str().to_owned(),
            started_at,
        }
    }

    pub(super) fn title(&self) -> String {
        format!(
            "{}: {}",
            self.target,
            self.message.lines().next().unwrap_or_default()
        )
    }

    /// Returns the public JSON form, for webhooks and templates.
    pub(super) fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "id": self.id,
            "kind": self.kind,
            "target": self.target.to_string(),
            "target_type": self.target.type_name(),
            "severity": self.severity,
            "title": self.title(),
            "message": self.message,
            "hint": self.hint,
            "started_at": self.started_at,
        })
    }
}

/// Whether a message's alerts have started or ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "UPPERCASE")]
pub enum MessageStatus {
    Firing,
    Resolved,
}

/// Alerts that started or ended together. A message for a ticket system has exactly one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub fleet: FleetId,
    pub status: MessageStatus,
    pub at: Timestamp,
    pub alerts: Vec<Notice>,
}

impl Message {
    /// Returns the message that `pooldeck notify test` sends.
    pub fn test(fleet: FleetId, at: Timestamp) -> Self {
        let notice = Notice {
            id: AlertId::new("fleet", "test"),
            kind: "test".to_owned(),
            target: AlertTarget::Fleet,
            severity: Severity::Warning,
            message: "test notification from pooldeck".to_owned(),
            hint: "no action is needed".to_owned(),
            started_at: at,
        };
        Self {
            fleet,
            status: MessageStatus::Firing,
            at,
            alerts: vec![notice],
        }
    }

    /// Returns a key that is the same for every attempt to deliver this message.
    pub(super) fn idempotency_key(&self) -> String {
        format!("{}-{}", self.incident(), self.status).to_lowercase()
    }

    /// Returns an ID of 16 hexadecimal digits, shared by the messages that open and close an incident.
    pub(super) fn incident(&self) -> String {
        let mut hash = Sha256::new_with_prefix(&self.fleet.0);
        for alert in &self.alerts {
            hash.update(format!(
                "\n{} {} {} {}",
                alert.target.type_name(),
                alert.id,
                alert.severity.as_str(),
                alert.started_at
            ));
        }

        let prefix = hash.finalize().into_iter().take(size_of::<u64>());
        let id = prefix.fold(0_u64, |id, byte| (id << 8) | u64::from(byte));
        format!("{id:016x}")
    }

    pub(super) fn subject(&self) -> String {
        match &self.alerts[..] {
            [alert] => format!("[{}] {}", self.status, alert.title()),
            alerts => format!("[{}] {} pooldeck alerts", self.status, alerts.len()),
        }
    }

    /// Returns the body for email and Slack, with one paragraph for each alert.
    pub(super) fn text(&self) -> String {
        let paragraphs = self.alerts.iter().map(|alert| {
            let line = format!(
                "[{}] {} ({}): {}",
                self.status,
                alert.id,
                alert.severity.as_str(),
                alert.message
            );
            match self.status {
                MessageStatus::Firing => format!("{line}\nhint: {}", alert.hint),
                MessageStatus::Resolved => line,
            }
        });
        paragraphs.collect::<Vec<_>>().join("\n\n")
    }
}
