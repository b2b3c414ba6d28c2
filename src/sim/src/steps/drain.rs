//! The model of drain.sh. It respects PDBs unless overridden and loses only data that the operator
//! confirmed.

use std::time::Duration;

use pooldeck_model::{cluster::blocked_pod::PodLoss, script::script_output::RecordTag};
use pooldeck_state::run::{BlockCause, BlockedPod};

use super::{
    ScriptCall, ScriptExit, Shell,
    node::{cluster, require_same_node, retryable},
};
use crate::{
    cluster::{PodController, SimCluster, SimPod},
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
        .map(|(n, _)| n)
        .collect()
}

/// Evicted pods could be rescheduled onto an uncordoned node.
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
    ScriptExit::require(left == 0, &format!("{left} pods are on node `{name}`"))
}

pub async fn drain(shell: &Shell) -> Result<(), ScriptExit> {
    let name = shell.env("POOLDECK_NODE").to_owned();
    let idle_timeout = shell.sim.clock.scaled(IDLE_TIMEOUT).max(MIN_IDLE_TIMEOUT);
    let (mut before, mut idle_since) = (usize::MAX, shell.sim.clock.now());
    let mut reported = Vec::new();
    loop {
        let round = shell.world(|world| evict_round(world, &shell.call))?;
        let now = shell.sim.clock.now();
        round.evicted.iter().for_each(|line| shell.print(line));
        if round.left == 0 {
            shell.print(&format!("node {name} is drained"));
            return Ok(());
        }
        if round.left != before {
            (before, idle_since) = (round.left, now);
        }
        let print_blocked = || {
            shell.print(&RecordTag::Pod.record(&format!("pods remaining: {}", round.left)));
            for pod in &round.blocked {
                shell.print(&pod.to_line());
            }
        };
        if round.timed_out {
            print_blocked();
            let message = format!(
                "the drain timed out after {} s",
                shell.env("POOLDECK_DEADLINE")
            );
            return Err(ScriptExit::fail(
                &message,
                "fix what holds the remaining pods",
            ));
        }
        let idle = now.duration_since(idle_since).unsigned_abs();
        if idle >= idle_timeout {
            print_blocked();
            let message = format!("node `{name}` is not drained yet");
            return Err(ScriptExit::in_progress(&message));
        }
        if idle >= shell.sim.clock.scaled(REPORT_DELAY) && round.blocked != reported {
            print_blocked();
            reported = round.blocked;
        }
        shell.sim.clock.sleep(Duration::from_millis(300)).await;
    }
}

struct EvictionRound {
    left: usize,
    evicted: Vec<String>,
    blocked: Vec<BlockedPod>,
    timed_out: bool,
}

fn evict_round(world: &mut SimState, call: &ScriptCall) -> Result<EvictionRound, ScriptExit> {
    let now = world.now();
    let cluster = cluster(world, call).map_err(retryable)?;
    let name = call.env("POOLDECK_NODE");
    require_same_node(cluster, call)?;
    require_cordon(cluster, name)?;
    let (run, limit) = (
        call.env("POOLDECK_RUN"),
        call.env("POOLDECK_DEADLINE").parse().unwrap_or(600),
    );
    let since = cluster.nodes.get_mut(name).map_or(now, |node| {
        let same = node.drain.clone().filter(|(by, _)| by == run);
        node.drain
            .insert(same.unwrap_or_else(|| (run.to_owned(), now)))
            .1
    });
    let pods = evictable(cluster, name);
    let (mut evicted, mut blocked) = (Vec::new(), unconfirmed_losses(cluster, &pods, call));
    let mut losses = Vec::new();
    let unconfirmed = !blocked.is_empty();
    // Pods that lose data are evicted last.
    let loses_nothing = |pod: &SimPod| pod.terminates_at.is_none() && !pod.named().loses_data();
    let any = pods.iter().any(|it| loses_nothing(&cluster.pods[*it]));
    let evict_now = |it: &&usize| !unconfirmed && (!any || loses_nothing(&cluster.pods[**it]));
    let first: Vec<usize> = pods.iter().filter(evict_now).copied().collect();
    for number in &first {
        let pod = cluster.pods[*number].clone();
        if pod.terminates_at.is_some() {
            continue;
        }
        let cause = cluster.holds.get(&pod.workload).cloned().or_else(|| {
            let name = cluster.evict(*number, TERMINATION_TIME, now).err()?;
            let (ready, total) = cluster.ready_count(&name, now);
            let [ready, total] = [ready, total].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
            Some(BlockCause::Pdb {
                name,
                ready,
                total,
                unhealthy: ready == 0,
            })
        });
        match cause.map(|cause| held(&pod, cause)) {
            None => {
                if pod.named().loses_data() && !is_forced(call, &data_loss(&pod)) {
                    losses.push(pod.named());
                }
                evicted.push(RecordTag::Pod.record(&format!("{} evicted", pod.name)));
            }
            Some(held) if is_forced(call, &held) => {
                cluster.pods[*number].terminates_at =
                    Some(now.checked_add(TERMINATION_TIME).unwrap_or(now));
                evicted
                    .push(RecordTag::Pod.record(&format!("{} forced by the operator", pod.name)));
            }
            Some(held) => blocked.push(held),
        }
    }
    let left = pods.len();
    let losses = losses
        .iter()
        .map(|pod| (run.to_owned(), pod.workload_key()));
    world.data_losses.extend(losses);
    Ok(EvictionRound {
        left,
        evicted,
        blocked,
        timed_out: now.duration_since(since).as_secs() >= limit,
    })
}

/// Returns the pods whose data loss the operator has not confirmed.
fn unconfirmed_losses(cluster: &SimCluster, pods: &[usize], call: &ScriptCall) -> Vec<BlockedPod> {
    let may_lose = call.env("POOLDECK_MAY_LOSE");
    let confirmed = |owner: &str| may_lose == "*" || may_lose.split(' ').any(|word| word == owner);
    let pods = pods.iter().map(|number| &cluster.pods[*number]);
    pods.filter(|pod| {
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

fn is_forced(call: &ScriptCall, pod: &BlockedPod) -> bool {
    let key = pod.override_key();
    call.env("POOLDECK_OVERRIDE").split(' ').any(|it| it == key)
}
