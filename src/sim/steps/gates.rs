//! Models of the scripts that hold back a batch: gate and await-pods.

use std::{collections::BTreeMap, time::Duration};

use jiff::{SignedDuration, Timestamp};

use super::{ScriptCall, ScriptExit, Shell, node::cluster};
use crate::{
    model::labels::LabelSelector,
    plan::gates::HOLD_MARGIN_SECONDS,
    sim::{
        cluster::{PodController, SimCluster, SimGate},
        simulator::SimState,
    },
};

/// How long an opened gate satisfies the check.
const VALIDITY: SignedDuration = SignedDuration::from_mins(1);
const POLL_SECONDS: u32 = 3;

/// Returns the `(available, wanted)` pods of each Deployment.
fn workloads(cluster: &SimCluster, now: Timestamp) -> BTreeMap<String, (usize, usize)> {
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

pub fn is_open(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    if !call.env("POOLDECK_UNNEEDED").is_empty() {
        return Ok(());
    }
    let now = world.now();
    let is_open = cluster(world, call)?.gate.as_ref().is_some_and(|it| {
        (&*it.run, &*it.step) == (call.env("POOLDECK_RUN"), call.env("POOLDECK_STEP"))
            && now.duration_since(it.opened_at) < VALIDITY
    });
    ScriptExit::require(is_open, "the gate has not opened")
}

fn closed_gates(cluster: &SimCluster, call: &ScriptCall, now: Timestamp) -> Vec<String> {
    let previous = cluster.gate.as_ref().filter(|it| {
        it.run == call.env("POOLDECK_RUN") && call.env("POOLDECK_WORKLOAD_GATE") == "1"
    });
    let ignored = || call.env("POOLDECK_IGNORED_WORKLOADS").split(' ');
    let disrupted =
        workloads(cluster, now)
            .into_iter()
            .filter_map(|(name, (available, wanted))| {
                let needed = wanted.min(*previous?.available.get(&name)?);
                (available < needed && ignored().all(|it| it != name))
                    .then(|| format!("{name} ({available} of {needed} pods available)"))
            });
    let names = call
        .env("POOLDECK_GATES")
        .lines()
        .filter_map(|it| it.split(' ').nth(2));
    let closed = names.filter(|it| cluster.closed_gates.contains_key(*it));
    disrupted.chain(closed.map(str::to_owned)).collect()
}

pub async fn gate(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    if call.env("POOLDECK_FORCED").is_empty()
        && let Some(waiting) = hold(shell, closed_gates).await?
    {
        let hint = "repair what the gate waits for, or correct the pool's gates";
        return Err(ScriptExit::time_out(
            &format!("timed out {waiting}"),
            "",
            hint,
        ));
    }
    shell.world(|world| {
        let now = world.now();
        let cluster = cluster(world, call).map_err(super::node::retryable)?;
        let available = workloads(cluster, now).into_iter();
        cluster.gate = Some(SimGate {
            run: call.env("POOLDECK_RUN").to_owned(),
            step: call.env("POOLDECK_STEP").to_owned(),
            opened_at: now,
            available: available.map(|(name, it)| (name, it.0)).collect(),
        });
        Ok(())
    })
}

fn running_pods(cluster: &SimCluster, call: &ScriptCall, _: Timestamp) -> Vec<String> {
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
        || running_pods(cluster(world, call)?, call, now).is_empty();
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
async fn hold(
    shell: &Shell,
    reasons: fn(&SimCluster, &ScriptCall, Timestamp) -> Vec<String>,
) -> Result<Option<String>, ScriptExit> {
    let (call, started) = (&shell.call, shell.sim.clock.now());
    loop {
        let reasons = shell.world(|world| {
            let now = world.now();
            let found = cluster(world, call).map(|it| reasons(it, call, now));
            found.unwrap_or_else(|_| vec!["the API server".to_owned()])
        });
        if reasons.is_empty() {
            return Ok(None);
        }
        let waiting = format!("waiting for {}", crate::plan::format::list(reasons, 3));
        let held = shell.sim.clock.now().duration_since(started).as_secs();
        let held = u32::try_from(held).unwrap_or_default();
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
