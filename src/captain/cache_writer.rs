//! Buffers observations and step output, which are written to the store's cache once a second.

use std::collections::{BTreeMap, VecDeque};

use jiff::Timestamp;
use serde::Serialize;

use crate::{
    model::{
        ClusterStatus, PoolName, RunId, ServerName, ServerStatus,
        power::BmcStatus,
        usage::{UsageHistory, UsageScope},
    },
    plan::StepId,
    store::{
        MAX_OUTPUT_LINES, Store, StoreError, heartbeat,
        heartbeat::{ControllerStatus, StateBackupStatus},
        pool_usage,
        record::{OutputLine, cache_key},
        usage,
    },
};

/// Cache entries waiting for the next flush. They are not durable.
#[derive(Debug, Default)]
pub struct CacheWriter {
    values: BTreeMap<String, Option<String>>,
    lines: BTreeMap<(RunId, StepId), VecDeque<OutputLine>>,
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

    pub fn heartbeat(&mut self, status: &ControllerStatus) {
        self.put(cache_key::CAPTAIN.to_owned(), status);
    }

    pub fn backups(&mut self, backups: Option<&StateBackupStatus>) {
        if let Some(backups) = backups {
            self.put(heartbeat::BACKUP_STATUS_KEY.to_owned(), backups);
        }
    }

    /// Appends a line to a step's log, dropping the oldest line when it is full.
    pub fn line(&mut self, run: RunId, step: StepId, at: Timestamp, text: String) {
        let lines = self.lines.entry((run, step)).or_default();
        if lines.len() == MAX_OUTPUT_LINES {
            lines.pop_front();
        }
        lines.push_back(OutputLine { at, text });
        let key = cache_key::lines(run, step);
        if let Ok(json) = serde_json::to_string(lines) {
            self.values.insert(key, Some(json));
        }
    }

    pub fn last_line(&self, run: RunId, step: StepId) -> Option<&str> {
        let lines = self.lines.get(&(run, step))?;
        lines.back().map(|line| line.text.as_str())
    }

    /// Writes all buffered entries. If the store is locked, they stay buffered for the next flush.
    pub fn flush(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        match store.write_cache(&self.values) {
            Ok(()) => self.values.clear(),
            Err(StoreError::Busy) => (),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Frees the in-memory logs of a finished run. They remain in the store.
    pub fn release_run(&mut self, run: RunId) {
        self.lines.retain(|(id, _), _| *id != run);
    }

    fn put<T: Serialize>(&mut self, key: String, value: &T) {
        // Serializing these types cannot fail.
        if let Ok(json) = serde_json::to_string(value) {
            self.values.insert(key, Some(json));
        }
    }
}
