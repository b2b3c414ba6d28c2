//! Models of the scripts that hold back a batch: gate and await-pods.
//!
//! A gate waits until the workloads have recovered from the previous batch and the pool's own gates
//! are open. It then records each workload's available pods for the next gate to compare with. The
//! final check, after the last batch, waits for the most pods that any gate saw. If they do not
//! return, it reports them instead of failing.

use std::{collections::BTreeMap, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    cluster::unavailable_workload::{GateFinding, UnavailableWorkload},
    pool::labels::LabelSelector,
    script::script_output::RecordTag,
};
use pooldeck_planner::plan::procedures::gates::HOLD_MARGIN_SECONDS;

use super::{
    ScriptCall, ScriptExit, Shell,
    node::{cluster, retryable},
};
use crate::{
    cluster::{AvailablePods, PodController, SimCluster, SimGate, saturating_u32},
    simulator::SimState,
};

/// How long an opened gate satisfies the check.
const VALIDITY: SignedDuration = SignedDuration::from_mins(1);
/// How long the final check waits for workloads whose pods keep failing.
const FAILING_TIMEOUT_SECONDS: u32 = 60;
const MAX_REPORTED_WORKLOADS: usize = 12;
const POLL_SECONDS: u32 = 3;

/// Returns the `(available, wanted)` pods of each Deployment.
pub(super) fn workloads(cluster: &SimCluster, now: Timestamp) -> BTreeMap<String, (usize, usize)> {
    let mut all = BTreeMap::new();
    for pod in cluster
        .pods
        .iter()
        .filter(|pod| pod.owner == PodController::Deployment)
    {
        let name = pod.workload.replacen('/', "/Deployment/", 1);
        all.entry(name)
            .or_insert_with(|| cluster.ready_count(&pod.workload, now));
    }
    all
}

/// Returns the key of the run's record in [`SimCluster::gates`].
pub(super) fn state_name(call: &ScriptCall) -> &str {
    if call.is_set("POOLDECK_GATE_STATE") {
        call.env("POOLDECK_GATE_STATE")
    } else {
        call.env("POOLDECK_RUN")
    }
}

/// Deletes the records of the earlier runs that have ended.
fn delete_ended_states(cluster: &mut SimCluster, call: &ScriptCall) {
    let own: Option<u64> = call.env("POOLDECK_RUN").parse().ok();
    cluster.gates.retain(|name, _| {
        let is_earlier = name.parse::<u64>().is_ok_and(|run| Some(run) < own);
        let mut passed = call.env("POOLDECK_PASSED_RUNS").split(' ');
        !is_earlier || passed.any(|run| run == name)
    });
}

/// Returns the record of the run's gate that opened last.
fn stored<'a>(cluster: &'a SimCluster, call: &ScriptCall) -> Option<&'a SimGate> {
    cluster.gates.get(state_name(call))
}

pub fn is_open(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    if call.is_set("POOLDECK_UNNEEDED") {
        return Ok(());
    }

    let now = world.now();
    let is_open = stored(cluster(world, call)?, call).is_some_and(|gate| {
        gate.run == call.env("POOLDECK_RUN")
            && gate.step == call.env("POOLDECK_STEP")
            && now.duration_since(gate.opened_at) < VALIDITY
    });
    ScriptExit::require(is_open, "the gate has not opened")
}

/// Returns the result record of the gate that has opened last.
pub fn result_record(world: &mut SimState, call: &ScriptCall) -> Option<String> {
    let gate = stored(cluster(world, call).ok()?, call)?;
    if call.is_set("POOLDECK_UNNEEDED") {
        return None;
    }
    Some(gate.result.clone())
}

fn is_final(call: &ScriptCall) -> bool {
    call.is_set("POOLDECK_FINAL")
}

/// Returns what the run's earlier gates have recorded for a workload. Without any record, the final
/// check expects the `wanted` pods.
fn recorded(
    cluster: &SimCluster,
    call: &ScriptCall,
    workload: &str,
    wanted: usize,
) -> AvailablePods {
    match stored(cluster, call).filter(|gate| gate.run == call.env("POOLDECK_RUN")) {
        Some(gate) => gate.available.get(workload).copied().unwrap_or_default(),
        None if is_final(call) => AvailablePods {
            latest: wanted,
            most: wanted,
        },
        None => AvailablePods::default(),
    }
}

/// A workload that has lost pods during the run.
struct Shortfall {
    report: UnavailableWorkload,
    /// The available pods that this step waits for.
    required: u32,
}

/// Returns the workloads that have lost more pods during the run than the plan predicted.
fn shortfalls(cluster: &SimCluster, call: &ScriptCall, now: Timestamp) -> Vec<Shortfall> {
    let mut shortfalls = Vec::new();
    for (workload, (available, wanted)) in workloads(cluster, now) {
        let recorded = recorded(cluster, call, &workload, wanted);
        let needed = recorded
            .most
            .min(wanted)
            .saturating_sub(predicted(call.env("POOLDECK_PREDICTED_LOSSES"), &workload));
        if available >= needed {
            continue;
        }

        let required = if is_given_up(call.env("POOLDECK_OVERRIDE"), &workload) {
            0
        } else if is_final(call) {
            needed
        } else if call.env("POOLDECK_WORKLOAD_GATE") == "1" {
            recorded.latest.min(needed)
        } else {
            0
        };

        let reason = failure_reason(cluster, &workload);
        shortfalls.push(Shortfall {
            report: UnavailableWorkload {
                workload,
                available: saturating_u32(available),
                needed: saturating_u32(needed),
                failing: reason.is_some(),
                reason: reason.unwrap_or_default(),
            },
            required: saturating_u32(required),
        });
    }
    shortfalls
}

/// Returns how many pods of a workload the `NAMESPACE/KIND/NAME=PODS` words of a prediction list.
pub(super) fn predicted(words: &str, workload: &str) -> usize {
    words
        .split(' ')
        .filter_map(|word| {
            word.strip_prefix(workload)?
                .strip_prefix('=')?
                .parse::<usize>()
                .ok()
        })
        .sum()
}

/// Describes the first pod of a workload that cannot start.
pub(super) fn failure_reason(cluster: &SimCluster, workload: &str) -> Option<String> {
    let name = workload.replacen("/Deployment/", "/", 1);
    for pod in cluster.pods.iter().filter(|pod| pod.workload == name) {
        let Some(node) = &pod.node else {
            return Some(format!("pod {} cannot be scheduled", pod.name));
        };
        if cluster.is_failing(pod) {
            return Some(format!("pod {} on {node} cannot pull its image", pod.name));
        }
    }
    None
}

/// Returns the pods that the shutdown before this run has ended.
fn failed_pods<'a>(cluster: &'a SimCluster, call: &ScriptCall) -> &'a [String] {
    let gate = stored(cluster, call).filter(|gate| gate.run == call.env("POOLDECK_RUN"));
    gate.map_or(&[], |gate| &gate.failed_pods)
}

/// Returns the step's result record, which lists the workloads that have lost pods.
fn result(cluster: &SimCluster, call: &ScriptCall, now: Timestamp) -> String {
    let failed = failed_pods(cluster, call)
        .iter()
        .map(|pod| UnavailableWorkload {
            workload: pod.clone(),
            available: 0,
            needed: 1,
            failing: true,
            reason: "it has failed and does not start again; recreate it".to_owned(),
        });
    let shortfalls = shortfalls(cluster, call, now).into_iter();
    let mut findings: Vec<_> = failed
        .chain(shortfalls.map(|shortfall| shortfall.report))
        .take(MAX_REPORTED_WORKLOADS)
        .map(GateFinding::Workload)
        .collect();
    if is_final(call) {
        let closed = closed_pool_gates(cluster, call).into_iter();
        findings.extend(closed.map(|gate| GateFinding::ClosedGate { gate }));
    }
    RecordTag::Result.record(&serde_json::json!(findings).to_string())
}

/// Returns the workloads and gates that the step still waits for, `held` seconds into this attempt.
fn closed_gates(cluster: &SimCluster, call: &ScriptCall, held: u32, now: Timestamp) -> Vec<String> {
    let mut shortfalls = shortfalls(cluster, call, now);

    // The final check stops waiting for pods that keep failing. Its result names them.
    let seconds = |name| call.env(name).parse::<u32>().unwrap_or_default();
    let waited = seconds("POOLDECK_LIMIT").saturating_sub(seconds("POOLDECK_REMAINING")) + held;
    if is_final(call)
        && waited >= FAILING_TIMEOUT_SECONDS
        && shortfalls.iter().all(|shortfall| shortfall.report.failing)
    {
        shortfalls.clear();
    }

    let mut closed = Vec::new();
    for Shortfall { report, required } in shortfalls {
        let UnavailableWorkload {
            workload,
            available,
            failing,
            reason,
            ..
        } = report;
        if available < required {
            let separator = if failing { "; " } else { "" };
            closed.push(format!(
                "{workload} ({available} of {required} pods available{separator}{reason})"
            ));
        }
    }

    if !call.is_set("POOLDECK_REPORT_GATES") {
        closed.extend(closed_pool_gates(cluster, call));
    }
    closed
}

/// Returns the names of the objects that keep the pool's own gates closed.
pub(super) fn closed_pool_gates(cluster: &SimCluster, call: &ScriptCall) -> Vec<String> {
    let mut closed = Vec::new();
    for gate in call.env("POOLDECK_GATES").lines() {
        if let Some(name) = gate.split(' ').nth(2)
            && (cluster.closed_gates.contains_key(name) || cluster.missing_objects.contains(&name))
        {
            closed.push(name.to_owned());
        }
    }
    closed
}

/// Waits for the gate to open, unless an operator has forced it, and records that it has.
pub async fn gate(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    let held = if call.is_set("POOLDECK_FORCED") {
        Ok(HoldEnd::Released)
    } else {
        hold(shell, closed_gates).await
    };

    // The workloads are reported however the wait ended, so its error is returned only afterwards.
    let record = shell.world(|world| {
        let now = world.now();
        cluster(world, call).map(|cluster| result(cluster, call, now))
    });
    if let Ok(record) = &record {
        shell.print(record);
    }

    // The final check succeeds even after a timeout, provided that it could report the workloads.
    let tolerates_timeout = is_final(call) && record.is_ok();
    if let HoldEnd::TimedOut(waiting) = held?
        && !tolerates_timeout
    {
        let hint = "repair what the gate waits for, or correct the pool's gates";
        return Err(ScriptExit::time_out(
            &format!("timed out {waiting}"),
            "",
            hint,
        ));
    }

    let result = record.map_err(retryable)?;
    shell.world(|world| record_opening(world, call, result))
}

/// Stores each workload's available pods for the run's next gate, and the `result` for the check.
fn record_opening(
    world: &mut SimState,
    call: &ScriptCall,
    result: String,
) -> Result<(), ScriptExit> {
    let now = world.now();
    let cluster = cluster(world, call).map_err(retryable)?;
    let counts = workloads(cluster, now)
        .into_iter()
        .map(|(name, (available, wanted))| {
            let pods = AvailablePods {
                latest: available,
                most: recorded(cluster, call, &name, wanted).most.max(available),
            };
            (name, pods)
        });

    let gate = SimGate {
        run: call.env("POOLDECK_RUN").to_owned(),
        step: call.env("POOLDECK_STEP").to_owned(),
        opened_at: now,
        available: counts.collect(),
        failed_pods: failed_pods(cluster, call).to_vec(),
        result,
    };
    cluster.gates.insert(state_name(call).to_owned(), gate);
    if is_final(call) {
        delete_ended_states(cluster, call);
    }
    Ok(())
}

/// Returns the node's pods that must finish before it is drained. Has the signature that [`hold`] needs.
fn running_pods(cluster: &SimCluster, call: &ScriptCall, _: u32, _: Timestamp) -> Vec<String> {
    let selectors: Vec<LabelSelector> = call
        .env("POOLDECK_WAIT_FOR")
        .lines()
        .filter_map(|line| line.parse().ok())
        .collect();
    cluster
        .awaited_pods(&selectors)
        .filter(|pod| pod.node.as_deref() == Some(call.env("POOLDECK_NODE")))
        .map(|pod| format!("pod {}", pod.name))
        .collect()
}

pub fn have_pods_finished(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let now = world.now();
    let is_over = call.is_set("POOLDECK_FORCED")
        || !has_time(call, 0)
        || running_pods(cluster(world, call)?, call, 0, now).is_empty();
    ScriptExit::require(is_over, "pods are still running")
}

pub async fn await_pods(shell: &Shell) -> Result<(), ScriptExit> {
    match hold(shell, running_pods).await? {
        HoldEnd::Released => Ok(()),
        // At the time limit, the check of the next attempt ends the step.
        HoldEnd::TimedOut(waiting) => Err(ScriptExit::in_progress(&waiting)),
    }
}

/// Returns whether the step may keep waiting, `held` seconds into this attempt.
fn has_time(call: &ScriptCall, held: u32) -> bool {
    let remaining = call.env("POOLDECK_REMAINING").parse::<i64>();
    remaining.is_ok_and(|remaining| i64::from(held + HOLD_MARGIN_SECONDS) < remaining)
}

/// How a wait ended.
enum HoldEnd {
    Released,
    /// Contains the last progress message.
    TimedOut(String),
}

/// Polls until `reasons` returns nothing to wait for, like `hold_until` in `rollout-lib.sh`.
/// `reasons` also receives the seconds for which this attempt has waited.
///
/// # Errors
/// An in-progress exit, when it is time to report what the step waits for.
async fn hold(
    shell: &Shell,
    reasons: fn(&SimCluster, &ScriptCall, u32, Timestamp) -> Vec<String>,
) -> Result<HoldEnd, ScriptExit> {
    let call = &shell.call;
    let started = shell.sim.clock.now();
    loop {
        let held = shell.sim.clock.now().duration_since(started).as_secs();
        let held = u32::try_from(held).unwrap_or_default();
        let reasons = shell.world(|world| {
            let now = world.now();
            let found = cluster(world, call).map(|cluster| reasons(cluster, call, held, now));
            found.unwrap_or_else(|_| vec!["the API server".to_owned()])
        });
        if reasons.is_empty() {
            return Ok(HoldEnd::Released);
        }

        let waiting = format!(
            "waiting for {}",
            pooldeck_planner::plan::format::list(reasons, 3)
        );
        if !has_time(call, held) {
            return Ok(HoldEnd::TimedOut(waiting));
        }

        // The captain records a message only when an attempt ends, so a new message ends it sooner.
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

/// Returns whether the operator has forced a drain to continue without the pods of `workload`.
fn is_given_up(overrides: &str, workload: &str) -> bool {
    overrides
        .split(' ')
        .any(|key| key.strip_prefix("replacement:") == Some(workload))
}
