//! The usage of pools' workloads in the cache. It is not part of a snapshot.
//!
//! `pool-usage/web/latest` holds the last sample. Each range is a ring of entries such as
//! `pool-usage/web/24h/07`, so the size is bounded and a sample rewrites one point per range.

use std::collections::BTreeMap;

use pooldeck_model::{
    PoolName,
    cluster::pool_usage::{HistoryPoint, POINTS, PoolUsage, UsageSample, point_index},
    usage::HistoryRange,
};
use serde::de::DeserializeOwned;

use super::{Store, StoreError, json};

fn latest_key(pool: &PoolName) -> String {
    format!("pool-usage/{pool}/latest")
}

fn range_prefix(pool: &PoolName, range: HistoryRange) -> String {
    format!("pool-usage/{pool}/{}/", range.label())
}

fn point_key(pool: &PoolName, range: HistoryRange, index: i64) -> String {
    let slot = index.rem_euclid(POINTS);
    format!("{}{slot:02}", range_prefix(pool, range))
}

/// Returns every key that the pool can have.
pub fn keys(pool: &PoolName) -> impl Iterator<Item = String> {
    let ring = move |range| (0..POINTS).map(move |index| point_key(pool, range, index));
    let points = HistoryRange::ALL.into_iter().flat_map(ring);
    points.chain([latest_key(pool)])
}

/// Encodes one point for [`Store::write_cache`].
pub fn point_entry(
    pool: &PoolName,
    range: HistoryRange,
    point: &HistoryPoint,
) -> Result<(String, Option<String>), StoreError> {
    Ok((point_key(pool, range, point.index), Some(json(point)?)))
}

/// Returns the entries for [`Store::write_cache`] that add `sample` to the stored history.
pub fn record(
    store: &dyn Store,
    pool: &PoolName,
    sample: UsageSample,
) -> Result<BTreeMap<String, Option<String>>, StoreError> {
    let mut entries = BTreeMap::new();
    for range in HistoryRange::ALL {
        let key = point_key(pool, range, point_index(range, sample.at));
        let mut point: HistoryPoint = values(store, &key)?.pop().unwrap_or_default();
        point.record(range, &sample);
        entries.extend([point_entry(pool, range, &point)?]);
    }

    entries.insert(latest_key(pool), Some(json(&sample.limited())?));
    Ok(entries)
}

/// Reads the last sample and the history of one range. Both are empty if nothing was recorded.
pub fn read(
    store: &dyn Store,
    pool: &PoolName,
    range: HistoryRange,
) -> Result<PoolUsage, StoreError> {
    Ok(PoolUsage {
        pool: pool.clone(),
        range,
        latest: values(store, &latest_key(pool))?.pop(),
        points: values(store, &range_prefix(pool, range))?,
    })
}

/// Decodes the entries under `prefix`. Damaged ones are skipped, and show as gaps until they are
/// overwritten.
fn values<T: DeserializeOwned>(store: &dyn Store, prefix: &str) -> Result<Vec<T>, StoreError> {
    let entries = store.read_cache(prefix)?.into_values();
    Ok(entries
        .filter_map(|text| serde_json::from_str(&text).ok())
        .collect())
}
