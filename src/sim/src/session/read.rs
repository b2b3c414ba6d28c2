//! Implements [`ClusterRead`] for a simulated cluster.

use std::time::Duration;

use async_trait::async_trait;
use jiff::{SignedDuration, Timestamp};
use pooldeck_cluster::{
    api::{ApiError, ApiResult, ClusterRead, EtcdMember, EventSubject, GateObjects, PodQuery},
    objects::{Budget, ConfigMap, Controller, Deployment, Event, Job, Node, Pod, Service, Volume},
};
use pooldeck_model::{
    cluster::scheduling::Workload,
    pool::{gate::ObjectGate, labels::LabelSelector},
};

use super::{ApiSession, objects::View};
use crate::cluster::{SimPod, SimVolume};

/// How long a volume stays attached after its pod has stopped.
const DETACH_TIME: SignedDuration = SignedDuration::from_secs(2);

fn parse_selector(text: Option<&str>) -> ApiResult<LabelSelector> {
    let text = text.unwrap_or_default();
    text.parse()
        .map_err(|_| super::write::invalid(&format!("invalid label selector `{text}`")))
}

/// Returns whether a field has the wanted value, or none is wanted.
fn matches(wanted: Option<&str>, value: &str) -> bool {
    wanted.is_none_or(|wanted| wanted == value)
}

fn select_pods(view: &View<'_>, query: PodQuery<'_>, labels: &LabelSelector) -> Vec<Pod> {
    let is_selected = |pod: &&SimPod| {
        let (namespace, name) = pod.path();
        matches(query.node, pod.node.as_deref().unwrap_or_default())
            && matches(query.namespace, namespace)
            && matches(query.name, name)
            && labels.matches_with(|key| pod.label(key))
    };

    let cluster = view.cluster;
    let active = cluster.pods.iter().filter(is_selected);
    let mut pods: Vec<_> = active.map(|pod| view.pod(pod)).collect();
    let failed = cluster.failed_pods.iter().filter(is_selected);
    pods.extend(failed.map(|pod| view.failed_pod(pod)));

    if view
        .cni()
        .is_some_and(|cni| matches(query.namespace, &cni.namespace))
    {
        let nodes = cluster
            .nodes
            .iter()
            .filter(|(name, _)| matches(query.node, name));
        let cni = nodes.filter_map(|(name, node)| view.cni_pod(name, node));
        pods.extend(cni.filter(|pod| {
            matches(query.name, &pod.name) && labels.matches_with(|key| pod.label(key))
        }));
    }

    // The API server lists objects in the order of their keys in etcd.
    pods.sort_unstable_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
    pods
}

fn is_in(namespace: Option<&str>, path: &str) -> bool {
    matches(namespace, path.split('/').next().unwrap_or_default())
}

#[async_trait]
impl ClusterRead for ApiSession {
    fn now(&self) -> Timestamp {
        self.sim.clock.now()
    }

    fn booted_at(&self) -> Timestamp {
        let since = self.sim.machine(&self.call.server, |host| host.boot.since);
        since.unwrap_or_default()
    }

    fn elapsed(&self) -> Duration {
        self.now().duration_since(self.opened_at).unsigned_abs() * self.speedup()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration / self.speedup()).await;
    }

    async fn node(&self, name: &str) -> ApiResult<Option<Node>> {
        self.read(|view| Some(view.node(name, view.cluster.nodes.get(name)?)))
            .await
    }

    async fn nodes(&self) -> ApiResult<Vec<Node>> {
        self.read(|view| {
            let nodes = view.cluster.nodes.iter();
            nodes.map(|(name, node)| view.node(name, node)).collect()
        })
        .await
    }

    async fn pods(&self, query: PodQuery<'_>) -> ApiResult<Vec<Pod>> {
        let labels = parse_selector(query.labels)?;
        self.read(|view| select_pods(view, query, &labels)).await
    }

    async fn controllers(&self, namespace: Option<&str>) -> ApiResult<Vec<Controller>> {
        self.read(|view| {
            let mut controllers = view.controllers();
            controllers.retain(|controller| matches(namespace, &controller.workload.namespace));
            controllers
        })
        .await
    }

    async fn deployment(&self, workload: &Workload) -> ApiResult<Option<Deployment>> {
        self.read(|view| view.cluster.deployment(&workload.to_string(), view.now))
            .await
    }

    /// Simulated workloads have no Services.
    async fn services(&self, _: &str) -> ApiResult<Vec<Service>> {
        self.read(|_| Vec::new()).await
    }

    async fn wanted_pods(&self, workload: &Workload) -> ApiResult<Option<u32>> {
        if workload.is_job() || workload.is_node_bound() {
            return self.read(|_| None).await;
        }

        self.read(|view| {
            let mut controllers = view.controllers().into_iter();
            let found = controllers.find(|controller| controller.workload == *workload);
            Some(found.map_or(0, |controller| controller.wanted))
        })
        .await
    }

    async fn jobs(&self, namespace: Option<&str>) -> ApiResult<Vec<Job>> {
        self.read(|view| {
            let jobs = view.cluster.jobs.iter();
            jobs.filter(|(path, _)| is_in(namespace, path))
                .map(|(path, job)| view.job(path, job))
                .collect()
        })
        .await
    }

    async fn has_cron_job(&self, _: &str, name: &str) -> ApiResult<bool> {
        self.read(|view| !view.cluster.missing_objects.contains(&name))
            .await
    }

    async fn budgets(&self, namespace: Option<&str>) -> ApiResult<Vec<Budget>> {
        self.read(|view| {
            let workloads = view.cluster.budgets.keys();
            workloads
                .filter(|workload| is_in(namespace, workload))
                .flat_map(|workload| view.cluster.budgets_of(workload, view.now))
                .collect()
        })
        .await
    }

    async fn volumes(&self) -> ApiResult<Vec<Volume>> {
        self.read(|view| {
            let volumes = view.cluster.pods.iter().filter_map(|pod| {
                let node = pod.volume_node();
                Some(Volume {
                    claim: Some(pod.claim()?),
                    on_host: node.is_some(),
                    is_pinned: node.is_some(),
                    affinity_values: node.map(str::to_owned).into_iter().collect(),
                    is_shared: false,
                })
            });
            volumes.collect()
        })
        .await
    }

    async fn attached_volumes(&self, node: &str) -> ApiResult<Vec<String>> {
        self.read(|view| {
            let detaching = view.cluster.ended_pods.iter().filter(|pod| {
                let stopped_at = pod.terminates_at.unwrap_or_default();
                view.now.duration_since(stopped_at) < DETACH_TIME
            });
            let pods = view.cluster.pods.iter().chain(detaching);
            pods.filter(|pod| pod.volume == Some(SimVolume::Network))
                .filter(|pod| pod.node.as_deref() == Some(node))
                .map(|pod| format!("pvc-{}", pod.path().1))
                .collect()
        })
        .await
    }

    async fn events(&self, subject: EventSubject<'_>) -> ApiResult<Vec<Event>> {
        self.read(|view| match subject {
            EventSubject::Pod(pod) => view.pod_events(pod),
            EventSubject::Controller(workload) => view.controller_events(workload),
        })
        .await
    }

    async fn config_map(&self, name: &str) -> ApiResult<Option<ConfigMap>> {
        self.read(|view| view.cluster.config_maps.get(name).cloned())
            .await
    }

    async fn config_maps(&self, labels: Option<&str>) -> ApiResult<Vec<ConfigMap>> {
        let selector = parse_selector(labels)?;
        self.read(|view| {
            let maps = view.cluster.config_maps.values();
            maps.filter(|map| selector.matches_with(|key| map.labels.get(key).map(String::as_str)))
                .cloned()
                .collect()
        })
        .await
    }

    async fn service_address(&self, name: &str) -> ApiResult<Option<String>> {
        self.read(|view| {
            view.cluster
                .has_service(name)
                .then(|| "10.96.0.53".to_owned())
        })
        .await
    }

    /// Every gate selects one object, which passes it unless a test has closed or deleted it.
    async fn gate_objects(&self, gate: &ObjectGate) -> ApiResult<GateObjects> {
        let name = gate.name.as_deref().unwrap_or(&gate.resource);
        self.read(|view| {
            if view.cluster.missing_objects.contains(&name) {
                return GateObjects::Found(Vec::new());
            }

            let value = match (
                view.cluster.closed_gates.contains_key(name),
                gate.must_equal,
            ) {
                (false, true) | (true, false) => &gate.value,
                (true, true) => "degraded",
                (false, false) => "healthy",
            };
            GateObjects::Found(vec![(name.to_owned(), vec![value.into()])])
        })
        .await
    }

    async fn etcd_members(&self, address: &str) -> ApiResult<Vec<EtcdMember>> {
        let members = self.read(|view| {
            let cluster = view.world.clusters.get(&view.world.api_at(address)?)?;
            let members = cluster.etcd.iter().filter_map(|(name, votes)| {
                Some(EtcdMember {
                    address: view.world.machines.get(name)?.hardware.address.to_string(),
                    is_learner: !votes,
                })
            });
            let stale = cluster.stale_members.values().map(|host| EtcdMember {
                address: host.clone(),
                is_learner: false,
            });
            Some(members.chain(stale).collect())
        });
        members
            .await?
            .ok_or_else(|| ApiError::Unavailable("connection refused".to_owned()))
    }

    /// The simulated site has no DNS server.
    async fn resolve(&self, _: &[&str]) -> ApiResult<Vec<String>> {
        self.read(|_| Vec::new()).await
    }
}
