//! Builds the pod that a built-in controller would create in place of an evicted one.
//!
//! Source: `GetPodFromTemplate` and `newVersionedStatefulSetPod` in kubernetes/pkg/controller.

use std::hash::{DefaultHasher, Hash, Hasher};

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::ResourceExt;
use pooldeck_cluster::objects::{Release, release::TEMPLATE_HASH_LABEL};
use pooldeck_model::cluster::replacement::ReplacementProblem;
use serde_json::{Value, json};

use super::{
    Checked,
    api::{self, Namespace, items},
    batch::Source,
    job,
};

const REVISION_LABEL: &str = "controller-revision-hash";
const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// The labels that controllers add to those of their template.
const IDENTITY_LABELS: [&str; 4] = [
    REVISION_LABEL,
    POD_NAME_LABEL,
    "apps.kubernetes.io/pod-index",
    "batch.kubernetes.io/job-completion-index",
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    ReplicaSet,
    ReplicationController,
    StatefulSet,
    Job,
}

/// The built-in controllers: their kind as in an owner reference, their API version and their resource.
const BUILT_IN: [(Kind, &str, &str, &str); 4] = [
    (Kind::ReplicaSet, "ReplicaSet", "apps/v1", "replicasets"),
    (Kind::StatefulSet, "StatefulSet", "apps/v1", "statefulsets"),
    (Kind::Job, "Job", "batch/v1", "jobs"),
    (
        Kind::ReplicationController,
        "ReplicationController",
        "v1",
        "replicationcontrollers",
    ),
];

/// Returns the list of a namespace's controllers of one kind, or `None` if that is not built in.
pub(super) fn source(kind: &str, namespace: &str) -> Option<Source> {
    let (_, _, api_version, plural) = BUILT_IN.into_iter().find(|(_, name, ..)| *name == kind)?;
    Some(Source::Controllers {
        api_version,
        plural,
        namespace: namespace.to_owned(),
    })
}

/// The object that directly controls a pod. For a Deployment, that is one of its `ReplicaSet`s.
pub(super) struct Controller {
    kind: Kind,
    object: Value,
}

/// Returns the reference to the pod's controller, with its UID and API version.
fn controller_of(pod: &Pod) -> Option<&OwnerReference> {
    let mut owners = pod.owner_references().iter();
    owners.find(|owner| owner.controller == Some(true))
}

/// Returns a hash that is equal for pods whose checks have the same result.
pub(in crate::k8s) fn revision(pod: &Pod) -> u64 {
    let mut hasher = DefaultHasher::new();
    controller_of(pod).map(|owner| &owner.uid).hash(&mut hasher);
    pod.finalizers().hash(&mut hasher);

    // Each pod of a StatefulSet has its own claims, and each index of a Job its own failures.
    pod.labels().get(POD_NAME_LABEL).hash(&mut hasher);
    job::index_failures(pod).hash(&mut hasher);

    // A ReplicaSet that was edited has pods from both templates.
    for container in pod.spec.iter().flat_map(|spec| &spec.containers) {
        (&container.image, &container.command, &container.args).hash(&mut hasher);
    }
    hasher.finish()
}

impl Controller {
    /// Reads the controller of `pod`. Fails if it is not built in, or would create no pod.
    pub async fn of(namespace: &Namespace, pod: &Pod) -> Checked<Self> {
        let Some(owner) = controller_of(pod) else {
            return Err(ReplacementProblem::NotRecreated(
                "it has no controller".to_owned(),
            ));
        };
        let built_in = BUILT_IN.into_iter().find(|(_, name, api_version, _)| {
            *name == owner.kind && *api_version == owner.api_version
        });
        let Some(((kind, ..), source)) = built_in.zip(source(&owner.kind, &namespace.name)) else {
            return Err(api::uncertain(
                "its operator decides whether it is recreated",
            ));
        };

        let object = match namespace.get_listed(&source, &owner.name).await {
            // Many Jobs do not survive an eviction, so this is a doubt about this very workload.
            Err(ReplacementProblem::NotPermitted(_)) if kind == Kind::Job => {
                return Err(api::uncertain("the retries of its Job are unknown"));
            }
            result => result?.unwrap_or_default(),
        };
        let metadata = &object["metadata"];
        if metadata["uid"] != owner.uid || !metadata["deletionTimestamp"].is_null() {
            let reason = format!("its {} has been deleted", owner.kind);
            return Err(ReplacementProblem::NotRecreated(reason));
        }
        Ok(Self { kind, object })
    }

    /// Returns the user as which kube-controller-manager creates this controller's pods.
    pub fn user(&self) -> String {
        let account = match self.kind {
            Kind::ReplicaSet => "replicaset-controller",
            Kind::ReplicationController => "replication-controller",
            Kind::StatefulSet => "statefulset-controller",
            Kind::Job => "job-controller",
        };
        format!("system:serviceaccount:kube-system:{account}")
    }

    /// Returns why the controller might not replace `pod`.
    pub fn problem(&self, pod: &Pod) -> Option<ReplacementProblem> {
        match self.kind {
            Kind::Job => job::problem(&self.object, pod),
            Kind::StatefulSet => self.stateful_set_problem(pod),
            Kind::ReplicaSet | Kind::ReplicationController => None,
        }
    }

    fn stateful_set_problem(&self, pod: &Pod) -> Option<ReplacementProblem> {
        let spec = &self.object["spec"];
        let wanted = spec["replicas"].as_i64().unwrap_or(1);
        let index = self.index_of(pod);
        if !(0..wanted).contains(&index) {
            let reason = "its StatefulSet has been scaled down".to_owned();
            return Some(ReplacementProblem::NotRecreated(reason));
        }

        // By default, a pod is created only when all pods before it are Ready.
        let ready = self.object["status"]["readyReplicas"].as_i64().unwrap_or(0);
        if spec["podManagementPolicy"] != "Parallel" && index > 0 && ready < wanted {
            return Some(api::uncertain(
                "its StatefulSet creates pods in order, and not all of them are Ready",
            ));
        }
        None
    }

    /// Returns what a drain would change to release `pod`, if this is a Deployment's `ReplicaSet`.
    pub fn release(&self, pod: &Pod) -> Option<Release> {
        let mut owners = items(&self.object["metadata"]["ownerReferences"]).iter();
        let deployment = owners.find(|owner| owner["kind"] == "Deployment")?;
        Some(Release {
            template_hash: pod.labels().get(TEMPLATE_HASH_LABEL)?.clone(),
            deployment: deployment["name"].as_str()?.to_owned(),
            deployment_uid: deployment["uid"].as_str()?.to_owned(),
        })
    }

    /// Returns whether an edit changes the template without replacing or marking the running pods.
    pub fn is_edited_in_place(&self) -> bool {
        let has_owner = !items(&self.object["metadata"]["ownerReferences"]).is_empty();
        matches!(self.kind, Kind::ReplicaSet | Kind::ReplicationController) && !has_owner
    }

    /// Returns whether a `StatefulSet` would replace `pod` with another revision.
    pub fn has_new_revision(&self, pod: &Pod) -> bool {
        if self.kind != Kind::StatefulSet {
            return false;
        }

        let latest = self.object["status"]["updateRevision"].as_str();
        let next = self.partitioned_revision(pod).or(latest);
        next != pod.labels().get(REVISION_LABEL).map(String::as_str)
    }

    /// Returns the earlier revision that a `StatefulSet` keeps for `pod`, if that is below the partition.
    fn partitioned_revision(&self, pod: &Pod) -> Option<&str> {
        let strategy = &self.object["spec"]["updateStrategy"];
        if self.index_of(pod) >= strategy["rollingUpdate"]["partition"].as_i64()? {
            return None;
        }
        self.object["status"]["currentRevision"].as_str()
    }

    /// Returns the position of a `StatefulSet`'s pod, counted from its first ordinal.
    fn index_of(&self, pod: &Pod) -> i64 {
        let name = pod.name_any();
        let (_, ordinal) = name.rsplit_once('-').unwrap_or_default();
        let start = self.object["spec"]["ordinals"]["start"]
            .as_i64()
            .unwrap_or(0);
        ordinal.parse::<i64>().unwrap_or(0).saturating_sub(start)
    }

    /// Returns the pod that the controller would submit in place of `pod`.
    pub async fn replacement(&self, namespace: &Namespace, pod: &Pod) -> Checked<Value> {
        let template = self.template(namespace, pod).await?;
        let mut spec = template["spec"].clone();
        if !spec.is_object() {
            return Err(api::not_checked("its controller has no pod template"));
        }
        if self.kind == Kind::StatefulSet {
            self.add_claims(&mut spec, &pod.name_any());
        }

        let metadata = &template["metadata"];
        let mut labels = metadata["labels"].as_object().cloned().unwrap_or_default();
        for key in IDENTITY_LABELS {
            if let Some(value) = pod.labels().get(key) {
                labels.insert(key.to_owned(), value.as_str().into());
            }
        }

        // Even a StatefulSet's pod gets a generated name, because its own is still taken.
        let name = self.object["metadata"]["name"].as_str().unwrap_or_default();
        Ok(json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "generateName": format!("{name}-"),
                "labels": labels,
                "annotations": metadata["annotations"],
                "finalizers": metadata["finalizers"],
                "ownerReferences": [controller_of(pod)],
            },
            "spec": spec,
        }))
    }

    async fn template(&self, namespace: &Namespace, pod: &Pod) -> Checked<Value> {
        let Some(name) = self.partitioned_revision(pod) else {
            return Ok(self.object["spec"]["template"].clone());
        };

        let revision = namespace
            .get("apps/v1", "controllerrevisions", name)
            .await?;
        Ok(revision.unwrap_or_default()["data"]["spec"]["template"].clone())
    }

    /// Adds a volume for each of a `StatefulSet`'s claim templates, in place of any with its name.
    fn add_claims(&self, spec: &mut Value, pod_name: &str) {
        let mut volumes = items(&spec["volumes"]).to_vec();
        for template in items(&self.object["spec"]["volumeClaimTemplates"]) {
            let name = template["metadata"]["name"].as_str().unwrap_or_default();
            volumes.retain(|volume| volume["name"] != name);
            volumes.push(json!({
                "name": name,
                "persistentVolumeClaim": {"claimName": format!("{name}-{pod_name}")},
            }));
        }
        spec["volumes"] = volumes.into();
    }
}
