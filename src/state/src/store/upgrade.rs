//! Converts a store that an earlier release wrote to the current format.
//!
//! Any change to a stored record needs a new format version and a migration. See "Change the store's
//! format" in `docs/contributing.md`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use pooldeck_model::Diagnostic;
use serde_json::{Map, Value};

use super::{
    LEASE_TTL, RestoredState, Store, StoreError, disk,
    error::RECOVER_HINT,
    json,
    memory::MemoryStore,
    migrate,
    record::cache_key,
    snapshot::{Snapshot, decode},
    sqlite,
};

/// Rewrites all records, by key, from one format to the next. It works on JSON values, because the
/// record types describe only the current format.
type Migration = fn(&mut BTreeMap<String, String>) -> Result<(), StoreError>;

/// The oldest format that can be upgraded.
pub(super) const OLDEST_FORMAT: u32 = 12;
/// The version of the store's record format that this build reads and writes.
pub const FORMAT: u32 = 19;

/// One migration for each format after [`OLDEST_FORMAT`], in order.
const MIGRATIONS: [Migration; (FORMAT - OLDEST_FORMAT) as usize] = [
    add_incident_cleared,
    // Format 14 only adds what format 13 cannot read: `flannel_port`, the command `check_sources`, and
    // log requests without a pool.
    |_| Ok(()),
    // Format 15 only adds operations, steps, the outcome `degraded`, two events and a
    // server's last power change.
    |_| Ok(()),
    // Format 16 only adds records, commands, three events, and fields of plans and servers.
    |_| Ok(()),
    // Format 17 only adds grants, operations and steps, the security settings of pools and the networks
    // of tokens.
    |_| Ok(()),
    // Format 18 also adds shutdowns, standby, schedules and loans.
    list_moved_servers,
    // Format 19 only adds `only` to the requests of create and resize, and `remedies` to errors.
    |_| Ok(()),
];

/// Format 13 records whether an incident was seen to clear. Format 12 assumed that of every ended one.
fn add_incident_cleared(records: &mut BTreeMap<String, String>) -> Result<(), StoreError> {
    for (key, text) in records {
        if key.starts_with("incident/") {
            let mut incident: Map<String, Value> = decode(key, text)?;
            let has_ended = incident.get("ended_at").is_some_and(|it| !it.is_null());
            incident.insert("cleared".to_owned(), has_ended.into());
            *text = json(&incident)?;
        }
    }
    Ok(())
}

/// Format 18 moves any number of servers with one request. Runs and commands hold such requests.
fn list_moved_servers(records: &mut BTreeMap<String, String>) -> Result<(), StoreError> {
    fn convert(value: &mut Value) {
        if let Some(request) = value
            .pointer_mut("/request/move")
            .and_then(Value::as_object_mut)
            && let (Some(Value::String(server)), Some(from)) =
                (request.remove("server"), request.remove("from"))
        {
            request.insert(
                "servers".to_owned(),
                Map::from_iter([(server, from)]).into(),
            );
        }
        value
            .as_object_mut()
            .into_iter()
            .flat_map(Map::values_mut)
            .for_each(convert);
    }
    for (key, text) in records
        .iter_mut()
        .filter(|(_, text)| text.contains(r#""move":"#))
    {
        let mut record: Value = decode(key, text)?;
        convert(&mut record);
        *text = json(&record)?;
    }
    Ok(())
}

/// Copies each server's overdue-patch clock into its record. Before format 16, only the cache had it.
fn keep_updates_due(
    cache: &BTreeMap<String, String>,
    records: &mut BTreeMap<String, String>,
) -> Result<(), StoreError> {
    for (key, status) in cache {
        let status: Value = serde_json::from_str(status).unwrap_or_default();
        let since = &status["packages"]["needed_since"];
        if let Some(text) = records.get_mut(key).filter(|_| since.is_string()) {
            let mut record: Map<String, Value> = decode(key, text)?;
            record.insert("updates_due".to_owned(), since.clone());
            *text = json(&record)?;
        }
    }
    Ok(())
}

/// Returns the error for a store at `location` whose `format` is not [`FORMAT`].
pub(super) fn format_error(location: &str, format: u32) -> StoreError {
    let (writer, hint) = match format {
        ..OLDEST_FORMAT => ("an older", RECOVER_HINT),
        OLDEST_FORMAT..FORMAT => (
            "an older",
            "stop the older captain, then run `pooldeck store upgrade`",
        ),
        FORMAT.. => ("a newer", "upgrade pooldeck on this host"),
    };
    let message = format!(
        "{location} was written by {writer} pooldeck (store format {format}, expected {FORMAT})"
    );
    StoreError::location(message, hint)
}

/// Fails unless the store has the current format.
pub(super) fn require_current(store: &dyn Store) -> Result<(), StoreError> {
    match store.format()? {
        FORMAT => Ok(()),
        other => Err(format_error(&store.location(), other)),
    }
}

/// A store's records before and after their conversion. Nothing has been written yet.
pub struct Upgrade {
    /// The format that the store has now.
    pub from: u32,
    old: RestoredState,
    new: RestoredState,
}

impl Upgrade {
    /// Converts the records in memory, and checks that this build can decode all of them.
    ///
    /// # Errors
    /// Fails if:
    /// - this build does not support the store's format version;
    /// - `pooldeck store migrate` has moved the data to another store;
    /// - a record cannot be decoded; or
    /// - the store needs converting and its disk is almost full.
    pub fn prepare(store: &dyn Store) -> Result<Self, StoreError> {
        migrate::require_not_migrated(store)?;
        let from = store.format()?;
        let pending = from.checked_sub(OLDEST_FORMAT);
        let pending = pending.and_then(|done| MIGRATIONS.get(done as usize..));
        let pending = pending.ok_or_else(|| format_error(&store.location(), from))?;
        // The revision is read before the records, so that `apply` detects a commit in between.
        let old = RestoredState {
            fleet: store.fleet(),
            epoch: store.lease()?.map(|it| it.epoch).unwrap_or_default(),
            revision: store.revision()?,
            records: migrate::records(store)?,
        };
        let mut new = old.clone();
        for migration in pending {
            migration(&mut new.records)?;
        }
        if !pending.is_empty() {
            keep_updates_due(&store.read_cache(cache_key::SERVERS)?, &mut new.records)?;
        }
        let trial = MemoryStore::new()?;
        trial.restore(0, &new)?;
        // A finished run is only history. An open one must not be lost by a conversion.
        let snapshot = Snapshot::read(&trial)?;
        let mut reserving = snapshot.fleet.busy.values();
        if let Some(cause) = reserving
            .find_map(|run| snapshot.unreadable_runs.get(run))
            .filter(|_| !pending.is_empty())
        {
            return Err(StoreError::Backend(cause.clone()));
        }
        if !pending.is_empty() {
            disk::require_free_space(Path::new(&store.location()), store.free_bytes())?;
        }
        Ok(Self { from, old, new })
    }

    /// Returns whether the store's format is older than [`FORMAT`].
    pub const fn is_needed(&self) -> bool {
        self.from < FORMAT
    }

    /// Saves the old records as a SQLite store on this host, then replaces them in one transaction.
    /// Returns the path of that backup.
    ///
    /// # Errors
    /// If a captain holds the lease, the store has changed since [`Self::prepare`], or the backup
    /// cannot be written. The store then keeps its old format.
    pub fn apply(&self, store: &dyn Store) -> Result<PathBuf, Diagnostic> {
        if let Some(lease) = store.lease()?.filter(|it| it.age <= LEASE_TTL) {
            let cause = format!("{} holds the lease", lease.holder);
            return Err(migrate::in_use(store).with_cause(cause));
        }
        // The name identifies the content, so a captain that fails here at every start makes only one copy.
        let RestoredState {
            fleet,
            epoch,
            revision,
            ..
        } = &self.old;
        let name = format!("format-{}-{fleet}-{epoch}-{revision}.db", self.from);
        let backup = store.local_file(&name).ok_or(StoreError::ReadOnly)?;
        sqlite::write_copy(&backup, self.from, &self.old)?;
        // `restore` clears the cache. Observations are repeated, but usage and step output are not.
        let history = store.read_cache("")?.into_iter();
        let history = history.filter(|(key, _)| !cache_key::is_status(key));
        let history = history.map(|(key, value)| (key, Some(value))).collect();
        store.restore(self.old.revision, &self.new)?;
        if let Err(error) = store.write_cache(&history) {
            tracing::warn!(%error, "the usage history was lost in the store's upgrade");
        }
        Ok(backup)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use pooldeck_planner::ops::{Move, Request};

    #[test]
    fn move_of_one_server_becomes_a_list() {
        let request = json!({"move": {"server": "s03", "from": "web", "to": "batch"}});
        let run = json!({"plan": {"request": request}}).to_string();
        let mut records = BTreeMap::from([("run".to_owned(), run)]);
        list_moved_servers(&mut records).unwrap();
        let run: Value = serde_json::from_str(&records["run"]).unwrap();
        let [from, to] = ["web", "batch"].map(|pool| pool.parse().unwrap());
        assert_eq!(
            serde_json::from_value::<Request>(run["plan"]["request"].clone()).unwrap(),
            Move::one("s03".parse().unwrap(), from, to).into()
        );
    }
}
