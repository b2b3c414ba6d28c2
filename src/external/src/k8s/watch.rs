//! Watches a cluster through an SSH tunnel to a control plane, so the API needs no route or DNS
//! entry.

use std::{fmt::Debug, io, sync::Arc, time::Duration};

use ::kube::{
    Api, Client, Config, Resource,
    config::{KubeConfigOptions, Kubeconfig, KubeconfigError},
    runtime::{WatchStreamExt, watcher},
};
use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use jiff::Timestamp;
use k8s_openapi::api::{
    apps::v1::DaemonSet,
    core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, Pod},
    policy::v1::PodDisruptionBudget,
    storage::v1::StorageClass,
};
use pooldeck_model::{ClusterStatus, Pool, Server, pool::endpoint::API_PORT};
use secrecy::{ExposeSecret, SecretString};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::{
    ClusterApi, WatchError, addons, backends, claims, limits, pdb, pods, snapshot, usage, volumes,
    warnings::WarningCache, watch_cache::WatchCache,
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

/// Objects in one page of a list. The full objects of a page are in memory together.
const PAGE_SIZE: u32 = 100;

/// Limits on a pool's objects: twice those of the `scale` benchmark, with 1,000 nodes and 30,000 pods.
const MAX_NODES: usize = 2000;
const MAX_PODS: usize = 60_000;
const MAX_VOLUMES: usize = 60_000;
const MAX_OTHER_OBJECTS: usize = 10_000;
/// Limit on the summaries of all objects.
const MAX_CACHED_BYTES: usize = 96 << 20;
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
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        let config = match sanitized_config(pool, &kubeconfig).await {
            Ok(config) => config,
            Err(error) => {
                let reason = format!("invalid kubeconfig for pool `{}`: {error}", pool.name);
                return WatchError::Unreachable(reason);
            }
        };
        let port = config.cluster_url.port_u16().unwrap_or(API_PORT);
        // kube-apiserver listens on all addresses, including loopback.
        let forward = match self.ssh.forward(control_plane, "127.0.0.1", port).await {
            Ok(forward) => forward,
            Err(error) => return WatchError::Unreachable(error.summary()),
        };
        let error = if let Ok(client) = connect(config.clone(), forward.port).await {
            stream_snapshots(client, pool, || forward.is_alive(), on_update).await
        } else {
            // If sshd forbids forwarding, ssh still opens the port but closes every connection.
            match Relay::open(Arc::clone(&self.ssh), control_plane.clone(), port).await {
                Ok(relay) => match connect(config, relay.port).await {
                    Ok(client) => {
                        stream_snapshots(client, pool, || forward.is_alive(), on_update).await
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
}

/// Returns a client once the API server has responded through the tunnel on the local `port`.
async fn connect(mut config: Config, port: u16) -> Result<Client, String> {
    let url = format!("https://127.0.0.1:{port}").parse();
    config.cluster_url = url.map_err(|_| "invalid tunnel URL".to_owned())?;
    let client = Client::try_from(config).map_err(|error| error.to_string())?;
    ping(&limits::bounded(client.clone()).0).await?;
    Ok(client)
}

/// Builds a client configuration from inline credentials only. The kubeconfig comes from a server
/// and is untrusted, so exec plugins, local file paths, proxies and TLS opt-outs are removed.
async fn sanitized_config(
    pool: &Pool,
    kubeconfig: &SecretString,
) -> Result<Config, KubeconfigError> {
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
    config.tls_server_name = Some(pool.tls_name());
    config.connect_timeout = Some(REQUEST_TIMEOUT);
    Ok(config)
}

/// Publishes snapshots until the API becomes unreachable or exceeds a limit.
pub async fn stream_snapshots(
    client: Client,
    pool: &Pool,
    is_connected: impl Fn() -> bool,
    on_update: &mut (dyn FnMut(ClusterStatus) + Send),
) -> WatchError {
    let (client, violation) = limits::bounded(client);
    let (mut nodes, mut pods) = (WatchCache::new(), WatchCache::new());
    let (mut budgets, mut volumes) = (WatchCache::new(), WatchCache::new());
    let mut daemon_sets = WatchCache::new();
    let (mut claims, mut classes) = (WatchCache::new(), WatchCache::new());
    let options = watcher::Config::default().page_size(PAGE_SIZE);
    let mut node_events = watch_all::<Node>(&client, options.clone());
    let mut pod_events = watch_all::<Pod>(&client, options.clone());
    let mut pdb_events = watch_all::<PodDisruptionBudget>(&client, options.clone());
    let mut volume_events = watch_all::<PersistentVolume>(&client, options.clone());
    let mut claim_events = watch_all::<PersistentVolumeClaim>(&client, options.clone());
    let mut class_events = watch_all::<StorageClass>(&client, options.clone());
    let mut daemon_set_events = watch_all::<DaemonSet>(&client, options.clone());
    // Filter on the server: about 90% of events are not warnings.
    let mut warning_events = watch_all::<Event>(&client, options.fields("type=Warning"));
    let mut warnings = WarningCache::default();
    let (mut addon_polls, mut addons) = (addons::poll(client.clone()), None);
    let (mut usage_polls, mut usage_poll) = (usage::poll(&client, pool), None);
    // Without this result, the first snapshot would show the pool's health as unknown.
    let mut backends = backends::observe(&client).await;
    let mut backend_polls = backends::poll(client.clone());
    let mut snapshot_timer = interval(SNAPSHOT_INTERVAL);
    snapshot_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut ping_timer = interval(PING_INTERVAL);
    ping_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut changed, mut observed_at, mut last_response) =
        (false, Timestamp::now(), Instant::now());
    let mut due = true;
    let started = Instant::now();
    let mut reason = "no response".to_owned();
    loop {
        let result = tokio::select! {
            event = node_events.try_next() => apply_event(&mut nodes, event, snapshot::summarize_node),
            event = pod_events.try_next() => apply_event(&mut pods, event, pods::summarize_pod),
            event = pdb_events.try_next() => apply_optional(&mut budgets, &mut changed, event, pdb::summarize_pdb),
            event = volume_events.try_next() => apply_optional(&mut volumes, &mut changed, event, volumes::summarize_volume),
            event = claim_events.try_next() => apply_optional(&mut claims, &mut changed, event, claims::summarize_claim),
            event = class_events.try_next() => apply_optional(&mut classes, &mut changed, event, claims::provisions_on_demand),
            event = daemon_set_events.try_next() => apply_optional(&mut daemon_sets, &mut changed, event, pods::summarize_daemon_set),
            event = warning_events.try_next() => {
                apply_with(event, |event| warnings.apply(event))
            }
            Some(polled) = addon_polls.next() => {
                changed |= addons::replace(&mut addons, polled);
                Ok(None)
            }
            Some(polled) = backend_polls.next() => {
                changed |= polled != backends;
                backends = polled;
                Ok(None)
            }
            poll = usage_polls.next() => {
                (usage_poll, changed) = (poll, true);
                Ok(None)
            }
            _ = ping_timer.tick() => ping(&client).await.map(|()| Some(true)),
            _ = snapshot_timer.tick() => {
                if !is_connected() {
                    return WatchError::Unreachable(SSH_CLOSED.to_owned());
                }
                let is_listed = nodes.items().is_some() && pods.items().is_some();
                let list_timed_out = !is_listed && started.elapsed() > LIST_TIMEOUT;
                if list_timed_out || last_response.elapsed() > UNREACHABLE_AFTER {
                    return WatchError::Unreachable(reason);
                }
                due = true;
                Ok(None)
            }
        };
        match result {
            Ok(Some(new)) => {
                changed |= new;
                (observed_at, last_response) = (Timestamp::now(), Instant::now());
            }
            Ok(None) => {}
            Err(error) => reason = error,
        }
        let cached = check_cached_size([
            nodes.measure("nodes", MAX_NODES),
            pods.measure("pods", MAX_PODS),
            volumes.measure("PersistentVolumes", MAX_VOLUMES),
            claims.measure("PersistentVolumeClaims", MAX_VOLUMES),
            budgets.measure("PodDisruptionBudgets", MAX_OTHER_OBJECTS),
            classes.measure("StorageClasses", MAX_OTHER_OBJECTS),
            daemon_sets.measure("DaemonSets", MAX_OTHER_OBJECTS),
        ]);
        if let Some(reason) = violation.get().cloned().or(cached.err()) {
            return WatchError::OverLimit(reason);
        }
        // Publish the first snapshot immediately and then at most one per interval.
        if let (true, true, Some(nodes), Some(pods)) = (changed, due, nodes.items(), pods.items()) {
            let mut status = snapshot::build_status(
                snapshot::CachedObjects {
                    nodes,
                    pods,
                    budgets: budgets.items(),
                    volumes: volumes.items(),
                    claims: (claims.items().zip(classes.items()))
                        .map(|(claims, classes)| claims::Claims { claims, classes }),
                    daemon_sets: daemon_sets.items(),
                },
                Some(&warnings),
                &pool.patching,
                observed_at,
            );
            status.addons.clone_from(&addons);
            if let Some(backends) = &backends {
                backends.record(&mut status);
            }
            let poll = usage_poll.take();
            status.usage = poll.map(|it| Box::new(it.into_sample(pods, &status.nodes)));
            if let Err(reason) = check_snapshot_size(&status) {
                return WatchError::OverLimit(reason);
            }
            on_update(status);
            (changed, due) = (false, false);
        }
    }
}

/// Fails with the first error in `sizes`, or if their sum is too large.
fn check_cached_size(sizes: impl IntoIterator<Item = Result<usize, String>>) -> Result<(), String> {
    if sizes.into_iter().sum::<Result<usize, _>>()? > MAX_CACHED_BYTES {
        let limit = MAX_CACHED_BYTES >> 20;
        return Err(format!(
            "the cluster's objects exceed the limit of {limit} MiB"
        ));
    }
    Ok(())
}

fn check_snapshot_size(status: &ClusterStatus) -> Result<(), String> {
    /// Discards this many bytes, then fails.
    struct Allowance(usize);
    impl io::Write for Allowance {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let left = self.0.checked_sub(bytes.len());
            self.0 = left.ok_or(io::ErrorKind::FileTooLarge)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    serde_json::to_writer(Allowance(MAX_SNAPSHOT_BYTES), status).map_err(|_| {
        let limit = MAX_SNAPSHOT_BYTES >> 20;
        format!("the cluster's status exceeds the limit of {limit} MiB")
    })
}

/// Watches a resource in all namespaces, retrying with backoff.
fn watch_all<K>(
    client: &Client,
    options: watcher::Config,
) -> BoxStream<'static, WatchResult<watcher::Event<K>>>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let api = Api::<K>::all(client.clone());
    watcher(api, options).default_backoff().boxed()
}

/// Applies a watch event and returns whether the cache changed; `None` if the API sent nothing.
fn apply_event<K: Resource, T: PartialEq + Debug>(
    cache: &mut WatchCache<T>,
    event: WatchResult<Option<watcher::Event<K>>>,
    summarize: fn(&K) -> T,
) -> Result<Option<bool>, String> {
    apply_with(event, |event| cache.apply(event, summarize))
}

fn apply_with<K>(
    event: WatchResult<Option<watcher::Event<K>>>,
    apply: impl FnOnce(watcher::Event<K>) -> bool,
) -> Result<Option<bool>, String> {
    let event = event.map_err(|error| error.to_string())?;
    // The watcher emits `Init` before each attempt to list, even if the API is down.
    let is_response = !matches!(event, Some(watcher::Event::Init));
    Ok(event.map(apply).filter(|_| is_response))
}

/// Like [`apply_event`], for a kind that a snapshot can do without. If listing failed, marks the
/// cache as unknown and sets `changed` if it held data.
fn apply_optional<K: Resource, T: PartialEq + Debug>(
    cache: &mut WatchCache<T>,
    changed: &mut bool,
    event: WatchResult<Option<watcher::Event<K>>>,
    summarize: fn(&K) -> T,
) -> Result<Option<bool>, String> {
    *changed |= matches!(event, Err(watcher::Error::InitialListFailed(_))) && cache.invalidate();
    apply_event(cache, event, summarize)
}

/// Requests `/version`, the cheapest API call.
async fn ping(client: &Client) -> Result<(), String> {
    match timeout(REQUEST_TIMEOUT, client.apiserver_version()).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("timed out after {}s", REQUEST_TIMEOUT.as_secs())),
    }
}
