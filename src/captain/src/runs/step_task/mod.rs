//! Executes one attempt of a step: check, journal the start, apply, check again.
//!
//! Only the final check decides success; the exit code selects between retry and failure. A unit is
//! never started twice: after a disconnect the task reattaches to it.

mod power;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::{
    download::Downloader,
    power::BmcSession,
    ssh::{
        OutputTail, ScriptOutput, Transport, TransportError, UnitName, UnitState, probe, secrets,
        unit_name,
    },
};
use pooldeck_model::{
    ConnectErrorKind, Diagnostic, ErrorKind, Pool, Script, ScriptVerb, Server, ServerName, hint,
    host::power::PowerAction,
    script::{
        exit,
        script_output::{self, RecordTag, diagnose_on},
    },
    suggest,
};
use pooldeck_planner::{
    plan::{
        OnFailure, RunsOn, Step,
        checks::health::quorum_error,
        procedures::gates::WORKLOAD_REPORTERS,
        script::{self, RunEnv},
    },
    steps::{AppliesTo, NodeEffect},
};
use pooldeck_state::run::{BlockedPod, EventKind, Job, StepResult};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};

use super::{power_cut::PowerCut, step_bmc::StepBmc, transfer};
use crate::{
    channel::{Aborted, StepReporter},
    observers::inspections,
    options::Clock,
    state::CaptainState,
};

/// Delay after a step's first transient failure. It triples with each further one.
const FIRST_BACKOFF: Duration = Duration::from_secs(5);
/// Must be less than [`pooldeck_state::run::MAX_RETRY_DELAY`].
const MAX_BACKOFF: Duration = Duration::from_secs(45);
/// A failure that occurs this often is not transient.
const MAX_IDENTICAL_FAILURES: usize = 3;
/// Delay between the attempts of a step that is waiting for something.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Delays between reconnection attempts. The last one repeats.
const RECONNECT_BACKOFF_SECS: [u64; 6] = [0, 1, 2, 3, 5, 8];
/// How often an inconclusive check runs before the step is rescheduled.
const MAX_CHECK_ATTEMPTS: u32 = 3;
/// How often etcd is inspected before a step refuses to stop a member. The previous member may
/// still be catching up, or an election may be in progress.
const MAX_QUORUM_CHECKS: u32 = 6;
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for an unreachable control plane when another one is available.
const FAILOVER_AFTER: Duration = Duration::from_secs(15);
/// How long ssh takes to detect a dead peer: three times `ServerAliveInterval=15`, plus a connect.
const SSH_DEAD_PEER_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
/// A resumed step that is past its deadline still gets this long to read its result.
const MIN_FOLLOW_TIME: Duration = Duration::from_secs(10);

/// One attempt to apply or undo a step. It owns its data, so it runs independently of the event
/// loop.
pub struct StepTask {
    pub transport: Arc<dyn Transport>,
    pub reporter: StepReporter,
    pub job: Job,
    pub step: Step,
    pub check: Script,
    /// The apply or undo script.
    pub script: Script,
    /// Fetches the secret that the step needs, such as a join token.
    pub secret_script: Option<Script>,
    /// Set if the step loads a backup that a server keeps.
    pub backup_holder: Option<transfer::Holder>,
    pub downloader: Arc<dyn Downloader>,
    pub retention: transfer::Retention,
    /// Set if the step powers its target off or on.
    pub bmc: Option<StepBmc>,
    /// Set if this attempt cuts the target's power.
    pub power_cut: Option<PowerCut>,
    /// Set if the step stops an etcd member: the pool, and the script that inspects its control plane.
    pub quorum_check: Option<(Pool, Script)>,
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
    /// Messages of the earlier attempts that failed.
    pub earlier_failures: Vec<String>,
    /// Set if the run's journal has reached its size limit. The attempt then fails with this error
    /// instead of being retried or waiting.
    pub journal_full: Option<Diagnostic>,
    /// Time spent in the queue, which does not count towards the timeout.
    pub queued_for: SignedDuration,
    /// How long a server may be unreachable in total.
    pub unreachable_timeout: Duration,
    /// The part of `unreachable_timeout` that is left for this attempt.
    pub reconnect_budget: Duration,
    /// Time spent reconnecting, which does not count towards the timeout.
    pub disconnected_ms: AtomicU64,
    /// Set by the engine to stop the unit before it finishes.
    pub interrupt: watch::Sender<bool>,
    pub clock: Clock,
}

/// A conclusive result of a step's check.
enum CheckOutcome {
    Satisfied,
    /// Carries the check's output.
    Unsatisfied(String),
}

impl StepTask {
    /// Runs the attempt and journals its outcome.
    pub async fn run(mut self) {
        let done = match self.job.verb {
            ScriptVerb::Undo => self.undo().await,
            _ => match secrets::attach(&mut self.check).and(secrets::attach(&mut self.script)) {
                // A resumed unit already has its passwords, and must be followed to its end.
                Err(reason) if !self.resumed => {
                    let step = self.step.id;
                    self.reporter
                        .record(vec![EventKind::Failed { step, reason }])
                        .await
                }
                _ => self.apply_in_time().await,
            },
        };
        // An aborted step keeps its journaled state and is scheduled again from there.
        done.ok();
    }

    /// Applies the step. One with [`OnFailure::Proceed`] fails at its deadline, whatever it is waiting for.
    async fn apply_in_time(&mut self) -> Result<(), Aborted> {
        if self.step.policy.on_failure != OnFailure::Proceed {
            return self.apply().await;
        }
        if let Ok(done) = timeout(self.time_left(), Box::pin(self.apply())).await {
            return done;
        }
        let message = format!("timed out after {}s", self.step.timeout_s);
        let reason =
            Diagnostic::new(ErrorKind::Timeout, message).with_hint(self.step.action.spec().hint);
        let step = self.step.id;
        self.reporter
            .record(vec![EventKind::Failed { step, reason }])
            .await
    }

    async fn apply(&mut self) -> Result<(), Aborted> {
        if let Some(bmc) = &self.bmc {
            return self.switch_power(bmc).await;
        }
        let step = self.step.id;
        let mut bmc = None;
        if !self.resumed {
            let first = self.job.attempt == 1;
            let outcome = match self.initial_check().await? {
                Ok(outcome) => outcome,
                Err(mut event) => {
                    if let EventKind::Retrying {
                        unreachable_for: excluded,
                        ..
                    } = &mut event
                    {
                        *excluded += self.queued_for;
                    }
                    return self.reporter.record(vec![event]).await;
                }
            };
            let changes = matches!(outcome, CheckOutcome::Unsatisfied(_));
            bmc = match self.verify_power_cut(changes).await {
                Ok(bmc) => bmc,
                Err(event) => return self.reporter.record(vec![event]).await,
            };
            let started = EventKind::Started {
                step,
                attempt: self.job.attempt,
                changes: first && changes,
                executor: self.control_plane_name(),
            };
            if !changes {
                return self
                    .reporter
                    .record(vec![started, EventKind::Verified { step }])
                    .await;
            }
            self.reporter.record(vec![started]).await?;
            if let Err(reason) = self.transfer().await {
                return self.reporter.record(vec![self.retry_or_fail(reason)]).await;
            }
        }
        if let Err(event) = self.cut_power(bmc).await {
            return self.reporter.record(vec![event]).await;
        }
        let unit = self.unit();
        let before = self.disconnected_ms.load(Ordering::Relaxed);
        let (code, output) = match self.remote_exec(&unit).await? {
            Ok(result) => result,
            Err(event) => return self.reporter.record(vec![event]).await,
        };
        // A gate reports what it waits for before it opens.
        if self.step.effect() == NodeEffect::Holds && self.journal_full.is_none() {
            self.record_result(&output).await?;
        }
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
        let events = self
            .blocked_event(&output, &event)
            .into_iter()
            .chain([event]);
        self.reporter.record(events.collect()).await?;
        self.clean_up(&unit).await;
        Ok(())
    }

    /// Returns the verified BMC session if this attempt cuts the power, or the event that fails the
    /// step. `changes` tells whether the first check was unsatisfied.
    async fn verify_power_cut(&self, changes: bool) -> Result<Option<BmcSession>, EventKind> {
        let Some(cut) = &self.power_cut else {
            return Ok(None);
        };
        let session = if changes {
            cut.verify().await
        } else {
            let error = Diagnostic::new(ErrorKind::Conflict, "it has rebooted since the preview");
            Err(error.with_hint("check whether someone is working on it"))
        };
        let step = self.step.id;
        session
            .map(Some)
            .map_err(|reason| EventKind::Failed { step, reason })
    }

    /// Cuts the power through `bmc`, waits, and turns it on again. A resumed attempt has no session,
    /// so it never cuts the power a second time.
    async fn cut_power(&self, bmc: Option<BmcSession>) -> Result<(), EventKind> {
        let Some(cut) = &self.power_cut else {
            return Ok(());
        };
        let off = match bmc {
            Some(mut session) => session.apply(PowerAction::Off).await,
            None => Ok(()),
        };
        if off.is_ok() {
            let (name, seconds) = (&self.target.name, cut.remaining.as_secs());
            self.reporter
                .line(&format!("powering on {name} in {seconds}s"));
            let mut interrupt = self.interrupt.subscribe();
            drop(timeout(cut.remaining, interrupt.wait_for(|is_set| *is_set)).await);
        }
        // A request that failed may still have cut the power.
        let on = cut.restore(&self.reporter, self.unreachable_timeout).await;
        let step = self.step.id;
        on.and(off)
            .map_err(|reason| EventKind::Failed { step, reason })
    }

    /// Moves the step's files, if it has any. After a crash, the resumed attempt finds no unit, so
    /// the next attempt repeats the transfer.
    async fn transfer(&mut self) -> Result<(), Diagnostic> {
        let limit = self.time_left();
        let (Some(transfer), Some(pool)) = (&self.step.policy.transfer, &self.env.pool) else {
            return Ok(());
        };
        let server = self.host().clone();
        let host = (&server, &mut self.script);
        let moved = transfer::run(
            (&*self.transport, &*self.downloader),
            (transfer, self.backup_holder.as_ref(), self.retention),
            host,
            (pool, self.env.now),
        );
        let line = timeout(limit, moved)
            .await
            .map_err(|_| Diagnostic::new(ErrorKind::Timeout, "the file transfer timed out"))?;
        // Anything but a lost connection counts towards the limit on identical failures.
        let line = line.map_err(|error| match error.kind {
            ErrorKind::Unavailable => error,
            _ => Diagnostic {
                kind: ErrorKind::StepFailed,
                ..error
            },
        })?;
        self.reporter.line(&line);
        Ok(())
    }

    /// Extracts the blocked pods from a drain's output.
    fn blocked_event(&self, output: &str, event: &EventKind) -> Option<EventKind> {
        let verified = matches!(event, EventKind::Verified { .. });
        let pods = if verified {
            Vec::new()
        } else {
            BlockedPod::parse_all(output)
        };
        let step = self.step.id;
        // An attempt that failed before any eviction must not clear the known blocked pods.
        let reached_pods = verified
            || script_output::records(output, RecordTag::Pod)
                .next()
                .is_some();
        let drains =
            self.step.evicts() && reached_pods && (verified || self.journal_full.is_none());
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
                Ok(CheckOutcome::Satisfied) => {
                    self.retry_or_fail(Diagnostic::new(ErrorKind::StepFailed, "undo had no effect"))
                }
                Ok(_) => EventKind::Undone { step: self.step.id },
                Err(event) => event,
            },
            Ok((code, output)) => self.on_unsatisfied(code, &output, "undo failed without output"),
            Err(event) => event,
        })
    }

    /// Handles a host that reports a higher epoch. During a rollback the step fails, which leaves
    /// the server pending cleanup. Otherwise the captain exits or puts the server on hold.
    async fn on_fenced(&self, reason: Diagnostic) -> Result<EventKind, Aborted> {
        self.reporter
            .report_higher_epoch(&self.host().name, reason.message.clone())
            .await;
        if *self.host() != self.target {
            // Nothing ran, so another control plane can take over.
            return Ok(self.wait_or_fail(reason));
        }
        let (reverting, step) = (self.is_reverting(), self.step.id);
        reverting
            .then_some(EventKind::Failed { step, reason })
            .ok_or(Aborted)
    }

    /// Chooses between retry and failure when the step is unsatisfied after its script ran.
    fn on_unsatisfied(&self, code: Option<i32>, output: &str, check: &str) -> EventKind {
        // An open gate counts for only a minute, which may have passed without a captain. It is
        // then repeated, with its whole timeout.
        if self.resumed && code == Some(exit::OK) && WORKLOAD_REPORTERS.contains(&self.step.action)
        {
            let now = (self.clock)();
            let reason = Diagnostic::new(
                ErrorKind::Unavailable,
                "its result expired while no captain was running",
            );
            return self
                .fail_if_journal_full(&reason)
                .unwrap_or(EventKind::Retrying {
                    step: self.step.id,
                    reason,
                    after: now,
                    unreachable_for: now.duration_since(self.started_at),
                });
        }
        let reason = if output.is_empty() {
            self.diagnose(check)
        } else {
            self.diagnose(output)
        };
        let retryable = match code {
            Some(exit::RETRY) | None => true,
            // A controller can put a pod back on the node just after the drain.
            Some(exit::OK) => self.step.evicts(),
            Some(exit::MACHINE_ID_MISMATCH) => !self.mismatch_is_final(),
            _ => false,
        };
        // The shutdown ends the script of a reboot without an error record.
        let rebooted = self.step.effect() == NodeEffect::Reboots
            && script_output::records(output, RecordTag::Error)
                .next()
                .is_none();
        match code {
            _ if retryable && rebooted && !self.is_overdue() => self.retry_or_fail(Diagnostic {
                kind: ErrorKind::InProgress,
                ..self.diagnose(check)
            }),
            // A drain has its own policy for pods that cannot be evicted in time.
            Some(exit::RETRY) if !self.step.evicts() => self.retry_or_fail(reason),
            _ if retryable => self.wait_or_fail(reason),
            Some(exit::OK) => EventKind::Failed {
                step: self.step.id,
                reason: self.diagnose(check).context("verification failed"),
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
    async fn remove_unit(&self, unit: &UnitName) -> Result<(), TransportError> {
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
    fn host(&self) -> &Server {
        match (self.step.action.runs_on(), &self.control_plane) {
            (RunsOn::ControlPlane, Some(control_plane)) => control_plane,
            _ => &self.target,
        }
    }

    fn diagnose(&self, output: &str) -> Diagnostic {
        diagnose_on(&self.host().name, output)
    }

    fn control_plane_name(&self) -> Option<ServerName> {
        self.control_plane
            .as_ref()
            .map(|server| server.name.clone())
    }

    /// Journals the result record in a script's output, if there is one.
    async fn record_result(&self, output: &str) -> Result<(), Aborted> {
        match StepResult::parse(self.step.action, output) {
            Some(result) => {
                self.reporter
                    .record(vec![EventKind::Reported(result)])
                    .await
            }
            None => Ok(()),
        }
    }

    /// Runs the check until it is conclusive. The inner `Err` is the event that ends the attempt.
    async fn run_check(&self) -> Result<Result<CheckOutcome, EventKind>, Aborted> {
        let (mut attempts, mut outage) = (0, ConnectionOutage::default());
        loop {
            let called_at = (self.clock)();
            let checked = self.transport.check(self.host(), &self.check).await;
            let checked = checked.map(|it| ScriptOutput {
                output: secrets::redact(&self.script, it.output),
                ..it
            });
            match checked {
                Ok(ScriptOutput {
                    code: exit::OK,
                    output,
                }) => {
                    // For a step that was already satisfied, this is its only log output.
                    output.lines().for_each(|line| self.reporter.line(line));
                    self.record_result(&output).await?;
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
                    let (step, reason) = (self.step.id, self.diagnose(&output));
                    return Ok(Err(EventKind::Failed { step, reason }));
                }
                Ok(ScriptOutput {
                    code: exit::FENCED,
                    output,
                }) => return self.on_fenced(self.diagnose(&output)).await.map(Err),
                Ok(ScriptOutput { code, output }) => {
                    outage = ConnectionOutage::default();
                    attempts += 1;
                    if attempts >= MAX_CHECK_ATTEMPTS {
                        let reason = self.diagnose(&output).context("check was inconclusive");
                        // These checks need the API server, which may be restarting.
                        let needs_api = self.step.action.runs_on() == RunsOn::ControlPlane
                            || matches!(
                                self.step.effect(),
                                NodeEffect::Starts | NodeEffect::Reboots
                            );
                        return Ok(Err(if needs_api || code == exit::MACHINE_ID_MISMATCH {
                            self.wait_or_fail(reason)
                        } else {
                            self.retry_or_fail(reason)
                        }));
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
    async fn remote_exec(
        &self,
        unit: &UnitName,
    ) -> Result<Result<(Option<i32>, String), EventKind>, Aborted> {
        let (mut outage, mut read, mut output) =
            (ConnectionOutage::default(), 0_u64, OutputTail::default());
        let mut started = self.resumed;
        let mut start_error: Option<Diagnostic> = None;
        loop {
            let (from, overflowed) = (read, Notify::new());
            let mut line = |text: String| {
                let text = secrets::redact(&self.script, text);
                read += 1;
                self.reporter.line(&text);
                output.push(text);
                if output.overflow().is_some() {
                    overflowed.notify_one();
                }
            };
            let called_at = (self.clock)();
            let running = self.start_or_attach(unit, &mut started, from, &mut line);
            let mut interrupt = self.interrupt.subscribe();
            let finished = tokio::select! {
                biased;
                _ = interrupt.wait_for(|is_set| *is_set) => None,
                () = overflowed.notified() => None,
                result = timeout(self.time_left(), running) => result.ok(),
            };
            let result = if let Some(result) = finished {
                result
            } else if let Err(error) = self.remove_unit(unit).await {
                // The connection is dead, so the timeout is not the unit's fault.
                Err((self.host(), error))
            } else if *self.interrupt.borrow() {
                // A gate keeps showing what it waited for.
                let reported = self.step.env.get("POOLDECK_REPORTED");
                let text = reported
                    .filter(|it| !it.is_empty())
                    .map_or("interrupted", |it| it);
                return Ok(Ok((None, RecordTag::Progress.record(text))));
            } else if let Some(reason) = output.overflow() {
                let step = self.step.id;
                return Ok(Err(EventKind::Failed { step, reason }));
            } else {
                let text = format!("timed out after {}s", self.step.timeout_s);
                // The last log lines become the cause.
                let log = output
                    .lines()
                    .filter(|it| script_output::parse(it).is_none());
                let record = RecordTag::Timeout.record(&text);
                let lines: Vec<&str> = log.chain([record.as_str()]).collect();
                return Ok(Ok((None, lines.join("\n"))));
            };
            match result {
                // Our own fence may have rejected the previous captain's unit. Treat it as never
                // started.
                Ok(UnitState::Finished {
                    code: exit::FENCED, ..
                }) if self.resumed => return Ok(Ok((None, output.text()))),
                Ok(UnitState::Finished {
                    code: exit::FENCED, ..
                }) => return self.on_fenced(self.diagnose(&output.text())).await.map(Err),
                Ok(UnitState::Finished { code, .. }) => {
                    return Ok(Ok((Some(code), output.text())));
                }
                Ok(UnitState::Absent) => {
                    return Ok(match start_error {
                        Some(error) => Err(self.retry_or_fail(error)),
                        None => Ok((None, output.text())),
                    });
                }
                Err(failure) => {
                    // The server responded but ran nothing, for example because /run is full.
                    if started && read == 0 && failure.1.kind == ConnectErrorKind::InvalidResponse {
                        let error =
                            Diagnostic::new(ErrorKind::StepFailed, "failed to start the step");
                        start_error = Some(error.with_cause(failure.1.summary()));
                    }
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
        if let (Some(secret_script), Some(control_plane)) =
            (&self.secret_script, &self.control_plane)
        {
            let secret = self.transport.fetch(control_plane, secret_script).await;
            script.secret = Some(secret.map_err(|error| (control_plane, error))?);
        }
        Ok(script)
    }

    fn is_reverting(&self) -> bool {
        self.job.verb == ScriptVerb::Undo || self.reverting
    }

    /// Whether a machine ID mismatch fails the step immediately. When a server being removed has
    /// been replaced, waiting cannot help and would block the run. A mismatch on the control plane
    /// says nothing about the target.
    fn mismatch_is_final(&self) -> bool {
        let is_leaving =
            self.is_reverting() || self.step.action.spec().applies_to == AppliesTo::Leaving;
        is_leaving && self.step.action.runs_on() == RunsOn::Target
    }

    /// Sleeps before the next reconnect, or returns the event that ends the attempt.
    async fn back_off(
        &self,
        (host, error): HostFailure<'_>,
        outage: &mut ConnectionOutage,
    ) -> Option<EventKind> {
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
            return Some(self.retry_or_fail(error.into()));
        }
        let replaced =
            error.kind == ConnectErrorKind::MachineIdMismatch && self.mismatch_is_final();
        let cannot_wait = self.is_reverting() || self.step.policy.on_failure == OnFailure::Proceed;
        if cannot_wait && access_denied || replaced {
            // Fail, leaving the server pending cleanup, rather than keep the run open.
            let (step, reason) = (self.step.id, error.into());
            return Some(EventKind::Failed { step, reason });
        }
        if access_denied {
            let reason = error.into();
            let failed = self.fail_if_journal_full(&reason);
            return Some(failed.unwrap_or(EventKind::Waiting { server, reason }));
        }
        let now = (self.clock)();
        let since = outage.since.unwrap_or(now);
        let can_fail_over = self.can_fail_over && *host != self.target;
        if can_fail_over && since + FAILOVER_AFTER < now {
            return Some(self.retry_or_fail(error.into()));
        }
        if since + self.reconnect_budget < now {
            let (step, reason) = (self.step.id, error.into());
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
            let cause = error.summary();
            let minutes = self.reconnect_budget.as_secs().div_ceil(60);
            self.reporter.line(&format!(
                "reconnecting to {server} for up to {minutes} min: {cause}"
            ));
        }
        let elapsed = outage
            .last
            .replace(now)
            .map(|last| now.duration_since(last));
        // At least 1 ms, because `apply` detects a disconnect by this counter changing.
        let elapsed = elapsed.unwrap_or_default().as_millis().max(1);
        self.disconnected_ms.fetch_add(
            u64::try_from(elapsed).unwrap_or_default(),
            Ordering::Relaxed,
        );
        sleep(Duration::from_secs(pause)).await;
        None
    }

    /// Like [`Self::retry_or_fail`], but the attempt does not count as a failure.
    fn wait_or_fail(&self, mut reason: Diagnostic) -> EventKind {
        if reason.kind == ErrorKind::StepFailed && !self.is_overdue() {
            reason.kind = ErrorKind::Unavailable;
        }
        self.retry_or_fail(reason)
    }

    /// Schedules a retry, or fails the step if its deadline has passed or the failure keeps
    /// recurring. Any kind but [`ErrorKind::StepFailed`] is a wait, which only the deadline limits.
    fn retry_or_fail(&self, mut reason: Diagnostic) -> EventKind {
        if let Some(failed) = self.fail_if_journal_full(&reason) {
            return failed;
        }
        let (mut delay, mut occurrences) = (RETRY_INTERVAL, 0);
        if reason.kind == ErrorKind::StepFailed {
            let earlier = self.earlier_failures.iter();
            delay = earlier
                .clone()
                .fold(FIRST_BACKOFF, |delay, _| MAX_BACKOFF.min(delay * 3));
            // The cause is not compared, because it quotes logs with timestamps.
            occurrences = 1 + earlier.filter(|it| **it == reason.message).count();
        }
        if self.is_overdue() || occurrences >= MAX_IDENTICAL_FAILURES {
            if reason.kind == ErrorKind::InProgress {
                reason.kind = ErrorKind::Timeout;
            }
            return EventKind::Failed {
                step: self.step.id,
                reason,
            };
        }
        EventKind::Retrying {
            step: self.step.id,
            reason,
            after: (self.clock)() + delay,
            unreachable_for: self.disconnected_for(),
        }
    }

    fn fail_if_journal_full(&self, cause: &Diagnostic) -> Option<EventKind> {
        let reason = self.journal_full.clone()?.with_cause(&cause.message);
        let step = self.step.id;
        Some(EventKind::Failed { step, reason })
    }

    fn is_overdue(&self) -> bool {
        self.deadline() < (self.clock)()
    }

    fn deadline(&self) -> Timestamp {
        self.started_at + Duration::from_secs(self.step.timeout_s.into()) + self.disconnected_for()
    }

    fn disconnected_for(&self) -> SignedDuration {
        if self.step.policy.on_failure == OnFailure::Proceed {
            return SignedDuration::ZERO;
        }
        let millis = self.disconnected_ms.load(Ordering::Relaxed);
        SignedDuration::from_millis(i64::try_from(millis).unwrap_or(i64::MAX))
    }

    fn time_left(&self) -> Duration {
        let left = self.deadline().duration_since((self.clock)());
        Duration::try_from(left)
            .unwrap_or_default()
            .max(MIN_FOLLOW_TIME)
    }

    /// Returns the event that ends the attempt, unless etcd reports that it keeps quorum without the
    /// target. The preview may be hours old.
    async fn require_quorum(&self) -> Result<(), EventKind> {
        let Some((pool, script)) = &self.quorum_check else {
            return Ok(());
        };
        let name = &self.target.name;
        let mut checks = 0;
        loop {
            let status = inspections::inspect(&*self.transport, pool, &self.target, script).await;
            let etcd =
                status.and_then(|it| it.etcd.unwrap_or_else(|| Err("it is external".to_owned())));
            let etcd = etcd.map_err(|cause| {
                let message = format!("cannot restart {name}: the state of etcd is unknown");
                let error = Diagnostic::new(ErrorKind::StepFailed, message).with_cause(cause);
                self.retry_or_fail(
                    error.with_hint(format!("see `pooldeck pool show {}`", pool.name)),
                )
            })?;
            let remaining = etcd.voters_without(pool, &[name]);
            if remaining.has_quorum() {
                self.reporter
                    .line(&format!("{remaining} stay healthy without {name}"));
                return Ok(());
            }
            checks += 1;
            if checks == MAX_QUORUM_CHECKS {
                let (step, reason) = (self.step.id, quorum_error(pool, &etcd, name, remaining));
                return Err(EventKind::Failed { step, reason });
            }
            sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    /// Runs the first check. Before a cleanup step it also probes for foreign workloads that the
    /// operator has not confirmed, because the plan may be hours old.
    async fn initial_check(&self) -> Result<Result<CheckOutcome, EventKind>, Aborted> {
        let checked = self.run_check().await?;
        if matches!(checked, Ok(CheckOutcome::Unsatisfied(_)))
            && let Err(event) = self.require_quorum().await
        {
            return Ok(Err(event));
        }
        if !matches!(checked, Ok(CheckOutcome::Unsatisfied(_))) {
            return Ok(checked);
        }
        Ok(self.require_accepted_workloads().await.and(checked))
    }

    /// Returns the event that ends the attempt if the server runs a foreign workload that the step's policy
    /// does not accept.
    async fn require_accepted_workloads(&self) -> Result<(), EventKind> {
        let Some(confirmed) = &self.step.policy.accepted_workloads else {
            return Ok(());
        };
        let text = match self.transport.probe(self.host()).await {
            Ok(probed) => probed.text,
            Err(error) => {
                return Err(self.retry_or_fail(error.into()));
            }
        };
        let mut facts = match probe::parse(&text, (self.clock)()) {
            Ok((facts, _)) => facts,
            Err(error) => {
                return Err(self.retry_or_fail(error.into()));
            }
        };
        facts.ignore_services(&self.target.allowed_services);
        let workloads = facts.foreign_workloads().into_iter();
        let unconfirmed: Vec<String> = workloads
            .filter(|it| !confirmed.contains(it.as_str()))
            .collect();
        if unconfirmed.is_empty() {
            return Ok(());
        }
        let (step, server) = (self.step.id, &self.target.name);
        let reason = Diagnostic::new(
            ErrorKind::Conflict,
            format!(
                "foreign workloads are now running: {}",
                unconfirmed.join(", ")
            ),
        )
        .with_hint(hint!(
            "run {} to review and confirm the cleanup",
            suggest!("server clean", "{server}")
        ));
        Err(EventKind::Failed { step, reason })
    }

    /// Returns an error once an unfenced server has been unreachable, or its fence has kept
    /// failing, for `unreachable_timeout`. Access errors count only during a rollback.
    pub fn fence_timeout_error(
        &self,
        state: &CaptainState,
        server: &ServerName,
        now: Timestamp,
    ) -> Option<Diagnostic> {
        let limit =
            SignedDuration::try_from(self.unreachable_timeout).unwrap_or(SignedDuration::MAX);
        let minutes = self.unreachable_timeout.as_secs().div_ceil(60);
        if let Some(Some((since, output))) = state.unfenced.get(server) {
            let reason = Diagnostic::new(
                ErrorKind::Timeout,
                format!("failed to fence {server} for {minutes} min"),
            )
            .with_cause(output)
            .with_hint("fix the error on that server; no step can run there until it is fenced");
            return (limit < now.duration_since(*since)).then_some(reason);
        }
        let status = state.snapshot.observed.servers.get(server);
        // Ignore the previous captain's probes: its own network may have been down.
        let tried = status.filter(|status| {
            status
                .last_attempt
                .is_some_and(|tried| state.is_in_epoch(tried, now))
        });
        let error = tried.and_then(|status| status.error.as_ref())?;
        let reverting = self.is_reverting();
        let expired =
            (error.kind.is_unresponsive() || reverting) && limit < now.duration_since(error.since);
        expired.then(|| {
            Diagnostic::new(
                ErrorKind::Unavailable,
                format!("cannot fence {server}: unreachable for {minutes} min"),
            )
            .with_hint("check the server's power and network connection")
        })
    }

    /// Fails the attempt without contacting the server, where an older unit may still be running.
    pub async fn fail_unfenced(self, mut reason: Diagnostic) {
        let (step, attempt) = (self.step.id, self.job.attempt);
        if let Some(cut) = self.power_cut.as_ref().filter(|_| self.resumed)
            && let Err(error) = cut.restore(&self.reporter, self.unreachable_timeout).await
        {
            reason = error;
        }

        let started = EventKind::UndoStarted {
            step,
            attempt,
            executor: self.control_plane_name(),
        };
        let events = match self.job.verb {
            ScriptVerb::Undo if self.resumed => vec![EventKind::UndoFailed { step, reason }],
            ScriptVerb::Undo => vec![started, EventKind::UndoFailed { step, reason }],
            _ => vec![EventKind::Failed { step, reason }],
        };
        // If this is rejected, the step is scheduled again.
        self.reporter.record(events).await.ok();
    }
}

impl StepTask {
    pub fn secret_script_for(step: &Step, verb: ScriptVerb, env: &RunEnv) -> Option<Script> {
        if verb == ScriptVerb::Undo {
            None
        } else {
            script::secret(step, env)
        }
    }
}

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
        assert_eq!(
            outage.since,
            Some(at(29)),
            "backdated by the SSH keepalive timeout"
        );
        // An immediate failure extends the outage; a failure after output starts a new one.
        outage.call_failed(at(31), false, at(31));
        assert_eq!(outage.since, Some(at(29)));
        outage.call_failed(at(31), true, at(33));
        assert_eq!(outage.since, Some(at(32)));
    }
}
