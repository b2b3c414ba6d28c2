//! The captain's event loop. It owns all mutable state and handles one input at a time.
//!
//! Three timers drive it: the lease renewal, a fast tick for commands and steps, and a slower one
//! for housekeeping. Tasks report through a channel of [`CaptainInput`]. The handlers are not async,
//! so the state needs no locks.
//!
//! A handler returns at its first store error. After a conflict the loop continues, and a later
//! tick derives the remaining work from the refreshed state.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use jiff::Timestamp;
use pooldeck_external::{
    k8s::ClusterApi,
    ssh::{Transport, TransportError, probe::Sample},
};
use pooldeck_model::{
    BootId, Bytes, ClusterStatus, Diagnostic, Epoch, ErrorKind, MachineId, PoolName, RunId,
    ScriptVerb, ServerName, ServerStatus, hint, host::network_mount::shared_mounts, suggest,
};
use pooldeck_planner::plan::Site;
use pooldeck_state::{
    rules::{
        hold::{Hold, JobKind},
        resume::require_turn,
    },
    run::{Direction, EventKind, Run, StepState},
    store::{
        Commit, FREE_TO_COMMIT, Store, StoreError,
        heartbeat::{CaptainStatus, GatewayStatus},
        incident::INCIDENT_PREFIX,
        json,
        snapshot::Snapshot,
    },
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use crate::{
    ExitReason, activity_log,
    cache_writer::CacheWriter,
    captain_state::{CaptainState, FenceFailure},
    channel::CaptainInput,
    command_queue::{CommandQueue, Handler},
    housekeeping::{audit_export::AuditExport, expiry, retention, state_backup::StateUploads},
    leadership::{fence, fence::FenceOutcome, lifecycle, lifecycle::ShutdownSignals, standby},
    observers::{
        cluster_watch::ClusterWatches,
        diagnoses::Diagnoses,
        gateway,
        inspections::Inspections,
        inventory_watch,
        local_certificates::LocalCertificates,
        package_checks::PackageChecks,
        partition::detect_partition,
        prober::{ProbeResult, Prober, merge_overloaded_sample, merge_probe},
        stored_data, usage_recorder,
        usage_recorder::UsageRecorder,
    },
    options::{CaptainOptions, InventoryProvider},
    reconcilers::{
        automatic_actions, backup_schedule::BackupSchedule, power::PowerControl, reconcile,
        revocations::Revocations, serving_certificates::ServingCertificates, vms::VmControl,
    },
    runs::{
        engine::Engine, external_change, manual_upload::ManualUploader, paused_runs,
        workload_outcome,
    },
    services::{automation::Scanner, notifications::Notifier, timeline::Recorder},
};

/// The lease expires after 10 seconds.
const LEASE_RENEW_INTERVAL: Duration = Duration::from_secs(3);

/// How often a full or locked store is retried.
pub const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How often the first load of the inventory is polled at startup.
const INVENTORY_WAIT_INTERVAL: Duration = Duration::from_millis(250);

/// When the channel is full, run events wait and output lines are dropped.
const INPUT_CAPACITY: usize = 1024;

/// Event loop state for one epoch.
pub struct Captain {
    state: CaptainState,
    options: CaptainOptions,
    transport: Arc<dyn Transport>,
    cluster: Arc<dyn ClusterApi>,
    engine: Engine,
    prober: Prober,
    power: PowerControl,
    vms: VmControl,
    watches: ClusterWatches,
    inspections: Inspections,
    diagnoses: Diagnoses,
    packages: PackageChecks,
    fences: JoinSet<()>,
    /// Servers that could not be fenced at startup: unlisted, disabled or in maintenance.
    deferred_fences: BTreeSet<ServerName>,
    commands: CommandQueue,
    inventory: inventory_watch::InventoryLoader,
    backup: StateUploads,
    pool_backups: BackupSchedule,
    serving_certificates: ServingCertificates,
    revocations: Revocations,
    audit: AuditExport,
    notifier: Option<Notifier>,
    captains: Option<standby::CaptainWatch>,
    certificates: LocalCertificates,
    manuals: ManualUploader,
    usage: UsageRecorder,
    scanner: Scanner,
    timeline: Recorder,
    gateway: Option<GatewayStatus>,
    cache: CacheWriter,
    /// When a client or a run last needed the captain. Drives the idle exit.
    last_needed: Timestamp,
    sender: mpsc::Sender<CaptainInput>,
    receiver: mpsc::Receiver<CaptainInput>,
}

impl Captain {
    /// Loads the store. The caller must hold the lease for `epoch`.
    pub fn new(
        store: Arc<dyn Store>,
        epoch: Epoch,
        transport: Arc<dyn Transport>,
        cluster: Arc<dyn ClusterApi>,
        options: CaptainOptions,
    ) -> Result<Self, StoreError> {
        let (sender, receiver) = mpsc::channel(INPUT_CAPACITY);
        let usage = UsageRecorder::load(store.as_ref(), (options.clock)())?;
        let mut state = CaptainState::new(store, epoch, (options.clock)())?;
        state.site = Site {
            machine: options.machine.clone(),
            networks: options.networks.clone(),
            forwarded_agent: options.forwarded_agent,
            ..Site::default()
        };

        Ok(Self {
            usage,
            timeline: Recorder::new(&state.snapshot, (options.clock)()),
            pool_backups: BackupSchedule::new(&state),
            serving_certificates: ServingCertificates::default(),
            revocations: Revocations::default(),
            audit: AuditExport::resume(&state.snapshot),
            state,
            engine: Engine::new(
                Arc::clone(&transport),
                Arc::clone(&cluster),
                sender.clone(),
                &options,
            ),
            prober: Prober::new(
                Arc::clone(&transport),
                sender.clone(),
                Arc::clone(&options.clock),
            ),
            power: PowerControl::new(Arc::clone(&options.bmcs)),
            vms: VmControl::new(Arc::clone(&options.proxmox), Arc::clone(&transport)),
            watches: ClusterWatches::new(),
            inspections: Inspections::default(),
            diagnoses: Diagnoses::default(),
            packages: PackageChecks::default(),
            fences: JoinSet::new(),
            deferred_fences: BTreeSet::new(),
            commands: CommandQueue::default(),
            inventory: inventory_watch::InventoryLoader::default(),
            backup: StateUploads::default(),
            notifier: None,
            captains: None,
            certificates: LocalCertificates::default(),
            manuals: ManualUploader::default(),
            scanner: Scanner::new((options.clock)()),
            gateway: None,
            cache: CacheWriter::default(),
            last_needed: (options.clock)(),
            options,
            transport,
            cluster,
            sender,
            receiver,
        })
    }

    /// Runs the event loop. `lease_age` is the time since the previous holder renewed the lease.
    ///
    /// # Errors
    /// Any store error except a conflict, which is retried, or fencing, which is an exit reason.
    pub async fn run(
        mut self,
        lease_age: Option<Duration>,
        signals: &mut ShutdownSignals,
    ) -> Result<ExitReason, StoreError> {
        let now = self.now();
        let _watcher = self.watch_inventory();
        inventory_watch::reload(&mut self.inventory, &mut self.state, &self.options, now)?;

        // Wait for the load: the stored inventory may enable servers that have since been disabled.
        while self.inventory.is_loading() {
            tokio::select! {
                () = signals.recv() => return Ok(ExitReason::Terminated),
                () = tokio::time::sleep(INVENTORY_WAIT_INTERVAL) => self.state.renew_lease()?,
            }
            self.state.refresh()?;
            self.poll_inventory(self.now())?;
        }
        self.take_over(lease_age, now)?;

        let intervals = Arc::clone(&self.options.intervals);
        let mut tick = interval(intervals().tick);
        let mut renew = interval(LEASE_RENEW_INTERVAL);
        let mut housekeeping = interval(intervals().housekeeping);
        for timer in [&mut tick, &mut renew, &mut housekeeping] {
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }

        let mut logged_error = String::new();
        loop {
            // Timers have priority so that a flood of input cannot delay a cancel. Each restarts
            // after its handler returns so that timers cannot starve the input.
            let result = tokio::select! {
                biased;
                () = signals.recv() => Ok(Some(ExitReason::Terminated)),
                _ = renew.tick() => self.state.renew_lease().map(|()| None),
                _ = tick.tick() => {
                    let result = self.tick();
                    tick.reset_after(intervals().tick);
                    result
                }
                _ = housekeeping.tick() => {
                    let result = self.housekeeping();
                    housekeeping.reset_after(intervals().housekeeping);
                    result
                }
                Some(input) = self.receiver.recv() => self.on_input(input).map(|()| None),
            };

            if self.commands.take_due() {
                tick.reset_immediately();
            }

            match result {
                Ok(Some(exit)) => return Ok(exit),
                Err(error @ StoreError::Fenced { .. }) => {
                    return Ok(ExitReason::Fenced(error.to_string()));
                }
                // A conflict has already refreshed the snapshot; the next tick retries.
                Ok(None) | Err(StoreError::Conflict(_)) => (),
                // One pool's data must not stop the captain of all pools.
                Err(error @ (StoreError::TooLarge { .. } | StoreError::Undecodable { .. })) => {
                    // The same write is retried at every tick.
                    if logged_error != error.to_string() {
                        tracing::warn!("{error}");
                        logged_error = error.to_string();
                    }
                }
                Err(error @ StoreError::Full { .. }) => {
                    tracing::error!("suspending all work: {error}");
                    return self.wait_for_disk_space(error, signals).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Continues from the previous captain's state. This must precede the first tick, which starts
    /// probes and steps.
    fn take_over(&mut self, lease_age: Option<Duration>, now: Timestamp) -> Result<(), StoreError> {
        // Fencing uses sudo, so the transport must first know which passwords were rejected.
        self.restore_sudo_blocks();
        self.publish_owners();
        activity_log::inherited_runs(&self.state.snapshot);
        lifecycle::pause_stale_runs(&mut self.state, lease_age, now)?;

        self.fence_servers(&fence::servers_to_fence(&self.state));
        let pending_cleanup = self.state.snapshot.fleet.pending_cleanups.keys();
        let deferred = pending_cleanup.filter(|name| !self.state.unfenced.contains_key(*name));
        self.deferred_fences.extend(deferred.cloned());

        let previous = self.state.snapshot.captain.as_ref();
        let previous_error = previous.and_then(|heartbeat| heartbeat.notification_error.clone());
        self.notifier = Notifier::start(
            Arc::clone(&self.state.store),
            self.state.epoch,
            previous_error,
        );
        self.captains = standby::CaptainWatch::start(&self.state.store);
        Ok(())
    }

    /// Handles one message from a task.
    fn on_input(&mut self, input: CaptainInput) -> Result<(), StoreError> {
        let now = self.now();
        match input {
            CaptainInput::Record { run, events, ack } => {
                // Pick up a concurrent `pooldeck stop`: no step may start after it returns.
                self.state.store.sync()?;
                self.state.refresh()?;

                // Dropping `ack` without a reply aborts the task.
                if self.accepts_events(run, &events, now) {
                    self.state.record(run, &events, now)?;
                    self.sample_retried_targets(run, &events, now);
                    // The task may have exited already.
                    ack.send(()).ok();
                }
            }
            CaptainInput::ConfirmLease { ack } => {
                // Reading is cheaper than renewing, which fails if this captain was superseded.
                self.state.store.sync()?;
                let lease = self.state.store.lease()?;
                if lease.is_none_or(|lease| lease.epoch != self.state.epoch) {
                    self.state.store.renew(self.state.epoch)?;
                }
                ack.send(()).ok();
            }
            CaptainInput::TaskExited { run, ready } => {
                self.engine.on_task_exit(run, ready);
                let stored = self.state.snapshot.runs.get(&run);
                if !stored.is_some_and(Run::is_open) {
                    self.cache.release_run(run);
                }
                self.start_ready_steps();
            }
            CaptainInput::Line { run, step, text } => self.cache.line(run, step, now, text),
            CaptainInput::Probed { server, result } => {
                self.on_probe_result(&server, result, now)?;
            }
            CaptainInput::Overloaded { server, sample, at } => {
                self.on_overloaded(&server, &sample, at, now);
            }
            CaptainInput::Cluster { pool, mut status } => {
                if let Some(sample) = status.usage.take() {
                    usage_recorder::record_workloads(
                        &self.state,
                        &pool,
                        *sample,
                        &mut self.cache,
                        now,
                    );
                }
                self.commands.on_pool_observed();
                self.on_cluster_update(&pool, &status, now)?;
            }
            CaptainInput::Inspected { pool, inspection } => {
                self.inspections.finish(&pool);
                self.commands.on_pool_observed();

                // This compares with the previous inspection, so it comes before that is replaced.
                workload_outcome::record_recoveries(&mut self.state, &pool, &inspection, now)?;
                self.state
                    .record_inspection(&mut self.cache, &pool, inspection, now);
            }
            CaptainInput::Diagnosed { server, evidence } => {
                self.diagnoses
                    .finish(&mut self.state, &mut self.cache, &server, evidence, now)?;
            }
            CaptainInput::ClusterLost { pool, reason } => {
                self.on_cluster_lost(&pool, reason, now);
            }
            CaptainInput::FenceAttempted { server, outcome } => {
                self.on_fence_outcome(&server, outcome, now)?;
            }
            CaptainInput::InventoryChanged => self.on_inventory_changed(now)?,
            CaptainInput::HigherEpoch { server, reason } => {
                // The store decides who holds the lease. Renewal fails if we were superseded.
                self.state.store.renew(self.state.epoch)?;
                self.on_epoch_conflict(&server, &reason, now)?;
            }
        }
        Ok(())
    }

    /// Handles queued commands and starts due probes, watches and steps.
    fn tick(&mut self) -> Result<Option<ExitReason>, StoreError> {
        let now = self.now();
        self.state.refresh()?;

        // Prune first: a command may create a pool with the name of a deleted one.
        self.usage.prune(&self.state.snapshot, &mut self.cache, now);
        self.power.collect(&mut self.state, &mut self.cache, now)?;

        let handler = &mut Handler {
            state: &mut self.state,
            cache: &mut self.cache,
            prober: &mut self.prober,
            inspections: &mut self.inspections,
            watches: &self.watches,
            packages: &mut self.packages,
            power: &mut self.power,
            vms: &mut self.vms,
            scanner: &mut self.scanner,
            transport: &self.transport,
            options: &self.options,
        };
        self.commands.tick(handler, now)?;

        self.prober.start_due(&self.state, &self.options, now);
        self.watches
            .sync(&self.state, &self.transport, &self.cluster, &self.sender);
        self.inspections.start_due(
            &self.state,
            &self.transport,
            &self.cluster,
            &self.sender,
            now,
        );
        self.start_ready_steps();
        Ok(None)
    }

    /// Runs the background jobs: partition detection, reconciliation, pruning, uploads and the heartbeat.
    ///
    /// Returns a reason to exit if the captain is idle, or should hand over to a standby.
    fn housekeeping(&mut self) -> Result<Option<ExitReason>, StoreError> {
        let now = self.now();

        // A partition or an invalid inventory holds much of the later work, so these come first.
        self.update_partition(now);
        self.diagnoses
            .start_due(&self.state, &self.transport, &self.sender, now);
        self.poll_inventory(now)?;
        self.state.sync_tenancies()?;
        stored_data::record(&mut self.state, now)?;
        self.publish_owners();
        self.hold_disabled_servers(now)?;
        self.fence_deferred(now);

        self.power.poll_due(&self.state, now);
        self.vms.tick(&mut self.state, &mut self.cache, now)?;
        self.packages
            .tick(&mut self.state, &mut self.cache, &self.transport, now)?;

        // Only the latest run of a pool gets a result, so this precedes the start of another.
        workload_outcome::record(&mut self.state, now)?;
        automatic_actions::close_windows(&mut self.state, now)?;
        paused_runs::tick(&mut self.state, now)?;
        automatic_actions::submit_due(&mut self.scanner, &mut self.state, now)?;
        if !self.is_held(JobKind::NewRun) {
            reconcile::start_next_run(&mut self.state, now)?;
        }
        self.revocations
            .tick(&mut self.state, &self.transport, &self.options.holder, now)?;

        // Export first, so that no audit entry is pruned before it is copied.
        self.audit.tick(&self.state.snapshot, &self.options);
        expiry::prune_commands(&mut self.state, self.audit.status.as_ref(), now)?;
        expiry::prune_notes(&mut self.state, now)?;
        expiry::prune_power_records(&mut self.state)?;
        retention::prune_one_run(&mut self.state, self.options.retention)?;

        self.backup
            .tick(&self.state, &self.transport, &self.options, now);
        let backed_up =
            self.pool_backups
                .tick(&self.state, &self.transport, &self.options.holder, now);
        self.prober.expire(&backed_up);
        self.serving_certificates
            .tick(&self.state, &self.transport, &self.options.holder, now);
        let uploaded = self
            .manuals
            .tick(&self.state, &self.transport, &self.options, now);
        self.prober.expire(&uploaded);
        self.prober.expire_run_targets(&self.state, now);
        self.prober.prune(&self.state);

        self.usage
            .sample_totals(&self.state.snapshot, &mut self.cache, now);
        self.certificates
            .refresh(self.state.store.as_ref(), &self.options, now);
        self.publish_status(now)?;

        Ok(self.exit_reason(now))
    }

    /// Probes the gateway if that is due, and decides whether a network partition is suspected.
    fn update_partition(&mut self, now: Timestamp) {
        self.gateway = gateway::refresh(self.gateway, &self.options.gateway, now);

        let snapshot = &self.state.snapshot;
        let fleet = &snapshot.fleet;
        let statuses = fleet
            .servers
            .keys()
            .filter(|name| !is_outage_planned(snapshot, name, now))
            .filter_map(|name| snapshot.observed.servers.get_key_value(name));
        self.state.partition = detect_partition(
            statuses,
            |servers| fleet.is_confined(servers),
            self.gateway.as_ref(),
            now,
        );
    }

    /// Writes the heartbeat, the timeline and the buffered observations to the store.
    fn publish_status(&mut self, now: Timestamp) -> Result<(), StoreError> {
        let heartbeat = self.heartbeat(now);
        if heartbeat.notifies {
            self.state.confirm_notifications()?;
        }
        self.cache.heartbeat(&heartbeat);
        self.cache.backups(self.backup.schedule.latest());
        self.state.snapshot.captain = Some(heartbeat);

        // Before the flush: once a new boot ID is stored, the next captain cannot see the reboot.
        self.record_incidents(now)?;
        self.cache.flush(self.state.store.as_ref())
    }

    /// Updates the idle timer, and returns why the captain should give up its lease now, if at all.
    fn exit_reason(&mut self, now: Timestamp) -> Option<ExitReason> {
        if let Some(host) = standby::better_standby(&self.state, now) {
            let reason = format!("this host reaches no server, but the standby on {host} does");
            return Some(ExitReason::Fenced(reason));
        }

        if !self.exits_when_idle() || !lifecycle::is_idle(&self.state, self.options.idle_after, now)
        {
            self.last_needed = now;
        }
        let idle_for = now.duration_since(self.last_needed);
        let limit = jiff::SignedDuration::try_from(self.options.idle_after).unwrap_or_default();
        if idle_for > limit && self.engine.is_idle() {
            return Some(ExitReason::Idle);
        }
        None
    }

    /// Commits all changes to the timeline's outages, reboots and alerts at once.
    fn record_incidents(&mut self, now: Timestamp) -> Result<(), StoreError> {
        let mut commit = Commit::default();
        for (name, incident) in self.timeline.changes(&self.state.snapshot, now) {
            let value = incident.as_ref().map(json).transpose()?;
            commit
                .writes
                .insert(format!("{INCIDENT_PREFIX}{name}"), value);
        }
        if commit.writes.is_empty() {
            return Ok(());
        }

        match self.state.commit(commit) {
            Ok(()) => self.timeline.on_committed(),
            // Monitoring continues without the timeline, whose changes are retried.
            Err(StoreError::Busy | StoreError::Full { .. }) => (),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Passes the stored sudo password rejections to the transport. Otherwise every restart would
    /// add an authentication failure, and a few restarts would lock the account.
    fn restore_sudo_blocks(&self) {
        let snapshot = &self.state.snapshot;
        for (name, server) in &snapshot.fleet.servers {
            let status = snapshot.observed.servers.get(name);
            if let Some(block) = status.and_then(|status| status.error.as_ref()?.sudo_block) {
                self.transport.block_sudo_password(server, block);
            }
        }
    }

    /// Tells the transport who has root on each server that has a sudo password.
    fn publish_owners(&self) {
        let fleet = &self.state.snapshot.fleet;
        let servers = fleet
            .servers
            .values()
            .filter(|server| server.access.sudo_password);
        let owners = servers.map(|server| (server.name.clone(), fleet.owners(&server.name)));
        self.transport.set_owners(owners.collect());
    }

    /// Reloads the inventory if it may have changed.
    fn poll_inventory(&mut self, now: Timestamp) -> Result<(), StoreError> {
        if matches!(self.options.source, InventoryProvider::Fixed(_)) {
            return Ok(());
        }
        inventory_watch::reload(&mut self.inventory, &mut self.state, &self.options, now)
    }

    /// Watches the inventory's files until the returned watcher is dropped.
    fn watch_inventory(&self) -> Option<notify::RecommendedWatcher> {
        match &self.options.source {
            // Without inotify, polling detects changes a few seconds later.
            InventoryProvider::Path(directory) => {
                inventory_watch::watch(directory, self.sender.clone()).ok()
            }
            InventoryProvider::Fixed(_) | InventoryProvider::Dynamic(_) => None,
        }
    }

    /// Returns whether this captain is temporary. One that sends notifications keeps running.
    fn exits_when_idle(&self) -> bool {
        self.options.until_idle && !self.notifier.as_ref().is_some_and(Notifier::is_configured)
    }

    fn now(&self) -> Timestamp {
        (self.options.clock)()
    }

    fn is_held(&self, kind: JobKind) -> bool {
        self.state.conditions().hold(kind).is_some()
    }

    fn start_ready_steps(&mut self) {
        let suspended = self.is_held(JobKind::RunStep);
        self.engine
            .start_ready(&self.state, &self.options.holder, suspended);
    }

    /// Returns whether the events that a step's task reports may be journaled.
    ///
    /// They are stale if the run has ended, if they fail a step that already has a result, or if they
    /// start a step that was paused or cancelled during its first check.
    fn accepts_events(&self, id: RunId, events: &[EventKind], now: Timestamp) -> bool {
        let Some(run) = self.state.snapshot.runs.get(&id) else {
            return false;
        };
        if !run.is_open() {
            return false;
        }

        // A step's deadline can pass after its result, while its task removes the unit.
        let failing = events.iter().find_map(|event| match event {
            EventKind::Failed { step, .. } => run.progress_of(*step),
            _ => None,
        });
        let state = failing.map(|progress| &progress.state);
        if matches!(state, Some(StepState::Verified | StepState::Failed { .. })) {
            return false;
        }

        let starting = events.iter().find_map(|event| match event {
            EventKind::Started { step, .. } => Some((*step, ScriptVerb::Apply)),
            EventKind::UndoStarted { step, .. } => Some((*step, ScriptVerb::Undo)),
            _ => None,
        });
        // A hold keeps only new work from starting. Results are still journaled.
        let Some((step, verb)) = starting else {
            return true;
        };
        if self.is_held(JobKind::of_step(run)) {
            return false;
        }

        let cuts_power = run
            .plan()
            .step(step)
            .is_some_and(|step| step.policy.power_off_s.is_some());
        run.ready(now)
            .iter()
            .filter(|ready| ready.step == step && ready.verb == verb)
            .any(|ready| {
                // Only the first attempt cuts the power.
                let changes_power = cuts_power && ready.attempt == 1;
                !changes_power || !self.is_held(JobKind::PowerChange)
            })
    }

    /// The status that the captain publishes every second.
    fn heartbeat(&self, now: Timestamp) -> CaptainStatus {
        let partition = self.state.partition.as_ref();
        let blocked_reason = match partition {
            Some(partition) => Some(partition.reason.clone()),
            None => self
                .state
                .conditions()
                .error(Hold::LowDisk)
                .map(|error| error.message),
        };

        CaptainStatus {
            holder: self.options.holder.clone(),
            host: self.options.host.clone(),
            pid: std::process::id(),
            at: now,
            started_at: Some(self.state.started_at),
            until_idle: self.exits_when_idle(),
            autostarted: self.options.until_idle,
            notifies: self.notifier.as_ref().is_some_and(Notifier::is_configured),
            certificates: self.certificates.all.clone(),
            store_members: self
                .captains
                .as_ref()
                .map(standby::CaptainWatch::members)
                .unwrap_or_default(),
            forwarded_agent: self.options.forwarded_agent,
            networks: self.options.networks.clone(),
            machine: self.options.machine.clone(),
            blocked_reason,
            partition: partition.cloned(),
            decisions: self.scanner.decisions().to_vec(),
            gateway: self.gateway,
            state_backup_at: self.backup.schedule.latest().map(|backup| backup.at),
            backup_error: self.backup.schedule.last_error(),
            backups: self.pool_backups.status.clone(),
            rejected_restore_tests: self.pool_backups.rejected_tests.clone(),
            proxmox: self.vms.status.clone(),
            captains: self
                .captains
                .as_ref()
                .and_then(standby::CaptainWatch::latest),
            notification_error: self.notifier.as_ref().and_then(Notifier::error),
            store_free: self.state.store.free_bytes().map(Bytes),
            store_files: self.state.store.files(),
            audit_export: self.audit.status.clone(),
        }
    }

    /// Publishes only heartbeats until the store has space again. Step tasks that report meanwhile
    /// are aborted; the next epoch reattaches to their units, as after a crash.
    ///
    /// # Errors
    /// Returns `reason` once space is available. The epoch must end because events may have been
    /// lost.
    async fn wait_for_disk_space(
        mut self,
        reason: StoreError,
        signals: &mut ShutdownSignals,
    ) -> Result<ExitReason, StoreError> {
        let mut retry = interval(STORE_RETRY_INTERVAL);
        // Discard buffered observations, so that the next epoch sees the same changes and reacts to
        // them.
        self.cache = CacheWriter::default();

        loop {
            let input = tokio::select! {
                biased;
                () = signals.recv() => return Ok(ExitReason::Terminated),
                _ = retry.tick() => None,
                input = self.receiver.recv() => input,
            };
            // Inputs are discarded, which aborts a task that waits for its events to be stored.
            if input.is_some() {
                continue;
            }

            let store = self.state.store.as_ref();
            if let Err(error @ StoreError::Fenced { .. }) = store.renew(self.state.epoch) {
                return Ok(ExitReason::Fenced(error.to_string()));
            }

            let now = self.now();
            let heartbeat = self.heartbeat(now);
            self.cache.heartbeat(&heartbeat);
            // If this fails too, clients see the previous heartbeat and its age.
            drop(self.cache.flush(store));

            if store.free_bytes().is_none_or(|free| FREE_TO_COMMIT <= free) {
                return Err(reason);
            }
            let idle = lifecycle::is_idle(&self.state, self.options.idle_after, now);
            if self.exits_when_idle() && idle {
                return Ok(ExitReason::Idle);
            }
        }
    }

    /// Stores a sample that was taken at `at`, during a slow probe.
    fn on_overloaded(
        &mut self,
        server: &ServerName,
        sample: &Sample,
        at: Timestamp,
        now: Timestamp,
    ) {
        self.prober.mark_slow(server);

        let snapshot = &mut self.state.snapshot;
        let status = snapshot.observed.servers.entry(server.clone()).or_default();
        let previous_error = status.error.as_ref().map(|error| error.kind);
        merge_overloaded_sample(status, snapshot.fleet.machines.get(server), sample, at);
        activity_log::connection(server, previous_error, status.error.as_ref());
        self.cache.server(server, status);

        self.usage
            .sample_server(snapshot, server, &mut self.cache, now);
    }

    /// Stores a probe result, then applies it to open runs and waiting commands.
    fn on_probe_result(
        &mut self,
        server: &ServerName,
        result: Result<Box<ProbeResult>, TransportError>,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let sent = self
            .prober
            .finish(server, result.as_deref().ok())
            .unwrap_or(now);
        let is_sample_only = result.as_ref().is_ok_and(|result| result.is_sample_only());

        let snapshot = &mut self.state.snapshot;
        let pinned = snapshot.fleet.machines.get(server);
        let before = snapshot.observed.servers.remove(server);
        let previous_boot = before.as_ref().and_then(boot_identity);
        let last_seen = before.as_ref().and_then(|status| status.last_seen);
        let previous_error = before
            .as_ref()
            .and_then(|status| status.error.as_ref())
            .map(|error| error.kind);

        let status = merge_probe(server, before, pinned, result, sent, now);
        activity_log::connection(server, previous_error, status.error.as_ref());
        let rebooted = previous_boot.zip(boot_identity(&status)).is_some_and(
            |((machine, old_boot), (new_machine, new_boot))| {
                machine == new_machine && old_boot != new_boot
            },
        );
        self.cache.server(server, &status);

        // Only a probe shows that sudo works and that the machine is the same.
        let healthy = status.error.is_none() && !is_sample_only;
        let facts = status.facts.as_ref();
        let capacity = facts.map(|facts| facts.capacity);
        let machine = facts.and_then(|facts| facts.machine.clone());
        if status.awaits_cpu_sample() {
            self.prober.reschedule();
        }
        snapshot.observed.servers.insert(server.clone(), status);

        if rebooted && let Some(last_seen) = last_seen {
            self.timeline.on_reboot(snapshot, server, last_seen, now);
        }
        self.usage
            .sample_server(snapshot, server, &mut self.cache, now);

        if healthy {
            if let Some(machine) = machine
                && !snapshot.fleet.machines.contains_key(server)
            {
                self.on_new_machine(server, machine)?;
            }
            standby::reserve_member_host(&mut self.state, server)?;
            if self.state.sync_hardware(server)? {
                self.power.expire(server);
            }
            if let Some(capacity) = capacity {
                self.state.sync_capacity(server, capacity)?;
            }

            let owner = self.state.snapshot.fleet.busy.get(server).copied();
            self.record_for_open_runs(now, |snapshot, run| {
                // A run that has passed this one may reboot the server.
                if rebooted
                    && owner == Some(run.id())
                    && let Some(hold) = external_change::rebooted(run, server)
                {
                    return vec![hold];
                }
                Vec::from_iter(resume_event(snapshot, run, server))
            })?;
        }

        let needs_new_probe = self.commands.on_probed(server, sent, is_sample_only);
        if needs_new_probe && let Some(target) = self.state.snapshot.fleet.servers.get(server) {
            self.prober.probe_now(&self.state, target, now);
        }
        Ok(())
    }

    /// Pins the first machine ID seen under a name, and updates what depends on that identity.
    fn on_new_machine(
        &mut self,
        server: &ServerName,
        machine: MachineId,
    ) -> Result<(), StoreError> {
        let captain_host = self.state.snapshot.inventory.captain_host.as_ref();
        let affects_own_host =
            self.options.machine.as_ref() == Some(&machine) || captain_host == Some(server);

        self.state.pin_machine(server, machine)?;
        // The machine may be known under an earlier name, whose tenancy it inherits.
        self.state.sync_tenancies()?;
        // The BMC is verified against the hardware ID, which was pinned too.
        self.power.expire(server);
        if affects_own_host {
            inventory_watch::find_own_host(&mut self.state, &self.options)?;
        }
        Ok(())
    }

    /// Stores a cluster snapshot and detects nodes that were uncordoned externally.
    fn on_cluster_update(
        &mut self,
        pool: &PoolName,
        status: &ClusterStatus,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        // Carry over the fields that the captain maintains and the watch does not report.
        let previous = self.state.snapshot.observed.pools.get(pool);
        let pending_since = previous
            .and_then(|previous| previous.pending_since)
            .unwrap_or(now);
        let mut status = ClusterStatus {
            inspection: previous.and_then(|previous| previous.inspection.clone()),
            history: previous
                .map(|previous| previous.history.clone())
                .unwrap_or_default(),
            onsets: previous
                .map(|previous| previous.onsets.clone())
                .unwrap_or_default(),
            pending_since: (status.pending > 0).then_some(pending_since),
            last_attempt: Some(now),
            ..status.clone()
        };

        // Only the probes know which directories of a node are on the network.
        let snapshot = &self.state.snapshot;
        if let Some(pool) = snapshot.fleet.pools.get(pool) {
            status.discount_shared_mounts(&shared_mounts(pool, &snapshot.observed));
        }
        if let (Some(pool), Some(previous)) = (snapshot.fleet.pools.get(pool), previous) {
            status.keep_former_roles(previous, pool);
        }
        let status = &status;

        let pools = &mut self.state.snapshot.observed.pools;
        let before = pools.insert(pool.clone(), status.clone());
        self.state.publish_cluster(&mut self.cache, pool, now);

        let Some(before) = before else {
            return Ok(());
        };
        if before.error.is_some() {
            let _span = activity_log::pool_span(pool).entered();
            tracing::info!("watching the API server");
        }
        if let Some(pool) = self.state.snapshot.fleet.pools.get(pool) {
            self.prober
                .expire_changed_nodes(pool.members.keys(), &before, status);
        }
        self.record_for_open_runs(now, |_, run| {
            let same_pool = run
                .plan()
                .pool
                .as_ref()
                .is_some_and(|planned| planned.name == *pool);
            if same_pool {
                external_change::uncordoned(run, &before, status)
            } else {
                Vec::new()
            }
        })
    }

    fn on_cluster_lost(&mut self, pool: &PoolName, reason: String, now: Timestamp) {
        let pools = &mut self.state.snapshot.observed.pools;
        let status = pools.entry(pool.clone()).or_default();
        if status.error.is_none() {
            let _span = activity_log::pool_span(pool).entered();
            tracing::warn!("cannot watch the API server: {reason}");
        }

        status.error = Some(reason);
        status.last_attempt = Some(now);
        self.state.publish_cluster(&mut self.cache, pool, now);
    }

    /// Handles a server whose epoch is higher than the store's: its claim was edited, or a second
    /// copy of the store is in use.
    ///
    /// Only that server is put on hold. Exiting instead would let one server stop every captain.
    fn on_epoch_conflict(
        &mut self,
        server: &ServerName,
        reason: &str,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        // The server rejects all our scripts, so fencing it cannot succeed.
        self.state.unfenced.remove(server);

        self.record_for_open_runs(now, |_, run| {
            let is_control_plane = run.plan().control_planes.contains(server);
            let involved = is_control_plane || run.plan().targets().contains(&server);
            if !involved || run.awaiting_operator.contains(server) {
                return Vec::new();
            }

            // A rollback leaves the server pending cleanup, unless other servers' steps run on it.
            let reverting = run.rollback.is_some() || run.direction(server) != Direction::Forward;
            if reverting && !is_control_plane {
                return Vec::new();
            }

            let id = run.id();
            let reason = Diagnostic::new(
                ErrorKind::Conflict,
                "the server's epoch is higher than the store's",
            )
            .with_cause(reason)
            .with_hint(hint!(
                "check for an edited claim or a second copy of the store, then run {}",
                suggest!("run resume", "{id}")
            ));
            let server = server.clone();
            vec![EventKind::AwaitingOperator { server, reason }]
        })
    }

    /// Starts fencing these servers. No step runs on one until it is fenced.
    fn fence_servers(&mut self, names: &BTreeSet<ServerName>) {
        let waiting = names.iter().map(|name| (name.clone(), None));
        self.state.unfenced.extend(waiting);

        // A server that is missing from the inventory has no address yet.
        let servers = &self.state.snapshot.fleet.servers;
        let unlisted = names.iter().filter(|name| !servers.contains_key(*name));
        self.deferred_fences.extend(unlisted.cloned());

        fence::spawn_fences(
            &mut self.fences,
            &self.transport,
            &self.state,
            &self.options,
            names,
            &self.sender,
        );
    }

    /// Fences deferred servers that have since been listed, enabled or returned from maintenance.
    fn fence_deferred(&mut self, now: Timestamp) {
        let servers = &self.state.snapshot.fleet.servers;
        let unfenced = self.state.unfenced.keys();
        let due: BTreeSet<ServerName> = unfenced
            .filter(|name| servers.contains_key(*name))
            .chain(fence::fenceable_cleanups(&self.state, now))
            .filter(|name| self.deferred_fences.contains(*name))
            .cloned()
            .collect();
        if !due.is_empty() {
            self.deferred_fences.retain(|name| !due.contains(name));
            self.fence_servers(&due);
        }
    }

    /// Lets steps start on a server that is now fenced, or tracks how long its fence has been failing.
    fn on_fence_outcome(
        &mut self,
        server: &ServerName,
        outcome: FenceOutcome,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        if let FenceOutcome::Busy(reason) | FenceOutcome::Failed(reason) = &outcome {
            self.log_fence_wait(server, reason, now);
        }

        match (outcome, self.state.unfenced.get_mut(server)) {
            (FenceOutcome::Fenced, _) => {
                self.state.unfenced.remove(server);
                fence::record_fenced(&mut self.state, server)?;
                self.start_ready_steps();
            }
            (FenceOutcome::Failed(reason), Some(failure)) => {
                if failure.is_none() {
                    tracing::warn!("failed to fence {server}: {reason}");
                }
                // Keep the first failure, from which the timeout of waiting steps is measured.
                failure.get_or_insert(FenceFailure { since: now, reason });
            }
            (FenceOutcome::Unknown | FenceOutcome::Busy(_), Some(failure)) => *failure = None,
            (_, None) => (),
        }
        Ok(())
    }

    /// Adds the reason to the log of each step that waits for `server` to be fenced.
    fn log_fence_wait(&mut self, server: &ServerName, reason: &str, now: Timestamp) {
        let waits = self
            .engine
            .awaiting_fence
            .iter()
            .filter(|(_, blocker)| *blocker == server);
        let text = format!("waiting to fence {server}: {reason}");

        for ((run, step), _) in waits {
            // Fencing retries every few seconds; log each reason once.
            if self.cache.last_line(*run, *step) != Some(&text) {
                tracing::info!(run = run.0, "{text}");
                self.cache.line(*run, *step, now, text.clone());
            }
        }
    }

    fn on_inventory_changed(&mut self, now: Timestamp) -> Result<(), StoreError> {
        self.inventory.notify();
        self.poll_inventory(now)?;
        self.hold_disabled_servers(now)
    }

    /// Puts servers on hold that were disabled in the inventory while joining or being cleaned.
    fn hold_disabled_servers(&mut self, now: Timestamp) -> Result<(), StoreError> {
        let snapshot = &self.state.snapshot;
        let disabled: BTreeSet<ServerName> = snapshot
            .runs
            .values()
            .filter(|run| run.is_open())
            .flat_map(|run| run.plan().must_be_enabled())
            .filter(|name| !snapshot.is_enabled(name))
            .cloned()
            .collect();
        if disabled.is_empty() {
            return Ok(());
        }

        self.record_for_open_runs(now, |_, run| {
            disabled
                .iter()
                .filter_map(|server| external_change::disabled(run, server))
                .collect()
        })
    }

    /// Samples the target of each retried step immediately, to detect a reboot.
    fn sample_retried_targets(&mut self, run: RunId, events: &[EventKind], now: Timestamp) {
        let Some(run) = self.state.snapshot.runs.get(&run) else {
            return;
        };

        for event in events {
            if let EventKind::Retrying { step, .. } = event
                && let Some(step) = run.plan().step(*step)
                && let Some(server) = self.state.snapshot.fleet.servers.get(&step.target)
            {
                self.prober.sample_now(&self.state, server, now);
            }
        }
    }

    /// Journals the events that `events_for` returns for each open run.
    fn record_for_open_runs(
        &mut self,
        now: Timestamp,
        events_for: impl Fn(&Snapshot, &Run) -> Vec<EventKind>,
    ) -> Result<(), StoreError> {
        let runs = self.state.snapshot.runs.values();
        let open = runs.filter(|run| run.is_open());
        let events_by_run: Vec<(RunId, Vec<EventKind>)> = open
            .map(|run| (run.id(), events_for(&self.state.snapshot, run)))
            .collect();

        for (run, events) in events_by_run {
            if !events.is_empty() {
                self.state.record(run, &events, now)?;
            }
        }
        Ok(())
    }
}

/// Returns whether the server is in maintenance, off on purpose, or being powered off or on. Its
/// outage is then no sign of a partition.
fn is_outage_planned(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> bool {
    let fleet = &snapshot.fleet;
    let run = fleet.busy.get(name).and_then(|id| snapshot.runs.get(id));
    fleet.maintenance(name, now).is_some()
        || fleet.powered_off.contains_key(name)
        || run.is_some_and(|run| run.plan().policy.power.is_some())
}

/// Returns the probed machine ID and boot ID. A new boot ID on another machine is not a reboot.
fn boot_identity(status: &ServerStatus) -> Option<(Option<MachineId>, BootId)> {
    let facts = status.facts.as_ref()?;
    Some((facts.machine.clone(), facts.boot.clone()?))
}

/// Resumes a server that is reachable again, unless it awaits the operator.
///
/// Ending the wait restarts the interrupted step, even in a paused run. A run that was paused for an
/// urgent run therefore keeps waiting until that has ended and its membership changes are journaled.
fn resume_event(snapshot: &Snapshot, run: &Run, server: &ServerName) -> Option<EventKind> {
    if !run.waiting.contains_key(server) || run.awaiting_operator.contains(server) {
        return None;
    }

    let is_passed = run.paused.is_some()
        && (require_turn(snapshot, run).is_err() || run.member_changes(&snapshot.fleet).is_some());
    if is_passed {
        return None;
    }

    Some(EventKind::WaitEnded {
        server: server.clone(),
    })
}
