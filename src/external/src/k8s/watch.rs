//! Watches a cluster through an SSH tunnel to a control plane, so the API needs no route or DNS
//! entry.

use std::{fmt::Debug, sync::Arc, time::Duration};

use ::kube::{
    Api, Client, Config, Resource,
    config::{KubeConfigOptions, Kubeconfig, KubeconfigError},
    core::PartialObjectMeta,
    runtime::{WatchStreamExt, watcher},
};
use async_trait::async_trait;
use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    admissionregistration::v1::{MutatingWebhookConfiguration, ValidatingWebhookConfiguration},
    apps::v1::{DaemonSet, Deployment, ReplicaSet},
    batch::v1::Job,
    core::v1::{Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service},
    policy::v1::PodDisruptionBudget,
    storage::v1::StorageClass,
};
use pooldeck_cluster::{
    api::ClusterWrite,
    objects::{self, Budget, Owner},
};
use pooldeck_model::{
    ClusterStatus, NodeStatus, Pool, Script, Server,
    cluster::{omission::Omission, scheduling::Labels},
    pool::{endpoint::API_PORT, patching::PatchingSettings},
};
use secrecy::{ExposeSecret, SecretString};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, timeout};

use super::{
    ClusterApi, SessionError, WatchError, addons, backends, claims, limits,
    lists::Lists,
    origin::{self, Watched},
    owners::{CachedOwners, summarize_owner},
    pods,
    replacements::{CheckRequests, Checker},
    retries,
    services::{ServingObjects, summarize_namespace},
    session::Session,
    snapshot, usage, volumes,
    warnings::WarningCache,
    watch_cache::{self, WatchCache},
    webhooks::{self, Webhook},
};
use crate::ssh::{openssh::OpenSsh, relay::Relay};

const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);

/// An idle watch sends nothing, so liveness is checked separately.
const PING_INTERVAL: Duration = Duration::from_secs(10);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Long enough to ride out a kube-apiserver restart.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(15);

/// Limit for the first complete list of nodes and pods.
const LIST_TIMEOUT: Duration = Duration::from_mins(2);

/// How long the first snapshot waits for the owners of pods, Services and webhooks.
const OWNERS_TIMEOUT: Duration = Duration::from_secs(5);

/// Objects in one page of a list. The full objects of a page are in memory together, and a page
/// of the largest that are not truncated must be within the [`limits`].
const PAGE_SIZE: u32 = 50;

/// How often a kind is listed again while objects of it are omitted.
const RELIST_INTERVAL: Duration = Duration::from_mins(5);

/// Limits on a pool's objects: twice those of the `scale` benchmark, with 1,000 nodes and 30,000 pods.
const MAX_NODES: usize = 2000;
const MAX_PODS: usize = 60_000;
const MAX_VOLUMES: usize = 60_000;
const MAX_OWNERS: usize = 60_000;
const MAX_OTHER_OBJECTS: usize = 10_000;

/// Limits on the summaries of one kind. That of a typical pod takes about 1 KiB.
const MAX_POD_BYTES: usize = 96 << 20;
const MAX_NODE_BYTES: usize = 48 << 20;
const MAX_VOLUME_BYTES: usize = 48 << 20;
const MAX_OTHER_BYTES: usize = 16 << 20;

/// Limit on a snapshot as JSON, which is stored and read by every client.
const MAX_SNAPSHOT_BYTES: usize = 16 << 20;

const SSH_CLOSED: &str = "the SSH connection closed";

type WatchResult<T> = Result<T, watcher::Error>;

/// The [`ClusterApi`] for real clusters.
#[derive(Debug, Clone)]
pub struct KubeApi {
    ssh: Arc<OpenSsh>,
}

impl KubeApi {
    pub const fn new(ssh: Arc<OpenSsh>) -> Self {
        Self { ssh }
    }
}

#[async_trait]
impl ClusterApi for KubeApi {
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        let mut config = match sanitized_config(&kubeconfig).await {
            Ok(config) => config,
            Err(error) => {
                let reason = format!("invalid kubeconfig for pool `{}`: {error}", pool.name);
                return WatchError::Unreachable(reason);
            }
        };

        // The client connects to 127.0.0.1, so the name to verify cannot come from its URL.
        config.tls_server_name = Some(pool.tls_name());
        let port = config.cluster_url.port_u16().unwrap_or(API_PORT);
        // kube-apiserver listens on all addresses, including loopback.
        let forward = match self.ssh.forward(control_plane, "127.0.0.1", port).await {
            Ok(forward) => forward,
            Err(error) => return WatchError::Unreachable(error.summary()),
        };

        let error = if let Ok(client) = connect(config.clone(), forward.port).await {
            stream_snapshots(client, pool, || forward.is_alive(), requests, on_update).await
        } else {
            // If sshd forbids forwarding, ssh still opens the port but closes every connection.
            // Fall back to relaying each connection through a remote command.
            match Relay::open(Arc::clone(&self.ssh), control_plane.clone(), port).await {
                Ok(relay) => match connect(config, relay.port).await {
                    Ok(client) => {
                        stream_snapshots(client, pool, || forward.is_alive(), requests, on_update)
                            .await
                    }
                    Err(reason) => WatchError::Unreachable(reason),
                },
                Err(error) => WatchError::Unreachable(error.cause.unwrap_or(error.message)),
            }
        };
        let WatchError::Unreachable(reason) = error else {
            return error;
        };

        // The relay's error would hide why the tunnel failed.
        let reason = if forward.is_alive() {
            &reason
        } else {
            SSH_CLOSED
        };
        WatchError::Unreachable(format!(
            "API server on {} is unreachable: {reason}",
            control_plane.name
        ))
    }

    async fn open_session(
        &self,
        control_plane: &Server,
        call: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        Ok(Box::new(
            Session::open(&self.ssh, control_plane, call).await?,
        ))
    }
}

/// Returns a client once the API server has responded through the tunnel on the local `port`.
async fn connect(mut config: Config, port: u16) -> Result<Client, String> {
    let url = format!("https://127.0.0.1:{port}").parse();
    config.cluster_url = url.map_err(|_| "invalid tunnel URL".to_owned())?;
    let client = retries::client(config).map_err(|error| error.to_string())?;
    ping(&limits::for_polls(client.clone())).await?;
    Ok(client)
}

/// Builds a client configuration from inline credentials only. The kubeconfig comes from a server
/// and is untrusted, so exec plugins, local file paths, proxies and TLS opt-outs are removed.
pub(super) async fn sanitized_config(kubeconfig: &SecretString) -> Result<Config, KubeconfigError> {
    let mut kubeconfig = Kubeconfig::from_yaml(kubeconfig.expose_secret())?;

    for user in kubeconfig
        .auth_infos
        .iter_mut()
        .filter_map(|named| named.auth_info.as_mut())
    {
        user.exec = None;
        user.auth_provider = None;
        user.token_file = None;
        user.client_certificate = None;
        user.client_key = None;
    }

    for cluster in kubeconfig
        .clusters
        .iter_mut()
        .filter_map(|named| named.cluster.as_mut())
    {
        cluster.certificate_authority = None;
        cluster.insecure_skip_tls_verify = None;
        cluster.proxy_url = None;
    }

    let options = KubeConfigOptions::default();
    let mut config = Config::from_custom_kubeconfig(kubeconfig, &options).await?;
    config.proxy_url = None;
    config.accept_invalid_certs = false;
    config.connect_timeout = Some(REQUEST_TIMEOUT);
    Ok(config)
}

/// Publishes snapshots until the API becomes unreachable or exceeds a limit.
///
/// The first snapshot is published as soon as the nodes, the pods and their owners are listed. After
/// that, changes are combined into at most one snapshot a second. A failed request is retried, and ends
/// the watch only if the API stays silent or the first list takes too long. `is_connected` reports
/// whether the SSH tunnel is still open.
pub async fn stream_snapshots(
    client: Client,
    pool: &Pool,
    is_connected: impl Fn() -> bool,
    requests: &mut CheckRequests,
    on_update: &mut (dyn FnMut(ClusterStatus) + Send),
) -> WatchError {
    let mut on_update = |status, _: &Lists| on_update(status);
    let purpose = Purpose::Pool(pool);
    follow(client, purpose, is_connected, requests, &mut on_update).await
}

/// What a watch is for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// The captain's view of a pool, including its health and usage.
    Pool(&'a Pool),
    /// A single preview. Nothing is polled, and no snapshot is published while a list is running. A failed
    /// list of nodes or pods ends the watch.
    Preview(&'a PatchingSettings),
}

impl<'a> Purpose<'a> {
    const fn settings(self) -> &'a PatchingSettings {
        match self {
            Self::Pool(pool) => &pool.settings.patching,
            Self::Preview(settings) => settings,
        }
    }
}

/// Like [`stream_snapshots`], for any purpose.
pub(super) async fn follow(
    client: Client,
    purpose: Purpose<'_>,
    is_connected: impl Fn() -> bool,
    requests: &mut CheckRequests,
    on_update: &mut (dyn FnMut(ClusterStatus, &Lists) + Send),
) -> WatchError {
    let (watch_client, violation) = limits::for_watches(client.clone());
    let client = limits::for_polls(client);
    let mut caches = Caches::new();

    let mut events = Events::new(watch_client);

    let mut addon_polls = stream::pending().boxed();
    let mut addons = None;
    let mut usage_polls = stream::pending().boxed();
    let mut usage_poll = None;
    let mut backend_polls = stream::pending().boxed();
    let mut backends = None;
    if let Purpose::Pool(pool) = purpose {
        addon_polls = addons::poll(client.clone());
        usage_polls = usage::poll(&client, pool);
        // Without this result, the first snapshot would show the pool's health as unknown.
        backends = backends::observe(&client).await;
        backend_polls = backends::poll(client.clone());
    } else {
        events.warnings = stream::pending().boxed();
    }

    let mut checker = Checker::new(client.clone());

    let mut snapshot_timer = timer(SNAPSHOT_INTERVAL);
    let mut ping_timer = timer(PING_INTERVAL);
    let mut relist_timer = timer(RELIST_INTERVAL);
    let mut state = WatchState::new();

    loop {
        tokio::select! {
            () = events.apply_next(&mut caches, &mut state) => (),

            // A poll has a result even if it fails, so it does not count as a response.
            Some(polled) = addon_polls.next() => {
                state.changed |= addons::replace(&mut addons, polled);
            }
            Some(polled) = backend_polls.next() => {
                state.changed |= polled != backends;
                backends = polled;
            }
            polled = usage_polls.next() => {
                usage_poll = polled;
                state.changed = true;
            }

            Some(request) = requests.recv() => checker.queue.request(request),
            Some(()) = checker.finish_next() => {
                state.changed = true;
                // A preview waits for the last answer, so that is published at once.
                state.may_publish |= checker.is_idle();
            }

            _ = relist_timer.tick() => events.relist_incomplete(&caches),
            _ = ping_timer.tick() => {
                state.record_ping(ping(&client).await);
                checker.queue.expire(Timestamp::now());
            }
            _ = snapshot_timer.tick() => {
                if !is_connected() {
                    return WatchError::Unreachable(SSH_CLOSED.to_owned());
                }
                if state.has_timed_out(&caches) {
                    return WatchError::Unreachable(state.last_error);
                }
                state.may_publish = true;
            }
        }

        // Check after every event, because the caches also grow while nothing is published.
        if let Some(reason) = violation.get() {
            return WatchError::OverLimit(reason.clone());
        }
        if let Err(reason) = caches.enforce_limits(&mut events) {
            return WatchError::OverLimit(reason);
        }

        let awaits_lists = match purpose {
            Purpose::Pool(_) => !caches.has_workloads() && state.started.elapsed() < OWNERS_TIMEOUT,
            Purpose::Preview(_) => {
                if let Some(reason) = state.lists.fatal_error() {
                    return WatchError::Unreachable(reason);
                }
                state.lists.is_any_running() && state.started.elapsed() < LIST_TIMEOUT
            }
        };
        if awaits_lists {
            continue;
        }
        let is_due = state.changed && state.may_publish;
        if is_due && caches.objects().is_some() {
            caches.resolve_workloads();
        }

        let Some(objects) = caches.objects() else {
            continue;
        };
        checker.start_due(objects);
        if !is_due {
            continue;
        }

        let mut status = caches.status(objects, purpose.settings(), state.observed_at);
        status.replacements = checker.results(objects);
        status.addons.clone_from(&addons);
        if let Some(backends) = &backends {
            backends.record(&mut status);
        }
        // Unlike the other polls, a usage sample is published only once.
        if let Some(poll) = usage_poll.take() {
            status.usage = Some(Box::new(poll.into_sample(objects.pods, &status.nodes)));
        }

        if origin::json_bytes(&status) > MAX_SNAPSHOT_BYTES {
            if let Err(reason) = caches.shrink(&status) {
                return WatchError::OverLimit(reason);
            }
            // The next event or tick builds a smaller one.
            continue;
        }
        on_update(status, &state.lists);
        state.changed = false;
        state.may_publish = false;
    }
}

/// Returns a timer that does not catch up on missed ticks.
fn timer(period: Duration) -> Interval {
    let mut timer = interval(period);
    timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    timer
}

type EventStream<K> = BoxStream<'static, WatchResult<watcher::Event<K>>>;

/// The watches of all kinds.
struct Events {
    client: Client,
    nodes: EventStream<Node>,
    pods: EventStream<Pod>,
    replica_sets: EventStream<PartialObjectMeta<ReplicaSet>>,
    jobs: EventStream<PartialObjectMeta<Job>>,
    budgets: EventStream<PodDisruptionBudget>,
    volumes: EventStream<PersistentVolume>,
    claims: EventStream<PersistentVolumeClaim>,
    classes: EventStream<StorageClass>,
    daemon_sets: EventStream<DaemonSet>,
    deployments: EventStream<Deployment>,
    services: EventStream<Service>,
    mutating_webhooks: EventStream<MutatingWebhookConfiguration>,
    validating_webhooks: EventStream<ValidatingWebhookConfiguration>,
    namespaces: EventStream<PartialObjectMeta<Namespace>>,
    warnings: EventStream<Event>,
}

impl Events {
    fn new(client: Client) -> Self {
        Self {
            nodes: watch_all(&client, None),
            pods: watch_all(&client, None),
            replica_sets: watch_all(&client, None),
            jobs: watch_all(&client, None),
            budgets: watch_all(&client, None),
            volumes: watch_all(&client, None),
            claims: watch_all(&client, None),
            classes: watch_all(&client, None),
            daemon_sets: watch_all(&client, None),
            deployments: watch_all(&client, None),
            services: watch_all(&client, None),
            mutating_webhooks: watch_all(&client, None),
            validating_webhooks: watch_all(&client, None),
            namespaces: watch_all(&client, None),
            // Filter on the server: about 90% of events are not warnings.
            warnings: watch_all(&client, Some("type=Warning")),
            client,
        }
    }

    /// Waits for the next event of any kind, and applies it. Cancelling this loses no event.
    async fn apply_next(&mut self, caches: &mut Caches, state: &mut WatchState) {
        tokio::select! {
            event = self.nodes.try_next() => {
                state.apply(event, |event| caches.nodes.apply(event, snapshot::summarize_node));
            }
            event = self.pods.try_next() => {
                state.apply(event, |event| caches.apply_pod(event));
            }
            event = self.replica_sets.try_next() => {
                state.apply_optional(event, &mut caches.replica_sets, summarize_owner);
            }
            event = self.jobs.try_next() => {
                state.apply_optional(event, &mut caches.jobs, summarize_owner);
            }
            event = self.budgets.try_next() => {
                state.apply_optional(event, &mut caches.budgets, Budget::of);
            }
            event = self.volumes.try_next() => {
                state.apply_optional(event, &mut caches.volumes, volumes::summarize_volume);
            }
            event = self.claims.try_next() => {
                state.apply_optional(event, &mut caches.claims, claims::summarize_claim);
            }
            event = self.classes.try_next() => {
                state.apply_optional(event, &mut caches.classes, claims::provisions_on_demand);
            }
            event = self.daemon_sets.try_next() => {
                state.apply_optional(event, &mut caches.daemon_sets, pods::summarize_daemon_set);
            }
            event = self.deployments.try_next() => {
                state.apply_optional(event, &mut caches.deployments, objects::Deployment::of);
            }
            event = self.services.try_next() => {
                state.apply_optional(event, &mut caches.services, objects::Service::of);
            }
            event = self.mutating_webhooks.try_next() => {
                state.apply_optional(event, &mut caches.mutating_webhooks, webhooks::of_mutating);
            }
            event = self.validating_webhooks.try_next() => {
                state.apply_optional(event, &mut caches.validating_webhooks, webhooks::of_validating);
            }
            event = self.namespaces.try_next() => {
                state.apply_optional(event, &mut caches.namespaces, summarize_namespace);
            }
            event = self.warnings.try_next() => {
                state.apply(event, |event| caches.warnings.apply(event));
            }
        }
    }

    /// Restarts the watches whose caches have omitted objects, because these may fit now.
    fn relist_incomplete(&mut self, caches: &Caches) {
        let client = &self.client;
        relist_if_incomplete(client, &mut self.nodes, &caches.nodes);
        relist_if_incomplete(client, &mut self.pods, &caches.pods);
        relist_if_incomplete(client, &mut self.replica_sets, &caches.replica_sets);
        relist_if_incomplete(client, &mut self.jobs, &caches.jobs);
        relist_if_incomplete(client, &mut self.budgets, &caches.budgets);
        relist_if_incomplete(client, &mut self.volumes, &caches.volumes);
        relist_if_incomplete(client, &mut self.claims, &caches.claims);
        relist_if_incomplete(client, &mut self.classes, &caches.classes);
        relist_if_incomplete(client, &mut self.daemon_sets, &caches.daemon_sets);
        relist_if_incomplete(client, &mut self.deployments, &caches.deployments);
        relist_if_incomplete(client, &mut self.services, &caches.services);
        relist_if_incomplete(
            client,
            &mut self.mutating_webhooks,
            &caches.mutating_webhooks,
        );
        relist_if_incomplete(
            client,
            &mut self.validating_webhooks,
            &caches.validating_webhooks,
        );
        relist_if_incomplete(client, &mut self.namespaces, &caches.namespaces);
    }
}

fn relist_if_incomplete<K, T>(client: &Client, events: &mut EventStream<K>, cache: &WatchCache<T>)
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
    T: PartialEq + Debug,
{
    if cache.is_incomplete() {
        *events = watch_all(client, None);
    }
}

/// Enforces the limits of a kind that must never end the watch. If no single origin is to blame, the
/// kind becomes unknown until the next relist.
fn suspend_if_too_large<K, T>(events: &mut EventStream<K>, cache: &mut WatchCache<T>)
where
    K: Send + 'static,
    T: PartialEq + Debug,
{
    if let Err(reason) = cache.enforce_limits() {
        tracing::warn!("{reason}");
        cache.omit_all();
        *events = stream::pending().boxed();
    }
}

/// The summaries of all watched objects.
struct Caches {
    nodes: WatchCache<NodeStatus>,
    pods: WatchCache<pods::CachedPod>,
    /// The controller of each ReplicaSet.
    replica_sets: WatchCache<Option<Owner>>,
    /// The controller of each Job.
    jobs: WatchCache<Option<Owner>>,
    budgets: WatchCache<Budget>,
    volumes: WatchCache<volumes::CachedVolume>,
    claims: WatchCache<claims::CachedClaim>,
    /// Whether each storage class provisions volumes on demand.
    classes: WatchCache<bool>,
    daemon_sets: WatchCache<pods::CachedPod>,
    deployments: WatchCache<objects::Deployment>,
    services: WatchCache<objects::Service>,
    mutating_webhooks: WatchCache<Vec<Webhook>>,
    validating_webhooks: WatchCache<Vec<Webhook>>,
    namespaces: WatchCache<Labels>,
    warnings: WarningCache,
}

impl Caches {
    fn new() -> Self {
        Self {
            nodes: WatchCache::new("nodes", MAX_NODES, MAX_NODE_BYTES),
            pods: WatchCache::new("pods", MAX_PODS, MAX_POD_BYTES),
            replica_sets: WatchCache::new("ReplicaSets", MAX_OWNERS, MAX_OTHER_BYTES),
            jobs: WatchCache::new("Jobs", MAX_OWNERS, MAX_OTHER_BYTES),
            budgets: WatchCache::new("PodDisruptionBudgets", MAX_OTHER_OBJECTS, MAX_OTHER_BYTES),
            volumes: WatchCache::new("PersistentVolumes", MAX_VOLUMES, MAX_VOLUME_BYTES),
            claims: WatchCache::new("PersistentVolumeClaims", MAX_VOLUMES, MAX_OTHER_BYTES),
            classes: WatchCache::new("StorageClasses", MAX_OTHER_OBJECTS, MAX_OTHER_BYTES),
            daemon_sets: WatchCache::new("DaemonSets", MAX_OTHER_OBJECTS, MAX_OTHER_BYTES),
            deployments: WatchCache::new("Deployments", MAX_OWNERS, MAX_OTHER_BYTES),
            services: WatchCache::new("Services", MAX_OWNERS, MAX_OTHER_BYTES),
            mutating_webhooks: WatchCache::new(
                "mutating webhooks",
                MAX_OTHER_OBJECTS,
                MAX_OTHER_BYTES,
            ),
            validating_webhooks: WatchCache::new(
                "validating webhooks",
                MAX_OTHER_OBJECTS,
                MAX_OTHER_BYTES,
            ),
            namespaces: WatchCache::new("namespaces", MAX_OTHER_OBJECTS, MAX_OTHER_BYTES),
            warnings: WarningCache::default(),
        }
    }

    fn owners(&self) -> CachedOwners<'_> {
        CachedOwners::new(&self.replica_sets, &self.jobs)
    }

    fn serving(&self) -> ServingObjects<'_> {
        ServingObjects {
            deployments: self.deployments.items(),
            services: self.services.items(),
            webhooks: [
                self.mutating_webhooks.items(),
                self.validating_webhooks.items(),
            ],
            namespaces: self.namespaces.items(),
        }
    }

    /// Returns whether the kinds are listed without which a preview would have other verdicts.
    fn has_workloads(&self) -> bool {
        let serving = self.serving();
        self.owners().are_listed() && serving.deployments.is_some() && !serving.lacks_services()
    }

    /// Applies an event to the pods, and returns whether they have changed.
    fn apply_pod(&mut self, event: watcher::Event<Pod>) -> bool {
        let ends_list = matches!(event, watcher::Event::InitDone);
        let owners = CachedOwners::new(&self.replica_sets, &self.jobs);
        let has_changed = self.pods.apply(event, |pod| {
            let mut summary = pods::summarize_pod(pod);
            owners.resolve(&mut summary);
            summary
        });

        // A check can start before the next snapshot, and must find the pods of its workload.
        if ends_list {
            self.resolve_workloads();
        }
        has_changed
    }

    /// Updates the workloads of all pods, because a pod can be seen before its ReplicaSet or Job.
    fn resolve_workloads(&mut self) {
        let owners = CachedOwners::new(&self.replica_sets, &self.jobs);
        for pod in self.pods.summaries_mut() {
            owners.resolve(pod);
        }
    }

    /// Returns the input of a snapshot, or `None` until the nodes and pods have been listed.
    fn objects(&self) -> Option<snapshot::CachedObjects<'_>> {
        let claims = self.claims.items().zip(self.classes.items());
        Some(snapshot::CachedObjects {
            nodes: self.nodes.items()?,
            pods: self.pods.items()?,
            budgets: self.budgets.items(),
            volumes: self.volumes.items(),
            claims: claims.map(|(claims, classes)| claims::Claims { claims, classes }),
            daemon_sets: self.daemon_sets.items(),
            serving: self.serving(),
        })
    }

    /// Builds the part of a snapshot that comes from the caches. `objects` is [`Self::objects`].
    fn status(
        &self,
        objects: snapshot::CachedObjects<'_>,
        settings: &PatchingSettings,
        observed_at: Timestamp,
    ) -> ClusterStatus {
        ClusterStatus {
            owners_unknown: !self.owners().are_listed(),
            omissions: self.omissions(),
            ..snapshot::build_status(objects, Some(&self.warnings), settings, observed_at)
        }
    }

    /// Omits objects until each cache is within its limits. Fails if the cluster as a whole is too large.
    fn enforce_limits(&mut self, events: &mut Events) -> Result<(), String> {
        suspend_if_too_large(&mut events.replica_sets, &mut self.replica_sets);
        suspend_if_too_large(&mut events.jobs, &mut self.jobs);
        suspend_if_too_large(&mut events.deployments, &mut self.deployments);
        suspend_if_too_large(&mut events.services, &mut self.services);
        suspend_if_too_large(&mut events.mutating_webhooks, &mut self.mutating_webhooks);
        suspend_if_too_large(
            &mut events.validating_webhooks,
            &mut self.validating_webhooks,
        );
        suspend_if_too_large(&mut events.namespaces, &mut self.namespaces);

        self.nodes.enforce_limits()?;
        self.pods.enforce_limits()?;
        self.budgets.enforce_limits()?;
        self.volumes.enforce_limits()?;
        self.claims.enforce_limits()?;
        self.classes.enforce_limits()?;
        self.daemon_sets.enforce_limits()
    }

    /// Omits objects of the origin that contributes the most to `status`, which is too large.
    fn shrink(&mut self, status: &ClusterStatus) -> Result<(), String> {
        let bytes = origin::status_bytes(status, |name| self.pods.origin_of(name));
        if let Some(origin) = watch_cache::dominant(bytes) {
            let had_pods = self.pods.halve(&origin);
            let had_daemon_sets = self.daemon_sets.halve(&origin);
            let had_services = self.services.halve(&origin);
            // A volume that no pod mounts is listed like a pod.
            if had_pods || had_daemon_sets || had_services || self.volumes.halve(&origin) {
                return Ok(());
            }
        }

        let limit = MAX_SNAPSHOT_BYTES >> 20;
        Err(format!(
            "the cluster's status exceeds the limit of {limit} MiB"
        ))
    }

    /// Returns the value of [`ClusterStatus::omissions`].
    fn omissions(&self) -> Vec<Omission> {
        let mut all: Vec<_> = self.pods.missing().collect();
        all.extend(self.replica_sets.missing().chain(self.jobs.missing()));
        all.extend(self.nodes.missing().chain(self.nodes.truncated()));
        all.extend(self.budgets.missing().chain(self.budgets.truncated()));
        all.extend(self.volumes.missing().chain(self.volumes.truncated()));
        all.extend(self.claims.missing().chain(self.claims.truncated()));
        all.extend(self.classes.missing());
        all.extend(self.deployments.missing().chain(self.services.missing()));
        all.extend(
            self.daemon_sets
                .missing()
                .chain(self.daemon_sets.truncated()),
        );
        all
    }
}

/// Tracks whether the API responds, and whether a snapshot is due.
struct WatchState {
    /// There is something new since the last snapshot.
    changed: bool,
    /// No snapshot has been published since the last tick of the snapshot timer.
    may_publish: bool,
    /// The wall-clock time of `last_response`.
    observed_at: Timestamp,
    last_response: Instant,
    started: Instant,
    /// The reason to report if the watch times out.
    last_error: String,
    lists: Lists,
}

impl WatchState {
    fn new() -> Self {
        Self {
            changed: false,
            may_publish: true,
            observed_at: Timestamp::now(),
            last_response: Instant::now(),
            started: Instant::now(),
            last_error: "no response".to_owned(),
            lists: Lists::default(),
        }
    }

    /// Records the next item of a watch. An event is passed to `update_cache`, which returns whether
    /// the cache has changed.
    fn apply<K: Resource<DynamicType = ()>>(
        &mut self,
        event: WatchResult<Option<watcher::Event<K>>>,
        update_cache: impl FnOnce(watcher::Event<K>) -> bool,
    ) {
        self.lists.record(&event);
        match event {
            // The watcher emits `Init` before each attempt to list, even if the API is down.
            Ok(Some(watcher::Event::Init)) => {
                update_cache(watcher::Event::Init);
            }
            Ok(Some(event)) => {
                self.changed |= update_cache(event);
                self.record_response();
            }
            Ok(None) => {}
            Err(error) => self.last_error = error.to_string(),
        }
    }

    /// Like [`Self::apply`], for a kind that a snapshot can do without. If it cannot be listed, its
    /// cache becomes unknown instead of going stale.
    fn apply_optional<K: Watched<DynamicType = ()>, T: PartialEq + Debug>(
        &mut self,
        event: WatchResult<Option<watcher::Event<K>>>,
        cache: &mut WatchCache<T>,
        summarize: fn(&K) -> T,
    ) {
        if matches!(event, Err(watcher::Error::InitialListFailed(_))) {
            self.changed |= cache.invalidate();
        }
        self.apply(event, |event| cache.apply(event, summarize));
    }

    fn record_ping(&mut self, result: Result<(), String>) {
        match result {
            Ok(()) => {
                // Publish even if the cluster is idle, so that its `last_seen` advances.
                self.changed = true;
                self.record_response();
            }
            Err(error) => self.last_error = error,
        }
    }

    fn record_response(&mut self) {
        self.observed_at = Timestamp::now();
        self.last_response = Instant::now();
    }

    /// Returns whether the first list has taken too long, or the API has stopped responding.
    fn has_timed_out(&self, caches: &Caches) -> bool {
        let list_timed_out = caches.objects().is_none() && self.started.elapsed() > LIST_TIMEOUT;
        list_timed_out || self.last_response.elapsed() > UNREACHABLE_AFTER
    }
}

/// Watches a resource in all namespaces, retrying with backoff. `fields` is a field selector.
fn watch_all<K>(client: &Client, fields: Option<&str>) -> EventStream<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let mut options = watcher::Config::default().page_size(PAGE_SIZE);
    options.field_selector = fields.map(str::to_owned);

    let api = Api::<K>::all(client.clone());
    watcher(api, options).default_backoff().boxed()
}

/// Requests `/version`, the cheapest API call.
async fn ping(client: &Client) -> Result<(), String> {
    match timeout(REQUEST_TIMEOUT, client.apiserver_version()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("timed out after {}s", REQUEST_TIMEOUT.as_secs())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn owned_by<K: DeserializeOwned>(name: &str, kind: &str, owner: &str) -> K {
        let owner: Value =
            json!({"apiVersion": "apps/v1", "kind": kind, "name": owner, "controller": true});
        let metadata = json!({"namespace": "a", "name": name, "ownerReferences": [owner]});
        serde_json::from_str(&json!({"metadata": metadata}).to_string()).unwrap()
    }

    #[test]
    fn pod_follows_a_replica_set_that_is_seen_later() {
        let pod = || watcher::Event::Apply(owned_by("pod", "ReplicaSet", "shop-5d9f"));
        let workload = |caches: &Caches| {
            caches.pods.items().unwrap()["a/pod"]
                .template
                .workload
                .key()
        };

        let mut caches = Caches::new();
        caches.apply_pod(watcher::Event::InitDone);
        caches.apply_pod(pod());
        assert_eq!(workload(&caches), "a/ReplicaSet/shop-5d9f");

        let set: PartialObjectMeta<ReplicaSet> = owned_by("shop-5d9f", "Deployment", "shop");
        for event in [watcher::Event::InitApply(set), watcher::Event::InitDone] {
            caches.replica_sets.apply(event, summarize_owner);
        }
        caches.resolve_workloads();
        assert_eq!(workload(&caches), "a/Deployment/shop");

        // An update of the pod keeps its workload.
        caches.apply_pod(pod());
        assert_eq!(workload(&caches), "a/Deployment/shop");
    }

    #[test]
    fn too_many_owners_become_unknown_until_the_next_relist() {
        let mut cache = WatchCache::new("Jobs", 100, MAX_OTHER_BYTES);
        cache.apply::<PartialObjectMeta<Job>>(watcher::Event::InitDone, summarize_owner);
        for number in 0..=100 {
            let mut job: PartialObjectMeta<Job> = owned_by("job", "CronJob", "backup");
            job.metadata.namespace = Some(format!("team-{number}"));
            cache.apply(watcher::Event::Apply(job), summarize_owner);
        }

        let mut events: EventStream<PartialObjectMeta<Job>> = stream::empty().boxed();
        suspend_if_too_large(&mut events, &mut cache);
        assert!(cache.items().is_none() && cache.is_incomplete());

        let omission = cache.missing().next().unwrap();
        assert_eq!(omission.to_string(), "the cluster has too many Jobs");
    }
}
