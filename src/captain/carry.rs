
use std::{sync::atomic::Ordering, time::Duration};

use jiff::{SignedDuration, Timestamp};
use tokio::time::{sleep, timeout};

use super::{
    door::Aborted,
    step::{RETRY_INTERVAL, CheckOutcome, StepTask, tail},
};
use crate::{
    fleet::{Script, Server, ConnectErrorKind, ScriptVerb, script::exit},
    plan::{RunsOn, Phase},
    run::{EventKind, BlockedPod},
    ssh::{ScriptOutput, Transport, TransportError, UnitName, UnitState},
};

/// Delays between reconnection attempts. The last one repeats.
const RECONNECT_BACKOFF_SECS: [u64; 6] = [0, 1, 2, 3, 5, 8];
/// How often an inconclusive check runs before the step is rescheduled.
const MAX_CHECK_ATTEMPTS: u32 = 3;
/// How long to wait for an unreachable control plane when another one is available.
const FAILOVER_AFTER: Duration = Duration::from_secs(15);
/// How long ssh takes to detect a dead peer: three times `ServerAliveInterval=15`, plus a connect.
const SSH_DEAD_PEER_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// Must fit a drain's report of every blocked pod (up to 110 per node), which the operator reviews
/// before forcing eviction.
const MAX_OUTPUT_LINES: usize = 1000;

/// One continuous period of connection failures.
#[derive(Default)]
struct ConnectionOutage {
    since: Option<Timestamp>,
    last: Option<Timestamp>,
    attempts: usize,
}

impl ConnectionOutage {
    /// Records the failure of a call made at `called_at`. A call that produced output or ran for
    /// long had a working connection, so it starts a new outage.
    fn call_failed(&mut self, called_at: Timestamp, had_output: bool, now: Timestamp) {
        let earliest = now - SSH_DEAD_PEER_TIMEOUT;
        if had_output || called_at < earliest - SSH_DEAD_PEER_TIMEOUT / 2 {
            *self = Self::default();
        }
        self.since.get_or_insert(called_at.max(earliest));
    }
}

/// A transport error and its host, which may be the control plane rather than the target.
type HostFailure<'a> = (&'a Server, TransportError);

impl<T: Transport> StepTask<T> {
    /// Runs the check until it is conclusive. The inner `Err` is the event that ends the attempt.
    pub(super) async fn run_check(&self) -> Result<Result<CheckOutcome, EventKind>, Aborted> {
        let (mut attempts, mut outage) = (0, ConnectionOutage::default());
        loop {
            let called_at = (self.clock)();
            match self.transport.check(self.host(), &self.check).await {
                Ok(ScriptOutput {
                    code: exit::OK,
                    output,
                }) => {
                    // For a step that was already satisfied, this is its only log output.
                    output
                        .lines()
                        .for_each(|line| self.reporter.line(line.to_owned()));
                    return Ok(Ok(CheckOutcome::Satisfied));
                }
                Ok(ScriptOutput {
                    code: exit::UNSATISFIED,
                    output,
                }) => return Ok(Ok(CheckOutcome::Unsatisfied(output))),
                Ok(ScriptOutput {
                    code: exit::MACHINE_ID_MISMATCH,
                    output,
                }) if self.mismatch_is_final() => {
                    let (step, reason) = (self.step.id, tail(&output));
                    return Ok(Err(EventKind::Failed { step, reason }));
                }
                Ok(ScriptOutput {
                    code: exit::FENCED,
                    output,
                }) => return self.on_fenced(output).await.map(Err),
                Ok(ScriptOutput { output, .. }) => {
                    outage = ConnectionOutage::default();
                    attempts += 1;
                    if attempts >= MAX_CHECK_ATTEMPTS {
                        let reason = format!("it cannot be told whether it is so: {}", tail(&output));
                        return Ok(Err(self.retry_or_fail(reason)));
                    }
                    sleep(RETRY_INTERVAL).await;
                }
                Err(error) => {
                    let failure = (self.host(), error);
                    outage.call_failed(called_at, false, (self.clock)());
                    if let Some(event) = self.back_off(failure, &mut outage).await {
                        return Ok(Err(event));
                    }
                }
            }
        }
    }

    /// Starts or reattaches to the unit and follows it across reconnects. Returns its exit code
    /// (`None` if the unit was lost or timed out) and its last output lines.
    pub(super) async fn remote_exec(
        &self,
        unit: &UnitName,
    ) -> Result<Result<(Option<i32>, String), EventKind>, Aborted> {
        let (mut outage, mut read, mut output) = (ConnectionOutage::default(), 0_u64, Vec::<String>::new());
        let mut started = self.resumed;
        loop {
            let from = read;
            let mut line = |text: String| {
                read += 1;
                if output.len() == MAX_OUTPUT_LINES {
                    output.remove(0);
                }
                output.push(text.clone());
                self.reporter.line(BlockedPod::display_line(text));
            };
            let called_at = (self.clock)();
            let running = self.start_or_attach(unit, &mut started, from, &mut line);
            let result = if let Ok(result) = timeout(self.time_left(), running).await {
                result
            } else if let Err(error) = self.remove_unit(unit).await {
                // The connection is dead, so the timeout is not the unit's fault.
                Err((self.host(), error))
            } else {
                let text = format!("it took longer than {} s and was ended", self.step.timeout_s);
                return Ok(Ok((None, text)));
            };
            match result {
                // Our own fence may have rejected the previous controller's unit. Treat it as never
                // started.
                Ok(UnitState::Finished {
                    code: exit::FENCED, ..
                }) if self.resumed => return Ok(Ok((None, output.join("\n")))),
                Ok(UnitState::Finished {
                    code: exit::FENCED, ..
                }) => return self.on_fenced(output.join("\n")).await.map(Err),
                Ok(UnitState::Finished { code, .. }) => {
                    return Ok(Ok((Some(code), output.join("\n"))));
                }
                Ok(UnitState::Absent) => return Ok(Ok((None, output.join("\n")))),
                Err(failure) => {
                    outage.call_failed(called_at, read > from, (self.clock)());
                    if let Some(event) = self.back_off(failure, &mut outage).await {
                        return Ok(Err(event));
                    }
                }
            }
        }
    }

    async fn start_or_attach(
        &self,
        unit: &UnitName,
        started: &mut bool,
        from: u64,
        line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, HostFailure<'_>> {
        let host = self.host();
        if *started {
            let followed = self.transport.follow(host, unit, from, line).await;
            return followed.map_err(|error| (host, error));
        }
        let script = self.with_secret().await?;
        // The unit may start even if this call fails, so from now on only reattach.
        *started = true;
        let ran = self.transport.run(host, unit, &script, line).await;
        ran.map_err(|error| (host, error))
    }

    async fn with_secret(&self) -> Result<Script, HostFailure<'_>> {
        let mut script = self.script.clone();
        if let (Some(secret_script), Some(control_plane)) = (&self.secret_script, &self.control_plane) {
            let secret = self.transport.fetch(control_plane, secret_script).await;
            script.secret = Some(secret.map_err(|error| (control_plane, error))?);
        }
        Ok(script)
    }

    pub(super) fn is_reverting(&self) -> bool {
        self.job.verb == ScriptVerb::Undo || self.reverting
    }

    /// Whether a machine ID mismatch fails the step immediately. When a server being removed has
    /// been replaced, waiting cannot help and would block the run. A mismatch on the control plane
    /// says nothing about the target.
    pub(super) fn mismatch_is_final(&self) -> bool {
        let is_leaving = self.is_reverting() || Phase::Leave <= self.step.action.phase();
        is_leaving && self.step.action.runs_on() == RunsOn::Target
    }

    /// Sleeps before the next reconnect, or returns the event that ends the attempt.
    async fn back_off(&self, (host, error): HostFailure<'_>, outage: &mut ConnectionOutage) -> Option<EventKind> {
        let server = host.name.clone();
        let access_denied = matches!(
            error.kind,
            ConnectErrorKind::Authentication
                | ConnectErrorKind::HostKeyUnknown
                | ConnectErrorKind::HostKeyChanged
                | ConnectErrorKind::SudoRefused
                | ConnectErrorKind::MachineIdMismatch
                | ConnectErrorKind::CredentialsLost
        );
        if self.is_reverting() && access_denied && *host != self.target {
            // The operator may be about to correct the control plane's address.
            return Some(self.retry_or_fail(error.text));
        }
        let replaced = error.kind == ConnectErrorKind::MachineIdMismatch && self.mismatch_is_final();
        if self.is_reverting() && access_denied || replaced {
            // Fail, leaving the server pending cleanup, rather than keep the run open.
            let (step, reason) = (self.step.id, error.text);
            return Some(EventKind::Failed { step, reason });
        }
        match error.kind {
            ConnectErrorKind::Authentication | ConnectErrorKind::CredentialsLost => {
                let reason = format!("needs a key: {}", error.text);
                return Some(EventKind::Waiting { server, reason });
            }
            ConnectErrorKind::HostKeyUnknown
            | ConnectErrorKind::HostKeyChanged
            | ConnectErrorKind::SudoRefused
            | ConnectErrorKind::MachineIdMismatch => {
                let reason = error.text;
                return Some(EventKind::Waiting { server, reason });
            }
            ConnectErrorKind::Unreachable
            | ConnectErrorKind::Refused
            | ConnectErrorKind::Disconnected
            | ConnectErrorKind::InvalidResponse => (),
        }
        let now = (self.clock)();
        let since = outage.since.unwrap_or(now);
        let can_fail_over = self.can_fail_over && *host != self.target;
        if can_fail_over && since + FAILOVER_AFTER < now {
            return Some(self.retry_or_fail(error.text));
        }
        if since + self.reconnect_budget < now {
            let (step, reason) = (self.step.id, error.text);
            return Some(EventKind::Failed { step, reason });
        }
        let pause = RECONNECT_BACKOFF_SECS
            .get(outage.attempts)
            .or(RECONNECT_BACKOFF_SECS.last())
            .copied()
            .unwrap_or(8);
        outage.attempts += 1;
        // Do not log a single transient failure.
        if outage.attempts == 2 {
            let first = error.text.lines().next().unwrap_or_default();
            let minutes = self.reconnect_budget.as_secs().div_ceil(60);
            self.reporter.line(format!(
                "waiting for {server}, {minutes} min at most: {first}"
            ));
        }
        let elapsed = outage
            .last
            .replace(now)
            .map(|last| now.duration_since(last));
        // At least 1 ms, because `apply` detects a disconnect by this counter changing.
        let elapsed = elapsed.unwrap_or_default().as_millis().max(1);
        self.disconnected_ms
            .fetch_add(u64::try_from(elapsed).unwrap_or_default(), Ordering::Relaxed);
        sleep(Duration::from_secs(pause)).await;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distant_failures_are_separate_outages() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
        let at = |minutes| start + SignedDuration::from_mins(minutes);
        let mut outage = ConnectionOutage::default();
        outage.call_failed(at(0), false, at(0));
        assert_eq!(outage.since, Some(at(0)));
        // The next call works for 30 minutes before it is disconnected.
        outage.call_failed(at(0), false, at(30));
        assert_eq!(outage.since, Some(at(29)), "backdated by the SSH keepalive timeout");
        // An immediate failure extends the outage; a failure after output starts a new one.
        outage.call_failed(at(31), false, at(31));
        assert_eq!(outage.since, Some(at(29)));
        outage.call_failed(at(31), true, at(33));
        assert_eq!(outage.since, Some(at(32)));
    }
}
