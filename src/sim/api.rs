//! Implements [`ClusterApi`] for simulated clusters.

use std::{sync::Arc, time::Duration};

use secrecy::{ExposeSecret, SecretString};

use super::{
    cluster::{SimCluster, SimPod},
    fault::ApiFault,
    simulator::{SimState, Simulator},
};
use crate::{
    k8s::ClusterApi,
    model::{
        Bytes, ClusterStatus, NodeStatus, Pool, Server, ServerName, cluster_health::WarningEvent,
        pods::Resources,
    },
};

/// Time until a watch notices that the API server is gone.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);

impl ClusterApi for Simulator {
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> String {
        let mut last = None;
        loop {
            let snapshot = self.with(|world| snapshot(world, &control_plane.name, &kubeconfig));
            let Some(snapshot) = snapshot else {
                self.clock.sleep(WATCH_TIMEOUT).await;
                return format!(
                    "API server of {} on {} is unreachable",
                    pool.name, control_plane.name
                );
            };
            let fault = self.with(|world| world.api_faults.get(pool.name.as_str()).copied());
            if last.as_ref() != Some(&snapshot) && fault != Some(ApiFault::StaleWatch) {
                if fault == Some(ApiFault::Slow) {
                    self.clock.sleep(ApiFault::DELAY).await;
                }
                on_update(snapshot.clone());
                last = Some(snapshot);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Returns `None` if the API is unavailable or rejects the kubeconfig.
fn snapshot(
    world: &mut SimState,
    server: &ServerName,
    kubeconfig: &SecretString,
) -> Option<ClusterStatus> {
    world.advance();
    let id = world.api_on(server)?;
    if !kubeconfig
        .expose_secret()
        .contains(&format!("cluster-{id}"))
    {
        return None;
    }
    Some(status(world.clusters.get(&id)?, world.now()))
}

pub(super) fn status(cluster: &SimCluster, now: jiff::Timestamp) -> ClusterStatus {
    // Round to the ten-second heartbeat, so that time alone does not change the snapshot.
    let heartbeat = jiff::Timestamp::from_second(now.as_second() / 10 * 10).ok();
    let waiting = || cluster.pods.iter().filter(|pod| pod.node.is_none());
    ClusterStatus {
        last_seen: heartbeat,
        last_attempt: None,
        error: None,
        nodes: nodes(cluster, now),
        pending: waiting().map(|_| 1).sum(),
        pending_by_size: waiting().map(|pod| (requests(pod), 1)).collect(),
        pending_since: None,
        pending_requests: waiting()
            .map(requests)
            .fold(Resources::default(), Resources::saturating_add),
        warnings: Some(warnings(cluster, heartbeat.unwrap_or(now))),
        budgets: Some(cluster.all_budgets(now)),
        volumes_known: true,
    }
}

fn requests(pod: &SimPod) -> Resources {
    Resources::from((pod.millicores, pod.memory))
}

/// Returns the scheduler's warning events for pending pods, then the recurring ones.
fn warnings(cluster: &SimCluster, now: jiff::Timestamp) -> Vec<WarningEvent> {
    let waiting = cluster.pods.iter().filter(|pod| pod.node.is_none());
    let warning = |pod: &super::cluster::SimPod| WarningEvent {
        reason: "FailedScheduling".to_owned(),
        object: format!("pod {}", pod.name),
        message: format!(
            "0/{} nodes are available: insufficient cpu or memory",
            cluster.nodes.len()
        ),
        count: 1,
        last: now,
    };
    let recurring = cluster
        .recurring_warnings
        .iter()
        .filter_map(|&[workload, reason, message]| {
            let pod = cluster.pods.iter().find(|pod| pod.workload == workload)?;
            Some(WarningEvent {
                reason: reason.to_owned(),
                object: format!("pod {}", pod.name),
                message: message.to_owned(),
                count: 12,
                last: jiff::Timestamp::from_second(now.as_second() / 300 * 300).ok()?,
            })
        });
    waiting.take(20).map(warning).chain(recurring).collect()
}

fn nodes(
    cluster: &SimCluster,
    now: jiff::Timestamp,
) -> std::collections::BTreeMap<String, NodeStatus> {
    let (requested, mut leaving) = (cluster.requested(), cluster.evictable(now));
    let status = cluster.nodes.iter().map(|(name, node)| {
        let (req_millicores, req_memory) = requested.get(name).copied().unwrap_or_default();
        let pods = cluster
            .pods
            .iter()
            .filter(|pod| pod.node.as_ref() == Some(name));
        let status = NodeStatus {
            ready: node.ready,
            cordoned: node.cordoned.is_some(),
            version: node.version.clone(),
            machine: node.machine.clone(),
            allocatable_millicores: u64::from(node.allocatable.cores) * 1000,
            allocatable_memory: node.allocatable.memory,
            // The simulated scheduler has no pod limit.
            max_pods: 0,
            requested_millicores: req_millicores,
            requested_memory: Bytes(req_memory),
            pods: pods.map(|_| 1).sum(),
            evictable: Some(Arc::new(leaving.remove(name.as_str()).unwrap_or_default())),
            not_ready_since: (!node.ready && !cluster.lacks_cni(node, now))
                .then_some(node.last_heartbeat),
            pressures: Vec::new(),
            tainted: node.startup_taint,
            startup_taint: node.startup_taint,
            lacks_cni: cluster.lacks_cni(node, now),
        };
        (name.clone(), status)
    });
    status.collect()
}
