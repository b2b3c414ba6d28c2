//! How long a gate that finds nothing wrong keeps watching before it opens.
//!
//! Controllers take a moment to report what a run has disrupted, and a crashing pod is briefly Ready. A
//! gate therefore opens only some seconds after the run's last disturbance. The steps since then, such
//! as a node's test or its cleanup, have usually taken most of that time.

use std::time::Duration;

use jiff::Timestamp;

use crate::{
    api::{ApiResult, ClusterRead, PodQuery},
    drain::record::Record,
    node::startup::is_network_daemon,
    objects::Pod,
    variables::Variables,
};

/// How long the workloads must stay available after a disturbance, before the next batch starts.
pub const GATE_WINDOW: Duration = Duration::from_secs(5);

/// The same before a run succeeds. It is longer, because no later gate would notice a failure.
pub const FINAL_WINDOW: Duration = Duration::from_secs(9);

/// Kubernetes truncates the time of a condition to this.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_secs(1);

/// The latest events after which a workload could still fail because of the run.
#[derive(Debug, Clone, Copy)]
pub struct Disturbances {
    /// The time since a step has changed a node. `None` if no workload depends on those nodes.
    pub since_change: Option<Duration>,
    /// See [`last_start`].
    pub last_start: Option<Timestamp>,
}

impl Disturbances {
    /// Returns the part of `window` that has yet to pass. A node's clock cannot make it longer.
    pub fn remaining(self, window: Duration, now: Timestamp) -> Duration {
        let since_start = self.last_start.map(|started| {
            let age = Duration::try_from(now.duration_since(started)).unwrap_or_default();
            age.saturating_sub(TIMESTAMP_RESOLUTION)
        });

        match self.since_change.into_iter().chain(since_start).min() {
            Some(since_latest) => window.saturating_sub(since_latest),
            None => Duration::ZERO,
        }
    }
}

/// Returns when the last of the pods that the run may have restarted became Ready, if that was after
/// `previous_gate`. These are the pods of the evicted workloads, and those that belong to a node.
pub fn last_start(pods: &[Pod], drains: &Record, previous_gate: Timestamp) -> Option<Timestamp> {
    let affected = pods.iter().filter(|pod| {
        pod.workload.is_node_bound() || drains.evicted.contains_key(&pod.replaced_by())
    });
    affected
        .filter(|pod| pod.is_ready())
        .filter_map(|pod| pod.readiness.ready_since)
        .filter(|ready_since| *ready_since >= previous_gate)
        .max()
}

/// Returns whether the nodes that the run changes have only the CNI and kube-proxy, which serve their own
/// node. Any other pod may serve the whole pool, like a storage daemon or a load balancer.
pub async fn are_nodes_idle(api: &dyn ClusterRead, variables: Variables<'_>) -> ApiResult<bool> {
    let nodes = variables.words("CHANGED_NODES");
    for node in &nodes {
        let pods = api.pods(PodQuery::on_node(node)).await?;
        let mut running = pods.iter().filter(|pod| !pod.phase.has_ended());
        if !running.all(is_network_daemon) {
            return Ok(false);
        }
    }
    Ok(!nodes.is_empty())
}
