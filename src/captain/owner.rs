//! The controller's event loop. It owns all mutable state and handles one input at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use super::{
    ExitReason, ask,
    buffer::CacheWriter,
    by_hand::ManualUploader,
    clusters::ClusterWatches,
    copies::StateBackup,
    debt,
    door::ControllerInput,
    engine::Engine,
    fence, gateway,
    hear::ProbeWait,
    inventory, life, note,
    observe::Prober,
    options::{ControllerOptions, InventoryProvider},
    process::ShutdownSignals,
    prune,
    state::ControllerState,
    storm::detect_partition,
};
use crate::{
    cluster::ClusterApi,
    fleet::{Epoch, ServerName},
    ssh::Transport,
    store::{
        Store, StoreError,
        captain::{GatewayStatus, SuspectedPartition},
    },
};

/// The lease expires after 10 seconds.
const LEASE_RENEW_INTERVAL: Duration = Duration::from_secs(3);

/// How often inventory file metadata is polled, as a fallback for inotify.
const INVENTORY_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Inventory fingerprints at the last poll and the last load, and the time of the next poll.
#[derive(Default)]
pub struct InventoryPoll {
    polled: Option<u64>,
    loaded: Option<u64>,
    next: Timestamp,
}

/// Event loop state for one epoch.
pub struct Controller<T, C> {
    pub(super) state: ControllerState,
    pub(super) options: ControllerOptions,
    pub(super) transport: Arc<T>,
    pub(super) cluster: Arc<C>,
    pub(super) engine: Engine<T>,
    pub(super) prober: Prober<T>,
    pub(super) watches: ClusterWatches,
    pub(super) fences: JoinSet<()>,
    /// Servers pending cleanup that were not fenced at startup (disabled or in maintenance).
    pub(super) deferred_fences: BTreeSet<ServerName>,
    /// Commands waiting for fresh probes, by store key.
    pub(super) probe_waits: BTreeMap<String, ProbeWait>,
    pub(super) inventory_poll: InventoryPoll,
    pub(super) backup: StateBackup,
    pub(super) manuals: ManualUploader,
    pub(super) partition: Option<SuspectedPartition>,
    pub(super) gateway: Option<GatewayStatus>,
    pub(super) cache: CacheWriter,
    /// When a client or a run last needed the controller. Drives the idle exit.
    pub(super) last_needed: Timestamp,
    pub(super) sender: mpsc::Sender<ControllerInput>,
    pub(super) receiver: mpsc::Receiver<ControllerInput>,
}

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// Loads the store. The caller must hold the lease for `epoch`.
    pub fn new(
        store: Arc<dyn Store>,
        epoch: Epoch,
        transport: Arc<T>,
        cluster: Arc<C>,
        options: ControllerOptions,
    ) -> Result<Self, StoreError> {
        // When the channel is full, run events wait and output lines are dropped.
        let (sender, receiver) = mpsc::channel(1024);
        Ok(Self {
            state: ControllerState::new(store, epoch, (options.clock)())?,
            engine: Engine::new(Arc::clone(&transport), sender.clone(), &options),
            prober: Prober::new(Arc::clone(&transport), sender.clone()),
            watches: ClusterWatches::new(),
            fences: JoinSet::new(),
            deferred_fences: BTreeSet::new(),
            probe_waits: BTreeMap::new(),
            inventory_poll: InventoryPoll::default(),
            backup: StateBackup::default(),
            manuals: ManualUploader::default(),
            partition: None,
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
        inventory::reload(&mut self.state, &self.options, now)?;
        life::pause_stale_runs(&mut self.state, lease_age, now)?;
        self.fence_servers(&fence::servers_to_fence(&self.state));
        let pending_cleanup = self.state.snapshot.fleet.pending_cleanups.keys();
        let deferred_fences = pending_cleanup.filter(|name| !self.state.unfenced.contains_key(*name));
        self.deferred_fences = deferred_fences.cloned().collect();
        let (mut tick, mut renew, mut housekeeping) = (
            interval(self.options.tick_interval),
            interval(LEASE_RENEW_INTERVAL),
            interval(Duration::from_secs(1)),
        );
        for timer in [&mut tick, &mut renew, &mut housekeeping] {
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        loop {
            // Timers have priority so that a flood of input cannot delay a cancel. Each restarts
            // after its handler returns so that timers cannot starve the input.
            let result = tokio::select! {
                biased;
                () = signals.recv() => Ok(Some(ExitReason::Terminated)),
                _ = renew.tick() => self.renew_lease().map(|()| None),
                _ = tick.tick() => (self.tick(), tick.reset()).0,
                _ = housekeeping.tick() => (self.housekeeping(), housekeeping.reset()).0,
                Some(input) = self.receiver.recv() => self.on_input(input).map(|()| None),
            };
            match result {
                Ok(Some(exit)) => return Ok(exit),
                Err(error @ StoreError::Fenced { .. }) => {
                    return Ok(ExitReason::Fenced(error.to_string()));
                }
                // A conflict has already refreshed the snapshot; the next tick retries.
                Ok(None) | Err(StoreError::Conflict(_)) => (),
                Err(error @ StoreError::Full { .. }) => {
                    return self.wait_for_disk_space(error, signals).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn on_input(&mut self, input: ControllerInput) -> Result<(), StoreError> {
        let now = self.now();
        match input {
            ControllerInput::Record { run, events, ack } => {
                // Pick up a concurrent `pooldeck stop`: no step may start after it returns.
                self.state.refresh()?;
                if self.accepts_events(run, &events, now) {
                    self.state.record(run, &events, now)?;
                    self.probe_retried_targets(run, &events, now);
                    // The task may have exited already.
                    ack.send(()).ok();
                }
            }
            ControllerInput::TaskExited { run, job } => {
                self.engine.on_task_exit(run, job);
                if self
                    .state
                    .snapshot
                    .runs
                    .get(&run)
                    .is_none_or(|run| !run.is_open())
                {
                    self.cache.release_run(run);
                }
                self.start_ready_steps();
            }
            ControllerInput::Line { run, step, text } => self.cache.line(run, step, now, text),
            ControllerInput::Probed { server, result } => self.on_probe_result(&server, result, now)?,
            ControllerInput::Cluster { pool, status } => self.on_cluster_update(&pool, &status, now)?,
            ControllerInput::ClusterLost { pool, reason } => self.on_cluster_lost(&pool, reason, now),
            ControllerInput::FenceAttempted { server, outcome } => self.on_fence_outcome(&server, outcome, now)?,
            ControllerInput::InventoryChanged => self.on_inventory_changed(now)?,
            ControllerInput::HigherEpoch { server, reason } => {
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
        // Drop commands that were withdrawn while waiting for probes.
        let commands = &self.state.snapshot.commands;
        self.probe_waits.retain(|key, _| commands.contains_key(key));
        for (key, command) in ask::pending_commands(&self.state) {
            self.handle_command(&key, &command, now)?;
        }
        self.prober
            .start_due(&self.state, self.options.probe_interval, now);
        self.watches
            .sync(&self.state, &self.transport, &self.cluster, &self.sender);
        self.start_ready_steps();
        Ok(None)
    }

    /// Runs once a second: partition detection, reconciliation, pruning, uploads and the heartbeat.
    fn housekeeping(&mut self) -> Result<Option<ExitReason>, StoreError> {
        let now = self.now();
        let snapshot = &self.state.snapshot;
        let fleet = &snapshot.fleet;
        // Servers in maintenance may be powered off, which is no sign of a partition.
        let listed = fleet.servers.keys();
        let listed = listed.filter(|name| fleet.maintenance(name, now).is_none());
        let statuses = listed.filter_map(|name| snapshot.observed.servers.get(name));
        self.gateway = gateway::refresh(self.gateway, &self.options.gateway, now);
        self.partition = detect_partition(statuses, self.gateway.as_ref(), now);
        self.poll_inventory(now)?;
        self.hold_disabled_servers(now)?;
        self.fence_deferred(now);
        let can_start = self.state.snapshot.inventory.blocking_error().is_none() && !self.is_low_on_disk();
        if can_start && self.partition.is_none() && self.state.snapshot.stop.is_none() {
            let site = self.site();
            debt::start_next_run(&mut self.state, &site, now)?;
        }
        ask::prune_commands(&mut self.state, now)?;
        note::prune_expired(&mut self.state, now)?;
        if self.engine.is_idle() {
            prune::prune_one_run(&mut self.state, self.options.retention)?;
        }
        self.backup
            .tick(&self.state, &self.transport, &self.options, now);
        self.manuals
            .tick(&self.state, &self.transport, &self.options, now);
        let heartbeat = self.heartbeat(now);
        self.cache.heartbeat(&heartbeat);
        self.cache.backups(self.backup.latest());
        self.state.snapshot.captain = Some(heartbeat);
        self.cache.flush(self.state.store.as_ref())?;
        if !self.options.until_idle || !life::is_idle(&self.state, self.options.idle_after, now)
        {
            self.last_needed = now;
        }
        let idle_for = now.duration_since(self.last_needed);
        let limit = jiff::SignedDuration::try_from(self.options.idle_after).unwrap_or_default();
        Ok((limit < idle_for && self.engine.is_idle()).then_some(ExitReason::Idle))
    }

    /// Reloads the inventory if its files changed and then stayed the same for one poll interval.
    fn poll_inventory(&mut self, now: Timestamp) -> Result<(), StoreError> {
        let directory = match &self.options.source {
            InventoryProvider::Fixed(_) => return Ok(()),
            InventoryProvider::Dynamic(_) => return inventory::reload(&mut self.state, &self.options, now),
            InventoryProvider::Path(directory) => directory,
        };
        if now < self.inventory_poll.next {
            return Ok(());
        }
        let fingerprint = inventory::fingerprint(directory);
        let is_stable = self.inventory_poll.polled.replace(fingerprint) == Some(fingerprint);
        self.inventory_poll.next = now + INVENTORY_POLL_INTERVAL;
        if is_stable && self.inventory_poll.loaded.replace(fingerprint) != Some(fingerprint) {
            inventory::reload(&mut self.state, &self.options, now)?;
        }
        Ok(())
    }

    fn watch_inventory(&self) -> Option<notify::RecommendedWatcher> {
        match &self.options.source {
            // Without inotify, polling detects changes a few seconds later.
            InventoryProvider::Path(directory) => inventory::watch(directory, self.sender.clone()).ok(),
            InventoryProvider::Fixed(_) | InventoryProvider::Dynamic(_) => None,
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        (self.options.clock)()
    }
}
