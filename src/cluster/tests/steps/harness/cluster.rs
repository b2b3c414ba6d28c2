//! The objects of a fake cluster, and its clock. No controller runs, so a test makes their changes.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use jiff::Timestamp;
use pooldeck_cluster::api::{ApiError, EtcdMember, GateObjects, PodTest, TestResult, Write};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::step::OpenStep;

/// The node that steps act on.
pub const NODE: &str = "s01";
pub const ADDRESS: &str = "192.0.2.11";
pub const MACHINE_ID: &str = "0123456789abcdef0123456789abcdef";
pub const VERSION: &str = "v1.37.3";
/// When a test starts.
pub const START: &str = "2026-01-01T00:10:00Z";
pub const YESTERDAY: &str = "2025-12-31T00:00:00Z";

/// Something that a step does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Has the name of the method of `ClusterRead`.
    Read(&'static str),
    Write(Write),
    Test(PodTest),
    Sleep,
}

impl Request {
    /// Returns whether it has this method or variant, such as `volumes` or `EvictPod`.
    pub fn is(&self, name: &str) -> bool {
        let text = match self {
            Self::Read(method) => return *method == name,
            Self::Write(write) => format!("{write:?}"),
            Self::Test(test) => format!("{test:?}"),
            Self::Sleep => return name == "sleep",
        };
        text.split([' ', '(']).next() == Some(name)
    }
}

type Hook = dyn Fn(&Request, &mut Cluster) -> Option<ApiError> + Send + Sync;

#[derive(Clone)]
struct Object {
    /// Its kind, name and namespace.
    id: [String; 3],
    json: Arc<Value>,
    /// Decoding a large object at each poll would take most of a test's time.
    summary: Arc<OnceLock<Box<dyn Any + Send + Sync>>>,
}

impl Object {
    fn is(&self, kind: &str, name: &str) -> bool {
        self.id[0] == kind && self.id[1] == name
    }
}

#[derive(Clone)]
pub struct Cluster {
    pub now: Timestamp,
    /// The requests of the latest `execute`, `attempt` or `apply`.
    pub requests: Vec<Request>,
    /// What kubectl answers for a gate, by its type.
    pub gate_objects: BTreeMap<String, GateObjects>,
    pub etcd_members: Vec<EtcdMember>,
    /// The names that the control plane's DNS servers know.
    pub dns_names: Vec<String>,
    /// The parts of the smoke test that fail, by variant.
    pub test_failures: BTreeMap<&'static str, TestResult>,
    pub(super) open_steps: BTreeMap<String, OpenStep>,
    objects: Vec<Object>,
    revision: u64,
    hooks: Vec<Arc<Hook>>,
}

impl Cluster {
    /// Returns a cluster whose only object is the Ready node [`NODE`].
    pub fn new() -> Self {
        let mut cluster = Self {
            now: START.parse().unwrap(),
            requests: Vec::new(),
            gate_objects: BTreeMap::new(),
            etcd_members: Vec::new(),
            dns_names: Vec::new(),
            test_failures: BTreeMap::new(),
            open_steps: BTreeMap::new(),
            objects: Vec::new(),
            revision: 0,
            hooks: Vec::new(),
        };
        cluster.add_node(NODE);
        cluster
    }

    pub fn advance(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
    }

    /// Returns the seconds since [`START`].
    pub fn seconds(&self) -> i64 {
        self.now.duration_since(START.parse().unwrap()).as_secs()
    }

    /// Adds a function that sees each request first, and fails it by returning an error.
    pub fn hook(
        &mut self,
        hook: impl Fn(&Request, &mut Self) -> Option<ApiError> + Send + Sync + 'static,
    ) {
        self.hooks.push(Arc::new(hook));
    }

    /// Calls `change` before each request that [is](Request::is) `name`.
    pub fn before(
        &mut self,
        name: &'static str,
        change: impl Fn(&mut Self) + Send + Sync + 'static,
    ) {
        self.hook(move |request, cluster| {
            if request.is(name) {
                change(cluster);
            }
            None
        });
    }

    /// Fails each request that [is](Request::is) `name`.
    pub fn fail(&mut self, name: &'static str, error: ApiError) {
        self.hook(move |request, _| request.is(name).then(|| error.clone()));
    }

    /// Logs a request, and returns the error of the newest hook that has one.
    pub(super) fn receive(&mut self, request: &Request) -> Option<ApiError> {
        self.requests.push(request.clone());
        let hooks = self.hooks.clone();
        hooks.iter().rev().find_map(|hook| hook(request, self))
    }

    pub fn requested(&self, name: &str) -> bool {
        self.requests.iter().any(|request| request.is(name))
    }

    /// Adds an object, or replaces the one with the same kind, namespace and name.
    pub fn add(&mut self, mut object: Value) -> &mut Value {
        self.revision += 1;
        let metadata = &mut object["metadata"];
        metadata["resourceVersion"] = self.revision.to_string().into();
        if metadata["uid"].is_null() {
            metadata["uid"] = format!("u{}", self.revision).into();
        }

        let id = ["/kind", "/metadata/name", "/metadata/namespace"].map(|field| {
            object
                .pointer(field)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        });
        self.objects
            .retain(|old| old.id[1] != id[1] || old.id != id);
        self.objects.push(Object {
            id,
            json: Arc::new(object),
            summary: Arc::default(),
        });
        Arc::make_mut(&mut self.objects.last_mut().unwrap().json)
    }

    /// Returns the object with this kind and name, in any namespace.
    pub fn get(&self, kind: &str, name: &str) -> Option<&Value> {
        let object = self.objects.iter().find(|object| object.is(kind, name))?;
        Some(&object.json)
    }

    pub fn has(&self, kind: &str, name: &str) -> bool {
        self.get(kind, name).is_some()
    }

    pub fn all(&self, kind: &str) -> impl Iterator<Item = &Value> {
        let objects = self
            .objects
            .iter()
            .filter(move |object| object.id[0] == kind);
        objects.map(|object| &*object.json)
    }

    /// Gives an object a new `resourceVersion`, and returns it for a change.
    #[track_caller]
    pub fn edit(&mut self, kind: &str, name: &str) -> &mut Value {
        self.revision += 1;
        let mut objects = self.objects.iter_mut();
        let object = objects.find(|object| object.is(kind, name)).unwrap();
        object.summary = Arc::default();
        let json = Arc::make_mut(&mut object.json);
        json["metadata"]["resourceVersion"] = self.revision.to_string().into();
        json
    }

    pub fn remove(&mut self, kind: &str, name: &str) {
        self.objects.retain(|object| !object.is(kind, name));
    }

    pub fn remove_all(&mut self, kind: &str) {
        self.objects.retain(|object| object.id[0] != kind);
    }

    /// Returns every object, to compare the cluster at two times.
    pub fn snapshot(&self) -> Vec<Arc<Value>> {
        self.objects
            .iter()
            .map(|object| Arc::clone(&object.json))
            .collect()
    }

    /// Decodes the selected objects of a kind, and summarizes them.
    pub(super) fn list<T: DeserializeOwned, S: Clone + Send + Sync + 'static>(
        &self,
        kind: &str,
        is_selected: impl Fn(&Value) -> bool,
        summarize: impl Fn(&T) -> S,
    ) -> Vec<S> {
        let objects = self.objects.iter();
        let mut selected: Vec<_> = objects
            .filter(|object| object.id[0] == kind && is_selected(&object.json))
            .collect();
        if kind != "Event" {
            selected.sort_by_key(|object| (&object.id[2], &object.id[1]));
        }

        let summaries = selected.into_iter().map(|object| {
            let decode = || T::deserialize(&*object.json).unwrap();
            let summary = object
                .summary
                .get_or_init(|| Box::new(summarize(&decode())));
            summary.downcast_ref::<S>().unwrap().clone()
        });
        summaries.collect()
    }
}

/// Returns the metadata of the object `NAMESPACE/NAME`.
pub fn metadata(path: &str) -> Value {
    let (namespace, name) = path.split_once('/').unwrap();
    json!({"namespace": namespace, "name": name})
}

/// Returns a list of owner references with the controller `KIND[.GROUP]/NAME`.
pub fn controlled_by(owner: &str) -> Value {
    let (kind, name) = owner.split_once('/').unwrap();
    let (kind, group) = kind.split_once('.').unwrap_or(match kind {
        "Job" | "CronJob" => (kind, "batch"),
        _ => (kind, "apps"),
    });
    json!([{"apiVersion": format!("{group}/v1"), "kind": kind, "name": name, "uid": name, "controller": true}])
}

/// Builders for the objects that most tests need.
impl Cluster {
    pub fn add_node(&mut self, name: &str) -> &mut Value {
        self.add(json!({
            "kind": "Node",
            "metadata": {"name": name},
            "status": {
                "conditions": [{"type": "Ready", "status": "True"}],
                "addresses": [{"type": "InternalIP", "address": ADDRESS}],
                "nodeInfo": {"machineID": MACHINE_ID, "kubeletVersion": VERSION},
            },
        }))
    }

    pub fn node(&self) -> &Value {
        self.get("Node", NODE).unwrap()
    }

    pub fn edit_node(&mut self) -> &mut Value {
        self.edit("Node", NODE)
    }

    pub fn set_node_ready(&mut self, status: &str, message: &str) {
        let ready = json!({"type": "Ready", "status": status, "message": message});
        self.edit_node()["status"]["conditions"] = json!([ready]);
    }

    /// Cordons a node as if that had happened yesterday.
    pub fn cordon(&mut self, node: &str) {
        let taint = json!({"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule", "timeAdded": YESTERDAY});
        self.edit("Node", node)["spec"] = json!({"unschedulable": true, "taints": [taint]});
    }

    /// Adds the Ready pod `NAMESPACE/NAME` to [`NODE`]. `owner` is `KIND[.GROUP]/NAME`, or empty. A
    /// Deployment gets a ReplicaSet, and a CronJob a Job.
    pub fn add_pod(&mut self, path: &str, owner: &str) -> &mut Value {
        let mut pod = json!({
            "kind": "Pod",
            "metadata": metadata(path),
            "spec": {"nodeName": NODE, "restartPolicy": "Always", "containers": []},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        });
        pod["metadata"]["creationTimestamp"] = "2025-12-01T00:00:00Z".into();

        let (namespace, _) = path.split_once('/').unwrap();
        let (kind, name) = owner.split_once('/').unwrap_or_default();
        let (child_kind, child_name, label) = match kind {
            "Deployment" => ("ReplicaSet", format!("{name}-77"), "pod-template-hash"),
            "CronJob" => (
                "Job",
                format!("{name}-29391040"),
                "batch.kubernetes.io/job-name",
            ),
            "Job" => (kind, name.to_owned(), "batch.kubernetes.io/job-name"),
            "StatefulSet" => (kind, name.to_owned(), "apps.kubernetes.io/pod-index"),
            "DaemonSet" => (kind, name.to_owned(), "pod-template-generation"),
            _ => (kind, name.to_owned(), "app.kubernetes.io/instance"),
        };
        if child_kind != kind {
            let child = json!({"kind": child_kind, "metadata": metadata(&format!("{namespace}/{child_name}"))});
            self.add(child)["metadata"]["ownerReferences"] = controlled_by(owner);
        }
        if !owner.is_empty() {
            pod["metadata"]["labels"][label] = "77".into();
            pod["metadata"]["ownerReferences"] =
                controlled_by(&format!("{child_kind}/{child_name}"));
        }
        self.add(pod)
    }

    /// Gives a pod an `emptyDir` that holds data.
    pub fn give_empty_dir(&mut self, pod: &str) {
        self.mount_empty_dir(pod, "/data");
    }

    pub fn mount_empty_dir(&mut self, pod: &str, path: &str) {
        let spec = &mut self.edit("Pod", pod)["spec"];
        spec["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
        spec["containers"] =
            json!([{"name": "c", "volumeMounts": [{"name": "v", "mountPath": path}]}]);
    }

    /// Gives a pod a claim of the same name, with a bound PersistentVolume.
    pub fn give_claim(&mut self, pod: &str, is_local: bool) {
        let json = self.edit("Pod", pod);
        json["spec"]["volumes"] =
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": pod}}]);

        let mut spec =
            json!({"claimRef": {"namespace": json["metadata"]["namespace"], "name": pod}});
        if is_local {
            spec["local"] = json!({"path": "/data"});
        }
        self.add(json!({"kind": "PersistentVolume", "metadata": {"name": pod}, "spec": spec, "status": {"phase": "Bound"}}));
    }

    /// Adds a budget that allows no disruption of `pod`. One of its two pods is Ready.
    pub fn protect(&mut self, pod: &str, budget: &str) -> &mut Value {
        self.edit("Pod", pod)["metadata"]["labels"]["protected"] = pod.into();
        self.add(json!({
            "kind": "PodDisruptionBudget",
            "metadata": metadata(budget),
            "spec": {"selector": {"matchLabels": {"protected": pod}}},
            "status": {"currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 2, "disruptionsAllowed": 0},
        }))
    }

    pub fn add_deployment(&mut self, path: &str, replicas: u32, available: u32) -> &mut Value {
        self.add(json!({
            "kind": "Deployment",
            "metadata": metadata(path),
            "spec": {"replicas": replicas},
            "status": {"availableReplicas": available},
        }))
    }

    /// Adds a Job that needs one successful pod.
    pub fn add_job(&mut self, path: &str, status: &Value) -> &mut Value {
        let spec = json!({"parallelism": 1, "completions": 1});
        self.add(json!({"kind": "Job", "metadata": metadata(path), "spec": spec, "status": status}))
    }

    /// Adds an event about an object. `event` is `TYPE REASON`.
    pub fn add_event(&mut self, kind: &str, name: &str, event: &str, message: &str) {
        let (severity, reason) = event.split_once(' ').unwrap();
        let subject = &self.get(kind, name).unwrap()["metadata"];
        let event = json!({
            "kind": "Event",
            "metadata": {"namespace": subject["namespace"], "name": format!("{name}-{reason}")},
            "involvedObject": {"kind": kind, "name": name, "uid": subject["uid"]},
            "type": severity,
            "reason": reason,
            "message": message,
        });
        self.add(event);
    }

    pub fn add_config_map(&mut self, name: &str, data: &Value) -> &mut Value {
        let metadata = metadata(&format!("kube-system/{name}"));
        self.add(json!({"kind": "ConfigMap", "metadata": metadata, "data": data}))
    }

    /// Adds the record of a run's drain of `node`.
    pub fn add_drain_record(&mut self, run: &str, node: &str, record: &str) {
        let data = json!({"node": node, "record": record});
        let map = self.add_config_map(&format!("pooldeck-drain-{node}"), &data);
        map["metadata"]["labels"] = json!({"pooldeck/drain": run});
    }

    /// Returns the sorted names of the pods on `node`.
    pub fn pods_on(&self, node: &str) -> Vec<&str> {
        let pods = self
            .all("Pod")
            .filter(|pod| pod["spec"]["nodeName"] == node);
        let mut names: Vec<_> = pods
            .map(|pod| pod["metadata"]["name"].as_str().unwrap())
            .collect();
        names.sort_unstable();
        names
    }
}
