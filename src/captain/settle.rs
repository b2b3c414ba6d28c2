
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::state::ControllerState;
use crate::{
    fleet::{PendingCleanup, Maintenance, Note, ServerName},
    plan::{Action, Request},
    run::{
        Departure, Outcome, Run,
        StepState::{Verified, Undone},
    },
    store::{
        Commit, StoreError, json, note,
        record::{ServerRecord, key},
    },
};

impl ControllerState {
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
                Departure::NeedsCleanup(name, reason) => (name, self.pending_cleanup(run, name, reason, now)),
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
    fn pending_cleanup(&self, run: &Run, server: &ServerName, reason: &str, now: Timestamp) -> Option<PendingCleanup> {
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
            let key = note::maintenance_key(&request.server);
            commit.writes.insert(key, Some(value));
        }
        Request::Return(request) if verified(Action::Uncordon) => {
            let key = note::maintenance_key(&request.server);
            commit.writes.insert(key, None);
        }
        _ => (),
    }
    Ok(())
}
