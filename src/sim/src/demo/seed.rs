//! Fills a new demo store as if a captain had been running for a month.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use pooldeck_external::ssh;
use pooldeck_model::{
    AutomationMode, AutomationSettings, Bytes, Capacity, ConnectErrorKind, Fleet, Observed, Pool,
    Server, ServerStatus, host::packages::PackageReport, name::ScheduleName,
    pool::schedule::Schedule,
};
use pooldeck_state::store::{
    Commit, Store, StoreError, json,
    record::{InventoryRecord, ServerRecord, cache_key, key},
    snapshot::Snapshot,
};

use super::{past_incidents, past_pool_usage, past_runs, past_usage, site::OUTAGE_AGE};
use crate::{
    api,
    fleet::SimFleet,
    inspection,
    load::{LoadCurve, share},
    probe, proxmox,
    simulator::SimState,
    steps::packages,
};

/// Writes the inventory, observations, usage history and timeline, unless the store has been used.
pub fn seed(site: &SimFleet, store: &dyn Store) -> Result<(), StoreError> {
    if store.get(key::INVENTORY)?.is_some() {
        return Ok(());
    }

    let now = site.sim.clock.start();
    let mut fleet = Snapshot::read(store)?.fleet;
    fleet.servers.clone_from(&site.inventory);
    let mut commit = Commit::default();

    // Without a memory target, lowering the cores is enough to shrink the pool.
    if let Some(web) = fleet.pools.get_mut("web") {
        web.desired.memory = None;
    }
    for pool in fleet.pools.values_mut() {
        pool.settings.automation = automation(pool);
        if pool.name.as_str() == "lab" {
            pool.schedules.extend(class_schedule(pool, now));
        }
        commit
            .writes
            .insert(key::pool(&pool.name), Some(json(pool)?));
    }

    let mut cache = BTreeMap::new();
    let mut observed = Observed::default();
    site.sim.with(|world| {
        cache = past_usage::entries(world, &fleet);
        observe_servers(world, &fleet, &mut observed, &mut cache, &mut commit)?;
        observe_pools(world, &fleet, &mut observed, &mut cache)
    })?;

    let inventory = InventoryRecord {
        servers: site.inventory.clone(),
        proxmox: site
            .inventory
            .values()
            .next()
            .map(|server| proxmox::settings(server).into()),
        path: "simulated".to_owned(),
        loaded_at: Some(now),
        ..InventoryRecord::default()
    };
    commit
        .writes
        .insert(key::INVENTORY.to_owned(), Some(json(&inventory)?));
    past_incidents::record(&fleet, now, &mut commit)?;
    site.sim
        .with(|world| past_runs::record(world, fleet, observed, now, &mut commit))?;

    store.write_cache(&cache)?;
    store.commit(&commit)?;
    store.write_cache(&past_usage::request_entries(&Snapshot::read(store)?, now))
}

/// Adds each server's status to `observed` and `cache`, and pins new machine IDs in `commit`.
fn observe_servers(
    world: &mut SimState,
    fleet: &Fleet,
    observed: &mut Observed,
    cache: &mut BTreeMap<String, Option<String>>,
    commit: &mut Commit,
) -> Result<(), StoreError> {
    for (name, server) in &fleet.servers {
        let status = observe(world, server, fleet.pool_of(name)).unwrap_or_default();

        // The captain would pin each machine ID in a commit of its own.
        if !fleet.machines.contains_key(name) {
            let facts = status.facts.as_ref();
            let record = ServerRecord {
                machine: facts.and_then(|facts| facts.machine.clone()),
                hardware: facts
                    .map(|facts| facts.hardware.clone())
                    .unwrap_or_default(),
                ..ServerRecord::default()
            };
            commit
                .writes
                .insert(key::server(name), Some(json(&record)?));
        }

        cache.insert(cache_key::server(name), Some(json(&status)?));
        observed.servers.insert(name.clone(), status);
    }
    Ok(())
}

/// Adds each running cluster's status to `observed` and `cache`, and its usage history to `cache`.
fn observe_pools(
    world: &SimState,
    fleet: &Fleet,
    observed: &mut Observed,
    cache: &mut BTreeMap<String, Option<String>>,
) -> Result<(), StoreError> {
    for (name, pool) in &fleet.pools {
        let Some(id) = world.cluster_of(name.as_str()) else {
            continue;
        };
        let cluster = &world.clusters[&id];
        cache.extend(past_pool_usage::entries(world, pool, cluster)?);

        let mut status = api::status(cluster, true, world.now());
        status.inspection = inspection::of(world, pool);
        cache.insert(cache_key::pool(name), Some(json(&status)?));
        // The past runs are planned from this status, and had their workloads checked.
        observed
            .pools
            .insert(name.clone(), status.with_passed_checks(world.now()));
    }
    Ok(())
}

/// Returns the schedule of a weekday class that needs about two more workers. Its term starts in two
/// days, so that the demo begins in the same state at any time.
fn class_schedule(pool: &Pool, now: jiff::Timestamp) -> Option<(ScheduleName, Schedule)> {
    let largest = pool
        .workload_nodes()
        .map(|(_, capacity)| capacity.cores)
        .max()?;
    let pods = (pool.capacity().cores + largest) / 10 * 10;

    let schedule = Schedule {
        during: Some("Mon-Fri 08:00-18:00 UTC".parse().ok()?),
        from: jiff::Timestamp::from_second((now.as_second() / 86_400 + 2) * 86_400).ok(),
        fit: Some(format!("{}x1,2GiB", pods.max(10)).parse().ok()?),
        ..Schedule::default()
    };
    Some(("class".parse().ok()?, schedule))
}

/// Returns a pool's automation settings. The delays are short enough to show a heal and a scale-up in
/// the first minute.
fn automation(pool: &Pool) -> AutomationSettings {
    let defaults = AutomationSettings::default();
    let cores = pool.capacity().cores;

    match pool.name.as_str() {
        "lab" => AutomationSettings {
            auto_heal: AutomationMode::Auto,
            heal_after: SignedDuration::from_secs(15),
            ..defaults
        },
        "batch" => AutomationSettings {
            autoscale: AutomationMode::Auto,
            min: Capacity::new(cores, Bytes(0)),
            max: Capacity::new(cores * 2, Bytes(0)),
            // Keeps the pool from shrinking back to the size at which it was overloaded.
            headroom: 10,
            scale_down_unneeded_time: SignedDuration::from_secs(30),
            // Leaves time to look at the effect of a manual resize.
            scale_down_delay_after_add: SignedDuration::from_mins(5),
            ..defaults
        },
        _ => defaults,
    }
}

/// Returns the server's status at the start of the demo.
fn observe(world: &mut SimState, server: &Server, pool: Option<&Pool>) -> Option<ServerStatus> {
    let now = world.clock.start();
    let host = world.machines.get(&server.name)?;
    let curve = LoadCurve::of(world, host);
    let is_down = !host.power;
    let last_seen = if is_down { now - OUTAGE_AGE } else { now };

    let packages = pool.map(|pool| {
        let version = pool
            .is_control_plane(&server.name)
            .then_some(pool.version.as_str());
        PackageReport::parse(&packages::report_text(host, version), last_seen).into()
    });

    let output = probe::text(world, &server.name, last_seen);
    let (facts, mut usage) = ssh::probe::parse(&output.text, last_seen).ok()?;
    usage.cpu = Some(share(
        u64::from(facts.capacity.cores) * 1000,
        curve.at(last_seen, now).0,
    ));

    let error = || ssh::transport_error(server, ConnectErrorKind::Unreachable, "simulated");
    Some(ServerStatus {
        last_attempt: Some(now),
        last_seen: Some(last_seen),
        facts_at: Some(last_seen),
        error: is_down.then(|| error().since(last_seen)),
        overloaded_since: None,
        host_key: output.host_key,
        facts: Some(facts),
        usage: Some(usage),
        preflight: None,
        discovery: None,
        sources: None,
        evidence: None,
        packages,
    })
}
