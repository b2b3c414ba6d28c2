//! A typed, in-memory view of the whole store that can be refreshed incrementally.
//!
//! A snapshot is never written back; changes go through a [`Commit`].
//!
//! Most records are decoded into a field of their own. A run is rebuilt by applying its events in
//! order, and most of [`Snapshot::fleet`] is derived from several kinds of records.
//!
//! A value that cannot be decoded fails the read, with three exceptions: a run is listed in
//! [`Snapshot::unreadable_runs`], a command is omitted, and a cache entry counts as missing.

use std::{collections::BTreeMap, panic::resume_unwind, thread};

use jiff::Timestamp;
use pooldeck_model::{
    ConnectErrorKind, Diagnostic, Fleet, Observed, Pool, PoolName, RunId, Server, ServerName,
    auth::{access::GrantRecord, tenancy::Scope, token::Token},
    cluster::unavailable_workload::Disruption,
    host::vm::{Vm, VmPhase},
    name::TokenName,
};
use pooldeck_planner::plan::OnCancel;
use serde::de::DeserializeOwned;

use super::{
    Commit, Lease, Revision, Store, StoreError, Versioned,
    audit::AuditEntry,
    command::Command,
    failover::{FailoverRecord, HostRole},
    heartbeat::CaptainStatus,
    incident::Incident,
    kind::RecordKind,
    metadata::{Acknowledged, AlertId},
    record::{EmergencyStop, InventoryRecord, RecoveryRecord, ServerRecord, cache_key, key},
};
use crate::run::{Event, Run, RunRecord};

/// The store's contents at one revision.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// Desired state: the inventory joined with pools and server records.
    pub fleet: Fleet,
    /// Observed state from probes and Kubernetes watches.
    pub observed: Observed,
    /// Open and finished runs, oldest first.
    pub runs: BTreeMap<RunId, Run>,
    /// Stored size of each run's record and events.
    pub run_bytes: BTreeMap<RunId, usize>,
    /// Runs with a record or an event that cannot be decoded, each with the error. They are not in
    /// `runs`, and keep their servers reserved until `run cancel` discards them.
    pub unreadable_runs: BTreeMap<RunId, String>,
    /// Pending and completed commands, by store key. Those that cannot be decoded are omitted.
    pub commands: BTreeMap<String, Command>,
    /// Stored size of each command, including those that cannot be decoded.
    pub command_bytes: BTreeMap<String, usize>,
    pub inventory: InventoryRecord,
    pub records: BTreeMap<ServerName, ServerRecord>,
    /// The VMs that pooldeck has created. Ready ones are also servers of `fleet`.
    pub vms: BTreeMap<ServerName, Vm>,
    /// The captain's latest heartbeat.
    pub captain: Option<CaptainStatus>,
    /// The current or most recent lease.
    pub lease: Option<Lease>,
    /// Set while an emergency stop is in effect.
    pub stop: Option<EmergencyStop>,
    /// Set if the store was rebuilt by `pooldeck recover`.
    pub recovered: Option<RecoveryRecord>,
    /// The hosts of all captains and of the store itself.
    pub failover: FailoverRecord,
    pub acknowledged: BTreeMap<AlertId, Acknowledged>,
    pub audit_log: BTreeMap<String, AuditEntry>,
    /// Ongoing and past outages, reboots and alerts, in the order of their recording.
    pub incidents: BTreeMap<String, Incident>,
    /// API tokens, including expired ones.
    pub tokens: BTreeMap<TokenName, Token>,
    /// When each pool's last downloaded admin kubeconfig expires.
    pub kubeconfigs: BTreeMap<PoolName, Timestamp>,
    /// The grants that may exist in a cluster, by ID.
    pub grants: BTreeMap<String, GrantRecord>,
    /// The store's location, for display.
    pub location: String,
    /// The latest commit included.
    pub revision: Revision,
    /// Revision of every durable key.
    pub revisions: BTreeMap<String, Revision>,
}

impl Snapshot {
    /// Returns whether the server gets a sudo password, and sudo was denied at its last probe.
    pub fn is_sudo_password_refused(&self, name: &ServerName) -> bool {
        let server = self.fleet.servers.get(name);
        let error = self
            .observed
            .servers
            .get(name)
            .and_then(|status| status.error.as_ref());
        server.is_some_and(|server| server.effective_access().sudo_password)
            && error.is_some_and(|error| error.kind == ConnectErrorKind::SudoRefused)
    }

    /// Reads the durable records and the cache.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or a record other than a run or a command cannot be decoded.
    pub fn read(store: &dyn Store) -> Result<Self, StoreError> {
        let mut snapshot = Self::read_durable(store)?;
        snapshot.load_cache(store)?;
        Ok(snapshot)
    }

    pub(super) fn load_cache(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        for (name, text) in status_entries(store)? {
            self.load_cache_entry(&name, Some(&text));
        }
        Ok(())
    }

    /// Reads the durable records, without observations.
    pub fn read_durable(store: &dyn Store) -> Result<Self, StoreError> {
        // Read the revision first, so that the next refresh picks up a concurrent commit.
        let revision = store.revision()?;
        let durable = store.list("")?;
        let mut snapshot = Self {
            lease: store.lease()?,
            revision,
            ..Self::empty(store)
        };

        // Key order puts a run's record before its events.
        for (name, versioned) in durable {
            snapshot.apply_record(&name, Some(&versioned.value), versioned.revision)?;
        }
        snapshot.rebuild_fleet();
        Ok(snapshot)
    }

    /// Applies the writes of the commit that directly follows this snapshot's revision.
    pub fn apply_commit(
        &mut self,
        writes: &BTreeMap<String, Option<String>>,
    ) -> Result<(), StoreError> {
        self.revision += 1;
        for (name, value) in writes {
            self.apply_record(name, value.as_deref(), self.revision)?;
        }
        self.update_fleet(writes.keys());
        Ok(())
    }

    /// Derives [`Snapshot::fleet`] again, as far as it depends on the `changed` keys.
    fn update_fleet<'a>(&mut self, mut changed: impl Iterator<Item = &'a String> + Clone) {
        // Most commits only add commands or run events, and a large fleet takes long to rebuild.
        if changed.clone().any(|name| affects_fleet(name)) {
            self.rebuild_fleet();
        } else if changed.any(|name| name.starts_with(key::RUNS)) {
            self.index_runs();
        }
    }

    /// Derives the parts of [`Snapshot::fleet`] that depend on the state of runs.
    fn index_runs(&mut self) {
        self.fleet.open_runs = self
            .runs
            .iter()
            .filter_map(|(id, run)| Some((*id, run.as_open()?)))
            .collect();
        self.fleet.replaced_control_planes = self.find_replaced_control_planes();
    }

    /// Returns the control planes that a restore replaces and that still have the old cluster's data.
    fn find_replaced_control_planes(&self) -> BTreeMap<ServerName, RunId> {
        let mut replaced = BTreeMap::new();
        for run in self.runs.values() {
            let policy = &run.plan().policy;

            // Only a clean server joins a pool.
            for name in &policy.joining {
                replaced.remove(name);
            }

            // A restore that ended before it changed the cluster has replaced nothing.
            let is_restore = policy.on_cancel == OnCancel::Halt;
            if !is_restore || !(run.is_open() || run.halts_on_cancel()) {
                continue;
            }
            for name in &run.plan().control_planes {
                replaced.remove(name);
            }
            for name in &policy.leaving {
                replaced.insert(name.clone(), run.id());
            }
        }

        let fleet = &self.fleet;
        replaced.retain(|name, _| {
            fleet.pending_cleanups.contains_key(name) || fleet.pool_of(name).is_some()
        });
        replaced
    }

    /// Decodes the durable record with the key `name` into its field; `None` deletes it. Unknown keys
    /// are ignored. The derived parts of [`Snapshot::fleet`] are not updated.
    pub fn apply_record(
        &mut self,
        name: &str,
        value: Option<&str>,
        revision: Revision,
    ) -> Result<(), StoreError> {
        if value.is_some() {
            self.revisions.insert(name.to_owned(), revision);
        } else {
            self.revisions.remove(name);
        }

        let Some((kind, rest)) = RecordKind::of(name) else {
            return Ok(());
        };

        let fleet = &mut self.fleet;
        match kind {
            RecordKind::Inventory => {
                self.inventory = decode_optional(name, value)?.unwrap_or_default();
            }
            RecordKind::Stop => self.stop = decode_optional(name, value)?,
            RecordKind::Settings => {
                fleet.settings = decode_optional(name, value)?.unwrap_or_default();
            }
            RecordKind::Addons => fleet.addons = decode_optional(name, value)?.unwrap_or_default(),
            RecordKind::Failover => {
                self.failover = decode_optional(name, value)?.unwrap_or_default();
            }
            RecordKind::Recovered => self.recovered = decode_optional(name, value)?,
            RecordKind::Server => apply(&mut self.records, name, rest, value)?,
            RecordKind::Vm => apply(&mut self.vms, name, rest, value)?,
            RecordKind::Pool => apply(&mut fleet.pools, name, rest, value)?,
            RecordKind::Command => {
                // A command that cannot be decoded is omitted, but its size is still recorded.
                let command = decode_optional(name, value).unwrap_or_default();
                set(&mut self.commands, name.to_owned(), command);
                set(
                    &mut self.command_bytes,
                    name.to_owned(),
                    value.map(str::len),
                );
            }
            RecordKind::Maintenance => apply(&mut fleet.maintenance_windows, name, rest, value)?,
            RecordKind::Quarantine => apply(&mut fleet.quarantined, name, rest, value)?,
            RecordKind::Acknowledged => apply(&mut self.acknowledged, name, rest, value)?,
            RecordKind::Audit => apply(&mut self.audit_log, name, rest, value)?,
            RecordKind::Incident => apply(&mut self.incidents, name, rest, value)?,
            RecordKind::Token => apply(&mut self.tokens, name, rest, value)?,
            RecordKind::Quota => apply(&mut fleet.quotas, name, rest, value)?,
            RecordKind::Kubeconfig => apply(&mut self.kubeconfigs, name, rest, value)?,
            RecordKind::Grant => apply(&mut self.grants, name, rest, value)?,
            RecordKind::Run => self.apply_run_entry(name, rest, value)?,
            // The others are read where they are used, or are in the cache.
            _ => (),
        }
        Ok(())
    }

    /// Applies a run's record or one of its events, and marks the run as unreadable if that fails.
    /// `rest` is the key `name` without its kind: `RUN` or `RUN/event/NUMBER`.
    fn apply_run_entry(
        &mut self,
        name: &str,
        rest: &str,
        value: Option<&str>,
    ) -> Result<(), StoreError> {
        let (number, is_event) = match rest.split_once("/event/") {
            Some((number, _)) => (number, true),
            None => (rest, false),
        };
        let Ok(id) = number.parse().map(RunId) else {
            return Err(decode_error(name, "invalid run number"));
        };

        let applied = if is_event {
            self.apply_run_event(id, name, value)
        } else {
            self.apply_run_record(id, name, value)
        };

        if let Err(error) = applied {
            // The later events depend on this entry, so none of the run's state can be trusted. They
            // will fail too, which is why only the first cause is kept.
            self.runs.remove(&id);
            let cause = Diagnostic::from(error).summary();
            self.unreadable_runs.entry(id).or_insert(cause);
        }
        Ok(())
    }

    /// Replaces a run with the state in its record, before any event. `None` deletes the run.
    fn apply_run_record(
        &mut self,
        id: RunId,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), StoreError> {
        self.unreadable_runs.remove(&id);

        let record: Option<RunRecord> = decode_optional(name, value)?;
        set(&mut self.runs, id, record.map(Run::new));
        set(&mut self.run_bytes, id, value.map(str::len));
        Ok(())
    }

    /// Advances a run by one event. The deletion of an event has no effect.
    fn apply_run_event(
        &mut self,
        id: RunId,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), StoreError> {
        let Some(text) = value else {
            return Ok(());
        };
        let event: Event = decode(name, text)?;
        let Some(run) = self.runs.get_mut(&id) else {
            return Err(decode_error(name, "event without a run"));
        };

        run.apply(&event)
            .map_err(|error| decode_error(name, &error.to_string()))?;
        *self.run_bytes.entry(id).or_default() += text.len();
        Ok(())
    }

    /// Like [`Self::apply_cache_entry`], but an entry that cannot be decoded counts as missing. The
    /// next observation replaces it.
    fn load_cache_entry(&mut self, name: &str, text: Option<&str>) {
        if self.apply_cache_entry(name, text).is_err() {
            drop(self.apply_cache_entry(name, None));
        }
    }

    /// Returns the highest run number that has been used, including those from before a recovery.
    pub fn last_run(&self) -> RunId {
        let readable = self.runs.keys().next_back().copied();
        let unreadable = self.unreadable_runs.keys().next_back().copied();
        let recovered = self.recovered.as_ref().map(|record| record.run);
        readable.max(unreadable).max(recovered).unwrap_or(RunId(0))
    }

    /// Applies one cache entry (server status, cluster status or heartbeat); `None` deletes it.
    pub fn apply_cache_entry(&mut self, name: &str, text: Option<&str>) -> Result<(), StoreError> {
        let observed = &mut self.observed;
        match RecordKind::of(name) {
            Some((RecordKind::Server, rest)) => apply(&mut observed.servers, name, rest, text)?,
            Some((RecordKind::Pool, rest)) => apply(&mut observed.pools, name, rest, text)?,
            Some((RecordKind::Bmc, rest)) => apply(&mut observed.bmcs, name, rest, text)?,
            Some((RecordKind::Captain, "")) => self.captain = decode_optional(name, text)?,
            _ => (),
        }
        Ok(())
    }

    /// Joins the inventory, VMs, pools and server records into [`Snapshot::fleet`]. A member that was
    /// removed from the inventory keeps its last known entry.
    pub(super) fn rebuild_fleet(&mut self) {
        let mut servers = self.inventory.servers.clone();
        servers.extend(
            self.vm_servers()
                .map(|server| (server.name.clone(), server)),
        );
        self.fleet.servers = servers;
        self.disable_own_hosts();
        self.keep_unlisted_servers();

        self.fleet.scopes = self.tokens.values().filter_map(Scope::of).collect();
        self.fleet.read_scopes = self
            .tokens
            .values()
            .filter_map(Scope::readable_by)
            .collect();
        self.fleet.name = self.inventory.name().map(str::to_owned);

        self.index_server_records();
        self.keep_sudo_for_servers_in_use();
        self.fleet.find_duplicates();
        self.index_runs();
    }

    /// Disables the servers that run a captain or the store's etcd, so that no pool gets them.
    fn disable_own_hosts(&mut self) {
        for name in self.inventory.servers.keys().chain(self.vms.keys()) {
            if self.host_role(name).is_some()
                && let Some(server) = self.fleet.servers.get_mut(name)
            {
                server.keeps_sudo_password |= server.enabled;
                server.enabled = false;
            }
        }
    }

    /// Adds the servers that are still in use, but that the inventory no longer lists.
    fn keep_unlisted_servers(&mut self) {
        for (name, record) in &self.records {
            let in_use = record.pending_cleanup.is_some()
                || record.busy.is_some()
                || self.fleet.pool_of(name).is_some();
            if in_use && let Some(last) = &record.last_inventory_entry {
                // Keep it reachable so that it can be removed, but never select it again.
                self.fleet
                    .servers
                    .entry(name.clone())
                    .or_insert_with(|| Server {
                        enabled: false,
                        ..last.clone()
                    });
            }
        }
    }

    /// Lets disabled servers that are still in use keep their sudo password. The captain needs root
    /// to watch a pool and to clean a server, and these servers have received the password before.
    fn keep_sudo_for_servers_in_use(&mut self) {
        let fleet = &mut self.fleet;
        let in_use = fleet
            .pools
            .values()
            .flat_map(|pool| pool.members.keys())
            .chain(fleet.busy.keys())
            .chain(fleet.pending_cleanups.keys());

        for name in in_use {
            if let Some(server) = fleet.servers.get_mut(name)
                && !server.enabled
            {
                server.keeps_sudo_password = true;
            }
        }
    }

    /// Copies the server records into the fleet, which has a separate map for each of their fields.
    fn index_server_records(&mut self) {
        let fleet = &mut self.fleet;
        fleet.generations.clear();
        fleet.machines.clear();
        fleet.pending_cleanups.clear();
        fleet.busy.clear();
        fleet.updates_due.clear();
        fleet.failed_updates.clear();
        fleet.released_at.clear();
        fleet.previous_pools.clear();
        fleet.data.clear();
        fleet.tenancies.clear();
        fleet.powered_off.clear();

        for (name, record) in &self.records {
            fleet.generations.insert(name.clone(), record.generation);
            if let Some(machine) = &record.machine {
                fleet.machines.insert(name.clone(), machine.clone());
            }
            if let Some(cleanup) = &record.pending_cleanup {
                fleet.pending_cleanups.insert(name.clone(), cleanup.clone());
            }
            if let Some(run) = record.busy {
                fleet.busy.insert(name.clone(), run);
            }
            if let Some(since) = record.updates_due {
                fleet.updates_due.insert(name.clone(), since);
            }
            if record.update_failed {
                fleet.failed_updates.insert(name.clone());
            }
            if let Some(released_at) = record.released_at {
                fleet.released_at.insert(name.clone(), released_at);
            }
            if let Some(pool) = &record.previous_pool {
                fleet.previous_pools.insert(name.clone(), pool.clone());
            }
            if !record.data.is_empty() {
                fleet.data.insert(name.clone(), record.data.clone());
            }
            if let Some(tenancy) = &record.tenancy {
                fleet.tenancies.insert(name.clone(), tenancy.clone());
            }
            if let Some(off) = record.powered_off {
                fleet.powered_off.insert(name.clone(), off);
            }
        }
    }

    /// Yields the ready VMs as servers. An inventory host with the same name takes precedence,
    /// because it may be disabled.
    fn vm_servers(&self) -> impl Iterator<Item = Server> {
        self.vms
            .values()
            .filter(|vm| vm.phase == VmPhase::Ready)
            .filter(|vm| !self.inventory.servers.contains_key(&vm.spec.name))
            .filter_map(|vm| {
                let settings = self.inventory.proxmox.as_ref()?;
                Some(settings.server(&vm.spec, vm.connection.as_ref()?))
            })
    }

    /// Returns which part of pooldeck runs on the server, if any. Such a server is never enabled.
    pub fn host_role(&self, name: &ServerName) -> Option<HostRole> {
        let runs_captain = self.failover.captains.iter().any(|host| {
            host.machine.is_some()
                && self
                    .records
                    .get(name)
                    .is_some_and(|record| record.machine == host.machine)
        });
        if runs_captain || self.inventory.captain_host.as_ref() == Some(name) {
            return Some(HostRole::Captain);
        }

        if self.failover.member_hosts.contains(name) {
            return Some(HostRole::Store);
        }
        None
    }

    /// Returns whether the run's pool is currently protected.
    pub fn is_protected(&self, run: &Run) -> bool {
        let pool = run.plan().request.pool();
        pool.and_then(|pool| self.fleet.pools.get(pool))
            .is_some_and(|pool| pool.settings.protected)
    }

    /// Returns whether the server is a ready VM or is enabled in the current inventory, and is not
    /// the captain's own host.
    pub fn is_enabled(&self, server: &ServerName) -> bool {
        let listed = self.inventory.servers.get(server);
        let is_offered = listed.is_some_and(|entry| entry.enabled) || self.vms.contains_key(server);

        // The fleet omits VMs that are not ready, and disables pooldeck's own hosts.
        let in_fleet = self.fleet.servers.get(server);
        is_offered && in_fleet.is_some_and(|entry| entry.enabled)
    }

    /// Returns the pool's latest open run. Any earlier one is paused.
    pub fn open_run_of(&self, pool: &PoolName) -> Option<&Run> {
        self.runs
            .values()
            .rfind(|run| run.is_open() && run.plan().request.pool() == Some(pool))
    }

    /// Returns the open move that will change `pool` in a later run.
    pub fn open_move_for(&self, pool: &Pool) -> Option<&Run> {
        self.runs.values().filter(|run| run.is_open()).find(|run| {
            let mut later = run.plan().pools().skip(1);
            later.any(|other| other.name == pool.name)
        })
    }

    /// Like [`Self::open_run_of`], but ignores a run that needs an operator, which may take weeks.
    pub fn active_run_of(&self, pool: &PoolName) -> Option<&Run> {
        self.open_run_of(pool).filter(|run| !run.needs_operator())
    }

    /// Returns the open run that has passed `run`. It must end before `run` can continue.
    pub fn passing_run(&self, run: &Run) -> Option<&Run> {
        self.runs
            .range(run.id()..)
            .skip(1)
            .map(|(_, later)| later)
            .find(|later| later.is_open() && later.plan().shares_pool_with(run.plan()))
    }

    /// Returns the pool's runs in which a step has reported a result, newest first.
    pub fn runs_with_results<'a>(&'a self, pool: &'a PoolName) -> impl Iterator<Item = &'a Run> {
        self.runs
            .values()
            .rev()
            .filter(move |run| !run.results.is_empty() && run.plan().request.pool() == Some(pool))
    }

    /// Returns the workloads that have not recovered from the pool's runs, newest run first.
    pub fn disruptions(&self, pool: &PoolName) -> Vec<Disruption> {
        let mut found: Vec<Disruption> = Vec::new();
        for run in self.runs_with_results(pool) {
            for workload in run.unavailable_workloads() {
                let is_listed = found
                    .iter()
                    .any(|other| other.workload.workload == workload.workload);
                if !is_listed {
                    found.push(Disruption {
                        run: run.id(),
                        workload,
                    });
                }
            }
        }
        found
    }

    /// Returns the emergency stop if it also halts open runs.
    pub fn stopped(&self) -> Option<&EmergencyStop> {
        self.stop.as_ref().filter(|stop| stop.all)
    }

    /// Returns whether the captain may start background work on the server: it is enabled,
    /// reachable, and neither in maintenance nor shut down.
    pub fn allows_background_work(&self, server: &ServerName, now: Timestamp) -> bool {
        let status = self.observed.servers.get(server);
        self.is_enabled(server)
            && self.fleet.maintenance(server, now).is_none()
            && !self.fleet.powered_off.contains_key(server)
            && status.is_some_and(|status| status.error.is_none())
    }

    /// Returns a snapshot of `store` without any records.
    pub fn empty(store: &dyn Store) -> Self {
        Self {
            fleet: Fleet::empty(store.fleet()),
            observed: Observed::default(),
            runs: BTreeMap::new(),
            run_bytes: BTreeMap::new(),
            unreadable_runs: BTreeMap::new(),
            commands: BTreeMap::new(),
            command_bytes: BTreeMap::new(),
            inventory: InventoryRecord::default(),
            records: BTreeMap::new(),
            vms: BTreeMap::new(),
            captain: None,
            lease: None,
            stop: None,
            recovered: None,
            failover: FailoverRecord::default(),
            acknowledged: BTreeMap::new(),
            audit_log: BTreeMap::new(),
            incidents: BTreeMap::new(),
            tokens: BTreeMap::new(),
            kubeconfigs: BTreeMap::new(),
            grants: BTreeMap::new(),
            location: store.location(),
            revision: 0,
            revisions: BTreeMap::new(),
        }
    }

    /// Applies commits made since the last read. Leaves observed state unchanged.
    ///
    /// # Errors
    /// As [`Snapshot::read`]. A value that failed to decode is retried on the next call.
    pub fn refresh(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        // Read the revision first, so that the next refresh picks up a concurrent commit.
        let revision = store.revision()?;
        let durable = store.list("")?;

        if store.fleet() != self.fleet.id {
            // Recovery replaced the store's contents, so revisions are not comparable.
            let observed = std::mem::take(&mut self.observed);
            *self = Self::read_durable(store)?;
            self.observed = observed;
            return Ok(());
        }

        self.apply_listing(&durable, revision)
    }

    /// Replaces the snapshot's records with `durable`, which must contain every record in the store
    /// as of `revision` or later. Cached probe results and cluster status are not changed.
    ///
    /// # Errors
    /// If a record cannot be decoded. The snapshot may then be partly updated.
    pub fn apply_listing(
        &mut self,
        durable: &BTreeMap<String, Versioned>,
        revision: Revision,
    ) -> Result<(), StoreError> {
        let deleted = self
            .revisions
            .keys()
            .filter(|name| !durable.contains_key(*name));
        // Key order puts a run's record before its events.
        let written = durable
            .iter()
            .filter(|(name, entry)| self.revisions.get(*name) != Some(&entry.revision));
        let changed: Vec<String> = deleted
            .chain(written.map(|(name, _)| name))
            .cloned()
            .collect();

        let mut result = Ok(());
        for name in &changed {
            result = match durable.get(name) {
                Some(entry) => self.apply_record(name, Some(&entry.value), entry.revision),
                None => self.apply_record(name, None, revision),
            };
            if result.is_err() {
                // Without a revision, the record counts as changed again in the next call.
                self.revisions.remove(name);
                break;
            }
        }

        // Also after an error, because the next call skips the records that were applied.
        self.update_fleet(changed.iter());
        result?;

        self.revision = revision;
        Ok(())
    }
}

impl Commit {
    /// Fails with [`StoreError::Undecodable`] unless every value can be decoded again. Call it for a
    /// commit that has data from a node or an API client.
    pub fn check_decodable(&self, store: &dyn Store) -> Result<(), StoreError> {
        for (key, text) in &self.writes {
            let Some(text) = text else { continue };

            // A snapshot tolerates undecodable runs and commands, so those are decoded directly.
            let decoded = match RecordKind::of(key) {
                Some((RecordKind::Run, rest)) if rest.contains('/') => {
                    decode::<Event>(key, text).map(drop)
                }
                Some((RecordKind::Run, _)) => decode::<RunRecord>(key, text).map(drop),
                Some((RecordKind::Command, _)) => decode::<Command>(key, text).map(drop),
                _ => Snapshot::empty(store).apply_record(key, Some(text), 0),
            };
            decoded.map_err(|error| StoreError::Undecodable {
                key: key.clone(),
                cause: Diagnostic::from(error).summary(),
            })?;
        }
        Ok(())
    }
}

/// Returns whether [`Snapshot::rebuild_fleet`] must run after a change to the key `name`.
fn affects_fleet(name: &str) -> bool {
    name == key::INVENTORY
        || name == key::FAILOVER
        || [key::SERVERS, key::POOLS, key::VMS, key::TOKENS]
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// Reads the raw cache entries that [`Snapshot::apply_cache_entry`] decodes.
pub fn status_entries(store: &dyn Store) -> Result<BTreeMap<String, String>, StoreError> {
    let mut entries = store.read_cache(cache_key::SERVERS)?;
    entries.append(&mut store.read_cache(cache_key::POOLS)?);
    entries.append(&mut store.read_cache(cache_key::BMCS)?);
    entries.append(&mut store.read_cache(cache_key::CAPTAIN)?);
    Ok(entries)
}

/// Decodes a stored JSON value, naming `key` in the error.
pub fn decode<T: DeserializeOwned>(key: &str, text: &str) -> Result<T, StoreError> {
    serde_json::from_str(text).map_err(|error| decode_error(key, &error.to_string()))
}

fn decode_optional<T: DeserializeOwned>(
    key: &str,
    text: Option<&str>,
) -> Result<Option<T>, StoreError> {
    text.map(|text| decode(key, text)).transpose()
}

/// Inserts `value`, or removes the key if it is `None`.
fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}

/// Decodes the entry with `key` into `map`, under `name`. A `value` of `None` removes it.
fn apply<K: std::str::FromStr + Ord, V: DeserializeOwned>(
    map: &mut BTreeMap<K, V>,
    key: &str,
    name: &str,
    value: Option<&str>,
) -> Result<(), StoreError> {
    let name = name
        .parse()
        .map_err(|_| decode_error(key, "invalid name"))?;
    set(map, name, decode_optional(key, value)?);
    Ok(())
}

fn decode_error(key: &str, reason: &str) -> StoreError {
    StoreError::Backend(format!("failed to decode `{key}`: {reason}"))
}

/// Keeps a [`Snapshot`] current, decoding only the values that changed.
#[derive(Debug)]
pub struct SnapshotReader {
    snapshot: Snapshot,
    /// Raw cache entries from the previous refresh.
    cache: BTreeMap<String, String>,
}

impl SnapshotReader {
    /// Reads the store, and decodes its records and its cache on two threads to shorten startup.
    pub fn new(store: &dyn Store) -> Result<Self, StoreError> {
        let mut reader = Self {
            snapshot: Snapshot::empty(store),
            cache: BTreeMap::new(),
        };

        let durable = thread::scope(|scope| {
            let durable = scope.spawn(|| Snapshot::read_durable(store));
            reader.refresh_cache(store)?;
            durable.join().unwrap_or_else(|panic| resume_unwind(panic))
        })?;

        reader.snapshot = Snapshot {
            observed: reader.snapshot.observed,
            captain: reader.snapshot.captain,
            ..durable
        };
        Ok(reader)
    }

    /// Refreshes the lease and cache, and the durable records if there was a commit.
    pub fn refresh(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        if store.revision()? != self.snapshot.revision {
            self.snapshot.refresh(store)?;
        }
        self.snapshot.lease = store.lease()?;
        self.refresh_cache(store)
    }

    pub const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Applies the cache entries that were deleted or changed since the previous call.
    fn refresh_cache(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        let cache = status_entries(store)?;

        for name in self.cache.keys().filter(|name| !cache.contains_key(*name)) {
            self.snapshot.load_cache_entry(name, None);
        }
        for (name, text) in &cache {
            if self.cache.get(name) != Some(text) {
                self.snapshot.load_cache_entry(name, Some(text));
            }
        }

        self.cache = cache;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pooldeck_model::{BootId, FleetId};

    use super::*;
    use crate::store::{host::BootTime, memory::MemoryStore};

    fn store() -> MemoryStore {
        let clock = std::sync::Arc::new(|| BootTime {
            boot: BootId("boot".to_owned()),
            uptime: Duration::from_secs(1),
        });
        MemoryStore::with(FleetId("f".to_owned()), clock)
    }

    #[test]
    fn incremental_refresh_matches_full_read() {
        let store = store();
        let mut reader = SnapshotReader::new(&store).unwrap();
        let cache = |values: &[(&str, Option<&str>)]| {
            let owned = |(key, value): &(&str, Option<&str>)| {
                ((*key).to_owned(), value.map(ToOwned::to_owned))
            };
            store
                .write_cache(&values.iter().map(owned).collect())
                .unwrap();
        };
        let mut assert_consistent = || {
            reader.refresh(&store).unwrap();
            let full = Snapshot::read(&store).unwrap();
            assert_eq!(format!("{:?}", reader.snapshot()), format!("{full:?}"));
            let parallel = SnapshotReader::new(&store).unwrap().snapshot;
            assert_eq!(format!("{parallel:?}"), format!("{full:?}"));
            full
        };
        let server = r#"{"tried":"2026-11-21T12:41:07Z"}"#;
        let pool = r#"{"seen":null,"tried":null,"trouble":null,"nodes":{},"pending":0}"#;
        cache(&[("server/s1", Some(server)), ("pool/web", Some(pool))]);
        assert_consistent();
        cache(&[("server/s1", Some("{}")), ("server/s2", Some(server))]);
        assert_eq!(assert_consistent().observed.servers.len(), 2);
        cache(&[("server/s2", None), ("pool/web", None)]);
        assert!(assert_consistent().observed.pools.is_empty());
        let stop = r#"{"by":"me","at":"2026-11-21T12:41:07Z","all":false}"#;
        let writes = BTreeMap::from([("stop".to_owned(), Some(stop.to_owned()))]);
        store
            .commit(&Commit {
                writes,
                ..Commit::default()
            })
            .unwrap();
        assert!(assert_consistent().stop.is_some());
        let audit_entry =
            r#"{"by":"me","at":"2026-11-21T12:41:07Z","action":"protect web","rejection":null}"#;
        let writes = BTreeMap::from([
            ("stop".to_owned(), None),
            ("audit/1".to_owned(), Some(audit_entry.to_owned())),
        ]);
        store
            .commit(&Commit {
                writes,
                ..Commit::default()
            })
            .unwrap();
        assert!(assert_consistent().stop.is_none());
        store.campaign("other").unwrap();
        assert!(assert_consistent().lease.is_some());
        cache(&[("server/s1", Some("nonsense"))]);
        assert!(assert_consistent().observed.servers.is_empty());
    }
}
