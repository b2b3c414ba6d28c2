//! Decides which workloads to check, and keeps the results. The simulator uses it too.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::Timestamp;
use pooldeck_model::cluster::{
    replacement::{CHECK_LIFETIME, CheckDemand, CheckPurpose, ReplacementCheck},
    scheduling::Workload,
};
use tokio::sync::mpsc;

/// Asks for checks of `workloads` that meet `demand`. Repeating a request has no effect.
#[derive(Debug, Clone)]
pub struct CheckRequest {
    pub workloads: Vec<Workload>,
    pub demand: CheckDemand,
}

/// The requests for one pool.
pub type CheckRequests = mpsc::Receiver<CheckRequest>;

/// The waiting, running and finished checks of one pool.
#[derive(Debug, Default)]
pub struct CheckQueue {
    waiting: BTreeMap<Workload, CheckDemand>,
    running: BTreeSet<Workload>,
    results: BTreeMap<Workload, ReplacementCheck>,
}

impl CheckQueue {
    /// Queues the workloads that have no result that is good enough.
    ///
    /// A workload whose check is running is left out. If that check turns out to be too old, the
    /// captain repeats its request.
    pub fn request(&mut self, request: CheckRequest) {
        for workload in request.workloads {
            let result = self.results.get(&workload);
            let is_answered = result.is_some_and(|check| request.demand.is_met_by(check));
            if !is_answered && !self.running.contains(&workload) {
                self.waiting.insert(workload, request.demand);
            }
        }
    }

    /// Drops the old checks that found nothing, and queues the other old ones again.
    ///
    /// A problem must not be forgotten while it lasts, or automation would select the same server
    /// again. It must not outlast its cause either.
    pub fn expire(&mut self, now: Timestamp) {
        let is_old =
            |check: &ReplacementCheck| CHECK_LIFETIME <= now.duration_since(check.at).abs();
        self.results
            .retain(|_, check| !is_old(check) || !check.findings.is_empty());

        for (workload, check) in &self.results {
            if is_old(check) && !self.running.contains(workload) {
                let demand = CheckDemand::new(CheckPurpose::Preview, now);
                self.waiting.insert(workload.clone(), demand);
            }
        }
    }

    /// Returns the workloads to check now, each with the demand of its request. The caller must
    /// [record](Self::record) a result for each.
    pub fn take_due(&mut self) -> BTreeMap<Workload, CheckDemand> {
        self.running.extend(self.waiting.keys().cloned());
        std::mem::take(&mut self.waiting)
    }

    pub fn record(&mut self, check: ReplacementCheck) {
        self.running.remove(&check.workload);
        self.results.insert(check.workload.clone(), check);
    }

    pub(super) fn has_result(&self, workload: &Workload) -> bool {
        self.results.contains_key(workload)
    }

    /// Keeps previews from reusing the result of `workload`.
    pub(super) fn record_new_revision(&mut self, workload: &Workload) {
        if let Some(check) = self.results.get_mut(workload) {
            check.has_new_revision = true;
        }
    }

    /// Returns the results, sorted by workload.
    pub fn results(&self) -> Arc<Vec<ReplacementCheck>> {
        Arc::new(self.results.values().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use pooldeck_model::cluster::replacement::{ReplacementFinding, ReplacementProblem};

    use super::*;

    #[test]
    fn each_request_is_checked_once_and_only_problems_are_rechecked() {
        let at = Timestamp::UNIX_EPOCH;
        let [broken, healthy] = ["a/broken", "a/healthy"].map(|path| Workload::new("Job", path));
        let request = CheckRequest {
            workloads: vec![broken.clone(), healthy.clone()],
            demand: CheckDemand::new(CheckPurpose::Run, at),
        };

        let mut queue = CheckQueue::default();
        queue.request(request.clone());
        assert_eq!(queue.take_due().len(), 2);
        queue.request(request.clone());
        assert!(queue.take_due().is_empty());

        let finding = ReplacementFinding {
            problem: ReplacementProblem::Rejected("quota".to_owned()),
            pods: None,
        };
        for (workload, findings) in [(broken.clone(), vec![finding]), (healthy, Vec::new())] {
            queue.record(ReplacementCheck {
                findings,
                ..ReplacementCheck::passed(workload, at)
            });
        }
        queue.request(request);
        assert!(queue.take_due().is_empty());

        queue.expire(at + CHECK_LIFETIME);
        assert_eq!(queue.results().len(), 1);
        let demand = CheckDemand::new(CheckPurpose::Preview, at + CHECK_LIFETIME);
        assert_eq!(queue.take_due(), [(broken, demand)].into());
    }
}
