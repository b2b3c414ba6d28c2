//! Summarizes pods and classifies how a drain would affect them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::{
        apps::v1::DaemonSet,
        core::v1::{ContainerStatus, Pod, PodSpec, PodStatus},
    },
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use pooldeck_model::{
    NodeStatus,
    cluster::{
        pods::{EvictablePods, LocalStorage, NamedPod},
        scheduling::{PodTemplate, Workload},
    },
};

use super::{
    constraints,
    pdb::{self, CachedPdb, Eviction},
    replacements,
    system_pods::PodReadiness,
    usage::PodDetails,
    volumes::{self, CachedVolume},
};

/// The fields of a pod that planning needs.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CachedPod {
    pub node: Option<String>,
    /// The phase is `Succeeded` or `Failed`.
    pub finished: bool,
    pub terminating: bool,
    /// The scheduler found no node for it and has not nominated one.
    pub unschedulable: bool,
    /// Formatted as `app=pg,tier=db,`. Labels cannot contain either separator.
    pub labels: String,
    pub template: Box<PodTemplate>,
    /// `None` if a drain ignores the pod: static, `DaemonSet` and finished pods, and terminating
    /// pods outside a `StatefulSet`.
    pub eviction: Option<Box<EvictionInfo>>,
    pub details: PodDetails,
    pub readiness: PodReadiness,
}

/// What determines whether a pod can be evicted and what it would lose.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct EvictionInfo {
    /// The controlling workload, such as `StatefulSet redis`.
    pub owner: Option<String>,
    /// A custom resource controls the pod.
    pub has_operator: bool,
    /// See [`replacements::revision`].
    pub revision: u64,
    /// The kinds of its disk-backed emptyDirs, ephemeral volumes and writable hostPaths.
    pub local_data: BTreeSet<LocalStorage>,
    /// PVC names, such as `db/data-pg-0`.
    pub claims: Vec<String>,
    /// Those of `claims` that are deleted with the pod.
    pub ephemeral_claims: Vec<String>,
    pub pending: bool,
    pub ready: bool,
    /// When a container was last restarted after a run of less than [`STABLE_AFTER`].
    pub restarted_at: Option<Timestamp>,
}

/// Minimum run time of a container that is not crash-looping.
const STABLE_AFTER: SignedDuration = SignedDuration::from_mins(1);

impl EvictionInfo {
    /// Returns whether the pod is Ready and likely to stay so. Without a readiness probe, a
    /// crash-looping pod is Ready for a moment after each restart, and a drain outlasts that.
    pub fn is_healthy(&self, now: Timestamp) -> bool {
        self.ready
            && self
                .restarted_at
                .is_none_or(|at| STABLE_AFTER <= now.duration_since(at))
    }

    /// Returns the kinds of the pod's PersistentVolumes whose data is only on `node`.
    fn local_volumes(
        &self,
        volumes: &BTreeMap<&str, &CachedVolume>,
        node: &str,
    ) -> BTreeSet<LocalStorage> {
        let mut kinds = BTreeSet::new();
        for claim in &self.claims {
            let Some(volume) = volumes.get(claim.as_str()) else {
                continue;
            };
            if !volume.is_local_to(node) {
                continue;
            }

            if self.ephemeral_claims.contains(claim) {
                kinds.insert(LocalStorage::Scratch);
            } else {
                kinds.insert(volume.storage_on(node));
            }
        }
        kinds
    }
}

/// Returns when a running container started, if its previous run was shorter than [`STABLE_AFTER`].
fn restart_after_crash(container: &ContainerStatus) -> Option<Timestamp> {
    let last = container.last_state.as_ref()?.terminated.as_ref()?;
    let started = last.started_at.as_ref()?.0;
    let finished = last.finished_at.as_ref()?.0;
    if finished.duration_since(started) >= STABLE_AFTER {
        return None;
    }

    let running = container.state.as_ref()?.running.as_ref()?;
    Some(running.started_at.as_ref()?.0)
}

pub(super) fn summarize_pod(pod: &Pod) -> CachedPod {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let spec = pod.spec.as_ref();
    let finished = matches!(phase, Some("Succeeded" | "Failed"));
    let pending = phase == Some("Pending");
    let eviction = if finished {
        None
    } else {
        eviction_info(pod, pending)
    };

    let mut labels = String::new();
    for (key, value) in pod.metadata.labels.iter().flatten() {
        labels.extend([key, "=", value, ","]);
    }

    CachedPod {
        node: spec.and_then(|spec| spec.node_name.clone()),
        finished,
        terminating: pod.metadata.deletion_timestamp.is_some(),
        unschedulable: pod.status.as_ref().is_some_and(is_unschedulable),
        labels,
        template: Box::new(constraints::template(
            workload(pod),
            &pod.metadata,
            spec.unwrap_or(&PodSpec::default()),
        )),
        eviction,
        details: PodDetails::of(pod),
        readiness: PodReadiness::of(pod),
    }
}

/// Returns the value of [`CachedPod::unschedulable`].
fn is_unschedulable(status: &PodStatus) -> bool {
    if let Some(node) = &status.nominated_node_name
        && !node.is_empty()
    {
        return false;
    }

    status.conditions.iter().flatten().any(|condition| {
        condition.type_ == "PodScheduled" && condition.reason.as_deref() == Some("Unschedulable")
    })
}

/// Summarizes the pod that a `DaemonSet` would create.
pub(super) fn summarize_daemon_set(set: &DaemonSet) -> CachedPod {
    let template = set
        .spec
        .as_ref()
        .map(|spec| spec.template.clone())
        .unwrap_or_default();
    let mut metadata = template.metadata.unwrap_or_default();
    metadata.namespace.clone_from(&set.metadata.namespace);
    metadata.name.clone_from(&set.metadata.name);

    let mut pod = summarize_pod(&Pod {
        metadata,
        spec: template.spec,
        status: None,
    });
    "DaemonSet".clone_into(&mut pod.template.workload.kind);
    pod
}

/// Splits [`CachedPod::labels`] into keys and values.
pub(super) fn label_pairs(labels: &str) -> impl Iterator<Item = (&str, &str)> {
    labels.split(',').filter_map(|label| label.split_once('='))
}

/// Looks up a key in [`CachedPod::labels`].
pub(super) fn label_value<'a>(labels: &'a str, key: &str) -> Option<&'a str> {
    label_pairs(labels)
        .find(|(name, _)| *name == key)
        .map(|(_, value)| value)
}

fn workload(pod: &Pod) -> Workload {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let name = format!("{namespace}/{name}");
    if is_static(pod) {
        return Workload::new("Node", &name);
    }

    NamedPod {
        name,
        owner: owner_name(pod),
        ..NamedPod::default()
    }
    .workload()
}

/// Returns whether the pod is the API's mirror of a static pod.
pub(super) fn is_static(pod: &Pod) -> bool {
    pod.metadata
        .annotations
        .iter()
        .any(|all| all.contains_key("kubernetes.io/config.mirror"))
}

/// Returns the owner that would replace the pod.
pub(super) fn controller_of(pod: &Pod) -> Option<&OwnerReference> {
    let mut owners = pod.metadata.owner_references.iter().flatten();
    owners.find(|owner| owner.controller == Some(true))
}

/// Returns whether `owner` is a custom resource. Their API groups must contain a dot, and those of
/// the built-in workloads do not.
pub(super) fn is_custom_resource(owner: &OwnerReference) -> bool {
    owner.api_version.contains('.')
}

/// Returns `KIND NAME` of the workload that controls the pod.
fn owner_name(pod: &Pod) -> Option<String> {
    let meta = &pod.metadata;
    let owner = controller_of(pod)?;

    let hash = meta
        .labels
        .as_ref()
        .and_then(|all| all.get("pod-template-hash"));
    Some(workload_name(&owner.kind, &owner.name, hash))
}

/// Returns what a drain needs to know about an unfinished pod, or `None` if a drain ignores it.
fn eviction_info(pod: &Pod, pending: bool) -> Option<Box<EvictionInfo>> {
    let meta = &pod.metadata;
    let owner = controller_of(pod);
    if is_static(pod) || owner.is_some_and(|owner| owner.kind == "DaemonSet") {
        return None;
    }

    // A StatefulSet reuses the pod's name, so the replacement cannot start until this one is gone.
    let is_stateful = owner.is_some_and(|owner| owner.kind == "StatefulSet");
    if meta.deletion_timestamp.is_some() && !is_stateful {
        return None;
    }

    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| &status.conditions)
        .flatten();
    let containers = pod
        .status
        .iter()
        .flat_map(|status| &status.container_statuses);

    Some(Box::new(EvictionInfo {
        restarted_at: containers.flatten().filter_map(restart_after_crash).max(),
        owner: owner_name(pod),
        has_operator: owner.is_some_and(is_custom_resource),
        revision: replacements::revision(pod),
        local_data: volumes::local_storage(pod),
        ephemeral_claims: volumes::ephemeral_claims(pod).collect(),
        claims: volumes::claims(pod),
        pending,
        ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
    }))
}

/// Returns the effect of draining each node.
///
/// Pods that would lose data or that a PDB blocks are listed by name, and so are unready workloads.
/// Pods that are exempt from their PDB are counted. `budgets` and `volumes` are `None` if they could not
/// be listed.
pub(super) fn drain_impact<'a>(
    pods: &'a BTreeMap<String, CachedPod>,
    budgets: Option<&BTreeMap<String, CachedPdb>>,
    volumes: Option<&BTreeMap<String, CachedVolume>>,
    nodes: &'a BTreeMap<String, NodeStatus>,
    now: Timestamp,
) -> BTreeMap<&'a str, EvictablePods> {
    let volumes = volumes.map(volumes::by_claim).unwrap_or_default();
    let mut impact: BTreeMap<&str, EvictablePods> = BTreeMap::new();

    for (name, pod) in pods {
        let (Some(node), Some(eviction)) = (&pod.node, &pod.eviction) else {
            continue;
        };
        // On a Ready node a terminating pod is about to disappear.
        let is_node_ready = nodes.get(node).is_some_and(|node| node.ready);
        if pod.terminating && is_node_ready {
            continue;
        }

        let blocked_by = match budgets.map(|all| pdb::predict(name, pod, all, now)) {
            Some(Eviction::Blocked(names)) => names,
            Some(Eviction::Exempt(budget)) => {
                let exempt = &mut impact.entry(node).or_default().exempt;
                *exempt.entry(budget.to_owned()).or_default() += 1;
                Vec::new()
            }
            Some(Eviction::Allowed) | None => Vec::new(),
        };

        let may_be_released = match (&blocked_by[..], budgets) {
            ([budget], Some(all)) => eviction.has_operator || all[budget].has_operator,
            _ => false,
        };

        let local_volumes = eviction.local_volumes(&volumes, node);
        let named = NamedPod {
            name: name.clone(),
            owner: eviction.owner.clone(),
            local_data: !eviction.local_data.is_empty(),
            local_volume: !local_volumes.is_empty(),
            storage: &eviction.local_data | &local_volumes,
            unhealthy: !blocked_by.is_empty() && !eviction.is_healthy(now),
            blocked_by,
            may_be_released,
        };

        // On a node that is down, no pod is Ready, whatever its own health.
        if is_node_ready && !eviction.is_healthy(now) {
            let unready = &mut impact.entry(node).or_default().unready;
            unready.insert(pod.template.workload.clone());
        }

        if named.loses_data() || !named.blocked_by.is_empty() {
            impact.entry(node).or_default().named.push(named);
        }
    }

    // A local volume is lost with its node even if no pod mounts it.
    for (node, volume) in volumes::unused(pods, &volumes, nodes) {
        impact.entry(node).or_default().named.push(volume);
    }
    impact
}

/// Returns `KIND NAME` of a pod's workload. Generated `ReplicaSet` and Job names change, so they
/// resolve to their Deployment or `CronJob`.
pub(super) fn workload_name(kind: &str, name: &str, hash: Option<&String>) -> String {
    let kind = url_escape(kind);
    let name = url_escape(name);
    let (prefix, suffix) = name.rsplit_once('-').unwrap_or(("", &name));
    // A CronJob's Jobs end in the Unix time in minutes, which has eight digits until 2160.
    let is_schedule_time = suffix.len() == 8 && suffix.bytes().all(|byte| byte.is_ascii_digit());

    match kind.as_str() {
        "ReplicaSet" if hash.is_some_and(|hash| hash == suffix) => format!("Deployment {prefix}"),
        "Job" if is_schedule_time => format!("CronJob {prefix}"),
        _ => format!("{kind} {name}"),
    }
}

/// Escapes like Go's `urlquery`, which `drain-pods.gotmpl` uses. Kubernetes does not validate an owner's
/// kind or name, and both are passed to scripts.
pub(super) fn url_escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                escaped.push(char::from(byte));
            }
            b' ' => escaped.push('+'),
            // Writing to a `String` cannot fail.
            _ => write!(escaped, "%{byte:02X}").unwrap_or_default(),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::k8s::volumes;

    fn impact_of(list: &Value) -> EvictablePods {
        impact_with_volumes(list, None)
    }

    fn impact_with_volumes(
        list: &Value,
        volumes: Option<&BTreeMap<String, CachedVolume>>,
    ) -> EvictablePods {
        let read = |item: &Value| {
            let name = format!("a/{}", item["metadata"]["name"].as_str().unwrap());
            let mut object = item.clone();
            object["spec"]["nodeName"] = json!("s01");
            object["spec"]["containers"] =
                json!([{"name": "c", "resources": {"requests": {"cpu": "250m", "memory": "1Mi"}}}]);
            (
                name,
                summarize_pod(&serde_json::from_value(object).unwrap()),
            )
        };
        let pods = list.as_array().unwrap().iter().map(read).collect();
        let nodes = BTreeMap::from([("s01".to_owned(), NodeStatus::default())]);
        drain_impact(
            &pods,
            Some(&BTreeMap::new()),
            volumes,
            &nodes,
            Timestamp::UNIX_EPOCH,
        )
        .remove("s01")
        .unwrap_or_default()
    }

    fn owned_pod(name: &str, kind: &str, owner: &str, volumes: &Value) -> Value {
        let owners = json!([{"apiVersion": "v1", "kind": kind, "name": owner, "uid": "u", "controller": true}]);
        json!({
            "metadata": {"namespace": "a", "name": name, "labels": {"pod-template-hash": "5d9f"}, "ownerReferences": owners},
            "spec": {"volumes": volumes}, "status": {"phase": "Running"}
        })
    }

    #[test]
    fn lists_only_pods_with_data_loss_by_workload() {
        let (disk, memory) = (
            json!([{"name": "v", "emptyDir": {}}]),
            json!([{"name": "v", "emptyDir": {"medium": "Memory"}}]),
        );
        let mut finished = owned_pod("over", "Job", "x", &disk);
        finished["status"]["phase"] = json!("Succeeded");
        let mut terminating = owned_pod("ending", "Job", "x", &disk);
        terminating["metadata"]["deletionTimestamp"] = json!("2026-11-21T12:00:00Z");
        let all = impact_of(&json!([
            owned_pod("shop-1", "ReplicaSet", "shop-5d9f", &disk),
            owned_pod("own-1", "ReplicaSet", "own-7777", &disk),
            owned_pod("backup-1", "Job", "backup-29391040", &disk),
            owned_pod("cache-0", "StatefulSet", "cache", &memory),
            owned_pod("log-1", "DaemonSet", "log", &disk),
            {"metadata": {"name": "etcd", "annotations": {"kubernetes.io/config.mirror": "x"}}},
            {"metadata": {"name": "shell"}, "status": {"phase": "Running"}},
            finished, terminating,
        ]));
        let workloads: Vec<String> = all.named.iter().map(NamedPod::workload_key).collect();
        assert_eq!(
            workloads,
            [
                "a/CronJob/backup",
                "a/ReplicaSet/own-7777",
                "a/Pod/shell",
                "a/Deployment/shop"
            ]
        );
    }

    #[test]
    fn pod_with_local_volume_is_listed() {
        let claims =
            |claim: &str| json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
        let pods = json!([
            owned_pod("pg-0", "StatefulSet", "pg", &claims("here")),
            owned_pod("my-0", "StatefulSet", "my", &claims("elsewhere")),
        ]);
        let volume = |claim: &str, kind: &str| {
            let here =
                json!([{"key": "kubernetes.io/hostname", "operator": "In", "values": ["s01"]}]);
            let terms = if claim == "idle" {
                json!([{"matchExpressions": here}])
            } else {
                json!([])
            };
            let spec = json!({
                kind: {"path": "/srv", "server": "nas"},
                "claimRef": {"namespace": "a", "name": claim},
                "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}
            });
            let object = json!({"spec": spec, "metadata": {}, "status": {"phase": "Bound"}});
            let read = volumes::summarize_volume(&serde_json::from_value(object).unwrap());
            (claim.to_owned(), read)
        };
        let volumes = [
            volume("here", "hostPath"),
            volume("elsewhere", "nfs"),
            volume("idle", "local"),
        ];
        let volumes = volumes.into();
        let all = impact_with_volumes(&pods, Some(&volumes));
        let workloads: Vec<String> = all.named.iter().map(NamedPod::workload_key).collect();
        assert_eq!(
            workloads,
            [
                "a/StatefulSet/pg/volume",
                "a/PersistentVolumeClaim/idle/volume"
            ]
        );
    }

    /// `tests/steps/drain-rule` checks `drain.sh` against the same file.
    #[test]
    fn preview_finds_the_same_losses_as_the_drain() {
        #[derive(serde::Deserialize)]
        struct Fixture {
            pods: Vec<Pod>,
            persistentvolumes: Vec<k8s_openapi::api::core::v1::PersistentVolume>,
        }

        let mut yaml: serde_yaml::Value =
            serde_yaml::from_str(include_str!("testdata/drain-rule.yaml")).unwrap();
        yaml.apply_merge().unwrap();
        let fixture: Fixture = serde_yaml::from_value(yaml).unwrap();
        let volumes = fixture.persistentvolumes.iter().map(|volume| {
            let name = volume.metadata.name.clone().unwrap();
            (name, volumes::summarize_volume(volume))
        });
        let volumes = volumes.collect();
        let ready = NodeStatus {
            ready: true,
            ..NodeStatus::default()
        };
        let nodes = BTreeMap::from([("s01".to_owned(), ready)]);

        for pod in &fixture.pods {
            let name = pod.metadata.name.as_ref().unwrap();
            let pods = BTreeMap::from([(name.clone(), summarize_pod(pod))]);
            let impact = drain_impact(&pods, None, Some(&volumes), &nodes, Timestamp::UNIX_EPOCH);
            let listed = impact["s01"].named.iter().find(|named| named.name == *name);
            let loss = listed.map(|named| match (named.local_volume, &named.owner) {
                (true, _) => "volume",
                (false, None) => "bare",
                (false, Some(_)) => "local",
            });

            let expected = &pod.metadata.annotations.as_ref().unwrap()["expected"];
            let (state, owner) = expected.split_once(' ').unwrap_or((expected, ""));
            let loses_data = ["volume", "bare", "local"].contains(&state);
            assert_eq!(loss, loses_data.then_some(state), "{name}");
            if !owner.is_empty() {
                assert_eq!(listed.unwrap().owner.as_deref(), Some(owner), "{name}");
            }
        }
    }

    #[test]
    fn url_escape_removes_whitespace() {
        assert_eq!(url_escape("redis-7.2"), "redis-7.2");
        assert_eq!(url_escape("y\nkube-system x"), "y%0Akube-system+x");
    }
}
