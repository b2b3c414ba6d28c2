//! Executes one attempt of a step: check, journal the start, apply, check again.
//!
//! Only the final check decides success; the exit code selects between retry and failure. A unit is
//! never started twice: after a disconnect the task reattaches to it.
//!
//! An attempt can end early in two ways, which is why some functions return nested results:
//!
//! - `Err(EventKind)` is an outcome, such as a retry or a failure, that the caller must journal.
//! - `Err(Aborted)` means that the task must stop without journaling anything more.
//!
//! A step that runs on the Kubernetes API has no unit; see [`cluster`].
//!
//! A task does not repeat its attempt. It journals `Retrying` and exits, and the engine starts the
//! next attempt when that is due.

mod cluster;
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
    k8s::ClusterApi,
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
    shell, suggest,
};
use pooldeck_planner::{
    plan::{
        OnFailure, RunsOn, Step,
        checks::health::quorum_error,
        script::{self, RunEnv},
    },
    steps::{AppliesTo, NodeEffect},
};
use pooldeck_state::run::{EventKind, ReadyStep, StepResult};
use tokio::{
    sync::{Notify, watch},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{power_cut::PowerCut, step_bmc::StepBmc, transfer};
use crate::{
    captain_state::CaptainState,
    channel::{Aborted, StepReporter},
    observers::inspections,
    options::Clock,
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
/// Delay between reconnection attempts during a planned reboot, whose node is out of service meanwhile.
const REBOOT_RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// After this many refusals in a row, a firewall may be limiting the rate. `ufw limit` rejects a client until it
/// makes fewer than six attempts in 30 seconds.
const MAX_QUICK_REFUSALS: usize = 15;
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
/// How long an abandoned task tries to stop its unit.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);

/// One attempt to apply or undo a step. It owns its data, so it runs independently of the event
/// loop.
pub struct StepTask {
    pub transport: Arc<dyn Transport>,
    pub cluster: Arc<dyn ClusterApi>,
    pub reporter: StepReporter,
    pub ready: ReadyStep,
    pub step: Step,
    pub check: Script,
    /// The apply or undo script.
    pub script: Script,
    /// Fetches the secret that the step needs, such as a join token.
    pub secret_script: Option<Script>,
    /// Set if the step loads a backup that a server keeps.
    pub backup_holder: Option<transfer::Holder>,
    pub downloader: Arc<dyn Downloader>,
    pub retention: transfer::BackupRetention,
    /// Set if the step powers its target off or on.
    pub bmc: Option<StepBmc>,
    /// Set if this attempt cuts the target's power.
    pub power_cut: Option<PowerCut>,
    /// Set if the step stops an etcd member.
    pub quorum_check: Option<QuorumCheck>,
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
    /// The last progress message of an earlier attempt, such as `pod kube-flannel/x is starting`.
    pub waiting_for: Option<String>,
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

/// The pool whose etcd must keep quorum, and the script that inspects its control plane.
pub struct QuorumCheck {
    pub pool: Pool,
    pub script: Script,
}

/// How a step's systemd unit ended.
struct UnitExit {
    /// `None` if the unit was lost, interrupted or timed out.
    code: Option<i32>,
    /// The last lines of output.
    output: String,
}

impl UnitExit {
    const fn without_code(output: String) -> Self {
        Self { code: None, output }
    }
}

/// A conclusive result of a step's check.
enum CheckOutcome {
    Satisfied,
    /// Carries the check's output.
    Unsatisfied(String),
}

impl StepTask {
    /// Runs the attempt and journals its outcome, unless `abandon` is cancelled first.
    pub async fn run(mut self, abandon: CancellationToken) {
        let finished = abandon.run_until_cancelled(Box::pin(self.attempt())).await;
        if finished.is_none() && self.step.action.cluster_step().is_none() {
            // Best effort: a server that does not respond is probably off, and then runs no unit.
            drop(timeout(ABANDON_TIMEOUT, self.clean_up(&self.unit())).await);
        }
    }

    async fn attempt(&mut self) {
        let done = match self.ready.verb {
            ScriptVerb::Undo => self.undo().await,
            _ => match secrets::attach(&mut self.check).and(secrets::attach(&mut self.script)) {
                // A resumed unit already has its passwords, and must be followed to its end.
                Err(reason) if !self.resumed => {
                    self.reporter.record(vec![self.failed(reason)]).await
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
        self.reporter.record(vec![self.failed(reason)]).await
    }

    /// Checks the step, journals its start, runs its script and verifies the result. A resumed
    /// attempt is already journaled, so it continues with the script.
    async fn apply(&mut self) -> Result<(), Aborted> {
        if let Some(bmc) = &self.bmc {
            return self.switch_power(bmc).await;
        }

        let step = self.step.id;
        let mut bmc = None;
        if !self.resumed {
            let outcome = match self.initial_check().await? {
                Ok(outcome) => outcome,
                Err(mut event) => {
                    // No `Started` event is journaled, so the retry must credit the time in the queue.
                    if let EventKind::Retrying {
                        unreachable_for, ..
                    } = &mut event
                    {
                        *unreachable_for += self.queued_for;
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
                attempt: self.ready.attempt,
                // The first check of the first attempt decides whether a rollback undoes the step.
                changes: self.ready.attempt == 1 && changes,
                executor: self.control_plane_name(),
            };
            if !changes {
                return self
                    .reporter
                    .record(vec![started, EventKind::Verified { step }])
                    .await;
            }

            // Nothing may change before this is durable, or the next captain would not know of it.
            self.reporter.record(vec![started]).await?;
            if let Err(reason) = self.transfer().await {
                return self.reporter.record(vec![self.retry_or_fail(reason)]).await;
            }
        }

        if let Err(event) = self.cut_power(bmc).await {
            return self.reporter.record(vec![event]).await;
        }

        if let Some(kind) = self.step.action.cluster_step() {
            return self.apply_in_cluster(kind).await;
        }

        let unit = self.unit();
        let disconnected_before = self.disconnected_ms.load(Ordering::Relaxed);
        let UnitExit { mut code, output } = match self.remote_exec(&unit).await? {
            Ok(result) => result,
            Err(event) => return self.reporter.record(vec![event]).await,
        };

        let checked = self.run_check().await?;
        // A disconnect may have been a reboot, after which services need time to start. Discard a
        // successful exit code so that an unsatisfied check is retried.
        let was_disconnected = self.disconnected_ms.load(Ordering::Relaxed) != disconnected_before;
        if was_disconnected && code == Some(exit::OK) {
            code = None;
        }
        let event = match checked {
            Ok(CheckOutcome::Satisfied) => EventKind::Verified { step },
            Ok(CheckOutcome::Unsatisfied(reason)) => self.on_unsatisfied(code, &output, &reason),
            Err(event) => event,
        };

        // The unit is removed last: until the outcome is journaled, a new captain needs its result.
        self.reporter.record(vec![event]).await?;
        self.clean_up(&unit).await;
        Ok(())
    }

    /// Returns the verified BMC session if this attempt cuts the power, or the event that fails the
    /// step. `changes` tells whether the first check was unsatisfied.
    async fn verify_power_cut(&self, changes: bool) -> Result<Option<BmcSession>, EventKind> {
        let Some(cut) = &self.power_cut else {
            return Ok(None);
        };

        // The check waits for a new boot ID, so it cannot be satisfied before the cut.
        if !changes {
            let error = Diagnostic::new(ErrorKind::Conflict, "it has rebooted since the preview");
            return Err(self.failed(error.with_hint("check whether someone is working on it")));
        }

        let session = cut.verify().await.map_err(|reason| self.failed(reason))?;
        Ok(Some(session))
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
            let name = &self.target.name;
            let seconds = cut.remaining.as_secs();
            self.reporter
                .line(&format!("powering on {name} in {seconds}s"));
            let mut interrupt = self.interrupt.subscribe();
            drop(timeout(cut.remaining, interrupt.wait_for(|is_set| *is_set)).await);
        }

        // A request that failed may still have cut the power.
        let on = cut.restore(&self.reporter, self.unreachable_timeout).await;
        on.and(off).map_err(|reason| self.failed(reason))
    }

    /// Moves the step's files, if it has any. After a crash, the resumed attempt finds no unit, so
    /// the next attempt repeats the transfer.
    async fn transfer(&mut self) -> Result<(), Diagnostic> {
        let limit = self.time_left();
        let (Some(transfer), Some(pool)) = (&self.step.policy.transfer, &self.env.pool) else {
            return Ok(());
        };

        let server = self.host().clone();
        let context = transfer::Context {
            transport: &*self.transport,
            downloader: &*self.downloader,
            server: &server,
            pool,
            holder: self.backup_holder.as_ref(),
            retention: self.retention,
            now: self.env.now,
        };
        let result = timeout(limit, transfer::run(transfer, &mut self.script, context))
            .await
            .map_err(|_| Diagnostic::new(ErrorKind::Timeout, "the file transfer timed out"))?;

        // Anything but a lost connection counts towards the limit on identical failures.
        let line = result.map_err(|error| match error.kind {
            ErrorKind::Unavailable => error,
            _ => Diagnostic {
                kind: ErrorKind::StepFailed,
                ..error
            },
        })?;

        self.reporter.line(&line);
        Ok(())
    }

    /// Journals the start of the undo, runs it and journals its outcome.
    async fn undo(&self) -> Result<(), Aborted> {
        let step = self.step.id;
        if !self.resumed {
            let started = EventKind::UndoStarted {
                step,
                attempt: self.ready.attempt,
                executor: self.control_plane_name(),
            };
            self.reporter.record(vec![started]).await?;
        }

        let unit = self.unit();
        let cluster_step = self.step.action.cluster_step();
        let outcome = match cluster_step {
            Some(kind) => self.undo_in_cluster(kind).await?,
            None => self.run_undo(&unit).await?,
        };
        let event = match outcome {
            EventKind::Failed { step, reason } => EventKind::UndoFailed { step, reason },
            other => other,
        };

        self.reporter.record(vec![event]).await?;
        if cluster_step.is_none() {
            self.clean_up(&unit).await;
        }
        Ok(())
    }

    /// Runs the undo script and returns its outcome.
    async fn run_undo(&self, unit: &UnitName) -> Result<EventKind, Aborted> {
        let UnitExit { code, output } = match self.remote_exec(unit).await? {
            Ok(result) => result,
            Err(event) => return Ok(event),
        };

        Ok(match code {
            // Another fleet has claimed the target, so there is nothing left to undo.
            Some(exit::FOREIGN_CLAIM) if self.step.action.runs_on() == RunsOn::Target => {
                EventKind::Undone { step: self.step.id }
            }
            Some(exit::OK) => self.verify_undo().await?,
            _ => self.on_unsatisfied(code, &output, "undo failed without output"),
        })
    }

    /// Returns the outcome of an undo that has finished. A step is undone once its check is unsatisfied.
    async fn verify_undo(&self) -> Result<EventKind, Aborted> {
        Ok(match self.run_check().await? {
            // For example, a running kubelet may have registered its Node again.
            Ok(CheckOutcome::Satisfied) => {
                self.retry_or_fail(Diagnostic::new(ErrorKind::StepFailed, "undo had no effect"))
            }
            Ok(CheckOutcome::Unsatisfied(_)) => EventKind::Undone { step: self.step.id },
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
        if self.is_reverting() {
            return Ok(self.failed(reason));
        }
        Err(Aborted)
    }

    /// Chooses between retry and failure when the step is unsatisfied after its script ran.
    ///
    /// `code` and `output` are those of the script, and `check` is the output of the check.
    fn on_unsatisfied(&self, code: Option<i32>, output: &str, check: &str) -> EventKind {
        let reason = if output.is_empty() {
            self.diagnose(check)
        } else {
            self.diagnose(output)
        };
        let retryable = match code {
            Some(exit::RETRY) | None => true,
            Some(exit::MACHINE_ID_MISMATCH) => !self.mismatch_is_final(),
            _ => false,
        };
        if !retryable {
            // A script that succeeded reported no error, so only the check can say what is wrong.
            if code == Some(exit::OK) {
                return self.failed(self.diagnose(check).context("verification failed"));
            }
            return self.failed(reason);
        }

        // The shutdown ends the script of a reboot without an error record.
        let rebooted =
            self.step.effect() == NodeEffect::Reboots && !has_record(output, RecordTag::Error);
        if rebooted && !self.is_overdue() {
            return self.retry_or_fail(Diagnostic {
                kind: ErrorKind::InProgress,
                ..self.diagnose(check)
            });
        }

        if code == Some(exit::RETRY) {
            return self.retry_or_fail(reason);
        }
        self.wait_or_fail(reason)
    }

    /// Returns the event that fails this step.
    const fn failed(&self, reason: Diagnostic) -> EventKind {
        EventKind::Failed {
            step: self.step.id,
            reason,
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

    /// Returns the name of this attempt's unit. It has no epoch, so a new captain finds the unit.
    fn unit(&self) -> UnitName {
        let verb = self.ready.verb.as_str();
        unit_name(
            &self.env.fleet,
            self.env.run.0,
            self.step.id.0,
            self.ready.attempt,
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
        if let Some(kind) = self.step.action.cluster_step() {
            return self.check_in_cluster(kind).await;
        }

        let mut inconclusive = 0;
        let mut outage = ConnectionOutage::default();

        loop {
            let called_at = (self.clock)();
            let checked = self.transport.check(self.host(), &self.check).await;
            let ScriptOutput { code, output } = match checked {
                Ok(result) => result,
                Err(error) => {
                    outage.call_failed(called_at, false, (self.clock)());
                    if let Some(event) = self.back_off(self.host(), error, &mut outage).await {
                        return Ok(Err(event));
                    }
                    continue;
                }
            };
            let output = secrets::redact(&self.script, output);

            match code {
                exit::OK => {
                    // For a step that was already satisfied, this is its only log output.
                    output.lines().for_each(|line| self.reporter.line(line));
                    self.record_result(&output).await?;
                    return Ok(Ok(CheckOutcome::Satisfied));
                }
                exit::UNSATISFIED => return Ok(Ok(CheckOutcome::Unsatisfied(output))),
                exit::MACHINE_ID_MISMATCH if self.mismatch_is_final() => {
                    return Ok(Err(self.failed(self.diagnose(&output))));
                }
                exit::FENCED => return self.on_fenced(self.diagnose(&output)).await.map(Err),
                _ => (),
            }

            // An unknown result must neither lead to an apply nor count as success. The server did
            // respond, which ends any outage.
            outage = ConnectionOutage::default();
            inconclusive += 1;
            if inconclusive >= MAX_CHECK_ATTEMPTS {
                return Ok(Err(self.on_inconclusive(code, &output)));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the event that ends an attempt whose check stays inconclusive.
    fn on_inconclusive(&self, code: i32, output: &str) -> EventKind {
        let reason = self.diagnose(output).context("check was inconclusive");

        // These checks need the API server, which may be restarting.
        let needs_api = self.step.action.runs_on() == RunsOn::ControlPlane
            || matches!(self.step.effect(), NodeEffect::Starts | NodeEffect::Reboots);
        if needs_api || code == exit::MACHINE_ID_MISMATCH {
            self.wait_or_fail(reason)
        } else {
            self.retry_or_fail(reason)
        }
    }

    /// Starts or reattaches to the unit, and follows it across reconnects until it ends. The unit is
    /// stopped if the engine interrupts it, it prints too much or the step's deadline passes.
    async fn remote_exec(&self, unit: &UnitName) -> Result<Result<UnitExit, EventKind>, Aborted> {
        let mut outage = ConnectionOutage::default();
        let mut output = OutputTail::default();
        let mut lines_read = 0_u64;
        let mut started = self.resumed;
        let mut start_error: Option<Diagnostic> = None;

        loop {
            // After a reconnect, the output continues at the first line that was not received.
            let from = lines_read;
            let overflowed = Notify::new();
            let mut on_line = |text: String| {
                let text = secrets::redact(&self.script, text);
                lines_read += 1;
                self.reporter.line(&text);
                output.push(text);
                if output.overflow().is_some() {
                    overflowed.notify_one();
                }
            };

            let called_at = (self.clock)();
            let running = self.start_or_attach(unit, &mut started, from, &mut on_line);
            let mut interrupt = self.interrupt.subscribe();
            let finished = tokio::select! {
                biased;
                _ = interrupt.wait_for(|is_set| *is_set) => None,
                () = overflowed.notified() => None,
                result = timeout(self.time_left(), running) => result.ok(),
            };

            // Without a result, the unit may still be running and must be stopped.
            let result = if let Some(result) = finished {
                result
            } else if let Err(error) = self.remove_unit(unit).await {
                // The connection is dead, so the timeout is not the unit's fault.
                Err((self.host(), error))
            } else {
                let stopped = self.on_unit_stopped(&output);
                return Ok(stopped.map_err(|reason| self.failed(reason)));
            };

            match result {
                // Our own fence may have rejected the previous captain's unit. Treat it as never
                // started.
                Ok(UnitState::Finished {
                    code: exit::FENCED, ..
                }) if self.resumed => return Ok(Ok(UnitExit::without_code(output.text()))),
                Ok(UnitState::Finished {
                    code: exit::FENCED, ..
                }) => return self.on_fenced(self.diagnose(&output.text())).await.map(Err),
                Ok(UnitState::Finished { code, .. }) => {
                    return Ok(Ok(UnitExit {
                        code: Some(code),
                        output: output.text(),
                    }));
                }
                // The unit never started, or was lost in a reboot.
                Ok(UnitState::Absent) => {
                    return Ok(match start_error {
                        Some(error) => Err(self.retry_or_fail(error)),
                        None => Ok(UnitExit::without_code(output.text())),
                    });
                }
                Err((host, error)) => {
                    // The server responded but ran nothing, for example because /run is full.
                    if started && lines_read == 0 && error.kind == ConnectErrorKind::InvalidResponse
                    {
                        let reason =
                            Diagnostic::new(ErrorKind::StepFailed, "failed to start the step");
                        start_error = Some(reason.with_cause(error.summary()));
                    }

                    outage.call_failed(called_at, lines_read > from, (self.clock)());
                    if let Some(event) = self.back_off(host, error, &mut outage).await {
                        return Ok(Err(event));
                    }
                }
            }
        }
    }

    /// Returns the result of a unit that this task has stopped. For an interrupt or a timeout, it
    /// supplies the result record that the script could not print.
    fn on_unit_stopped(&self, output: &OutputTail) -> Result<UnitExit, Diagnostic> {
        if *self.interrupt.borrow() {
            return Ok(UnitExit::without_code(
                RecordTag::Progress.record("interrupted"),
            ));
        }

        if let Some(reason) = output.overflow() {
            return Err(reason);
        }

        // The last log lines become the cause of the timeout. This attempt may have been too short
        // to find that cause, so they follow what the previous one was waiting for.
        let text = format!("timed out after {}s", self.step.timeout_s);
        let record = RecordTag::Timeout.record(&text);
        let log = output
            .lines()
            .filter(|line| script_output::parse(line).is_none());
        let mut lines = Vec::from_iter(self.waiting_for.as_deref());
        lines.extend(log);
        lines.push(&record);
        Ok(UnitExit::without_code(lines.join("\n")))
    }

    /// Starts the unit and sets `started`. If that is set already, follows the unit from line `from`.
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

    /// Returns the step's script with its secret, which is fetched only now and never stored.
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
        self.ready.verb == ScriptVerb::Undo || self.reverting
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
        host: &Server,
        error: TransportError,
        outage: &mut ConnectionOutage,
    ) -> Option<EventKind> {
        let access_denied = matches!(
            error.kind,
            ConnectErrorKind::Authentication
                | ConnectErrorKind::HostKeyUnknown
                | ConnectErrorKind::HostKeyChanged
                | ConnectErrorKind::SudoRefused
                | ConnectErrorKind::MachineIdMismatch
                | ConnectErrorKind::CredentialsLost
        );
        if access_denied {
            return Some(self.on_access_denied(host, error));
        }

        let now = (self.clock)();
        let since = outage.since.unwrap_or(now);
        // The next attempt picks its control plane again. Nothing can replace the target itself.
        let can_fail_over = self.can_fail_over && *host != self.target;
        if can_fail_over && since + FAILOVER_AFTER < now {
            return Some(self.retry_or_fail(error.into()));
        }
        if since + self.reconnect_budget < now {
            return Some(self.failed(error.into()));
        }

        let pause = outage.next_pause(error.kind, self.step.effect() == NodeEffect::Reboots);
        // Do not log a single transient failure.
        if outage.attempts == 2 {
            let server = &host.name;
            let cause = error.summary();
            let minutes = self.reconnect_budget.as_secs().div_ceil(60);
            self.reporter.line(&format!(
                "reconnecting to {server} for up to {minutes} min: {cause}"
            ));
        }

        // The time since the previous failure extends the step's deadline.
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

        sleep(pause).await;
        None
    }

    /// Returns the event that ends the attempt after an error that reconnecting cannot fix.
    fn on_access_denied(&self, host: &Server, error: TransportError) -> EventKind {
        if self.is_reverting() && *host != self.target {
            // The operator may be about to correct the control plane's address.
            return self.retry_or_fail(error.into());
        }

        let replaced =
            error.kind == ConnectErrorKind::MachineIdMismatch && self.mismatch_is_final();
        let cannot_wait = self.is_reverting() || self.step.policy.on_failure == OnFailure::Proceed;
        if cannot_wait || replaced {
            // Fail, leaving the server pending cleanup, rather than keep the run open.
            return self.failed(error.into());
        }

        // The wait ends when a probe of the server succeeds.
        let server = host.name.clone();
        let reason = error.into();
        let failed = self.fail_if_journal_full(&reason);
        failed.unwrap_or(EventKind::Waiting { server, reason })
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

        // A reboot ends its first attempt. The second waits for the node, and so can start at once.
        let was_ended_by_reboot = self.step.effect() == NodeEffect::Reboots
            && self.ready.attempt == 1
            && self.was_disconnected();
        let mut delay = if was_ended_by_reboot {
            Duration::ZERO
        } else {
            RETRY_INTERVAL
        };
        let mut occurrences = 0;
        if reason.kind == ErrorKind::StepFailed {
            let earlier = self.earlier_failures.iter();
            delay = earlier
                .clone()
                .fold(FIRST_BACKOFF, |delay, _| MAX_BACKOFF.min(delay * 3));
            // The cause is not compared, because it quotes logs with timestamps.
            occurrences = 1 + earlier
                .filter(|message| **message == reason.message)
                .count();
        }

        if self.is_overdue() || occurrences >= MAX_IDENTICAL_FAILURES {
            if reason.kind == ErrorKind::InProgress {
                reason.kind = ErrorKind::Timeout;
            }
            return self.failed(reason);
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
        Some(self.failed(reason))
    }

    fn was_disconnected(&self) -> bool {
        self.disconnected_ms.load(Ordering::Relaxed) > 0
    }

    fn is_overdue(&self) -> bool {
        self.deadline() < (self.clock)()
    }

    fn deadline(&self) -> Timestamp {
        self.started_at + Duration::from_secs(self.step.timeout_s.into()) + self.disconnected_for()
    }

    /// Returns the time that outages add to the deadline. [`OnFailure::Proceed`] has a fixed one.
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
        let Some(QuorumCheck { pool, script }) = &self.quorum_check else {
            return Ok(());
        };

        let name = &self.target.name;
        let mut checks = 0;
        loop {
            let status = inspections::inspect(&*self.transport, pool, &self.target, script).await;
            let etcd = status.and_then(|status| {
                status
                    .etcd
                    .unwrap_or_else(|| Err("it is external".to_owned()))
            });
            let etcd = etcd.map_err(|cause| {
                let message = format!("cannot restart {name}: the state of etcd is unknown");
                let error = Diagnostic::new(ErrorKind::StepFailed, message).with_cause(cause);
                self.retry_or_fail(error.with_hint(format!(
                    "see {}",
                    shell!("pooldeck pool show {}", pool.name)
                )))
            })?;

            let remaining = etcd.voters_without(pool, &[name]);
            if remaining.has_quorum() {
                self.reporter
                    .line(&format!("{remaining} stay healthy without {name}"));
                return Ok(());
            }

            checks += 1;
            if checks == MAX_QUORUM_CHECKS {
                return Err(self.failed(quorum_error(pool, &etcd, name, remaining)));
            }
            sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    /// Runs the first check. If the step has work to do, it also verifies etcd's quorum and the
    /// absence of unconfirmed workloads where its policy asks for that: the plan may be hours old.
    async fn initial_check(&self) -> Result<Result<CheckOutcome, EventKind>, Aborted> {
        let checked = self.run_check().await?;
        if !matches!(checked, Ok(CheckOutcome::Unsatisfied(_))) {
            return Ok(checked);
        }

        if let Err(event) = self.require_quorum().await {
            return Ok(Err(event));
        }
        Ok(self.require_accepted_workloads().await.and(checked))
    }

    /// Returns the event that ends the attempt if the server runs a foreign workload that the step's policy
    /// does not accept.
    async fn require_accepted_workloads(&self) -> Result<(), EventKind> {
        let Some(confirmed) = &self.step.policy.accepted_workloads else {
            return Ok(());
        };

        let probed = self
            .transport
            .probe(self.host())
            .await
            .map_err(|error| self.retry_or_fail(error.into()))?;
        let (mut facts, _) = probe::parse(&probed.text, (self.clock)())
            .map_err(|error| self.retry_or_fail(error.into()))?;

        facts.ignore_services(&self.target.allowed_services);
        let workloads = facts.foreign_workloads().into_iter();
        let unconfirmed: Vec<String> = workloads
            .filter(|workload| !confirmed.contains(workload.as_str()))
            .collect();
        if unconfirmed.is_empty() {
            return Ok(());
        }

        let server = &self.target.name;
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
        Err(self.failed(reason))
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

        if let Some(Some(failure)) = state.unfenced.get(server) {
            if now.duration_since(failure.since) <= limit {
                return None;
            }
            let reason = Diagnostic::new(
                ErrorKind::Timeout,
                format!("failed to fence {server} for {minutes} min"),
            )
            .with_cause(&failure.reason)
            .with_hint("fix the error on that server; no step can run there until it is fenced");
            return Some(reason);
        }

        // Ignore the previous captain's probes: its own network may have been down.
        let status = state.snapshot.observed.servers.get(server)?;
        if !state.is_in_epoch(status.last_attempt?, now) {
            return None;
        }

        let error = status.error.as_ref()?;
        let can_time_out = error.kind.is_unresponsive() || self.is_reverting();
        if !can_time_out || now.duration_since(error.since) <= limit {
            return None;
        }

        let message = format!("cannot fence {server}: unreachable for {minutes} min");
        let reason = Diagnostic::new(ErrorKind::Unavailable, message);
        Some(reason.with_hint("check the server's power and network connection"))
    }

    /// Fails the attempt without contacting the server, where an older unit may still be running.
    pub async fn fail_unfenced(self, mut reason: Diagnostic) {
        // The previous captain may have cut the power, and the server must not stay off.
        if self.resumed
            && let Some(cut) = &self.power_cut
            && let Err(error) = cut.restore(&self.reporter, self.unreachable_timeout).await
        {
            reason = error;
        }

        let step = self.step.id;
        let started = EventKind::UndoStarted {
            step,
            attempt: self.ready.attempt,
            executor: self.control_plane_name(),
        };
        let events = match self.ready.verb {
            ScriptVerb::Undo if self.resumed => vec![EventKind::UndoFailed { step, reason }],
            ScriptVerb::Undo => vec![started, EventKind::UndoFailed { step, reason }],
            _ => vec![EventKind::Failed { step, reason }],
        };
        // If this is rejected, the step is scheduled again.
        self.reporter.record(events).await.ok();
    }

    /// Returns the script that fetches the step's secret. An undo needs none.
    pub fn secret_script_for(step: &Step, verb: ScriptVerb, env: &RunEnv) -> Option<Script> {
        if verb == ScriptVerb::Undo {
            None
        } else {
            script::secret(step, env)
        }
    }
}

fn has_record(output: &str, tag: RecordTag) -> bool {
    script_output::records(output, tag).next().is_some()
}

/// One continuous period of connection failures.
#[derive(Default)]
struct ConnectionOutage {
    since: Option<Timestamp>,
    /// The time up to which the outage has been added to the step's deadline.
    last: Option<Timestamp>,
    attempts: usize,
    /// How many of the last attempts were refused.
    refusals: usize,
}

impl ConnectionOutage {
    /// Counts a failed attempt, and returns the delay before the next one.
    fn next_pause(&mut self, failure: ConnectErrorKind, is_rebooting: bool) -> Duration {
        let backoff = RECONNECT_BACKOFF_SECS[self.attempts.min(RECONNECT_BACKOFF_SECS.len() - 1)];
        let backoff = Duration::from_secs(backoff);

        self.attempts += 1;
        if failure == ConnectErrorKind::Refused {
            self.refusals += 1;
        } else {
            self.refusals = 0;
        }

        if is_rebooting && self.refusals <= MAX_QUICK_REFUSALS {
            backoff.min(REBOOT_RECONNECT_INTERVAL)
        } else {
            backoff
        }
    }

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
    fn reconnects_during_a_reboot_slow_down_for_a_rate_limit() {
        let mut outage = ConnectionOutage::default();
        let mut last_pause = |failure, attempts| {
            let pauses = (0..attempts).map(|_| outage.next_pause(failure, true).as_secs());
            pauses.fold(0, |_, pause| pause)
        };

        assert_eq!(last_pause(ConnectErrorKind::Unreachable, 100), 1);
        assert_eq!(last_pause(ConnectErrorKind::Refused, 15), 1);
        assert_eq!(last_pause(ConnectErrorKind::Refused, 1), 8);
        assert_eq!(last_pause(ConnectErrorKind::Unreachable, 1), 1);
    }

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
