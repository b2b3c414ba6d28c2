//! Executes an attempt of a step that runs in the captain, on the Kubernetes API.
//!
//! Each check, apply and undo has its own session through a control plane. Unlike a script's unit, an
//! attempt ends with its captain, so one that is resumed starts again with its check.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use pooldeck_cluster::{Check, Reporter, StepError, api::ClusterWrite};
use pooldeck_external::{k8s::SessionError, ssh::ScriptOutput};
use pooldeck_model::{
    Diagnostic, ErrorKind, Script, ScriptVerb,
    cluster::{blocked_pod::BlockedPod, unavailable_workload::GateFinding},
    script::exit,
};
use pooldeck_planner::steps::ClusterStep;
use pooldeck_state::run::{EventKind, StepResult};
use tokio::time::{sleep, timeout};

use super::{CheckOutcome, ConnectionOutage, MAX_CHECK_ATTEMPTS, RETRY_INTERVAL, StepTask};
use crate::channel::{Aborted, StepReporter};

/// Time limit for a check, like that of a script, but with room for a slow list.
const CHECK_TIMEOUT: Duration = Duration::from_mins(1);

/// How many blocked pods are journaled. A namespace's user can bind any number of pods to a node.
const MAX_BLOCKED_PODS: usize = 200;

/// How an apply or an undo has ended.
enum Ending {
    Finished,
    /// The engine has stopped it, because it was skipped, cancelled or given new instructions.
    Interrupted,
    TimedOut,
    Error(StepError),
    /// The control plane has opened no session.
    Refused(ScriptOutput),
}

/// What an attempt has reported so far.
struct Reports<'a> {
    reporter: &'a StepReporter,
    blocked: Mutex<Option<Vec<BlockedPod>>>,
    findings: Mutex<Option<Vec<GateFinding>>>,
}

#[async_trait]
impl Reporter for Reports<'_> {
    fn log(&self, line: &str) {
        self.reporter.text(line.to_owned());
    }

    fn report_blocked(&self, mut pods: Vec<BlockedPod>) {
        pods.truncate(MAX_BLOCKED_PODS);
        *self.blocked.lock().unwrap_or_else(PoisonError::into_inner) = Some(pods);
    }

    fn report_findings(&self, findings: Vec<GateFinding>) {
        *self.findings.lock().unwrap_or_else(PoisonError::into_inner) = Some(findings);
    }

    async fn holds_lease(&self) -> bool {
        self.reporter.confirm_lease().await.is_ok()
    }
}

impl<'a> Reports<'a> {
    const fn new(reporter: &'a StepReporter) -> Self {
        Self {
            reporter,
            blocked: Mutex::new(None),
            findings: Mutex::new(None),
        }
    }
}

fn take<T>(report: Mutex<Option<T>>) -> Option<T> {
    report.into_inner().unwrap_or_else(PoisonError::into_inner)
}

impl StepTask {
    /// Applies a step whose start is journaled, and journals its outcome.
    pub(super) async fn apply_in_cluster(&self, kind: ClusterStep) -> Result<(), Aborted> {
        let step = self.step.id;
        let reports = Reports::new(&self.reporter);

        // The previous captain may have finished the work, and a gate must not wait twice.
        let event = match self.check_if_resumed().await? {
            Some(event) => event,
            None => self.apply_and_check(kind, &reports).await?,
        };

        let is_verified = matches!(event, EventKind::Verified { .. });
        let mut events = Vec::new();
        if is_verified && self.step.evicts() {
            // An empty list clears the pods that earlier attempts reported.
            events.push(EventKind::Blocked {
                step,
                pods: Vec::new(),
            });
        } else if !is_verified && self.journal_full.is_none() {
            // An attempt without a report must not clear what is known.
            events.extend(take(reports.blocked).map(|pods| EventKind::Blocked { step, pods }));
            if let Some(findings) = take(reports.findings) {
                self.record_findings(&findings).await?;
            }
        }

        events.push(event);
        self.reporter.record(events).await?;

        // Release 0.2.0 ran this step as a script, whose unit would be reported as orphaned.
        if self.resumed {
            self.clean_up(&self.unit()).await;
        }
        Ok(())
    }

    /// Returns the event that ends a resumed attempt, unless it has work to do.
    async fn check_if_resumed(&self) -> Result<Option<EventKind>, Aborted> {
        if !self.resumed {
            return Ok(None);
        }

        Ok(match self.run_check().await? {
            Ok(CheckOutcome::Satisfied) => Some(EventKind::Verified { step: self.step.id }),
            Ok(CheckOutcome::Unsatisfied(_)) => None,
            Err(event) => Some(event),
        })
    }

    async fn apply_and_check(
        &self,
        kind: ClusterStep,
        reports: &Reports<'_>,
    ) -> Result<EventKind, Aborted> {
        let ending = match self.change_cluster(kind, reports).await? {
            Ok(ending) => ending,
            Err(event) => return Ok(event),
        };

        Ok(match self.run_check().await? {
            Ok(CheckOutcome::Satisfied) => EventKind::Verified { step: self.step.id },
            Ok(CheckOutcome::Unsatisfied(problem)) => self.on_unfinished(ending, &problem),
            Err(event) => event,
        })
    }

    /// Undoes a step and returns the outcome. It is undone once its check is unsatisfied.
    pub(super) async fn undo_in_cluster(&self, kind: ClusterStep) -> Result<EventKind, Aborted> {
        match self
            .change_cluster(kind, &Reports::new(&self.reporter))
            .await?
        {
            Ok(Ending::Finished) => self.verify_undo().await,
            Ok(ending) => Ok(self.on_unfinished(ending, "")),
            Err(event) => Ok(event),
        }
    }

    /// Runs the step's apply or undo until it ends, the engine interrupts it or its deadline passes.
    async fn change_cluster(
        &self,
        kind: ClusterStep,
        reports: &Reports<'_>,
    ) -> Result<Result<Ending, EventKind>, Aborted> {
        let work = async {
            let session = match self.open_session(&self.script).await? {
                Ok(Ok(session)) => session,
                Ok(Err(refusal)) if refusal.code == exit::CLUSTER_GONE => {
                    return Ok(Ok(Ending::Finished));
                }
                Ok(Err(refusal)) => return Ok(Ok(Ending::Refused(refusal))),
                Err(event) => return Ok(Err(event)),
            };

            let variables = &self.script.env;
            let change = async {
                match self.ready.verb {
                    ScriptVerb::Undo => {
                        pooldeck_cluster::undo(kind, &*session, variables, reports).await
                    }
                    _ => pooldeck_cluster::apply(kind, &*session, variables, reports).await,
                }
            };
            match timeout(self.time_left(), Box::pin(change)).await {
                Ok(Ok(())) => Ok(Ok(Ending::Finished)),
                Ok(Err(StepError::Superseded)) => Err(Aborted),
                Ok(Err(error)) => Ok(Ok(Ending::Error(error))),
                Err(_) => Ok(Ok(Ending::TimedOut)),
            }
        };

        let mut interrupt = self.interrupt.subscribe();
        tokio::select! {
            biased;
            _ = interrupt.wait_for(|is_set| *is_set) => Ok(Ok(Ending::Interrupted)),
            ended = work => ended,
        }
    }

    /// Opens a session for `call`, and reconnects as for a script. The innermost error is the refusal of
    /// the control plane.
    async fn open_session(
        &self,
        call: &Script,
    ) -> Result<Result<Result<Box<dyn ClusterWrite>, ScriptOutput>, EventKind>, Aborted> {
        let mut outage = ConnectionOutage::default();
        loop {
            let called_at = (self.clock)();
            match self.cluster.open_session(self.host(), call).await {
                Ok(session) => return Ok(Ok(Ok(session))),
                Err(SessionError::Refused(refusal)) if refusal.code == exit::FENCED => {
                    return self
                        .on_fenced(self.diagnose(&refusal.output))
                        .await
                        .map(Err);
                }
                Err(SessionError::Refused(refusal)) => return Ok(Ok(Err(refusal))),
                Err(SessionError::Transport(error)) => {
                    outage.call_failed(called_at, false, (self.clock)());
                    if let Some(event) = self.back_off(self.host(), error, &mut outage).await {
                        return Ok(Err(event));
                    }
                }
            }
        }
    }

    /// Runs the check until it is conclusive. The inner `Err` is the event that ends the attempt.
    pub(super) async fn check_in_cluster(
        &self,
        kind: ClusterStep,
    ) -> Result<Result<CheckOutcome, EventKind>, Aborted> {
        let mut inconclusive = 0;
        loop {
            let checked = match self.open_session(&self.check).await? {
                Ok(Ok(session)) => self.check_once(kind, session).await,
                Ok(Err(refusal)) if refusal.code == exit::CLUSTER_GONE => Ok(
                    pooldeck_cluster::check_without_cluster(kind, &self.check.env),
                ),
                Ok(Err(refusal)) => Err(self.diagnose(&refusal.output)),
                Err(event) => return Ok(Err(event)),
            };

            match checked {
                Ok(Check::Satisfied { note, findings }) => {
                    // For a step that was already satisfied, this is its only log output.
                    if let Some(note) = note {
                        self.reporter.text(note);
                    }
                    if let Some(findings) = findings {
                        self.record_findings(&findings).await?;
                    }
                    return Ok(Ok(CheckOutcome::Satisfied));
                }
                Ok(Check::Unsatisfied(problem)) => {
                    return Ok(Ok(CheckOutcome::Unsatisfied(problem)));
                }
                // An unknown result must neither lead to an apply nor count as success. The API server
                // may be restarting, so only the deadline limits this.
                Err(reason) => {
                    inconclusive += 1;
                    if inconclusive >= MAX_CHECK_ATTEMPTS {
                        return Ok(Err(
                            self.wait_or_fail(reason.context("check was inconclusive"))
                        ));
                    }
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn check_once(
        &self,
        kind: ClusterStep,
        session: Box<dyn ClusterWrite>,
    ) -> Result<Check, Diagnostic> {
        let check = pooldeck_cluster::check(kind, &*session, &self.check.env);
        match timeout(CHECK_TIMEOUT, Box::pin(check)).await {
            Ok(Ok(check)) => Ok(check),
            Ok(Err(
                StepError::Unavailable(reason)
                | StepError::Transient(reason)
                | StepError::Failed(reason),
            )) => Err(reason),
            Ok(Err(StepError::Waiting(_) | StepError::Superseded)) | Err(_) => {
                Err(Diagnostic::new(
                    ErrorKind::StepFailed,
                    "the API server did not answer in time",
                ))
            }
        }
    }

    async fn record_findings(&self, findings: &[GateFinding]) -> Result<(), Aborted> {
        let result = StepResult {
            action: self.step.action,
            value: serde_json::json!(findings),
            reboot_seconds: None,
        };
        self.reporter
            .record(vec![EventKind::Reported(result)])
            .await
    }

    /// Chooses between retry and failure when the step has not reached its goal. `problem` is what its
    /// check has found.
    fn on_unfinished(&self, ending: Ending, problem: &str) -> EventKind {
        let in_progress = |message: &str| Diagnostic::new(ErrorKind::InProgress, message);

        match ending {
            // A controller can put a pod back on the node just after the drain.
            Ending::Finished if self.step.evicts() => self.wait_or_fail(in_progress(problem)),
            // An open gate counts for only a minute, which a disconnect can outlast.
            Ending::Finished if self.was_disconnected() => self.wait_or_fail(in_progress(problem)),
            Ending::Finished => {
                let reason =
                    Diagnostic::new(ErrorKind::StepFailed, problem).context("verification failed");
                self.failed(reason.with_hint(self.step.action.spec().hint))
            }

            // A gate keeps showing what it waited for.
            Ending::Interrupted => {
                let reported = self
                    .step
                    .env
                    .get("POOLDECK_REPORTED")
                    .filter(|text| !text.is_empty());
                self.wait_or_fail(in_progress(reported.map_or("interrupted", String::as_str)))
            }
            Ending::TimedOut => {
                let mut reason = Diagnostic::new(
                    ErrorKind::Timeout,
                    format!("timed out after {}s", self.step.timeout_s),
                );
                reason.cause.clone_from(&self.waiting_for);
                self.wait_or_fail(reason)
            }

            Ending::Error(StepError::Waiting(message)) => {
                self.reporter.text(message.clone());
                self.wait_or_fail(in_progress(&message))
            }
            Ending::Error(StepError::Superseded) => self.wait_or_fail(in_progress("interrupted")),
            Ending::Error(StepError::Unavailable(reason)) => self.wait_or_fail(self.logged(reason)),
            Ending::Error(StepError::Transient(reason)) => {
                self.on_transient_error(self.logged(reason))
            }
            Ending::Error(StepError::Failed(reason)) => self.failed(self.logged(reason)),

            Ending::Refused(ScriptOutput { code, output }) => {
                let reason = self.logged(self.diagnose(&output));
                match code {
                    exit::UNSATISFIED | exit::FOREIGN_CLAIM => self.failed(reason),
                    exit::RETRY => self.on_transient_error(reason),
                    // No API server is listening, or the control plane's address leads to another machine.
                    _ => self.wait_or_fail(reason),
                }
            }
        }
    }

    /// A drain has its own policy for pods that cannot be evicted in time, so its retries do not count as
    /// failures.
    fn on_transient_error(&self, reason: Diagnostic) -> EventKind {
        if self.step.evicts() {
            self.wait_or_fail(reason)
        } else {
            self.retry_or_fail(reason)
        }
    }

    /// Copies an error to the step's log.
    fn logged(&self, reason: Diagnostic) -> Diagnostic {
        for line in format!("error: {reason}").lines() {
            self.reporter.text(line.to_owned());
        }
        reason
    }
}
