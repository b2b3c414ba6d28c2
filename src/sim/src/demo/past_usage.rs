//! Generates 30 days of usage history from the curves that the simulated probes follow.

use std::{collections::BTreeMap, ops::Range};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Fleet, Role,
    usage::{HistoryRange, Ratio, UsageHistory, UsageScope, Utilization},
};
use pooldeck_state::store::{snapshot::Snapshot, usage};
use pooldeck_status::PoolResources;

use super::{
    past_incidents::{POWER_FAILURE, failed_worker},
    site::OUTAGE_AGE,
};
use crate::{
    host::SimHost,
    load::{LoadCurve, share},
    simulator::SimState,
};

/// The ages at which no captain was running.
pub const GAP: Range<SignedDuration> =
    SignedDuration::from_hours(15)..SignedDuration::from_hours(17);

/// Returns the cache entries of every scope.
pub fn entries(world: &SimState, fleet: &Fleet) -> BTreeMap<String, Option<String>> {
    let enabled = fleet.servers.values().filter(|server| server.enabled);
    let hosts = enabled.filter_map(|server| world.machines.get(&server.name));
    let mut entries = usage::entries(&UsageScope::Fleet, &history(world, hosts, None));

    for pool in fleet.pools.values() {
        let hosts = pool
            .with_role(Role::Worker)
            .filter_map(|(name, _)| world.machines.get(name));
        entries.extend(usage::entries(
            &UsageScope::Pool(pool.name.clone()),
            &history(world, hosts, None),
        ));
    }

    // Hosts with the same curve and power state share one history.
    let mut by_curve = BTreeMap::new();
    for (name, host) in &world.machines {
        let history = by_curve
            .entry((LoadCurve::of(world, host), host.power))
            .or_insert_with(|| history(world, [host], None));
        entries.extend(usage::entries(&UsageScope::Server(name.clone()), history));
    }

    // This worker's history has a gap, so it replaces the shared one.
    if let Some((name, host)) =
        failed_worker(fleet).and_then(|name| world.machines.get_key_value(name))
    {
        let history = history(world, [host], Some(&POWER_FAILURE));
        entries.extend(usage::entries(&UsageScope::Server(name.clone()), &history));
    }
    entries
}

/// Returns the combined history of `hosts`, without the samples whose age is in `outage`.
fn history<'a>(
    world: &SimState,
    hosts: impl IntoIterator<Item = &'a SimHost>,
    outage: Option<&Range<SignedDuration>>,
) -> UsageHistory {
    let usage_at = usage_by_age(world, hosts);
    let ages = sample_ages().filter(|(age, _)| outage.is_none_or(|outage| !outage.contains(age)));

    let mut history = UsageHistory::default();
    for (age, interval) in ages {
        history.record(world.clock.start() - age, usage_at(age), interval);
    }
    history
}

/// Returns a function that gives the combined usage of `hosts` at an age.
pub fn usage_by_age<'a>(
    world: &SimState,
    hosts: impl IntoIterator<Item = &'a SimHost>,
) -> impl Fn(SignedDuration) -> Utilization {
    // Sum the capacities by curve and power state, so that no curve is evaluated once per host.
    let mut capacities = BTreeMap::<_, [u64; 3]>::new();
    for host in hosts {
        let [cpu, memory, disk] = capacities
            .entry((LoadCurve::of(world, host), host.power))
            .or_default();
        *cpu += u64::from(host.hardware.capacity.cores) * 1000;
        *memory += host.hardware.capacity.memory.0;
        *disk += host.hardware.disk.0;
    }

    let now = world.clock.start();
    move |age| {
        // A host that is off now was running until `OUTAGE_AGE` ago.
        let up = capacities
            .iter()
            .filter(|((_, power), _)| *power || OUTAGE_AGE < age);
        let usage = up.map(|((curve, _), [millicores, bytes, disk])| {
            let (cpu, memory) = curve.at(now - age, now);
            let ratio = |total: &u64, fraction| Ratio::new(share(*total, fraction), *total);
            Utilization {
                cpu: ratio(millicores, cpu),
                memory: ratio(bytes, memory),
                // Disks fill by about a quarter of their current usage per month.
                disk: ratio(disk, curve.disk() * (1.0 - age.as_secs_f64() / 1e7)),
            }
        });
        usage.sum()
    }
}

/// Returns the cache entries of each pool's requests, which have always been what they are now.
pub fn request_entries(snapshot: &Snapshot, now: Timestamp) -> BTreeMap<String, Option<String>> {
    let mut entries = BTreeMap::new();
    for (name, pool) in &snapshot.fleet.pools {
        let cluster = snapshot.observed.pools.get(name);
        let requests = PoolResources::of(snapshot, pool, cluster, now).requests();

        let mut history = UsageHistory::default();
        for (age, interval) in sample_ages() {
            history.record(now - age, requests, interval);
        }
        entries.extend(usage::entries(
            &UsageScope::Requests(name.clone()),
            &history,
        ));
    }
    entries
}

/// Returns each sample's age and interval, oldest first: one for every point of every range.
fn sample_ages() -> impl Iterator<Item = (SignedDuration, SignedDuration)> {
    let mut ages = BTreeMap::new();
    for step in HistoryRange::ALL.map(HistoryRange::step) {
        for point in 0..=i32::from(HistoryRange::POINTS) {
            ages.entry(step * point).or_insert(step);
        }
    }
    ages.into_iter().rev().filter(|(age, _)| !GAP.contains(age))
}
