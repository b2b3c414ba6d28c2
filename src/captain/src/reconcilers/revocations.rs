//! Deletes revoked and expired grants from their clusters, and then their records.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::Transport;
use pooldeck_model::PoolName;
use pooldeck_state::{
    rules::hold::JobKind,
    store::{Commit, StoreError, record::key},
};

use crate::{activity_log::FailingPools, jobs::Job, pool_script, state::CaptainState};

/// A revoked grant works from the end of an outage until the next attempt.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(3);
/// The script calls kubectl twice per grant, and must finish within the limit of a `fetch`.
const MAX_BATCH: usize = 20;

/// The deletions in progress, and the failed ones that wait for their retry.
#[derive(Default)]
pub struct Revocations {
    /// Each job returns the IDs that it has deleted.
    jobs: BTreeMap<PoolName, Job<Vec<String>>>,
    failed_at: BTreeMap<PoolName, Timestamp>,
    failing: FailingPools,
}

impl Revocations {
    /// Starts a deletion for each pool that has such grants, and records the finished ones.
    pub fn tick(
        &mut self,
        state: &mut CaptainState,
        transport: &Arc<dyn Transport>,
        holder: &str,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        // Nothing starts until these records are gone, or their grants would be deleted again.
        if let Some(commit) = self.finished(state, now) {
            return state.commit(commit);
        }

        self.start_due(state, transport, holder, now);
        Ok(())
    }

    /// Returns the commit that deletes the records of the grants that no longer exist, if there are any.
    fn finished(&mut self, state: &CaptainState, now: Timestamp) -> Option<Commit> {
        let snapshot = &state.snapshot;
        let orphans = snapshot
            .grants
            .iter()
            .filter(|(_, grant)| !snapshot.fleet.pools.contains_key(&grant.pool));
        let mut deleted: Vec<String> = orphans.map(|(id, _)| id.clone()).collect();

        for (pool, result) in Job::take_all(&mut self.jobs) {
            self.failing
                .record(&pool, "delete grants", result.as_ref().err());
            match result {
                Ok(ids) => deleted.extend(ids),
                Err(_) => {
                    self.failed_at.insert(pool, now);
                }
            }
        }
        if deleted.is_empty() {
            return None;
        }

        let mut commit = Commit::default();
        for id in &deleted {
            commit.put(snapshot, key::grant(id), None);
        }
        Some(commit)
    }

    /// Starts deleting a batch of grants in each pool that has no deletion running or awaiting a retry.
    fn start_due(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        holder: &str,
        now: Timestamp,
    ) {
        self.failed_at
            .retain(|_, at| now.duration_since(*at).abs() < RETRY_INTERVAL);

        for pool in state.snapshot.fleet.pools.values() {
            if self.jobs.contains_key(&pool.name) || self.failed_at.contains_key(&pool.name) {
                continue;
            }

            // A cluster administrator can request a longer token for its own account, so expiry is not enough.
            let grants = state.snapshot.grants.iter();
            let due = grants.filter(|(_, grant)| {
                grant.pool == pool.name && (grant.revoked.is_some() || grant.expires <= now)
            });
            let ids: Vec<String> = due.map(|(id, _)| id.clone()).take(MAX_BATCH).collect();
            if ids.is_empty() {
                continue;
            }

            let variables = [
                ("POOLDECK_ACCESS", "delete".to_owned()),
                ("POOLDECK_GRANT", ids.join(" ")),
            ];
            let deletion =
                pool_script::run(state, transport, pool, "access", &variables, holder, now);
            let job = state.start_job(JobKind::GrantRevocation, async move {
                deletion.await.map(|()| ids)
            });
            if let Some(job) = job {
                self.jobs.insert(pool.name.clone(), job);
            }
        }
    }
}
