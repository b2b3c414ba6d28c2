//! Describes paused and waiting runs, and ends them when they expire.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Fleet, Member, RunId, ServerName};
use pooldeck_planner::{
    plan::{Step, procedures::gates::FINAL_CHECK},
    steps::NodeEffect,
};

use super::{AUTOMATIC, Direction, EventKind, RollbackCause, Run, StepProgress, StepState};

/// How long an automatic run waits for an operator or a server before it is cancelled.
const MAX_AUTOMATIC_WAIT: SignedDuration = SignedDuration::from_hours(1);

/// The reason that is recorded when an operator pauses a run. It follows `paused by NAME: `.
pub const REQUESTED_PAUSE: &str = "no new step starts until the run is resumed";

/// Why, and since when, a run starts no new steps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pause {
    pub cause: PauseCause,
    /// The explanation that is shown to operators.
    pub reason: String,
    pub at: Timestamp,
}

/// What has paused a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PauseCause {
    /// The named operator asked for the pause.
    Operator(String),
    /// The captain paused the run, for example because a step failed.
    Automatic,
    /// The run waits for this urgent run. The captain then resumes it, unless it has become worse.
    Yielded(RunId),
}

impl Pause {
    /// Returns the operator who paused the run, or else [`AUTOMATIC`].
    pub fn by(&self) -> &str {
        match &self.cause {
            PauseCause::Operator(name) => name,
            PauseCause::Automatic | PauseCause::Yielded(_) => AUTOMATIC,
        }
    }

    pub(super) fn is_by_operator(&self) -> bool {
        matches!(self.cause, PauseCause::Operator(_))
    }
}

/// Returns whether two records of a member have the same machine ID and address, or are both absent.
pub fn is_same_member(first: Option<&Member>, second: Option<&Member>) -> bool {
    match (first, second) {
        (Some(first), Some(second)) => {
            first.machine == second.machine && first.address == second.address
        }
        (None, None) => true,
        _ => false,
    }
}

impl Run {
    /// Returns whether every step that has started or could start is paused or only waits.
    pub(super) fn is_waiting(&self) -> bool {
        // Running attempts finish even in a paused run, so check them first.
        let is_working = self
            .progress()
            .any(|(step, progress)| progress.is_active() && !self.only_waits(step, progress));
        if is_working {
            return false;
        }

        self.paused.is_some()
            || self.needs_operator()
            || self
                .runnable()
                .all(|(step, _)| self.only_waits(step, &self.steps[step.id.index()]))
    }

    /// Returns whether the step waits for its server, a gate or pods, and so changes nothing.
    fn only_waits(&self, step: &Step, progress: &StepProgress) -> bool {
        if self.waits_for_server(step) {
            return true;
        }

        // The final check could end the run, and so start the next plan beside the urgent run.
        if step.action == FINAL_CHECK && self.plan().next.is_some() {
            return false;
        }
        step.effect() == NodeEffect::Holds && progress.waiting_for.is_some()
    }

    /// Returns the members that the run has cordoned, and has neither uncordoned nor removed.
    pub fn cordoned(&self) -> BTreeSet<&ServerName> {
        let mut cordoned = BTreeSet::new();
        for (step, progress) in self.progress() {
            match (step.effect(), &progress.state) {
                (_, StepState::Pending | StepState::Undone | StepState::Failed { .. }) => (),
                // A cordon may take effect as soon as it starts; an uncordon counts once verified.
                (NodeEffect::Cordons, _) => {
                    cordoned.insert(&step.target);
                }
                (NodeEffect::Uncordons, StepState::Verified) => {
                    cordoned.remove(&step.target);
                }
                _ => (),
            }
        }

        cordoned.retain(|name| !self.has_left(name) && !self.left.contains(*name));
        cordoned
    }

    /// Returns the cordoned servers that a requested pause waits for. A removal cordons all of its
    /// servers at once, so only those whose drain has started count.
    pub fn current_servers(&self) -> BTreeSet<&ServerName> {
        let mut servers = self.cordoned();
        servers.retain(|name| {
            self.direction(name) != Direction::Halted
                && (!self.is_leaving(name) || self.has_started(name, NodeEffect::Evicts))
        });
        servers
    }

    /// Returns the urgent run for which this one is paused, if nothing else has paused it.
    pub fn yielded_to(&self) -> Option<RunId> {
        match self.paused.as_ref()?.cause {
            PauseCause::Yielded(urgent) => Some(urgent),
            PauseCause::Operator(_) | PauseCause::Automatic => None,
        }
    }

    /// Returns the event for a requested pause, once the current servers are finished.
    pub fn requested_pause(&self) -> Option<EventKind> {
        let by = self.pause_requested.as_ref()?;
        if self.paused.is_some() || !self.current_servers().is_empty() {
            return None;
        }

        // A run that has nothing left to do ends instead.
        if self.final_outcome().is_some() {
            return None;
        }
        Some(EventKind::Paused {
            by: by.clone(),
            reason: REQUESTED_PAUSE.to_owned(),
        })
    }

    /// Returns the event that records how other runs have changed the pool's members, if they have.
    /// A member with a new machine ID or address has both left and joined.
    pub fn member_changes(&self, fleet: &Fleet) -> Option<EventKind> {
        let planned = self.plan().pool.as_ref()?;
        let stored = fleet.pools.get(&planned.name)?;

        let mut left = BTreeSet::new();
        let mut joined = BTreeMap::new();
        let names: BTreeSet<_> = planned
            .members
            .keys()
            .chain(stored.members.keys())
            .collect();
        for name in names {
            let before = planned.members.get(name);
            let after = stored.members.get(name);
            let is_own_change = self.is_joining(name) || self.is_leaving(name);
            if is_own_change || is_same_member(before, after) {
                continue;
            }

            if before.is_some() {
                left.insert(name.clone());
            }
            if let Some(member) = after {
                joined.insert(name.clone(), member.clone());
            }
        }

        if left.is_empty() && joined.is_empty() {
            return None;
        }
        Some(EventKind::MembersChanged { left, joined })
    }

    /// Applies [`EventKind::MembersChanged`] to the run and to its plan.
    pub(super) fn follow_members(
        &mut self,
        left: &BTreeSet<ServerName>,
        joined: &BTreeMap<ServerName, Member>,
    ) {
        for (step, progress) in self.record.plan.steps.iter().zip(&mut self.steps) {
            // An attempt that waited for the server's login never ends by itself.
            if left.contains(&step.target)
                && progress.is_active()
                && self.waiting.contains_key(&step.target)
            {
                progress.state = StepState::Pending;
            }
        }
        for name in left {
            self.end_wait(name);
        }

        self.left.extend(left.iter().cloned());
        self.added.extend(joined.keys().cloned());
        Arc::make_mut(&mut self.record.plan).follow_members(left, joined);
    }

    /// Returns the events for a run that is paused when its maintenance window closes, or an automatic
    /// one that has waited for an hour. It is cancelled, unless that needs an operator's consent.
    pub fn expiry(&self, now: Timestamp) -> Vec<EventKind> {
        let is_paused_by_operator = self.paused.as_ref().is_some_and(Pause::is_by_operator);
        let is_abandoned = self.automation().is_some()
            && self.is_stuck()
            && !is_paused_by_operator
            && now.duration_since(self.last_event_at) >= MAX_AUTOMATIC_WAIT;
        let is_expired = is_abandoned || (self.paused.is_some() && self.is_past_window(now));
        if !self.is_open() || !is_expired {
            return Vec::new();
        }

        // A cancellation would finish a committed server, which someone has stopped on purpose.
        let has_held_server = self.cordoned().into_iter().any(|name| {
            self.is_committed(name)
                && (is_paused_by_operator || self.awaiting_operator.contains(name))
        });
        if has_held_server {
            return Vec::new();
        }

        let by = AUTOMATIC.to_owned();
        if self.rollback.is_none() {
            if self.nodes_lost_on_rollback().is_empty() {
                return vec![EventKind::RollingBack {
                    by,
                    cause: RollbackCause::Cancel,
                }];
            }

            // Resetting nodes that may run pods needs consent, so give up only a waiting new server.
            for name in self.waiting.keys() {
                if let Ok(events) = self.skip_joining(name, AUTOMATIC) {
                    return events;
                }
            }
        }

        // The run cannot be cancelled, or already was. It can end only by continuing.
        if is_abandoned && self.paused.is_some() {
            return vec![EventKind::Resumed { by }];
        }
        Vec::new()
    }

    /// Returns the members that a rolling run has not changed, each with the reason.
    pub fn omitted(&self) -> BTreeMap<&ServerName, String> {
        let policy = &self.plan().policy;
        let mut omitted = BTreeMap::new();
        for (name, reason) in &policy.omitted {
            omitted.insert(name, reason.clone());
        }

        if policy.rolling {
            for (name, reason) in self.skipped.iter().chain(&self.reverted) {
                omitted.insert(name, reason.summary());
            }
        }
        omitted
    }
}
