//! Approves the kubelets' requests for serving certificates, including renewals.
//!
//! These are not runs: a joining node needs its certificate while its own run is open.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::Transport;
use pooldeck_model::{Pool, PoolName};
use pooldeck_state::rules::hold::JobKind;

use crate::{
    activity_log::FailingPools, captain_state::CaptainState, jobs::JobHandle, pool_script,
};

/// Longer than the poll that shows the result, so that a request is normally approved only once.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(7);
/// The script calls kubectl once per request, and must finish within the limit of a `fetch`.
const MAX_BATCH: usize = 25;

/// The latest approval for each pool, until another one may start.
#[derive(Default)]
pub struct ServingCertificates {
    attempts: BTreeMap<PoolName, Attempt>,
    failing: FailingPools,
}

struct Attempt {
    started: Timestamp,
    /// `None` once it has finished.
    job: Option<JobHandle<()>>,
}

impl ServingCertificates {
    /// Starts an approval for each pool that has valid pending requests.
    pub fn tick(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        holder: &str,
        now: Timestamp,
    ) {
        self.attempts.retain(|pool, Attempt { started, job }| {
            if let Some(result) = JobHandle::take(job) {
                self.failing
                    .record(pool, "approve serving certificates", result.as_ref().err());
            }
            job.is_some() || now.duration_since(*started).abs() < RETRY_INTERVAL
        });

        for pool in state.snapshot.fleet.pools.values() {
            // An adopted cluster may have an approver of its own.
            let is_ours = !pool.adopted || pool.node_requirements().serving_certificates;
            if !is_ours || self.attempts.contains_key(&pool.name) {
                continue;
            }
            let requests = approvable(state, pool);
            if requests.is_empty() {
                continue;
            }

            let variables = [("POOLDECK_REQUESTS", requests.clone())];
            let approval = pool_script::run(
                state,
                transport,
                pool,
                "approve-certificates",
                &variables,
                holder,
                now,
            );
            let job = state.start_job(JobKind::CertificateApproval, async move {
                approval.await?;
                tracing::info!("approved serving certificates: {requests}");
                Ok(())
            });
            if job.is_some() {
                self.attempts
                    .insert(pool.name.clone(), Attempt { started: now, job });
            }
        }
    }
}

/// Returns the requests that match a member, as `NAME/UID` separated by spaces.
fn approvable(state: &CaptainState, pool: &Pool) -> String {
    let cluster = state.snapshot.observed.pools.get(&pool.name);
    let Some(cluster) = cluster.filter(|cluster| cluster.error.is_none()) else {
        return String::new();
    };

    let requests: Vec<_> = cluster
        .addons
        .iter()
        .flat_map(|addons| &addons.serving_requests)
        .filter(|request| request.rejection(pool).is_none())
        .take(MAX_BATCH)
        .map(|request| format!("{}/{}", request.name, request.uid))
        .collect();
    requests.join(" ")
}
