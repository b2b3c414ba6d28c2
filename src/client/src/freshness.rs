//! Waits until the captain's observations are recent enough to plan with.

use std::{
    thread,
    time::{Duration, Instant},
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Pool, ServerName, ServerStatus, health::PoolHealth};
use pooldeck_planner::plan::format::list;
use pooldeck_state::store::{
    Store, StoreError,
    snapshot::{Snapshot, SnapshotReader},
};
use pooldeck_status::FleetStatus;

use crate::{OpenStore, POLL_INTERVAL};

/// Exceeds the captain's SSH connect timeout (15 s) plus the time to store the result.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Allows for an SSH login and the first Kubernetes list request on a busy machine.
const API_TIMEOUT: Duration = Duration::from_mins(1);

/// Time for the captain to store the results of probes that it has acknowledged.
const PROBE_STORAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until the captain has loaded the inventory, probed every server and contacted every pool's
/// API.
///
/// `started` is the time at which the caller started the captain, if it did. A timeout is not an
/// error: the planner rejects stale observations itself. `on_wait` is called on every poll with a
/// description of what is missing. Returns what was last read.
pub fn await_observations(
    store: &dyn Store,
    started: Option<Timestamp>,
    mut on_wait: impl FnMut(&str),
) -> Result<SnapshotReader, StoreError> {
    crate::require_observations(store)?;

    let requested_at = Timestamp::now();
    let since = Instant::now();
    let mut version = store.version()?;
    let mut reader = SnapshotReader::new(store)?;

    while since.elapsed() < API_TIMEOUT {
        let mut freshness = Freshness::of(reader.snapshot(), started, requested_at);
        // Servers have a shorter time limit than pools.
        if since.elapsed() > PROBE_TIMEOUT {
            freshness.servers = None;
        }
        let Some(missing) = freshness.servers.or(freshness.pools) else {
            break;
        };
        on_wait(&missing);
        thread::sleep(POLL_INTERVAL);

        let current = store.version()?;
        if version != current {
            version = current;
            reader.refresh(store)?;
        }
    }
    Ok(reader)
}

/// Returns the status once it includes a probe of every selected server from `since` or later.
///
/// The captain acknowledges a probe command before it stores the results, which it does once per
/// second. Returns the latest status after two seconds regardless.
pub fn await_probes(
    opened: &OpenStore,
    is_selected: impl Fn(&ServerName) -> bool,
    since: Timestamp,
) -> Result<FleetStatus, StoreError> {
    let deadline = Instant::now() + PROBE_STORAGE_TIMEOUT;
    loop {
        let status = opened.status()?;
        let complete = status
            .servers
            .iter()
            .filter(|row| is_selected(&row.name))
            .all(|row| {
                let observed = status.snapshot.observed.servers.get(&row.name);
                observed.is_some_and(|server| server.probed_at() >= Some(since))
            });
        if complete || Instant::now() > deadline {
            return Ok(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Describes the observations of servers and of pools that are not current yet.
#[derive(Default)]
struct Freshness {
    servers: Option<String>,
    pools: Option<String>,
}

impl Freshness {
    fn of(snapshot: &Snapshot, started: Option<Timestamp>, requested_at: Timestamp) -> Self {
        let fleet = &snapshot.fleet;
        let inventory = &snapshot.inventory;
        let mut freshness = Self::default();

        let unprobed: Vec<_> = inventory
            .servers
            .keys()
            .filter(|name| !is_probed(snapshot, name, started, requested_at))
            .collect();
        if inventory.loaded_at.is_none() && inventory.errors.is_empty() {
            freshness.servers = Some("the captain to load the inventory".to_owned());
        } else if !unprobed.is_empty() {
            freshness.servers = Some(format!("SSH probes of {}", list(&unprobed, 3)));
        }

        let awaited: Vec<_> = fleet
            .pools
            .values()
            .filter(|pool| !fleet.is_shut_down(pool))
            .filter(|pool| !is_pool_current(snapshot, pool, started, requested_at))
            .map(|pool| &pool.name)
            .collect();
        if !awaited.is_empty() {
            freshness.pools = Some(format!("the Kubernetes API of {}", list(&awaited, 3)));
        }
        freshness
    }
}

/// Returns whether a server has a probe that satisfies [`is_current`].
fn is_probed(
    snapshot: &Snapshot,
    server: &ServerName,
    started: Option<Timestamp>,
    now: Timestamp,
) -> bool {
    let Some(status) = snapshot.observed.servers.get(server) else {
        return false;
    };
    let released = snapshot.fleet.released_at.get(server).copied();
    is_current(status, snapshot.fleet.stale_after(), released, started, now)
}

/// Returns whether there is no need to wait for a newer observation of `pool`.
///
/// A good result only has to be recent. A bad one counts only if it is from after `requested_at`.
fn is_pool_current(
    snapshot: &Snapshot,
    pool: &Pool,
    started: Option<Timestamp>,
    requested_at: Timestamp,
) -> bool {
    let fleet = &snapshot.fleet;
    let Some(status) = snapshot.observed.pools.get(&pool.name) else {
        // Not contacted yet. A pool that is still being created has no API.
        return snapshot
            .runs
            .values()
            .any(|run| run.is_open() && run.plan().request.pool() == Some(&pool.name));
    };

    // The operator may just have corrected a gate, or created its object.
    let health = PoolHealth::new(fleet, &snapshot.observed, pool, requested_at);
    let has_valid_gates = health
        .control_plane()
        .is_ok_and(|status| status.covers_gates(pool) && status.invalid_gate(pool).is_none());
    let is_newly_inspected = status
        .inspection
        .as_ref()
        .is_some_and(|inspection| requested_at < inspection.at);
    if !has_valid_gates && !is_newly_inspected {
        return false;
    }

    let Some(attempted_at) = status.last_attempt else {
        return false;
    };
    if requested_at < attempted_at {
        return true;
    }

    // A recorded API error may come from the previous captain, so wait for a new attempt.
    if status.error.is_some() {
        return false;
    }

    // A node may have failed since the previous captain exited.
    let is_from_this_captain = started.is_none_or(|started| started < attempted_at);
    is_from_this_captain && requested_at.duration_since(attempted_at) < fleet.stale_after()
}

/// Returns whether the last probe of a server can be used for planning.
///
/// Probes from before a run `released` the server or before the captain `started` are stale.
fn is_current(
    status: &ServerStatus,
    max_age: SignedDuration,
    released: Option<Timestamp>,
    started: Option<Timestamp>,
    now: Timestamp,
) -> bool {
    let is_recent = |at| now.duration_since(at) < max_age;
    released.max(started) < status.probed_at() && status.last_attempt.is_some_and(is_recent)
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan;
    use pooldeck_model::{
        ClusterStatus, ConnectError, ConnectErrorKind, cluster::control_plane::Inspection,
    };
    use pooldeck_sim::{Clock, fleet, populate::populate};
    use pooldeck_state::store::memory::MemoryStore;

    use super::*;

    #[test]
    fn pool_status_from_previous_captain_is_stale() {
        let now: Timestamp = "2026-12-24T02:00:00Z".parse().unwrap();
        let store = MemoryStore::new().unwrap();
        let mut fleet = fleet::generate(18, 1, Clock::starting(now, 1)).unwrap();
        let pools = populate(&mut fleet, &store).unwrap();
        let mut snapshot = Snapshot::read(&store).unwrap();
        let inspection = Inspection {
            at: now + 1.second(),
            result: Err("timed out".to_owned()),
        };
        let status = ClusterStatus {
            last_attempt: Some(now - 10.seconds()),
            inspection: Some(inspection.into()),
            ..ClusterStatus::default()
        };
        for pool in pools {
            snapshot.observed.pools.insert(pool.name, status.clone());
        }
        let waits = |started| Freshness::of(&snapshot, started, now).pools.is_some();
        assert!(waits(Some(now - 5.seconds())));
        assert!(!waits(Some(now - 20.seconds())) && !waits(None));
    }

    #[test]
    fn probe_from_previous_captain_is_stale() {
        let now: Timestamp = "2026-12-24T02:00:00Z".parse().unwrap();
        let ago = |seconds: i64| now - seconds.seconds();
        let status = |probed, error| ServerStatus {
            last_attempt: Some(ago(probed)),
            facts_at: Some(ago(probed)),
            error,
            ..ServerStatus::default()
        };
        let unreachable = || {
            Some(ConnectError::new(
                ConnectErrorKind::Unreachable,
                "Connection timed out",
                ago(60),
            ))
        };
        let (started, fresh) = (Some(ago(5)), SignedDuration::from_mins(3));
        assert!(!is_current(
            &status(20, unreachable()),
            fresh,
            None,
            started,
            now
        ));
        assert!(is_current(
            &status(4, unreachable()),
            fresh,
            None,
            started,
            now
        ));
        assert!(
            is_current(&status(20, unreachable()), fresh, None, None, now),
            "the same captain is still running"
        );
        assert!(!is_current(&status(20, None), fresh, None, started, now));
        assert!(is_current(&status(4, None), fresh, None, started, now));
        assert!(
            !is_current(&status(20, None), fresh, Some(ago(10)), None, now),
            "a run released the server after the probe"
        );
        let sampled = ServerStatus {
            last_attempt: Some(now),
            ..status(200, None)
        };
        assert!(is_current(&sampled, fresh, None, None, now));
        assert!(!is_current(&sampled, fresh, Some(ago(10)), None, now));
        assert!(!is_current(&status(181, None), fresh, None, None, now));
    }
}
