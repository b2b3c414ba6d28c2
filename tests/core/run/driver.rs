//! Drives a run without a captain or servers, and checks its invariants.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Diagnostic, Epoch, ErrorKind, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Action, MemberChange, StepId},
};
use pooldeck_state::run::{
    Departure, Event, EventKind, ReadyStep, RollbackCause, Run, RunRecord, StepState,
};

use crate::plan::fixtures::now;

/// A server's membership as the captain would store it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    Member,
    Free,
    NeedsCleanup,
}

pub struct RunDriver {
    pub run: Run,
    pub events: Vec<Event>,
    pub now: Timestamp,
    pub memberships: BTreeMap<ServerName, Membership>,
}

/// A possible next transition.
#[derive(Debug, Clone)]
pub enum Next {
    Events(Vec<EventKind>),
    Wait(Timestamp),
}

impl RunDriver {
    pub fn new(plan: Plan) -> Self {
        let members = plan
            .pool
            .iter()
            .flat_map(|pool| pool.members.keys().cloned());
        let memberships = members.map(|name| (name, Membership::Member)).collect();
        let record = RunRecord {
            id: RunId(1),
            plan: plan.into(),
            by: "ops1@jump1".into(),
            accepted: now(),
            load: None,
        };
        Self {
            run: Run::new(record),
            events: Vec::new(),
            now: now(),
            memberships,
        }
    }

    pub fn apply(&mut self, kind: EventKind) {
        let event = Event {
            at: self.now,
            epoch: Epoch(1),
            kind,
        };
        self.run.apply(&event).unwrap();
        self.events.push(event);
    }

    /// Applies events and their consequences, as the captain does.
    pub fn record(&mut self, events: Vec<EventKind>) {
        let mut leaving = Vec::new();
        for kind in events {
            for event in self.run.with_consequences(&kind, self.now) {
                self.apply(event);
            }
            leaving.extend(self.run.departure_after(&kind));
        }
        if let Some(outcome) = self.run.final_outcome() {
            if self.run.is_open() {
                self.apply(EventKind::Ended { outcome });
            }
            leaving.extend(self.run.final_departures());
        }
        for end in leaving {
            let (name, membership) = match end {
                Departure::Free(name) => (name, Membership::Free),
                Departure::NeedsCleanup(name, _) => (name, Membership::NeedsCleanup),
            };
            self.memberships.insert(name, membership);
        }
    }

    /// Returns every possible transition. The first is the successful one.
    pub fn options(&self) -> Vec<Next> {
        let mut successes = Vec::new();
        let mut faults = Vec::new();
        for (step, progress) in self.run.progress() {
            let step = step.id;
            let retry = || self.retry(step);
            match progress.state {
                StepState::Running => {
                    successes.push(vec![EventKind::Verified { step }]);
                    faults.push(vec![EventKind::Failed {
                        step,
                        reason: Diagnostic::new(ErrorKind::StepFailed, "broken"),
                    }]);
                    faults.push(vec![retry()]);
                }
                StepState::Undoing => {
                    successes.push(vec![EventKind::Undone { step }]);
                    faults.push(vec![EventKind::UndoFailed {
                        step,
                        reason: Diagnostic::new(ErrorKind::StepFailed, "broken"),
                    }]);
                    faults.push(vec![retry()]);
                }
                _ => (),
            }
        }
        for ReadyStep {
            step,
            verb,
            attempt,
        } in self.run.ready(self.now)
        {
            let executor = None;
            if verb == ScriptVerb::Undo {
                successes.push(vec![EventKind::UndoStarted {
                    step,
                    attempt,
                    executor,
                }]);
                continue;
            }
            let started = |changes| EventKind::Started {
                step,
                attempt,
                changes,
                executor: None,
            };
            successes.push(vec![started(true)]);
            faults.push(vec![self.retry(step)]);
            faults.push(vec![started(false), EventKind::Verified { step }]);
            faults.push(vec![EventKind::Failed {
                step,
                reason: Diagnostic::new(ErrorKind::StepFailed, "unreachable"),
            }]);
        }
        for server in self.run.waiting.keys() {
            successes.push(vec![EventKind::WaitEnded {
                server: server.clone(),
            }]);
        }
        if self.run.paused.is_some() {
            successes.push(vec![EventKind::Resumed {
                by: "ops1".to_owned(),
            }]);
        }
        let mut options: Vec<Next> = successes.into_iter().map(Next::Events).collect();
        options.extend(self.run.next_retry().map(Next::Wait));
        let server = self
            .run
            .plan()
            .targets()
            .into_iter()
            .next()
            .unwrap()
            .clone();
        let (by, reason) = ("ops1".to_owned(), "look".to_owned());
        faults.push(vec![EventKind::Waiting {
            server,
            reason: Diagnostic::new(ErrorKind::PermissionDenied, "login failed"),
        }]);
        faults.push(vec![EventKind::Paused {
            by: by.clone(),
            reason,
        }]);
        for cause in [RollbackCause::Cancel, RollbackCause::Rollback] {
            faults.push(vec![EventKind::RollingBack {
                by: by.clone(),
                cause,
            }]);
        }
        options.extend(faults.into_iter().map(Next::Events));
        options
    }

    pub fn retry(&self, step: StepId) -> EventKind {
        let after = self.now + SignedDuration::from_secs(2);
        EventKind::retrying(
            step,
            Diagnostic::new(ErrorKind::StepFailed, "not yet"),
            after,
        )
    }

    /// Runs to the end, picking transitions by index. Index 0 is used once `choices` runs out.
    pub fn run_to_end(&mut self, choices: &[u8]) {
        let mut choices = choices.iter();
        for _ in 0..3_000 {
            self.check_invariants();
            if !self.run.is_open() {
                return;
            }
            let options = self.options();
            let choice = usize::from(choices.next().copied().unwrap_or(0));
            match options[choice % options.len()].clone() {
                Next::Events(events) => self.record(events),
                Next::Wait(until) => self.now = self.now.max(until),
            }
        }
        let events: Vec<&EventKind> = self.events.iter().map(|event| &event.kind).collect();
        panic!("the run never ends: {:?} {events:#?}", self.options());
    }

    /// Checks the invariants that hold after every event.
    pub fn check_invariants(&self) {
        let ready = self.run.ready(self.now);
        let mut targets = BTreeSet::new();
        for job in &ready {
            let target = &self.run.plan().step(job.step).unwrap().target;
            assert!(targets.insert(target), "two jobs for {target}: {ready:?}");
        }
        for (step, progress) in self.run.progress() {
            let is_active = matches!(progress.state, StepState::Running | StepState::Undoing);
            assert!(
                !is_active || !targets.contains(&step.target),
                "{} has a running step",
                step.target
            );
        }
        if self.run.final_outcome().is_some() {
            assert_eq!(ready, [], "no step starts after the end");
        }
    }

    pub fn state(&self, server: &ServerName, action: Action) -> Option<StepState> {
        let mut steps = self.run.progress();
        steps
            .find(|(step, _)| step.target == *server && step.action == action)
            .map(|(_, progress)| progress.state.clone())
    }

    /// Checks that each server's final membership agrees with the steps that ran on it.
    pub fn check_membership(&self) {
        let effects = &self.run.plan().summary;
        let claimed = |server: &ServerName| {
            self.run.progress().any(|(step, progress)| {
                step.target == *server && step.action == Action::Claim && progress.attempt > 0
            })
        };
        for new in &effects.incoming {
            let membership = self.memberships[&new.server];
            let ready = self.state(&new.server, Action::SmokeTest) == Some(StepState::Verified);
            let claim = self.state(&new.server, Action::Claim).unwrap();
            match membership {
                Membership::Member => assert!(
                    ready,
                    "{} is a member but not tested: {:?}",
                    new.server, self.run
                ),
                Membership::Free => assert!(
                    !claimed(&new.server) || claim == StepState::Undone,
                    "{} is free and claimed: {claim:?}",
                    new.server
                ),
                Membership::NeedsCleanup => assert!(
                    claimed(&new.server) && claim != StepState::Undone,
                    "{} does not need cleanup",
                    new.server
                ),
            }
        }
        for out in &effects.outgoing {
            let membership = self.memberships[&out.server];
            let released = self.state(&out.server, Action::Release) == Some(StepState::Verified);
            if membership != Membership::Member
                && matches!(self.run.plan().request, Request::Resize(_))
            {
                let joined =
                    |new: &MemberChange| self.memberships[&new.server] == Membership::Member;
                assert!(
                    effects.incoming.iter().all(joined),
                    "{} left although its replacement did not join",
                    out.server
                );
            }
            assert_eq!(
                membership == Membership::Free,
                released,
                "{} is {membership:?}",
                out.server
            );
            assert_eq!(
                membership == Membership::Member,
                !self.run.has_left(&out.server) && !released,
                "{} is {membership:?}",
                out.server
            );
        }
    }

    /// Checks that replaying any prefix of the journal reproduces the run.
    pub fn check_replay(&self) {
        let mut current = Run::new(self.run.record.clone());
        for (cut, event) in self.events.iter().enumerate() {
            let replayed =
                Run::replay(self.run.record.clone(), self.events[..cut].to_vec()).unwrap();
            assert_eq!(replayed, current, "cut before event {cut}");
            current.apply(event).unwrap();
        }
        assert_eq!(current, self.run);
        let text = serde_json::to_string(&self.events).unwrap();
        assert_eq!(
            serde_json::from_str::<Vec<Event>>(&text).unwrap(),
            self.events,
            "events survive the store"
        );
        let record = serde_json::to_string(&self.run.record).unwrap();
        assert_eq!(
            serde_json::from_str::<RunRecord>(&record).unwrap(),
            self.run.record
        );
    }
}
