
use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{
    fence::{self, FenceOutcome},
    inventory,
    observe::merge_probe,
    owner::Controller,
    strangers,
};
use crate::{
    cluster::ClusterApi,
    fleet::{BootId, ClusterStatus, MachineId, PoolName, RunId, ServerName, ServerStatus},
    run::{EventKind, Direction, Run},
    ssh::{ProbeOutput, Transport, TransportError},
    store::StoreError,
};

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// Stores a probe result, then applies it to open runs and waiting commands.
    pub(super) fn on_probe_result(
        &mut self,
        server: &ServerName,
        result: Result<ProbeOutput, TransportError>,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let sent = self.prober.finish(server).unwrap_or(now);
        let snapshot = &mut self.state.snapshot;
        let pinned = snapshot.fleet.machines.get(server);
        let before = snapshot.observed.servers.remove(server);
        let previous_boot = before.as_ref().and_then(boot_identity);
        let status = merge_probe(server, before, pinned, result, sent, now);
        let rebooted = previous_boot
            .zip(boot_identity(&status))
            .is_some_and(|((machine, old_boot), (new_machine, new_boot))| machine == new_machine && old_boot != new_boot);
        self.cache.server(server, &status);
        let healthy = status.error.is_none();
        let facts = status.facts.as_ref();
        let (capacity, machine) = (
            facts.map(|facts| facts.capacity),
            facts.and_then(|facts| facts.machine.clone()),
        );
        snapshot.observed.servers.insert(server.clone(), status);
        if let (true, None, Some(machine)) = (healthy, snapshot.fleet.machines.get(server), machine) {
            let own = &self.state.snapshot.inventory.captain_host;
            let is_own =
                self.options.machine.as_ref() == Some(&machine) || own.as_ref() == Some(server);
            self.state.pin_machine(server, machine)?;
            if is_own {
                inventory::find_own_host(&mut self.state, &self.options)?;
            }
        }
        if healthy {
            if let Some(capacity) = capacity {
                self.state.sync_capacity(server, capacity)?;
            }
            self.record_for_open_runs(now, |run| {
                let held = rebooted.then(|| strangers::rebooted(run, server)).flatten();
                held.or_else(|| resume_event(run, server)).into_iter().collect()
            })?;
        }
        let mut stale_probe = false;
        for waiting in self.probe_waits.values_mut() {
            // A probe sent before the command arrived may predate the change that prompted it.
            if waiting.since <= sent {
                waiting.unprobed.remove(server);
            } else {
                stale_probe |= waiting.unprobed.contains(server);
            }
        }
        if let (true, Some(target)) = (stale_probe, self.state.snapshot.fleet.servers.get(server)) {
            self.prober.probe_now(target, now);
        }
        Ok(())
    }

    /// Stores a cluster snapshot and detects nodes that were uncordoned externally.
    pub(super) fn on_cluster_update(
        &mut self,
        pool: &PoolName,
        status: &ClusterStatus,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let status = &ClusterStatus {
            last_attempt: Some(now),
            ..status.clone()
        };
        self.cache.cluster(pool, status);
        let pools = &mut self.state.snapshot.observed.pools;
        let Some(before) = pools.insert(pool.clone(), status.clone()) else {
            return Ok(());
        };
        self.record_for_open_runs(now, |run| {
            let same_pool = run.plan().pool.as_ref().is_some_and(|it| it.name == *pool);
            if same_pool {
                strangers::uncordoned(run, &before, status)
            } else {
                Vec::new()
            }
        })
    }

    pub(super) fn on_cluster_lost(&mut self, pool: &PoolName, reason: String, now: Timestamp) {
        let pools = &mut self.state.snapshot.observed.pools;
        let status = pools.entry(pool.clone()).or_default();
        (status.error, status.last_attempt) = (Some(reason), Some(now));
        self.cache.cluster(pool, status);
    }

    /// Handles a server whose epoch is higher than the store's: its claim was edited, or a second
    /// copy of the store is in use.
    ///
    /// Only that server is put on hold. Exiting instead would let one server stop every controller.
    pub(super) fn on_epoch_conflict(
        &mut self,
        server: &ServerName,
        reason: &str,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let reason = reason.lines().next().unwrap_or_default();
        // The server rejects all our scripts, so fencing it cannot succeed.
        self.state.unfenced.remove(server);
        self.record_for_open_runs(now, |run| {
            let is_control_plane = run.plan().control_planes.contains(server);
            let involved = is_control_plane || run.plan().targets().contains(&server);
            let id = run.id();
            let reason = format!(
                "{reason}, and this store knows of none\nhint: its claim was edited, or another copy of this store is at work: see to that, then `pooldeck run resume {id}`"
            );
            // A rollback leaves the server pending cleanup, unless other servers' steps run on it.
            let reverting = run.rollback.is_some() || run.direction(server) != Direction::Forward;
            let server = server.clone();
            let waits = involved && (is_control_plane || !reverting) && !run.awaiting_operator.contains(&server);
            waits.then_some(EventKind::AwaitingOperator { server, reason }).into_iter().collect()
        })
    }

    /// Starts fencing these servers. No step runs on one until it is fenced.
    pub(super) fn fence_servers(&mut self, names: &BTreeSet<ServerName>) {
        let waiting = names.iter().map(|name| (name.clone(), None));
        self.state.unfenced.extend(waiting);
        fence::spawn_fences(
            &mut self.fences,
            &self.transport,
            &self.state,
            &self.options,
            names,
            &self.sender,
        );
    }

    /// Fences deferred servers that have since been enabled or returned from maintenance.
    pub(super) fn fence_deferred(&mut self, now: Timestamp) {
        let fenceable = fence::fenceable_cleanups(&self.state, now);
        let due = fenceable.filter(|name| self.deferred_fences.contains(*name)).cloned();
        let due: BTreeSet<ServerName> = due.collect();
        if !due.is_empty() {
            self.deferred_fences.retain(|name| !due.contains(name));
            self.fence_servers(&due);
        }
    }

    pub(super) fn on_fence_outcome(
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
            (FenceOutcome::Failed(reason), Some(failure)) => drop(failure.get_or_insert((now, reason))),
            (FenceOutcome::Unknown | FenceOutcome::Busy(_), Some(failure)) => *failure = None,
            (_, None) => (),
        }
        Ok(())
    }

    /// Adds the reason to the log of each step that waits for `server` to be fenced.
    fn log_fence_wait(&mut self, server: &ServerName, reason: &str, now: Timestamp) {
        let reason = reason.lines().next().unwrap_or_default();
        let waits = self.engine.awaiting_fence.iter().filter(|(_, blocker)| *blocker == server);
        let text = format!("waits: {server}: {reason}");
        for ((run, step), _) in waits {
            // Fencing retries every few seconds; log each reason once.
            if self.cache.last_line(*run, *step) != Some(&text) {
                self.cache.line(*run, *step, now, text.clone());
            }
        }
    }

    pub(super) fn on_inventory_changed(&mut self, now: Timestamp) -> Result<(), StoreError> {
        inventory::reload(&mut self.state, &self.options, now)?;
        self.hold_disabled_servers(now)
    }

    /// Puts servers on hold that were disabled in the inventory while joining or being cleaned.
    pub(super) fn hold_disabled_servers(&mut self, now: Timestamp) -> Result<(), StoreError> {
        let snapshot = &self.state.snapshot;
        let runs = self.state.snapshot.runs.values();
        let open = runs.filter(|run| run.is_open());
        let wanted = open.flat_map(|run| run.plan().must_be_enabled());
        let disabled = wanted.filter(|name| !snapshot.is_enabled(name));
        let disabled: BTreeSet<ServerName> = disabled.cloned().collect();
        if disabled.is_empty() {
            return Ok(());
        }
        self.record_for_open_runs(now, |run| {
            let held = |server: &ServerName| strangers::disabled(run, server);
            disabled.iter().filter_map(held).collect()
        })
    }

    /// Probes the target of each retried step immediately, to detect a reboot.
    pub(super) fn probe_retried_targets(&mut self, run: RunId, events: &[EventKind], now: Timestamp) {
        let Some(run) = self.state.snapshot.runs.get(&run) else {
            return;
        };
        for event in events {
            if let EventKind::Retrying { step, .. } = event
                && let Some(step) = run.plan().step(*step)
                && let Some(server) = self.state.snapshot.fleet.servers.get(&step.target)
            {
                self.prober.probe_now(server, now);
            }
        }
    }

    /// Journals the events that `events_for` returns for each open run.
    fn record_for_open_runs(
        &mut self,
        now: Timestamp,
        events_for: impl Fn(&Run) -> Vec<EventKind>,
    ) -> Result<(), StoreError> {
        let runs = self.state.snapshot.runs.values();
        let open = runs.filter(|run| run.is_open());
        let all: Vec<(RunId, Vec<EventKind>)> = open.map(|run| (run.id(), events_for(run))).collect();
        for (run, events) in all {
            if !events.is_empty() {
                self.state.record(run, &events, now)?;
            }
        }
        Ok(())
    }
}

fn boot_identity(status: &ServerStatus) -> Option<(Option<MachineId>, BootId)> {
    let facts = status.facts.as_ref()?;
    Some((facts.machine.clone(), facts.boot.clone()?))
}

/// Resumes a server that is reachable again, unless it awaits the operator.
fn resume_event(run: &Run, server: &ServerName) -> Option<EventKind> {
    let waits = run.waiting.contains_key(server) && !run.awaiting_operator.contains(server);
    waits.then(|| EventKind::WaitEnded {
        server: server.clone(),
    })
}
