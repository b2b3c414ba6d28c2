//! Summarizes pods and classifies how a drain would affect them.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{Pod, PodSpec, PodStatus},
};
use pooldeck_cluster::objects::{Budget, Deletion, Owner, Owners, Readiness, Release, local_data};
use pooldeck_model::{
    NodeStatus,
    cluster::{
        pods::{EvictablePods, LocalStorage, NamedPod},
        scheduling::{PodTemplate, Workload},
    },
    pool::patching::PatchingSettings,
};

use super::{
    constraints,
    pdb::{self, Eviction},
    replacements,
    system_pods::PodReadiness,
    usage::PodDetails,
    volumes::{self, CachedVolume, LocalData},
};

/// Time after its deletion from which a pod's finalizers are reported. A working controller, such as
/// that of Jobs, removes its finalizer at once.
const FINALIZER_DELAY: SignedDuration = SignedDuration::from_secs(3);

/// The fields of a pod that planning needs.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CachedPod {
    pub node: Option<String>,
    /// The phase is `Succeeded` or `Failed`.
    pub finished: bool,
    pub terminating: bool,
    /// Set if only finalizers keep the pod, and a drain would wait for it.
    pub held_deletion: Option<Box<Deletion>>,
    /// Set if a drain has released the pod from its ReplicaSet, which has created its replacement.
    pub release: Option<Box<Release>>,
    /// Its direct controller. `None` for a bare pod, and for one that belongs to its node.
    pub controller: Option<Owner>,
    /// The scheduler found no node for it and has not nominated one.
    pub unschedulable: bool,
    /// Formatted as `app=pg,tier=db,`. Labels cannot contain either separator.
    pub labels: String,
    pub template: Box<PodTemplate>,
    /// `None` if a drain ignores the pod: static, `DaemonSet` and finished pods, and terminating pods
    /// outside a `StatefulSet`.
    pub eviction: Option<Box<EvictionInfo>>,
    pub details: PodDetails,
    pub readiness: PodReadiness,
}

/// What determines whether a pod can be evicted and what it would lose.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct EvictionInfo {
    /// See [`replacements::revision`].
    pub revision: u64,
    pub local_data: LocalData,
    /// PVC names, such as `db/data-pg-0`.
    pub claims: Vec<String>,
    /// Those of `claims` that are deleted with the pod.
    pub ephemeral_claims: Vec<String>,
    /// See [`local_data::has_inline_disk`].
    pub has_inline_disk: bool,
    pub pending: bool,
    pub readiness: Readiness,
}

impl EvictionInfo {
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
            if !volume.location.is_local_to(node) {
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

    /// Returns the value of [`NamedPod::host_paths`].
    fn host_paths(&self, volumes: &BTreeMap<&str, &CachedVolume>, node: &str) -> Vec<String> {
        let of_volumes = self
            .claims
            .iter()
            .filter_map(|claim| volumes.get(claim.as_str()))
            .filter(|volume| volume.storage_on(node) == LocalStorage::HostPath)
            .filter_map(|volume| volume.path.as_ref());
        volumes::all_or_none(self.local_data.host_paths.iter().chain(of_volumes))
    }
}

/// Summarizes a pod. Its workload is its direct controller until
/// [`CachedOwners::resolve`](super::owners::CachedOwners::resolve) updates it.
pub(super) fn summarize_pod(pod: &Pod) -> CachedPod {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let spec = pod.spec.as_ref();
    let finished = matches!(phase, Some("Succeeded" | "Failed"));
    let pending = phase == Some("Pending");

    let workload = Owners::default().workload_of(&pod.metadata);
    let is_drained = !workload.is_node_bound();
    let release = Release::of(&pod.metadata);
    let eviction = if is_drained && !finished {
        eviction_info(pod, &workload, pending)
    } else {
        None
    };

    // A drain waits for a finished pod too.
    let held_deletion = Deletion::of(&pod.metadata)
        .filter(|deletion| is_drained && deletion.is_held_by_finalizers());

    let mut labels = String::new();
    for (key, value) in pod.metadata.labels.iter().flatten() {
        labels.extend([key, "=", value, ","]);
    }

    CachedPod {
        node: spec.and_then(|spec| spec.node_name.clone()),
        finished,
        terminating: pod.metadata.deletion_timestamp.is_some(),
        held_deletion: held_deletion.map(Box::new),
        release: release.map(Box::new),
        controller: Owner::of_pod(&pod.metadata).filter(|_| is_drained),
        unschedulable: pod.status.as_ref().is_some_and(is_unschedulable),
        labels,
        template: Box::new(constraints::template(
            workload,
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

/// Returns what a drain needs to know about an unfinished pod, or `None` if it has been replaced.
fn eviction_info(pod: &Pod, workload: &Workload, pending: bool) -> Option<Box<EvictionInfo>> {
    // A StatefulSet of any API group reuses the pod's name, so the replacement cannot start until
    // this one is gone.
    let is_stateful = workload.kind.split('.').next() == Some("StatefulSet");
    if pod.metadata.deletion_timestamp.is_some() && !is_stateful {
        return None;
    }

    Some(Box::new(EvictionInfo {
        revision: replacements::revision(pod),
        local_data: LocalData::of(pod),
        ephemeral_claims: local_data::ephemeral_claims(pod).collect(),
        claims: local_data::claims(pod).collect(),
        has_inline_disk: local_data::has_inline_disk(pod),
        pending,
        readiness: pod.status.as_ref().map(Readiness::of).unwrap_or_default(),
    }))
}

impl CachedPod {
    /// Returns the value of [`NamedPod::owner`].
    fn owner(&self) -> Option<String> {
        let Workload { kind, name, .. } = &self.template.workload;
        let has_owner = self.controller.is_some() || self.release.is_some();
        has_owner.then(|| format!("{kind} {name}"))
    }

    /// Returns whether the pod is released, and so leaves without needing another node. A drain stops
    /// for an annotation against evictions, so a preview must show such a pod like any other.
    pub fn is_replaced(&self) -> bool {
        self.release.is_some() && self.template.eviction_veto().is_none()
    }
}

/// Returns the effect of draining each node.
///
/// Pods that would lose data, that a PDB blocks or that finalizers hold are listed by name, and so are
/// unready workloads. Pods that are exempt from their PDB are counted. `budgets` and `volumes` are
/// `None` if they could not be listed. A budget does not block a pod that `is_replaced_first` accepts.
pub(super) fn drain_impact<'a>(
    pods: &'a BTreeMap<String, CachedPod>,
    budgets: Option<&BTreeMap<String, Budget>>,
    volumes: Option<&BTreeMap<String, CachedVolume>>,
    nodes: &'a BTreeMap<String, NodeStatus>,
    settings: &PatchingSettings,
    is_replaced_first: impl Fn(&CachedPod) -> bool,
    now: Timestamp,
) -> BTreeMap<&'a str, EvictablePods> {
    let volumes = volumes.map(volumes::by_claim).unwrap_or_default();
    let mut impact: BTreeMap<&str, EvictablePods> = BTreeMap::new();

    for (name, pod) in pods {
        if let (Some(node), Some(deletion)) = (&pod.node, &pod.held_deletion)
            && now.duration_since(deletion.due) >= FINALIZER_DELAY
        {
            let held = &mut impact.entry(node).or_default().held_by_finalizers;
            held.insert(name.clone(), deletion.finalizers.clone());
        }

        let (Some(node), Some(eviction)) = (&pod.node, &pod.eviction) else {
            continue;
        };
        // On a Ready node a terminating pod is about to disappear.
        let is_node_ready = nodes.get(node).is_some_and(|node| node.ready);
        if pod.terminating && is_node_ready {
            continue;
        }

        let blocked_by = match budgets.map(|all| pdb::predict(name, pod, all, now)) {
            Some(Eviction::Blocked(_)) if is_replaced_first(pod) => Vec::new(),
            Some(Eviction::Blocked(names)) => names,
            Some(Eviction::Exempt(budget)) => {
                let exempt = &mut impact.entry(node).or_default().exempt;
                *exempt.entry(budget.to_owned()).or_default() += 1;
                Vec::new()
            }
            Some(Eviction::Allowed) | None => Vec::new(),
        };

        let operator_may_unblock = match (&blocked_by[..], budgets) {
            ([budget], Some(all)) => {
                let owners = [&pod.controller, &all[budget].owner];
                owners
                    .into_iter()
                    .flatten()
                    .any(|owner| owner.is_custom_resource)
            }
            _ => false,
        };

        let local_volumes = eviction.local_volumes(&volumes, node);
        let local_data = eviction.local_data.storage(settings.protect_empty_dirs);
        let named = NamedPod {
            name: name.clone(),
            owner: pod.owner(),
            local_data: !local_data.is_empty(),
            local_volume: !local_volumes.is_empty(),
            storage: &local_data | &local_volumes,
            mount_paths: eviction.local_data.mount_paths(settings.protect_empty_dirs),
            host_paths: eviction.host_paths(&volumes, node),
            unhealthy: !blocked_by.is_empty() && !eviction.readiness.is_healthy(now),
            blocked_by,
            operator_may_unblock,
        };

        // On a node that is down, no pod is Ready, whatever its own health.
        if is_node_ready && !eviction.readiness.is_healthy(now) {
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

#[cfg(test)]
mod tests {
    use pooldeck_cluster::objects;
    use pooldeck_model::cluster::blocked_pod::PodLoss;
    use serde_json::{Value, json};

    use super::*;
    use crate::k8s::{snapshot, volumes};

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
            &PatchingSettings {
                protect_empty_dirs: true,
                ..PatchingSettings::default()
            },
            |_| false,
            Timestamp::UNIX_EPOCH,
        )
        .remove("s01")
        .unwrap_or_default()
    }

    fn owned_pod(name: &str, kind: &str, owner: &str, volumes: &Value) -> Value {
        let group = if kind == "Job" { "batch" } else { "apps" };
        let owners = json!([{"apiVersion": format!("{group}/v1"), "kind": kind, "name": owner, "uid": "u", "controller": true}]);
        json!({
            "metadata": {"namespace": "a", "name": name, "ownerReferences": owners},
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
            owned_pod("backup-1", "Job", "backup", &disk),
            owned_pod("cache-0", "StatefulSet", "cache", &memory),
            owned_pod("log-1", "DaemonSet", "log", &disk),
            {"metadata": {"name": "etcd", "annotations": {"kubernetes.io/config.mirror": "x"}}},
            {"metadata": {"namespace": "a", "name": "shell"}, "status": {"phase": "Running"}},
            finished, terminating,
        ]));
        let workloads: Vec<String> = all.named.iter().map(NamedPod::workload_key).collect();
        assert_eq!(
            workloads,
            ["a/Job/backup", "a/Pod/shell", "a/ReplicaSet/shop-5d9f"]
        );
    }

    #[test]
    fn strict_rule_spares_only_the_volumes_that_an_annotation_gives_up() {
        let mut pod = owned_pod(
            "shop-1",
            "ReplicaSet",
            "shop",
            &json!([{"name": "v", "emptyDir": {}}]),
        );
        assert_eq!(impact_of(&json!([pod])).named.len(), 1);

        pod["metadata"]["annotations"] =
            json!({"cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": "v"});
        assert_eq!(impact_of(&json!([pod])).named, []);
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

    /// Returns the objects of `testdata/drain-rule.yaml` that have this kind.
    fn fixture(kind: &str) -> Vec<Value> {
        let mut yaml: serde_yaml::Value =
            serde_yaml::from_str(include_str!("testdata/drain-rule.yaml")).unwrap();
        yaml.apply_merge().unwrap();

        let list = yaml[kind.to_lowercase() + "s"].clone();
        let mut objects: Vec<Value> = serde_yaml::from_value(list).unwrap();
        for object in &mut objects {
            object["kind"] = kind.into();
        }
        objects
    }

    fn decode<K: serde::de::DeserializeOwned>(object: &Value) -> K {
        serde_json::from_str(&object.to_string()).unwrap()
    }

    /// Returns what the preview reports for the fixture's node.
    fn preview_at(now: &str) -> EvictablePods {
        let kinds = ["Node", "Pod", "PersistentVolume", "ReplicaSet", "Job"];
        let status = snapshot::from_objects(&kinds.map(fixture).concat(), now.parse().unwrap());
        EvictablePods::clone(status.unwrap().nodes["s01"].evictable.as_ref().unwrap())
    }

    /// Returns the fixture's pods as the drain reads them, each with its `expected` annotation.
    fn drain_pods() -> Vec<(objects::Pod, String)> {
        let mut owners = Owners::default();
        for kind in ["ReplicaSet", "Job"] {
            for object in fixture(kind) {
                let name = object["metadata"]["name"].as_str().unwrap();
                let parent = Owner::of(&decode(&object["metadata"]));
                owners.insert("a", Owner::built_in(kind, name), parent);
            }
        }

        let read = |pod: &Value| {
            let expected = decode(&pod["metadata"]["annotations"]["expected"]);
            (objects::Pod::of(&decode(pod), &owners), expected)
        };
        fixture("Pod").iter().map(read).collect()
    }

    #[test]
    fn preview_finds_the_same_losses_as_the_drain() {
        let preview = preview_at("2026-04-01T00:00:00Z");
        let volumes: Vec<_> = fixture("PersistentVolume")
            .iter()
            .map(|volume| objects::Volume::of(&decode(volume)))
            .collect();

        for (pod, expected) in drain_pods() {
            let path = pod.path();
            let (state, workload) = expected.split_once(' ').unwrap_or((&expected, ""));
            let is_drained = pod.is_on("s01") && !pod.workload.is_node_bound();
            assert_eq!(is_drained, state != "stays", "{path}");
            assert!(state != "recreated" || pod.ignores_cordon, "{path}");

            let loss = pod.loss(pod.mounts_local_volume(&volumes, "s01"));
            let loss = loss.filter(|_| is_drained);
            assert_eq!(loss, state.parse().ok(), "{path}");
            if !workload.is_empty() {
                let Workload { kind, name, .. } = &pod.workload;
                assert_eq!(format!("{kind} {name}"), workload, "{path}");
            }

            let needed = loss.map(|loss| pod.workload.consent_key(loss == PodLoss::Volume));
            let mut named = preview.named.iter();
            let listed = named.find(|named| named.name == path && !named.is_unused_volume());
            assert_eq!(listed.map(NamedPod::workload_key), needed, "{path}");
        }
    }

    #[test]
    fn preview_names_the_pods_that_finalizers_hold() {
        let held = preview_at("2026-03-01T00:01:00Z").held_by_finalizers;
        let names: Vec<_> = held.keys().collect();
        assert_eq!(names, ["a/finalizers", "a/succeeded-with-finalizer"]);
        assert_eq!(held["a/finalizers"], ["x/a", "x/b"]);

        let just_deleted = preview_at("2026-03-01T00:00:01Z");
        assert!(just_deleted.held_by_finalizers.is_empty());
    }

    #[test]
    fn preview_names_a_budget_as_the_drain_does() {
        let budget = json!({
            "kind": "PodDisruptionBudget",
            "metadata": {"namespace": "a", "name": "x\""},
            "status": {"desiredHealthy": 1, "expectedPods": 1},
        });
        let status = snapshot::from_objects(&[budget], Timestamp::UNIX_EPOCH).unwrap();
        assert!(status.budgets.unwrap().contains_key("a/x%22"));
    }
}
