//! Answers the requests of a step from a [`Cluster`].

use std::{sync::Mutex, time::Duration};

use async_trait::async_trait;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pooldeck_cluster::{
    api::{
        ApiError, ApiResult, ClusterRead, ClusterWrite, EtcdMember, EventSubject, GateObjects,
        NodeChange, PodQuery, PodTest, Refusal, RefusedBy, TestPod, TestResult, Write,
    },
    objects::{
        Budget, ConfigMap, Controller, Deployment, Event, Job, Node, Owner, Owners, Pod, PodRef,
        Service, Volume,
        release::{RELEASED_ANNOTATION, TEMPLATE_HASH_LABEL},
    },
};
use pooldeck_model::{cluster::scheduling::Workload, pool::gate::ObjectGate};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Cluster, Request, controlled_by, metadata};

/// The API server's limit on the data of a `ConfigMap`.
const MAX_CONFIG_MAP_BYTES: usize = 1 << 20;

/// Ends a step that polls without a time limit.
const MAX_REQUESTS: usize = 200_000;

pub const SERVICE_ADDRESS: &str = "10.96.0.77";

pub fn unavailable() -> ApiError {
    ApiError::Unavailable("connection refused".to_owned())
}

pub fn refused(by: RefusedBy, message: &str) -> ApiError {
    let message = message.to_owned();
    ApiError::Refused(Refusal { by, message })
}

pub(super) struct Session<'a> {
    cluster: Mutex<&'a mut Cluster>,
    opened_at: Timestamp,
}

impl<'a> Session<'a> {
    pub fn open(cluster: &'a mut Cluster) -> Self {
        Self {
            opened_at: cluster.now,
            cluster: Mutex::new(cluster),
        }
    }

    fn serve<T>(
        &self,
        request: &Request,
        answer: impl FnOnce(&mut Cluster) -> ApiResult<T>,
    ) -> ApiResult<T> {
        let mut cluster = self.cluster.lock().unwrap();
        assert!(
            cluster.requests.len() < MAX_REQUESTS,
            "the step keeps sending {request:?}"
        );
        cluster.now += Duration::from_millis(5);
        match cluster.receive(request) {
            Some(error) => Err(error),
            None => answer(&mut cluster),
        }
    }

    fn read<T>(&self, method: &'static str, answer: impl FnOnce(&Cluster) -> T) -> ApiResult<T> {
        self.serve(&Request::Read(method), |cluster| Ok(answer(cluster)))
    }
}

fn is_in(namespace: Option<&str>) -> impl Fn(&Value) -> bool {
    move |json| namespace.is_none_or(|namespace| json["metadata"]["namespace"] == namespace)
}

fn is_named(name: &str) -> impl Fn(&Value) -> bool {
    move |json| json["metadata"]["name"] == name
}

/// A term is `KEY=VALUE`, `KEY` or `!KEY`. The whole selector can also be `KEY in (VALUE,...)`.
fn matches_labels(json: &Value, selector: Option<&str>) -> bool {
    let labels = &json["metadata"]["labels"];
    let Some(selector) = selector else {
        return true;
    };
    if let Some((key, values)) = selector.split_once(" in (") {
        return values.split([',', ')']).any(|value| labels[key] == value);
    }

    selector.split(',').all(|term| match term.split_once('=') {
        Some((key, value)) => labels[key] == value,
        None => labels.get(term.trim_start_matches('!')).is_some() != term.starts_with('!'),
    })
}

fn owners(cluster: &Cluster) -> Owners {
    let mut owners = Owners::default();
    for kind in ["ReplicaSet", "Job"] {
        for json in cluster.all(kind) {
            let metadata = ObjectMeta::deserialize(&json["metadata"]).unwrap();
            let object = Owner {
                kind: kind.to_owned(),
                name: metadata.name.clone().unwrap(),
                is_custom_resource: false,
            };
            owners.insert(
                metadata.namespace.as_ref().unwrap(),
                object,
                Owner::of(&metadata),
            );
        }
    }
    owners
}

#[async_trait]
impl ClusterRead for Session<'_> {
    fn now(&self) -> Timestamp {
        self.cluster.lock().unwrap().now
    }

    fn booted_at(&self) -> Timestamp {
        "2026-01-01T00:00:00Z".parse().unwrap()
    }

    fn elapsed(&self) -> Duration {
        self.now().duration_since(self.opened_at).unsigned_abs()
    }

    async fn sleep(&self, duration: Duration) {
        let mut cluster = self.cluster.lock().unwrap();
        cluster.now += duration;
        cluster.receive(&Request::Sleep);
    }

    async fn node(&self, name: &str) -> ApiResult<Option<Node>> {
        self.read("node", |cluster| {
            cluster.list("Node", is_named(name), Node::of).pop()
        })
    }

    async fn nodes(&self) -> ApiResult<Vec<Node>> {
        self.read("nodes", |cluster| cluster.list("Node", |_| true, Node::of))
    }

    async fn pods(&self, query: PodQuery<'_>) -> ApiResult<Vec<Pod>> {
        let is_selected = |json: &Value| {
            is_in(query.namespace)(json)
                && query.name.is_none_or(|name| is_named(name)(json))
                && query
                    .node
                    .is_none_or(|node| json["spec"]["nodeName"] == node)
                && matches_labels(json, query.labels)
        };
        self.read("pods", |cluster| {
            let owners = owners(cluster);
            cluster.list("Pod", is_selected, |pod| Pod::of(pod, &owners))
        })
    }

    async fn controllers(&self, namespace: Option<&str>) -> ApiResult<Vec<Controller>> {
        self.read("controllers", |cluster| {
            let lists = [
                cluster.list("Deployment", is_in(namespace), Controller::of_deployment),
                cluster.list("StatefulSet", is_in(namespace), Controller::of_stateful_set),
                cluster.list("DaemonSet", is_in(namespace), Controller::of_daemon_set),
            ];
            lists.concat()
        })
    }

    async fn deployment(&self, workload: &Workload) -> ApiResult<Option<Deployment>> {
        self.read("deployment", |cluster| {
            // An object caches only one kind of summary.
            let json = cluster.get("Deployment", &workload.name)?;
            Some(Deployment::of(&Deserialize::deserialize(json).unwrap()))
        })
    }

    async fn services(&self, namespace: &str) -> ApiResult<Vec<Service>> {
        self.read("services", |cluster| {
            cluster.list("Service", is_in(Some(namespace)), Service::of)
        })
    }

    async fn wanted_pods(&self, workload: &Workload) -> ApiResult<Option<u32>> {
        self.read("wanted_pods", |cluster| {
            let Some(json) = cluster.get(&workload.kind, &workload.name) else {
                return Some(0);
            };
            let spec = &json["spec"];
            let wanted = spec["replicas"].as_u64().or(spec["instances"].as_u64())?;
            Some(wanted.try_into().unwrap())
        })
    }

    async fn jobs(&self, namespace: Option<&str>) -> ApiResult<Vec<Job>> {
        self.read("jobs", |cluster| {
            cluster.list("Job", is_in(namespace), Job::of)
        })
    }

    async fn has_cron_job(&self, _namespace: &str, name: &str) -> ApiResult<bool> {
        self.read("has_cron_job", |cluster| cluster.has("CronJob", name))
    }

    async fn budgets(&self, namespace: Option<&str>) -> ApiResult<Vec<Budget>> {
        self.read("budgets", |cluster| budgets(cluster, namespace))
    }

    async fn volumes(&self) -> ApiResult<Vec<Volume>> {
        self.read("volumes", |cluster| {
            cluster.list("PersistentVolume", |_| true, Volume::of)
        })
    }

    async fn attached_volumes(&self, node: &str) -> ApiResult<Vec<String>> {
        self.read("attached_volumes", |cluster| {
            let attachments = cluster.all("VolumeAttachment");
            attachments
                .filter(|json| json["spec"]["nodeName"] == node)
                .map(|json| json["metadata"]["name"].as_str().unwrap().to_owned())
                .collect()
        })
    }

    async fn events(&self, subject: EventSubject<'_>) -> ApiResult<Vec<Event>> {
        let is_selected = |json: &Value| {
            let object = &json["involvedObject"];
            match subject {
                EventSubject::Pod(pod) => object["uid"] == pod.uid,
                EventSubject::Controller(workload) => {
                    object["kind"] == workload.kind && object["name"] == workload.name
                }
            }
        };
        self.read("events", |cluster| {
            cluster.list("Event", is_selected, Event::of)
        })
    }

    async fn config_map(&self, name: &str) -> ApiResult<Option<ConfigMap>> {
        self.read("config_map", |cluster| {
            cluster
                .list("ConfigMap", is_named(name), ConfigMap::of)
                .pop()
        })
    }

    async fn config_maps(&self, labels: Option<&str>) -> ApiResult<Vec<ConfigMap>> {
        self.read("config_maps", |cluster| {
            cluster.list(
                "ConfigMap",
                |json| matches_labels(json, labels),
                ConfigMap::of,
            )
        })
    }

    async fn service_address(&self, name: &str) -> ApiResult<Option<String>> {
        self.read("service_address", |cluster| {
            cluster
                .has("Service", name)
                .then(|| SERVICE_ADDRESS.to_owned())
        })
    }

    async fn gate_objects(&self, gate: &ObjectGate) -> ApiResult<GateObjects> {
        self.read("gate_objects", |cluster| {
            let objects = cluster.gate_objects.get(&gate.resource).cloned();
            objects.unwrap_or(GateObjects::Found(Vec::new()))
        })
    }

    async fn etcd_members(&self, _address: &str) -> ApiResult<Vec<EtcdMember>> {
        self.read("etcd_members", |cluster| cluster.etcd_members.clone())
    }

    async fn resolve(&self, _hosts: &[&str]) -> ApiResult<Vec<String>> {
        self.read("resolve", |cluster| cluster.dns_names.clone())
    }
}

#[async_trait]
impl ClusterWrite for Session<'_> {
    async fn write(&self, write: &Write) -> ApiResult<Option<String>> {
        self.serve(&Request::Write(write.clone()), |cluster| {
            carry_out(cluster, write)
        })
    }

    async fn test(&self, _pod: &PodRef, test: &PodTest) -> ApiResult<TestResult> {
        let request = Request::Test(test.clone());
        self.serve(&request, |cluster| {
            let failure = cluster
                .test_failures
                .iter()
                .find(|(name, _)| request.is(name));
            let passed = TestResult {
                code: 0,
                output: String::new(),
            };
            Ok(failure.map_or(passed, |(_, result)| result.clone()))
        })
    }
}

fn budgets(cluster: &Cluster, namespace: Option<&str>) -> Vec<Budget> {
    cluster.list("PodDisruptionBudget", is_in(namespace), Budget::of)
}

/// Fails unless the object exists, and a field of its metadata has the expected value.
fn require(
    cluster: &Cluster,
    kind: &str,
    name: &str,
    field: &str,
    expected: &str,
) -> ApiResult<()> {
    let json = cluster.get(kind, name).ok_or(ApiError::NotFound)?;
    if json["metadata"][field] != expected {
        return Err(ApiError::Conflict);
    }
    Ok(())
}

fn create(cluster: &mut Cluster, kind: &str, path: &str) -> ApiResult<String> {
    let (_, name) = path.split_once('/').unwrap();
    if cluster.has(kind, name) {
        return Err(ApiError::Conflict);
    }
    let now = cluster.now;
    cluster.add(json!({"kind": kind, "metadata": metadata(path)}))["metadata"]["creationTimestamp"] =
        json!(now);
    Ok(name.to_owned())
}

/// Applies a write, as the API server would.
pub(super) fn carry_out(cluster: &mut Cluster, write: &Write) -> ApiResult<Option<String>> {
    match write {
        Write::UpdateNode {
            name,
            resource_version,
            change,
        } => {
            require(cluster, "Node", name, "resourceVersion", resource_version)?;
            update_node(cluster.edit("Node", name), change);
        }
        Write::DeleteNode { name, uid } => {
            require(cluster, "Node", name, "uid", uid)?;
            cluster.remove("Node", name);
        }
        Write::EvictPod(pod) => {
            require(cluster, "Pod", &pod.name, "uid", &pod.uid)?;
            admit_eviction(cluster, pod)?;
            delete_pod(cluster, &pod.name);
        }
        Write::DeletePod(pod) | Write::DeletePodNow(pod) => {
            require(cluster, "Pod", &pod.name, "uid", &pod.uid)?;
            delete_pod(cluster, &pod.name);
        }
        Write::RemoveFinalizers(pod) => {
            require(cluster, "Pod", &pod.name, "uid", &pod.uid)?;
            cluster.remove("Pod", &pod.name);
        }
        Write::ReleasePod(pod, release) => {
            require(cluster, "Pod", &pod.name, "uid", &pod.uid)?;
            let metadata = &mut cluster.edit("Pod", &pod.name)["metadata"];
            metadata["labels"]
                .as_object_mut()
                .unwrap()
                .remove(TEMPLATE_HASH_LABEL);
            metadata["annotations"] = json!({RELEASED_ANNOTATION: release.template_hash});
            metadata["ownerReferences"] =
                controlled_by(&format!("Deployment/{}", release.deployment));
            metadata["ownerReferences"][0]["controller"] = false.into();
        }
        Write::RestorePod(pod, release) => {
            require(cluster, "Pod", &pod.name, "uid", &pod.uid)?;
            let metadata = &mut cluster.edit("Pod", &pod.name)["metadata"];
            metadata["labels"][TEMPLATE_HASH_LABEL] = json!(release.template_hash);
            metadata["annotations"] = json!({});
            metadata["ownerReferences"] = controlled_by(&format!(
                "ReplicaSet/{}-{}",
                release.deployment, release.template_hash
            ));
        }
        Write::SaveConfigMap(map) => return save_config_map(cluster, map).map(Some),
        Write::DeleteConfigMap {
            name,
            resource_version,
        } => {
            require(
                cluster,
                "ConfigMap",
                name,
                "resourceVersion",
                resource_version,
            )?;
            cluster.remove("ConfigMap", name);
        }
        Write::CreateJob {
            namespace, name, ..
        } => {
            create(cluster, "Job", &format!("{namespace}/{name}"))?;
        }
        Write::DeleteJob { name, uid, .. } => {
            require(cluster, "Job", name, "uid", uid)?;
            cluster.remove("Job", name);
        }
        Write::DeleteJoinSecrets { node, certificates } => {
            cluster.remove("Secret", &format!("bootstrap-token-{node}"));
            if *certificates {
                cluster.remove("Secret", "kubeadm-certs");
            }
        }
        Write::CreateTestPod(TestPod {
            name, node, labels, ..
        }) => {
            create(cluster, "Pod", &format!("kube-system/{name}"))?;
            let pod = cluster.edit("Pod", name);
            pod["metadata"]["labels"] = json!(labels);
            pod["spec"] = json!({"nodeName": node, "containers": []});
            pod["status"] =
                json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        }
        Write::CreateTestService { name, .. } => {
            create(cluster, "Service", &format!("kube-system/{name}"))?;
        }
        Write::WakeController(_) | Write::TryTestPod(_) => (),
    }
    Ok(None)
}

fn update_node(node: &mut Value, change: &NodeChange) {
    if let Some(unschedulable) = change.unschedulable {
        node["spec"]["unschedulable"] = unschedulable.into();
    }
    for (field, entries) in [
        ("labels", &change.labels),
        ("annotations", &change.annotations),
    ] {
        for (key, value) in entries {
            let map = &mut node["metadata"][field];
            map[key] = json!(value);
            map.as_object_mut()
                .unwrap()
                .retain(|_, value| !value.is_null());
        }
    }
    if let Some(taints) = &change.taints {
        let taints = taints.iter().map(|entry| {
            let taint = &entry.taint;
            json!({"key": taint.key, "value": taint.value, "effect": taint.effect, "timeAdded": entry.added_at})
        });
        node["spec"]["taints"] = taints.collect();
    }
}

fn admit_eviction(cluster: &Cluster, pod: &PodRef) -> ApiResult<()> {
    let labels = &cluster.get("Pod", &pod.name).unwrap()["metadata"]["labels"];
    let mut budgets = budgets(cluster, Some(&pod.namespace));
    budgets.retain(|budget| budget.selects(|key| labels[key].as_str()));
    match &budgets[..] {
        [] => Ok(()),
        [budget] if budget.allows_disruption => Ok(()),
        [_] => Err(refused(
            RefusedBy::Budget,
            "Cannot evict pod as it would violate the pod's disruption budget.",
        )),
        _ => Err(refused(
            RefusedBy::Server,
            "This pod has more than one PodDisruptionBudget",
        )),
    }
}

/// The pod's containers stop at once.
fn delete_pod(cluster: &mut Cluster, name: &str) {
    let now = cluster.now;
    if !cluster.get("Pod", name).unwrap()["metadata"]["finalizers"].is_array() {
        return cluster.remove("Pod", name);
    }
    let metadata = &mut cluster.edit("Pod", name)["metadata"];
    metadata["deletionTimestamp"] = json!(now);
    metadata["deletionGracePeriodSeconds"] = 0.into();
}

fn save_config_map(cluster: &mut Cluster, map: &ConfigMap) -> ApiResult<String> {
    match &map.resource_version {
        Some(version) => require(cluster, "ConfigMap", &map.name, "resourceVersion", version)?,
        None if cluster.has("ConfigMap", &map.name) => return Err(ApiError::Conflict),
        None => (),
    }
    if map.data.values().map(String::len).sum::<usize>() > MAX_CONFIG_MAP_BYTES {
        return Err(refused(
            RefusedBy::Policy,
            "Too long: may not be more than 1048576 bytes",
        ));
    }

    let metadata = &mut cluster.add_config_map(&map.name, &json!(map.data))["metadata"];
    metadata["labels"] = json!(map.labels);
    Ok(metadata["resourceVersion"].as_str().unwrap().to_owned())
}
