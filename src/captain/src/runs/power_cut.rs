//! Cuts a server's power for a step, and turns it on again.
//!
//! Both BMC calls happen in the step's first attempt, before its script runs. Pausing the run does not interrupt
//! that attempt, and a restarted captain resumes it. The server stays off only if no captain is running or the
//! BMC does not turn it on.

use std::{sync::Arc, time::Duration};

use jiff::Timestamp;
use pooldeck_external::power::{BmcConnector, BmcSession};
use pooldeck_model::{Diagnostic, ErrorKind, hint, host::power::PowerAction, suggest};
use pooldeck_planner::plan::Step;
use pooldeck_state::{rules::hold::JobKind, run::StepProgress};
use tokio::time::{Instant, sleep};

use super::step_bmc::StepBmc;
use crate::{captain_state::CaptainState, channel::StepReporter};

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Powers a server off and on through its BMC during one step. See [`pooldeck_planner::plan::StepPolicy::power_off_s`].
pub struct PowerCut {
    bmc: StepBmc,
    /// An error if a hold, or a safety rule of `server power`, forbids the cut.
    permission: Result<(), Diagnostic>,
    /// The time left until the server is powered on again.
    pub remaining: Duration,
}

impl PowerCut {
    /// Creates the power cut for a step, or returns `None` if the step has none.
    pub fn new(
        connector: &Arc<dyn BmcConnector>,
        state: &CaptainState,
        step: &Step,
        progress: &StepProgress,
        now: Timestamp,
    ) -> Option<Self> {
        let duration = Duration::from_secs(step.policy.power_off_s?.into());
        // A resumed attempt waits only for the rest of the duration.
        let started_at = progress.attempt_times.first();
        let elapsed = started_at.and_then(|at| now.duration_since(*at).try_into().ok());

        let server = &step.target;
        let permission = state.snapshot.bmc_for(server, PowerAction::Off);
        Some(Self {
            bmc: StepBmc::new(connector, state, server, now),
            permission: permission.and_then(|_| state.conditions().gate(JobKind::PowerChange)),
            remaining: duration.saturating_sub(elapsed.unwrap_or_default()),
        })
    }

    /// Connects to the BMC and checks that the cut is allowed, without changing the power state.
    pub async fn verify(&self) -> Result<BmcSession, Diagnostic> {
        self.permission.clone()?;
        self.bmc.open(PowerAction::Off).await
    }

    /// Turns the server on unless it is on already, and keeps trying for `limit`.
    pub async fn restore(
        &self,
        reporter: &StepReporter,
        limit: Duration,
    ) -> Result<(), Diagnostic> {
        let server = &self.bmc.server;
        let deadline = Instant::now() + limit;

        loop {
            let Err(error) = self.power_on().await else {
                reporter.line(&format!("the power of {server} is on"));
                return Ok(());
            };

            // BMCs lock an account after repeated login failures.
            if error.kind == ErrorKind::PermissionDenied || deadline <= Instant::now() {
                let error = error.context(format!("{server} may still be powered off"));
                return Err(error.with_hint(hint!(
                    "repair the BMC, then run {}",
                    suggest!("server power", "{server} on")
                )));
            }

            reporter.line(&format!("failed to power on {server}: {}", error.summary()));
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn power_on(&self) -> Result<(), Diagnostic> {
        let mut session = self.bmc.open(PowerAction::On).await?;
        session.apply(PowerAction::On).await
    }
}
