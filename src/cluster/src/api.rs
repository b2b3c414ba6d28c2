//! The requests that steps make, which a real API server and the simulator both answer.
//!
//! `tests/contract` runs the same cases against both.

use std::{collections::BTreeMap, fmt, time::Duration};

use async_trait::async_trait;
use jiff::Timestamp;
use pooldeck_model::{cluster::scheduling::Workload, pool::gate::ObjectGate};

use crate::objects::{
    Budget, ConfigMap, Controller, Deployment, Event, Job, Node, NodeTaint, Pod, PodRef, Release,
    Service, Volume,
};

pub type ApiResult<T> = Result<T, ApiError>;

/// Why a request has failed. Each text is one printable line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApiError {
    /// There was no answer, so a write may or may not have been applied.
    Unavailable(String),
    /// The object of a write does not exist.
    NotFound,
    /// The object exists already, or its UID or `resourceVersion` differs from the precondition.
    Conflict,
    Refused(Refusal),
    /// Another captain has taken over, so the write was not sent.
    Superseded,
}

/// The API server's answer to a request that it has not carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub by: RefusedBy,
    pub message: String,
}

/// What has refused a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RefusedBy {
    /// A PodDisruptionBudget allows no eviction.
    Budget,
    /// The admission webhook with this name has denied it.
    Webhook(String),
    /// The admission webhook with this name fails closed, and could not be called.
    BrokenWebhook(String),
    /// Validation, authorization, a quota or an admission policy.
    Policy,
    /// An error of the API server or etcd. An eviction also gets it if several budgets select the pod.
    Server,
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unavailable(message) | Self::Refused(Refusal { message, .. }) => message,
            Self::NotFound => "the object does not exist",
            Self::Conflict => "the object has changed",
            Self::Superseded => "a newer captain has taken over",
        })
    }
}

/// Selects pods. An omitted field selects all.
#[derive(Debug, Clone, Copy, Default)]
pub struct PodQuery<'a> {
    pub namespace: Option<&'a str>,
    pub name: Option<&'a str>,
    pub node: Option<&'a str>,
    /// A label selector, as for `kubectl get -l`.
    pub labels: Option<&'a str>,
}

impl<'a> PodQuery<'a> {
    pub fn on_node(node: &'a str) -> Self {
        Self {
            node: Some(node),
            ..Self::default()
        }
    }

    pub fn in_namespace(namespace: &'a str) -> Self {
        Self {
            namespace: Some(namespace),
            ..Self::default()
        }
    }

    pub const fn with_labels(mut self, selector: &'a str) -> Self {
        self.labels = Some(selector);
        self
    }
}

/// The object that events are about.
#[derive(Debug, Clone, Copy)]
pub enum EventSubject<'a> {
    Pod(&'a Pod),
    Controller(&'a Workload),
}

/// What kubectl answers for a gate on objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GateObjects {
    /// The name of each selected object, with the values at the gate's path.
    Found(Vec<(String, Vec<serde_json::Value>)>),
    /// The type does not exist, or the path is malformed. Contains kubectl's error.
    Invalid(String),
}

/// A member of etcd.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdMember {
    pub address: String,
    pub is_learner: bool,
}

/// Reads a cluster through one of its control planes. Every read is current, except that a session
/// remembers the types of objects, and the owners of ReplicaSets and Jobs.
///
/// A `namespace` of `None` means all. A list omits what exceeds a namespace's or a node's share of
/// the size limit, so that neither can make it fail.
#[async_trait]
pub trait ClusterRead: Send + Sync {
    /// Returns the time on the control plane, which the timestamps of objects are compared with.
    fn now(&self) -> Timestamp;

    /// Returns when the control plane was booted.
    fn booted_at(&self) -> Timestamp;

    /// Returns the monotonic time since the session was opened.
    fn elapsed(&self) -> Duration;

    async fn sleep(&self, duration: Duration);

    async fn node(&self, name: &str) -> ApiResult<Option<Node>>;

    async fn nodes(&self) -> ApiResult<Vec<Node>>;

    async fn pods(&self, query: PodQuery<'_>) -> ApiResult<Vec<Pod>>;

    /// Lists the Deployments, `StatefulSet`s and `DaemonSet`s.
    async fn controllers(&self, namespace: Option<&str>) -> ApiResult<Vec<Controller>>;

    async fn deployment(&self, workload: &Workload) -> ApiResult<Option<Deployment>>;

    async fn services(&self, namespace: &str) -> ApiResult<Vec<Service>>;

    /// Returns how many pods a controller of any kind wants: zero if it does not exist, and `None` if
    /// it has neither `spec.replicas` nor `spec.instances`.
    async fn wanted_pods(&self, workload: &Workload) -> ApiResult<Option<u32>>;

    async fn jobs(&self, namespace: Option<&str>) -> ApiResult<Vec<Job>>;

    async fn has_cron_job(&self, namespace: &str, name: &str) -> ApiResult<bool>;

    async fn budgets(&self, namespace: Option<&str>) -> ApiResult<Vec<Budget>>;

    /// Lists the PersistentVolumes.
    async fn volumes(&self) -> ApiResult<Vec<Volume>>;

    /// Returns the names of the PersistentVolumes that have a `VolumeAttachment` to `node`.
    async fn attached_volumes(&self, node: &str) -> ApiResult<Vec<String>>;

    /// Lists an object's events, with the one that occurred last at the end.
    async fn events(&self, subject: EventSubject<'_>) -> ApiResult<Vec<Event>>;

    /// Reads a `ConfigMap` of `kube-system`.
    async fn config_map(&self, name: &str) -> ApiResult<Option<ConfigMap>>;

    /// Lists the `ConfigMap`s of `kube-system` that match a label selector, or all of them.
    async fn config_maps(&self, labels: Option<&str>) -> ApiResult<Vec<ConfigMap>>;

    /// Returns the cluster IP of a Service in `kube-system`.
    async fn service_address(&self, name: &str) -> ApiResult<Option<String>>;

    /// Has kubectl select a gate's objects, because a gate uses its names of types and its `JSONPath`.
    async fn gate_objects(&self, gate: &ObjectGate) -> ApiResult<GateObjects>;

    /// Returns etcd's members, as the one at `address` lists them. That needs quorum.
    async fn etcd_members(&self, address: &str) -> ApiResult<Vec<EtcdMember>>;

    /// Returns the full names of those `hosts` that the control plane's DNS servers know.
    async fn resolve(&self, hosts: &[&str]) -> ApiResult<Vec<String>>;
}

/// Changes a cluster through a control plane that has accepted this captain's epoch.
#[async_trait]
pub trait ClusterWrite: ClusterRead {
    /// Sends a write once. For a `ConfigMap`, it returns the new `resourceVersion`.
    async fn write(&self, write: &Write) -> ApiResult<Option<String>>;

    /// Runs one part of the smoke test on its running pod.
    async fn test(&self, pod: &PodRef, test: &PodTest) -> ApiResult<TestResult>;
}

/// A change to a cluster. One that names an existing object fails with [`ApiError::Conflict`] if
/// that object has been replaced since it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    UpdateNode {
        name: String,
        resource_version: String,
        change: NodeChange,
    },
    DeleteNode {
        name: String,
        uid: String,
    },
    /// Uses the eviction API, which respects PodDisruptionBudgets.
    EvictPod(PodRef),
    DeletePod(PodRef),
    /// Deletes the object without waiting for the kubelet, so its containers may keep running.
    DeletePodNow(PodRef),
    RemoveFinalizers(PodRef),
    /// Makes a pod's ReplicaSet release it. See [`release`](crate::objects::release).
    ReleasePod(PodRef, Release),
    /// Reverses [`Self::ReleasePod`], so that the ReplicaSet adopts the pod and deletes a surplus one.
    RestorePod(PodRef, Release),
    /// Creates the `ConfigMap` if it has no `resource_version`, and otherwise replaces that version.
    SaveConfigMap(ConfigMap),
    DeleteConfigMap {
        name: String,
        resource_version: String,
    },
    /// Sets and removes an annotation. A controller backs off for up to 1,000 seconds after its pods
    /// were rejected, but tries at once when its object changes.
    WakeController(Workload),
    /// Creates a Job from a CronJob's template.
    CreateJob {
        namespace: String,
        name: String,
        cron_job: String,
    },
    DeleteJob {
        namespace: String,
        name: String,
        uid: String,
    },
    /// Deletes a node's bootstrap tokens and, with `certificates`, what kubeadm has uploaded for the
    /// join of a control plane. Succeeds if there are none.
    DeleteJoinSecrets {
        node: String,
        certificates: bool,
    },
    CreateTestPod(TestPod),
    /// Submits the pod to the namespace `default` in a dry run.
    TryTestPod(TestPod),
    /// Creates a Service for CoreDNS in `kube-system`, which is deleted together with `owner`.
    CreateTestService {
        name: String,
        owner: PodRef,
    },
}

/// The fields of a Node to change. A label or annotation of `None` is removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeChange {
    pub unschedulable: Option<bool>,
    pub labels: BTreeMap<String, Option<String>>,
    pub annotations: BTreeMap<String, Option<String>>,
    /// Replaces all taints.
    pub taints: Option<Vec<NodeTaint>>,
}

/// The smoke test's pod in `kube-system`. It tolerates every taint, and has no grace period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestPod {
    pub name: String,
    pub node: String,
    pub image: String,
    pub labels: BTreeMap<String, String>,
    /// The pod passes through the scheduler, writes a log, and has a token and an `emptyDir`.
    pub is_thorough: bool,
}

/// A part of the smoke test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodTest {
    /// Runs `smoke-test-traffic.sh` with the addresses of CoreDNS pods.
    Traffic { peers: Vec<String> },
    /// Runs `smoke-test-pod.sh`.
    NewService {
        name: String,
        address: String,
        external_names: Vec<String>,
    },
    /// Reads the pod's log.
    Log,
    /// Has the API server review the pod's service account token.
    Token,
}

/// The result of a [`PodTest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestResult {
    /// Zero if it has passed. The scripts document their other codes.
    pub code: i32,
    /// Why it has failed.
    pub output: String,
}
