//! Evicts the pods that [`order`](super::order) has chosen, and explains those that stay.
//!
//! A pod is deleted without the eviction API only if the operator has forced exactly the cause that
//! holds it. Every request names the pod's UID, so it cannot hit a replacement with the same name.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::cluster::blocked_pod::{BlockCause, BlockedPod, PodLoss};

use super::{
    Drain, Observation,
    candidate::Candidate,
    order::{Action, Decision},
    record::{Baseline, JobCounters},
    replace_first::{Handling, Services},
    replicas::Workloads,
};
use crate::{
    StepError,
    api::{ApiError, Refusal, RefusedBy, Write},
    objects::{Deletion, Node, NodeCondition},
};

/// The default of `terminationGracePeriodSeconds`. A pod that takes no longer is not reported.
const DEFAULT_GRACE_SECONDS: u64 = 30;

/// How long after its grace period the kubelet may take to remove a pod.
const REMOVAL_TIME: SignedDuration = SignedDuration::from_secs(15);

/// What has become of a pod whose turn it was.
enum Outcome {
    Leaves,
    Refused(BlockedPod),
    /// The eviction got no answer, so the pod may be leaving.
    Unknown(BlockedPod),
}

impl Outcome {
    const fn is_refused_by_budget(&self) -> bool {
        let Self::Refused(report) = self else {
            return false;
        };
        matches!(
            report.cause,
            BlockCause::Pdb { .. } | BlockCause::MultiplePdbs { .. }
        )
    }
}

impl Drain<'_> {
    /// Records the workloads of the chosen pods, and then evicts those. Returns the ones that stay.
    pub(super) async fn carry_out(
        &mut self,
        decision: &Decision<'_>,
        workloads: &Workloads,
        observation: &Observation,
    ) -> Result<Vec<BlockedPod>, StepError> {
        let jobs_before = self.stored.record.evicted_jobs.clone();
        for eviction in &decision.evictions {
            self.record_eviction(eviction.candidate, workloads, observation);
        }
        self.save().await?;

        let mut blocked = Vec::new();
        let mut evicted = BTreeSet::new();
        let mut disrupted = BTreeSet::new();
        let mut services = Services::new();
        for eviction in &decision.evictions {
            let workload = eviction.candidate.pod.replaced_by();
            if eviction.is_paced && disrupted.contains(&workload) {
                continue;
            }

            let handling = match eviction.action {
                Action::Evict => Handling::Evict,
                Action::Release => self.release(eviction.candidate, &mut services).await?,
                Action::EndRelease => self.end_release(eviction.candidate).await?,
            };
            match handling {
                Handling::Evict => (),
                Handling::Keep => continue,
                Handling::Blocked(report) => {
                    blocked.push(report);
                    continue;
                }
            }

            let outcome = self.evict(eviction.candidate).await?;
            if !matches!(outcome, Outcome::Refused(_)) {
                evicted.insert(workload.clone());
            }

            // A webhook may refuse an eviction and move the pod itself, as KubeVirt's does.
            if !outcome.is_refused_by_budget() {
                disrupted.insert(workload);
            }
            if let Outcome::Refused(report) | Outcome::Unknown(report) = outcome {
                blocked.push(report);
            }
        }

        // A Job's pod that has stayed can still finish by itself, which is no interruption.
        let jobs = &mut self.stored.record.evicted_jobs;
        jobs.retain(|job, _| evicted.contains(job));
        for (job, counters) in jobs_before {
            jobs.entry(job).or_insert(counters);
        }
        self.save().await?;
        Ok(blocked)
    }

    /// Notes what the pod's workload has now, so that the drain can wait for that afterwards.
    fn record_eviction(
        &mut self,
        candidate: &Candidate,
        workloads: &Workloads,
        observation: &Observation,
    ) {
        let pod = &candidate.pod;
        let record = &mut self.stored.record;
        record.has_evicted_data |=
            matches!(candidate.loss(), Some(PodLoss::Volume | PodLoss::Local));

        let workload = pod.replaced_by();
        if workload.is_bare_pod() || candidate.is_recreated || !self.settings.is_paced {
            return;
        }

        // The drain waits only for what worked before it, and for what the preview expects back.
        let is_awaited = if workload.is_job() {
            pod.is_active() && self.settings.predicted_losses(&pod.workload) == 0
        } else {
            pod.is_healthy(self.context.api.now())
        };
        if !is_awaited {
            return;
        }

        // The pod of a CronJob often does finish within its grace period, and its work is repeated anyway.
        let job = observation.jobs.get(&workload);
        if let Some(job) = job
            && pod.workload.kind != "CronJob"
        {
            let counters = JobCounters::of(job, &observation.pods, self.settings.node);
            record.evicted_jobs.insert(workload.clone(), counters);
        }

        let replicas = workloads.get(&workload);
        record.evicted.entry(workload).or_insert(Baseline {
            healthy: replicas.healthy.max(replicas.before),
            succeeded: job.map_or(0, |job| job.succeeded),
        });
    }

    /// Evicts one pod.
    async fn evict(&self, candidate: &Candidate) -> Result<Outcome, StepError> {
        if candidate.is_recreated {
            return Ok(Outcome::Refused(
                candidate.blocked_by(BlockCause::Recreated),
            ));
        }

        let pod = &candidate.pod;
        let force = Write::DeletePod(pod.reference());
        match self
            .context
            .try_write(&Write::EvictPod(pod.reference()))
            .await
        {
            Ok(_) => {
                self.context.log(format!("{} evicted", pod.path()));
                Ok(Outcome::Leaves)
            }
            Err(ApiError::NotFound | ApiError::Conflict) => Ok(Outcome::Leaves),
            Err(ApiError::Refused(refusal)) => {
                let cause = refusal_cause(candidate, refusal);
                let report = self.report_or_force(candidate, cause, force).await?;
                Ok(report.map_or(Outcome::Leaves, Outcome::Refused))
            }
            Err(ApiError::Unavailable(message)) => {
                // This ends the attempt if the API server is down. Otherwise, one pod must not hold the rest.
                self.cordoned_node().await?;
                let report = self
                    .report_or_force(candidate, BlockCause::ApiError { message }, force)
                    .await?;
                Ok(report.map_or(Outcome::Leaves, Outcome::Unknown))
            }
            Err(ApiError::Superseded) => Err(StepError::Superseded),
        }
    }

    /// Returns the terminating pods that are slow to leave, except those that the operator has forced.
    pub(super) async fn explain_terminating(
        &self,
        candidates: &[Candidate],
        node: Option<&Node>,
    ) -> Result<Vec<BlockedPod>, StepError> {
        let is_kubelet_down = node.is_some_and(|node| node.condition == NodeCondition::Unknown);
        let mut blocked = Vec::new();

        for candidate in candidates {
            let pod = &candidate.pod;
            let Some(deletion) = &pod.deletion else {
                continue;
            };
            let Some(cause) = deletion_cause(deletion, is_kubelet_down, self.context.api.now())
            else {
                continue;
            };

            let force = match cause {
                BlockCause::Finalizers { .. } => Write::RemoveFinalizers(pod.reference()),
                _ => Write::DeletePodNow(pod.reference()),
            };
            blocked.extend(self.report_or_force(candidate, cause, force).await?);
        }
        Ok(blocked)
    }

    /// Returns the report of a pod that `cause` holds, or sends `force` if the operator has asked for that.
    async fn report_or_force(
        &self,
        candidate: &Candidate,
        cause: BlockCause,
        force: Write,
    ) -> Result<Option<BlockedPod>, StepError> {
        let report = candidate.blocked_by(cause);
        if !self.settings.is_forced(&report) {
            return Ok(Some(report));
        }

        let path = &report.pod;
        match self.context.try_write(&force).await {
            Ok(_) => {
                let cause = report.cause.kind();
                self.context
                    .log(format!("{path} forced by the operator ({cause})"));
                Ok(None)
            }
            Err(ApiError::NotFound | ApiError::Conflict) => Ok(None),
            Err(ApiError::Refused(Refusal { message, .. })) => Ok(Some(
                candidate.blocked_by(BlockCause::ForceRefused { message }),
            )),
            Err(error) => Err(StepError::write_failed(
                &format!("delete pod {path}"),
                error,
            )),
        }
    }
}

/// Names what has refused the eviction of a pod.
fn refusal_cause(candidate: &Candidate, Refusal { by, message }: Refusal) -> BlockCause {
    match (by, &candidate.budgets[..]) {
        (RefusedBy::Webhook(name) | RefusedBy::BrokenWebhook(name), _) => {
            BlockCause::Webhook { name, message }
        }
        (RefusedBy::Budget, [budget]) => BlockCause::Pdb {
            name: budget.path(),
            ready: budget.counts.ready,
            total: budget.counts.total,
            unhealthy: !candidate.pod.is_ready(),
        },
        (RefusedBy::Budget | RefusedBy::Server, budgets @ [_, _, ..]) => BlockCause::MultiplePdbs {
            names: budgets.iter().map(crate::objects::Budget::path).collect(),
        },
        _ => BlockCause::ApiError { message },
    }
}

/// Returns why a terminating pod is still there, or `None` if it is about to disappear.
fn deletion_cause(
    deletion: &Deletion,
    is_kubelet_down: bool,
    now: Timestamp,
) -> Option<BlockCause> {
    if deletion.is_held_by_finalizers() {
        Some(BlockCause::Finalizers {
            names: deletion.finalizers.clone(),
        })
    } else if is_kubelet_down {
        Some(BlockCause::KubeletDown)
    } else if now.duration_since(deletion.due) > REMOVAL_TIME {
        Some(BlockCause::StuckTerminating)
    } else if deletion.grace_seconds > DEFAULT_GRACE_SECONDS {
        Some(BlockCause::GracePeriod {
            seconds: deletion.grace_seconds,
        })
    } else {
        None
    }
}
