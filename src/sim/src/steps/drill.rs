//! Models of the scripts of `pool drill`, and of its load generator.

use std::time::Duration;

use jiff::Timestamp;
use pooldeck_model::{
    Bytes,
    pool::drill::{DrillReport, Latency},
    script::script_output::RecordTag,
};

use super::{
    ScriptCall, ScriptExit, Shell,
    node::{cluster, retryable},
};
use crate::{
    cluster::{PodController, SimCluster, saturating_u32},
    drill::SimDrill,
    simulator::{SimState, Simulator},
};

/// How long the service must be free of errors to count as working.
const STABLE_SECONDS: usize = 5;

fn namespace(call: &ScriptCall) -> String {
    format!("pooldeck-drill-{}", call.env("POOLDECK_RUN"))
}

fn drill<'a>(
    world: &'a mut SimState,
    call: &ScriptCall,
) -> Result<Option<&'a mut SimDrill>, ScriptExit> {
    Ok(cluster(world, call)?.drills.get_mut(&namespace(call)))
}

pub fn is_started(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let is_started =
        drill(world, call)?.is_some_and(|drill| call.verifies_undo() || drill.is_started);
    ScriptExit::require(is_started, "the service is not under load")
}

fn rate(call: &ScriptCall) -> u32 {
    call.env("POOLDECK_RATE").parse().unwrap_or_default()
}

/// Checks that the node whose power was cut is Ready with a new boot ID, and that the control planes
/// serve.
pub fn has_rebooted(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_NODE");
    let is_ready = cluster(world, call)?
        .nodes
        .get(name)
        .is_some_and(|node| node.ready);

    // A Node stays Ready for a while after its host goes down.
    let host = world.machines.get(name).zip(world.api_on(&call.server));
    let has_booted = host.is_some_and(|(host, id)| {
        host.is_alive_in(id, world.now()) && host.boot.id.0 != call.env("POOLDECK_BOOT_ID")
    });
    ScriptExit::require(has_booted, "the node has not reported a new boot ID")?;

    let mut addresses = call.env("POOLDECK_ETCD").split_whitespace();
    let serves = addresses.all(|address| world.api_at(address).is_some());
    ScriptExit::require(is_ready && serves, "the node is NotReady")
}

pub async fn await_boot(shell: &Shell) -> Result<(), ScriptExit> {
    for _ in 0..60 {
        if shell
            .world(|world| has_rebooted(world, &shell.call))
            .is_ok()
        {
            return Ok(());
        }
        shell.sim.clock.sleep(Duration::from_secs(1)).await;
    }
    Err(ScriptExit::in_progress(
        "the node is not Ready with a new boot ID",
    ))
}

pub fn is_measured(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let is_measured = drill(world, call)?.is_some_and(|drill| drill.report.is_some());
    ScriptExit::require(is_measured, "the results have not been collected")
}

pub fn is_removed(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    ScriptExit::require(drill(world, call)?.is_none(), "the namespace exists")
}

/// Returns the output of a satisfied measurement.
pub fn report_record(world: &mut SimState, call: &ScriptCall) -> Option<String> {
    let report = drill(world, call).ok()??.report?;
    Some(RecordTag::Result.record(&serde_json::to_string(&report).ok()?))
}

/// Starts the load generator, unless an earlier attempt has, and waits until the service is stable.
pub async fn start(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    shell.print("starting the load generator");
    shell.sleep(3_000).await;

    shell.world(|world| {
        let id = world.api_on(&call.server);
        let now = world.now();
        let cluster = cluster(world, call).map_err(retryable)?;
        if let Some(id) = id
            && !cluster.drills.contains_key(&namespace(call))
        {
            deploy(cluster, call, now);
            tokio::spawn(generate_load(shell.sim.clone(), id, call.clone()));
        }
        Ok::<_, ScriptExit>(())
    })?;

    for _ in 0..90 {
        shell.sim.clock.sleep(Duration::from_secs(1)).await;
        let is_started = shell.world(|world| {
            let Some(drill) = drill(world, call).map_err(retryable)? else {
                return Ok(false);
            };
            drill.is_started = is_stable(&drill.failures);
            Ok(drill.is_started)
        })?;
        if is_started {
            return Ok(());
        }
    }

    Err(ScriptExit::fail(
        "the service does not answer reliably",
        "check the service, cluster DNS, kube-proxy and NetworkPolicies; no server was interrupted",
    ))
}

pub async fn measure(shell: &Shell) -> Result<(), ScriptExit> {
    shell.print("measuring for another 15 seconds");
    shell.sleep(15_000).await;
    shell.world(|world| {
        let drill = drill(world, &shell.call).map_err(retryable)?;
        let drill = drill.ok_or_else(|| ScriptExit::retry("the load generator is gone"))?;
        drill.report = Some(summarize(drill, rate(&shell.call)));
        Ok(())
    })
}

pub async fn remove(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(5_000).await;
    let name = namespace(&shell.call);
    shell.world(|world| {
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        let prefix = format!("{name}/");
        cluster
            .pods
            .retain(|pod| !pod.workload.starts_with(&prefix));
        cluster.drills.remove(&name);
        Ok(())
    })
}

/// Creates the load generator's pod and, unless the operator gave a URL, a sample service with one
/// replica on the node under test.
fn deploy(cluster: &mut SimCluster, call: &ScriptCall, now: Timestamp) {
    let name = namespace(call);
    for (workload, owner, node) in [
        ("sample", PodController::Deployment, "POOLDECK_DRILL_NODE"),
        ("sample", PodController::Deployment, "POOLDECK_NODE"),
        ("load", PodController::None, "POOLDECK_NODE"),
    ] {
        if workload == "sample" && call.is_set("POOLDECK_URL") {
            continue;
        }
        let pod = cluster.add_pod(&format!("{name}/{workload}"), owner, 50, Bytes(32 << 20));
        pod.node = Some(call.env(node).to_owned());
        pod.ready_at = now;
    }
    cluster.drills.insert(name, SimDrill::default());
}

/// Sends a window of requests every second, until the time is up or the generator's pod is gone.
async fn generate_load(sim: Simulator, id: u64, call: ScriptCall) {
    for _ in 0..call.env("POOLDECK_LOAD_SECONDS").parse().unwrap_or(0) {
        if sim.with(|world| send_window(world, id, &call)).is_none() {
            break;
        }
        sim.clock.sleep(Duration::from_secs(1)).await;
    }

    sim.with(|world| {
        if let Some(cluster) = world.clusters.get_mut(&id)
            && let Some(drill) = cluster.drills.get_mut(&namespace(&call))
        {
            drill.has_stopped = true;
        }
    });
}

/// Returns the workload behind the URL `http://NAME.NAMESPACE`, or else the sample service.
fn loaded_workload(call: &ScriptCall) -> String {
    let Some((_, address)) = call.env("POOLDECK_URL").split_once("://") else {
        return format!("{}/sample", namespace(call));
    };
    let mut labels = address.split(['.', ':', '/']);
    let name = labels.next().unwrap_or_default();
    format!("{}/{name}", labels.next().unwrap_or_default())
}

/// Sends one second's requests. Returns `None` if the generator's host is down or the drill is gone.
///
/// Requests go in turn to every replica whose Node is Ready, and fail if its host is in fact down. A
/// URL that names no workload is outside the cluster, and always answers.
fn send_window(world: &mut SimState, id: u64, call: &ScriptCall) -> Option<()> {
    world.advance();
    let now = world.now();
    let generator = world.machines.get(call.env("POOLDECK_NODE"))?;
    if !generator.is_up(now) {
        return None;
    }

    // For each endpoint of the service, whether it answers.
    let cluster = world.clusters.get_mut(&id)?;
    let workload = loaded_workload(call);
    let mut endpoints: Vec<bool> = cluster
        .pods
        .iter()
        .filter(|pod| {
            pod.workload == workload && pod.terminates_at.is_none() && pod.ready_at <= now
        })
        .filter_map(|pod| pod.node.as_deref())
        .filter(|node| cluster.nodes.get(*node).is_some_and(|node| node.ready))
        .map(|node| {
            let host = world.machines.get(node);
            host.is_some_and(|host| host.is_up(now) && !host.faults.drops_pod_traffic)
        })
        .collect();
    if call.is_set("POOLDECK_URL") && cluster.pods.iter().all(|pod| pod.workload != workload) {
        endpoints.push(true);
    }

    // A request counts as failed until it is answered, so all fail if there is no endpoint.
    let drill = cluster.drills.get_mut(&namespace(call))?;
    let mut failed = rate(call);
    let requests = endpoints.iter().cycle().take(failed as usize);
    for _ in requests.filter(|answers| **answers) {
        // Most responses are fast, and fewer replicas lengthen the tail.
        let slowest = world.prng.between(1, 12 / endpoints.len() as u64 + 1);
        let millis = world.prng.between(0, slowest);
        drill.latencies.push(millis.try_into().unwrap_or(u32::MAX));
        failed -= 1;
    }
    drill.failures.push(failed);
    Some(())
}

fn is_stable(failures: &[u32]) -> bool {
    failures.ends_with(&[0; STABLE_SECONDS])
}

/// The model of `summarize` in measure-drill.sh.
fn summarize(drill: &SimDrill, rate: u32) -> DrillReport {
    let mut latencies = drill.latencies.clone();
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies[(latencies.len() * percent).div_ceil(100) - 1];

    let failures = &drill.failures;
    let first = failures.iter().position(|failed| *failed > 0);
    let last = failures.iter().rposition(|failed| *failed > 0);
    let outage = first.zip(last).map_or(0, |(first, last)| last - first + 1);

    DrillReport {
        complete: !drill.has_stopped,
        load_seconds: saturating_u32(failures.len()),
        requests: saturating_u32(failures.len()) * rate,
        unsent_requests: 0,
        failed_requests: failures.iter().sum(),
        latency_ms: (!latencies.is_empty()).then(|| Latency {
            p50: percentile(50),
            p99: percentile(99),
            max: percentile(100),
        }),
        service_recovery_seconds: (!drill.has_stopped && is_stable(failures))
            .then(|| saturating_u32(outage)),
        node_recovery_seconds: None,
    }
}
