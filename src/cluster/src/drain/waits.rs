//! Decides, at the end of an attempt, whether waiting longer for a workload is pointless.
//!
//! A wait counts from the end of the first attempt that ended in it. It starts again when its class
//! changes, or when the operator resumes a drain that has stopped.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::cluster::{
    blocked_pod::{BlockCause, BlockedPod},
    scheduling::Workload,
};

use super::{
    Drain, Observation, Round,
    order::{Wait, WaitReason},
};
use crate::{
    StepError,
    api::Write,
    cause::{Cause, CauseKind},
    objects::Pod,
};

/// How many waits are judged. Finding a cause takes several requests.
const MAX_JUDGED: usize = 30;

/// How long a node waits for its turn. The other drain may be blocked, or may not have started.
const TURN_LIMIT: SignedDuration = SignedDuration::from_secs(20);

/// How long the drain waits for a replacement that may be waiting for the drain.
const DEPENDENCY_LIMIT: SignedDuration = SignedDuration::from_secs(40);

/// How long a replacement may start before the operator is told.
const SLOW_START: SignedDuration = SignedDuration::from_secs(40);

/// When each wait began, by subject and class.
pub type WaitStarts = BTreeMap<(String, String), Timestamp>;

/// The state of a replacement that the drain waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The wait is ordinary, and is not reported.
    Expected,
    /// It is slow or failing, but may still recover.
    Late,
    Failed,
}

impl Drain<'_> {
    /// Reports what the drain waits for, and returns the error that ends the attempt.
    pub(super) async fn end_attempt(&mut self, round: Round) -> Result<StepError, StepError> {
        let earlier = std::mem::take(&mut self.stored.record.waits);
        let has_pods = !round.remaining.is_empty();
        let mut blocked = round.blocked;

        let mut failure = None;
        for wait in round.waits.iter().take(MAX_JUDGED) {
            let (verdict, cause) = self
                .judge(wait, &round.observation, has_pods, &earlier)
                .await?;
            if verdict == Verdict::Expected {
                continue;
            }

            let report = missing_replacement(wait, &cause);
            if verdict == Verdict::Failed && failure.is_none() {
                let key = wait.workload.key();
                let message = if wait.reason == WaitReason::Released {
                    format!("the new pod of {key} did not become Ready")
                } else {
                    format!("{key} did not recover from the drain")
                };
                failure = Some(
                    StepError::failed(message, "repair the workload")
                        .with_cause([report.cause.to_string()]),
                );
            }
            blocked.push(report);
        }

        if failure.is_none() && self.is_overdue() {
            let message = format!(
                "drain timed out after {}s",
                self.settings.deadline.as_secs()
            );
            let causes = blocked.iter().take(3).map(ToString::to_string);
            failure = Some(
                StepError::failed(message, "fix what holds the remaining pods").with_cause(causes),
            );
        }
        self.report(round.remaining.len(), blocked);

        if failure.is_some() {
            self.stored.record.waits.clear();
        }
        self.save().await?;

        Ok(failure.unwrap_or_else(|| {
            StepError::Waiting(match round.waits.first() {
                Some(wait) => format!("waiting for the pods of {}", wait.workload.key()),
                None => format!("node `{}` is not drained yet", self.settings.node),
            })
        }))
    }

    /// Judges one wait. If it should end without a failure, this changes the record accordingly.
    async fn judge(
        &mut self,
        wait: &Wait,
        observation: &Observation,
        has_pods: bool,
        earlier: &WaitStarts,
    ) -> Result<(Verdict, Cause), StepError> {
        let workload = &wait.workload;
        let subject = workload.key();
        let expected = Ok((Verdict::Expected, Cause::default()));

        if wait.reason == WaitReason::Turn {
            if self.note_wait(&subject, "turn", earlier) >= TURN_LIMIT {
                self.stored.record.unordered.insert(workload.clone());
            }
            return expected;
        }
        // A terminating pod is reported with its own cause.
        if wait.reason == WaitReason::Leaving || self.was_scaled_down(wait).await {
            return expected;
        }

        let cause = self.find_cause(wait, observation).await?;
        if cause.kind == CauseKind::Rejected {
            self.context
                .write_optional(&Write::WakeController(workload.clone()))
                .await;
            if has_extra_pod_nearby(workload, &observation.pods) {
                return expected;
            }
        }

        if has_pods && self.may_need_the_drain(wait, &cause) {
            if self.note_wait(&subject, "dependent", earlier) >= DEPENDENCY_LIMIT {
                self.stored.record.abandoned.insert(workload.clone());
            }
            return expected;
        }

        let verdict = match failure_timeout(cause.kind) {
            None if self.note_wait(&subject, "starting", earlier) < SLOW_START => Verdict::Expected,
            Some(timeout) if self.note_wait(&subject, "failing", earlier) >= timeout => {
                Verdict::Failed
            }
            _ => Verdict::Late,
        };
        Ok((verdict, cause))
    }

    /// Records that this attempt ends in a wait, and returns how long that has lasted.
    pub(super) fn note_wait(
        &mut self,
        subject: &str,
        class: &str,
        earlier: &WaitStarts,
    ) -> SignedDuration {
        let now = self.context.api.now();
        let key = (subject.to_owned(), class.to_owned());
        let since = earlier.get(&key).copied().unwrap_or(now);
        self.stored.record.waits.insert(key, since);
        now.duration_since(since)
    }

    /// Returns whether the workload no longer wants the missing pods, and records how many it wants.
    async fn was_scaled_down(&mut self, wait: &Wait) -> bool {
        if wait.workload.is_job() {
            return false;
        }

        // A controller that cannot be read is assumed to want its pods.
        let Ok(Some(wanted)) = self.context.api.wanted_pods(&wait.workload).await else {
            return false;
        };
        self.stored
            .record
            .wanted
            .insert(wait.workload.clone(), wanted);
        wanted <= wait.available
    }

    async fn find_cause(&self, wait: &Wait, observation: &Observation) -> Result<Cause, StepError> {
        let is_interrupted = self.stored.record.interrupted.contains(&wait.workload);
        let job = observation.jobs.get(&wait.workload);
        if let Some(cause) = job.and_then(|job| Cause::of_job(job, is_interrupted)) {
            return Ok(cause);
        }
        Ok(Cause::find(self.context.api, &wait.workload, &observation.pods).await?)
    }

    /// Returns whether the replacement may be unable to start until the drain continues, or until the
    /// node returns.
    fn may_need_the_drain(&self, wait: &Wait, cause: &Cause) -> bool {
        // A released pod keeps serving when the drain moves on, so its new pod can still fail after that.
        if wait.reason == WaitReason::Released {
            let is_abandoned = self.stored.record.abandoned.contains(&wait.workload);
            return cause.kind == CauseKind::Dependent && !is_abandoned;
        }

        wait.reason == WaitReason::Stranded
            || cause.kind == CauseKind::Dependent
            || (cause.kind == CauseKind::Missing && !self.settings.removes_node)
    }
}

/// Returns whether another Deployment in the workload's namespace has both a released pod and its
/// replacement. Such a pair can fill a quota, but only for a while.
fn has_extra_pod_nearby(workload: &Workload, pods: &[Pod]) -> bool {
    let others = || {
        pods.iter()
            .filter(|pod| pod.namespace == workload.namespace && pod.workload != *workload)
    };
    let with_released_pod: BTreeSet<_> = others()
        .filter(|pod| pod.release.is_some())
        .map(|pod| &pod.workload)
        .collect();
    others().any(|pod| {
        pod.release.is_none() && pod.is_active() && with_released_pod.contains(&pod.workload)
    })
}

/// Returns how long a cause must last to stop the drain. A pod that is only starting never does.
const fn failure_timeout(cause: CauseKind) -> Option<SignedDuration> {
    let seconds = match cause {
        CauseKind::Starting => return None,
        CauseKind::Ended => 0,
        CauseKind::Rejected | CauseKind::Failed => 40,
        // An application often exits until the services that it needs have started, and operators and
        // volumes take their time.
        CauseKind::Crashing | CauseKind::Dependent | CauseKind::Missing => 100,
        // The pod needs another minute to show that it has stopped crashing.
        CauseKind::Restarted => 180,
    };
    Some(SignedDuration::from_secs(seconds))
}

fn missing_replacement(wait: &Wait, cause: &Cause) -> BlockedPod {
    let with_reason = |state: &str| match cause.reason.as_str() {
        "" => state.to_owned(),
        reason => format!("{state}; {reason}"),
    };
    let cause = if wait.reason == WaitReason::Released {
        BlockCause::LastReadyPod {
            message: with_reason("its new pod is not Ready"),
        }
    } else {
        let state = format!("{} of {} pods are Ready", wait.available, wait.needed);
        BlockCause::Replacement {
            message: with_reason(&state),
        }
    };

    let workload = &wait.workload;
    BlockedPod {
        pod: workload.to_string(),
        owner: format!("{} {}", workload.kind, workload.name),
        cause,
    }
}
