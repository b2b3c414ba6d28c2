//! Tracks blocked drains, as reported by the drain script.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{ClusterStatus, ServerName, cluster::blocked_pod::BlockedPod};
use pooldeck_planner::{
    plan::{IfBlocked, OnFailure, Step, StepId, format},
    steps::NodeEffect,
};

use super::{
    BlockCause, Direction, EventKind, RecordedAnswer, Reply, Run, StepProgress, StepState,
};

/// How many causes of a blocked drain a one-line description names.
pub(super) const LISTED_CAUSES: usize = 3;

/// The latest report from a blocked drain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainReport {
    /// Start of the current uninterrupted block.
    pub since: Timestamp,
    /// In the order reported.
    pub pods: Vec<BlockedPod>,
}

/// A blocked drain, with the details an operator needs to answer it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockedDrain<'a> {
    pub step: StepId,
    pub server: &'a ServerName,
    pub since: Timestamp,
    pub pods: &'a [BlockedPod],
    /// When retries stop. `None` while the drain waits for an operator.
    pub until: Option<Timestamp>,
    /// What happens at `until`.
    pub on_timeout: IfBlocked,
    /// Whether the drain has stopped, and the run has removed its cordon.
    pub is_uncordoned: bool,
}

impl BlockedDrain<'_> {
    /// Returns a summary such as `s11 drain blocked by PDB db/pg`.
    pub fn describe(&self) -> String {
        let (server, causes) = (self.server, self.causes());
        if self.is_uncordoned {
            return format!("{server} uncordoned; drain stopped by {causes}");
        }
        format!("{server} drain blocked by {causes}")
    }

    /// Returns whether the evictions have left a workload unavailable or a gate closed.
    pub fn has_done_harm(&self) -> bool {
        self.pods.iter().any(|pod| pod.cause.follows_eviction())
    }

    /// Names a few distinct causes.
    pub fn causes(&self) -> String {
        let labels: BTreeSet<_> = self.pods.iter().map(|pod| pod.cause.label()).collect();
        format::list(&labels, LISTED_CAUSES)
    }

    /// Returns a key for each blocker of this drain, such as a PDB or a finalizer. Forcing the
    /// drain bypasses the blockers with these keys.
    pub fn overrides(&self) -> BTreeSet<String> {
        self.pods.iter().map(BlockedPod::override_key).collect()
    }

    /// Previews `overrides`: each effect with its pod count, and then each pod.
    pub fn force_preview(&self, overrides: &BTreeSet<String>) -> Vec<String> {
        let forced: Vec<_> = self
            .pods
            .iter()
            .filter(|pod| overrides.contains(&pod.override_key()))
            .collect();

        let mut counts = BTreeMap::<_, usize>::new();
        for pod in &forced {
            let noun = match pod.cause {
                BlockCause::Replacement { .. } | BlockCause::LastReadyPod { .. } => "workload",
                BlockCause::ClosedGate { .. } => "node",
                _ => "pod",
            };
            *counts
                .entry((pod.cause.force_effect(), pod.cause.label(), noun))
                .or_default() += 1;
        }

        let effects = counts.into_iter().map(|((effect, cause, noun), count)| {
            format!("{} ({cause}): {effect}", format::count(count, noun))
        });
        let pods = forced.iter().map(|pod| format!("- {pod}"));
        effects.chain(pods).collect()
    }

    /// Describes what happens if the timeout expires without an answer.
    pub fn timeout_effect(&self) -> String {
        let server = self.server;
        let mut causes = self.pods.iter().map(|pod| &pod.cause);
        let awaits_new_pod = causes.any(|cause| matches!(cause, BlockCause::LastReadyPod { .. }));
        match self.on_timeout {
            _ if self.has_done_harm() || awaits_new_pod => {
                format!("{server} is uncordoned, or sooner if pods keep failing")
            }
            IfBlocked::Wait => format!("{server} waits for an operator"),
            IfBlocked::Revert => format!("{server} is uncordoned and stays in its pool"),
            IfBlocked::Suggest => {
                format!("{server} is uncordoned and another server is suggested")
            }
        }
    }

    /// Explains a PDB that cannot recover because the replacement of an evicted pod is
    /// unschedulable.
    pub fn unschedulable_replacement(&self, cluster: &ClusterStatus) -> Option<String> {
        if cluster.pending == 0 {
            return None;
        }

        let warning = cluster.warnings.iter().flatten().find(|warning| {
            warning.reason == "FailedScheduling"
                && self
                    .pods
                    .iter()
                    .any(|blocked| blocked.has_same_owner(&warning.object))
        })?;
        Some(format!(
            "{} is unschedulable: {}",
            warning.object, warning.message
        ))
    }
}

impl Run {
    /// Returns the drains that are currently blocked.
    pub fn blocked_drains(&self) -> impl Iterator<Item = BlockedDrain<'_>> {
        self.blocked.iter().filter_map(|(id, report)| {
            let step = self.plan().step(*id)?;
            let progress = self.progress_of(*id)?;

            // The last report is kept when a drain ends or is abandoned.
            if !progress.is_being_applied() || !self.is_open() || !self.is_advancing(&step.target) {
                return None;
            }

            let needs_operator =
                self.paused.is_some() || self.awaiting_operator.contains(&step.target);
            let until = if needs_operator {
                None
            } else {
                eviction_deadline(step, progress)
            };
            Some(BlockedDrain {
                step: *id,
                server: &step.target,
                since: report.since,
                pods: &report.pods,
                until,
                on_timeout: self.on_timeout(step),
                is_uncordoned: self.stopped_drains.contains(&step.target)
                    && !self.cordoned().contains(&step.target),
            })
        })
    }

    pub fn blocked_drain(&self, server: &ServerName) -> Option<BlockedDrain<'_>> {
        self.blocked_drains().find(|drain| drain.server == server)
    }

    /// Returns what happens when a drain times out. An operator's answer overrides the plan.
    pub(super) fn on_timeout(&self, drain: &Step) -> IfBlocked {
        let chose_wait = self
            .answers
            .iter()
            .any(|answer| answer.server == drain.target && answer.reply == Reply::Wait);
        if chose_wait || drain.policy.on_failure == OnFailure::Pause {
            IfBlocked::Wait
        } else {
            self.plan().policy.if_blocked
        }
    }

    /// Returns whether this report equals the one already recorded.
    pub fn is_reported(&self, step: StepId, pods: &[BlockedPod]) -> bool {
        match self.blocked.get(&step) {
            Some(report) => report.pods == pods,
            None => pods.is_empty(),
        }
    }

    fn is_overridden(&self, server: &ServerName, pod: &BlockedPod) -> bool {
        self.answers
            .iter()
            .any(|answer| answer.overrides(server, pod))
    }

    /// Records a report. Forced pods are dropped, since an attempt that predates the override
    /// still reports them.
    fn record_blocked(&mut self, step: StepId, pods: &[BlockedPod], at: Timestamp) {
        let mut pods = pods.to_vec();
        if let Some(drain) = self.plan().step(step) {
            pods.retain(|pod| !self.is_overridden(&drain.target, pod));
        }
        if pods.is_empty() {
            self.blocked.remove(&step);
            return;
        }

        // An existing report keeps its start time.
        let fresh = DrainReport {
            since: at,
            pods: Vec::new(),
        };
        self.blocked.entry(step).or_insert(fresh).pods = pods;
    }

    /// Applies a `Blocked` or `Answered` event, and ignores any other.
    pub(super) fn apply_drain_event(&mut self, kind: &EventKind, at: Timestamp) {
        match kind {
            EventKind::Blocked { step, pods } => self.record_blocked(*step, pods, at),
            EventKind::Answered { server, by, reply } => self.record_answer(server, by, reply, at),
            _ => (),
        }
    }

    /// Records an operator's answer, and applies it to the server's drain.
    fn record_answer(&mut self, server: &ServerName, by: &str, reply: &Reply, at: Timestamp) {
        let drain = self.steps_on(server).find(|(step, _)| step.evicts());
        let attempts = drain.map_or(0, |(_, progress)| progress.attempt_times.len());
        let drain_id = drain.map(|(step, _)| step.id);
        self.answers.push(RecordedAnswer {
            at,
            by: by.to_owned(),
            server: server.clone(),
            reply: reply.clone(),
            attempts,
        });

        // Recording the last report again drops the pods that this answer forces.
        if let Some(id) = drain_id
            && let Some(report) = self.blocked.get(&id)
        {
            let pods = report.pods.clone();
            self.record_blocked(id, &pods, at);
        }

        if reply.restarts_timeout() {
            self.restart_timeouts(Some(server), at);
        }
    }

    /// Returns whether the running attempt of a drain or a wait should be stopped instead of awaited, because
    /// it was skipped, cancelled or given new instructions. A rollback also ends a power cut early.
    pub fn should_interrupt(&self, step: &Step) -> bool {
        if step.policy.power_off_s.is_some() {
            // Only the first attempt cuts the power.
            return self.rollback.is_some()
                && self
                    .progress_of(step.id)
                    .is_some_and(|progress| progress.attempt == 1);
        }

        match step.effect() {
            NodeEffect::Evicts => {
                self.step_direction(step) != Direction::Forward || self.is_outdated(step)
            }
            NodeEffect::Holds => self.should_end_hold(step),
            _ => false,
        }
    }

    /// Returns the servers whose drain, or the wait before it, has started and is still being attempted.
    pub(super) fn draining(&self) -> impl Iterator<Item = &ServerName> {
        self.progress()
            .filter(|(step, progress)| {
                (step.evicts() || step.precedes_drain())
                    && progress.is_being_applied()
                    && !self.is_excluded(&step.target)
            })
            .map(|(step, _)| &step.target)
    }

    /// Returns whether the running attempt predates an answer that restarted the timeout. Its
    /// failure is then not final.
    pub(super) fn is_outdated(&self, step: &Step) -> bool {
        let Some(progress) = self.progress_of(step.id) else {
            return false;
        };
        // Otherwise an attempt that fails before it starts would be retried forever.
        if progress.state != StepState::Running {
            return false;
        }

        // Compare attempt counts, since an attempt and an answer can share a timestamp.
        let attempts = progress.attempt_times.len();
        self.answers.iter().any(|answer| {
            answer.server == step.target
                && answer.reply.restarts_timeout()
                && answer.attempts == attempts
        })
    }
}

/// Returns the eviction timeout that the drain script enforces.
fn eviction_timeout(step: &Step) -> SignedDuration {
    let seconds = step
        .env
        .get("POOLDECK_DEADLINE")
        .and_then(|text| text.parse().ok())
        .unwrap_or_else(|| step.timeout_s.into());
    SignedDuration::from_secs(seconds)
}

/// Returns when a drain times out, or `None` if it has not started or that time overflows.
fn eviction_deadline(step: &Step, progress: &StepProgress) -> Option<Timestamp> {
    let start = progress.started_at?.checked_add(progress.grace).ok()?;
    start.checked_add(eviction_timeout(step)).ok()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pooldeck_model::cluster::{blocked_pod::BlockCause, cluster_health::WarningEvent};
    use pooldeck_planner::plan::{IfBlocked, StepId};

    use super::*;

    #[test]
    fn reports_unschedulable_replacement_pod() {
        let blocked = [BlockedPod {
            pod: "db/pg-1".to_owned(),
            owner: "StatefulSet pg".to_owned(),
            cause: BlockCause::Pdb {
                name: "db/pg".to_owned(),
                ready: 1,
                total: 2,
                unhealthy: false,
            },
        }];
        let server = "s11".parse().unwrap();
        let drain = BlockedDrain {
            step: StepId(0),
            server: &server,
            since: Timestamp::UNIX_EPOCH,
            pods: &blocked,
            until: None,
            on_timeout: IfBlocked::Revert,
            is_uncordoned: false,
        };
        let cluster = |pending, object: &str, reason: &str| ClusterStatus {
            pending,
            warnings: Some(vec![WarningEvent {
                reason: reason.to_owned(),
                object: object.to_owned(),
                message: "0/3 nodes are available: 3 Insufficient cpu".to_owned(),
                count: 4,
                last: Timestamp::UNIX_EPOCH,
            }]),
            ..ClusterStatus::default()
        };
        let actual =
            drain.unschedulable_replacement(&cluster(1, "pod db/pg-0", "FailedScheduling"));
        let expected = "pod db/pg-0 is unschedulable: 0/3 nodes are available: 3 Insufficient cpu";
        assert_eq!(actual.as_deref(), Some(expected));
        // Already scheduled, another namespace, another owner, the blocked pod itself, an unrelated
        // warning.
        for (pending, object, reason) in [
            (0, "pod db/pg-0", "FailedScheduling"),
            (1, "pod web/pg-0", "FailedScheduling"),
            (1, "pod db/shop-0", "FailedScheduling"),
            (1, "pod db/pg-1", "FailedScheduling"),
            (1, "pod db/pg-0", "BackOff"),
        ] {
            assert_eq!(
                drain.unschedulable_replacement(&cluster(pending, object, reason)),
                None
            );
        }
    }
}
