//! Implements [`ClusterWrite`] for a real API server.

use async_trait::async_trait;
use axum::http::Method;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pooldeck_cluster::{
    api::{ApiError, ApiResult, ClusterWrite, NodeChange, PodTest, TestResult, Write},
    objects::{
        ConfigMap, Owner, PodRef, Release,
        release::{RELEASED_ANNOTATION, TEMPLATE_HASH_LABEL},
    },
};
use pooldeck_model::cluster::scheduling::Workload;
use serde_json::{Value, json};

use super::{
    Session, pod_tests,
    reads::{SYSTEM_NAMESPACE, built_in, config_maps, nodes},
    requests::{Collection, Metadata, decode},
};

/// The annotation that is set and removed to wake a controller.
const RETRY_ANNOTATION: &str = "pooldeck/retry";

/// The Secret in which kubeadm uploads the certificates for the join of a control plane.
const UPLOADED_CERTIFICATES: &str = "kubeadm-certs";

#[async_trait]
impl ClusterWrite for Session {
    async fn write(&self, write: &Write) -> ApiResult<Option<String>> {
        match write {
            Write::SaveConfigMap(map) => return self.save_config_map(map).await,
            Write::DeleteConfigMap {
                name,
                resource_version,
            } => {
                let options = json!({"preconditions": {"resourceVersion": resource_version}});
                self.delete(&config_maps().object(name), options).await?;
            }

            Write::UpdateNode {
                name,
                resource_version,
                change,
            } => {
                let patch = node_patch(resource_version, change);
                self.send(Method::PATCH, &nodes().object(name), &patch)
                    .await?;
            }
            Write::DeleteNode { name, uid } => {
                self.delete(&nodes().object(name), with_uid(uid)).await?;
            }

            Write::EvictPod(pod) => {
                let eviction = json!({
                    "apiVersion": "policy/v1",
                    "kind": "Eviction",
                    "metadata": {"namespace": pod.namespace, "name": pod.name},
                    "deleteOptions": with_uid(&pod.uid),
                });
                self.send(
                    Method::POST,
                    &format!("{}/eviction", pod_path(pod)),
                    &eviction,
                )
                .await?;
            }
            Write::DeletePod(pod) => self.delete(&pod_path(pod), with_uid(&pod.uid)).await?,
            Write::DeletePodNow(pod) => {
                let mut options = with_uid(&pod.uid);
                options["gracePeriodSeconds"] = 0.into();
                self.delete(&pod_path(pod), options).await?;
            }
            Write::RemoveFinalizers(pod) => {
                self.patch_metadata(pod, json!({"finalizers": null}))
                    .await?;
            }
            Write::ReleasePod(pod, release) => {
                self.patch_metadata(pod, release_patch(release)).await?;
            }
            Write::RestorePod(pod, release) => {
                self.patch_metadata(pod, restore_patch(release)).await?;
            }

            Write::WakeController(workload) => self.wake(workload).await?,
            Write::CreateJob {
                namespace,
                name,
                cron_job,
            } => self.create_job(namespace, name, cron_job).await?,
            Write::DeleteJob {
                namespace,
                name,
                uid,
            } => {
                // By default, a deleted Job leaves its pods behind.
                let mut options = with_uid(uid);
                options["propagationPolicy"] = "Background".into();
                self.delete(
                    &Collection::new("batch/v1", "jobs", Some(namespace)).object(name),
                    options,
                )
                .await?;
            }
            Write::DeleteJoinSecrets { node, certificates } => {
                self.delete_join_secrets(node, *certificates).await?;
            }

            Write::CreateTestPod(pod) => {
                let pods = Collection::new("v1", "pods", Some(SYSTEM_NAMESPACE));
                self.send(Method::POST, pods.path(), &pod_tests::pod(pod))
                    .await?;
            }
            Write::TryTestPod(pod) => {
                let path = format!(
                    "{}?dryRun=All",
                    Collection::new("v1", "pods", Some("default")).path()
                );
                self.send(Method::POST, &path, &pod_tests::pod(pod)).await?;
            }
            Write::CreateTestService { name, owner } => {
                let services = Collection::new("v1", "services", Some(SYSTEM_NAMESPACE));
                self.send(
                    Method::POST,
                    services.path(),
                    &pod_tests::service(name, owner),
                )
                .await?;
            }
        }
        Ok(None)
    }

    async fn test(&self, pod: &PodRef, test: &PodTest) -> ApiResult<TestResult> {
        pod_tests::run(&self.requests, pod, test).await
    }
}

impl Session {
    async fn send(&self, method: Method, path: &str, body: &Value) -> ApiResult<()> {
        self.requests.write(method, path, body).await.map(drop)
    }

    async fn delete(&self, path: &str, mut options: Value) -> ApiResult<()> {
        options["apiVersion"] = "v1".into();
        options["kind"] = "DeleteOptions".into();
        self.send(Method::DELETE, path, &options).await
    }

    async fn save_config_map(&self, map: &ConfigMap) -> ApiResult<Option<String>> {
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": map.name, "labels": map.labels, "resourceVersion": map.resource_version},
            "data": map.data,
        });
        let (method, path) = match map.resource_version {
            Some(_) => (Method::PUT, config_maps().object(&map.name)),
            None => (Method::POST, config_maps().path().to_owned()),
        };

        let stored: Metadata = decode(&self.requests.write(method, &path, &object).await?)?;
        Ok(stored.metadata.resource_version)
    }

    /// Patches a pod's metadata. The UID cannot be changed, so it acts as a precondition. If it differs,
    /// the patch is invalid.
    async fn patch_metadata(&self, pod: &PodRef, mut metadata: Value) -> ApiResult<()> {
        metadata["uid"] = pod.uid.as_str().into();
        let (path, patch) = (pod_path(pod), json!({"metadata": metadata}));
        let result = self
            .requests
            .patch_strategically(&path, &patch)
            .await
            .map(drop);
        if !matches!(result, Err(ApiError::Refused(_))) {
            return result;
        }

        let named = Collection::new("v1", "pods", Some(&pod.namespace))
            .with_field("metadata.name", Some(&pod.name));
        let uids = self
            .requests
            .list_metadata(&named, |metadata| metadata.uid.clone())
            .await?;
        if uids.iter().flatten().any(|uid| *uid == pod.uid) {
            return result;
        }
        Err(ApiError::Conflict)
    }

    async fn wake(&self, workload: &Workload) -> ApiResult<()> {
        // The pods of a Deployment are created by its ReplicaSets.
        let is_deployment = workload.kind == "Deployment";
        let kind = if is_deployment {
            "ReplicaSet"
        } else {
            &workload.kind
        };
        let Some(collection) = built_in(kind, Some(&workload.namespace)) else {
            return Ok(());
        };

        let deployment = Owner::built_in("Deployment", &workload.name);
        let select = |metadata: &ObjectMeta| {
            let is_selected = if is_deployment {
                Owner::of(metadata).as_ref() == Some(&deployment)
            } else {
                metadata.name.as_ref() == Some(&workload.name)
            };
            metadata
                .name
                .clone()
                .zip(metadata.uid.clone())
                .filter(|_| is_selected)
        };

        for (name, uid) in self
            .requests
            .list_metadata(&collection, select)
            .await?
            .into_iter()
            .flatten()
        {
            for value in [json!("now"), Value::Null] {
                let patch =
                    json!({"metadata": {"uid": uid, "annotations": {RETRY_ANNOTATION: value}}});
                self.send(Method::PATCH, &collection.object(&name), &patch)
                    .await?;
            }
        }
        Ok(())
    }

    /// Does what `kubectl create job --from` does. The template stays JSON, because a typed one would
    /// drop the fields of newer Kubernetes versions.
    async fn create_job(&self, namespace: &str, name: &str, cron_job: &str) -> ApiResult<()> {
        let batch = |plural| Collection::new("batch/v1", plural, Some(namespace));
        let source: Option<Value> = self
            .requests
            .get(&batch("cronjobs").object(cron_job))
            .await?;
        let source = source.ok_or(ApiError::NotFound)?;

        let template = &source["spec"]["jobTemplate"];
        let mut annotations = template["metadata"]["annotations"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        annotations.insert(
            "cronjob.kubernetes.io/instantiate".to_owned(),
            "manual".into(),
        );
        let owner = json!({
            "apiVersion": "batch/v1",
            "kind": "CronJob",
            "name": cron_job,
            "uid": source["metadata"]["uid"],
            "controller": true,
        });

        let job = json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {
                "name": name,
                "labels": template["metadata"]["labels"],
                "annotations": annotations,
                "ownerReferences": [owner],
            },
            "spec": template["spec"],
        });
        self.send(Method::POST, batch("jobs").path(), &job).await
    }

    async fn delete_join_secrets(&self, node: &str, certificates: bool) -> ApiResult<()> {
        let secrets = || Collection::new("v1", "secrets", Some(SYSTEM_NAMESPACE));
        let identify = |metadata: &ObjectMeta| {
            // The owner of the certificates is a token, whose expiry would delete them.
            let owners = metadata
                .owner_references
                .iter()
                .flatten()
                .filter(|owner| owner.kind == "Secret");
            let mut related: Vec<_> = owners
                .map(|owner| (owner.name.clone(), owner.uid.clone()))
                .collect();
            related.extend(metadata.name.clone().zip(metadata.uid.clone()));
            related
        };

        let tokens = secrets().with_labels(Some(&format!("pooldeck/joins={node}")));
        let mut found = self.requests.list_metadata(&tokens, identify).await?;
        if certificates {
            let uploaded = secrets().with_field("metadata.name", Some(UPLOADED_CERTIFICATES));
            found.extend(self.requests.list_metadata(&uploaded, identify).await?);
        }

        for (name, uid) in found.into_iter().flatten() {
            match self.delete(&secrets().object(&name), with_uid(&uid)).await {
                Ok(()) | Err(ApiError::NotFound) => (),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

pub(super) fn pod_path(pod: &PodRef) -> String {
    Collection::new("v1", "pods", Some(&pod.namespace)).object(&pod.name)
}

/// Returns the strategic merge patch of a pod's metadata that releases it from its ReplicaSet.
pub(in crate::k8s) fn release_patch(release: &Release) -> Value {
    json!({
        "labels": {TEMPLATE_HASH_LABEL: null},
        "annotations": {RELEASED_ANNOTATION: release.template_hash},
        "ownerReferences": [{
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "name": release.deployment,
            "uid": release.deployment_uid,
        }],
    })
}

/// Returns the patch that reverses [`release_patch`].
fn restore_patch(release: &Release) -> Value {
    json!({
        "labels": {TEMPLATE_HASH_LABEL: release.template_hash},
        "annotations": {RELEASED_ANNOTATION: null},
        "ownerReferences": [{"$patch": "delete", "uid": release.deployment_uid}],
    })
}

/// Returns the `DeleteOptions` that protect a later object with the same name.
fn with_uid(uid: &str) -> Value {
    json!({"preconditions": {"uid": uid}})
}

fn node_patch(resource_version: &str, change: &NodeChange) -> Value {
    let mut patch = json!({
        "metadata": {
            "resourceVersion": resource_version,
            "labels": change.labels,
            "annotations": change.annotations,
        },
        "spec": {},
    });

    if let Some(unschedulable) = change.unschedulable {
        patch["spec"]["unschedulable"] = unschedulable.into();
    }
    if let Some(taints) = &change.taints {
        let taints = taints.iter().map(|entry| {
            let taint = &entry.taint;
            json!({"key": taint.key, "value": taint.value, "effect": taint.effect, "timeAdded": entry.added_at})
        });
        patch["spec"]["taints"] = taints.collect();
    }
    patch
}
