//! Executes the steps that power a server off or on.
//!
//! An unreachable server is expected here, so these steps poll instead of reconnecting. The power is never
//! cut: the BMC only confirms a shutdown, and turns a server on.

use std::time::Duration;

use pooldeck_external::ssh::{ScriptOutput, UnitState};
use pooldeck_model::{
    Diagnostic, ErrorKind,
    host::power::{PowerAction, PowerState},
    script::exit,
};
use pooldeck_planner::steps::NodeEffect;
use pooldeck_state::run::EventKind;
use tokio::time::{Instant, sleep};

use super::StepTask;
use crate::{channel::Aborted, runs::step_bmc::StepBmc};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Without a BMC that responds, a server counts as off once it has been silent for this long after the request. A
/// deadline can shorten it.
const OFFLINE_TIME: Duration = Duration::from_secs(20);
/// How long one attempt waits for a boot. The run can be paused or cancelled between attempts.
const BOOT_ATTEMPT: Duration = Duration::from_mins(1);

impl StepTask {
    pub(super) async fn switch_power(&self, bmc: &StepBmc) -> Result<(), Aborted> {
        if !self.resumed {
            if let Err(mut event) = self.require_accepted_workloads().await {
                if let EventKind::Failed { reason, .. } = &mut event {
                    reason.hint =
                        Some(format!("see `pooldeck server show {}`", self.target.name).into());
                }
                return self.reporter.record(vec![event]).await;
            }
            let started = EventKind::Started {
                step: self.step.id,
                attempt: self.job.attempt,
                changes: true,
                executor: None,
            };
            self.reporter.record(vec![started]).await?;
        }
        let event = match self.step.effect() {
            NodeEffect::PowersOff => self.power_off(bmc).await?,
            _ => self.power_on(bmc).await?,
        };
        self.reporter.record(vec![event]).await
    }

    /// Requests a shutdown for as long as the server responds, and waits until it is off.
    async fn power_off(&self, bmc: &StepBmc) -> Result<EventKind, Aborted> {
        let (name, step) = (&self.target.name, self.step.id);
        let (mut is_requested, mut last_response) = (self.resumed, Instant::now());
        // BMCs lock an account after repeated login failures. One that is only unreachable is tried again.
        let mut uses_bmc = bmc.is_configured();
        let (offline_time, mut was_reported_on) = (OFFLINE_TIME.min(self.time_left() / 2), false);
        loop {
            match self.transport.check(&self.target, &self.check).await {
                Ok(_) => {
                    if let Some(event) = self.run_script().await? {
                        return Ok(event);
                    }
                    (is_requested, last_response) = (true, Instant::now());
                }
                // While a server shuts down, it can accept a connection and then reject the login.
                Err(error) if !error.kind.is_offline() && is_requested => {
                    last_response = Instant::now();
                }
                Err(error) => {
                    // A BMC that has never responded must not use up a deadline.
                    let limit = if was_reported_on {
                        self.time_left()
                    } else {
                        offline_time
                    };
                    let session = if uses_bmc {
                        tokio::time::timeout(limit, bmc.open(PowerAction::Off))
                            .await
                            .ok()
                    } else {
                        None
                    };
                    was_reported_on |= matches!(session, Some(Ok(_)));
                    uses_bmc &= !matches!(
                        &session,
                        Some(Err(Diagnostic {
                            kind: ErrorKind::PermissionDenied
                                | ErrorKind::FailedPrecondition
                                | ErrorKind::Conflict,
                            ..
                        }))
                    );
                    match session.and_then(Result::ok).map(|session| session.power) {
                        Some(PowerState::Off) => {
                            self.reporter
                                .line(&format!("the BMC reports that {name} is off"));
                            return Ok(EventKind::Verified { step });
                        }
                        _ if last_response.elapsed() < offline_time => (),
                        _ if !is_requested => {
                            let reason =
                                Diagnostic::from(error).context("the server may still be running");
                            return Ok(EventKind::Failed { step, reason });
                        }
                        // Silence does not outweigh a reading of the BMC.
                        _ if was_reported_on => (),
                        _ => {
                            self.reporter.line(&format!(
                                "{name} no longer responds; no BMC can confirm that it is off"
                            ));
                            return Ok(EventKind::Verified { step });
                        }
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Powers the server on unless it responds, and waits for the step's check.
    async fn power_on(&self, bmc: &StepBmc) -> Result<EventKind, Aborted> {
        let (name, step) = (&self.target.name, self.step.id);
        let end = Instant::now() + BOOT_ATTEMPT.min(self.time_left());
        let (mut switched, mut has_applied) = (None, false);
        loop {
            let waiting = match self.transport.check(&self.target, &self.check).await {
                Ok(ScriptOutput { code: exit::OK, .. }) => return Ok(EventKind::Verified { step }),
                Ok(ScriptOutput {
                    code: exit::MACHINE_ID_MISMATCH,
                    output,
                }) => {
                    let reason = self.diagnose(&output);
                    return Ok(EventKind::Failed { step, reason });
                }
                Ok(ScriptOutput { output, .. }) => {
                    if !std::mem::replace(&mut has_applied, true)
                        && let Some(event) = self.run_script().await?
                    {
                        return Ok(event);
                    }
                    format!("waiting for {name}: {}", self.diagnose(&output).message)
                }
                Err(error) if !error.kind.is_offline() => {
                    format!("waiting for {name}: {}", error.summary())
                }
                Err(_) => {
                    if switched.is_none() {
                        switched = Some(self.switch_on(bmc).await);
                    }
                    match &switched {
                        Some(Err(error))
                            if self.step.env.contains_key(
                                pooldeck_planner::plan::procedures::power::NEEDS_BMC,
                            ) =>
                        {
                            return Ok(self.retry_or_fail(Diagnostic {
                                kind: ErrorKind::StepFailed,
                                ..error.clone()
                            }));
                        }
                        Some(Err(error)) => format!(
                            "waiting for someone to switch {name} on: {}",
                            error.summary()
                        ),
                        _ => format!("waiting for {name} to boot"),
                    }
                }
            };
            // Report a server that needs a manual start without waiting for the attempt to end.
            let needs_operator = self.job.attempt == 1 && matches!(switched, Some(Err(_)));
            if needs_operator || end <= Instant::now() {
                let reason = Diagnostic::new(ErrorKind::InProgress, waiting);
                return Ok(self.retry_or_fail(reason.with_hint(self.step.action.spec().hint)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn switch_on(&self, bmc: &StepBmc) -> Result<(), Diagnostic> {
        // BMCs lock an account after repeated login failures.
        if let Some(error) = bmc.login_failure.as_ref().filter(|_| self.job.attempt > 1) {
            return Err(error.clone());
        }
        let mut session = bmc.open(PowerAction::On).await?;
        if session.power != PowerState::On {
            self.reporter
                .line(&format!("powering on {}", self.target.name));
        }
        session.apply(PowerAction::On).await
    }

    /// Runs `apply` once. Returns the event that ends the attempt if the script fails. A lost connection
    /// is not a failure.
    async fn run_script(&self) -> Result<Option<EventKind>, Aborted> {
        let (unit, mut output) = (self.unit(), super::OutputTail::default());
        let mut collect = |line: String| output.push(line);
        let state = self
            .transport
            .run(&self.target, &unit, &self.script, &mut collect)
            .await;
        let text = output.text();
        text.lines().for_each(|line| self.reporter.line(line));
        Ok(match state {
            Ok(UnitState::Finished {
                code: exit::FENCED, ..
            }) => Some(self.on_fenced(self.diagnose(&text)).await?),
            Ok(UnitState::Finished {
                code: exit::UNSATISFIED | exit::FOREIGN_CLAIM | exit::MACHINE_ID_MISMATCH,
                ..
            }) => Some(EventKind::Failed {
                step: self.step.id,
                reason: self.diagnose(&text),
            }),
            _ => {
                // Otherwise the next request would only read this result.
                self.clean_up(&unit).await;
                None
            }
        })
    }
}
