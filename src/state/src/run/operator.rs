//! Operator intervention: resolving a blocked server, and the preview for resuming a run.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, Fleet, Hint, Observed, RunId, ServerName, ServerState, hint,
    server_state, shell, suggest,
};
use pooldeck_planner::{plan::format, steps::NodeEffect};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    BlockedDrain, BlockedPod, Direction, EventKind, RollbackCause, Run, StepState,
    drain::LISTED_CAUSES, policy::revert,
};

/// The choices an operator has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// Restart the drain's timeout, and wait for an operator when it expires.
    Wait,
    /// Continue without the server. A draining one is uncordoned and stays in its pool.
    Skip,
    /// Like `Skip`, and suggest another server to remove.
    Suggest,
    /// Override these causes, such as `pdb:db/pg` or `finalizers:db/pg-1`, for one server in one run.
    Force(BTreeSet<String>),
}

/// An answer submitted by an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerRequest {
    pub run: RunId,
    pub server: ServerName,
    pub reply: Reply,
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
    /// Returns whether this answer forces the given pod on the given server.
    pub fn overrides(&self, server: &ServerName, pod: &BlockedPod) -> bool {
        self.server == *server
            && matches!(&self.reply, Reply::Force(keys) if keys.contains(&pod.override_key()))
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
            Self::Suggest => "skip the server and suggest another".to_owned(),
            Self::Force(keys) => format!("force {}", format::list(keys, LISTED_CAUSES)),
            Self::Skip => "skip the server".to_owned(),
        }
    }
}

impl Run {
    /// Returns the text to type to force a drain: the server's name, preceded by the pool's if it is protected.
    pub fn force_confirmation(&self, server: &ServerName, protected: bool) -> String {
        match self.plan().request.pool() {
            Some(pool) if protected => format!("{pool} {server}"),
            _ => server.to_string(),
        }
    }

    /// Validates an answer and returns the events to record.
    ///
    /// # Errors
    /// If the answer does not apply to the run's state.
    pub fn answer(&self, answer: &AnswerRequest, by: &str) -> Result<Vec<EventKind>, Diagnostic> {
        let AnswerRequest { server, reply, .. } = answer;
        let id = self.id();
        if let Some(outcome) = &self.outcome {
            return Err(self.rejection(format!("run {id} has ended: {}", outcome.label())));
        }
        if self.rollback.is_some() {
            return Err(self.rejection(format!("run {id} is already rolling back")));
        }

        let consequences = match reply {
            Reply::Wait => {
                self.require_blocked(server)?;
                Vec::new()
            }
            Reply::Suggest => {
                self.require_blocked(server)?;
                if !self.can_suggest_another() {
                    return Err(self.rejection(format!(
                        "no other server can take the place of {server} in run {id}"
                    )));
                }
                self.revert_removal(server, by)?
            }
            Reply::Force(keys) => {
                // The keys name either a held step, such as a gate, or the blockers of a drain.
                let forces_held_step = self
                    .held_step(server)
                    .is_some_and(|held| held.force() == *reply);
                if !forces_held_step {
                    self.check_overrides(server, keys)?;
                }
                Vec::new()
            }
            // A new server is given up, a member of a rolling run is left out, and a server that is
            // being drained or removed stays in its pool.
            Reply::Skip if self.is_joining(server) => self.skip_joining(server, by)?,
            Reply::Skip if self.can_skip_member(server) => {
                vec![self.skip_member(server, &format!("skipped by {by}"))]
            }
            Reply::Skip => self.revert_removal(server, by)?,
        };

        let mut events = vec![EventKind::Answered {
            server: server.clone(),
            by: by.to_owned(),
            reply: reply.clone(),
        }];
        // The other replies skip or revert the server, which already ends its wait.
        if reply.restarts_timeout() && self.awaiting_operator.contains(server) {
            events.push(EventKind::WaitEnded {
                server: server.clone(),
            });
        }
        events.extend(consequences);
        Ok(events)
    }

    /// Returns what operators have forced, by server.
    pub fn overrides(&self) -> BTreeMap<ServerName, BTreeSet<String>> {
        let mut all: BTreeMap<ServerName, BTreeSet<String>> = BTreeMap::new();
        for answer in &self.answers {
            if let Reply::Force(keys) = &answer.reply {
                all.entry(answer.server.clone())
                    .or_default()
                    .extend(keys.clone());
            }
        }
        all
    }

    /// Returns whether the run can continue without this new server.
    pub fn can_skip(&self, server: &ServerName) -> bool {
        self.rollback.is_none() && self.skip_joining(server, "").is_ok()
    }

    /// Returns whether `server` is a worker that a rolling run has yet to finish, and can do without.
    pub fn can_skip_member(&self, server: &ServerName) -> bool {
        self.plan().policy.rolling
            && self.is_advancing(server)
            && !self.plan().control_planes.contains(server)
            && self.steps_on(server).any(|(step, progress)| {
                step.effect() != NodeEffect::Holds && progress.state != StepState::Verified
            })
    }

    /// Returns whether the run has not begun to change a member that it can skip.
    pub fn is_ahead(&self, server: &ServerName) -> bool {
        if !self.can_skip_member(server) {
            return false;
        }

        // Gates and waits for pods do not change the server.
        let is_between_steps = self.steps_on(server).all(|(step, progress)| {
            step.effect() == NodeEffect::Holds
                || matches!(progress.state, StepState::Pending | StepState::Verified)
        });
        is_between_steps && !self.cordoned().contains(server)
    }

    /// Returns whether the node has failed the test that precedes its uncordon.
    pub fn has_failed_test(&self, server: &ServerName) -> bool {
        self.cordoned().contains(server)
            && self
                .steps_on(server)
                .any(|(step, progress)| step.is_node_test() && progress.has_failed)
    }

    /// Returns the event that makes a rolling run continue without a member. The member is uncordoned,
    /// unless it has failed its test.
    pub fn skip_member(&self, server: &ServerName, reason: &str) -> EventKind {
        if !self.has_failed_test(server) {
            return revert(server, reason);
        }
        EventKind::Skipped {
            server: server.clone(),
            reason: Diagnostic::new(ErrorKind::Cancelled, reason),
        }
    }

    /// Returns whether the run is paused only because steps on `server` have failed.
    pub fn is_paused_for(&self, server: &ServerName) -> bool {
        let failed: BTreeSet<_> = self
            .paused_failures()
            .map(|(step, _)| &step.target)
            .collect();
        self.paused
            .as_ref()
            .is_some_and(|pause| !pause.is_by_operator())
            && failed == [server].into()
    }

    /// Returns the batches of servers that the run has yet to drain.
    pub fn undrained_batches(&self) -> Vec<Vec<ServerName>> {
        let cordons: Vec<_> = self
            .plan()
            .steps
            .iter()
            .filter(|step| step.effect() == NodeEffect::Cordons && self.awaits_drain(&step.target))
            .collect();

        // Consecutive cordons with the same dependencies start together, and so form a batch.
        cordons
            .chunk_by(|first, second| first.needs == second.needs)
            .map(|batch| batch.iter().map(|step| step.target.clone()).collect())
            .collect()
    }

    /// Returns whether the run is still going to drain the server, or to finish draining it.
    fn awaits_drain(&self, server: &ServerName) -> bool {
        self.is_advancing(server)
            && self
                .steps_on(server)
                .any(|(step, progress)| step.evicts() && progress.state != StepState::Verified)
    }

    /// Returns whether another server could be removed instead of a blocked one.
    pub fn can_suggest_another(&self) -> bool {
        self.plan().policy.has_alternatives
    }

    /// Lists the `run resolve` commands available for a blocked drain.
    pub fn answer_hint(&self, drain: &BlockedDrain<'_>) -> Hint {
        let id = self.id();
        let server = drain.server;
        if self.stopped_drains.contains(server) {
            return self.stopped_drain_hint(server);
        }

        let others = if !self.can_revert(server) {
            ""
        } else if self.can_suggest_another() {
            "skip, suggest, "
        } else {
            "skip, "
        };

        hint!(
            "{}, or {others}force, cancel",
            suggest!("run resolve", "{id} {server} wait")
        )
    }

    /// Returns whether the server's removal can still be reverted.
    pub fn can_revert(&self, server: &ServerName) -> bool {
        self.rollback.is_none() && self.revert_removal(server, "").is_ok()
    }

    fn rejection(&self, message: String) -> Diagnostic {
        Diagnostic::new(ErrorKind::FailedPrecondition, message)
            .with_hint(format!("see {}", shell!("pooldeck run show {}", self.id())))
    }

    fn require_blocked(&self, server: &ServerName) -> Result<BlockedDrain<'_>, Diagnostic> {
        self.blocked_drain(server).ok_or_else(|| {
            self.rejection(format!(
                "{server} has no blocked drain in run {}",
                self.id()
            ))
        })
    }

    /// Fails unless each key names something that currently blocks the server's drain.
    fn check_overrides(
        &self,
        server: &ServerName,
        keys: &BTreeSet<String>,
    ) -> Result<(), Diagnostic> {
        let drain = self.require_blocked(server)?;
        match keys.difference(&drain.overrides()).next() {
            None => Ok(()),
            Some(key) => Err(self
                .rejection(format!("{key} blocks no pod on {server}"))
                .with_cause(drain.describe())),
        }
    }

    /// Returns the events that keep a draining or leaving server in its pool. They also cancel the
    /// run if it cannot succeed without that server.
    fn revert_removal(&self, server: &ServerName, by: &str) -> Result<Vec<EventKind>, Diagnostic> {
        let id = self.id();
        let is_draining = self.draining().any(|name| name == server);
        if !(is_draining || self.is_leaving(server)) || self.reverted.contains_key(server) {
            return Err(self.rejection(format!(
                "run {id} is not adding, draining or removing {server}"
            )));
        }
        if self.is_committed(server) || self.is_force_removed(server) || self.must_leave(server) {
            return Err(self.rejection(format!(
                "cannot skip {server}: it is past the point of no return"
            )));
        }

        let mut events = vec![revert(server, &format!("skipped by {by}"))];
        if self.is_required(server) {
            events.push(EventKind::RollingBack {
                by: by.to_owned(),
                cause: RollbackCause::Cancel,
            });
        }
        Ok(events)
    }

    /// Returns the events that give up a new server. Fails if it has joined or the run requires it.
    pub(super) fn skip_joining(
        &self,
        server: &ServerName,
        by: &str,
    ) -> Result<Vec<EventKind>, Diagnostic> {
        let id = self.id();
        if !self.is_joining(server) || self.has_joined(server) || self.is_excluded(server) {
            return Err(self.rejection(format!("{server} is not waiting to join in run {id}")));
        }
        if self.is_required(server) {
            return Err(self
                .rejection(format!(
                    "cannot skip {server}: run {id} cannot succeed without it"
                ))
                .with_hint(hint!(
                    "cancel the run with {}",
                    suggest!("run cancel", "{id}")
                )));
        }

        Ok(self.skip(
            server,
            Diagnostic::new(ErrorKind::Cancelled, format!("skipped by {by}")),
        ))
    }

    /// Checks the remaining work against the fleet. `enabled` tells whether the inventory enables a
    /// server.
    pub fn resume_preview(
        &self,
        fleet: &Fleet,
        observed: &Observed,
        enabled: &dyn Fn(&ServerName) -> bool,
        now: Timestamp,
    ) -> ResumePreview {
        let remaining = self.remaining_steps();
        let mut preview = ResumePreview::default();
        for (name, _) in &remaining {
            if self.direction(name) != Direction::Forward {
                continue;
            }

            let must_be_enabled = self.plan().must_be_enabled().any(|server| server == name);
            if must_be_enabled && !self.has_joined(name) && !enabled(name) {
                preview
                    .blockers
                    .push(format!("{name} is no longer enabled"));
                continue;
            }

            let status = observed.servers.get(name);
            match status.and_then(|status| status.error.as_ref()) {
                // The confirmed plan already assumed that it is unreachable.
                Some(_) if self.is_force_removed(name) => (),
                None if self.is_force_removed(name) => preview.blockers.push(format!(
                    "{name} was to be force-removed but is reachable again"
                )),
                Some(error) => {
                    let text = format!("{name}: {}", error.kind.label());
                    // An unreachable member does not block resuming; its steps wait for it.
                    if self.is_joining(name) && !self.has_started_on(name) {
                        preview.blockers.push(text);
                    } else {
                        preview.unknown.push(text);
                    }
                }
                None => self.check_server(fleet, observed, name, now, &mut preview),
            }
        }

        ResumePreview {
            remaining,
            ..preview
        }
    }

    /// Returns each server with a description of its remaining steps.
    pub fn remaining_steps(&self) -> Vec<(ServerName, String)> {
        let mut found: BTreeMap<&ServerName, Vec<&str>> = BTreeMap::new();
        for (step, progress) in self.progress() {
            let remains = match self.direction(&step.target) {
                Direction::Forward => match progress.state {
                    StepState::Verified => false,
                    // Only the failures that pause the run are retried.
                    StepState::Failed { .. } => self
                        .paused_failures()
                        .any(|(failed, _)| failed.id == step.id),
                    _ => true,
                },
                Direction::Back => progress.attempt > 0 && progress.state != StepState::Undone,
                Direction::Halted => false,
            };
            if remains {
                let steps = found.entry(&step.target).or_default();
                steps.push(step.action.name());
            }
        }

        found
            .into_iter()
            .map(|(server, steps)| {
                let is_undone = self.direction(server) == Direction::Back;
                let prefix = if is_undone { "undo " } else { "" };
                (server.clone(), format!("{prefix}{}", steps.join(", ")))
            })
            .collect()
    }

    /// Compares a server's identity, capacity and state with the confirmed plan.
    fn check_server(
        &self,
        fleet: &Fleet,
        observed: &Observed,
        name: &ServerName,
        now: Timestamp,
        preview: &mut ResumePreview,
    ) {
        let pool = self.plan().pool.as_ref();
        let Some(planned) = pool.and_then(|pool| pool.members.get(name)) else {
            return;
        };
        let status = observed.servers.get(name);
        let facts = status.and_then(|status| status.facts.as_ref());

        let machine = facts.and_then(|facts| facts.machine.as_ref());
        if machine.is_some_and(|machine| *machine != planned.machine) {
            preview
                .blockers
                .push(format!("{name} has a different machine ID"));
        }

        // A new server must still have the capacity that the plan counts on.
        if !self.is_joining(name) {
            return;
        }
        if let Some(facts) = facts
            && (facts.capacity.cores < planned.capacity.cores
                || facts.capacity.gpus < planned.capacity.gpus
                || facts.capacity.memory.0
                    < planned.capacity.memory.0 / 100 * UNCHANGED_MEMORY_PERCENT)
        {
            preview.blockers.push(format!(
                "{name} has {}, expected {}",
                format::size(facts.capacity),
                format::size(planned.capacity)
            ));
        }

        // Until the run first changes it, it must also still be a spare. The run has already
        // reserved it and listed it in the pool, so check a copy of the fleet without either.
        if self.has_started_on(name) {
            return;
        }
        let mut free = fleet.clone();
        free.busy.remove(name);
        for pool in free.pools.values_mut() {
            pool.members.remove(name);
        }
        match server_state(&free, status, name, now) {
            ServerState::Spare | ServerState::Standby => (),
            other => preview
                .blockers
                .push(format!("{name} is no longer spare: {other}")),
        }
    }

    fn has_started_on(&self, server: &ServerName) -> bool {
        self.steps_on(server)
            .any(|(_, progress)| progress.attempt > 0)
    }
}

/// `MemTotal` varies slightly between boots and kernels. A missing DIMM exceeds this tolerance.
const UNCHANGED_MEMORY_PERCENT: u64 = 98;

/// The remaining work of a run, checked against the current state of the fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResumePreview {
    /// Each server with a description of its remaining steps.
    pub remaining: Vec<(ServerName, String)>,
    /// Servers whose state cannot be checked now.
    pub unknown: Vec<String>,
    /// Changes since confirmation that prevent resuming.
    pub blockers: Vec<String>,
}
