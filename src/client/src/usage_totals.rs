//! Reads the usage histories of several pools.

use std::ops::Range;

use jiff::Timestamp;
use pooldeck_model::{Pool, cluster::pool_usage::Grouping};
use pooldeck_state::store::{Store, StoreError, pool_usage};
use pooldeck_status::usage_totals::UsageTotals;

/// Sums the usage of `pools` during `time`, which must end by `now`.
pub fn usage_totals<'a>(
    store: &dyn Store,
    pools: impl IntoIterator<Item = &'a Pool>,
    grouping: Grouping,
    time: Range<Timestamp>,
    now: Timestamp,
) -> Result<UsageTotals, StoreError> {
    let range = UsageTotals::range_for(time.start, now);
    let mut histories = Vec::new();
    for pool in pools {
        let usage = pool_usage::read(store, &pool.name, range)?;
        histories.push((usage, pool.usage_label()));
    }

    Ok(UsageTotals::new(
        histories.iter().map(|(usage, label)| (usage, *label)),
        grouping,
        time,
    ))
}
