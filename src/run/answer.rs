//! Operator answers to a run that waits for a blocked drain or an unavailable server.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{BlockedDrain, BlockedPod, EventKind, RollbackCause, Run, drain::budgets};
use crate::model::Diagnostic;
use crate::model::ErrorKind;
use crate::{
    model::{RunId, ServerName},
    plan::Request,
};

/// The choices an operator has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// Restart the drain's timeout, and wait for an operator when it expires.
    Wait,
    /// Uncordon the server and keep it in the pool.
    Back,
    /// Like `Back`, and suggest another server to remove.
    Another,
    /// Delete the pods blocked by this PDB (`namespace/name`). Applies to one server in one run.
    Force(String),
    /// Continue without this new server.
    Without,
}

/// An answer submitted by an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerRequest {
    pub run: RunId,
    pub server: ServerName,
    pub reply: Reply,
    /// The typed confirmation, if the reply requires one.
    pub typed: Option<String>,
}

/// An answer recorded in the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedAnswer {
    pub at: Timestamp,
    /// The operator, as `user@host`.
    pub by: String,
    pub server: ServerName,
    pub reply: Reply,
    /// Number of drain attempts started before the answer.
    pub attempts: usize,
}

impl RecordedAnswer {
    /// Returns whether this answer overrides the given PDB on the given server.
    pub fn overrides(&self, server: &ServerName, budget: &str) -> bool {
        self.server == *server && matches!(&self.reply, Reply::Force(it) if it == budget)
    }
}

impl Reply {
    /// Returns whether the drain continues with a fresh timeout.
    pub const fn restarts_timeout(&self) -> bool {
        matches!(self, Self::Wait | Self::Force(_))
    }

    /// Describes the reply for the run's history.
    pub fn describe(&self) -> String {
        match self {
            Self::Wait => "keep waiting".to_owned(),
            Self::Back => "put it back".to_owned(),
            Self::Another => "put it back, and name another that would do".to_owned(),
            Self::Force(budget) => {
                format!("evict by force the pods that the disruption budget {budget} keeps")
            }
            Self::Without => "go on without it".to_owned(),
        }
    }

    /// Returns the text to type as confirmation: the PDB's name, preceded by the pool's if it is
    /// protected.
    pub fn required_confirmation(&self, run: &Run, protected: bool) -> Option<String> {
        let Self::Force(budget) = self else {
            return None;
        };
        let pool = run.plan().request.pool().filter(|_| protected);
        Some(pool.map_or_else(|| budget.clone(), |pool| format!("{pool} {budget}")))
    }
}

impl Run {
    /// Validates an answer and returns the events to record. `protected` is the pool's current
    /// setting.
    ///
    /// # Errors
    /// If the answer does not apply to the run's state or lacks its confirmation.
    pub fn answer(
        &self,
        answer: &AnswerRequest,
        by: &str,
        protected: bool,
    ) -> Result<Vec<EventKind>, Diagnostic> {
        let AnswerRequest { server, reply, .. } = answer;
        let id = self.id();
        if let Some(outcome) = &self.outcome {
            return Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("run {id} has ended: {}", outcome.label()),
            )
            .with_hint(format!("`pooldeck run show {id}` shows how")));
        }
        if let Some((_, by)) = &self.rollback {
            return Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("run {id} goes back already: {by}"),
            )
            .with_hint(format!("`pooldeck run show {id}` shows how far it is")));
        }
        let consequences = match reply {
            Reply::Wait => self.blocked_pods(server).map(|_| Vec::new()),
            Reply::Back => self.revert_removal(server, by),
            Reply::Another => self
                .blocked_pods(server)
                .and_then(|_| self.revert_for_another(server, by)),
            Reply::Force(budget) => self
                .check_override(server, budget)
                .and_then(|()| {
                    check_confirmation(answer, reply.required_confirmation(self, protected))
                })
                .map(|()| Vec::new()),
            Reply::Without => self.skip_joining(server, by),
        }?;
        let answered = EventKind::Answered {
            server: server.clone(),
            by: by.to_owned(),
            reply: reply.clone(),
        };
        let awaiting = reply.restarts_timeout() && self.awaiting_operator.contains(server);
        let resumed = awaiting.then(|| EventKind::WaitEnded {
            server: server.clone(),
        });
        Ok([answered]
            .into_iter()
            .chain(resumed)
            .chain(consequences)
            .collect())
    }

    /// Returns the PDBs that operators have overridden, by server.
    pub fn overridden_budgets(&self) -> BTreeMap<ServerName, BTreeSet<String>> {
        let mut all: BTreeMap<ServerName, BTreeSet<String>> = BTreeMap::new();
        for it in &self.answers {
            if let Reply::Force(budget) = &it.reply {
                let budgets = all.entry(it.server.clone()).or_default();
                budgets.insert(budget.clone());
            }
        }
        all
    }

    /// Returns whether the run can continue without this new server.
    pub fn can_skip(&self, server: &ServerName) -> bool {
        self.rollback.is_none() && self.skip_joining(server, "").is_ok()
    }

    /// Returns whether another server could be removed instead of a blocked one.
    pub fn can_suggest_another(&self) -> bool {
        matches!(self.record.plan.request, Request::Resize(_))
    }

    /// Lists the `run answer` commands available for a blocked drain.
    pub fn answer_hint(&self, drain: &BlockedDrain<'_>) -> String {
        let can_revert = self.can_revert(drain.server);
        let plain = [
            ("put-back", can_revert),
            ("keep-waiting", true),
            ("another", can_revert && self.can_suggest_another()),
        ];
        let plain = plain.into_iter().filter(|(_, allowed)| *allowed);
        let plain = plain.map(|(answer, _)| answer.to_owned());
        let evict = budgets(drain.pods).into_iter();
        let evict = evict.map(|budget| format!("evict --budget {budget}"));
        let mut all = plain.chain(evict);
        let first = all.next().unwrap_or_default();
        let others = all.collect::<Vec<_>>().join(", ");
        let (id, server) = (self.id(), drain.server);
        format!("`pooldeck run answer {id} {server} {first}`, or {others}")
    }

    /// Returns whether the server's removal can still be reverted.
    pub fn can_revert(&self, server: &ServerName) -> bool {
        self.rollback.is_none() && self.revert_removal(server, "").is_ok()
    }

    fn blocked_pods(&self, server: &ServerName) -> Result<Vec<BlockedPod>, Diagnostic> {
        let drain = self.blocked_drain(server);
        drain.map(|it| it.pods.to_vec()).ok_or_else(|| {
            let id = self.id();
            Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("no drain of {server} waits in run {id}"),
            )
            .with_hint(format!("`pooldeck run show {id}` shows what it waits for"))
        })
    }

    fn check_override(&self, server: &ServerName, budget: &str) -> Result<(), Diagnostic> {
        let pods = self.blocked_pods(server)?;
        if pods.iter().any(|it| it.budget == budget) {
            return Ok(());
        }
        let names: Vec<&str> = pods.iter().map(|it| it.budget.as_str()).collect();
        let names = names.join(", ");
        Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("the disruption budget {budget} keeps no pod on {server}"),
        )
        .with_hint(format!("the drain waits for {names}")))
    }

    fn revert_removal(&self, server: &ServerName, by: &str) -> Result<Vec<EventKind>, Diagnostic> {
        let id = self.id();
        if !self.is_leaving(server) || self.reverted.contains_key(server) {
            return Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("{server} does not leave with run {id}"),
            )
            .with_hint(format!("`pooldeck run show {id}` shows who does")));
        }
        if self.has_left(server) || self.is_force_removed(server) || self.leaves_without_drain() {
            return Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("{server} cannot stay: it is past its line"),
            )
            .with_hint(format!("`pooldeck run show {id}` shows how far it is")));
        }
        let mut events = vec![EventKind::RemovalReverted {
            server: server.clone(),
            reason: Diagnostic::new(ErrorKind::Cancelled, format!("{by} put it back")),
        }];
        // A remaining worker needs its control plane.
        if matches!(self.plan().request, Request::Destroy(_)) {
            events.push(EventKind::RollingBack {
                by: by.to_owned(),
                cause: RollbackCause::Cancel,
            });
        }
        Ok(events)
    }

    fn revert_for_another(
        &self,
        server: &ServerName,
        by: &str,
    ) -> Result<Vec<EventKind>, Diagnostic> {
        if self.can_suggest_another() {
            return self.revert_removal(server, by);
        }
        Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            "every server of this pool goes: there is no other one to take",
        )
        .with_hint("put it back, and the pool stays"))
    }

    fn skip_joining(&self, server: &ServerName, by: &str) -> Result<Vec<EventKind>, Diagnostic> {
        let id = self.id();
        let joining = self.role_of_newcomer(server).is_some()
            && !self.has_joined(server)
            && !self.skipped.contains_key(server);
        if !joining {
            return Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("{server} is not on its way into a pool with run {id}"),
            )
            .with_hint(format!("`pooldeck run show {id}` shows who is")));
        }
        if self.is_required(server) {
            return Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("run {id} cannot do without {server}: there would be no pool"),
            )
            .with_hint(format!("`pooldeck run cancel {id}` ends it")));
        }
        Ok(self.skip(
            server,
            &Diagnostic::new(ErrorKind::Cancelled, format!("{by} went on without it")),
        ))
    }
}

fn check_confirmation(answer: &AnswerRequest, required: Option<String>) -> Result<(), Diagnostic> {
    match required {
        Some(required) if answer.typed.as_ref() != Some(&required) => Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("pods are deleted although their budget says no: `{required}` has to be typed"),
        )
        .with_hint(format!("`--confirm \"{required}\"`"))),
        _ => Ok(()),
    }
}
