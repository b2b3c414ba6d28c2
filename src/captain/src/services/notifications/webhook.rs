//! Receivers that take JSON over HTTP: generic webhooks, Slack, Alertmanager and ticket systems.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::http;
use pooldeck_model::{Diagnostic, ErrorKind, FleetId};
use reqwest::{Url, header::AUTHORIZATION};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Message, MessageStatus, Notice, ReceiverKind,
    config::{FilePath, Variable, read_secret},
    template,
};

/// Alertmanager resolves an alert at its `endsAt` time, so firing alerts are sent again.
pub(super) const RESEND_INTERVAL: Duration = Duration::from_mins(1);

/// Outlasts a reboot of the captain's host.
const ALERT_LIFETIME: SignedDuration = SignedDuration::from_mins(15);

const ALERTMANAGER_PATH: &str = "/api/v2/alerts";

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping")]
pub(super) struct Webhook {
    url: Option<String>,
    url_file: Option<FilePath>,
    url_env: Option<Variable>,
    authorization_file: Option<FilePath>,
    authorization_env: Option<Variable>,
    ca_file: Option<FilePath>,
    template: Option<String>,
    resolved_template: Option<String>,
}

impl Webhook {
    /// Checks the keys for a receiver of this `kind`, and renders its templates with a test message.
    pub(super) fn validate(&self, kind: ReceiverKind) -> Result<(), String> {
        match (&self.url, &self.url_file, &self.url_env) {
            (Some(url), None, None) => drop(parse_url(url)?),
            (None, Some(_), None) | (None, None, Some(_)) => (),
            _ => return Err("set exactly one of `url`, `url_file` and `url_env`".into()),
        }
        if self.authorization_file.is_some() && self.authorization_env.is_some() {
            return Err("set only one of `authorization_file` and `authorization_env`".into());
        }

        if kind == ReceiverKind::Ticket && self.template.is_none() {
            return Err("a `ticket` receiver needs a `template`".into());
        }
        for text in self.template.iter().chain(&self.resolved_template) {
            if kind != ReceiverKind::Ticket {
                return Err("only a `ticket` receiver has templates".into());
            }
            template::render(
                text,
                &Message::test(FleetId("fleet".to_owned()), Timestamp::UNIX_EPOCH),
            )?;
        }
        Ok(())
    }

    /// Posts `message` in the format of `kind`.
    pub(super) async fn send(
        &self,
        kind: ReceiverKind,
        message: &Message,
        now: Timestamp,
    ) -> Result<(), Diagnostic> {
        let invalid = |reason| Diagnostic::new(ErrorKind::InvalidInput, reason);
        let mut url = self.url()?;
        let body = match kind {
            ReceiverKind::Slack => slack_body(message),
            ReceiverKind::Alertmanager => {
                // The configured URL may or may not include the API path.
                let prefix = url
                    .path()
                    .trim_end_matches('/')
                    .trim_end_matches(ALERTMANAGER_PATH)
                    .to_owned();
                url.set_path(&(prefix + ALERTMANAGER_PATH));
                alertmanager_body(message, now)
            }
            ReceiverKind::Ticket => {
                let text = match message.status {
                    MessageStatus::Firing => &self.template,
                    MessageStatus::Resolved => &self.resolved_template,
                };
                // Without a `resolved_template`, the end of an incident is not posted.
                let Some(text) = text else { return Ok(()) };
                template::render(text, message).map_err(invalid)?
            }
            _ => generic_body(message),
        };

        // A proxy must not drop the repeats that keep an alert alive.
        let key = (kind != ReceiverKind::Alertmanager).then(|| message.idempotency_key());
        self.post(url, &body, key).await
    }

    /// Returns the URL, reading it from its file or variable if it has one.
    pub(super) fn url(&self) -> Result<Url, Diagnostic> {
        let secret = read_secret(self.url_file.as_ref(), self.url_env.as_ref(), "the URL")?;
        let text = secret
            .as_deref()
            .or(self.url.as_deref())
            .unwrap_or_default();
        parse_url(text).map_err(|reason| Diagnostic::new(ErrorKind::InvalidInput, reason))
    }

    pub(super) async fn post(
        &self,
        url: Url,
        body: &Value,
        idempotency_key: Option<String>,
    ) -> Result<(), Diagnostic> {
        let ca_file = self.ca_file.as_ref().map(|file| file.0.as_path());
        let client = http::client(&url, ca_file)?.build().map_err(http::error)?;
        let mut request = client.post(url).json(body);

        if let Some(key) = idempotency_key {
            request = request.header("Idempotency-Key", key);
        }
        if let Some(value) = read_secret(
            self.authorization_file.as_ref(),
            self.authorization_env.as_ref(),
            "the authorization",
        )? {
            request = request.header(AUTHORIZATION, value);
        }

        http::send(request).await.map(drop)
    }
}

fn parse_url(text: &str) -> Result<Url, String> {
    match Url::parse(text) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(url),
        _ => Err("the URL is not a valid HTTP or HTTPS URL".to_owned()),
    }
}

fn generic_body(message: &Message) -> Value {
    let alerts: Value = message.alerts.iter().map(Notice::to_json).collect();
    json!({ "fleet": message.fleet, "status": message.status, "at": message.at, "alerts": alerts })
}

/// Builds a Slack message. Slack reads `<...>` as a link or a mention, and requires these three escapes.
fn slack_body(message: &Message) -> Value {
    let text = message
        .text()
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");
    json!({ "text": text })
}

/// Builds a `postableAlerts` document of Alertmanager's API v2. The labels identify an alert.
fn alertmanager_body(message: &Message, now: Timestamp) -> Value {
    let ends_at = match message.status {
        MessageStatus::Firing => now + ALERT_LIFETIME,
        MessageStatus::Resolved => message.at,
    };

    let alerts = message.alerts.iter().map(|alert| {
        json!({
            "labels": {
                "alertname": alert.kind,
                "job": "pooldeck",
                "fleet": message.fleet,
                "target": alert.target.to_string(),
                "target_type": alert.target.type_name(),
                "severity": alert.severity,
            },
            "annotations": { "summary": alert.title(), "description": alert.hint },
            "startsAt": alert.started_at.min(ends_at),
            "endsAt": ends_at,
        })
    });
    alerts.collect()
}
