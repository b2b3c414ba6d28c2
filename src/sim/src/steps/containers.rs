//! The model of how `shutdown-lib.sh` stops the containers of a server. It needs no API server.

use pooldeck_model::{
    cluster::termination::{UncleanCause, UncleanStop, UncleanStops, is_service_namespace},
    script::script_output::RecordTag,
};

use super::{ScriptCall, shell::Shell};
use crate::{cluster::SimCluster, simulator::SimState};

/// The pods that a step stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Applications,
    /// The cluster's network, storage and control plane.
    Services,
}

/// Stops the server's pods, and waits until the slowest has exited or is killed.
pub async fn stop(shell: &Shell, stage: Stage) {
    let call = &shell.call;
    let seconds = shell.world(|world| Some(stop_pods(cluster(world, call)?, call, stage)));
    if let Some(seconds @ 1..) = seconds {
        shell.sleep(u64::from(seconds) * 1000).await;
    }
}

/// Returns the step's result record, if it had to kill a container.
pub fn result_record(world: &mut SimState, call: &ScriptCall) -> Option<String> {
    let cluster = cluster(world, call)?;
    cluster.unclean_stops.get(&step_key(call)).cloned()
}

/// Records the pods that are killed or do not start again. Returns how many seconds the slowest takes.
fn stop_pods(cluster: &mut SimCluster, call: &ScriptCall, stage: Stage) -> u32 {
    let limit = call.env("POOLDECK_GRACE").parse().unwrap_or_default();
    let mut slowest = 0;
    let mut killed = UncleanStops::default();
    let mut failed = Vec::new();

    for pod in &cluster.pods {
        let (namespace, name) = pod.workload.split_once('/').unwrap_or_default();
        let is_in_stage = is_service_namespace(namespace) == (stage == Stage::Services);
        if !is_in_stage || pod.node.as_deref() != Some(call.server.as_str()) {
            continue;
        }

        let termination = pod.termination(cluster);
        let grace = termination.grace_seconds.min(limit);
        let needed = cluster
            .exit_seconds
            .get(&pod.workload)
            .copied()
            .unwrap_or(0);
        slowest = slowest.max(needed.min(grace));
        if needed > grace {
            killed.containers.push(UncleanStop {
                pod: pod.name.clone(),
                container: name.to_owned(),
                cause: UncleanCause::Killed,
            });
        }
        if termination.never_restarts {
            failed.push(pod.name.clone());
        }
    }

    let ended = cluster
        .pods
        .extract_if(.., |pod| failed.contains(&pod.name));
    cluster.failed_pods.extend(ended);
    if !killed.containers.is_empty() {
        let record = RecordTag::Result.record(&serde_json::json!(killed).to_string());
        cluster.unclean_stops.insert(step_key(call), record);
    }
    slowest
}

fn step_key(call: &ScriptCall) -> (String, String) {
    let [run, step] = ["POOLDECK_RUN", "POOLDECK_STEP"].map(|name| call.env(name).to_owned());
    (run, step)
}

/// Returns the newest cluster of the call's pool that has the server as a node.
fn cluster<'a>(world: &'a mut SimState, call: &ScriptCall) -> Option<&'a mut SimCluster> {
    let mut clusters = world.clusters.values_mut();
    clusters.rfind(|cluster| {
        cluster.pool == call.env("POOLDECK_POOL")
            && cluster.nodes.contains_key(call.server.as_str())
    })
}
