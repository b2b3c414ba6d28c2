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
    shell,
};
use pooldeck_planner::{plan::procedures::power::NEEDS_BMC, steps::NodeEffect};
use pooldeck_state::run::EventKind;
use tokio::time::{Instant, sleep, timeout};

use super::StepTask;
use crate::{channel::Aborted, runs::step_bmc::StepBmc};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// Without a BMC that responds, a server counts as off once it has been silent for this long after the request. A
/// deadline can shorten it.
const OFFLINE_TIME: Duration = Duration::from_secs(20);
/// How long one attempt waits for a boot. The run can be paused or cancelled between attempts.
const BOOT_ATTEMPT: Duration = Duration::from_mins(1);

/// Reads the power state from a BMC during a shutdown.
struct PowerReader<'a> {
    bmc: &'a StepBmc,
    is_usable: bool,
    has_responded: bool,
}

impl PowerReader<'_> {
    /// Returns the power state, or `None` if the BMC does not report it within `limit`.
    async fn read(&mut self, limit: Duration) -> Option<PowerState> {
        if !self.is_usable {
            return None;
        }

        match timeout(limit, self.bmc.open(PowerAction::Off)).await.ok()? {
            Ok(session) => {
                self.has_responded = true;
                Some(session.power)
            }
            Err(error) => {
                // BMCs lock an account after repeated login failures. One that is only unreachable
                // is tried again.
                self.is_usable = !matches!(
                    error.kind,
                    ErrorKind::PermissionDenied
                        | ErrorKind::FailedPrecondition
                        | ErrorKind::Conflict
                );
                None
            }
        }
    }
}

impl StepTask {
    /// Runs one attempt of a step that powers its target off or on, and journals the outcome.
    pub(super) async fn switch_power(&self, bmc: &StepBmc) -> Result<(), Aborted> {
        if !self.resumed {
            if let Err(mut event) = self.require_accepted_workloads().await {
                // The default hint is about confirming a cleanup.
                if let EventKind::Failed { reason, .. } = &mut event {
                    reason.hint = Some(
                        format!(
                            "see {}",
                            shell!("pooldeck server show {}", self.target.name)
                        )
                        .into(),
                    );
                }
                return self.reporter.record(vec![event]).await;
            }

            let started = EventKind::Started {
                step: self.step.id,
                attempt: self.ready.attempt,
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
    ///
    /// The loop has no deadline of its own; see [`Self::apply_in_time`].
    async fn power_off(&self, bmc: &StepBmc) -> Result<EventKind, Aborted> {
        let name = &self.target.name;
        let step = self.step.id;
        // An interrupted attempt may already have sent the request.
        let mut is_requested = self.resumed;
        let mut last_response = Instant::now();
        let offline_time = OFFLINE_TIME.min(self.time_left() / 2);
        let mut reader = PowerReader {
            bmc,
            is_usable: bmc.is_configured(),
            has_responded: false,
        };

        loop {
            match self.transport.check(&self.target, &self.check).await {
                Ok(_) => {
                    if let Some(event) = self.run_script().await? {
                        return Ok(event);
                    }
                    is_requested = true;
                    last_response = Instant::now();
                }
                // While a server shuts down, it can accept a connection and then reject the login.
                Err(error) if !error.kind.is_offline() && is_requested => {
                    last_response = Instant::now();
                }
                Err(error) => {
                    // A BMC that has never responded must not use up a deadline.
                    let limit = if reader.has_responded {
                        self.time_left()
                    } else {
                        offline_time
                    };
                    if reader.read(limit).await == Some(PowerState::Off) {
                        self.reporter
                            .line(&format!("the BMC reports that {name} is off"));
                        return Ok(EventKind::Verified { step });
                    }

                    // Without a request, silence may be only a network failure.
                    let is_silent = last_response.elapsed() >= offline_time;
                    if is_silent && !is_requested {
                        let reason =
                            Diagnostic::from(error).context("the server may still be running");
                        return Ok(self.failed(reason));
                    }

                    // Silence does not outweigh a reading of the BMC.
                    if is_silent && !reader.has_responded {
                        self.reporter.line(&format!(
                            "{name} no longer responds; no BMC can confirm that it is off"
                        ));
                        return Ok(EventKind::Verified { step });
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Powers the server on unless it responds, and waits for the step's check.
    async fn power_on(&self, bmc: &StepBmc) -> Result<EventKind, Aborted> {
        let name = &self.target.name;
        let step = self.step.id;
        let end = Instant::now() + BOOT_ATTEMPT.min(self.time_left());

        // Each attempt contacts the BMC at most once, and runs the script at most once.
        let mut bmc_result = None;
        let mut has_applied = false;
        loop {
            let waiting = match self.transport.check(&self.target, &self.check).await {
                Ok(ScriptOutput { code: exit::OK, .. }) => return Ok(EventKind::Verified { step }),
                Ok(ScriptOutput {
                    code: exit::MACHINE_ID_MISMATCH,
                    output,
                }) => {
                    return Ok(self.failed(self.diagnose(&output)));
                }
                Ok(ScriptOutput { output, .. }) => {
                    if !has_applied {
                        has_applied = true;
                        if let Some(event) = self.run_script().await? {
                            return Ok(event);
                        }
                    }
                    format!("waiting for {name}: {}", self.diagnose(&output).message)
                }
                // The server is on, although the login does not work yet.
                Err(error) if !error.kind.is_offline() => {
                    format!("waiting for {name}: {}", error.summary())
                }
                Err(_) => {
                    if bmc_result.is_none() {
                        bmc_result = Some(self.switch_on(bmc).await);
                    }
                    match &bmc_result {
                        // This step must fail instead of waiting for someone to press the button.
                        Some(Err(error)) if self.step.env.contains_key(NEEDS_BMC) => {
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
            let needs_operator = self.ready.attempt == 1 && matches!(bmc_result, Some(Err(_)));
            if needs_operator || end <= Instant::now() {
                let reason = Diagnostic::new(ErrorKind::InProgress, waiting);
                return Ok(self.retry_or_fail(reason.with_hint(self.step.action.spec().hint)));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Turns the server on through its BMC.
    async fn switch_on(&self, bmc: &StepBmc) -> Result<(), Diagnostic> {
        // BMCs lock an account after repeated login failures.
        if self.ready.attempt > 1
            && let Some(error) = &bmc.login_failure
        {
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
        let unit = self.unit();
        let mut output = super::OutputTail::default();
        let mut collect = |line: String| output.push(line);
        let state = self
            .transport
            .run(&self.target, &unit, &self.script, &mut collect)
            .await;
        let text = output.text();
        text.lines().for_each(|line| self.reporter.line(line));
        self.record_result(&text).await?;

        let event = match state {
            Ok(UnitState::Finished {
                code: exit::FENCED, ..
            }) => return self.on_fenced(self.diagnose(&text)).await.map(Some),
            Ok(UnitState::Finished {
                code: exit::UNSATISFIED | exit::FOREIGN_CLAIM | exit::MACHINE_ID_MISMATCH,
                ..
            }) => Some(self.failed(self.diagnose(&text))),
            _ => None,
        };

        // Otherwise the next request would only read this result, and a server that keeps running
        // would keep the unit. These scripts can be repeated, so a new captain does not need it.
        self.clean_up(&unit).await;
        Ok(event)
    }
}
