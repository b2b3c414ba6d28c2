//! The model of drain.sh. It respects PDBs unless overridden and loses only data that the operator
//! confirmed.

use std::time::Duration;

use jiff::Timestamp;
use pooldeck_model::{cluster::blocked_pod::PodLoss, script::script_output::RecordTag};
use pooldeck_state::run::{BlockCause, BlockedPod};

use super::{
    ScriptCall, ScriptExit, Shell,
    node::{cluster, require_same_node, retryable},
    replacements,
};
use crate::{
    cluster::{PodController, SimCluster, SimPod, saturating_u32},
    simulator::SimState,
};

/// An attempt without progress for this long ends with a temporary failure.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Lets evicted pods terminate at any clock speedup.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time without progress before blocked pods are reported.
const REPORT_DELAY: Duration = Duration::from_secs(3);
const TERMINATION_TIME: Duration = Duration::from_millis(700);

/// Returns the indices of the pods to evict from a node.
fn evictable(cluster: &SimCluster, name: &str) -> Vec<usize> {
    let pods = cluster.pods.iter().enumerate();
    pods.filter(|(_, pod)| pod.node.as_deref() == Some(name) && pod.owner != PodController::Node)
        .map(|(index, _)| index)
        .collect()
}

/// Fails if the node is not cordoned, because evicted pods could be rescheduled onto it.
fn require_cordon(cluster: &SimCluster, name: &str) -> Result<(), ScriptExit> {
    let node = cluster.nodes.get(name);
    if node.is_none_or(|node| node.cordoned.is_some()) {
        return Ok(());
    }
    let message = format!("node `{name}` was uncordoned during the drain");
    Err(ScriptExit::retry(&message))
}

pub fn is_drained(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_NODE");
    let cluster = cluster(world, call)?;
    require_cordon(cluster, name)
        .map_err(|_| ScriptExit::unsatisfied("the node is schedulable"))?;
    let left = evictable(cluster, name).len();
    ScriptExit::require(left == 0, &format!("{left} pods are on node `{name}`"))?;

    let record = replacements::record(cluster, call, name);
    ScriptExit::require(
        record.is_none_or(|drain| drain.is_done),
        "the evicted workloads are not verified yet",
    )
}

/// Runs one attempt of a drain: evicts pods in rounds until the node is empty, the drain's deadline
/// has passed, or no pod has left for a while.
pub async fn drain(shell: &Shell) -> Result<(), ScriptExit> {
    let name = shell.env("POOLDECK_NODE").to_owned();
    let idle_timeout = shell.sim.clock.scaled(IDLE_TIMEOUT).max(MIN_IDLE_TIMEOUT);
    let mut previously_left = usize::MAX;
    let mut idle_since = shell.sim.clock.now();
    let mut reported = Vec::new();

    loop {
        let round = shell.world(|world| evict_round(world, &shell.call))?;
        let now = shell.sim.clock.now();
        for line in &round.evicted {
            shell.print(line);
        }
        if round.left == 0 && !round.is_waiting {
            shell.print(&format!("node {name} is drained"));
            return Ok(());
        }
        if round.left != previously_left {
            previously_left = round.left;
            idle_since = now;
        }

        if let Some(harm) = &round.stopped_by {
            round.print_blocked(shell);
            let message = format!("the pool did not recover from the drain\n{harm}");
            return Err(ScriptExit::fail(&message, "repair the workload"));
        }
        if round.timed_out {
            round.print_blocked(shell);
            let message = format!(
                "the drain timed out after {} s",
                shell.env("POOLDECK_DEADLINE")
            );
            return Err(ScriptExit::fail(
                &message,
                "fix what holds the remaining pods",
            ));
        }

        // The captain records the causes when an attempt ends, and then starts the next one.
        let idle = now.duration_since(idle_since).unsigned_abs();
        if idle >= idle_timeout {
            round.print_blocked(shell);
            let message = format!("node `{name}` is not drained yet");
            return Err(ScriptExit::in_progress(&message));
        }

        if idle >= shell.sim.clock.scaled(REPORT_DELAY) && round.blocked != reported {
            round.print_blocked(shell);
            reported = round.blocked;
        }
        shell.sim.clock.sleep(Duration::from_millis(300)).await;
    }
}

/// The result of one pass over a node's pods.
struct EvictionRound {
    /// The pods that have yet to leave, including those that are terminating.
    left: usize,
    /// A line of output for each pod that this round evicted.
    evicted: Vec<String>,
    blocked: Vec<BlockedPod>,
    timed_out: bool,
    /// Whether the drain waits for a replacement or a gate.
    is_waiting: bool,
    stopped_by: Option<BlockedPod>,
}

impl EvictionRound {
    fn print_blocked(&self, shell: &Shell) {
        shell.print(&RecordTag::Pod.record(&format!("pods remaining: {}", self.left)));
        for pod in &self.blocked {
            shell.print(&pod.to_line());
        }
    }
}

/// Tries once to evict each pod that may leave the node now.
fn evict_round(world: &mut SimState, call: &ScriptCall) -> Result<EvictionRound, ScriptExit> {
    let now = world.now();
    let cluster = cluster(world, call).map_err(retryable)?;
    let name = call.env("POOLDECK_NODE");
    require_same_node(cluster, call)?;
    require_cordon(cluster, name)?;

    let run = call.env("POOLDECK_RUN");
    let limit = call.env("POOLDECK_DEADLINE").parse().unwrap_or(600);
    let since = begin_drain(cluster, name, run, now);
    let pods = evictable(cluster, name);
    let mut round = EvictionRound {
        left: pods.len(),
        evicted: Vec::new(),
        blocked: unconfirmed_losses(cluster, &pods, call),
        timed_out: now.duration_since(since).as_secs() >= limit,
        is_waiting: false,
        stopped_by: None,
    };

    // If any pod would lose data without the operator's consent, nothing is evicted.
    if !round.blocked.is_empty() {
        return Ok(round);
    }

    let next = replacements::next_pods(cluster, call, &pods, now);
    round.is_waiting = next.is_waiting;
    if next.must_stop {
        round.stopped_by = next.harm.first().cloned();
    }

    let mut losses = Vec::new();
    for index in next.evict {
        let pod = cluster.pods[index].clone();
        match try_evict(cluster, index, now).map_err(|cause| held(&pod, cause)) {
            Ok(()) => {
                if pod.named().loses_data() && !is_forced(call, &data_loss(&pod)) {
                    losses.push((run.to_owned(), pod.named().workload_key()));
                }
                let line = format!("{} evicted", pod.name);
                round.evicted.push(RecordTag::Pod.record(&line));
            }
            Err(held) if is_forced(call, &held) => {
                cluster.pods[index].terminates_at =
                    Some(now.checked_add(TERMINATION_TIME).unwrap_or(now));
                let line = format!("{} forced by the operator", pod.name);
                round.evicted.push(RecordTag::Pod.record(&line));
            }
            Err(held) => round.blocked.push(held),
        }
    }

    round.blocked.extend(next.harm);
    world.data_losses.extend(losses);
    Ok(round)
}

/// Returns when the run's first attempt began, from which the deadline counts. That time is stored on
/// the Node, because a retry may use another control plane.
fn begin_drain(cluster: &mut SimCluster, name: &str, run: &str, now: Timestamp) -> Timestamp {
    let Some(node) = cluster.nodes.get_mut(name) else {
        return now;
    };
    if let Some((by, since)) = &node.drain
        && by == run
    {
        return *since;
    }

    node.drain = Some((run.to_owned(), now));
    now
}

/// Evicts the pod at `index`, unless an injected hold or its PDB prevents that.
fn try_evict(cluster: &mut SimCluster, index: usize, now: Timestamp) -> Result<(), BlockCause> {
    if let Some(cause) = cluster.holds.get(&cluster.pods[index].workload) {
        return Err(cause.clone());
    }

    cluster.evict(index, TERMINATION_TIME, now).map_err(|name| {
        let (ready, total) = cluster.ready_count(&name, now);
        BlockCause::Pdb {
            name,
            ready: saturating_u32(ready),
            total: saturating_u32(total),
            unhealthy: ready == 0,
        }
    })
}

/// Returns the pods whose data loss the operator has not confirmed.
fn unconfirmed_losses(cluster: &SimCluster, pods: &[usize], call: &ScriptCall) -> Vec<BlockedPod> {
    let may_lose = call.env("POOLDECK_MAY_LOSE");
    let confirmed = |owner: &str| may_lose == "*" || may_lose.split(' ').any(|word| word == owner);

    pods.iter()
        .map(|index| &cluster.pods[*index])
        .filter(|pod| {
            let named = pod.named();
            pod.terminates_at.is_none() && named.loses_data() && !confirmed(&named.workload_key())
        })
        .map(data_loss)
        .filter(|pod| !is_forced(call, pod))
        .collect()
}

fn data_loss(pod: &SimPod) -> BlockedPod {
    let loss = if pod.owner == PodController::None {
        PodLoss::Bare
    } else {
        PodLoss::Local
    };
    held(pod, BlockCause::DataLoss { loss })
}

fn held(pod: &SimPod, cause: BlockCause) -> BlockedPod {
    BlockedPod {
        pod: pod.name.clone(),
        owner: pod.named().owner.unwrap_or_else(|| "Pod".to_owned()),
        cause,
    }
}

/// Returns whether the operator has overridden the cause that blocks the pod.
pub(super) fn is_forced(call: &ScriptCall, pod: &BlockedPod) -> bool {
    let key = pod.override_key();
    call.env("POOLDECK_OVERRIDE")
        .split(' ')
        .any(|forced| forced == key)
}
