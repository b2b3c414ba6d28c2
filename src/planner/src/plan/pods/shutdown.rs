//! Gives a shutdown's steps time for the pods' grace periods, and predicts which pods are at risk.
//!
//! A shutdown evicts nothing. Each pod stops on its node and starts there again, unless it has
//! `restartPolicy: Never`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use pooldeck_model::{
    ClusterStatus,
    cluster::{
        scheduling::{PodTemplate, Workload},
        termination::is_service_namespace,
    },
};

use super::{Concern, WorkloadImpact, WorkloadResult};
use crate::{
    plan::{PlanSummary, Step, format::list},
    steps::Action,
};

/// The grace period that is assumed if the pods were not observed, in seconds.
const UNOBSERVED_GRACE_S: u32 = 3600;
/// The preview mentions a longer grace period than this, in seconds.
const LONG_GRACE_S: u32 = 600;
/// `fleet shutdown` shows only the cautions and no table, so they name more workloads than usual.
const LISTED_WORKLOADS: usize = 20;

/// Returns the timeout that lets a step with `action` wait for the longest grace period in the pool.
pub(crate) fn timeout(action: Action, cluster: Option<&ClusterStatus>) -> u32 {
    let longest = match cluster.filter(|cluster| has_observed_pods(cluster)) {
        None => Some(UNOBSERVED_GRACE_S),
        // A pod can move to any node before the run starts.
        Some(cluster) => cluster
            .templates
            .iter()
            .filter(|pod| stopped_by(pod) == action)
            .map(|pod| pod.termination.grace_seconds)
            .max(),
    };
    let needed = longest
        .unwrap_or(0)
        .saturating_add(reserve(action, u32::MAX));
    needed.max(action.spec().timeout_s)
}

/// Returns how many seconds `step` gives a pod before it kills the pod's containers.
pub(crate) fn grace_limit(step: &Step) -> u32 {
    step.timeout_s - reserve(step.action, step.timeout_s)
}

/// Returns the part of a timeout that is kept for flushing the disks, or for the operating system.
fn reserve(action: Action, timeout_s: u32) -> u32 {
    match action {
        Action::StopPods => timeout_s.div_ceil(3).min(200),
        _ => (timeout_s - timeout_s / 3).min(540),
    }
}

fn has_observed_pods(cluster: &ClusterStatus) -> bool {
    // Every cluster has system pods.
    !cluster.templates.is_empty()
}

fn stopped_by(pod: &PodTemplate) -> Action {
    if is_service_namespace(&pod.workload.namespace) {
        Action::PowerOff
    } else {
        Action::StopPods
    }
}

/// Adds the workloads that `steps` put at risk to the preview.
pub(crate) fn describe(summary: &mut PlanSummary, cluster: Option<&ClusterStatus>, steps: &[Step]) {
    let Some(cluster) = cluster.filter(|cluster| has_observed_pods(cluster)) else {
        summary.unknown.push(
            "the pods were not observed; any with `restartPolicy: Never` will not start again, and any may be killed before its grace period ends"
                .to_owned(),
        );
        return;
    };

    let mut workloads: BTreeMap<&Workload, WorkloadImpact> = BTreeMap::new();
    let mut longest_wait = None;
    let mut in_memory = BTreeSet::new();
    for (pod, count, limit) in stopped_pods(cluster, steps) {
        let wait = pod.termination.grace_seconds.min(limit);
        longest_wait = longest_wait.max(Some((wait, &pod.workload)));

        if pod.termination.has_files_in_memory {
            in_memory.insert(&pod.workload);
        }

        let impact = workloads.entry(&pod.workload).or_default();
        impact.pods += count;
        for concern in [
            restart_concern(pod, count),
            grace_concern(pod, count, limit),
        ] {
            add_concern(&mut impact.other_concerns, concern);
        }
    }

    let mut at_risk: Vec<_> = workloads
        .into_iter()
        .filter(|(_, impact)| !impact.other_concerns.is_empty())
        .map(|(workload, impact)| WorkloadImpact {
            workload: workload.clone(),
            stops_in_place: true,
            ..impact
        })
        .collect();
    at_risk.sort_by_cached_key(WorkloadImpact::result);
    summary.cautions.extend(cautions(&at_risk));
    summary.pods.stopped = at_risk;

    if !in_memory.is_empty() {
        summary.cautions.push(format!(
            "these workloads lose the files in their emptyDir volumes with `medium: Memory`: {}",
            list(in_memory, LISTED_WORKLOADS)
        ));
    }

    if let Some((seconds, workload)) = longest_wait
        && seconds > LONG_GRACE_S
    {
        summary.cautions.push(format!(
            "the run waits up to {} for {workload} to stop; `--deadline` limits that",
            duration(seconds)
        ));
    }
}

/// Returns each template that a step stops, with its number of pods and the step's [`grace_limit`].
fn stopped_pods<'a>(
    cluster: &'a ClusterStatus,
    steps: &[Step],
) -> Vec<(&'a PodTemplate, u32, u32)> {
    let mut stopped = Vec::new();
    for step in steps {
        let Some(node) = cluster.nodes.get(step.target.as_str()) else {
            continue;
        };
        for (pod, count) in cluster.pods_on(node) {
            if stopped_by(pod) == step.action {
                stopped.push((pod, count, grace_limit(step)));
            }
        }
    }
    stopped
}

/// Returns why `count` pods of a template may not run again.
fn restart_concern(pod: &PodTemplate, count: u32) -> Option<Concern> {
    let workload = &pod.workload;
    if pod.terminating {
        return None;
    }

    // A Job counts both a failed pod and a restarted container against its `backoffLimit`.
    if workload.is_job() {
        let reason = "its work starts again if the Job has a retry left";
        return Some(Concern::new(WorkloadResult::Uncertain, count, reason));
    }
    if !pod.termination.never_restarts {
        return None;
    }

    if workload.is_bare_pod() {
        let reason = "it has `restartPolicy: Never`";
        return Some(Concern::new(WorkloadResult::CannotStart, count, reason));
    }
    let reason = format!(
        "the pod fails, and its {} decides whether it is recreated",
        workload.kind
    );
    Some(Concern::new(WorkloadResult::Uncertain, count, reason))
}

/// Returns a concern if `limit` seconds are less than the grace period of the template's pods.
fn grace_concern(pod: &PodTemplate, count: u32, limit: u32) -> Option<Concern> {
    // Static pods have the default grace period, but the control plane stops within seconds.
    let grace = pod.termination.grace_seconds;
    if grace <= limit || pod.workload.kind == "Node" {
        return None;
    }

    let reason = format!(
        "gets {} of its {} grace period",
        duration(limit),
        duration(grace)
    );
    Some(Concern::new(WorkloadResult::MayBeKilled, count, reason))
}

/// Adds `concern` to a workload's list, which has one entry for each result.
fn add_concern(concerns: &mut Vec<Concern>, concern: Option<Concern>) {
    let Some(concern) = concern else { return };
    match concerns
        .iter_mut()
        .find(|known| known.result == concern.result)
    {
        Some(known) => known.pods += concern.pods,
        None => concerns.push(concern),
    }
}

/// Summarizes the table of workloads.
fn cautions(at_risk: &[WorkloadImpact]) -> Vec<String> {
    let headlines = [
        (
            WorkloadResult::CannotStart,
            "these pods will not start again, and lose their emptyDir data",
        ),
        (
            WorkloadResult::Uncertain,
            "these workloads are interrupted, and may not start again",
        ),
        (
            WorkloadResult::MayBeKilled,
            "the deadline shortens the grace period of these workloads",
        ),
    ];

    let mut cautions = Vec::new();
    for (result, headline) in headlines {
        let affected = at_risk.iter().filter(|impact| impact.pods_with(result) > 0);
        let names = list(affected.map(|impact| &impact.workload), LISTED_WORKLOADS);
        if !names.is_empty() {
            cautions.push(format!("{headline}: {names}"));
        }
    }
    cautions
}

fn duration(seconds: u32) -> String {
    format!("{:#}", SignedDuration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_and_pods_that_never_restart_are_at_risk() {
        for (kind, never_restarts, expected) in [
            ("Pod", false, None),
            ("Pod", true, Some(WorkloadResult::CannotStart)),
            ("Job", false, Some(WorkloadResult::Uncertain)),
            ("Workflow", true, Some(WorkloadResult::Uncertain)),
            ("StatefulSet", false, None),
        ] {
            let mut pod = PodTemplate {
                workload: Workload::new(kind, "ml/train"),
                ..PodTemplate::default()
            };
            pod.termination.never_restarts = never_restarts;
            let result = restart_concern(&pod, 1).map(|concern| concern.result);
            assert_eq!(result, expected, "{kind}");
        }
    }
}
