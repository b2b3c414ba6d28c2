//! Runs one Kubernetes watch per pool, with reconnection and failover between control planes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use pooldeck_external::{
    k8s::{
        ClusterApi, WatchError,
        replacements::{CheckRequest, CheckRequests},
    },
    ssh::Transport,
};
use pooldeck_model::{
    FileLocation, Pool, PoolName, Role, RunId, Script, ScriptVerb, Server, ServerName,
    cluster::replacement::CheckDemand, error::truncate, pool::labels::LabelSelector,
};
use pooldeck_planner::plan::RunsOn;
use pooldeck_state::{
    run::Run,
    store::{Revision, snapshot::Snapshot},
};
use tokio::{
    sync::mpsc,
    task::{AbortHandle, JoinSet},
    time::sleep,
};
use tracing::Instrument;

use crate::{activity_log, captain_state::CaptainState, channel::CaptainInput};

const RECONNECT_INTERVAL: Duration = Duration::from_secs(3);
/// The delay after a cluster has exceeded a limit. Each attempt lists the whole cluster again.
const OVER_LIMIT_INTERVAL: Duration = Duration::from_mins(1);
/// Size limit for a watch error, which may quote a whole response.
const MAX_REASON_BYTES: usize = 1024;

/// How many requests for checks wait for a watch. A command repeats its own until it is answered.
const QUEUED_REQUESTS: usize = 16;

/// The pool settings that a watch depends on.
#[derive(PartialEq)]
struct WatchSettings {
    usage_label: String,
    wait_for: Vec<LabelSelector>,
    protect_empty_dirs: bool,
}

impl WatchSettings {
    fn of(pool: &Pool) -> Self {
        Self {
            usage_label: pool.usage_label().to_owned(),
            wait_for: pool.settings.patching.wait_for.clone(),
            protect_empty_dirs: pool.settings.patching.protect_empty_dirs,
        }
    }
}

/// A watch task, and what it was started with.
struct RunningWatch {
    control_planes: Vec<Server>,
    settings: WatchSettings,
    task: AbortHandle,
    checks: mpsc::Sender<CheckRequest>,
}

/// The running watch tasks, by pool.
pub struct ClusterWatches {
    tasks: JoinSet<()>,
    running: BTreeMap<PoolName, RunningWatch>,
    /// The store revision that `running` was last reconciled with.
    synced_at: Option<Revision>,
}

impl ClusterWatches {
    pub fn new() -> Self {
        Self {
            tasks: JoinSet::new(),
            running: BTreeMap::new(),
            synced_at: None,
        }
    }

    /// Requests a check of each workload on `servers` that has none that meets `demand`. Returns
    /// whether nothing remains to wait for.
    ///
    /// A request is lost if its watch is busy or restarts, so call this until it returns `true`.
    pub fn check_workloads(
        &self,
        state: &CaptainState,
        servers: &BTreeSet<ServerName>,
        demand: CheckDemand,
    ) -> bool {
        let Snapshot {
            fleet, observed, ..
        } = &state.snapshot;

        let mut is_complete = true;
        for (name, pool) in &fleet.pools {
            let Some(cluster) = observed.reachable_cluster(name) else {
                continue;
            };
            let members = servers
                .iter()
                .filter(|server| pool.members.contains_key(*server));
            let unchecked = cluster.unchecked_workloads(members, demand);
            if unchecked.is_empty() {
                continue;
            }

            is_complete = false;
            if let Some(watch) = self.running.get(name) {
                let workloads = unchecked.into_iter().cloned().collect();
                drop(watch.checks.try_send(CheckRequest { workloads, demand }));
            }
        }
        is_complete
    }

    /// Starts and stops watches to match the pools. A watch restarts only if its control planes
    /// or its settings change.
    pub fn sync(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        cluster: &Arc<dyn ClusterApi>,
        sender: &mpsc::Sender<CaptainInput>,
    ) {
        while self.tasks.try_join_next().is_some() {}

        // The watches depend only on the store, so nothing changes without a commit.
        let revision = Some(state.snapshot.revision);
        if self.synced_at == revision {
            return;
        }
        self.synced_at = revision;

        let pools = &state.snapshot.fleet.pools;
        self.running.retain(|name, watch| {
            let pool = pools.get(name);
            let current = pool.is_some_and(|pool| {
                control_planes(state, pool) == watch.control_planes
                    && WatchSettings::of(pool) == watch.settings
            });
            if !current {
                watch.task.abort();
            }
            current
        });

        for pool in pools.values() {
            let control_planes = control_planes(state, pool);
            if control_planes.is_empty() || self.running.contains_key(&pool.name) {
                continue;
            }

            let endpoints = control_planes.iter().map(|server| {
                let script = kubeconfig_script(state, pool, &server.name);
                (server.clone(), script)
            });
            let (checks, requests) = mpsc::channel(QUEUED_REQUESTS);
            let watch = watch(
                Arc::clone(transport),
                Arc::clone(cluster),
                pool.clone(),
                endpoints.collect(),
                requests,
                sender.clone(),
            );
            let span = activity_log::pool_span(&pool.name);
            let running = RunningWatch {
                control_planes,
                settings: WatchSettings::of(pool),
                checks,
                task: self.tasks.spawn(watch.instrument(span)),
            };
            self.running.insert(pool.name.clone(), running);
        }
    }
}

impl Default for ClusterWatches {
    fn default() -> Self {
        Self::new()
    }
}

/// The control planes whose API server should be up. Trying one that is still being installed would
/// cost a login every three seconds and report a false error.
fn control_planes(state: &CaptainState, pool: &Pool) -> Vec<Server> {
    let snapshot = &state.snapshot;
    let runs: Vec<&Run> = snapshot
        .runs
        .values()
        .filter(|run| run.is_open() && run.plan().request.pool() == Some(&pool.name))
        .collect();

    pool.with_role(Role::ControlPlane)
        .filter(|(name, _)| runs.iter().all(|run| run.serves_api(name)))
        .filter_map(|(name, _)| {
            let server = snapshot.fleet.servers.get(name)?.clone();
            // Ignore the inventory position, so that unrelated edits do not restart the watch.
            Some(Server {
                location: FileLocation::default(),
                ..server
            })
        })
        .collect()
}

/// Returns the script that prints the kubeconfig for a watch.
fn kubeconfig_script(state: &CaptainState, pool: &Pool, control_plane: &ServerName) -> Script {
    let now = Timestamp::UNIX_EPOCH;
    let env = state.env(RunId(0), Some(pool.name.clone()), "", now);
    let script = env
        .script(
            "kubeconfig",
            ScriptVerb::Fetch,
            control_plane,
            RunsOn::ControlPlane,
        )
        .with("POOLDECK_STEP", &"kubeconfig");
    state.bind_to_machine(script, control_plane)
}

/// Tries the control planes in turn and reports an error only when all of them have failed, or
/// one has exceeded a limit.
async fn watch(
    transport: Arc<dyn Transport>,
    cluster: Arc<dyn ClusterApi>,
    pool: Pool,
    control_planes: Vec<(Server, Script)>,
    mut requests: CheckRequests,
    sender: mpsc::Sender<CaptainInput>,
) {
    let mut consecutive_failures = 0;
    for (control_plane, script) in control_planes.iter().cycle() {
        let error = match transport.fetch(control_plane, script).await {
            Ok(kubeconfig) => {
                let mut on_update = |status| {
                    consecutive_failures = 0;
                    // If the channel is full, the next snapshot replaces this one.
                    drop(sender.try_send(CaptainInput::Cluster {
                        pool: pool.name.clone(),
                        status: Box::new(status),
                    }));
                };
                cluster
                    .watch(
                        &pool,
                        control_plane,
                        kubeconfig,
                        &mut requests,
                        &mut on_update,
                    )
                    .await
            }
            Err(error) => WatchError::Unreachable(error.summary()),
        };

        consecutive_failures += 1;
        let (mut reason, delay) = match error {
            WatchError::Unreachable(_) if consecutive_failures < control_planes.len() => continue,
            WatchError::Unreachable(reason) => (reason, RECONNECT_INTERVAL),
            WatchError::OverLimit(reason) => (reason, OVER_LIMIT_INTERVAL),
        };

        truncate(&mut reason, MAX_REASON_BYTES);
        let lost = CaptainInput::ClusterLost {
            pool: pool.name.clone(),
            reason,
        };
        if sender.send(lost).await.is_err() {
            return;
        }
        sleep(delay).await;
    }
}
