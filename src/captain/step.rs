//! Executes one attempt of a step: check, journal the start, apply, check again.
//!
//! Only the final check decides success; the exit code selects between retry and failure. A unit is
//! never started twice: after a disconnect the task reattaches to it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};

use super::{
    door::{StepReporter, Aborted},
    options::Clock,
};
use crate::{
    fleet::{Script, Server, ServerName, ScriptVerb, script::exit},
    plan::{Action, RunsOn, Step, script as scripts, script::RunEnv},
    run::{EventKind, Job, BlockedPod},
    ssh::{Transport, TransportError, UnitName, unit_name},
};

/// One attempt to apply or undo a step. It owns its data, so it runs independently of the event
/// loop.
pub struct StepTask<T> {
    pub transport: Arc<T>,
    pub reporter: StepReporter,
    pub job: Job,
    pub step: Step,
    pub check: Script,
    /// The apply or undo script.
    pub script: Script,
    /// Fetches the secret that the step needs, such as a join token.
    pub secret_script: Option<Script>,
    pub env: RunEnv,
    /// The server that the step changes.
    pub target: Server,
    /// The control plane that runs kubectl or creates the secret, if the step needs one.
    pub control_plane: Option<Server>,
    /// Whether another control plane could take over.
    pub can_fail_over: bool,
    /// The attempt was started earlier, so its unit may already exist.
    pub resumed: bool,
    /// The run or this server is being rolled back, so access errors fail instead of waiting.
    pub reverting: bool,
    /// Start of the first attempt, from which the timeout is measured.
    pub started_at: Timestamp,
    /// Time spent in the queue, which does not count towards the timeout.
    pub queued_for: SignedDuration,
    /// How long a server may be unreachable in total.
    pub unreachable_timeout: Duration,
    /// The part of `unreachable_timeout` that is left for this attempt.
    pub reconnect_budget: Duration,
    /// Time spent reconnecting, which does not count towards the timeout.
    pub disconnected_ms: AtomicU64,
    pub clock: Clock,
}

/// Delay before retrying after a temporary failure (exit code 75).
pub const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A conclusive result of a step's check.
pub enum CheckOutcome {
    Satisfied,
    /// Carries the check's output.
    Unsatisfied(String),
}

impl<T: Transport> StepTask<T> {
    /// Runs the attempt and journals its outcome.
    pub async fn run(self) {
        let done = match self.job.verb {
            ScriptVerb::Undo => self.undo().await,
            _ => self.apply().await,
        };
        // An aborted step keeps its journaled state and is scheduled again from there.
        done.ok();
    }

    async fn apply(&self) -> Result<(), Aborted> {
        let step = self.step.id;
        if !self.resumed {
            let first = self.job.attempt == 1;
            let outcome = match self.initial_check().await? {
                Ok(outcome) => outcome,
                Err(mut event) => {
                    if let EventKind::Retrying { unreachable_for: excluded, .. } = &mut event {
                        *excluded += self.queued_for;
                    }
                    return self.reporter.record(vec![event]).await;
                }
            };
            let changes = matches!(outcome, CheckOutcome::Unsatisfied(_));
            let started = EventKind::Started {
                step,
                attempt: self.job.attempt,
                changes: first && changes,
                executor: self.control_plane_name(),
            };
            if !changes {
                return self.reporter.record(vec![started, EventKind::Verified { step }]).await;
            }
            self.reporter.record(vec![started]).await?;
        }
        let unit = self.unit();
        let before = self.disconnected_ms.load(Ordering::Relaxed);
        let (code, output) = match self.remote_exec(&unit).await? {
            Ok(result) => result,
            Err(event) => return self.reporter.record(vec![event]).await,
        };
        let checked = self.run_check().await?;
        // A disconnect may have been a reboot, after which services need time to start. Discard a
        // successful exit code so that an unsatisfied check is retried.
        let stayed_connected = self.disconnected_ms.load(Ordering::Relaxed) == before;
        let code = code.filter(|code| *code != exit::OK || stayed_connected);
        let event = match checked {
            Ok(CheckOutcome::Satisfied) => EventKind::Verified { step },
            Ok(CheckOutcome::Unsatisfied(reason)) => self.on_unsatisfied(code, &output, &reason),
            Err(event) => event,
        };
        let events = self.blocked_event(&output, &event).into_iter().chain([event]);
        self.reporter.record(events.collect()).await?;
        self.clean_up(&unit).await;
        Ok(())
    }

    /// Extracts the pods that a `PodDisruptionBudget` blocks from a drain's output.
    fn blocked_event(&self, output: &str, event: &EventKind) -> Option<EventKind> {
        let verified = matches!(event, EventKind::Verified { .. });
        let pods = if verified { Vec::new() } else { BlockedPod::parse_all(output) };
        let step = self.step.id;
        // An attempt that failed before any eviction must not clear the known blocked pods.
        let reached_pods = verified || output.contains("evicted") || output.contains("has not ended yet");
        let drains = self.step.action == Action::Drain && reached_pods;
        drains.then_some(EventKind::Blocked { step, pods })
    }

    async fn undo(&self) -> Result<(), Aborted> {
        let step = self.step.id;
        if !self.resumed {
            let started = EventKind::UndoStarted {
                step,
                attempt: self.job.attempt,
                executor: self.control_plane_name(),
            };
            self.reporter.record(vec![started]).await?;
        }
        let unit = self.unit();
        let event = match self.run_undo(&unit).await? {
            EventKind::Failed { step, reason } => EventKind::UndoFailed { step, reason },
            other => other,
        };
        self.reporter.record(vec![event]).await?;
        self.clean_up(&unit).await;
        Ok(())
    }

    async fn run_undo(&self, unit: &UnitName) -> Result<EventKind, Aborted> {
        Ok(match self.remote_exec(unit).await? {
            // Another fleet has claimed the target, so there is nothing left to undo.
            Ok((Some(exit::FOREIGN_CLAIM), _)) if self.step.action.runs_on() == RunsOn::Target => {
                EventKind::Undone { step: self.step.id }
            }
            Ok((Some(exit::OK), _)) => match self.run_check().await? {
                // For example, a running kubelet may have registered its Node again.
                Ok(CheckOutcome::Satisfied) => self.retry_or_fail("it ended well, and is as before".to_owned()),
                Ok(_) => EventKind::Undone { step: self.step.id },
                Err(event) => event,
            },
            Ok((code, output)) => self.on_unsatisfied(code, &output, "undo did not end well"),
            Err(event) => event,
        })
    }

    /// Handles a host that reports a higher epoch. During a rollback the step fails, which leaves
    /// the server pending cleanup. Otherwise the controller exits or puts the server on hold.
    pub(super) async fn on_fenced(&self, reason: String) -> Result<EventKind, Aborted> {
        self.reporter.report_higher_epoch(&self.host().name, reason.clone()).await;
        if *self.host() != self.target {
            // Nothing ran, so another control plane can take over.
            return Ok(self.retry_or_fail(reason));
        }
        let (reverting, step) = (self.is_reverting(), self.step.id);
        reverting.then_some(EventKind::Failed { step, reason }).ok_or(Aborted)
    }

    /// Chooses between retry and failure when the step is unsatisfied after its script ran.
    fn on_unsatisfied(&self, code: Option<i32>, output: &str, check: &str) -> EventKind {
        let reason = if output.is_empty() {
            tail(check)
        } else {
            tail(output)
        };
        let retryable = match code {
            Some(exit::RETRY) | None => true,
            Some(exit::MACHINE_ID_MISMATCH) => !self.mismatch_is_final(),
            _ => false,
        };
        match code {
            _ if retryable && !self.is_overdue() => self.retry_or_fail(reason),
            Some(exit::OK) => EventKind::Failed {
                step: self.step.id,
                reason: format!("it ended well but is not so: {}", tail(check)),
            },
            _ => EventKind::Failed {
                step: self.step.id,
                reason,
            },
        }
    }

    async fn clean_up(&self, unit: &UnitName) {
        // Best effort: a failure leaks a few kilobytes of tmpfs until the next boot.
        drop(self.remove_unit(unit).await);
    }

    /// Stops the unit and removes its files.
    pub(super) async fn remove_unit(&self, unit: &UnitName) -> Result<(), TransportError> {
        let unit = std::slice::from_ref(unit);
        self.transport.remove_units(self.host(), unit).await
    }

    fn unit(&self) -> UnitName {
        let verb = self.job.verb.as_str();
        unit_name(
            &self.env.fleet,
            self.env.run.0,
            self.step.id.0,
            self.job.attempt,
            verb,
        )
    }

    /// The server that runs the scripts.
    pub(super) fn host(&self) -> &Server {
        match (self.step.action.runs_on(), &self.control_plane) {
            (RunsOn::ControlPlane, Some(control_plane)) => control_plane,
            _ => &self.target,
        }
    }

    fn control_plane_name(&self) -> Option<ServerName> {
        self.control_plane.as_ref().map(|server| server.name.clone())
    }
}

impl<T> StepTask<T> {
        pub fn secret_script_for(step: &Step, verb: ScriptVerb, env: &RunEnv) -> Option<Script> {
        if verb == ScriptVerb::Undo {
            None
        } else {
            scripts::secret(step, env)
        }
    }
}

/// Returns the last four non-empty lines. If they end with a hint, the error before the hint is
/// moved to the front, because tables show only one line.
pub fn tail(text: &str) -> String {
    let all = text.lines().filter(|line| !line.trim().is_empty());
    let all: Vec<&str> = all.collect();
    let mut lines = all[all.len().saturating_sub(4)..].to_vec();
    if let [before @ .., _, hint] = lines.as_mut_slice()
        && hint.starts_with("hint:")
    {
        let count = before.len() + 1;
        lines[..count].rotate_right(1);
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_puts_error_first_and_hint_last() {
        let output = "begins\nadded s04 to /etc/hosts\n\npod a is blocked\nthe deadline has passed\nhint: see to a";
        assert_eq!(
            tail(output),
            "the deadline has passed\nadded s04 to /etc/hosts\npod a is blocked\nhint: see to a"
        );
        assert_eq!(tail("one\ntwo"), "one\ntwo");
        assert_eq!(tail("hint: alone"), "hint: alone");
        assert_eq!(tail("held\nhint: wait"), "held\nhint: wait");
    }
}
