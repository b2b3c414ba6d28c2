//! Implements [`ClusterWrite`] for a simulated cluster.

use std::time::Duration;

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use pooldeck_cluster::{
    api::{
        ApiError, ApiResult, ClusterWrite, NodeChange, PodTest, Refusal, RefusedBy, TestPod,
        TestResult, Write,
    },
    objects::{Budget, ConfigMap, PodRef},
};
use pooldeck_model::{
    Bytes, ScriptVerb,
    cluster::{scheduling::Labels, termination::Termination},
};

use super::{
    ApiSession, connection_lost,
    objects::{View, resource_version},
};
use crate::{
    cluster::{COREDNS, POD_STARTUP, PodController, SimCluster, SimJob, SimNode, SimPod},
    fault::{ApiFault, Disconnect, ScriptFault},
    simulator::SimState,
    steps::ScriptCall,
};

/// The time from sending a write until it is committed. Others can change the cluster meanwhile.
const WRITE_TIME: Duration = Duration::from_millis(20);

/// How long a Job from a CronJob runs.
const JOB_TIME: SignedDuration = SignedDuration::from_secs(2);

/// How long a part of the smoke test takes.
const TEST_TIME: Duration = Duration::from_millis(300);

/// The exit codes of `smoke-test-traffic.sh` and `smoke-test-pod.sh`.
const PEER_UNREACHABLE: i32 = 11;
const NEW_SERVICE_UNREACHABLE: i32 = 22;

/// An entry of the API server's audit log: a step has evicted or deleted a pod that was not terminating.
#[derive(Debug, Clone)]
pub struct PodRemoval {
    /// The step, with its variables.
    pub call: ScriptCall,
    pub pod: SimPod,
    /// Whether the request went through the eviction API.
    pub is_eviction: bool,
    pub was_ready: bool,
    /// The other pods that the workload had.
    pub siblings: Siblings,
}

/// The pods of a workload that are not terminating, by state.
#[derive(Debug, Clone, Copy, Default)]
pub struct Siblings {
    pub ready: usize,
    /// They are on a Ready node, and nothing keeps them from becoming Ready.
    pub starting: usize,
    pub unscheduled: usize,
}

impl Siblings {
    fn of(cluster: &SimCluster, pod: &SimPod, now: Timestamp) -> Self {
        let mut siblings = Self::default();
        for other in &cluster.pods {
            if other.workload != pod.workload
                || other.uid == pod.uid
                || other.terminates_at.is_some()
            {
                continue;
            }

            match other.node.as_ref().and_then(|name| cluster.nodes.get(name)) {
                None => siblings.unscheduled += 1,
                Some(_) if cluster.is_ready(other, now) => siblings.ready += 1,
                Some(node) if node.ready && !cluster.is_failing(other) => siblings.starting += 1,
                Some(_) => (),
            }
        }
        siblings
    }
}

fn refused(by: RefusedBy, message: &str) -> ApiError {
    ApiError::Refused(Refusal {
        by,
        message: message.to_owned(),
    })
}

pub(super) fn invalid(message: &str) -> ApiError {
    refused(RefusedBy::Policy, message)
}

#[async_trait]
impl ClusterWrite for ApiSession {
    async fn write(&self, write: &Write) -> ApiResult<Option<String>> {
        assert_ne!(self.call.verb, ScriptVerb::Check, "a check sent {write:?}");
        if let Some(hook) = &self.hook {
            hook.before(true).await;
        }

        let disconnect = self.sim.with(SimState::next_disconnect);
        self.sim.clock.sleep(WRITE_TIME).await;
        let mut result = match disconnect {
            Some(Disconnect::Before) => Err(connection_lost()),
            _ => self.sim.with(|world| self.commit(world, write)),
        };

        let loses_response = matches!(self.fault, Some(ScriptFault::FalseFailure(_)));
        if disconnect.is_some() || (loses_response && self.is_first_write()) {
            result = Err(connection_lost());
        }

        if let Some(hook) = &self.hook {
            hook.after_write().await;
        }
        result
    }

    async fn test(&self, pod: &PodRef, test: &PodTest) -> ApiResult<TestResult> {
        self.sim.clock.sleep(TEST_TIME).await;
        self.read(|view| run_test(view, pod, test)).await?
    }
}

impl ApiSession {
    /// Carries out a write that has reached the control plane, unless a fault of the API prevents that.
    fn commit(&self, world: &mut SimState, write: &Write) -> ApiResult<Option<String>> {
        let id = self.reach(world)?;
        let cluster = &world.clusters[&id];
        if let Some(alarm) = cluster.etcd_alarm {
            let message = format!("etcd has the alarm {alarm}");
            return Err(refused(RefusedBy::Server, &message));
        }

        // Only a Node's changes can be undone at once, by a mutating webhook or by its kubelet.
        let changes_node = matches!(write, Write::UpdateNode { .. } | Write::DeleteNode { .. });
        if changes_node && self.fault == Some(ScriptFault::FalseSuccess) {
            return Ok(None);
        }

        // Kubelets update their Nodes all the time, and an eviction must update its budget.
        let can_conflict = matches!(write, Write::UpdateNode { .. } | Write::EvictPod(_));
        let fault = world.api_faults.get(&cluster.pool).copied();
        if fault == Some(ApiFault::Conflicts) && can_conflict && world.prng.chance(50) {
            world.record_fault("write conflict".to_owned());
            return Err(ApiError::Conflict);
        }

        let result = self.apply(world, id, write);
        if fault == Some(ApiFault::LosesResponses) && world.prng.chance(50) {
            world.record_fault("response lost".to_owned());
            return Err(connection_lost());
        }
        result
    }

    fn apply(&self, world: &mut SimState, id: u64, write: &Write) -> ApiResult<Option<String>> {
        let now = world.now();
        if let Write::EvictPod(pod) = write {
            admit_eviction(&View::new(world, id, 1), pod)?;
        }

        let cluster = world.clusters.get_mut(&id).ok_or(ApiError::NotFound)?;
        match write {
            Write::UpdateNode {
                name,
                resource_version: version,
                change,
            } => {
                let node = cluster.nodes.get_mut(name).ok_or(ApiError::NotFound)?;
                require(resource_version(node) == *version)?;
                update_node(node, change);
            }
            Write::DeleteNode { name, uid } => {
                let node = cluster.nodes.get(name).ok_or(ApiError::NotFound)?;
                require(node.uid.to_string() == *uid)?;
                cluster.remove(name, now);
            }
            Write::EvictPod(pod) | Write::DeletePod(pod) | Write::DeletePodNow(pod) => {
                let removal = self.remove_pod(cluster, pod, write, now)?;
                world.pod_removals.extend(removal);
            }
            Write::RemoveFinalizers(pod) => {
                let index = find_pod(cluster, pod)?;
                cluster.pods[index].finalizer = None;
            }
            Write::ReleasePod(pod, release) => {
                cluster.release_pod(find_pod(cluster, pod)?, release, now);
            }
            Write::RestorePod(pod, _) => cluster.adopt_pod(find_pod(cluster, pod)?, now),
            Write::SaveConfigMap(map) => return save_config_map(cluster, map).map(Some),
            Write::DeleteConfigMap {
                name,
                resource_version,
            } => {
                let stored = cluster.config_maps.get(name).ok_or(ApiError::NotFound)?;
                require(stored.resource_version.as_ref() == Some(resource_version))?;
                cluster.config_maps.remove(name);
            }
            Write::CreateJob {
                namespace,
                name,
                cron_job,
            } => create_job(cluster, format!("{namespace}/{name}"), cron_job, now)?,
            Write::DeleteJob {
                namespace,
                name,
                uid,
            } => {
                let path = format!("{namespace}/{name}");
                let job = cluster.jobs.get(&path).ok_or(ApiError::NotFound)?;
                require(job.uid.to_string() == *uid)?;
                cluster.jobs.remove(&path);
            }
            Write::CreateTestPod(pod) => {
                let startup = self.sim.clock.scaled(POD_STARTUP.unsigned_abs());
                create_test_pod(cluster, pod, now, now + startup)?;
            }
            Write::CreateTestService { name, owner } => {
                require(!cluster.has_service(name))?;
                let owner = owner.uid.parse().unwrap_or_default();
                cluster.services.insert(name.clone(), owner);
            }
            // Simulated controllers do not back off, tokens only expire, and no policy rejects a pod.
            Write::WakeController(_) | Write::DeleteJoinSecrets { .. } | Write::TryTestPod(_) => (),
        }

        // Controllers react at once, even if nobody reads the cluster.
        if let Some(cluster) = world.clusters.get_mut(&id) {
            cluster.advance(id, &world.machines, now);
        }
        Ok(None)
    }

    /// Deletes a pod. Returns the entry for the audit log, unless it had ended or was terminating.
    fn remove_pod(
        &self,
        cluster: &mut SimCluster,
        target: &PodRef,
        write: &Write,
        now: Timestamp,
    ) -> ApiResult<Option<PodRemoval>> {
        let mut failed = cluster.failed_pods.iter();
        if let Some(index) = failed.position(|pod| pod.uid.to_string() == target.uid) {
            cluster.failed_pods.remove(index);
            return Ok(None);
        }

        let index = find_pod(cluster, target)?;
        let pod = &cluster.pods[index];
        let is_eviction = matches!(write, Write::EvictPod(_));
        let obstacles = cluster.obstacles.get(&pod.workload);
        if !is_eviction && let Some(refusal) = obstacles.and_then(|it| it.deletion.clone()) {
            return Err(ApiError::Refused(refusal));
        }

        let removal = pod.terminates_at.is_none().then(|| PodRemoval {
            call: self.call.clone(),
            pod: pod.clone(),
            is_eviction,
            was_ready: cluster.is_ready(pod, now),
            siblings: Siblings::of(cluster, pod, now),
        });
        let grace_seconds = matches!(write, Write::DeletePodNow(_)).then_some(0);
        cluster.delete_pod(index, grace_seconds, now);
        Ok(removal)
    }
}

/// Fails with a conflict unless a write's precondition holds.
const fn require(precondition: bool) -> ApiResult<()> {
    if precondition {
        Ok(())
    } else {
        Err(ApiError::Conflict)
    }
}

/// Returns the index of a pod in [`SimCluster::pods`].
fn find_pod(cluster: &SimCluster, target: &PodRef) -> ApiResult<usize> {
    let path = (target.namespace.as_str(), target.name.as_str());
    let is_named = |pod: &SimPod| pod.path() == path;

    // Generated names are short, so two pods can have the same one.
    let mut pods = cluster.pods.iter();
    match pods.position(|pod| is_named(pod) && pod.uid.to_string() == target.uid) {
        Some(index) => Ok(index),
        None if cluster.pods.iter().any(is_named) => Err(ApiError::Conflict),
        None => Err(ApiError::NotFound),
    }
}

/// Applies admission control and the PDBs. See "API-initiated Eviction" in the Kubernetes documentation.
fn admit_eviction(view: &View<'_>, target: &PodRef) -> ApiResult<()> {
    let cluster = view.cluster;
    let Ok(index) = find_pod(cluster, target) else {
        return Ok(());
    };

    let pod = &cluster.pods[index];
    let obstacles = cluster.obstacles.get(&pod.workload);
    if let Some(refusal) = obstacles.and_then(|obstacles| obstacles.eviction.clone()) {
        return Err(ApiError::Refused(refusal));
    }

    // Budgets do not protect a pod that is Pending or terminating.
    if !cluster.is_running(pod, view.now) || pod.terminates_at.is_some() {
        return Ok(());
    }

    match &cluster.budgets_of(&pod.workload, view.now)[..] {
        [] => Ok(()),
        [Budget { counts, .. }] => {
            let is_exempt = !cluster.is_ready(pod, view.now)
                && counts.required > 0
                && counts.ready >= counts.required;
            if is_exempt || counts.ready > counts.required {
                return Ok(());
            }
            let message = "Cannot evict pod as it would violate the pod's disruption budget.";
            Err(refused(RefusedBy::Budget, message))
        }
        _ => {
            let message = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            Err(refused(RefusedBy::Server, message))
        }
    }
}

fn update_node(node: &mut SimNode, change: &NodeChange) {
    let merge = |map: &mut Labels, key: &String, value: &Option<String>| match value {
        Some(value) => map.insert(key.clone(), value.clone()),
        None => map.remove(key),
    };
    for (key, value) in &change.labels {
        merge(&mut node.labels, key, value);
    }
    for (key, value) in &change.annotations {
        merge(&mut node.annotations, key, value);
    }

    node.unschedulable = change.unschedulable.unwrap_or(node.unschedulable);
    if let Some(taints) = &change.taints {
        node.set_all_taints(taints.iter().map(|entry| entry.taint.clone()).collect());
    }
}

/// Creates or replaces a `ConfigMap`, and returns its new `resourceVersion`.
fn save_config_map(cluster: &mut SimCluster, map: &ConfigMap) -> ApiResult<String> {
    match cluster.config_maps.get(&map.name) {
        Some(stored) => require(stored.resource_version == map.resource_version)?,
        None if map.resource_version.is_some() => return Err(ApiError::NotFound),
        None => (),
    }

    let version = cluster.next_revision().to_string();
    let saved = ConfigMap {
        resource_version: Some(version.clone()),
        ..map.clone()
    };
    cluster.config_maps.insert(map.name.clone(), saved);
    Ok(version)
}

/// Starts a Job, which fails if a test has closed the gate with the name of its CronJob.
fn create_job(
    cluster: &mut SimCluster,
    path: String,
    cron_job: &str,
    now: Timestamp,
) -> ApiResult<()> {
    if cluster.missing_objects.contains(&cron_job) {
        return Err(ApiError::NotFound);
    }
    require(!cluster.jobs.contains_key(&path))?;

    let job = SimJob {
        uid: cluster.next_revision(),
        backoff_limit: 0,
        failed_pods: cluster.closed_gates.contains_key(cron_job).into(),
        ends_at: Some(now + JOB_TIME),
    };
    cluster.jobs.insert(path, job);
    Ok(())
}

fn create_test_pod(
    cluster: &mut SimCluster,
    spec: &TestPod,
    now: Timestamp,
    ready_at: Timestamp,
) -> ApiResult<()> {
    let path = format!("kube-system/{}", spec.name);
    require(cluster.pods.iter().all(|pod| pod.name != path))?;

    let termination = Termination {
        grace_seconds: 0,
        ..Termination::default()
    };
    cluster.terminations.insert(path.clone(), termination);

    let pod = cluster.add_pod(&path, PodController::None, 0, Bytes(0));
    pod.name = path;
    pod.labels = spec.labels.clone();
    pod.tolerates_cordon = true;
    pod.local = spec.is_thorough;
    pod.node = Some(spec.node.clone());
    pod.created_at = now;
    pod.ready_at = ready_at;
    Ok(())
}

/// Runs a part of the smoke test, which passes unless the pod's host has a fault.
fn run_test(view: &View<'_>, target: &PodRef, test: &PodTest) -> ApiResult<TestResult> {
    let cluster = view.cluster;
    let name = cluster.pods[find_pod(cluster, target)?].node.as_deref();
    let name = name.unwrap_or_default();
    let result = |code, output: &str| {
        Ok(TestResult {
            code,
            output: output.to_owned(),
        })
    };

    let Some((host, node)) = view.running_host(name).zip(cluster.nodes.get(name)) else {
        return result(1, "error dialing backend: no route to host");
    };
    match test {
        PodTest::Traffic { peers } => {
            let faults = &host.faults;
            let is_isolated =
                faults.drops_pod_traffic || faults.leftover_cni || node.network_problem.is_some();
            let mut dns = cluster.pods.iter().filter(|pod| pod.workload == COREDNS);
            let has_peer = dns.any(|pod| {
                let node = pod.node.as_deref().unwrap_or_default();
                view.running_host(node).is_some()
                    && view
                        .pod(pod)
                        .address
                        .is_some_and(|address| peers.contains(&address))
            });
            if is_isolated || !has_peer {
                return result(PEER_UNREACHABLE, "wget: download timed out");
            }
        }
        PodTest::NewService { name, .. } => {
            if host.faults.stale_proxy_rules || !cluster.has_service(name) {
                return result(NEW_SERVICE_UNREACHABLE, "nc: timed out");
            }
        }
        PodTest::Log | PodTest::Token => (),
    }
    result(0, "")
}
