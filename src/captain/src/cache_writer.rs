//! Buffers observations and step output, which are written to the store's cache once a second.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::Timestamp;
use pooldeck_model::{
    ClusterStatus, PoolName, RunId, ServerName, ServerStatus,
    error::truncate,
    host::power::BmcStatus,
    usage::{UsageHistory, UsageScope},
};
use pooldeck_planner::plan::StepId;
use pooldeck_state::store::{
    MAX_OUTPUT_LINES, Store, StoreError,
    heartbeat::{self, CaptainStatus, StateBackupStatus},
    pool_usage,
    record::{OutputLine, cache_key},
    usage,
};
use serde::Serialize;

/// Size limits in bytes for the log of one step.
const MAX_LOG_BYTES: usize = 32 * 1024;
const MAX_LOG_LINE_BYTES: usize = 2 * 1024;

/// Cache entries waiting for the next flush. They are not durable.
#[derive(Debug, Default)]
pub struct CacheWriter {
    values: BTreeMap<String, Option<String>>,
    lines: BTreeMap<(RunId, StepId), VecDeque<OutputLine>>,
    /// The logs that have changed since they were last encoded into `values`.
    changed_logs: BTreeSet<(RunId, StepId)>,
}

impl CacheWriter {
    pub fn server(&mut self, name: &ServerName, status: &ServerStatus) {
        self.put(cache_key::server(name), status);
    }

    pub fn cluster(&mut self, name: &PoolName, status: &ClusterStatus) {
        self.put(cache_key::pool(name), status);
    }

    pub fn bmc(&mut self, name: &ServerName, status: &BmcStatus) {
        self.put(format!("{}{name}", cache_key::BMCS), status);
    }

    pub fn usage(&mut self, scope: &UsageScope, history: &UsageHistory) {
        self.values.extend(usage::entries(scope, history));
    }

    pub fn delete_usage(&mut self, scope: &UsageScope) {
        self.values
            .extend(usage::keys(scope).map(|key| (key, None)));
        if let UsageScope::Pool(pool) = scope {
            self.extend(pool_usage::keys(pool).map(|key| (key, None)));
        }
    }

    /// Buffers encoded entries. `None` deletes one.
    pub fn extend(&mut self, entries: impl IntoIterator<Item = (String, Option<String>)>) {
        self.values.extend(entries);
    }

    pub fn heartbeat(&mut self, status: &CaptainStatus) {
        self.put(cache_key::CAPTAIN.to_owned(), status);
    }

    pub fn backups(&mut self, backups: Option<&StateBackupStatus>) {
        if let Some(backups) = backups {
            self.put(heartbeat::BACKUP_STATUS_KEY.to_owned(), backups);
        }
    }

    /// Appends a line to a step's log, dropping the oldest lines when it is full.
    pub fn line(&mut self, run: RunId, step: StepId, at: Timestamp, mut text: String) {
        truncate(&mut text, MAX_LOG_LINE_BYTES);
        let lines = self.lines.entry((run, step)).or_default();
        lines.push_back(OutputLine { at, text });

        let mut bytes: usize = lines.iter().map(|line| line.text.len()).sum();
        while lines.len() > MAX_OUTPUT_LINES || bytes > MAX_LOG_BYTES {
            bytes -= lines.pop_front().map_or(0, |line| line.text.len());
        }
        self.changed_logs.insert((run, step));
    }

    /// Buffers the logs that have changed, so that each is encoded once per flush and not per line.
    fn encode_logs(&mut self) {
        for (run, step) in std::mem::take(&mut self.changed_logs) {
            if let Some(Ok(json)) = self.lines.get(&(run, step)).map(serde_json::to_string) {
                self.values.insert(cache_key::lines(run, step), Some(json));
            }
        }
    }

    pub fn last_line(&self, run: RunId, step: StepId) -> Option<&str> {
        let lines = self.lines.get(&(run, step))?;
        lines.back().map(|line| line.text.as_str())
    }

    /// Writes all buffered entries. If the store is locked, they stay buffered for the next flush.
    pub fn flush(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        self.encode_logs();
        match store.write_cache(&self.values) {
            Ok(()) => self.values.clear(),
            Err(StoreError::Busy) => (),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Frees the in-memory logs of a finished run. They remain in the store.
    pub fn release_run(&mut self, run: RunId) {
        self.encode_logs();
        self.lines.retain(|(id, _), _| *id != run);
    }

    fn put<T: Serialize>(&mut self, key: String, value: &T) {
        // Serializing these types cannot fail.
        if let Ok(json) = serde_json::to_string(value) {
            self.values.insert(key, Some(json));
        }
    }
}
