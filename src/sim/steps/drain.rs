//! The model of drain.sh. It respects PDBs unless overridden and loses only data that the operator
//! confirmed.

use std::time::Duration;

use super::{
    ScriptCall, ScriptExit, Shell,
    node::{cluster, require_same_node, retryable},
};
use crate::{
    model::{pods::NamedPod, script_output::RecordTag},
    run::BlockedPod,
    sim::{
        cluster::{PodController, SimCluster, SimPod},
        simulator::SimState,
    },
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
        let print_blocked = || round.blocked.iter().for_each(|line| shell.print(line));
        if round.permanent {
            print_blocked();
            let message = format!("pods on node `{name}` would lose data; nothing was evicted");
            return Err(ScriptExit::fail(
                &message,
                "move or delete these pods, or keep the server",
            ));
        }
        if round.timed_out {
            print_blocked();
            let message = format!(
                "the drain timed out after {} s",
                shell.env("POOLDECK_DEADLINE")
            );
            return Err(ScriptExit::fail(
                &message,
                "check the PodDisruptionBudgets of the remaining pods",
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
    blocked: Vec<String>,
    permanent: bool,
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
    let permanent = !blocked.is_empty();
    // Pods that lose data are evicted last.
    let loses_nothing = |pod: &SimPod| pod.terminates_at.is_none() && !pod.named().loses_data();
    let any = pods.iter().any(|it| loses_nothing(&cluster.pods[*it]));
    let evict_now = |it: &&usize| !permanent && (!any || loses_nothing(&cluster.pods[**it]));
    let first: Vec<usize> = pods.iter().filter(evict_now).copied().collect();
    for number in &first {
        let pod = cluster.pods[*number].clone();
        if pod.terminates_at.is_none() {
            let Err(budget) = cluster.evict(*number, TERMINATION_TIME, now) else {
                losses.extend(Some(pod.named()).filter(NamedPod::loses_data));
                evicted.push(RecordTag::Pod.record(&format!("{} evicted", pod.name)));
                continue;
            };
            let mut overridden = call.env("POOLDECK_OVERRIDE").split_whitespace();
            if overridden.any(|name| name == budget) {
                cluster.pods[*number].terminates_at =
                    Some(now.checked_add(TERMINATION_TIME).unwrap_or(now));
                let text = "deleted: an operator overrode its PodDisruptionBudget";
                evicted.push(RecordTag::Pod.record(&format!("{} {text}", pod.name)));
            } else {
                let (ready, all) = cluster.ready_count(&budget, now);
                let (_, owner) = budget.rsplit_once('/').unwrap_or(("", &budget));
                let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
                let blocked_pod = BlockedPod {
                    pod: pod.name.clone(),
                    owner: format!("Deployment {owner}"),
                    ready: count(ready),
                    all: count(all),
                    budget: budget.clone(),
                };
                let text = format!("{} not evicted: {}", pod.name, blocked_pod.describe());
                blocked.push(RecordTag::Pod.record(&text));
                blocked.push(blocked_pod.to_line());
            }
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
        permanent,
        timed_out: now.duration_since(since).as_secs() >= limit,
    })
}

/// Describes the pods whose data loss the operator has not confirmed.
fn unconfirmed_losses(cluster: &SimCluster, pods: &[usize], call: &ScriptCall) -> Vec<String> {
    let may_lose = call.env("POOLDECK_MAY_LOSE");
    let confirmed = |owner: &str| may_lose == "*" || may_lose.split(' ').any(|word| word == owner);
    let pods = pods.iter().map(|number| &cluster.pods[*number]);
    let stays = pods
        .filter(|pod| pod.terminates_at.is_none())
        .map(SimPod::named);
    let stays = stays.filter(|pod| pod.loses_data() && !confirmed(&pod.workload_key()));
    let reason = |pod: NamedPod| match pod.owner {
        None => format!(
            "{} not evicted: it has no controller and would not be recreated",
            pod.name
        ),
        Some(_) => format!(
            "{} not evicted: it has local data (emptyDir or hostPath)",
            pod.name
        ),
    };
    stays
        .map(reason)
        .map(|text| RecordTag::Pod.record(&text))
        .collect()
}
