//! Models of the scripts that hold back a batch: gate and await-pods.

use std::{collections::BTreeMap, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    cluster::unavailable_workload::UnavailableWorkload, pool::labels::LabelSelector,
    script::script_output::RecordTag,
};
use pooldeck_planner::plan::procedures::gates::HOLD_MARGIN_SECONDS;

use super::{ScriptCall, ScriptExit, Shell, node::cluster};
use crate::{
    cluster::{PodController, SimCluster, SimGate},
    simulator::SimState,
};

/// How long an opened gate satisfies the check.
const VALIDITY: SignedDuration = SignedDuration::from_mins(1);
const POLL_SECONDS: u32 = 3;

/// Returns the `(available, wanted)` pods of each Deployment.
pub(super) fn workloads(cluster: &SimCluster, now: Timestamp) -> BTreeMap<String, (usize, usize)> {
    let mut all = BTreeMap::new();
    for pod in cluster
        .pods
        .iter()
        .filter(|it| it.owner == PodController::Deployment)
    {
        let name = pod.workload.replacen('/', "/Deployment/", 1);
        all.entry(name)
            .or_insert_with(|| cluster.ready_count(&pod.workload, now));
    }
    all
}

fn stored<'a>(cluster: &'a SimCluster, call: &ScriptCall) -> Option<&'a SimGate> {
    cluster.gates.get(call.env("POOLDECK_GATE_STATE"))
}

pub fn is_open(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    if !call.env("POOLDECK_UNNEEDED").is_empty() {
        return Ok(());
    }
    let now = world.now();
    let is_open = stored(cluster(world, call)?, call).is_some_and(|it| {
        (&*it.run, &*it.step) == (call.env("POOLDECK_RUN"), call.env("POOLDECK_STEP"))
            && now.duration_since(it.opened_at) < VALIDITY
    });
    ScriptExit::require(is_open, "the gate has not opened")
}

/// Returns the result record of the gate that has opened last.
pub fn result_record(world: &mut SimState, call: &ScriptCall) -> Option<String> {
    let gate = stored(cluster(world, call).ok()?, call)?;
    (call.env("POOLDECK_UNNEEDED").is_empty()).then(|| gate.result.clone())
}

fn is_final(call: &ScriptCall) -> bool {
    !call.env("POOLDECK_FINAL").is_empty()
}

/// Returns what the run's earlier gates have recorded for a workload. Without any record, the final
/// check expects the `wanted` pods.
fn recorded(
    cluster: &SimCluster,
    call: &ScriptCall,
    workload: &str,
    wanted: usize,
) -> (usize, usize) {
    match stored(cluster, call).filter(|gate| gate.run == call.env("POOLDECK_RUN")) {
        Some(gate) => gate.available.get(workload).copied().unwrap_or_default(),
        None if is_final(call) => (wanted, wanted),
        None => (0, 0),
    }
}

/// Returns the workloads that have lost pods during the run, each with the pods that this step requires.
fn unavailable(
    cluster: &SimCluster,
    call: &ScriptCall,
    now: Timestamp,
) -> Vec<(UnavailableWorkload, u32)> {
    let count = |pods: usize| u32::try_from(pods).unwrap_or(u32::MAX);
    let assess = |(workload, (available, wanted)): (String, (usize, usize))| {
        let (previous, most) = recorded(cluster, call, &workload, wanted);
        let mut losses = call.env("POOLDECK_PREDICTED_LOSSES").split(' ');
        let lost =
            losses.find_map(|it| it.strip_prefix(&workload)?.strip_prefix('=')?.parse().ok());
        let needed = most.min(wanted).saturating_sub(lost.unwrap_or(0));
        if available >= needed {
            return None;
        }
        let name = workload.replacen("/Deployment/", "/", 1);
        let mut pods = cluster.pods.iter().filter(|pod| pod.workload == name);
        let reason = pods.find_map(|pod| match &pod.node {
            None => Some(format!("pod {} cannot be scheduled", pod.name)),
            Some(node) => (cluster.is_failing(pod))
                .then(|| format!("pod {} on {node} cannot pull its image", pod.name)),
        });
        let required = match call.env("POOLDECK_WORKLOAD_GATE") {
            _ if is_final(call) => needed,
            "1" => previous.min(needed),
            _ => 0,
        };
        let workload = UnavailableWorkload {
            workload,
            available: count(available),
            needed: count(needed),
            failing: reason.is_some(),
            reason: reason.unwrap_or_default(),
        };
        Some((workload, count(required)))
    };
    workloads(cluster, now)
        .into_iter()
        .filter_map(assess)
        .collect()
}

fn result(cluster: &SimCluster, call: &ScriptCall, now: Timestamp) -> String {
    let workloads = unavailable(cluster, call, now).into_iter().take(12);
    let workloads: Vec<_> = workloads.map(|(workload, _)| workload).collect();
    RecordTag::Result.record(&serde_json::json!(workloads).to_string())
}

fn closed_gates(cluster: &SimCluster, call: &ScriptCall, held: u32, now: Timestamp) -> Vec<String> {
    let unavailable = unavailable(cluster, call, now);
    let seconds = |name| call.env(name).parse::<u32>().unwrap_or_default();
    let waited = seconds("POOLDECK_LIMIT").saturating_sub(seconds("POOLDECK_REMAINING")) + held;
    if is_final(call) && waited >= 60 && unavailable.iter().all(|(it, _)| it.failing) {
        return Vec::new();
    }
    let disrupted = unavailable
        .iter()
        .filter(|(it, required)| it.available < *required);
    let disrupted = disrupted.map(|(it, required)| {
        let separator = if it.failing { "; " } else { "" };
        let (name, available, reason) = (&it.workload, it.available, &it.reason);
        format!("{name} ({available} of {required} pods available{separator}{reason})")
    });
    let gates = call
        .env("POOLDECK_GATES")
        .lines()
        .filter(|_| !is_final(call));
    let names = gates.filter_map(|it| it.split(' ').nth(2));
    let closed = names.filter(|name| {
        cluster.closed_gates.contains_key(*name) || cluster.missing_objects.contains(name)
    });
    disrupted.chain(closed.map(str::to_owned)).collect()
}

pub async fn gate(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    let held = if call.env("POOLDECK_FORCED").is_empty() {
        hold(shell, closed_gates).await
    } else {
        Ok(None)
    };
    let record = shell.world(|world| {
        let now = world.now();
        cluster(world, call).map(|cluster| result(cluster, call, now))
    });
    if let Ok(record) = &record {
        shell.print(record);
    }
    if let Some(waiting) = held?.filter(|_| !is_final(call) || record.is_err()) {
        let hint = "repair what the gate waits for, or correct the pool's gates";
        return Err(ScriptExit::time_out(
            &format!("timed out {waiting}"),
            "",
            hint,
        ));
    }
    let result = record.map_err(super::node::retryable)?;
    shell.world(|world| {
        let now = world.now();
        let cluster = cluster(world, call).map_err(super::node::retryable)?;
        let counts = workloads(cluster, now)
            .into_iter()
            .map(|(name, (available, wanted))| {
                let (_, most) = recorded(cluster, call, &name, wanted);
                (name, (available, most.max(available)))
            });
        let gate = SimGate {
            run: call.env("POOLDECK_RUN").to_owned(),
            step: call.env("POOLDECK_STEP").to_owned(),
            opened_at: now,
            available: counts.collect(),
            result,
        };
        cluster
            .gates
            .insert(call.env("POOLDECK_GATE_STATE").to_owned(), gate);
        Ok(())
    })
}

fn running_pods(cluster: &SimCluster, call: &ScriptCall, _: u32, _: Timestamp) -> Vec<String> {
    let selectors = call.env("POOLDECK_WAIT_FOR").lines();
    let selectors: Vec<LabelSelector> = selectors.filter_map(|it| it.parse().ok()).collect();
    let pods = cluster.awaited_pods(&selectors);
    let here = pods.filter(|it| it.node.as_deref() == Some(call.env("POOLDECK_NODE")));
    here.map(|it| format!("pod {}", it.name)).collect()
}

pub fn have_pods_finished(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let now = world.now();
    let is_over = !call.env("POOLDECK_FORCED").is_empty()
        || !has_time(call, 0)
        || running_pods(cluster(world, call)?, call, 0, now).is_empty();
    ScriptExit::require(is_over, "pods are still running")
}

pub async fn await_pods(shell: &Shell) -> Result<(), ScriptExit> {
    let waiting = hold(shell, running_pods).await?;
    waiting.map_or(Ok(()), |it| Err(ScriptExit::in_progress(&it)))
}

fn has_time(call: &ScriptCall, held: u32) -> bool {
    let remaining = call.env("POOLDECK_REMAINING").parse::<i64>();
    remaining.is_ok_and(|it| i64::from(held + HOLD_MARGIN_SECONDS) < it)
}

/// Simulates `hold_until` from `rollout-lib.sh`. Returns the last progress message on timeout.
/// `reasons` also receives the seconds for which this attempt has waited.
async fn hold(
    shell: &Shell,
    reasons: fn(&SimCluster, &ScriptCall, u32, Timestamp) -> Vec<String>,
) -> Result<Option<String>, ScriptExit> {
    let (call, started) = (&shell.call, shell.sim.clock.now());
    loop {
        let held = shell.sim.clock.now().duration_since(started).as_secs();
        let held = u32::try_from(held).unwrap_or_default();
        let reasons = shell.world(|world| {
            let now = world.now();
            let found = cluster(world, call).map(|it| reasons(it, call, held, now));
            found.unwrap_or_else(|_| vec!["the API server".to_owned()])
        });
        if reasons.is_empty() {
            return Ok(None);
        }
        let waiting = format!(
            "waiting for {}",
            pooldeck_planner::plan::format::list(reasons, 3)
        );
        if !has_time(call, held) {
            return Ok(Some(waiting));
        }
        let report_after = match call.env("POOLDECK_REPORTED") {
            "" => 0,
            reported if reported == waiting => 300,
            _ => 15,
        };
        if held >= report_after {
            return Err(ScriptExit::in_progress(&waiting));
        }
        shell
            .sim
            .clock
            .sleep(Duration::from_secs(POLL_SECONDS.into()))
            .await;
    }
}
