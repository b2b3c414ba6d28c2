//! Usage history in the cache, under keys such as `usage/pool/web/24h`.
//!
//! Each range has its own entry: SQLite gives a cache row above about 1 kB a 4 kB overflow page.

use std::collections::BTreeMap;

use pooldeck_model::usage::{HistoryRange, UsageHistory, UsageScope};

use super::{Store, StoreError};

const PREFIX: &str = "usage/";

/// Returns the store keys that hold the usage history of the fleet, a pool or a server: one each
/// for 1 hour, 24 hours and 30 days.
pub fn keys(scope: &UsageScope) -> [String; 3] {
    HistoryRange::ALL.map(|range| format!("{PREFIX}{scope}/{}", range.label()))
}

/// Encodes a history for [`Store::write_cache`].
pub fn entries(scope: &UsageScope, history: &UsageHistory) -> BTreeMap<String, Option<String>> {
    let values = history
        .tiers
        .iter()
        .map(|tier| serde_json::to_string(tier).ok());
    keys(scope).into_iter().zip(values).collect()
}

/// Reads the history of one scope. It is empty if nothing has been recorded.
pub fn read(store: &dyn Store, scope: &UsageScope) -> Result<UsageHistory, StoreError> {
    let entries = store.read_cache(&format!("{PREFIX}{scope}/"))?;
    Ok(decode(entries).remove(scope).unwrap_or_default())
}

/// Reads the history of every scope.
pub fn read_all(store: &dyn Store) -> Result<BTreeMap<UsageScope, UsageHistory>, StoreError> {
    store.read_cache(PREFIX).map(decode)
}

/// Groups cache entries into one history for each scope.
fn decode(entries: BTreeMap<String, String>) -> BTreeMap<UsageScope, UsageHistory> {
    let mut histories = BTreeMap::<_, UsageHistory>::new();
    for (key, value) in entries {
        if let Some((scope, range)) = parse_key(&key) {
            // A damaged entry must not stop the captain. It shows as a gap and is overwritten.
            histories.entry(scope).or_default().tiers[range as usize] =
                serde_json::from_str(&value).unwrap_or_default();
        }
    }
    histories
}

/// Splits `usage/SCOPE/RANGE`.
fn parse_key(key: &str) -> Option<(UsageScope, HistoryRange)> {
    let (scope, range) = key.strip_prefix(PREFIX)?.rsplit_once('/')?;
    UsageScope::parse(scope).zip(HistoryRange::from_label(range))
}
