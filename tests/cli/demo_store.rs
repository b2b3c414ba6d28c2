//! The demo's store: contents, reuse and cleanup.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use pooldeck_model::{
    cluster::pool_usage::{Grouping, Metric},
    usage::{HistoryRange, Resource, UsageScope},
};
use pooldeck_planner::ops::Request;
use pooldeck_sim::demo::{Demo, DemoOptions, demo};
use pooldeck_state::store::{
    Store, StoreError, location::StoreLocation, snapshot::Snapshot, sqlite::SqliteStore,
};
use pooldeck_status::{FleetStatus, PoolState, pool_usage::UsageReport};

fn small() -> DemoOptions {
    DemoOptions {
        servers: 24,
        seed: 7,
    }
}

/// Waits until every server and pool has been observed, reading through a second connection.
fn observed_snapshot(demo: &Demo) -> Snapshot {
    let file = Path::new(demo.location.strip_prefix("sqlite:").unwrap());
    let other: Arc<dyn Store> = StoreLocation::Explicit(file.to_owned()).open().unwrap();
    let deadline = Instant::now() + Duration::from_mins(2);
    loop {
        let snapshot = Snapshot::read(other.as_ref()).unwrap();
        let reachable = snapshot
            .observed
            .pools
            .values()
            .filter(|pool| pool.error.is_none());
        let all = snapshot.observed.servers.len() == snapshot.fleet.servers.len();
        if all && !snapshot.fleet.servers.is_empty() && reachable.count() == 3 {
            return snapshot;
        }
        assert!(Instant::now() < deadline, "{:?}", snapshot.observed.pools);
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn demo_populates_and_removes_its_temporary_store() {
    let demo = demo(small(), None).unwrap();
    let snapshot = observed_snapshot(&demo);
    assert_eq!(snapshot.fleet.servers.len(), 24);
    let pools: Vec<&str> = snapshot
        .fleet
        .pools
        .keys()
        .map(pooldeck_model::PoolName::as_str)
        .collect();
    assert_eq!(pools, ["batch", "lab", "web"]);
    for pool in snapshot.fleet.pools.values() {
        let nodes = &snapshot.observed.pools[&pool.name].nodes;
        assert_eq!(nodes.len(), pool.members.len(), "{}", pool.name);
        let running = nodes
            .values()
            .filter(|node| node.ready && node.requested_millicores > 0);
        let down = usize::from(pool.name.as_str() == "lab");
        assert_eq!(running.count(), nodes.len() - down, "{nodes:?}");
    }
    let states = snapshot.fleet.servers.keys().map(|name| {
        let now = jiff::Timestamp::now();
        pooldeck_model::server_state(
            &snapshot.fleet,
            snapshot.observed.servers.get(name),
            name,
            now,
        )
        .label()
    });
    let states: std::collections::BTreeSet<&str> = states.collect();
    for state in ["ok", "spare", "in use", "foreign", "ineligible", "disabled"] {
        assert!(states.contains(state), "{state} is missing: {states:?}");
    }
    let file = Path::new(demo.location.strip_prefix("sqlite:").unwrap()).to_owned();
    drop(demo);
    assert!(!file.exists(), "{} is left", file.display());
}

#[test]
fn demo_reuses_its_store_and_rejects_a_real_one() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", dir.path().join("demo.db").display());
    let first = demo(small(), Some(&url)).unwrap();
    let before = observed_snapshot(&first).fleet;
    drop(first);
    let other = DemoOptions {
        servers: 100,
        seed: 9,
    };
    let again = demo(other, Some(&url)).unwrap();
    let after = observed_snapshot(&again).fleet;
    assert_eq!(after.pools, before.pools);
    assert_eq!(after.machines, before.machines);
    drop(again);

    let real = dir.path().join("real.db");
    let store = SqliteStore::open(&real).unwrap();
    let mut commit = pooldeck_state::store::Commit::default();
    commit
        .writes
        .insert("inventory".to_owned(), Some("{}".to_owned()));
    store.commit(&commit).unwrap();
    let refused = demo(small(), Some(&format!("sqlite:{}", real.display())));
    let Err(StoreError::InvalidLocation(reason)) = refused else {
        panic!("the demo accepted a real store");
    };
    assert!(reason.message.contains("is not a demo store"), "{reason}");
}

#[test]
fn demo_opens_with_usage_history_and_past_runs() {
    for (servers, runs) in [(6, 2), (12, 2), (24, 4)] {
        let demo = demo(DemoOptions { servers, seed: 7 }, None).unwrap();
        let now = jiff::Timestamp::now();
        let status = FleetStatus::new(Snapshot::read(&*demo.store).unwrap(), now);
        let busiest = status
            .pools
            .iter()
            .max_by_key(|it| it.usage.cpu.unwrap().percent());
        assert_eq!(busiest.unwrap().name.as_str(), "batch");
        assert_eq!(
            status.pool(&"web".parse().unwrap()).unwrap().state,
            PoolState::Ok
        );
        assert!(status.spare.count > 0);
        assert!(
            status
                .snapshot
                .observed
                .pools
                .values()
                .all(|it| it.pending == 0)
        );
        assert_eq!(status.zones(status.snapshot.fleet.servers.keys()).len(), 2);
        assert_eq!(status.runs.len(), runs);
        for run in status.snapshot.runs.values() {
            assert!(status.step_times.for_plan(run.plan()).is_some());
            if let Request::Resize(resize) = &run.plan().request {
                assert!(resize.add.is_empty() || !resize.shrink);
            }
        }
        for pool in &status.pools {
            let scope = UsageScope::Pool(pool.name.clone());
            let history = pooldeck_client::usage_history(&*demo.store, &scope).unwrap();
            let series = HistoryRange::ALL.map(|it| history.series(Resource::Cpu, it, now));
            assert_eq!(
                series.each_ref().map(|it| it.contains(&None)),
                [false, true, false]
            );
            let newest = series[0].last().unwrap().unwrap();
            assert!(newest.abs_diff(pool.usage.cpu.unwrap().percent()) < 15);

            let usage =
                pooldeck_client::pool_usage(&*demo.store, &pool.name, HistoryRange::Month).unwrap();
            let total = UsageReport::new(&usage, Grouping::Label, "team", now).total;
            let known = |metric| total.series(metric).into_iter().flatten().count();
            assert!(known(Metric::StorageRequested) >= 59);
            assert_eq!(known(Metric::CpuUsed) == 0, pool.name.as_str() == "lab");
        }
    }
}

#[test]
fn batch_has_a_control_plane_in_each_of_three_racks() {
    for servers in [DemoOptions::default().servers, 60] {
        let demo = demo(DemoOptions { servers, seed: 7 }, None).unwrap();
        let status = FleetStatus::new(observed_snapshot(&demo), jiff::Timestamp::now());
        let fleet = &status.snapshot.fleet;
        assert_eq!(fleet.servers.len(), servers);

        for (name, expected) in [("batch", 3), ("web", 1)] {
            let pool = &fleet.pools[name];
            let members = pool.members.keys();
            let control_planes = members.filter(|member| pool.is_control_plane(member));
            assert_eq!(status.zones(control_planes).len(), expected);
            assert_eq!(status.pool(&pool.name).unwrap().state, PoolState::Ok);
        }
    }
}
