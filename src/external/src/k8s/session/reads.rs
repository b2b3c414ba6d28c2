//! Implements [`ClusterRead`] for a real API server.

use std::{
    collections::BTreeSet,
    sync::{MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use axum::http::{Request, header};
use jiff::Timestamp;
use k8s_openapi::api::{core::v1 as core, storage::v1::VolumeAttachment};
use kube::core::discovery::v2::{ACCEPT_AGGREGATED_DISCOVERY_V2, APIGroupDiscoveryList};
use pooldeck_cluster::{
    api::{ApiError, ApiResult, ClusterRead, EtcdMember, EventSubject, GateObjects, PodQuery},
    objects::{
        Budget, ConfigMap, Controller, Deployment, Event, Job, Node, Owner, Owners, Pod, Service,
        Volume,
    },
};
use pooldeck_model::{cluster::scheduling::Workload, pool::gate::ObjectGate};
use serde::Deserialize;
use serde_json::Value;

use super::{Session, host::Host, requests::Collection};

pub(super) const SYSTEM_NAMESPACE: &str = "kube-system";

const MAX_OWNERS_BY_NAME: usize = 20;

/// A type of object, as discovery lists it.
#[derive(Debug, Clone)]
pub(super) struct ResourceType {
    kind: String,
    group: String,
    version: String,
    plural: String,
    is_namespaced: bool,
}

#[async_trait]
impl ClusterRead for Session {
    fn now(&self) -> Timestamp {
        self.opened_at
            .saturating_add(self.elapsed())
            .unwrap_or(self.opened_at)
    }

    fn booted_at(&self) -> Timestamp {
        self.booted_at
    }

    fn elapsed(&self) -> Duration {
        self.opened.elapsed()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn node(&self, name: &str) -> ApiResult<Option<Node>> {
        // Unlike a single object, a list is truncated if the kubelet has made its Node very large.
        let named = nodes().with_field("metadata.name", Some(name));
        Ok(self.requests.list(&named, Node::of).await?.pop())
    }

    async fn nodes(&self) -> ApiResult<Vec<Node>> {
        self.requests.list(&nodes(), Node::of).await
    }

    async fn pods(&self, query: PodQuery<'_>) -> ApiResult<Vec<Pod>> {
        let selected = Collection::new("v1", "pods", query.namespace)
            .with_field("metadata.name", query.name)
            .with_field("spec.nodeName", query.node)
            .with_labels(query.labels);
        let no_owners = Owners::default();
        let mut pods = self
            .requests
            .list_pods(&selected, |pod| Pod::of(pod, &no_owners))
            .await?;

        // Owners are read after pods, so that each existing owner is found.
        self.read_owners(&pods, query).await?;

        let mut owners = self.owners();
        for pod in &mut pods {
            if let Some(workload) = owners.lift(&pod.workload) {
                pod.workload = workload;
            } else {
                let deleted = Owner::built_in(&pod.workload.kind, &pod.workload.name);
                owners.insert(&pod.namespace, deleted, None);
            }
        }
        Ok(pods)
    }

    async fn controllers(&self, namespace: Option<&str>) -> ApiResult<Vec<Controller>> {
        let requests = &self.requests;
        let apps = |plural| Collection::new("apps/v1", plural, namespace);

        let mut all = requests
            .list(&apps("deployments"), Controller::of_deployment)
            .await?;
        all.extend(
            requests
                .list(&apps("statefulsets"), Controller::of_stateful_set)
                .await?,
        );
        all.extend(
            requests
                .list(&apps("daemonsets"), Controller::of_daemon_set)
                .await?,
        );
        Ok(all)
    }

    async fn deployment(&self, workload: &Workload) -> ApiResult<Option<Deployment>> {
        let named = Collection::new("apps/v1", "deployments", Some(&workload.namespace))
            .with_field("metadata.name", Some(&workload.name));
        Ok(self.requests.list(&named, Deployment::of).await?.pop())
    }

    async fn services(&self, namespace: &str) -> ApiResult<Vec<Service>> {
        let services = Collection::new("v1", "services", Some(namespace));
        self.requests.list(&services, Service::of).await
    }

    async fn wanted_pods(&self, workload: &Workload) -> ApiResult<Option<u32>> {
        #[derive(Deserialize)]
        struct Scalable {
            #[serde(default)]
            spec: Size,
        }
        /// The operators of `CloudNativePG` and `MySQL` call their replicas instances.
        #[derive(Default, Deserialize)]
        struct Size {
            replicas: Option<Value>,
            instances: Option<Value>,
        }

        for collection in self.collections_of(workload).await? {
            if let Some(Scalable { spec }) = self
                .requests
                .get(&collection.object(&workload.name))
                .await?
            {
                let size = spec
                    .replicas
                    .or(spec.instances)
                    .and_then(|size| size.as_u64());
                return Ok(size.and_then(|size| size.try_into().ok()));
            }
        }
        Ok(Some(0))
    }

    async fn jobs(&self, namespace: Option<&str>) -> ApiResult<Vec<Job>> {
        self.requests
            .list(&Collection::new("batch/v1", "jobs", namespace), Job::of)
            .await
    }

    async fn has_cron_job(&self, namespace: &str, name: &str) -> ApiResult<bool> {
        let named = Collection::new("batch/v1", "cronjobs", Some(namespace))
            .with_field("metadata.name", Some(name));
        Ok(!self
            .requests
            .list_metadata(&named, |_| ())
            .await?
            .is_empty())
    }

    async fn budgets(&self, namespace: Option<&str>) -> ApiResult<Vec<Budget>> {
        let budgets = Collection::new("policy/v1", "poddisruptionbudgets", namespace);
        self.requests.list(&budgets, Budget::of).await
    }

    async fn volumes(&self) -> ApiResult<Vec<Volume>> {
        self.requests
            .list(
                &Collection::new("v1", "persistentvolumes", None),
                Volume::of,
            )
            .await
    }

    async fn attached_volumes(&self, node: &str) -> ApiResult<Vec<String>> {
        let volume_on_node = |attachment: &VolumeAttachment| {
            let volume = attachment.spec.source.persistent_volume_name.clone();
            (attachment.spec.node_name == node).then(|| volume.unwrap_or_default())
        };
        let attachments = Collection::new("storage.k8s.io/v1", "volumeattachments", None);
        Ok(self
            .requests
            .list(&attachments, volume_on_node)
            .await?
            .into_iter()
            .flatten()
            .collect())
    }

    async fn events(&self, subject: EventSubject<'_>) -> ApiResult<Vec<Event>> {
        let events = |namespace| Collection::new("v1", "events", Some(namespace));
        let selected = match subject {
            EventSubject::Pod(pod) => {
                events(&pod.namespace).with_field("involvedObject.uid", Some(&pod.uid))
            }
            EventSubject::Controller(workload) => events(&workload.namespace)
                .with_field("involvedObject.kind", workload.kind.split('.').next())
                .with_field("involvedObject.name", Some(&workload.name)),
        };

        // An event that repeats is updated. Unlike its times, its version tells apart those of one second.
        let with_version = |event: &core::Event| {
            let version = event
                .metadata
                .resource_version
                .as_deref()
                .unwrap_or_default();
            (version.parse::<u64>().unwrap_or(0), Event::of(event))
        };
        let mut events = self.requests.list(&selected, with_version).await?;
        events.sort_by_key(|(version, _)| *version);
        Ok(events.into_iter().map(|(_, event)| event).collect())
    }

    async fn config_map(&self, name: &str) -> ApiResult<Option<ConfigMap>> {
        let map = self.requests.get(&config_maps().object(name)).await?;
        Ok(map.as_ref().map(ConfigMap::of))
    }

    async fn config_maps(&self, labels: Option<&str>) -> ApiResult<Vec<ConfigMap>> {
        self.requests
            .list_whole(&config_maps().with_labels(labels), ConfigMap::of)
            .await
    }

    async fn service_address(&self, name: &str) -> ApiResult<Option<String>> {
        let path = Collection::new("v1", "services", Some(SYSTEM_NAMESPACE)).object(name);
        let service: Option<core::Service> = self.requests.get(&path).await?;
        Ok(service.and_then(|service| service.spec?.cluster_ip))
    }

    async fn gate_objects(&self, gate: &ObjectGate) -> ApiResult<GateObjects> {
        let objects = self.host()?.gate_objects(gate).await?;

        // kubectl fails in the same way if it cannot connect, so only a working API server makes a gate invalid.
        if let GateObjects::Invalid(error) = &objects
            && self.requests.read_text("/readyz").await.is_err()
        {
            return Err(ApiError::Unavailable(error.clone()));
        }
        Ok(objects)
    }

    async fn etcd_members(&self, address: &str) -> ApiResult<Vec<EtcdMember>> {
        self.host()?.etcd_members(address).await
    }

    async fn resolve(&self, hosts: &[&str]) -> ApiResult<Vec<String>> {
        self.host()?.resolve(hosts).await
    }
}

pub(super) fn nodes() -> Collection {
    Collection::new("v1", "nodes", None)
}

pub(super) fn config_maps() -> Collection {
    Collection::new("v1", "configmaps", Some(SYSTEM_NAMESPACE))
}

/// Returns the objects of a built-in kind that can own or be a pod.
pub(super) fn built_in(kind: &str, namespace: Option<&str>) -> Option<Collection> {
    let (api_version, plural) = match kind {
        "DaemonSet" => ("apps/v1", "daemonsets"),
        "Deployment" => ("apps/v1", "deployments"),
        "Job" => ("batch/v1", "jobs"),
        "Pod" => ("v1", "pods"),
        "ReplicaSet" => ("apps/v1", "replicasets"),
        "ReplicationController" => ("v1", "replicationcontrollers"),
        "StatefulSet" => ("apps/v1", "statefulsets"),
        _ => return None,
    };
    Some(Collection::new(api_version, plural, namespace))
}

impl Session {
    fn host(&self) -> ApiResult<&Host> {
        let missing = || ApiError::Unavailable("the session has no control plane".to_owned());
        self.host.as_ref().ok_or_else(missing)
    }

    fn owners(&self) -> MutexGuard<'_, Owners> {
        self.owners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads those ReplicaSets and Jobs of `pods` that are not known yet.
    async fn read_owners(&self, pods: &[Pod], query: PodQuery<'_>) -> ApiResult<()> {
        let unknown = pods
            .iter()
            .map(|pod| &pod.workload)
            .filter(|owner| self.owners().lift(owner).is_none());
        let unknown: BTreeSet<_> = unknown.collect();

        // A namespace can have any number of them, so a few are read by name instead of listing all.
        let is_by_name = query.node.is_some() || unknown.len() <= MAX_OWNERS_BY_NAME;
        let selections: BTreeSet<_> = unknown
            .iter()
            .map(|owner| {
                let namespace = is_by_name
                    .then_some(owner.namespace.as_str())
                    .or(query.namespace);
                (
                    owner.kind.as_str(),
                    namespace,
                    is_by_name.then_some(owner.name.as_str()),
                )
            })
            .collect();

        for (kind, namespace, name) in selections {
            let Some(collection) = built_in(kind, namespace) else {
                continue;
            };
            let collection = collection.with_field("metadata.name", name);
            let objects = self.requests.list_metadata(&collection, |metadata| {
                let object = Owner::built_in(kind, metadata.name.as_deref().unwrap_or_default());
                (
                    metadata.namespace.clone().unwrap_or_default(),
                    object,
                    Owner::of(metadata),
                )
            });

            for (namespace, object, parent) in objects.await? {
                self.owners().insert(&namespace, object, parent);
            }
        }
        Ok(())
    }

    /// Returns where a workload's controller may be. Several API groups have a `Cluster`, for example.
    async fn collections_of(&self, workload: &Workload) -> ApiResult<Vec<Collection>> {
        let namespace = workload.namespace.as_str();
        if let Some(collection) = built_in(&workload.kind, Some(namespace)) {
            return Ok(vec![collection]);
        }

        let types = self
            .custom_resources
            .get_or_try_init(|| self.discover())
            .await?;
        let matching = types.iter().filter(|resource| {
            workload.kind == resource.kind
                || workload.kind == format!("{}.{}", resource.kind, resource.group)
        });
        let collections = matching.map(|resource| {
            let api_version = format!("{}/{}", resource.group, resource.version);
            Collection::new(
                &api_version,
                &resource.plural,
                resource.is_namespaced.then_some(namespace),
            )
        });
        Ok(collections.collect())
    }

    /// Lists the types outside the core group, in every version. The preferred version comes first.
    async fn discover(&self) -> ApiResult<Vec<ResourceType>> {
        let request = Request::get("/apis").header(header::ACCEPT, ACCEPT_AGGREGATED_DISCOVERY_V2);
        let groups: APIGroupDiscoveryList = self.requests.read(request).await?;

        let mut types = Vec::new();
        for group in groups.items {
            let name = group
                .metadata
                .and_then(|metadata| metadata.name)
                .unwrap_or_default();
            for version in group.versions {
                types.extend(version.resources.into_iter().filter_map(|resource| {
                    Some(ResourceType {
                        kind: resource.response_kind?.kind?,
                        group: name.clone(),
                        version: version.version.clone()?,
                        plural: resource.resource?,
                        is_namespaced: resource.scope.as_deref() == Some("Namespaced"),
                    })
                }));
            }
        }
        Ok(types)
    }
}
