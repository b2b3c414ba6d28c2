//! State of dialogs that prompt for a reason, a duration or a typed confirmation.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};

use super::{keymap::KeyContext, preview::INPUT_GUARD};
use crate::{
    model::{
        PoolName, RunId, ServerName, note,
        note::{MAX_REASON_CHARS, is_unprintable, parse_expiry},
    },
    plan::{Maintain, Request},
    run::{AnswerRequest, Reply},
    status::{AlertTarget, FleetStatus},
    store::{
        command::CommandKind,
        metadata::{AlertId, MetadataUpdate, Severity},
    },
};

/// Maximum number of pods listed in the prompt.
const NAMED: usize = 3;

/// The action that a prompt collects input for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PromptTopic {
    Unprotect(PoolName),
    Acknowledge {
        alert: AlertId,
        severity: Severity,
        text: String,
    },
    /// Starts maintenance of an unassigned server, or extends any maintenance window.
    Maintain(ServerName),
    /// Drains a pool member for maintenance, after a plan preview.
    Empty(PoolName, ServerName),
    /// Deletes pods despite their PDB.
    Force {
        run: RunId,
        server: ServerName,
        budget: String,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PromptResult {
    Ask(CommandKind),
    Preview(Box<Request>),
}

#[derive(Debug, Clone)]
pub struct Prompt {
    pub topic: PromptTopic,
    pub title: String,
    pub consequence: String,
    pub fields: Vec<PromptField>,
    /// Index of the focused field, or `fields.len()` for the confirmation row.
    pub focus: usize,
    /// When the prompt opened or the confirmation row gained focus, for the type-ahead guard.
    pub changed: Timestamp,
    /// Whether the command has been submitted.
    pub asked: bool,
    /// The captain's reasons for rejecting the command.
    pub refused: Vec<String>,
}

impl Prompt {
    pub fn new(topic: PromptTopic, status: &FleetStatus, now: Timestamp) -> Self {
        let (title, consequence, fields) = match &topic {
            PromptTopic::Unprotect(pool) => (
                format!("unprotect {pool}"),
                format!(
                    "Removing servers from {pool} will need only a key press, unless they make up at least a quarter of its workers, CPUs or memory."
                ),
                vec![PromptField::new("name", PromptFieldKind::Name(pool.to_string()))],
            ),
            PromptTopic::Empty(pool, server) => (
                format!("maintenance of {server} in {pool}"),
                "The node is drained and stays in its pool. A preview is shown before anything changes."
                    .to_owned(),
                vec![
                    PromptField::new("until", PromptFieldKind::Until),
                    PromptField::new("why", PromptFieldKind::Words),
                ],
            ),
            PromptTopic::Maintain(server) => (
                format!("maintenance of {server}"),
                "During maintenance the server is not added to pools and raises no alerts."
                    .to_owned(),
                vec![
                    PromptField::new("until", PromptFieldKind::Until),
                    PromptField::new("why", PromptFieldKind::Words),
                ],
            ),
            PromptTopic::Acknowledge { alert, text, .. } => (
                format!("acknowledge {alert}: {text}"),
                "The alert is silenced until then, unless its kind changes or its severity rises."
                    .to_owned(),
                vec![
                    PromptField::new("until", PromptFieldKind::Until),
                    PromptField::new("why", PromptFieldKind::Words),
                ],
            ),
            PromptTopic::Force {
                run,
                server,
                budget,
            } => (
                format!("force-evict pods of PDB {budget} on {server}"),
                force(status, *run, server, budget),
                vec![PromptField::new("name", PromptFieldKind::Name(wanted(status, *run, budget)))],
            ),
        };
        Self {
            topic,
            title,
            consequence,
            fields,
            focus: 0,
            changed: now,
            asked: false,
            refused: Vec::new(),
        }
    }

    /// Returns the affected pool.
    pub fn pool(&self, status: &FleetStatus) -> Option<PoolName> {
        match &self.topic {
            PromptTopic::Unprotect(pool) | PromptTopic::Empty(pool, _) => Some(pool.clone()),
            PromptTopic::Maintain(server) => status.server(server)?.pool.clone(),
            PromptTopic::Force { run, .. } => status.run(*run)?.plan().request.pool().cloned(),
            PromptTopic::Acknowledge { alert, .. } => match &status.alert(alert)?.target {
                AlertTarget::Pool(pool) => Some(pool.clone()),
                AlertTarget::Server(server) => status.server(server)?.pool.clone(),
                AlertTarget::Run(run) => status.run(*run)?.plan().request.pool().cloned(),
                AlertTarget::Fleet => None,
            },
        }
    }

    pub const fn leads_to_preview(&self) -> bool {
        matches!(self.topic, PromptTopic::Empty(..))
    }

    /// Validates the fields and builds the result.
    ///
    /// # Errors
    /// Returns the index of the first invalid field.
    pub fn end(&self, now: Timestamp, zone: &TimeZone) -> Result<PromptResult, usize> {
        let mut fields = self.fields.iter();
        if let Some(wrong) = fields.position(|field| field.validation_error(now, zone).is_some()) {
            return Err(wrong);
        }
        let text = |at: usize| {
            let field = self.fields.get(at);
            field.map(|field| field.text.trim().to_owned())
        };
        let time =
            |at: usize| parse_expiry(&text(at).unwrap_or_default(), now, zone).map_err(|_| at);
        Ok(PromptResult::Ask(match &self.topic {
            PromptTopic::Empty(pool, server) => {
                let request = Maintain {
                    pool: pool.clone(),
                    server: server.clone(),
                    until: time(0)?,
                    reason: text(1).unwrap_or_default(),
                };
                return Ok(PromptResult::Preview(Box::new(Request::Maintain(request))));
            }
            PromptTopic::Unprotect(pool) => CommandKind::Protect {
                pool: pool.clone(),
                on: false,
                typed: text(0),
            },
            PromptTopic::Maintain(server) => {
                CommandKind::UpdateMetadata(MetadataUpdate::Maintain {
                    server: server.clone(),
                    until: time(0)?,
                    reason: text(1).unwrap_or_default(),
                })
            }
            PromptTopic::Acknowledge {
                alert, severity, ..
            } => CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
                alert: alert.clone(),
                severity: *severity,
                until: time(0)?,
                reason: text(1).unwrap_or_default(),
            }),
            PromptTopic::Force {
                run,
                server,
                budget,
            } => CommandKind::Decide(AnswerRequest {
                run: *run,
                server: server.clone(),
                reply: Reply::Force(budget.clone()),
                typed: text(0),
            }),
        }))
    }

    pub fn place(&self) -> KeyContext {
        if self.field().is_some() {
            KeyContext::Field
        } else {
            KeyContext::Question
        }
    }

    /// Returns whether any field has text, in which case Enter must not cancel.
    pub fn has_input(&self) -> bool {
        self.fields.iter().any(|field| !field.text.is_empty())
    }

    pub fn field(&self) -> Option<&PromptField> {
        self.fields.get(self.focus)
    }

    pub fn ignores_input(&self, now: Timestamp) -> bool {
        now.duration_since(self.changed) < INPUT_GUARD
    }

    /// Moves the focus. Reaching the confirmation row restarts the type-ahead guard.
    pub fn go(&mut self, to: usize, now: Timestamp) {
        let to = to.min(self.fields.len());
        if to == self.focus {
            return;
        }
        if let Some(field) = self.fields.get_mut(self.focus) {
            field.left = true;
        }
        self.focus = to;
        if to == self.fields.len() {
            self.changed = now;
        }
    }
}

/// Describes the effect of overriding a PDB on each pod.
fn force(status: &FleetStatus, run: RunId, server: &ServerName, budget: &str) -> String {
    let blocked_drain = status.run(run).and_then(|run| run.blocked_drain(server));
    let breaks = blocked_drain.map_or_else(Vec::new, |it| it.override_effects(budget));
    let more = match breaks.len().saturating_sub(NAMED) {
        0 => String::new(),
        n => format!("; and {n} more under the same PDB"),
    };
    let named = breaks.into_iter().take(NAMED).collect::<Vec<_>>();
    format!(
        "{}{more}. Only this PDB is overridden, and only in this run.",
        named.join("; ")
    )
}

/// Returns the confirmation text required to override a PDB.
fn wanted(status: &FleetStatus, run: RunId, budget: &str) -> String {
    let run = status.run(run);
    let wanted = run.and_then(|run| {
        let protected = status.snapshot.is_protected(run);
        Reply::Force(budget.to_owned()).required_confirmation(run, protected)
    });
    wanted.unwrap_or_else(|| budget.to_owned())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PromptField {
    pub label: &'static str,
    pub kind: PromptFieldKind,
    pub text: String,
    /// Set once the field has lost focus, which enables its validation message.
    pub left: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PromptFieldKind {
    /// Non-empty text.
    Words,
    /// A future time or a duration.
    Until,
    /// This exact name. Pasting is disabled.
    Name(String),
}

impl PromptField {
    pub const fn new(label: &'static str, kind: PromptFieldKind) -> Self {
        Self {
            label,
            kind,
            text: String::new(),
            left: false,
        }
    }

    /// Returns the validation error, if any.
    pub fn validation_error(&self, now: Timestamp, zone: &TimeZone) -> Option<String> {
        match &self.kind {
            PromptFieldKind::Words => self
                .text
                .trim()
                .is_empty()
                .then(|| "a reason is required".to_owned()),
            PromptFieldKind::Until => parse_expiry(&self.text, now, zone).err().map(|error| {
                let reason = error.to_string();
                reason.lines().next().unwrap_or_default().to_owned()
            }),
            PromptFieldKind::Name(name) => {
                (*name != self.text).then(|| "the name does not match".to_owned())
            }
        }
    }

    /// Describes the expected input, or the parsed time if it is valid.
    pub fn hint(&self, now: Timestamp, zone: &TimeZone) -> String {
        match &self.kind {
            PromptFieldKind::Words => "shown to other operators".to_owned(),
            PromptFieldKind::Until => match parse_expiry(&self.text, now, zone) {
                Ok(at) => {
                    let ahead = at.duration_since(now) + SignedDuration::from_secs(30);
                    let (days, hours) = (ahead.as_hours() / 24, ahead.as_hours() % 24);
                    let day = zone.to_datetime(at).strftime("%-d %b %H:%M");
                    let minutes = ahead.as_mins() % 60;
                    match days {
                        0 => format!("{day}, in {hours}h{minutes:02}m"),
                        _ => format!("{day}, in {days}d {hours}h"),
                    }
                }
                Err(_) => note::EXPIRY_EXAMPLES.to_owned(),
            },
            PromptFieldKind::Name(name) => format!("type {name}"),
        }
    }

    /// Appends printable characters up to the length limit.
    pub fn push(&mut self, text: &str) {
        let space = MAX_REASON_CHARS.saturating_sub(self.text.chars().count());
        let plain = text.chars().filter(|c| !is_unprintable(*c));
        self.text.extend(plain.take(space));
    }
}
