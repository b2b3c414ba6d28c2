//! Builds the commit for new run events, including follow-up events and membership changes.
//!
//! Everything goes into one commit, so after a crash each server is still in exactly one state: a
//! pool member, pending cleanup, or free.

use jiff::Timestamp;

use super::state::ControllerState;
use crate::{
    fleet::{Epoch, RunId},
    run::{Event, EventKind, Direction, Departure, Run},
    store::{Commit, StoreError, json, record::key},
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
                if events.iter().any(|it| matches!(it, EventKind::RollingBack { .. })) {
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
