//! The captain's in-memory copy of the store. Changes are committed before they are applied to
//! it.
//!
//! Clients write to the store too, so a commit lists the revisions of the keys that it depends on
//! and fails with a conflict if one has changed. It also carries the epoch, so the store rejects it
//! once another captain has taken over.
//!
//! A run's events are committed together with their effects on servers and pools. A crash therefore
//! cannot leave the journal and those records in disagreement.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_commands::{Work, admit, admit_next};
use pooldeck_model::{
    Actor, Capacity, Diagnostic, Epoch, MachineId, Maintenance, Note, PendingCleanup, Pool,
    PoolName, RunId, Script, Server, ServerName,
    cluster::control_plane::Inspection,
    fleet::data_record::DataRecord,
    health::PoolHealth,
    hint,
    host::{hardware_id::HardwareId, stored_data::DataKind},
};
use pooldeck_planner::{
    ops::Plan,
    plan::{IfBlocked, PlanContext, Site, StateChange, script::RunEnv},
    steps::NodeEffect,
};
use pooldeck_state::{
    rules::hold::{Conditions, JobKind},
    run::{
        Departure, Event, EventKind, Outcome, Reply, Run, RunRecord,
        StepState::{Undone, Verified},
    },
    store::{
        Commit, Store, StoreError,
        audit::AuditEntry,
        command::{Command, CommandKind, CommandResult},
        heartbeat::{CaptainStatus, SuspectedPartition},
        json, metadata,
        record::{ServerRecord, key},
        snapshot::Snapshot,
    },
};
use pooldeck_status::{PoolResources, downtime};

use crate::{
    activity_log,
    cache_writer::CacheWriter,
    jobs::{JobHandle, Jobs},
};

/// Clients write rarely, so repeated conflicts are unlikely.
const MAX_CONFLICT_RETRIES: u32 = 5;

/// How old the previous captain's `/proc/stat` readings may be to serve as a baseline.
const MAX_CPU_READING_AGE: SignedDuration = SignedDuration::from_mins(1);

/// Kernels reserve different amounts of memory, so a small difference is not a hardware change.
const MEMORY_TOLERANCE_PERCENT: u64 = 2;

/// Servers on which no step may run yet, each with the failure of its fence script, if any.
pub type Unfenced = BTreeMap<ServerName, Option<FenceFailure>>;

/// The first of consecutive failures of the fence script on a reachable server, for example
/// because of an unreadable claim or a read-only disk.
pub struct FenceFailure {
    pub since: Timestamp,
    pub reason: String,
}

/// The store, its cached contents and the current epoch.
pub struct CaptainState {
    pub store: Arc<dyn Store>,
    pub snapshot: Snapshot,
    pub epoch: Epoch,
    /// When this epoch started.
    pub started_at: Timestamp,
    pub unfenced: Unfenced,
    pub partition: Option<SuspectedPartition>,
    /// Properties of the captain's host that constrain planning.
    pub site: Site,
    jobs: Jobs,
    /// The store version that `snapshot` was read at.
    version: u64,
}

impl CaptainState {
    /// Whether an observation made at `at` belongs to this epoch. Assumes so if the clock went
    /// backwards.
    pub fn is_in_epoch(&self, at: Timestamp, now: Timestamp) -> bool {
        self.started_at <= at || now < self.started_at
    }

    /// Reads the store at the start of an epoch.
    pub fn new(
        store: Arc<dyn Store>,
        epoch: Epoch,
        started_at: Timestamp,
    ) -> Result<Self, StoreError> {
        let version = store.version()?;
        let mut snapshot = Snapshot::read(store.as_ref())?;

        // An average over the time without a captain is not the current CPU usage.
        for status in snapshot.observed.servers.values_mut() {
            let is_old = |at| started_at.duration_since(at).abs() > MAX_CPU_READING_AGE;
            if status.last_seen.is_some_and(is_old)
                && let Some(usage) = &mut status.usage
            {
                usage.cpu_times = None;
            }
        }

        Ok(Self {
            store,
            snapshot,
            epoch,
            started_at,
            unfenced: Unfenced::new(),
            partition: None,
            site: Site::default(),
            jobs: Jobs::default(),
            version,
        })
    }

    /// Loads commits by other processes and returns whether there were any. Observations are not
    /// reloaded, because the in-memory ones are newer.
    pub fn refresh(&mut self) -> Result<bool, StoreError> {
        let version = self.store.version()?;
        if version == self.version {
            return Ok(false);
        }

        // Cache writes and lease renewals change the version but not the revision.
        let previous = self.snapshot.revision;
        let changed = self.store.revision()? != previous;
        if changed {
            self.snapshot.refresh(self.store.as_ref())?;
            activity_log::commands_after(&self.snapshot, previous);
        }
        self.version = version;
        Ok(changed)
    }

    /// Commits under this epoch and updates the snapshot.
    ///
    /// # Errors
    /// Any store error. The snapshot is refreshed, so a conflict can be retried.
    pub fn commit(&mut self, mut commit: Commit) -> Result<(), StoreError> {
        commit.check_decodable(self.store.as_ref())?;
        commit.epoch = Some(self.epoch);
        let result = self.store.commit(&commit);

        let previous = self.snapshot.revision;
        if result.is_ok() && self.store.revision()? == previous + 1 {
            // No other commit intervened, so there is no need to reload.
            self.snapshot.apply_commit(&commit.writes)?;
        } else {
            self.snapshot.refresh(self.store.as_ref())?;
        }
        activity_log::commands_after(&self.snapshot, previous);
        result?;

        activity_log::committed(&self.snapshot, &commit);
        Ok(())
    }

    /// Renews the lease. A locked store is harmless: no other captain can take the lease either.
    pub fn renew_lease(&self) -> Result<(), StoreError> {
        match self.store.renew(self.epoch) {
            Err(StoreError::Busy) => Ok(()),
            renewed => renewed,
        }
    }

    pub fn conditions(&self) -> Conditions<'_> {
        Conditions {
            snapshot: &self.snapshot,
            partition: self.partition.as_ref(),
            free_bytes: self.store.free_bytes(),
        }
    }

    /// Calls [`admit`] with the current state.
    pub fn admit(&self, command: &Command, now: Timestamp) -> Result<Work, Diagnostic> {
        admit(&self.conditions(), &self.site, command, now)
    }

    /// Starts a background job, unless a hold applies or too many of its kind are running.
    pub fn start_job<T: Send + 'static>(
        &self,
        kind: JobKind,
        work: impl Future<Output = Result<T, Diagnostic>> + Send + 'static,
    ) -> Option<JobHandle<T>> {
        self.jobs.start(&self.conditions(), kind, work)
    }

    /// Returns how many more jobs of this kind can start now.
    pub fn room_for(&self, kind: JobKind) -> usize {
        self.jobs.room(&self.conditions(), kind)
    }

    /// Commits a command's result together with its effect in `commit`.
    pub fn complete(
        &mut self,
        key: &str,
        result: CommandResult,
        mut commit: Commit,
    ) -> Result<(), StoreError> {
        self.put_result(&mut commit, key, result)?;
        self.commit(commit)
    }

    /// Completes the command at `key` with an error.
    pub fn reject(&mut self, key: &str, reason: Diagnostic) -> Result<(), StoreError> {
        self.complete(key, CommandResult::Rejected(reason), Commit::default())
    }

    /// Adds a command's result and its audit entry to `commit`.
    pub fn put_result(
        &self,
        commit: &mut Commit,
        name: &str,
        result: CommandResult,
    ) -> Result<(), StoreError> {
        // The client may have withdrawn the command. Writing the missing key would recreate it.
        let command = self.snapshot.commands.get(name).cloned();
        let mut command = command.ok_or_else(|| StoreError::Conflict(name.to_owned()))?;

        let rejection = match &result {
            CommandResult::Rejected(reason) => Some(reason.summary()),
            _ => None,
        };

        // As when a client commits it, a change of settings is recorded with the new values.
        let action = match (&command.kind, &result) {
            (CommandKind::SetPool(_), CommandResult::Done(settings)) => Some(settings.clone()),
            (kind, _) => kind.describe(),
        };
        // A run's journal records the commands that concern it.
        if let Some(action) = action
            && !matches!(result, CommandResult::Run(_))
        {
            AuditEntry::new(&command.by, command.at, action, rejection.as_deref())
                .about_command(&command.kind, &self.snapshot)
                .add_to(commit, name.trim_start_matches(key::COMMANDS))?;
        }

        // Nothing reads the steps again, and they would stay in the store and in memory for an hour.
        if let CommandKind::Confirm(plan) = &mut command.kind {
            **plan = plan.pruned();
        }
        command.result = Some(result);
        commit.put(&self.snapshot, name.to_owned(), Some(json(&command)?));
        Ok(())
    }

    /// Adds a new run to `commit`. The same commit ends the runs that it supersedes and pauses the
    /// other open runs of its pools, so that two runs never change a pool at once.
    pub fn create_run(
        &self,
        commit: &mut Commit,
        plan: Plan,
        by: &Actor,
        now: Timestamp,
    ) -> Result<RunId, StoreError> {
        // This comes first, so that the released servers pass to the new run.
        let superseding = Run::superseding_events(self.next_run_id(commit));
        for superseded in &plan.policy.supersedes {
            let ending = self.build_commit(*superseded, &superseding, now)?;
            commit.reads.extend(ending.reads);
            commit.writes.extend(ending.writes);
        }

        let open = self.snapshot.runs.values().filter(|run| run.is_open());
        let passed: Vec<_> = open
            .filter(|run| run.paused.is_none() && run.plan().shares_pool_with(&plan))
            .filter(|run| !plan.policy.supersedes.contains(&run.id()))
            .collect();

        let id = self.add_run(commit, plan, by, now)?;
        for run in passed {
            append_event(
                &mut run.clone(),
                EventKind::Yielded { to: id },
                now,
                self.epoch,
                commit,
            )?;
        }
        Ok(id)
    }

    /// Returns the ID of the next run that is added to `commit`.
    fn next_run_id(&self, commit: &Commit) -> RunId {
        // Remote unit names contain the run ID, so IDs used before a recovery are never reused.
        let mut id = RunId(self.snapshot.last_run().0 + 1);
        while commit.writes.contains_key(&key::run(id)) {
            id.0 += 1;
        }
        id
    }

    /// Adds a run's record to `commit`, marks its servers busy and increments their generations and
    /// the pool's.
    fn add_run(
        &self,
        commit: &mut Commit,
        plan: Plan,
        by: &Actor,
        now: Timestamp,
    ) -> Result<RunId, StoreError> {
        let snapshot = &self.snapshot;
        let id = self.next_run_id(commit);

        // A plan's ID covers these generations, so incrementing them makes the plan single-use.
        if let Some(pool) = &plan.pool {
            let stored = snapshot.fleet.pools.get(&pool.name);
            let pool = Pool {
                generation: stored.map_or(0, |stored| stored.generation) + 1,
                ..pool.clone()
            };
            commit.put(snapshot, key::pool(&pool.name), Some(json(&pool)?));
        }

        for server in plan.reserved() {
            // The previous run of a chain ends in the same commit, and its changes must be kept.
            let mut record = match commit.writes.get(&key::server(server)) {
                Some(Some(written)) => serde_json::from_str(written)
                    .map_err(|error| StoreError::Backend(error.to_string()))?,
                _ => self.server_record(server),
            };
            record.generation += 1;
            record.busy = Some(id);
            // A member that rejoins may have been reinstalled, so its machine ID is pinned again.
            if plan.policy.rejoins.as_ref() == Some(server) {
                let member = plan.pool.as_ref().and_then(|pool| pool.members.get(server));
                record.machine = member.map(|member| member.machine.clone());
            }
            // The run needs the server's address even if it is removed from the inventory.
            if let Some(entry) = snapshot.fleet.servers.get(server) {
                record.last_inventory_entry = Some(entry.clone());
            }
            // The run may delete the Node before the next periodic update of this record.
            if plan.policy.leaving.contains(server) {
                record.data = self.current_data(server);
            }
            commit.put(snapshot, key::server(server), Some(json(&record)?));
        }

        let pool = plan
            .request
            .pool()
            .and_then(|name| snapshot.fleet.pools.get(name));
        let record = RunRecord {
            id,
            load: pool.map(|pool| PoolResources::of(snapshot, pool, None, now).usage),
            plan: Arc::new(plan),
            by: by.clone(),
            accepted: now,
        };
        commit.put(snapshot, key::run(id), Some(json(&record)?));

        // Conflict with a concurrent `pooldeck stop`.
        commit.depend_on(snapshot, key::STOP);
        Ok(id)
    }

    /// Records the pool's new symptoms and when its new faults began, and buffers its status for the store.
    pub fn publish_cluster(&mut self, cache: &mut CacheWriter, name: &PoolName, now: Timestamp) {
        let disruptions = self.snapshot.disruptions(name);
        let history = downtime::updated_history(&self.snapshot, name);
        let Snapshot {
            fleet, observed, ..
        } = &mut self.snapshot;
        if let Some(status) = observed.pools.get_mut(name) {
            status.disruptions = disruptions;
            status.history = history;
        }

        let pool = fleet.pools.get(name);
        let onsets = pool.map(|pool| PoolHealth::new(fleet, observed, pool, now).onsets());
        if let Some(status) = observed.pools.get_mut(name) {
            status.onsets = onsets.unwrap_or_default();
            cache.cluster(name, status);
        }
    }

    /// Stores the result of an inspection, and publishes the pool's status.
    pub fn record_inspection(
        &mut self,
        cache: &mut CacheWriter,
        pool: &PoolName,
        inspection: Inspection,
        now: Timestamp,
    ) {
        if let Some(status) = self.snapshot.observed.pools.get_mut(pool) {
            status.inspection = Some(Arc::new(inspection));
            self.publish_cluster(cache, pool, now);
        }
    }

    /// The environment shared by all scripts of a run.
    pub fn run_env(&self, run: &Run, holder: &str, now: Timestamp) -> RunEnv {
        self.with_identity(run.env(&self.snapshot.fleet.id), holder, now)
    }

    /// The environment for scripts outside an open run.
    pub fn env(&self, run: RunId, pool: Option<PoolName>, holder: &str, now: Timestamp) -> RunEnv {
        let fleet = self.snapshot.fleet.id.clone();
        self.with_identity(RunEnv::new(fleet, run, pool), holder, now)
    }

    /// Adds what identifies this captain to a server: its epoch, store and name.
    fn with_identity(&self, env: RunEnv, holder: &str, now: Timestamp) -> RunEnv {
        RunEnv {
            epoch: self.epoch,
            store: self.snapshot.location.clone(),
            holder: holder.to_owned(),
            now,
            ..env
        }
    }

    /// Makes the script verify the host's machine ID, in case its address now leads to another
    /// machine.
    pub fn bind_to_machine(&self, script: Script, host: &ServerName) -> Script {
        self.snapshot.fleet.bind_to_machine(script, host)
    }

    /// Pins a server name to the machine ID first seen under it.
    pub fn pin_machine(
        &mut self,
        server: &ServerName,
        machine: MachineId,
    ) -> Result<(), StoreError> {
        let mut record = self.server_record(server);
        record.machine = Some(machine);
        record.hardware = self.probed_hardware(server).cloned().unwrap_or_default();
        self.write_record(server, &record)
    }

    /// Records a changed DMI identity from a successful probe, and returns whether it did.
    ///
    /// A known identity is never replaced with that of another server, whose BMC would then look
    /// unverified.
    pub(crate) fn sync_hardware(&mut self, server: &ServerName) -> Result<bool, StoreError> {
        let records = &self.snapshot.records;
        let (Some(record), Some(probed)) = (records.get(server), self.probed_hardware(server))
        else {
            return Ok(false);
        };
        if record.hardware == *probed || *probed == HardwareId::default() {
            return Ok(false);
        }

        // Root can forge the identity, so even the first one is checked if a scoped token has had root.
        let is_trusted = record.hardware == HardwareId::default() && record.tenancy.is_none();
        let mut others = records.iter().filter(|(name, _)| *name != server);
        if !is_trusted && others.any(|(_, other)| other.hardware.overlaps(probed)) {
            return Ok(false);
        }

        let record = ServerRecord {
            hardware: probed.clone(),
            ..record.clone()
        };
        self.write_record(server, &record)?;
        Ok(true)
    }

    /// Moves the tenancy and leftover data of each name that has left the inventory to the machine's
    /// new name, so that renaming a server does not release it.
    fn follow_renames(&mut self) -> Result<(), StoreError> {
        while let Some(commit) = self.next_rename()? {
            self.commit(commit)?;
        }
        Ok(())
    }

    /// Returns the commit that moves the restrictions of one renamed server, if there is one.
    fn next_rename(&self) -> Result<Option<Commit>, StoreError> {
        let Snapshot { fleet, records, .. } = &self.snapshot;
        // The new name has no record until its first probe.
        let unprobed = ServerRecord::default();

        for (old_name, old) in records {
            let is_restricted = old.tenancy.is_some() || !old.data.leftovers.is_empty();
            if !is_restricted || fleet.servers.contains_key(old_name) {
                continue;
            }
            // The nodes of one chassis can have the same hardware identity, so that is compared last.
            let record = |server: &Server| records.get(&server.name).unwrap_or(&unprobed);
            let has_same_hardware = |server: &Server| {
                old.hardware != HardwareId::default() && old.hardware == record(server).hardware
            };
            let renamed = (fleet.servers.values())
                .find(|server| is_same_machine(old, server, record(server)))
                .or_else(|| {
                    fleet
                        .servers
                        .values()
                        .find(|server| has_same_hardware(server))
                });
            let Some(server) = renamed else {
                continue;
            };

            let mut old = old.clone();
            let mut new = self.server_record(&server.name);
            if let Some(tenancy) = old.tenancy.take() {
                let merged = new.tenancy.get_or_insert_with(|| tenancy.clone());
                merged.scopes.extend(tenancy.scopes);
            }
            new.data.leftovers.append(&mut old.data.leftovers);

            let mut commit = Commit::default();
            commit.put(&self.snapshot, key::server(old_name), Some(json(&old)?));
            commit.put(&self.snapshot, key::server(&server.name), Some(json(&new)?));
            return Ok(Some(commit));
        }
        Ok(None)
    }

    /// Records on each member which scoped tokens have root on it.
    pub(crate) fn sync_tenancies(&mut self) -> Result<(), StoreError> {
        self.follow_renames()?;

        let mut commit = Commit::default();
        for (name, tenancy) in self.snapshot.fleet.unrecorded_tenancies() {
            let record = ServerRecord {
                tenancy: Some(tenancy),
                ..self.server_record(&name)
            };
            commit.put(&self.snapshot, key::server(&name), Some(json(&record)?));
        }

        if commit.writes.is_empty() {
            return Ok(());
        }
        self.commit(commit)
    }

    /// Returns a copy of the server's stored record, or an empty one.
    fn server_record(&self, server: &ServerName) -> ServerRecord {
        let stored = self.snapshot.records.get(server);
        stored.cloned().unwrap_or_default()
    }

    fn current_data(&self, server: &ServerName) -> DataRecord {
        DataRecord::current(&self.snapshot.fleet, &self.snapshot.observed, server)
    }

    fn probed_hardware(&self, server: &ServerName) -> Option<&HardwareId> {
        let status = self.snapshot.observed.servers.get(server)?;
        Some(&status.facts.as_ref()?.hardware)
    }

    pub(crate) fn write_pool(&mut self, pool: &Pool) -> Result<(), StoreError> {
        let mut commit = Commit::default();
        commit.put(&self.snapshot, key::pool(&pool.name), Some(json(pool)?));
        self.commit(commit)
    }

    /// Ends the alert for notification settings that were lost with the previous store.
    pub(crate) fn confirm_notifications(&mut self) -> Result<(), StoreError> {
        let recovered = self.snapshot.recovered.as_ref();
        let Some(mut record) = recovered
            .filter(|record| record.lost_notifications)
            .cloned()
        else {
            return Ok(());
        };

        record.lost_notifications = false;
        let mut commit = Commit::default();
        commit.put(
            &self.snapshot,
            key::RECOVERED.to_owned(),
            Some(json(&record)?),
        );
        self.commit(commit)
    }

    /// Records since when a member has needed OS updates or a reboot, so that the time survives a failover.
    pub(crate) fn set_updates_due(
        &mut self,
        server: &ServerName,
        since: Option<Timestamp>,
    ) -> Result<(), StoreError> {
        let stored = self.snapshot.records.get(server);
        let Some(stored) = stored.filter(|record| record.updates_due != since) else {
            return Ok(());
        };

        let record = ServerRecord {
            updates_due: since,
            update_failed: stored.update_failed && since.is_some(),
            ..stored.clone()
        };
        self.write_record(server, &record)
    }

    fn write_record(
        &mut self,
        server: &ServerName,
        record: &ServerRecord,
    ) -> Result<(), StoreError> {
        let mut commit = Commit::default();
        commit.put(&self.snapshot, key::server(server), Some(json(record)?));
        self.commit(commit)
    }

    /// Journals run events and their effects in one commit, retrying on conflict.
    ///
    /// # Errors
    /// Any store error, or an event that is invalid in the run's current state.
    pub fn record(
        &mut self,
        id: RunId,
        events: &[EventKind],
        now: Timestamp,
    ) -> Result<(), StoreError> {
        self.record_with(id, events, now, |_, _| Ok(()))
    }

    /// Like [`Self::record`], with `add` contributing more writes to the same commit.
    pub fn record_with(
        &mut self,
        id: RunId,
        events: &[EventKind],
        now: Timestamp,
        add: impl Fn(&Self, &mut Commit) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut retries = 0;
        loop {
            let mut commit = self.build_commit(id, events, now)?;
            add(self, &mut commit)?;
            match self.commit(commit) {
                Err(StoreError::Conflict(_)) if retries < MAX_CONFLICT_RETRIES => retries += 1,
                result => return result,
            }
        }
    }

    /// Updates a member's stored capacity after a hardware change. Skipped while a run is changing
    /// the pool, because its plan was confirmed with the old capacity.
    pub(crate) fn sync_capacity(
        &mut self,
        server: &ServerName,
        probed: Capacity,
    ) -> Result<(), StoreError> {
        // Zero means that the probe could not read the value.
        if probed.cores == 0 || probed.memory.0 == 0 {
            return Ok(());
        }

        let fleet = &self.snapshot.fleet;
        let Some(pool) = fleet.pool_of(server) else {
            return Ok(());
        };
        let member = pool.members.get(server);
        if !member.is_some_and(|member| has_capacity_changed(member.capacity, probed)) {
            return Ok(());
        }
        if pool
            .members
            .keys()
            .any(|name| fleet.busy.contains_key(name))
        {
            return Ok(());
        }

        let mut pool = pool.clone();
        if let Some(member) = pool.members.get_mut(server) {
            member.capacity = probed;
        }
        self.write_pool(&pool)
    }

    /// Returns the commit that journals `events` and applies their effects.
    ///
    /// # Errors
    /// If the run does not exist or an event is invalid in its current state.
    pub(crate) fn build_commit(
        &self,
        id: RunId,
        events: &[EventKind],
        now: Timestamp,
    ) -> Result<Commit, StoreError> {
        let Some(before) = self.snapshot.runs.get(&id) else {
            return Err(StoreError::Backend(format!("run {id} not found")));
        };

        let mut run = before.clone();
        let mut commit = Commit::default();
        let mut departures = Vec::new();
        for event in events {
            for event in run.with_consequences(event, now) {
                append_event(&mut run, event, now, self.epoch, &mut commit)?;
            }
            departures.extend(run.departure_after(event));
        }

        // The servers of a finished run may already belong to another one.
        if !before.is_open() {
            return Ok(commit);
        }

        if let Some(event) = run.requested_pause() {
            append_event(&mut run, event, now, self.epoch, &mut commit)?;
        }

        let mut next_plan = None;
        if let Some(outcome) = run.final_outcome() {
            if run.is_open() {
                next_plan = self.end_run(&mut run, outcome, now, &mut commit)?;
            }
            departures.extend(run.final_departures());
        }

        self.finalize(&run, &departures, now, &mut commit)?;
        // Written last, so that reserved servers pass to the next run instead of being released.
        if let Some(plan) = next_plan {
            self.add_run(&mut commit, plan, &run.record.by, now)?;
        }

        // The new values derive from the snapshot, so a concurrent write to any of them must conflict.
        let changed: Vec<String> = commit.writes.keys().cloned().collect();
        for key in changed {
            let revision = self.snapshot.revisions.get(&key).copied().unwrap_or(0);
            commit.reads.entry(key).or_insert(revision);
        }
        Ok(commit)
    }

    /// Adds the events that end `run` to `commit`. Returns the next plan of a chain if `run`
    /// succeeded and that plan is admitted. The caller must add its run to the same commit.
    fn end_run(
        &self,
        run: &mut Run,
        mut outcome: Outcome,
        now: Timestamp,
        commit: &mut Commit,
    ) -> Result<Option<Plan>, StoreError> {
        let mut next_plan = None;
        if outcome == Outcome::Succeeded
            && let Some(next) = &run.plan().next
        {
            // Holds, the token and the quotas may have changed since the chain was confirmed.
            let by = &run.record.by;
            let event = match admit_next(&self.conditions(), by, next, now) {
                Ok(plan) => {
                    next_plan = Some(plan);
                    EventKind::Continued {
                        run: self.next_run_id(commit),
                    }
                }
                Err(error) => {
                    let not_added = next.policy.joining.iter().cloned().collect();
                    outcome = Outcome::SucceededWithout(not_added);
                    let text = error
                        .context("the next run did not start")
                        .with_hint(hint!("to continue, run {}", &next.request));
                    EventKind::Proposed { text }
                }
            };
            append_event(run, event, now, self.epoch, commit)?;
        }

        if let Some(event) = self.suggest_replacement(run, now) {
            append_event(run, event, now, self.epoch, commit)?;
        }
        append_event(run, EventKind::Ended { outcome }, now, self.epoch, commit)?;
        Ok(next_plan)
    }

    /// Suggests another server to remove after a reverted drain, if the operator asked for one. The
    /// suggestion is never executed automatically.
    fn suggest_replacement(&self, run: &Run, now: Timestamp) -> Option<EventKind> {
        let plan = run.plan();
        let wanted = plan.policy.if_blocked == IfBlocked::Suggest
            || run
                .answers
                .iter()
                .any(|answer| answer.reply == Reply::Suggest);
        if !wanted || run.rollback.is_some() || run.reverted.is_empty() {
            return None;
        }

        // Plan against the fleet as it will be after this commit.
        let mut fleet = self.snapshot.fleet.clone();
        fleet.busy.retain(|_, by| *by != run.id());
        fleet.open_runs.remove(&run.id());
        fleet
            .pools
            .get_mut(plan.request.pool()?)?
            .members
            .retain(|name, _| !run.has_left(name));
        let site = self
            .snapshot
            .captain
            .as_ref()
            .map(CaptainStatus::site)
            .unwrap_or_default();
        let context = PlanContext {
            fleet: &fleet,
            observed: &self.snapshot.observed,
            now,
            site: &site,
            simulates_drains: true,
        };

        let retained = run.reverted.keys().cloned().collect();
        let text = plan
            .request
            .operation()
            .suggest_alternative(&context, plan, &retained)?;
        Some(EventKind::Proposed { text })
    }

    /// Adds the run's effects on servers and its pool to `commit`, and releases its servers if it has
    /// ended. `run` includes the new events, while the snapshot does not yet.
    pub(crate) fn finalize(
        &self,
        run: &Run,
        departures: &[Departure],
        now: Timestamp,
        commit: &mut Commit,
    ) -> Result<(), StoreError> {
        // Several changes can affect one record, so they are collected before any is written.
        let mut records: BTreeMap<&ServerName, ServerRecord> = BTreeMap::new();
        for departure in departures {
            let (name, cleanup) = match departure {
                Departure::Free(name) => (name, None),
                Departure::NeedsCleanup(name, reason) => {
                    (name, self.pending_cleanup(run, name, reason, now))
                }
            };
            let record = records
                .entry(name)
                .or_insert_with(|| self.server_record(name));
            record.pending_cleanup = cleanup;
            self.apply_departure(run, name, record, now);
        }
        let departed: BTreeSet<&ServerName> = records.keys().copied().collect();

        if !run.is_open() {
            for name in run.plan().reserved() {
                let record = records
                    .entry(name)
                    .or_insert_with(|| self.server_record(name));
                // A server that was released early may already belong to another run.
                if record.busy != Some(run.id()) {
                    continue;
                }

                // The reservation of a remaining member returns to the run that this one passed.
                record.busy = if departed.contains(name) {
                    None
                } else {
                    self.passed_run(run, name)
                };
                apply_run_results(run, name, record, now);
            }
        }

        // Power changes and the quarantine are written only once, by the commit that causes them.
        let before = self.snapshot.runs.get(&run.id());
        let recorded: BTreeMap<_, _> = before.into_iter().flat_map(Run::power_changes).collect();
        for (name, powered_off) in run.power_changes() {
            if recorded.get(name) != Some(&powered_off) {
                let record = records
                    .entry(name)
                    .or_insert_with(|| self.server_record(name));
                record.powered_off = powered_off;
                record.last_power_change = None;
            }
        }

        for (name, record) in &records {
            commit.writes.insert(key::server(name), Some(json(record)?));
        }
        if let Some((server, quarantine)) = run.quarantine()
            && before.and_then(Run::quarantine).is_none()
        {
            commit
                .writes
                .insert(metadata::quarantine_key(server), Some(json(&quarantine)?));
        }

        finalize_maintenance(run, commit)?;
        self.finalize_pool(run, &departed, commit)
    }

    /// Updates the record of a server that leaves its pool, or whose join is undone.
    fn apply_departure(
        &self,
        run: &Run,
        name: &ServerName,
        record: &mut ServerRecord,
        now: Timestamp,
    ) {
        record.released_at = Some(now);
        record.updates_due = None;
        record.update_failed = false;

        // The pool's record also lists a server that was meant to join but never did.
        if let Some(pool) = self.snapshot.fleet.pool_of(name)
            && (!run.plan().policy.joining.contains(name) || run.has_joined(name))
        {
            record.previous_pool = Some(pool.name.clone());
            record.data = self.current_data(name);
            record.data.leave(&pool.name);
        } else {
            // Every token can read the record of a spare, so it must not keep what a Node reported.
            record.data.held = record.data.held.only(DataKind::is_probed);
        }

        // A server that moves to another pool stays reserved for the next run.
        let next = run.plan().next.as_ref();
        if next.is_none_or(|next| !next.reserved().contains(name)) {
            record.busy = None;
        }
    }

    /// Returns the open run that had reserved the member `server` before `run` passed it.
    fn passed_run(&self, run: &Run, server: &ServerName) -> Option<RunId> {
        if run.plan().policy.joining.contains(server) {
            return None;
        }

        let mut earlier = self.snapshot.runs.range(..run.id());
        let (_, owner) = earlier.rfind(|(_, other)| {
            other.is_open()
                && other.plan().shares_pool_with(run.plan())
                && other.plan().reserved().contains(server)
                && !other.left.contains(server)
        })?;
        Some(owner.id())
    }

    /// Removes departed members, sets the desired size when the run ends, and deletes an empty
    /// pool.
    fn finalize_pool(
        &self,
        run: &Run,
        departed: &BTreeSet<&ServerName>,
        commit: &mut Commit,
    ) -> Result<(), StoreError> {
        let name = run.plan().pool.as_ref().map(|pool| &pool.name);
        let Some(mut pool) = name
            .and_then(|name| self.snapshot.fleet.pools.get(name))
            .cloned()
        else {
            return Ok(());
        };

        let before = pool.clone();
        run.update_pool(&self.snapshot.fleet, &mut pool, departed);

        if pool.members.is_empty() {
            commit.writes.insert(key::pool(&pool.name), None);
            if self.snapshot.kubeconfigs.contains_key(&pool.name) {
                commit.writes.insert(key::kubeconfig(&pool.name), None);
            }
        } else if pool != before {
            commit
                .writes
                .insert(key::pool(&pool.name), Some(json(&pool)?));
        }
        Ok(())
    }

    /// Builds the record of a server that left without a verified cleanup. Returns `None` for a
    /// server without a pinned machine ID, which was never changed.
    fn pending_cleanup(
        &self,
        run: &Run,
        server: &ServerName,
        reason: &str,
        now: Timestamp,
    ) -> Option<PendingCleanup> {
        let pool = run.claimed_for()?;
        let machine = self.snapshot.fleet.machines.get(server)?.clone();
        Some(PendingCleanup {
            pool,
            machine,
            run: run.id(),
            since: now,
            reason: reason.to_owned(),
        })
    }
}

/// Returns whether `server`, whose record is `new`, has the machine ID or the address in `old`.
fn is_same_machine(old: &ServerRecord, server: &Server, new: &ServerRecord) -> bool {
    let same_id = old.machine.is_some() && old.machine == new.machine;
    // Root can change what the machine reports, but not its address in the inventory.
    let same_address = old.last_inventory_entry.as_ref().is_some_and(|entry| {
        entry.access.host == server.access.host && entry.access.port == server.access.port
    });

    same_id || same_address
}

fn has_capacity_changed(stored: Capacity, probed: Capacity) -> bool {
    let tolerance = stored.memory.0 / 100 * MEMORY_TOLERANCE_PERCENT;
    stored.cores != probed.cores
        || stored.gpus != probed.gpus
        || stored.memory.0.abs_diff(probed.memory.0) > tolerance
}

/// Records whether a finished run has made the server's observations stale, and whether its OS
/// update failed.
fn apply_run_results(run: &Run, name: &ServerName, record: &mut ServerRecord, now: Timestamp) {
    if became_schedulable(run, name) || run.has_started(name, NodeEffect::PowersOn) {
        record.released_at = Some(now);
    }

    let mut updates = run.steps_on(name).filter(|(step, _)| step.updates_os());
    if let Some((_, update)) = updates.find(|(_, update)| update.ended_at.is_some()) {
        record.update_failed = update.has_failed;
    }
}

/// Applies an event to `run`, which validates it, and adds it to the journal in `commit`.
fn append_event(
    run: &mut Run,
    kind: EventKind,
    at: Timestamp,
    epoch: Epoch,
    commit: &mut Commit,
) -> Result<(), StoreError> {
    let event = Event { at, epoch, kind };
    let number = run.events;
    run.apply(&event)
        .map_err(|error| StoreError::Backend(error.to_string()))?;

    let key = key::event(run.id(), number);
    // Revision 0 asserts that this sequence number is still unused.
    commit.reads.insert(key.clone(), 0);
    commit.writes.insert(key, Some(json(&event)?));
    Ok(())
}

/// Whether the run made the node schedulable, which makes earlier observations stale.
fn became_schedulable(run: &Run, server: &ServerName) -> bool {
    run.has_joined(server)
        || run
            .steps_on(server)
            .any(|(step, progress)| match step.effect() {
                NodeEffect::Uncordons => progress.state == Verified,
                NodeEffect::Cordons => progress.state == Undone,
                _ => false,
            })
}

/// Writes the maintenance records that the run's verified steps call for.
fn finalize_maintenance(run: &Run, commit: &mut Commit) -> Result<(), StoreError> {
    for (server, change) in run.state_changes() {
        let value = match change {
            StateChange::StartMaintenance { until, reason } if run.is_complete() => {
                let note = Note {
                    by: run.record.by.to_string(),
                    at: run.record.accepted,
                    until: *until,
                    reason: reason.clone(),
                };
                Some(json(&Maintenance {
                    note,
                    run: Some(run.id()),
                })?)
            }
            StateChange::EndMaintenance => None,
            _ => continue,
        };
        commit
            .writes
            .insert(metadata::maintenance_key(server), value);
    }
    Ok(())
}
