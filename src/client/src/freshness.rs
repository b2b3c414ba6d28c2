//! Waits until the captain's observations are recent enough to plan with.

use std::{
    thread,
    time::{Duration, Instant},
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    ServerName, ServerStatus, cluster::control_plane::ControlPlaneStatus, health::PoolHealth,
};
use pooldeck_planner::plan::format::list;
use pooldeck_state::{
    status::FleetStatus,
    store::{
        Store, StoreError,
        snapshot::{Snapshot, SnapshotReader},
    },
};

use crate::{OpenStore, POLL_INTERVAL};

/// Exceeds the captain's SSH connect timeout (15 s) plus the time to store the result.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Allows for an SSH login and the first Kubernetes list request on a busy machine.
const API_TIMEOUT: Duration = Duration::from_mins(1);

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
        let freshness = Freshness::of(reader.snapshot(), started, requested_at);
        let servers = freshness
            .servers
            .as_ref()
            .filter(|_| since.elapsed() <= PROBE_TIMEOUT);
        let Some(missing) = servers.or(freshness.pools.as_ref()) else {
            break;
        };
        on_wait(missing);
        thread::sleep(POLL_INTERVAL);
        let current = store.version()?;
        if std::mem::replace(&mut version, current) != current {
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
    let deadline = Instant::now() + Duration::from_secs(2);
    loop {
        let status = opened.status()?;
        let complete = status
            .servers
            .iter()
            .filter(|row| is_selected(&row.name))
            .all(|row| {
                let observed = status.snapshot.observed.servers.get(&row.name);
                observed.is_some_and(|it| it.probed_at() >= Some(since))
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
        let probed = |name| {
            let released = fleet.released_at.get(name).copied();
            let fresh = fleet.stale_after();
            let status = snapshot.observed.servers.get(name);
            status.is_some_and(|status| is_current(status, fresh, released, started, requested_at))
        };
        let inventory_loaded =
            snapshot.inventory.loaded_at.is_some() || !snapshot.inventory.errors.is_empty();
        // A recorded API error may come from the previous captain, so wait for a new attempt.
        let contacted = |pool| {
            let Some(status) = snapshot.observed.pools.get(pool) else {
                // Not contacted yet. A pool that is still being created has no API.
                let mut runs = snapshot.runs.values();
                return runs.any(|run| run.is_open() && run.plan().request.pool() == Some(pool));
            };
            // A node may have failed since the previous captain exited.
            let fresh =
                |at| started < Some(at) && requested_at.duration_since(at) < fleet.stale_after();
            let health =
                PoolHealth::new(fleet, &snapshot.observed, &fleet.pools[pool], requested_at);
            let inspected_at = status.inspection.as_ref().map(|it| it.at);
            // The operator may just have corrected a gate, or created its object.
            let has_valid_gates = |status: &ControlPlaneStatus| {
                status.covers_gates(&fleet.pools[pool])
                    && status.invalid_gate(&fleet.pools[pool]).is_none()
            };
            let is_inspected = health.control_plane().is_ok_and(has_valid_gates)
                || Some(requested_at) < inspected_at;
            is_inspected
                && (Some(requested_at) < status.last_attempt
                    || status.error.is_none() && status.last_attempt.is_some_and(fresh))
        };
        let servers: Vec<_> = snapshot
            .inventory
            .servers
            .keys()
            .filter(|it| !probed(*it))
            .collect();
        let pools: Vec<_> = fleet
            .pools
            .values()
            .filter(|pool| !fleet.is_shut_down(pool))
            .map(|pool| &pool.name)
            .filter(|name| !contacted(*name))
            .collect();
        Self {
            servers: if inventory_loaded {
                (!servers.is_empty()).then(|| format!("SSH probes of {}", list(&servers, 3)))
            } else {
                Some("the captain to load the inventory".to_owned())
            },
            pools: (!pools.is_empty())
                .then(|| format!("the Kubernetes API of {}", list(&pools, 3))),
        }
    }
}

/// Returns whether the last probe of a server can be used for planning.
///
/// Probes from before a run `released` the server or before the captain `started` are stale.
fn is_current(
    status: &ServerStatus,
    fresh: SignedDuration,
    released: Option<Timestamp>,
    started: Option<Timestamp>,
    now: Timestamp,
) -> bool {
    let is_recent = |at| now.duration_since(at) < fresh;
    released.max(started) < status.probed_at() && status.last_attempt.is_some_and(is_recent)
}

#[cfg(test)]
mod tests {
    use jiff::ToSpan;

    use super::*;
    use pooldeck_model::{
        ClusterStatus, ConnectError, ConnectErrorKind, cluster::control_plane::Inspection,
    };
    use pooldeck_sim::{Clock, fleet, populate::populate};
    use pooldeck_state::store::memory::MemoryStore;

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
