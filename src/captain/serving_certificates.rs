//! Approves the kubelets' requests for serving certificates, including renewals.
//!
//! These are not runs: a joining node needs its certificate while its own run is open.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};

use super::{jobs::Job, state::ControllerState};
use crate::{
    external::ssh::Transport,
    model::{Diagnostic, Pool, PoolName, Role, RunId, Script, ScriptVerb, Server},
    plan::RunsOn,
    rules::hold::JobKind,
};

/// Longer than the poll that shows the result, so that a request is normally approved only once.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(7);
/// The script calls kubectl once per request, and must finish within the limit of a `fetch`.
const MAX_BATCH: usize = 25;

/// The latest attempt for each pool, with its start time.
#[derive(Default)]
pub struct ServingCertificates(BTreeMap<PoolName, (Timestamp, Option<Job<()>>)>);

impl ServingCertificates {
    /// Starts an approval for each pool that has valid pending requests.
    pub fn tick(
        &mut self,
        state: &ControllerState,
        transport: &Arc<dyn Transport>,
        holder: &str,
        now: Timestamp,
    ) {
        self.0.retain(|_, (started, job)| {
            if let Some(Err(error)) = Job::take(job) {
                tracing::warn!(
                    "failed to approve serving certificates: {}",
                    error.summary()
                );
            }
            job.is_some() || now.duration_since(*started).abs() < RETRY_INTERVAL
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
            let job = state.start_job(JobKind::CertificateApproval, async move {
                let mut result = Ok(());
                for (server, script) in attempts {
                    let approved = transport.fetch(&server, &script).await;
                    result = approved
                        .map(drop)
                        .map_err(|it| Diagnostic::from(it).context(&server.name));
                    if result.is_ok() {
                        tracing::info!("approved serving certificates: {requests}");
                        break;
                    }
                }
                result
            });
            self.0
                .extend(job.map(|job| (pool.name.clone(), (now, Some(job)))));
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
