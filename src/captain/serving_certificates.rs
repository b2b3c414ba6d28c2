//! Approves the kubelets' requests for serving certificates, including renewals.
//!
//! These are not runs: a joining node needs its certificate while its own run is open.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use tokio_util::task::AbortOnDropHandle;

use super::state::ControllerState;
use crate::{
    model::{Pool, PoolName, Role, RunId, Script, ScriptVerb, Server},
    plan::RunsOn,
    ssh::Transport,
};

/// Longer than the poll that shows the result, so that a request is normally approved only once.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(7);
/// The script calls kubectl once per request, and must finish within the limit of a `fetch`.
const MAX_BATCH: usize = 25;

/// The latest attempt for each pool, with its start time.
#[derive(Default)]
pub struct ServingCertificates(BTreeMap<PoolName, (Timestamp, AbortOnDropHandle<()>)>);

impl ServingCertificates {
    /// Starts an approval for each pool that has valid pending requests.
    pub fn tick<T: Transport>(
        &mut self,
        state: &ControllerState,
        transport: &Arc<T>,
        holder: &str,
        now: Timestamp,
    ) {
        self.0.retain(|_, (started, task)| {
            !task.is_finished() || now.duration_since(*started).abs() < RETRY_INTERVAL
        });
        for pool in state.snapshot.fleet.pools.values() {
            // An adopted cluster may have an approver of its own.
            let is_ours = !pool.adopted || pool.node_requirements().serving_certificates;
            if !is_ours || self.0.contains_key(&pool.name) {
                continue;
            }
            let requests = approvable(state, pool);
            if requests.is_empty() {
                continue;
            }
            let attempts = attempts(state, pool, &requests, (holder, now));
            let transport = Arc::clone(transport);
            let task = tokio::spawn(async move {
                for (server, script) in attempts {
                    match transport.fetch(&server, &script).await {
                        Ok(_) => {
                            return tracing::info!("approved serving certificates: {requests}");
                        }
                        Err(error) => tracing::warn!(
                            "failed to approve serving certificates on {}: {}",
                            server.name,
                            error.summary()
                        ),
                    }
                }
            });
            self.0
                .insert(pool.name.clone(), (now, AbortOnDropHandle::new(task)));
        }
    }
}

/// Returns the requests that match a member, as `NAME/UID` separated by spaces.
fn approvable(state: &ControllerState, pool: &Pool) -> String {
    let cluster = state.snapshot.observed.pools.get(&pool.name);
    let cluster = cluster.filter(|it| it.error.is_none());
    let requests = cluster.iter().flat_map(|it| &it.addons);
    let valid = requests
        .flat_map(|it| &it.serving_requests)
        .filter(|it| it.rejection(pool).is_none());
    let words = valid
        .take(MAX_BATCH)
        .map(|it| format!("{}/{}", it.name, it.uid));
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the control planes to try, each with its script.
fn attempts(
    state: &ControllerState,
    pool: &Pool,
    requests: &str,
    (holder, now): (&str, Timestamp),
) -> Vec<(Server, Script)> {
    let snapshot = &state.snapshot;
    let env = state.env(RunId(0), Some(pool.name.clone()), holder, now);
    let (script, verb) = ("approve-certificates", ScriptVerb::Fetch);
    pool.with_role(Role::ControlPlane)
        .filter(|(name, _)| snapshot.allows_background_work(name, now))
        .filter_map(|(name, _)| {
            let script = env
                .script(script, verb, name, RunsOn::ControlPlane)
                .with("POOLDECK_REQUESTS", &requests);
            let server = snapshot.fleet.servers.get(name)?.clone();
            Some((server, state.bind_to_machine(script, name)))
        })
        .collect()
}
