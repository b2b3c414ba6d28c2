//! Deletes revoked and expired grants from their clusters, and then their records.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::Transport;
use pooldeck_model::{
    Diagnostic, ErrorKind, PoolName,
    auth::access::{DeletionFailure, Deletions, GrantRecord, MAX_DELETIONS, parse_deletions},
};
use pooldeck_state::{
    rules::hold::JobKind,
    store::{Commit, StoreError, json, record::key, snapshot::Snapshot},
};
use secrecy::ExposeSecret;

use crate::{
    activity_log::FailingPools, captain_state::CaptainState, jobs::JobHandle, pool_script,
};

/// A revoked grant works from the end of an outage until the next attempt.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(3);
/// Limits the writes to the store, because an error's text can differ in every attempt.
const FAILURE_UPDATE_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// The deletions in progress, and the failed ones that wait for their retry.
#[derive(Default)]
pub struct Revocations {
    jobs: BTreeMap<PoolName, JobHandle<Deletions>>,
    /// The IDs that each pool's latest job was given.
    batches: BTreeMap<PoolName, Vec<String>>,
    /// When the deletion of each grant last failed, by its ID.
    failed_at: BTreeMap<String, Timestamp>,
    /// The pools whose last job could not reach the API server, and when it ended.
    unreachable_at: BTreeMap<PoolName, Timestamp>,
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
        // Nothing starts until the records are updated, or deleted grants would be deleted again.
        let commit = self.finished(&state.snapshot, now)?;
        if !commit.writes.is_empty() {
            return state.commit(commit);
        }

        self.start_due(state, transport, holder, now);
        Ok(())
    }

    /// Returns the commit that deletes the records of the grants that no longer exist, and records
    /// why the others remain.
    fn finished(&mut self, snapshot: &Snapshot, now: Timestamp) -> Result<Commit, StoreError> {
        let mut commit = Commit::default();
        for (id, grant) in &snapshot.grants {
            if !snapshot.fleet.pools.contains_key(&grant.pool) {
                commit.put(snapshot, key::grant(id), None);
            }
        }

        for (pool, result) in JobHandle::take_all(&mut self.jobs) {
            let batch = self.batches.remove(&pool).unwrap_or_default();
            let has_responded = result.is_ok();
            let deletions = result.unwrap_or_else(|error| {
                self.unreachable_at.insert(pool.clone(), now);
                let failed = |id| (id, Err(error.summary()));
                batch.into_iter().map(failed).collect()
            });

            let first_error = deletions
                .values()
                .find_map(|result| result.as_ref().err())
                .map(|cause| Diagnostic::new(ErrorKind::Unavailable, cause.clone()));
            self.failing
                .record(&pool, "delete grants", first_error.as_ref());

            for (id, result) in deletions {
                let Err(cause) = result else {
                    commit.put(snapshot, key::grant(&id), None);
                    continue;
                };

                let failure = DeletionFailure {
                    at: now,
                    is_rejected: has_responded,
                    cause,
                };
                if let Some(record) = with_failure(snapshot, &id, failure) {
                    commit.put(snapshot, key::grant(&id), Some(json(&record)?));
                }
                self.failed_at.insert(id, now);
            }
        }
        Ok(commit)
    }

    /// Starts deleting a batch of grants in each pool that has no deletion running or awaiting a retry.
    fn start_due(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        holder: &str,
        now: Timestamp,
    ) {
        let snapshot = &state.snapshot;
        self.unreachable_at.retain(|_, at| awaits_retry(*at, now));
        self.failed_at
            .retain(|id, _| snapshot.grants.contains_key(id));

        for pool in snapshot.fleet.pools.values() {
            if self.jobs.contains_key(&pool.name) || self.unreachable_at.contains_key(&pool.name) {
                continue;
            }
            let ids = self.next_batch(snapshot, &pool.name, now);
            if ids.is_empty() {
                continue;
            }

            let variables = [
                ("POOLDECK_ACCESS", "delete".to_owned()),
                ("POOLDECK_GRANT", ids.join(" ")),
            ];
            let deletion =
                pool_script::run(state, transport, pool, "access", &variables, holder, now);
            let batch = ids.clone();
            let job = state.start_job(JobKind::GrantRevocation, async move {
                let output = deletion.await?;
                Ok(parse_deletions(output.expose_secret(), &ids))
            });
            if let Some(job) = job {
                self.jobs.insert(pool.name.clone(), job);
                self.batches.insert(pool.name.clone(), batch);
            }
        }
    }

    /// Returns the IDs of the grants of `pool` to delete now.
    fn next_batch(&self, snapshot: &Snapshot, pool: &PoolName, now: Timestamp) -> Vec<String> {
        let mut due = Vec::new();
        for (id, grant) in &snapshot.grants {
            // A cluster administrator can request a longer token for its own account, so expiry is not enough.
            let has_ended = grant.revoked.is_some() || grant.expires <= now;
            let failed_at = self.failed_at.get(id);
            if grant.pool == *pool
                && has_ended
                && !failed_at.is_some_and(|at| awaits_retry(*at, now))
            {
                due.push((failed_at, id));
            }
        }

        // Those that failed most recently go last, so that they cannot fill every batch.
        due.sort_unstable();
        let batch = due.into_iter().take(MAX_DELETIONS);
        batch.map(|(_, id)| id.clone()).collect()
    }
}

fn awaits_retry(failed_at: Timestamp, now: Timestamp) -> bool {
    now.duration_since(failed_at).abs() < RETRY_INTERVAL
}

/// Returns the record of the grant `id` with `failure`, or `None` if it needs no update yet.
fn with_failure(snapshot: &Snapshot, id: &str, failure: DeletionFailure) -> Option<GrantRecord> {
    let grant = snapshot.grants.get(id)?;
    if let Some(recorded) = &grant.failure {
        let is_recent = failure.at.duration_since(recorded.at).abs() < FAILURE_UPDATE_INTERVAL;
        if is_recent || recorded.cause == failure.cause {
            return None;
        }
    }

    Some(GrantRecord {
        failure: Some(failure),
        ..grant.clone()
    })
}
