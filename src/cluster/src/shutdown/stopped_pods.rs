//! Follows the pods that no replica count covers through a shutdown: those of Jobs, and those that no
//! controller replaces.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::cluster::scheduling::Workload;

use crate::{
    api::{ApiResult, ClusterRead, PodQuery},
    cause::{Cause, CauseKind},
    objects::{Job, Phase, Pod},
    state_size::join_lines,
    variables::Variables,
};

/// Excludes the pods of Deployments, `StatefulSet`s and `DaemonSet`s, which are most of a large pool.
const UNREPLICATED: &str =
    "!pod-template-hash,!apps.kubernetes.io/pod-index,!pod-template-generation";

/// A pod as it was before a shutdown. It is stored as the line `WORKLOAD POD ready|unready`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedPod {
    /// Its Job, or the pod itself.
    workload: Workload,
    name: String,
    was_ready: bool,
}

impl StoppedPod {
    pub fn parse_all(text: &str) -> Vec<Self> {
        let parse = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
            [key, name, state] => Some(Self {
                workload: Workload::from_key(key)?,
                name: name.to_owned(),
                was_ready: state == "ready",
            }),
            _ => None,
        };
        text.lines().filter_map(parse).collect()
    }

    pub fn to_text(pods: &[Self]) -> String {
        join_lines(pods.iter().map(|pod| {
            let state = if pod.was_ready { "ready" } else { "unready" };
            let line = format!("{} {} {state}", pod.workload.key(), pod.name);
            (pod.workload.namespace.as_str(), line)
        }))
    }
}

/// Lists the pods to follow: those that are on a node and have not ended.
///
/// For a pool that went down without a record, it adds those that the outage has ended, and that were
/// reported as such after `booted_at`.
pub async fn list(
    api: &dyn ClusterRead,
    booted_at: Option<Timestamp>,
) -> ApiResult<Vec<StoppedPod>> {
    let mut stopped = Vec::new();
    for pod in api
        .pods(PodQuery::default().with_labels(UNREPLICATED))
        .await?
    {
        let workload = pod.replaced_by();
        let is_unreplicated = workload.is_job() || workload.is_bare_pod();
        let was_interrupted = booted_at
            .zip(pod.interrupted_at)
            .is_some_and(|(boot, end)| boot <= end);

        if is_unreplicated && pod.node.is_some() && (pod.is_active() || was_interrupted) {
            stopped.push(StoppedPod {
                workload,
                was_ready: pod.is_ready(),
                name: pod.name,
            });
        }
    }
    Ok(stopped)
}

/// Returns the pods and Jobs of `stopped` that have not returned. The cause of one that still may is empty.
pub async fn find_missing(
    api: &dyn ClusterRead,
    stopped: &[StoppedPod],
    variables: Variables<'_>,
) -> ApiResult<BTreeMap<Workload, Cause>> {
    let mut missing = BTreeMap::new();
    if stopped.is_empty() {
        return Ok(missing);
    }

    let pods = api
        .pods(PodQuery::default().with_labels(UNREPLICATED))
        .await?;
    let pods: BTreeMap<_, _> = pods
        .iter()
        .map(|pod| ((&pod.namespace, &pod.name), pod))
        .collect();
    let jobs = api.jobs(None).await?;
    let jobs: BTreeMap<_, _> = jobs.iter().map(|job| (&job.workload, job)).collect();
    let skipped = variables.words("SKIPPED");

    for before in stopped {
        let workload = &before.workload;
        let pod = pods.get(&(&workload.namespace, &before.name)).copied();

        // This says more than anything about the other pods of its Job.
        if pod.is_some_and(|pod| pod.phase == Phase::Succeeded && pod.interrupted_at.is_some()) {
            let reason =
                "it exited with status 0 during the shutdown, so its work may be unfinished";
            missing.insert(workload.clone(), ended(reason));
            continue;
        }

        let cause = if workload.is_job() {
            judge_job(jobs.get(workload).copied(), before.was_ready)
        } else {
            judge_pod(pod, before.was_ready, &skipped)
        };
        if let Some(cause) = cause {
            missing.entry(workload.clone()).or_insert(cause);
        }
    }
    Ok(missing)
}

fn judge_pod(pod: Option<&Pod>, was_ready: bool, skipped_nodes: &BTreeSet<&str>) -> Option<Cause> {
    let Some(pod) = pod else {
        return Some(ended("it was deleted while the pool was down or starting"));
    };
    if pod.phase == Phase::Failed {
        return Some(ended("it has failed and does not start again; recreate it"));
    }
    if !pod.is_active() {
        return None;
    }

    if let Some(node) = &pod.node
        && skipped_nodes.contains(node.as_str())
    {
        return Some(Cause::new(
            CauseKind::Failed,
            format!("its node {node} is down"),
        ));
    }
    (was_ready && !pod.is_ready()).then(Cause::default)
}

/// A Job replaces a pod that has failed, for as long as it has retries.
fn judge_job(job: Option<&Job>, was_ready: bool) -> Option<Cause> {
    // `ttlSecondsAfterFinished` also deletes a failed Job.
    let Some(job) = job else {
        return Some(ended("the Job was deleted, so its work may be unfinished"));
    };
    if job.has_failed() {
        return Some(ended(
            "the Job failed after its pod was stopped; recreate it",
        ));
    }
    (was_ready && job.wanted > 0 && job.ready == 0).then(Cause::default)
}

fn ended(reason: &str) -> Cause {
    Cause::new(CauseKind::Ended, reason)
}
