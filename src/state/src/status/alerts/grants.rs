//! The alert for revoked grants that are still valid in their cluster.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::PoolName;
use pooldeck_planner::plan::format::list;

use super::{Alert, AlertKind, AlertTarget};
use crate::store::snapshot::Snapshot;

/// The captain normally deletes a grant within seconds.
const GRACE: SignedDuration = SignedDuration::from_mins(1);

pub(super) fn detect(snapshot: &Snapshot, now: Timestamp) -> impl Iterator<Item = Alert> {
    snapshot
        .fleet
        .pools
        .keys()
        .filter_map(move |pool| overdue_revocations(snapshot, pool, now))
}

/// Reports the unexpired grants of a pool that were revoked at least [`GRACE`] ago.
fn overdue_revocations(snapshot: &Snapshot, pool: &PoolName, now: Timestamp) -> Option<Alert> {
    let overdue = snapshot.grants.iter().filter(|(_, grant)| {
        grant.pool == *pool
            && now < grant.expires
            && grant.revoked.is_some_and(|at| at + GRACE <= now)
    });
    let since = overdue
        .clone()
        .filter_map(|(_, grant)| grant.revoked)
        .min()?;

    let message = format!(
        "revoked grants may still be valid: {}",
        list(overdue.map(|(id, _)| id), 3)
    );
    let hint = format!(
        "the captain deletes them once it reaches the API server; see `pooldeck pool show {pool}`"
    );
    let alert = Alert::new(
        AlertTarget::Pool(pool.clone()),
        AlertKind::Revocation,
        message,
        hint,
    );
    Some(alert.critical().since(Some(since)))
}
