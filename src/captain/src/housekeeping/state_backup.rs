//! Runs the uploads of [`StateBackup`] as jobs.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use pooldeck_external::ssh::Transport;
use pooldeck_model::{PoolName, ServerName};
use pooldeck_recovery::backup::StateBackup;
use pooldeck_state::rules::hold::JobKind;

use crate::{captain_state::CaptainState, jobs::JobHandle, options::CaptainOptions};

/// The schedule of the state backups, and the uploads in progress.
#[derive(Default)]
pub struct StateUploads {
    pub schedule: StateBackup,
    jobs: BTreeMap<(PoolName, ServerName), JobHandle<Result<(), String>>>,
}

impl StateUploads {
    /// Collects finished uploads and starts those that are due.
    pub fn tick(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        options: &CaptainOptions,
        now: Timestamp,
    ) {
        let snapshot = &state.snapshot;
        for ((pool, server), result) in JobHandle::take_all(&mut self.jobs) {
            let result = result.unwrap_or_else(|error| Err(error.summary()));
            self.schedule.finish(snapshot, &pool, server, result, now);
        }

        if !state.store.is_durable() {
            return;
        }

        let identity = |run, pool| state.env(run, pool, &options.holder, now);
        let recovery_key = options.recovery_key.as_deref();
        for upload in self
            .schedule
            .take_due(snapshot, recovery_key, identity, now)
        {
            let key = (upload.pool.clone(), upload.server.name.clone());
            let transport = Arc::clone(transport);
            // This kind of job has neither a hold nor a concurrency limit, so it always starts.
            let job = state.start_job(JobKind::StateBackup, async move {
                Ok(upload.run(&*transport).await)
            });
            if let Some(job) = job {
                self.jobs.insert(key, job);
            }
        }
    }
}
