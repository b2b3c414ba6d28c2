//! Reads the usage histories of several pools.

use std::ops::Range;

use jiff::Timestamp;
use pooldeck_model::{Pool, cluster::pool_usage::Grouping};
use pooldeck_state::{
    status::usage_totals::UsageTotals,
    store::{Store, StoreError, pool_usage},
};

/// Sums the usage of `pools` during `time`, which must end by `now`.
pub fn usage_totals<'a>(
    store: &dyn Store,
    pools: impl IntoIterator<Item = &'a Pool>,
    grouping: Grouping,
    time: Range<Timestamp>,
    now: Timestamp,
) -> Result<UsageTotals, StoreError> {
    let range = UsageTotals::range_for(time.start, now);
    let read = |pool: &'a Pool| {
        Ok((
            pool_usage::read(store, &pool.name, range)?,
            pool.usage_label(),
        ))
    };
    let histories: Vec<_> = pools
        .into_iter()
        .map(read)
        .collect::<Result<_, StoreError>>()?;
    Ok(UsageTotals::new(
        histories.iter().map(|(usage, label)| (usage, *label)),
        grouping,
        time,
    ))
}
