//! Implements [`ClusterApi`] for simulated clusters.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use jiff::Timestamp;
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_external::k8s::{
    ClusterApi, SessionError, WatchError,
    replacements::{CheckQueue, CheckRequests},
};
use pooldeck_model::{
    ClusterStatus, NodeStatus, Pool, Script, Server, ServerName,
    cluster::{
        cluster_health::WarningEvent,
        node_role::NodeRole,
        pods::Resources,
        pool_usage::{SAMPLE_INTERVAL, UsageSample},
        replacement::{CheckPurpose, ReplacementCheck, ReplacementFinding},
        scheduling::{HOSTNAME_LABEL, Labels, PodTemplate},
    },
    pool::labels::MANAGED_ANNOTATION,
};
use secrecy::{ExposeSecret, SecretString};

use crate::{
    cluster::{SimCluster, SimNode, SimPod},
    fault::ApiFault,
    pool_usage,
    simulator::{SimState, Simulator},
};

/// Time until a watch notices that the API server is gone.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);

const MAX_SCHEDULING_WARNINGS: usize = 20;

/// Marks the nodes that a shutdown has cordoned.
const SHUTDOWN_LABEL: &str = "pooldeck/shutdown";

#[async_trait]
impl ClusterApi for Simulator {
    /// Polls the cluster and reports each change, until its API is unavailable on `control_plane`.
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        let mut last_reported = None;
        let mut next_sample = Timestamp::MIN;
        let mut checks = CheckQueue::default();
        loop {
            let snapshot = self
                .with(|world| snapshot(world, pool, &control_plane.name, &kubeconfig, &mut checks));
            let Some(snapshot) = snapshot else {
                self.clock.sleep(WATCH_TIMEOUT).await;
                return WatchError::Unreachable(format!(
                    "API server of {} on {} is unreachable",
                    pool.name, control_plane.name
                ));
            };

            let fault = self.with(|world| world.api_faults.get(pool.name.as_str()).copied());
            if last_reported.as_ref() != Some(&snapshot) && fault != Some(ApiFault::StaleWatch) {
                if fault == Some(ApiFault::Slow) {
                    self.clock.sleep(ApiFault::DELAY).await;
                }

                // Usage varies with time, so it stays out of the snapshot that is compared.
                let mut update = snapshot.clone();
                let now = self.clock.now();
                if next_sample <= now {
                    next_sample = now + SAMPLE_INTERVAL;
                    update.usage =
                        self.with(|world| usage(world, pool, &control_plane.name, &update, now));
                }
                on_update(update);
                last_reported = Some(snapshot);
            }

            tokio::select! {
                biased;
                Some(request) = requests.recv() => checks.request(request),
                () = tokio::time::sleep(self.with(|world| world.watch_interval)) => (),
            }
        }
    }

    async fn open_session(
        &self,
        control_plane: &Server,
        call: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        self.open_hooked_session(control_plane, call, None).await
    }
}

/// Samples the usage of the cluster whose API is available on `server`.
fn usage(
    world: &SimState,
    pool: &Pool,
    server: &ServerName,
    status: &ClusterStatus,
    now: Timestamp,
) -> Option<Box<UsageSample>> {
    let cluster = world.clusters.get(&world.api_on(server)?)?;
    let sample = pool_usage::sample(world, pool, cluster, &status.nodes, now);
    Some(Box::new(sample))
}

/// Returns the cluster's current status. `None` if the API is unavailable or rejects the kubeconfig.
fn snapshot(
    world: &mut SimState,
    pool: &Pool,
    server: &ServerName,
    kubeconfig: &SecretString,
    checks: &mut CheckQueue,
) -> Option<ClusterStatus> {
    let id = world.api_on(server)?;
    let now = world.now();
    world
        .clusters
        .get_mut(&id)?
        .advance(id, &world.machines, now);

    // A recreated pool has a new cluster ID, so it rejects its predecessor's kubeconfig.
    if !kubeconfig
        .expose_secret()
        .contains(&format!("cluster-{id}"))
    {
        return None;
    }

    let cluster = world.clusters.get(&id)?;
    let mut status = status(cluster, pool.settings.patching.replace_first, world.now());
    for pod in cluster.awaited_pods(&pool.settings.patching.wait_for) {
        let node = pod
            .node
            .as_ref()
            .and_then(|name| status.nodes.get_mut(name));
        if let Some(pods) = node.and_then(|node| node.evictable.as_mut()) {
            Arc::make_mut(pods).awaited.push(pod.name.clone());
        }
    }

    check_replacements(cluster, checks, now);
    status.replacements = checks.results();
    Some(status)
}

/// Answers the checks that are due.
fn check_replacements(cluster: &SimCluster, checks: &mut CheckQueue, now: Timestamp) {
    checks.expire(now);
    for (workload, demand) in checks.take_due() {
        let mut findings = Vec::new();
        if let Some(problem) = cluster
            .replacement_problems
            .get(&workload.to_string())
            .cloned()
        {
            findings.push(ReplacementFinding {
                problem,
                pods: None,
            });
        }
        checks.record(ReplacementCheck {
            findings,
            skips_eviction: demand.purpose == CheckPurpose::Failure,
            ..ReplacementCheck::passed(workload, demand.since)
        });
    }
}

/// Returns what a watch reports about the cluster, without usage and awaited pods. `replaces_first`
/// is the pool's setting.
pub(crate) fn status(cluster: &SimCluster, replaces_first: bool, now: Timestamp) -> ClusterStatus {
    // Round to the ten-second heartbeat, so that time alone does not change the snapshot.
    let heartbeat = Timestamp::from_second(now.as_second() / 10 * 10).ok();
    let mut status = ClusterStatus {
        last_seen: heartbeat,
        nodes: nodes(cluster, replaces_first, now),
        released_pods: cluster.released_pods(),
        warnings: Some(warnings(cluster, heartbeat.unwrap_or(now))),
        budgets: Some(cluster.all_budgets(now)),
        volumes_known: true,
        broken_webhooks: Some(cluster.broken_webhooks.clone()),
        unavailable_apis: cluster.unavailable_apis.clone(),
        leaderless: cluster.leaderless.clone(),
        addons: Some(Arc::new(
            cluster.observe_addons(heartbeat.unwrap_or(now), now),
        )),
        ..ClusterStatus::default()
    };

    add_pods(&mut status, cluster, now);
    status
}

/// Counts each pod on its node or as pending. Similar pods share a template, and are counted under
/// its index.
fn add_pods(status: &mut ClusterStatus, cluster: &SimCluster, now: Timestamp) {
    let mut distinct: Vec<&SimPod> = Vec::new();
    for pod in &cluster.pods {
        let known = distinct
            .iter()
            .rposition(|other| other.has_same_template(pod));
        let template = known.unwrap_or(distinct.len());
        if known.is_none() {
            distinct.push(pod);
        }

        if let Some(name) = &pod.node {
            if let Some(node) = status.nodes.get_mut(name) {
                node.add_requests(requests(pod));
                node.place(template);
                if cluster.is_failing(pod) {
                    *status.unready_pods.entry(template).or_default() += 1;
                }
            }
        } else {
            status.pending += 1;
            status.pending_requests = status.pending_requests.saturating_add(requests(pod));
            let pending = status.pending_pods.entry(template).or_default();
            pending.count += 1;
            if cluster.awaiting_volume.contains(&pod.workload.as_str()) {
                pending.awaiting_volume += 1;
            } else {
                pending.unschedulable += 1;
            }
        }
    }

    let templates = distinct.iter().map(|pod| PodTemplate {
        replace_first_obstacle: cluster.replace_first_obstacle(pod, now),
        ..pod.template(cluster)
    });
    status.templates = Arc::new(templates.collect());
}

fn requests(pod: &SimPod) -> Resources {
    Resources::from((pod.millicores, pod.memory))
}

/// Returns the scheduler's warning events for pending pods, then the recurring ones.
fn warnings(cluster: &SimCluster, now: Timestamp) -> Vec<WarningEvent> {
    let pending = cluster
        .pods
        .iter()
        .filter(|pod| pod.node.is_none())
        .take(MAX_SCHEDULING_WARNINGS);
    let scheduling = pending.map(|pod| WarningEvent {
        reason: "FailedScheduling".to_owned(),
        object: format!("pod {}", pod.name),
        message: format!(
            "0/{} nodes are available: {}",
            cluster.nodes.len(),
            if pod.node_selector.is_some() {
                "no node matches the node selector and has room"
            } else {
                "insufficient cpu or memory"
            }
        ),
        count: 1,
        last: now,
    });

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
                last: Timestamp::from_second(now.as_second() / 300 * 300).ok()?,
            })
        });

    scheduling.chain(recurring).collect()
}

/// Returns the current values of the labels and taints that pooldeck has set.
fn managed(node: &SimNode) -> String {
    let annotation = node.annotations.get(MANAGED_ANNOTATION);
    let ids: BTreeSet<_> = annotation.iter().flat_map(|ids| ids.split(' ')).collect();

    let marks = ids.into_iter().filter_map(|id| match id.split_once(':') {
        None => Some(format!("{id}={}", node.labels.get(id)?)),
        Some((key, effect)) => {
            let mut taints = node.taints.iter();
            let taint = taints.find(|taint| taint.key == key && taint.effect == effect);
            taint.map(ToString::to_string)
        }
    });
    marks.collect::<Vec<_>>().join(" ")
}

/// Returns a node's role. No simulated controller sets labels.
fn role(name: &str, node: &SimNode) -> NodeRole {
    let managed = node.annotations.get(MANAGED_ANNOTATION);
    let managed = managed.map_or("", String::as_str);
    NodeRole::new(name, &node.labels, node.all_taints(), managed)
}

/// Returns a node's labels, with its hostname only if a pod's constraint refers to that.
fn labels(cluster: &SimCluster, name: &str, node: &SimNode) -> Labels {
    let mut labels = node.labels.clone();
    if !cluster.one_per_node.is_empty() {
        labels.insert(HOSTNAME_LABEL.to_owned(), name.to_owned());
    }
    labels
}

/// Returns the status of each Node, before [`add_pods`] has counted its pods.
fn nodes(
    cluster: &SimCluster,
    replaces_first: bool,
    now: Timestamp,
) -> BTreeMap<String, NodeStatus> {
    let mut evictable = cluster.evictable(replaces_first, now);
    let status = cluster.nodes.iter().map(|(name, node)| {
        let status = NodeStatus {
            ready: node.ready,
            cordoned: node.unschedulable,
            cordoned_by_shutdown: node.labels.contains_key(SHUTDOWN_LABEL),
            version: node.version.clone(),
            machine: node.machine.clone(),
            allocatable_millicores: u64::from(node.allocatable.cores) * 1000,
            allocatable_memory: node.allocatable.memory,
            // The simulated scheduler has no pod limit.
            max_pods: 0,
            labels: labels(cluster, name, node),
            taints: node.all_taints(),
            evictable: Some(Arc::new(
                evictable.remove(name.as_str()).unwrap_or_default(),
            )),
            not_ready_since: (!node.ready && !cluster.lacks_cni(node, now))
                .then_some(node.last_heartbeat),
            pressures: Vec::new(),
            managed: managed(node),
            role: role(name, node),
            extended: crate::cluster::gpu_resource(cluster.advertised_gpus(node)),
            tainted: node.startup_taint || !node.taints.is_empty(),
            startup_taint: node.startup_taint,
            lacks_cni: cluster.lacks_cni(node, now),
            network_problem: node.network_problem.clone(),
            ..NodeStatus::default()
        };
        (name.clone(), status)
    });
    status.collect()
}
