//! A pod: its workload, what an eviction would lose, and how far it has started or stopped.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{self as api, ContainerStatus, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use pooldeck_model::cluster::{
    blocked_pod::PodLoss,
    scheduling::{Labels, Taint, Workload},
};

use super::{Owner, Owners, Readiness, Release, Volume, annotations, bounded_map, local_data};
use crate::text::{MAX_NAME_BYTES, one_line};

/// Size limit for a pod's labels. The API server enforces budgets, so an omitted label can change the
/// order of evictions, but not what is evicted.
const MAX_LABEL_BYTES: usize = 4 << 10;

const MAX_FINALIZERS: usize = 4;

/// A running kubelet reports within seconds that a container has exited.
const MAX_REPORT_DELAY: SignedDuration = SignedDuration::from_secs(20);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of a pod"
)]
pub struct Pod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub labels: Labels,
    pub created_at: Timestamp,
    pub node: Option<String>,
    pub address: Option<String>,

    /// The workload as the preview names it. See [`Owners::workload_of`].
    pub workload: Workload,
    /// The name of its Job, which differs from `workload` for a CronJob.
    pub job: Option<String>,
    /// Its restart policy is `Never` or `OnFailure`.
    pub runs_to_completion: bool,
    /// Set while a drain has released it from its ReplicaSet.
    pub release: Option<Release>,

    /// See [`local_data::exists`].
    pub has_local_data: bool,
    /// It has an `emptyDir` that counts as data only in a pool with `protect_empty_dirs`.
    pub has_scratch_space: bool,
    /// Its PersistentVolumeClaims, as `NAMESPACE/NAME`.
    pub claims: Vec<String>,
    /// Those of `claims` that are deleted with the pod.
    pub ephemeral_claims: Vec<String>,
    /// See [`local_data::has_inline_disk`].
    pub has_inline_disk: bool,
    /// An annotation asks that it is not evicted.
    pub has_eviction_veto: bool,
    /// It has another scheduler, tolerates a cordon, or was created with a `nodeName`.
    pub ignores_cordon: bool,
    /// It must run near other pods.
    pub has_pod_affinity: bool,
    pub uses_host_network: bool,

    pub phase: Phase,
    pub readiness: Readiness,
    /// The last that its kubelet has reported. Unlike `readiness`, it stays when the node is lost.
    pub containers_ready: bool,
    /// When the oldest of its running containers started, by the clock of its node.
    pub running_since: Option<Timestamp>,
    pub is_unschedulable: bool,
    /// A running container has yet to pass its startup probe.
    pub is_probing: bool,
    pub problem: Option<ContainerProblem>,
    /// The termination message of a container's previous run.
    pub crash_message: Option<String>,
    pub deletion: Option<Deletion>,
    /// Set if the pod ended while its kubelet was not running: when the kubelet reported that.
    pub interrupted_at: Option<Timestamp>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Pending,
    Running,
    Succeeded,
    Failed,
}

/// Why a pod's containers do not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerProblem {
    /// An image cannot be pulled.
    Image,
    Crash {
        exit_code: Option<i32>,
    },
    /// Any other error, such as a missing Secret.
    CannotStart,
}

/// The state of a pod that is being deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deletion {
    /// The kubelet sets this to zero once the containers have stopped.
    pub grace_seconds: u64,
    /// The end of the grace period.
    pub due: Timestamp,
    /// The first few.
    pub finalizers: Vec<String>,
}

/// Identifies one pod, and not a later one with the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodRef {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl Pod {
    /// Summarizes a pod. `owners` must know its controller.
    pub fn of(pod: &api::Pod, owners: &Owners) -> Self {
        let (no_spec, no_status) = Default::default();
        let spec: &PodSpec = pod.spec.as_ref().unwrap_or(&no_spec);
        let status: &PodStatus = pod.status.as_ref().unwrap_or(&no_status);
        let metadata = &pod.metadata;
        let phase = Phase::of(status);

        // Kubernetes does not validate `claimName`, but no claim has such a long name.
        let claims = local_data::claims(pod).filter(|claim| claim.len() <= 2 * MAX_NAME_BYTES);
        let job = Owner::of(metadata).filter(|owner| owner.kind == "Job");

        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
            uid: metadata.uid.clone().unwrap_or_default(),
            labels: bounded_map(metadata.labels.iter().flatten(), MAX_LABEL_BYTES),
            created_at: metadata
                .creation_timestamp
                .as_ref()
                .map(|time| time.0)
                .unwrap_or_default(),
            node: spec.node_name.clone().filter(|node| !node.is_empty()),
            address: status.pod_ip.as_deref().map(one_line),

            workload: owners.workload_of(metadata),
            job: job.map(|job| job.name),
            runs_to_completion: matches!(
                spec.restart_policy.as_deref(),
                Some("Never" | "OnFailure")
            ),
            release: Release::of(metadata),

            has_local_data: local_data::exists(pod),
            has_scratch_space: local_data::has_scratch_space(pod),
            claims: claims.collect(),
            ephemeral_claims: local_data::ephemeral_claims(pod).collect(),
            has_inline_disk: local_data::has_inline_disk(pod),
            has_eviction_veto: annotations::safe_to_evict(metadata) == Some(false)
                || annotations::do_not_disrupt(metadata),
            ignores_cordon: ignores_cordon(metadata, spec),
            has_pod_affinity: has_pod_affinity(spec),
            uses_host_network: spec.host_network == Some(true),

            phase,
            readiness: Readiness::of(status),
            containers_ready: condition(status, "ContainersReady")
                .is_some_and(|ready| ready.status == "True"),
            running_since: containers(status).filter_map(running_since).min(),
            is_unschedulable: condition(status, "PodScheduled")
                .is_some_and(|scheduled| scheduled.reason.as_deref() == Some("Unschedulable")),
            is_probing: containers(status).any(is_probing),
            problem: ContainerProblem::of(status, phase),
            crash_message: containers(status).filter_map(crash_message).last(),
            deletion: Deletion::of(metadata),
            interrupted_at: interrupted_at(status).filter(|_| phase.has_ended()),
        }
    }

    /// Returns `NAMESPACE/NAME`.
    pub fn path(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    pub fn reference(&self) -> PodRef {
        PodRef {
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            uid: self.uid.clone(),
        }
    }

    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.get(key).map(String::as_str)
    }

    pub fn is_on(&self, node: &str) -> bool {
        self.node.as_deref() == Some(node)
    }

    /// Returns whether the pod has neither ended nor been deleted.
    pub const fn is_active(&self) -> bool {
        !self.phase.has_ended() && self.deletion.is_none()
    }

    pub const fn is_ready(&self) -> bool {
        self.is_active() && self.readiness.is_ready()
    }

    /// See [`Readiness::is_healthy`].
    pub fn is_healthy(&self, now: Timestamp) -> bool {
        self.is_active() && self.readiness.is_healthy(now)
    }

    /// Returns whether the pod mounts one of `volumes` whose data is only on `node`.
    pub fn mounts_local_volume(&self, volumes: &[Volume], node: &str) -> bool {
        volumes.iter().any(|volume| {
            let claim = volume.claim.as_ref();
            claim.is_some_and(|claim| self.claims.contains(claim)) && volume.is_local_to(node)
        })
    }

    /// Returns whether its replacement needs a disk or claim that is not known to be among the shared `volumes`.
    pub fn has_exclusive_volume(&self, volumes: &[Volume]) -> bool {
        let is_shared = |claim: &String| {
            let mut bound = volumes
                .iter()
                .filter(|volume| volume.claim.as_ref() == Some(claim));
            bound.any(|volume| volume.is_shared)
        };
        let mut claims = self.claims.iter();
        self.has_inline_disk
            || claims.any(|claim| !self.ephemeral_claims.contains(claim) && !is_shared(claim))
    }

    /// Returns the worst that evicting the pod loses. See [`Self::mounts_local_volume`].
    pub fn loss(&self, has_local_volume: bool) -> Option<PodLoss> {
        if !self.is_active() {
            None
        } else if has_local_volume {
            Some(PodLoss::Volume)
        } else if self.workload.is_bare_pod() {
            Some(PodLoss::Bare)
        } else if self.has_local_data {
            Some(PodLoss::Local)
        } else {
            None
        }
    }

    /// Returns the controller that is expected to replace the pod, or else the pod itself.
    ///
    /// It differs from `workload` in two cases. Each Job of a CronJob has its own pods. The pods of
    /// workflows and CI runners end by themselves, and only their controller knows whether they should have.
    pub fn replaced_by(&self) -> Workload {
        if let Some(job) = &self.job {
            return Workload::named(&self.namespace, "Job", job);
        }
        if self.runs_to_completion && !self.workload.is_node_bound() {
            return Workload::named(&self.namespace, "Pod", &self.name);
        }
        self.workload.clone()
    }
}

impl Phase {
    fn of(status: &PodStatus) -> Self {
        match status.phase.as_deref() {
            Some("Succeeded") => Self::Succeeded,
            Some("Failed") => Self::Failed,
            Some("Pending") | None => Self::Pending,
            Some(_) => Self::Running,
        }
    }

    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed)
    }
}

impl Deletion {
    /// Returns `None` unless the pod is being deleted.
    pub fn of(pod: &ObjectMeta) -> Option<Self> {
        let finalizers = pod.finalizers.iter().flatten().take(MAX_FINALIZERS);
        Some(Self {
            due: pod.deletion_timestamp.as_ref()?.0,
            grace_seconds: u64::try_from(pod.deletion_grace_period_seconds.unwrap_or(0))
                .unwrap_or(0),
            finalizers: finalizers.map(|name| one_line(name)).collect(),
        })
    }

    /// Returns whether the containers have stopped, and only finalizers keep the object.
    pub const fn is_held_by_finalizers(&self) -> bool {
        self.grace_seconds == 0 && !self.finalizers.is_empty()
    }
}

impl ContainerProblem {
    fn of(status: &PodStatus, phase: Phase) -> Option<Self> {
        let waits: Vec<&str> = containers(status)
            .filter_map(|container| {
                container
                    .state
                    .as_ref()?
                    .waiting
                    .as_ref()?
                    .reason
                    .as_deref()
            })
            .filter(|reason| !matches!(*reason, "ContainerCreating" | "PodInitializing"))
            .collect();
        if waits.iter().any(|reason| reason.contains("Image")) {
            return Some(Self::Image);
        }

        let unready = || containers(status).filter(|container| !container.ready);
        if waits.contains(&"CrashLoopBackOff")
            || unready().any(|container| container.restart_count >= 2)
        {
            let exit_code = unready().find_map(|container| {
                Some(
                    container
                        .last_state
                        .as_ref()?
                        .terminated
                        .as_ref()?
                        .exit_code,
                )
            });
            return Some(Self::Crash { exit_code });
        }

        (!waits.is_empty() || phase == Phase::Failed).then_some(Self::CannotStart)
    }
}

fn condition<'a>(status: &'a PodStatus, name: &str) -> Option<&'a api::PodCondition> {
    let mut conditions = status.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == name)
}

/// Returns the init containers, and then the others.
fn containers(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [&status.init_container_statuses, &status.container_statuses];
    lists.into_iter().flatten().flatten()
}

fn running_since(container: &ContainerStatus) -> Option<Timestamp> {
    let running = container.state.as_ref()?.running.as_ref()?;
    Some(running.started_at.as_ref()?.0)
}

fn is_probing(container: &ContainerStatus) -> bool {
    let state = container.state.as_ref();
    container.started == Some(false) && state.is_some_and(|state| state.running.is_some())
}

fn crash_message(container: &ContainerStatus) -> Option<String> {
    let last_run = container.last_state.as_ref()?.terminated.as_ref()?;
    let mut lines = last_run.message.as_deref()?.lines();
    lines.rfind(|line| !line.trim().is_empty()).map(one_line)
}

/// Returns when the kubelet reported the pod's end, if it was not running at that end.
///
/// Both times come from the node's clock. If the server lost power, there is no exit status.
fn interrupted_at(status: &PodStatus) -> Option<Timestamp> {
    let reported_at = condition(status, "ContainersReady")?
        .last_transition_time
        .as_ref()?
        .0;
    let exits = || {
        let containers = status.container_statuses.iter().flatten();
        containers.filter_map(|container| container.state.as_ref()?.terminated.as_ref())
    };

    let lacks_status = exits().any(|exit| {
        exit.reason
            .as_ref()
            .is_some_and(|reason| reason.ends_with("Unknown"))
    });
    let ended_at = exits()
        .filter_map(|exit| Some(exit.finished_at.as_ref()?.0))
        .max();
    let was_reported_late =
        ended_at.is_some_and(|at| reported_at.duration_since(at) > MAX_REPORT_DELAY);
    (lacks_status || was_reported_late).then_some(reported_at)
}

fn has_pod_affinity(spec: &PodSpec) -> bool {
    let rules = spec
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.pod_affinity.as_ref());
    let required = rules.and_then(|rules| {
        rules
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    required.is_some_and(|terms| !terms.is_empty())
}

fn ignores_cordon(metadata: &ObjectMeta, spec: &PodSpec) -> bool {
    let scheduler = spec.scheduler_name.as_deref();
    let has_other_scheduler = scheduler.is_some_and(|name| name != "default-scheduler");

    // An empty key or effect matches all.
    let tolerates_cordon = spec.tolerations.iter().flatten().any(|toleration| {
        matches!(
            toleration.key.as_deref(),
            None | Some("" | Taint::UNSCHEDULABLE)
        ) && matches!(toleration.effect.as_deref(), None | Some("" | "NoSchedule"))
    });

    has_other_scheduler || tolerates_cordon || was_created_with_node_name(metadata)
}

/// Returns whether the pod's creator chose its node, instead of the scheduler.
///
/// Every scheduled pod has a `nodeName`, but a binding does not record a manager for the field.
pub fn was_created_with_node_name(pod: &ObjectMeta) -> bool {
    pod.managed_fields
        .iter()
        .flatten()
        .filter(|entry| entry.subresource.is_none())
        .filter_map(|entry| entry.fields_v1.as_ref())
        .any(|fields| fields.0["f:spec"].get("f:nodeName").is_some())
}
