//! Interprets the plan's policy: the consequences of a failure, rollback, and membership changes.
//!
//! A server's first irreversible step is its point of no return, after which a rollback finishes
//! the server instead of undoing it. A drain is a special case: evictions cannot be undone, but the
//! server can still be reverted by uncordoning it. A server is *committed* once an irreversible step
//! other than its drain has started.
//!
//! A run has three ways to give up work:
//!
//! - It *skips* a server and continues without it. A new server is undone; one that is past its
//!   point of no return is left as it is.
//! - It *reverts* a server: the reversible steps, such as the cordon, are undone, and the server
//!   stays in its pool.
//! - It *rolls back* as a whole.
//!
//! [`Run::after_failure`] chooses between these and a pause. [`Run::direction`] derives what the
//! choices so far mean for a server, and [`Run::final_departures`] which servers leave in the end.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, Hint, PoolName, Quarantine, ServerName, hint,
    host::power::{PowerGoal, PoweredOff},
    suggest,
};
use pooldeck_planner::{
    plan::{IfBlocked, OnCancel, OnFailure, StateChange, Step, StepId, StepScope, Undo, UndoRule},
    steps::{AppliesTo, NodeEffect},
};

use super::{EventKind, Outcome, RollbackCause, Run, StepProgress, StepState, step_failure};

/// Recorded as the author of automatic pauses and rollbacks.
pub const AUTOMATIC: &str = "captain";

impl Run {
    /// Returns the events to store for `event`: usually the event itself and its consequences.
    ///
    /// They must go into one commit, because a captain that restarts does not derive them again.
    pub fn with_consequences(&self, event: &EventKind, now: Timestamp) -> Vec<EventKind> {
        let mut events = vec![event.clone()];
        match event {
            EventKind::Failed { step, reason } => {
                if let Some(step) = self.plan().step(*step) {
                    if let Some(instead) = self.defer_failure(step, reason, now) {
                        return instead;
                    }
                    events.extend(self.after_failure(step, reason));
                }
            }
            // A late report from an attempt that predates the rollback must not delay it.
            EventKind::Waiting { server, .. }
                if !self.is_advancing(server) && !self.is_undoing(server) =>
            {
                return Vec::new();
            }
            // Retries repeat their reports. Only a change is worth journaling.
            EventKind::Blocked { step, pods } if self.is_reported(*step, pods) => {
                return Vec::new();
            }
            EventKind::Reported(result) if self.repeats_workloads(result) => return Vec::new(),
            EventKind::Reported(result) if self.repeats_unclean_stops(result) => return Vec::new(),
            EventKind::Reported(result) => {
                let reboot_seconds = self.reboot_seconds();
                return vec![EventKind::Reported(super::StepResult {
                    reboot_seconds,
                    ..result.clone()
                })];
            }
            _ => (),
        }

        // The rollback may be `event` itself or the consequence of a failure.
        if events
            .iter()
            .any(|event| matches!(event, EventKind::RollingBack { .. }))
        {
            events.extend(self.after_rollback_started());
        }
        events
    }

    /// Returns whether the server's steps proceed as planned, with no rollback, skip or revert.
    pub fn is_advancing(&self, server: &ServerName) -> bool {
        self.rollback.is_none() && self.direction(server) == Direction::Forward
    }

    /// Returns the events that replace a drain's failure if the drain is retried or waits for an
    /// operator. Returns `None` if the failure stands.
    fn defer_failure(
        &self,
        step: &Step,
        reason: &Diagnostic,
        now: Timestamp,
    ) -> Option<Vec<EventKind>> {
        let server = &step.target;
        if !step.evicts() || !self.is_advancing(server) {
            return None;
        }

        // An operator has granted more time or forced pods since this attempt began. That comes
        // first, or the run would ask again without having tried the answer.
        if self.is_outdated(step) {
            return Some(vec![EventKind::retrying(step.id, reason.clone(), now)]);
        }

        if self
            .blocked_drain(server)
            .is_some_and(|drain| drain.has_done_harm())
        {
            return self.stop_drain(step, reason, now);
        }

        // Only a drain with blocked pods can be resolved. Other failures still pause the run.
        let pauses =
            step.policy.on_failure == OnFailure::Pause && self.blocked_drain(server).is_none();
        if pauses || self.on_timeout(step) != IfBlocked::Wait {
            return None;
        }

        // The retry is due at once, but does not start while the server awaits the operator.
        let id = self.id();
        let reason = reason.clone().with_hint(hint!(
            "unblock these pods and run {}, or uncordon {server} with {}",
            suggest!("run resume", "{id}"),
            suggest!("run cancel", "{id}")
        ));
        Some(vec![
            EventKind::retrying(step.id, reason.clone(), now),
            EventKind::AwaitingOperator {
                server: server.clone(),
                reason,
            },
        ])
    }

    /// Returns the events that follow from the permanent failure of `step`, which is not applied yet.
    fn after_failure(&self, step: &Step, reason: &Diagnostic) -> Vec<EventKind> {
        let server = &step.target;
        let rolling_back = self.rollback.is_some();

        // An attempt can fail after its server, or the whole run, has already been given up.
        let already_decided = match step.policy.scope {
            StepScope::Server => self.is_excluded(server),
            StepScope::Pool => rolling_back,
        };
        if already_decided {
            return Vec::new();
        }

        let step_reason = reason.clone().context(step.action.name());
        let revert = EventKind::RemovalReverted {
            server: server.clone(),
            reason: step_reason.clone(),
        };
        let roll_back = EventKind::RollingBack {
            by: AUTOMATIC.to_owned(),
            cause: RollbackCause::Failure,
        };
        // The run cannot succeed without this server, and can still start a rollback.
        let breaks_group = !rolling_back && !self.must_finish() && self.is_required(server);

        match self.failure_policy(step, reason) {
            // The scheduler handles both: it blocks the step's dependents, or lets them run.
            OnFailure::Stop | OnFailure::Proceed => Vec::new(),

            // A rollback neither starts twice nor retries failed steps, so only the revert remains.
            // It uncordons a server that the rollback has failed to finish.
            OnFailure::Pause | OnFailure::Abort | OnFailure::Continue if rolling_back => {
                vec![revert]
            }
            // One failure may be due to its server. A second suggests a common cause, and aborts.
            OnFailure::Continue if !self.is_second_failure(server) => vec![revert],
            // The rollback alone would not undo a server that is past its point of no return.
            OnFailure::Abort | OnFailure::Continue => vec![revert, roll_back],

            // An existing pause keeps its author and reason. A yield must be replaced, because the
            // captain ends it without an operator.
            OnFailure::Pause if self.paused.is_some() && self.yielded_to().is_none() => Vec::new(),
            OnFailure::Pause => vec![EventKind::Paused {
                by: AUTOMATIC.to_owned(),
                reason: step_failure(step, reason).message,
            }],

            OnFailure::RollBack if !rolling_back => vec![roll_back],
            OnFailure::RevertServer if self.is_revertible(server) => {
                if breaks_group {
                    vec![revert, roll_back]
                } else {
                    vec![revert]
                }
            }

            // Skipping is also the fallback if it is too late for the two arms above.
            OnFailure::SkipServer | OnFailure::RollBack | OnFailure::RevertServer => {
                if rolling_back && self.is_leaving(server) && self.is_revertible(server) {
                    // Skipping would remove the server from a pool that the rollback preserves.
                    vec![revert]
                } else if breaks_group && !self.is_irreversible(server) {
                    // The run needs this server, and a rollback can still undo it.
                    vec![roll_back]
                } else {
                    self.skip(server, step_reason)
                }
            }
        }
    }

    /// Returns the step's failure policy, adjusted for a timeout and for an automatic run.
    fn failure_policy(&self, step: &Step, reason: &Diagnostic) -> OnFailure {
        if self.pauses_for_timeout(step, reason) {
            return OnFailure::Pause;
        }

        // An automatic run does not pause, because nobody would resume it.
        if self.automation().is_some() {
            // A gate precedes its batch, so there is no changed server for an abort to revert.
            if step.is_gate() {
                return OnFailure::RollBack;
            }
            if step.policy.on_failure == OnFailure::Pause {
                return OnFailure::Abort;
            }
        }
        step.policy.on_failure
    }

    /// Returns the failures of the steps with [`OnFailure::Proceed`], and then one for each member that a shutdown
    /// had to omit.
    pub(super) fn shutdown_failures(&self) -> Vec<Diagnostic> {
        let mut failures = Vec::new();
        for (step, progress) in self.progress() {
            if let StepState::Failed { reason } = &progress.state
                && step.policy.on_failure == OnFailure::Proceed
            {
                failures.push(step_failure(step, reason));
            }
        }

        let policy = &self.plan().policy;
        if matches!(policy.power, Some(PowerGoal::Off(_))) {
            for (name, reason) in &policy.omitted {
                let message = format!("{name} may still be running");
                failures.push(
                    Diagnostic::new(ErrorKind::FailedPrecondition, message)
                        .with_cause(reason)
                        .with_hint("shut it down manually"),
                );
            }
        }
        failures
    }

    /// Returns the servers that the run marks as off on purpose, and with `None`, those that it unmarks.
    pub fn power_changes(&self) -> impl Iterator<Item = (&ServerName, Option<PoweredOff>)> {
        let goal = self.plan().policy.power;
        // After a start that has failed, a server that is still off is a fault.
        let has_failed_to_start = goal == Some(PowerGoal::On)
            && matches!(self.outcome, Some(Outcome::Failed(_) | Outcome::Stuck(_)));

        let mut changes = Vec::new();
        for (step, progress) in self.progress() {
            match (step.effect(), goal) {
                (NodeEffect::PowersOff, Some(PowerGoal::Off(reason))) => {
                    let Some(since) = progress.ended_at.or(progress.started_at) else {
                        continue;
                    };
                    // A spare that keeps running must stay visible.
                    let is_running_spare = progress.has_failed && self.plan().pool.is_none();
                    let record = if is_running_spare {
                        None
                    } else {
                        Some(PoweredOff { reason, since })
                    };
                    changes.push((&step.target, record));
                }
                (NodeEffect::PowersOn, _) if progress.ended_at.is_some() || has_failed_to_start => {
                    changes.push((&step.target, None));
                }
                _ => (),
            }
        }

        // Otherwise a member that the start had to omit would keep its pool in the state "shut down".
        let has_started = goal == Some(PowerGoal::On) && !self.is_open() && self.rollback.is_none();
        if has_started || has_failed_to_start {
            changes.extend(self.plan().policy.omitted.keys().map(|name| (name, None)));
        }
        changes.into_iter()
    }

    /// Returns whether both `server` and another one have failed unexpectedly. See [`OnFailure::Continue`].
    fn is_second_failure(&self, server: &ServerName) -> bool {
        let expected = &self.plan().policy.failed_before;
        !expected.contains(server)
            && self.progress().any(|(step, progress)| {
                progress.has_failed
                    && step.policy.on_failure == OnFailure::Continue
                    && !expected.contains(&step.target)
            })
    }

    /// Returns whether the failure is a timeout after which the operator may choose to wait longer. See
    /// [`StepPolicy::pauses_on_timeout`](pooldeck_planner::plan::StepPolicy::pauses_on_timeout).
    fn pauses_for_timeout(&self, step: &Step, reason: &Diagnostic) -> bool {
        step.policy.pauses_on_timeout
            && reason.kind == ErrorKind::Timeout
            && self.automation().is_none()
            && self.rollback.is_none()
    }

    /// Returns whether the run has paused because a new node or a gate took too long, so that resuming it
    /// means waiting again.
    pub fn has_timed_out(&self) -> bool {
        self.paused_failures()
            .any(|(step, reason)| self.pauses_for_timeout(step, reason))
    }

    /// Lists the operator's choices for a paused run.
    pub fn resume_hint(&self) -> Hint {
        // A run that has yielded cannot be resumed, resolved or cancelled while the other is open.
        if let Some(run) = self.yielded_to() {
            return format!(
                "it continues after run {run}, unless its remaining steps have become worse"
            )
            .into();
        }

        let id = self.id();
        let resume = suggest!("run resume", "{id}");
        let cancel = suggest!("run cancel", "{id}");

        // Once a server has powered off, a cancellation would power off the others too.
        if let Some(PowerGoal::Off(_)) = self.plan().policy.power
            && let Some(pool) = &self.plan().pool
        {
            let start = suggest!("pool start", "{}", pool.name);
            return hint!(
                "bring the pool back with {}, or finish the shutdown with {}",
                start,
                resume
            );
        }

        // Gates and node tests precede other timeouts and failures, because they can also be forced.
        if let Some(gate) = self.held_steps().find(|held| held.step.is_gate())
            && self.has_timed_out()
        {
            let server = &gate.step.target;
            return hint!(
                "keep waiting with {}; to skip the gate, first run {}",
                resume,
                suggest!("run resolve", "{id} {server} force")
            );
        }
        if let Some(test) = self.held_steps().find(|held| held.step.is_node_test()) {
            let server = &test.step.target;
            return hint!(
                "test {server} again with {}, or run {}; to skip the test, first run {}",
                resume,
                cancel,
                suggest!("run resolve", "{id} {server} force")
            );
        }

        if self.has_timed_out() {
            return hint!("keep waiting with {}, or roll back with {}", resume, cancel);
        }
        if self.rollback.is_some() {
            return hint!("continue the rollback with {}", resume);
        }

        let skippable = self
            .paused_failures()
            .find(|(step, _)| self.can_skip_member(&step.target));
        match skippable {
            Some((step, _)) => hint!(
                "run {} or {}, or continue without {} with {}",
                resume,
                cancel,
                step.target.to_string(),
                suggest!("run resolve", "{id} {} skip", step.target)
            ),
            None => hint!("run {} or {}", resume, cancel),
        }
    }

    /// Returns the failed steps that resuming the run will retry.
    pub(super) fn paused_failures(&self) -> impl Iterator<Item = (&Step, &Diagnostic)> {
        self.progress().filter_map(|(step, progress)| {
            let StepState::Failed { reason } = &progress.state else {
                return None;
            };

            let pauses =
                step.policy.on_failure == OnFailure::Pause || self.pauses_for_timeout(step, reason);
            let is_retried = pauses
                && self.rollback.is_none()
                && self.step_direction(step) == Direction::Forward;
            is_retried.then_some((step, reason))
        })
    }

    /// Returns whether the server was skipped or reverted, or another run has removed it.
    pub(super) fn is_excluded(&self, server: &ServerName) -> bool {
        self.skipped.contains_key(server)
            || self.reverted.contains_key(server)
            || self.left.contains(server)
    }

    /// Returns whether one of the plan's groups would miss its minimum without this server.
    pub(super) fn is_required(&self, server: &ServerName) -> bool {
        self.plan().policy.groups.iter().any(|group| {
            let remaining = group
                .servers
                .iter()
                .filter(|other| *other != server && !self.is_excluded(other));
            group.servers.contains(server) && remaining.count() < group.min_successes
        })
    }

    /// Skips a server and reverts the removals that depend on it.
    pub(super) fn skip(&self, server: &ServerName, reason: Diagnostic) -> Vec<EventKind> {
        let mut events = vec![EventKind::Skipped {
            server: server.clone(),
            reason,
        }];

        for kept in self.replaced_by(server) {
            let message = format!("its replacement {server} did not join");
            events.push(EventKind::RemovalReverted {
                server: kept.clone(),
                reason: Diagnostic::new(ErrorKind::FailedPrecondition, message),
            });
        }
        events
    }

    /// Returns the members whose pending removal waits for `joining` to join.
    fn replaced_by(&self, joining: &ServerName) -> BTreeSet<&ServerName> {
        if !self.is_joining(joining) {
            return BTreeSet::new();
        }

        let plan = self.plan();
        let dependents = plan.steps.iter().filter(|step| {
            let mut needs = step.needs.iter().filter_map(|id| plan.step(*id));
            needs.any(|need| need.target == *joining)
        });
        dependents
            .map(|step| &step.target)
            .filter(|server| self.is_leaving(server) && !self.has_left(server))
            .filter(|server| !self.reverted.contains_key(*server))
            .collect()
    }

    /// Returns whether a server's steps are currently applied or undone.
    pub fn direction(&self, server: &ServerName) -> Direction {
        // Not even an undo may run after a halt, or on a server that another run has removed.
        if self.is_halted() || self.left.contains(server) {
            return Direction::Halted;
        }

        // A revert overrides the point of no return, so that a drained node is uncordoned.
        if self.reverted.contains_key(server) {
            return Direction::Back;
        }

        // A skipped server never advances. It is undone, unless that is impossible or would reset
        // a Ready node that the pool keeps.
        if self.skipped.contains_key(server) {
            if self.is_irreversible(server)
                || (self.keeps_changes(server) && self.has_joined(server))
            {
                return Direction::Halted;
            }
            return Direction::Back;
        }

        // A rollback finishes what it cannot undo. This function runs for every step, so the checks
        // that scan the plan come last.
        if self.keeps_changes(server) || self.is_irreversible(server) || self.must_finish() {
            Direction::Forward
        } else {
            Direction::Back
        }
    }

    /// Returns whether the run is not rolling back, or the server is exempt from the rollback.
    fn keeps_changes(&self, server: &ServerName) -> bool {
        self.rollback.is_none() || self.survives_rollback(server)
    }

    /// Returns whether cancelling would now leave every server as it is. See [`OnCancel::Halt`].
    pub fn halts_on_cancel(&self) -> bool {
        self.plan().policy.on_cancel == OnCancel::Halt && self.any_irreversible()
    }

    fn is_halted(&self) -> bool {
        self.rollback.is_some() && self.halts_on_cancel()
    }

    /// Returns whether a step is currently applied or undone. It follows its server, except that a
    /// pool-wide step usually still runs if the server under which it is listed is excluded.
    pub(super) fn step_direction(&self, step: &Step) -> Direction {
        if step.policy.scope == StepScope::Server || self.rollback.is_some() {
            return self.direction(&step.target);
        }

        // A pool-wide step that is listed under a worker changes that worker, unless it is a gate.
        let is_skipped = self.plan().policy.rolling
            && self.is_excluded(&step.target)
            && step.effect() != NodeEffect::Holds
            && !self.plan().control_planes.contains(&step.target);
        if is_skipped {
            Direction::Halted
        } else {
            Direction::Forward
        }
    }

    /// Returns the irreversible steps that have started and were not already satisfied.
    fn irreversible_steps(&self) -> impl Iterator<Item = &Step> {
        self.progress()
            .filter(|(step, progress)| progress.changes && step.action.undo() == Undo::Irreversible)
            .map(|(step, _)| step)
    }

    /// Returns whether the server is past its point of no return.
    pub fn is_irreversible(&self, server: &ServerName) -> bool {
        self.irreversible_steps().any(|step| step.target == *server)
    }

    /// Returns whether any server is past its point of no return.
    pub fn any_irreversible(&self) -> bool {
        self.irreversible_steps().next().is_some()
    }

    /// Returns whether an irreversible step other than a drain has started on the server.
    pub fn is_committed(&self, server: &ServerName) -> bool {
        if self.is_force_removed(server) {
            // Nothing runs on the server, so it is a member until its Node is deleted.
            return self.has_recorded(server, &StateChange::ForceRemove);
        }

        self.steps_on(server)
            .any(|(step, progress)| match step.effect() {
                NodeEffect::Evicts => false,
                // Cleaning up a server whose removal was refused would wipe a live etcd member.
                NodeEffect::LeavesEtcd => progress.state == StepState::Verified,
                _ => progress.changes && step.action.undo() == Undo::Irreversible,
            })
    }

    /// Returns whether the run as a whole is past its point of no return.
    pub(super) fn must_finish(&self) -> bool {
        let decisive = &self.plan().policy.decisive;
        !decisive.is_empty()
            && self
                .irreversible_steps()
                .any(|step| decisive.contains(&step.target))
    }

    /// Returns whether the server can still be returned to service in its pool, even if it is drained.
    pub(super) fn is_revertible(&self, server: &ServerName) -> bool {
        !self.is_committed(server) && !self.must_finish()
    }

    fn has_irreversible_removal(&self) -> bool {
        self.irreversible_steps()
            .any(|step| self.is_leaving(&step.target))
    }

    /// Returns whether the server is exempt from rollback because a removal in the same run is
    /// irreversible. Ready replacements then stay, so the pool never loses both servers.
    pub(super) fn survives_rollback(&self, server: &ServerName) -> bool {
        !self.plan().policy.joining.is_empty()
            && !self.is_leaving(server)
            && self.has_irreversible_removal()
            && (!self.is_joining(server) || self.has_joined(server))
    }

    /// Returns the new Ready nodes that a rollback would now reset without a drain, losing their
    /// pods' local data.
    pub fn nodes_lost_on_rollback(&self) -> Vec<&ServerName> {
        if self.has_irreversible_removal() || self.halts_on_cancel() {
            return Vec::new();
        }
        let joining = self.plan().policy.joining.iter();
        joining.filter(|name| self.has_joined(name)).collect()
    }

    /// Like [`Self::result_label`], but also distinguishes a replacement that completed despite a
    /// cancel and a shrink that removed nothing.
    pub fn outcome_label(&self) -> Option<&'static str> {
        let outcome = self.outcome.as_ref()?;
        let policy = &self.plan().policy;

        let is_swap = !policy.joining.is_empty() && !policy.leaving.is_empty();
        if self.rollback.is_some()
            && is_swap
            && policy.joining.iter().all(|server| self.has_joined(server))
            && policy.leaving.iter().all(|server| self.has_left(server))
        {
            return Some("cancelled too late");
        }

        if matches!(outcome, Outcome::SucceededWithout(_)) && self.removed_nothing() {
            return Some("reverted");
        }

        self.result_label()
    }

    /// Returns the outcome's label, distinguishing a pool without a CNI and a grow that added nothing.
    pub fn result_label(&self) -> Option<&'static str> {
        let policy = &self.plan().policy;
        Some(match self.outcome.as_ref()? {
            Outcome::Succeeded if policy.awaits_cni => "waiting for a CNI",
            Outcome::SucceededWithout(_) if self.added_nothing() => "failed",
            outcome => outcome.label(),
        })
    }

    /// Returns whether this run only adds servers, and has skipped all of them.
    pub fn added_nothing(&self) -> bool {
        let policy = &self.plan().policy;
        let is_grow = policy.leaving.is_empty() && !policy.joining.is_empty();
        is_grow
            && policy
                .joining
                .iter()
                .all(|server| self.skipped.contains_key(server))
    }

    /// Returns whether this run only removes servers, and has reverted every removal.
    pub fn removed_nothing(&self) -> bool {
        let policy = &self.plan().policy;
        let is_shrink = policy.joining.is_empty() && !policy.leaving.is_empty();
        is_shrink
            && policy
                .leaving
                .iter()
                .all(|server| self.reverted.contains_key(server))
    }

    /// Returns whether a step failed for good, so that the run ended badly or is paused.
    pub fn has_failed(&self) -> bool {
        match &self.outcome {
            Some(Outcome::Failed(_) | Outcome::Stuck(_)) => true,
            Some(Outcome::SucceededWithout(_)) => !self.skipped.is_empty(),
            Some(Outcome::RolledBack) => self.failure.is_some(),
            Some(Outcome::Succeeded | Outcome::Degraded(_) | Outcome::Cancelled) => false,
            None => self.paused_failures().next().is_some(),
        }
    }

    /// Returns what remains to be done after the run.
    pub fn follow_up(&self) -> Option<Hint> {
        if let Some(next) = self.next {
            return Some(format!("continued in run {next}").into());
        }

        if let Some(later) = self.superseded_by {
            return Some(format!("superseded by run {later}").into());
        }

        // A next plan that has not started by the end of the run is left to the operator.
        if let Some(next) = &self.plan().next {
            if self.is_open() {
                return None;
            }
            if next.returns_borrowed_servers() {
                return Some(hint!(
                    "to return the borrowed servers, run {}",
                    &next.request
                ));
            }
            if next.policy.joining.iter().any(|name| self.has_left(name)) {
                return Some(hint!("to finish the move, run {}", &next.request));
            }
            return None;
        }

        if self.plan().policy.adopts && matches!(self.outcome, Some(Outcome::Stuck(_))) {
            return Some(hint!(
                "the cluster is unchanged; adopt it again, or remove the remaining claims with {}",
                suggest!("server clean")
            ));
        }

        if self.is_halted() {
            let request = &self.plan().request;
            return Some(hint!(
                "the servers were left as they were; to start again, run {}",
                request
            ));
        }

        let pool = self.plan().pool.as_ref()?;
        let is_start = self.plan().policy.power == Some(PowerGoal::On);
        if is_start && !self.is_open() && self.rollback.is_some() {
            let start = &self.plan().request;
            return Some(hint!("to finish the start, run {}", start));
        }

        let succeeded = matches!(
            self.outcome,
            Some(Outcome::Succeeded | Outcome::SucceededWithout(_))
        );
        if succeeded && self.plan().policy.awaits_cni {
            let hint = format!(
                "install a CNI for the pod CIDR {}; until then the nodes are NotReady",
                pool.pod_cidr
            );
            return Some(hint.into());
        }
        None
    }

    /// Returns the events that accompany [`EventKind::RollingBack`], which must not be applied yet.
    ///
    /// All waits end. Removals that wait for an operator or a drain are reverted if possible, and so
    /// are members that were only drained temporarily.
    pub fn after_rollback_started(&self) -> Vec<EventKind> {
        let mut events = self.end_waits_for_rollback();

        // The failures that have paused the run will not be retried, so their servers are reverted.
        // The rollback itself undoes a new server that timed out.
        let failures: Vec<_> = self
            .paused_failures()
            .filter(|(step, _)| step.policy.on_failure == OnFailure::Pause)
            .collect();
        for &(step, reason) in &failures {
            events.push(EventKind::RemovalReverted {
                server: step.target.clone(),
                reason: reason.clone().context(step.action.name()),
            });
        }

        // A drain is irreversible, so the rollback would otherwise go on to reboot or upgrade a
        // member that has only been drained so far.
        for step in &self.plan().steps {
            let server = &step.target;
            if step.effect() == NodeEffect::Cordons
                && !self.is_leaving(server)
                && !self.left.contains(server)
                && self.has_needs_met(step)
                && self.is_revertible(server)
                && failures.iter().all(|(failed, _)| failed.target != *server)
            {
                events.push(revert(server, "the run was rolled back"));
            }
        }
        events
    }

    /// Returns the events that end every wait, and that revert the removals which wait for an
    /// operator or a drain.
    fn end_waits_for_rollback(&self) -> Vec<EventKind> {
        let mut events = Vec::new();

        // A revert also ends the wait, so each of these servers needs only one event.
        for server in &self.awaiting_operator {
            let message = "the run was cancelled while awaiting an operator";
            match self.try_revert_removal(server, message) {
                Some(reverted) => events.push(reverted),
                None => events.push(EventKind::WaitEnded {
                    server: server.clone(),
                }),
            }
        }

        for server in self.draining() {
            if !self.awaiting_operator.contains(server) {
                let message = "the run was cancelled during the drain";
                events.extend(self.try_revert_removal(server, message));
            }
        }

        for server in self.waiting.keys() {
            if !self.awaiting_operator.contains(server) {
                events.push(EventKind::WaitEnded {
                    server: server.clone(),
                });
            }
        }
        events
    }

    /// Returns the event that keeps a leaving server in its pool, unless it is too late for that.
    fn try_revert_removal(&self, server: &ServerName, message: &str) -> Option<EventKind> {
        (self.is_leaving(server) && self.is_revertible(server)).then(|| revert(server, message))
    }

    /// Returns whether the step needs an undo, and no step that must be undone first is in the way.
    pub(super) fn may_undo(&self, step: &Step) -> bool {
        self.needs_undo(step)
            && !self.progress().any(|(other, progress)| {
                self.undoes_before(other, step) && self.blocks_undo(other, progress)
            })
    }

    /// Returns whether `first` must be undone before `second`.
    pub(super) fn undoes_before(&self, first: &Step, second: &Step) -> bool {
        // Explicit rules override the default order below.
        match &second.policy.undo {
            UndoRule::CleansUpAfter(creator) if *creator == first.id => return true,
            UndoRule::After(steps) if steps.contains(&first.id) => return true,
            _ => (),
        }

        // A cleanup step is undone after the step that it cleans up. The default order would also
        // put it before that step, and each would wait for the other.
        let cleans_up_second = UndoRule::CleansUpAfter(second.id);
        if first.policy.undo == cleans_up_second {
            return false;
        }

        // By default, the later steps of the same server go first, and so do dependents. Depending
        // on a step's cleanup step counts as depending on the step itself.
        if first.target == second.target && first.id > second.id {
            return true;
        }
        first.needs.iter().any(|need| {
            *need == second.id
                || self
                    .plan()
                    .step(*need)
                    .is_some_and(|step| step.policy.undo == cleans_up_second)
        })
    }

    /// Returns whether the step is reversible and made a change, or has to clean up after one.
    pub(super) fn has_undo_work(&self, step: &Step) -> bool {
        if step.action.undo() != Undo::Reversible {
            return false;
        }

        match step.policy.undo {
            UndoRule::Never => false,
            UndoRule::CleansUpAfter(creator) => {
                self.made_changes(creator) || self.made_changes(step.id)
            }
            UndoRule::InReverse | UndoRule::After(_) => self.made_changes(step.id),
        }
    }

    pub(super) fn made_changes(&self, step: StepId) -> bool {
        self.progress_of(step)
            .is_some_and(|progress| progress.changes)
    }

    /// Returns whether the step has undo work left, and no attempt of it is running.
    fn needs_undo(&self, step: &Step) -> bool {
        self.has_undo_work(step)
            && self
                .progress_of(step.id)
                .is_some_and(|progress| match progress.state {
                    StepState::Undone => self.repeated_undos.contains(&step.id),
                    StepState::UndoFailed { .. } => false,
                    _ => !progress.is_active(),
                })
    }

    /// Returns whether the step holds up those that are undone after it.
    fn blocks_undo(&self, step: &Step, progress: &StepProgress) -> bool {
        // After a failed undo, earlier steps stay in place and the server keeps its claim.
        progress.is_active()
            || matches!(progress.state, StepState::UndoFailed { .. })
            || (self.needs_undo(step) && self.direction(&step.target) == Direction::Back)
    }

    /// Returns whether all undo work is finished and the run is not rolling back. Until then the
    /// cluster can have extra nodes.
    pub(super) fn no_undo_pending(&self) -> bool {
        if self.rollback.is_some() {
            return false;
        }

        for (step, progress) in self.progress() {
            if self.direction(&step.target) != Direction::Back {
                continue;
            }
            // After a failed undo the rest is left for a later cleanup.
            if progress.is_active()
                || (self.needs_undo(step) && !self.has_failed_undo(&step.target))
            {
                return false;
            }
        }
        true
    }

    fn has_failed_undo(&self, server: &ServerName) -> bool {
        self.steps_on(server)
            .any(|(_, progress)| matches!(progress.state, StepState::UndoFailed { .. }))
    }

    pub(super) fn is_joining(&self, server: &ServerName) -> bool {
        self.plan().policy.joining.contains(server)
    }

    pub(super) fn is_leaving(&self, server: &ServerName) -> bool {
        self.plan().policy.leaving.contains(server)
    }

    /// Returns the state changes of all verified steps, each with its server.
    pub fn state_changes(&self) -> impl Iterator<Item = (&ServerName, &StateChange)> {
        self.progress()
            .filter(|(_, progress)| progress.state == StepState::Verified)
            .flat_map(|(step, _)| {
                step.policy
                    .on_success
                    .iter()
                    .map(|change| (&step.target, change))
            })
    }

    /// Returns whether a verified step has made this state change on the server.
    pub(super) fn has_recorded(&self, server: &ServerName, change: &StateChange) -> bool {
        self.state_changes()
            .any(|recorded| recorded == (server, change))
    }

    /// Returns whether this run added the server and verified its node.
    pub fn has_joined(&self, server: &ServerName) -> bool {
        self.has_recorded(server, &StateChange::AddMember)
    }

    /// Returns the new servers that were skipped before they became working nodes. If a failure
    /// rolled back an automatic run, any of them may be the cause.
    pub fn failed_to_join(&self) -> impl Iterator<Item = &ServerName> {
        let suspects_all =
            self.automation().is_some() && self.rollback_cause() == Some(RollbackCause::Failure);
        let joining = self.plan().policy.joining.iter();
        joining.filter(move |server| {
            (suspects_all || self.skipped.contains_key(*server)) && !self.has_joined(server)
        })
    }

    /// Returns the new servers that may have caused this run to fail, which automation then avoids.
    ///
    /// A server in [`Self::failed_to_join`] counts if the run continued without it, if one of its
    /// steps failed, or if it had started to join the cluster.
    pub fn suspect_spares(&self) -> impl Iterator<Item = &ServerName> {
        self.failed_to_join().filter(|server| {
            self.skipped.contains_key(*server)
                || self.steps_on(server).any(|(step, progress)| {
                    progress.has_failed
                        || step.effect() == NodeEffect::Starts && progress.started_at.is_some()
                })
        })
    }

    /// Returns whether the server's removal is past the drain and can no longer be reverted.
    pub fn has_left(&self, server: &ServerName) -> bool {
        self.is_leaving(server) && self.is_committed(server)
    }

    /// Returns whether the server is unreachable and is removed only by deleting its Node.
    pub fn is_force_removed(&self, server: &ServerName) -> bool {
        self.steps_on(server)
            .any(|(step, _)| step.policy.on_success.contains(&StateChange::ForceRemove))
    }

    /// Returns whether a leaving server is removed from the pool even if its steps fail.
    pub(super) fn must_leave(&self, server: &ServerName) -> bool {
        if self.must_finish() {
            return true;
        }
        self.rollback.is_none()
            && self
                .steps_on(server)
                .all(|(step, _)| step.policy.on_failure == OnFailure::SkipServer)
    }

    /// Returns the server that the run has replaced so far, with its quarantine record.
    pub fn quarantine(&self) -> Option<(&ServerName, Quarantine)> {
        let plan = self.plan();
        let server = plan.policy.replaces.as_ref()?;
        let pool = plan.pool.as_ref()?;
        let (joined, failed): (Vec<_>, Vec<_>) = plan
            .policy
            .joining
            .iter()
            .partition(|name| self.has_joined(name) && self.direction(name) != Direction::Back);

        // A join alone counts only at the end, because until then it can be rolled back.
        let is_replaced = self.has_left(server) || (!self.is_open() && !joined.is_empty());
        if !is_replaced {
            return None;
        }

        let quarantine = Quarantine {
            pool: pool.name.clone(),
            run: self.id(),
            since: self.record.accepted,
            missing: failed
                .iter()
                .map(|name| pool.members[*name].capacity.installed())
                .sum(),
        };
        Some((server, quarantine))
    }

    /// Returns the departure that `event` causes immediately.
    pub fn departure_after(&self, event: &EventKind) -> Option<Departure> {
        let (step, changes) = match event {
            EventKind::Verified { step } => {
                let step = self.plan().step(*step)?;
                (step, &step.policy.on_success)
            }
            EventKind::Undone { step } => {
                let step = self.plan().step(*step)?;
                (step, &step.policy.on_undo)
            }
            _ => return None,
        };

        changes.iter().find_map(|change| match change {
            StateChange::Release => Some(Departure::Free(step.target.clone())),
            // Not deferred to the end: if the server comes back, its kubelet registers again.
            StateChange::ForceRemove => Some(self.needs_cleanup(&step.target)),
            _ => None,
        })
    }

    /// Returns the departures that remain to be recorded when the run ends.
    pub fn final_departures(&self) -> Vec<Departure> {
        let policy = &self.plan().policy;
        if policy.adopts && self.rollback.is_some() {
            // Even if an undo failed: a pending cleanup would reset a node of a running cluster.
            let members = self.plan().targets().into_iter().cloned();
            return members.map(Departure::Free).collect();
        }

        let leaving = policy
            .leaving
            .iter()
            .filter_map(|server| self.unfinished_removal(server));
        let joining = policy
            .joining
            .iter()
            .filter_map(|server| self.unfinished_join(server));
        leaving
            .chain(joining)
            .chain(self.unreleased_spares())
            .collect()
    }

    /// Returns the spares that the run claimed without adding them to a pool, and failed to release.
    fn unreleased_spares(&self) -> impl Iterator<Item = Departure> {
        self.progress()
            .filter(|(step, progress)| {
                step.policy.on_undo.contains(&StateChange::Release)
                    && !self.is_joining(&step.target)
                    && progress.attempt > 0
                    && progress.state != StepState::Undone
                    && !self.has_recorded(&step.target, &StateChange::Release)
            })
            .map(|(step, _)| self.needs_cleanup(&step.target))
    }

    /// Returns the pool that the claims of the run's servers name.
    pub fn claimed_for(&self) -> Option<PoolName> {
        if let Some(pool) = &self.plan().pool {
            return Some(pool.name.clone());
        }

        let first_step = self.plan().steps.first()?;
        first_step.env.get("POOLDECK_POOL")?.parse().ok()
    }

    /// Returns the departure of a leaving server that is neither verified clean nor able to stay.
    fn unfinished_removal(&self, server: &ServerName) -> Option<Departure> {
        // These depart through `departure_after`, as soon as their step is verified.
        if self.has_recorded(server, &StateChange::Release) || self.is_force_removed(server) {
            return None;
        }

        // Stopping a control plane removes nothing. It leaves only once its cleanup has begun.
        if self.plan().policy.on_cancel == OnCancel::Halt {
            let has_begun = self.steps_on(server).any(|(step, progress)| {
                step.action.spec().applies_to == AppliesTo::Leaving
                    && progress.state != StepState::Pending
            });
            return has_begun.then(|| self.needs_cleanup(server));
        }

        let gone =
            self.has_left(server) || (self.skipped.contains_key(server) && self.must_leave(server));
        gone.then(|| self.needs_cleanup(server))
    }

    /// Returns the departure of a new server that neither stays in the pool nor was fully undone.
    fn unfinished_join(&self, server: &ServerName) -> Option<Departure> {
        // The step whose undo releases a server is the one that claims it. Without a claim, the run
        // has left nothing on the server.
        let claim = self.steps_on(server).find(|(step, progress)| {
            step.policy.on_undo.contains(&StateChange::Release) && progress.attempt > 0
        });
        let Some((_, claim)) = claim else {
            return Some(Departure::Free(server.clone()));
        };

        // Undoing the claim has already released the server.
        if claim.state == StepState::Undone {
            return None;
        }
        // After a halt, even a server that failed to join may hold the only copy of the data.
        if self.is_halted() {
            return None;
        }

        let failed = self.skipped.contains_key(server) && !self.has_joined(server);
        if !failed && self.keeps_changes(server) {
            return None;
        }
        Some(self.needs_cleanup(server))
    }

    /// Returns a departure with a pending cleanup, and the most specific reason that is known.
    fn needs_cleanup(&self, server: &ServerName) -> Departure {
        let id = self.id();
        let reason = match self.skipped.get(server) {
            Some(reason) => reason.summary(),
            None if self.is_force_removed(server) => {
                format!("unreachable when run {id} removed it")
            }
            None => format!("run {id} ended before the cleanup was verified"),
        };
        Departure::NeedsCleanup(server.clone(), reason)
    }
}

/// Whether a server's steps are applied or undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Forward,
    Back,
    /// Neither. The run was cancelled with [`OnCancel::Halt`], another run has removed the server, or
    /// it was skipped after its point of no return or after it became a Ready node that may run pods.
    Halted,
}

/// Returns the event that undoes the server's steps and keeps it in its pool.
pub(super) fn revert(server: &ServerName, message: &str) -> EventKind {
    EventKind::RemovalReverted {
        server: server.clone(),
        reason: Diagnostic::new(ErrorKind::Cancelled, message),
    }
}

/// How a server leaves its pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Departure {
    /// Verified clean, never changed, or left in the cluster that it was to be adopted with.
    Free(ServerName),
    /// Not verified clean, with the reason.
    NeedsCleanup(ServerName, String),
}
