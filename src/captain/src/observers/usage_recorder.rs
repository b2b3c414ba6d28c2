//! Records the usage history of servers, pools and the fleet.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    PoolName, ServerName,
    cluster::pool_usage::UsageSample,
    usage::{HistoryRange, Resource, UsageHistory, UsageScope, Utilization},
};
use pooldeck_state::{
    store,
    store::{Revision, Store, StoreError, snapshot::Snapshot},
};
use pooldeck_status::PoolResources;

use crate::{cache_writer::CacheWriter, captain_state::CaptainState};

/// How often pool and fleet totals are sampled. Servers are sampled on every probe.
const TOTALS_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
const SAVE_INTERVAL: SignedDuration = HistoryRange::Hour.step();

/// All histories, of about 1.5 kB each.
pub struct UsageRecorder {
    scopes: BTreeMap<UsageScope, Recording>,
    totals_sampled_at: Timestamp,
    pruned_at: Option<Revision>,
}

#[derive(Default)]
struct Recording {
    history: UsageHistory,
    saved_at: Timestamp,
    /// Whether the last saved sample had a CPU value.
    was_known: bool,
}

impl UsageRecorder {
    /// Continues the histories that are in the store.
    pub fn load(store: &dyn Store, now: Timestamp) -> Result<Self, StoreError> {
        let mut scopes = BTreeMap::new();
        for (scope, history) in store::usage::read_all(store)? {
            let recording = Recording {
                history,
                ..Recording::default()
            };
            scopes.insert(scope, recording);
        }

        Ok(Self {
            scopes,
            // Gives the first probes time to replace the previous captain's observations.
            totals_sampled_at: now,
            pruned_at: None,
        })
    }

    /// Samples a server that has just been probed.
    pub fn sample_server(
        &mut self,
        snapshot: &Snapshot,
        name: &ServerName,
        cache: &mut CacheWriter,
        now: Timestamp,
    ) {
        let fleet = &snapshot.fleet;
        // The server may have left the inventory during the probe.
        if fleet.servers.contains_key(name)
            && let Some(status) = snapshot.observed.servers.get(name)
        {
            let interval = fleet.sample_interval();
            let usage = Utilization::of_server(status, now);
            self.record(
                &UsageScope::Server(name.clone()),
                usage,
                interval,
                cache,
                now,
            );
        }
    }

    /// Samples the pools and the fleet if that is due.
    pub fn sample_totals(&mut self, snapshot: &Snapshot, cache: &mut CacheWriter, now: Timestamp) {
        if now.duration_since(self.totals_sampled_at).abs() < TOTALS_INTERVAL {
            return;
        }
        self.totals_sampled_at = now;

        let Snapshot {
            fleet, observed, ..
        } = snapshot;
        let usage = Utilization::of_fleet(fleet, observed, now);
        self.record(&UsageScope::Fleet, usage, TOTALS_INTERVAL, cache, now);
        for pool in fleet.pools.values() {
            let cluster = pooldeck_status::current_cluster(snapshot, &pool.name, now);
            let resources = PoolResources::of(snapshot, pool, cluster, now);
            for (scope, usage) in [
                (UsageScope::Pool(pool.name.clone()), resources.usage),
                (
                    UsageScope::Requests(pool.name.clone()),
                    resources.requests(),
                ),
            ] {
                self.record(&scope, usage, TOTALS_INTERVAL, cache, now);
            }
        }
    }

    /// Deletes the history of pools and servers that no longer exist. A server gets a day's grace,
    /// because it may have left the inventory by mistake.
    pub fn prune(&mut self, snapshot: &Snapshot, cache: &mut CacheWriter, now: Timestamp) {
        if self.pruned_at == Some(snapshot.revision) {
            return;
        }
        self.pruned_at = Some(snapshot.revision);

        let obsolete = self.scopes.extract_if(.., |scope, recording| {
            if scope.exists_in(&snapshot.fleet) {
                return false;
            }
            if !matches!(scope, UsageScope::Server(_)) {
                return true;
            }
            let last_day = recording
                .history
                .series(Resource::Memory, HistoryRange::Day, now);
            last_day.iter().all(Option::is_none)
        });
        for (scope, _) in obsolete {
            cache.delete_usage(&scope);
        }
    }

    /// Adds a sample to a history, and buffers that history for the store if a save is due.
    fn record(
        &mut self,
        scope: &UsageScope,
        usage: Utilization,
        interval: SignedDuration,
        cache: &mut CacheWriter,
        now: Timestamp,
    ) {
        let recording = self.scopes.entry(scope.clone()).or_default();
        recording.history.record(now, usage, interval);

        // Readers extend the last saved sample to the present, so save both ends of a gap at once.
        let is_known = usage.cpu.is_some();
        if is_known != recording.was_known
            || now.duration_since(recording.saved_at).abs() >= SAVE_INTERVAL
        {
            recording.saved_at = now;
            recording.was_known = is_known;
            cache.usage(scope, &recording.history);
        }
    }
}

/// Adds a sample of a pool's workloads to their history. If the store cannot be read, the sample is
/// dropped.
pub fn record_workloads(
    state: &CaptainState,
    pool: &PoolName,
    sample: UsageSample,
    cache: &mut CacheWriter,
    now: Timestamp,
) {
    let sample = UsageSample { at: now, ..sample };
    // The pool may have been destroyed while the sample was in the channel.
    if state.snapshot.fleet.pools.contains_key(pool)
        && let Ok(entries) = store::pool_usage::record(&*state.store, pool, sample)
    {
        cache.extend(entries);
    }
}
