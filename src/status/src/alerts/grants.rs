//! The alert for revoked grants that are still valid in their cluster.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{PoolName, auth::access::GrantRecord, shell};
use pooldeck_planner::plan::format::list;
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};

/// The captain normally deletes a grant within seconds.
const GRACE: SignedDuration = SignedDuration::from_mins(1);

pub(super) fn detect(snapshot: &Snapshot, now: Timestamp) -> impl Iterator<Item = Alert> {
    snapshot
        .fleet
        .pools
        .keys()
        .filter_map(move |pool| overdue_revocations(snapshot, pool, now))
}

/// Returns when a grant was revoked or expired, if it may still give access.
fn valid_since_end(grant: &GrantRecord, now: Timestamp) -> Option<Timestamp> {
    // A user who can block the deletion of a ServiceAccount can also request new tokens for it.
    if grant
        .failure
        .as_ref()
        .is_some_and(|failure| failure.is_rejected)
    {
        return Some(grant.revoked.unwrap_or(grant.expires));
    }
    grant.revoked.filter(|_| now < grant.expires)
}

/// Reports the grants of a pool that ended at least [`GRACE`] ago, and may still give access.
fn overdue_revocations(snapshot: &Snapshot, pool: &PoolName, now: Timestamp) -> Option<Alert> {
    let mut overdue = Vec::new();
    for (id, grant) in &snapshot.grants {
        if grant.pool == *pool
            && let Some(ended) = valid_since_end(grant, now)
            && ended + GRACE <= now
        {
            overdue.push((ended, id, grant.failure.as_ref()));
        }
    }
    let since = overdue.iter().map(|(ended, ..)| *ended).min()?;

    let ids = list(overdue.iter().map(|(_, id, _)| id), 3);
    let failures = overdue.iter().filter_map(|(.., failure)| *failure);
    let failure = failures.max_by_key(|failure| failure.at);
    let message = match failure {
        Some(failure) => format!(
            "revoked grants may still be valid: {ids}; {}",
            failure.cause
        ),
        None => format!("revoked grants may still be valid: {ids}"),
    };
    let hint = match failure {
        Some(failure) if failure.is_rejected => {
            "remove what protects their ServiceAccounts in the namespace pooldeck-access, such as an admission policy; the captain keeps trying".to_owned()
        }
        Some(_) => format!(
            "the captain deletes them once it reaches the API server; see {}",
            shell!("pooldeck pool show {}", pool)
        ),
        None => "check that a captain is running; it has not tried to delete them".to_owned(),
    };
    let alert = Alert::new(
        AlertTarget::Pool(pool.clone()),
        AlertKind::Revocation,
        message,
        hint,
    );
    Some(alert.critical().since(Some(since)))
}
