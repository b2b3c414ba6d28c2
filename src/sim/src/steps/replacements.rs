//! The model of how a drain waits for replacements: `replacements-lib.sh` and `drain-next-pods.awk`.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_planner::plan::procedures::gates::{BATCH, PACED};
use pooldeck_state::run::{BlockCause, BlockedPod};

use super::{ScriptCall, drain::is_forced, gates};
use crate::cluster::{PodController, SimCluster, SimDrain, SimPod};

/// How long a replacement must keep failing before the drain stops.
const FAILURE_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);

/// The pods of one workload.
#[derive(Default)]
struct PodCounts {
    total: usize,
    ready: usize,
    /// The Ready pods outside the batch.
    elsewhere: usize,
    pending: usize,
}

/// What a drain does in one round.
#[derive(Default)]
pub(super) struct NextPods {
    /// Indices of the pods to evict.
    pub evict: Vec<usize>,
    pub is_waiting: bool,
    /// The failing workloads and closed gates that it waits for.
    pub harm: Vec<BlockedPod>,
    /// Whether that harm has lasted too long.
    pub must_stop: bool,
}

/// Returns this run's record of the drain of `node`.
pub(super) fn record<'a>(
    cluster: &'a SimCluster,
    call: &ScriptCall,
    node: &str,
) -> Option<&'a SimDrain> {
    cluster
        .drains
        .get(node)
        .filter(|drain| drain.run == call.env("POOLDECK_RUN"))
}

/// Decides which of the node's `remaining` pods are evicted now, and updates the drain's record.
pub(super) fn next_pods(
    cluster: &mut SimCluster,
    call: &ScriptCall,
    remaining: &[usize],
    now: Timestamp,
) -> NextPods {
    let mut candidates = remaining.to_vec();
    candidates.retain(|index| cluster.pods[*index].terminates_at.is_none());
    let stage_of = |index: &usize| stage(cluster, call, &cluster.pods[*index]);
    let current = candidates.iter().map(stage_of).min().unwrap_or(0);
    candidates.retain(|index| stage_of(index) == current);

    let mut next = NextPods::default();
    if !call.is_set(PACED) {
        next.evict = candidates;
        return next;
    }

    let node = call.env("POOLDECK_NODE");
    let removes = call.is_set("POOLDECK_REMOVES");
    let counts = count_pods(cluster, call, now);
    let mut drain = record(cluster, call, node).cloned().unwrap_or_default();
    call.env("POOLDECK_RUN").clone_into(&mut drain.run);

    let mut awaited = BTreeMap::new();
    for (workload, before) in &drain.ready_before {
        let Some(pods) = counts.get(workload.as_str()) else {
            continue;
        };
        let needed = needed(call, workload, *before, pods);
        if pods.ready < needed && (removes || current > 0) {
            awaited.insert(workload.clone(), (pods.ready, needed));
        }
    }
    if current > 0 && !awaited.is_empty() {
        candidates.clear();
    }

    for index in candidates {
        let pod = &cluster.pods[index];
        let workload = &pod.workload;
        if let Some(pods) = counts.get(workload.as_str())
            && cluster.is_ready(pod, now)
        {
            let before = ready_before(cluster, call, workload).unwrap_or(pods.ready);
            let needed = needed(call, workload, before, pods);
            let is_paced = before > 1 && needed > 0 && pods.elsewhere == 0;
            if is_paced && pods.ready < needed {
                awaited.insert(workload.clone(), (pods.ready, needed));
                continue;
            }
            if is_paced
                && next
                    .evict
                    .iter()
                    .any(|other| cluster.pods[*other].workload == *workload)
            {
                continue;
            }
            drain.ready_before.insert(workload.clone(), before);
        }
        next.evict.push(index);
    }

    for (workload, (ready, needed)) in &awaited {
        if let Some(reason) = gates::failure_reason(cluster, workload) {
            let message = format!("{ready} of {needed} pods are Ready; {reason}");
            next.harm.push(missing_replacement(workload, message));
        }
    }
    let mut timeout = FAILURE_TIMEOUT;
    if removes && remaining.is_empty() && awaited.is_empty() {
        next.harm.extend(closed_gate(cluster, call));
        timeout = SignedDuration::from_secs(call.env("POOLDECK_GATE_TIMEOUT").parse().unwrap_or(0));
    }

    // If the run is resumed after a stop, the wait starts again.
    let since = drain.harm_since.unwrap_or(now);
    next.is_waiting = !awaited.is_empty() || !next.harm.is_empty();
    next.must_stop = !next.harm.is_empty() && now.duration_since(since) >= timeout;
    drain.harm_since = (!next.harm.is_empty() && !next.must_stop).then_some(since);
    drain.is_done = remaining.is_empty() && !next.is_waiting;
    cluster.drains.insert(node.to_owned(), drain);
    next
}

/// Returns when a pod is evicted. The less of an eviction an uncordon can undo, the later it comes.
fn stage(cluster: &SimCluster, call: &ScriptCall, pod: &SimPod) -> u8 {
    let is_lost = pod.owner == PodController::None || excused(call, &pod.workload) > 0;
    if !is_lost && !pod.local {
        0
    } else if cluster.budgets.contains_key(&pod.workload) {
        1
    } else if is_lost {
        3
    } else {
        2
    }
}

/// Counts the pods of each Deployment.
fn count_pods<'a>(
    cluster: &'a SimCluster,
    call: &ScriptCall,
    now: Timestamp,
) -> BTreeMap<&'a str, PodCounts> {
    let batch: Vec<_> = call.env(BATCH).split(' ').collect();
    let mut all = BTreeMap::<_, PodCounts>::new();
    for pod in cluster
        .pods
        .iter()
        .filter(|pod| pod.owner == PodController::Deployment)
    {
        let counts = all.entry(pod.workload.as_str()).or_default();
        counts.total += 1;
        match &pod.node {
            None => counts.pending += 1,
            Some(node) if cluster.is_ready(pod, now) => {
                counts.ready += 1;
                counts.elsewhere += usize::from(!batch.contains(&node.as_str()));
            }
            Some(_) => (),
        }
    }
    all
}

/// Returns the workload's Ready pods before any drain of the batch evicted one.
fn ready_before(cluster: &SimCluster, call: &ScriptCall, workload: &str) -> Option<usize> {
    call.env(BATCH)
        .split(' ')
        .filter_map(|node| {
            record(cluster, call, node)?
                .ready_before
                .get(workload)
                .copied()
        })
        .max()
}

/// Returns how many Ready pods the drain waits for.
fn needed(call: &ScriptCall, workload: &str, before: usize, pods: &PodCounts) -> usize {
    let waits_for_node = pods.pending > 0 && !call.is_set("POOLDECK_REMOVES");
    if waits_for_node || is_forced(call, &missing_replacement(workload, String::new())) {
        return 0;
    }
    before
        .min(pods.total)
        .saturating_sub(excused(call, workload))
}

/// Returns how many of the workload's pods the preview expects to have no replacement.
fn excused(call: &ScriptCall, workload: &str) -> usize {
    let name = workload.replacen('/', "/Deployment/", 1);
    gates::predicted(call.env("POOLDECK_PREDICTED_LOSSES"), &name)
        + gates::predicted(call.env("POOLDECK_PREDICTED_WAITS"), &name)
}

fn missing_replacement(workload: &str, message: String) -> BlockedPod {
    let (_, name) = workload.split_once('/').unwrap_or_default();
    BlockedPod {
        pod: workload.to_owned(),
        owner: format!("Deployment {name}"),
        cause: BlockCause::Replacement { message },
    }
}

fn closed_gate(cluster: &SimCluster, call: &ScriptCall) -> Option<BlockedPod> {
    let node = call.env("POOLDECK_NODE");
    let message = gates::closed_pool_gates(cluster, call).into_iter().next()?;
    let report = BlockedPod {
        pod: node.to_owned(),
        owner: format!("Node {node}"),
        cause: BlockCause::ClosedGate { message },
    };
    (!is_forced(call, &report)).then_some(report)
}
