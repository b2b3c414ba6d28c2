//! Builds the commit for new run events, including follow-up events and membership changes.
//!
//! Everything goes into one commit, so after a crash each server is still in exactly one state: a
//! pool member, pending cleanup, or free.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::state::ControllerState;
use crate::{
    model::{Epoch, Maintenance, Note, PendingCleanup, RunId, ServerName},
    plan::{Action, Request},
    run::{
        Departure, Direction, Event, EventKind, Outcome, Run,
        StepState::{Undone, Verified},
    },
    store::{
        Commit, StoreError, json, metadata,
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
            return Err(StoreError::Backend(format!("there is no run {id}")));
        };
        let mut run = before.clone();
        let mut commit = Commit::default();
        let mut departures = Vec::new();
        for event in events {
            for event in with_consequences(&run, event, now) {
                append_event(&mut run, event, now, self.epoch, &mut commit)?;
            }
            departures.extend(departure_after(&run, event));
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
            departures.extend(run.at_end());
        }
        self.finalize(&run, &departures, now, &mut commit)?;
        let changed: Vec<String> = commit.writes.keys().cloned().collect();
        for key in changed {
            let revision = self.snapshot.revisions.get(&key).copied().unwrap_or(0);
            commit.reads.entry(key).or_insert(revision);
        }
        Ok(commit)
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

/// Expands an event into the events to journal, which may add to it, replace it or drop it.
fn with_consequences(run: &Run, event: &EventKind, now: Timestamp) -> Vec<EventKind> {
    let mut events = vec![event.clone()];
    match event {
        EventKind::Failed { step, reason } => {
            if let Some(step) = run.plan().step(*step) {
                if let Some(replacement) = run.defer_failure(step, reason, now) {
                    return replacement;
                }
                events.extend(run.after_failure(step, reason));
                if events
                    .iter()
                    .any(|it| matches!(it, EventKind::RollingBack { .. }))
                {
                    events.extend(run.after_rollback_started());
                }
            }
        }
        EventKind::RollingBack { .. } => events.extend(run.after_rollback_started()),
        // The step started before the rollback did. Waiting for access now would block the
        // rollback.
        EventKind::Waiting { server, .. }
            if (run.rollback.is_some() || run.direction(server) != Direction::Forward)
                && !run.is_undoing(server) =>
        {
            return Vec::new();
        }
        EventKind::Blocked { step, pods } if run.is_reported(*step, pods) => return Vec::new(),
        EventKind::Blocked { step, pods } if !pods.is_empty() => {
            events.extend(run.after_drain_blocked(*step));
        }
        _ => (),
    }
    events
}

fn departure_after(run: &Run, event: &EventKind) -> Option<Departure> {
    let (step, undone) = match event {
        EventKind::Verified { step } => (step, false),
        EventKind::Undone { step } => (step, true),
        _ => return None,
    };
    run.after_step(run.plan().step(*step)?, undone)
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
    let mut steps = run.progress().filter(|(step, _)| step.target == *server);
    steps.any(|(step, it)| match step.action {
        Action::AwaitReady | Action::Uncordon => it.state == Verified,
        Action::Cordon => it.state == Undone,
        _ => false,
    })
}

/// Sets maintenance after a drain and clears it after an uncordon.
fn finalize_maintenance(run: &Run, commit: &mut Commit) -> Result<(), StoreError> {
    let verified = |action: Action| {
        let mut steps = run.progress();
        steps.any(|(step, it)| step.action == action && it.state == Verified)
    };
    match &run.plan().request {
        Request::Maintain(request) if run.outcome == Some(Outcome::Succeeded) => {
            let note = Note {
                by: run.record.by.clone(),
                at: run.record.accepted,
                until: request.until,
                reason: request.reason.clone(),
            };
            let run = Some(run.id());
            let value = json(&Maintenance { note, run })?;
            let key = metadata::maintenance_key(&request.server);
            commit.writes.insert(key, Some(value));
        }
        Request::Return(request) if verified(Action::Uncordon) => {
            let key = metadata::maintenance_key(&request.server);
            commit.writes.insert(key, None);
        }
        _ => (),
    }
    Ok(())
}
