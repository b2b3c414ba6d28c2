//! Builds the commit for new run events, including follow-up events and membership changes.
//!
//! Everything goes into one commit, so after a crash each server is still in exactly one state: a
//! pool member, pending cleanup, or free.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::state::ControllerState;
use crate::{
    model::{Epoch, Maintenance, Note, PendingCleanup, RunId, ServerName},
    plan::{IfBlocked, PlanContext, StateChange},
    run::{
        Departure, Event, EventKind, Outcome, Reply, Run,
        StepState::{Undone, Verified},
    },
    steps::NodeEffect,
    store::{
        Commit, StoreError,
        heartbeat::ControllerStatus,
        json, metadata,
        record::{ServerRecord, key},
    },
};

impl ControllerState {
    /// Returns the commit that journals `events` and applies their effects.
    ///
    /// # Errors
    /// If the run does not exist or an event is invalid in its current state.
    pub(super) fn build_commit(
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
        if let Some(outcome) = run.final_outcome() {
            if run.is_open() {
                if let Some(event) = self.suggest_replacement(&run, now) {
                    append_event(&mut run, event, now, self.epoch, &mut commit)?;
                }
                append_event(
                    &mut run,
                    EventKind::Ended { outcome },
                    now,
                    self.epoch,
                    &mut commit,
                )?;
            }
            departures.extend(run.final_departures());
        }
        self.finalize(&run, &departures, now, &mut commit)?;
        let changed: Vec<String> = commit.writes.keys().cloned().collect();
        for key in changed {
            let revision = self.snapshot.revisions.get(&key).copied().unwrap_or(0);
            commit.reads.entry(key).or_insert(revision);
        }
        Ok(commit)
    }

    /// Suggests another server to remove after a reverted drain, if the operator asked for one. The
    /// suggestion is never executed automatically.
    fn suggest_replacement(&self, run: &Run, now: Timestamp) -> Option<EventKind> {
        let plan = run.plan();
        let wanted = plan.policy.if_blocked == IfBlocked::Suggest
            || run.answers.iter().any(|it| it.reply == Reply::Suggest);
        if !wanted || run.rollback.is_some() || run.reverted.is_empty() {
            return None;
        }
        // Plan against the fleet as it will be after this commit.
        let mut fleet = self.snapshot.fleet.clone();
        fleet.busy.retain(|_, by| *by != run.id());
        fleet
            .pools
            .get_mut(plan.request.pool()?)?
            .members
            .retain(|name, _| !run.has_left(name));
        let site = self
            .snapshot
            .captain
            .as_ref()
            .map(ControllerStatus::site)
            .unwrap_or_default();
        let context = PlanContext {
            fleet: &fleet,
            observed: &self.snapshot.observed,
            now,
            site: &site,
        };
        let retained = run.reverted.keys().cloned().collect();
        let text = plan
            .request
            .operation()
            .suggest_alternative(&context, plan, &retained)?;
        Some(EventKind::Proposed { text })
    }

    /// Adds membership changes to `commit`, and releases the run's servers if it has ended.
    pub(super) fn finalize(
        &self,
        run: &Run,
        departures: &[Departure],
        now: Timestamp,
        commit: &mut Commit,
    ) -> Result<(), StoreError> {
        let mut records: BTreeMap<&ServerName, ServerRecord> = BTreeMap::new();
        let stored =
            |name: &ServerName| self.snapshot.records.get(name).cloned().unwrap_or_default();
        for departure in departures {
            let (name, cleanup) = match departure {
                Departure::Free(name) => (name, None),
                Departure::NeedsCleanup(name, reason) => {
                    (name, self.pending_cleanup(run, name, reason, now))
                }
            };
            let record = records.entry(name).or_insert_with(|| stored(name));
            (record.pending_cleanup, record.busy, record.released_at) = (cleanup, None, Some(now));
        }
        let departed: BTreeSet<&ServerName> = records.keys().copied().collect();
        if !run.is_open() {
            for name in run.plan().targets() {
                let record = records.entry(name).or_insert_with(|| stored(name));
                // A server that was released early may already belong to another run.
                if record.busy == Some(run.id()) {
                    record.busy = None;
                    if became_schedulable(run, name) {
                        record.released_at = Some(now);
                    }
                }
            }
        }
        for (name, record) in &records {
            commit.writes.insert(key::server(name), Some(json(record)?));
        }
        finalize_maintenance(run, commit)?;
        self.finalize_pool(run, &departed, commit)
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
        pool.members.retain(|name, _| !departed.contains(name));
        if !run.is_open() {
            pool.desired = run.desired_at_end(&pool);
            run.mark_stale_routes(&mut pool);
        }
        if pool.members.is_empty() {
            commit.writes.insert(key::pool(&pool.name), None);
        } else if pool != before {
            commit
                .writes
                .insert(key::pool(&pool.name), Some(json(&pool)?));
        }
        Ok(())
    }

    /// Returns `None` for a server without a pinned machine ID, which was never changed.
    fn pending_cleanup(
        &self,
        run: &Run,
        server: &ServerName,
        reason: &str,
        now: Timestamp,
    ) -> Option<PendingCleanup> {
        let pool = run.plan().pool.as_ref()?;
        let slot = pool.members.get(server).map(|member| member.cidr_index);
        let pool = pool.name.clone();
        let machine = self.snapshot.fleet.machines.get(server)?.clone();
        Some(PendingCleanup {
            pool,
            machine,
            run: run.id(),
            since: now,
            reason: reason.to_owned(),
            cidr_index: slot,
        })
    }
}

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
        || run.steps_on(server).any(|(step, it)| match step.effect() {
            NodeEffect::Uncordons => it.state == Verified,
            NodeEffect::Cordons => it.state == Undone,
            _ => false,
        })
}

/// Writes the maintenance records that the run's verified steps call for.
fn finalize_maintenance(run: &Run, commit: &mut Commit) -> Result<(), StoreError> {
    for (server, change) in run.state_changes() {
        let value = match change {
            StateChange::StartMaintenance { until, reason }
                if run.outcome == Some(Outcome::Succeeded) =>
            {
                let note = Note {
                    by: run.record.by.clone(),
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
