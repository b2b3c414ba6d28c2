//! What is wrong with runs: those that wait for somebody, those that stand still, those that ended badly of late.

use jiff::{SignedDuration, Timestamp};

use super::{Health, Problem, ProblemTarget};
use crate::{
    run::{Outcome, Run, StepState},
    store::snapshot::Snapshot,
};

/// A stuck or failed run is a problem for a week; then it is history.
const REMEMBERED: SignedDuration = SignedDuration::from_hours(24 * 7);

pub(super) fn all(snapshot: &Snapshot, now: Timestamp) -> Vec<Problem> {
    let mut found = Vec::new();
    for run in snapshot.runs.values() {
        if run.is_open() {
            found.extend(waits(run));
        }
        let bad = match &run.outcome {
            Some(Outcome::Stuck(reason)) => Some((Health::Down, "stuck", reason)),
            Some(Outcome::Failed(reason)) => Some((Health::Degraded, "failed", reason)),
            _ => None,
        };
        if let Some((light, kind, reason)) = bad
            && now.duration_since(run.last_event_at) < REMEMBERED
            && !is_mended(snapshot, run)
        {
            let target = ProblemTarget::Run(run.id());
            let text = format!("{kind}: {}", reason.message);
            let id = run.id();
            let todo = format!(
                "`pooldeck run show {id}` names the step; once it is seen to, `pooldeck problem ack run-{id}/{kind} --until 7d --reason WHY`"
            );
            let problem = Problem::new(light, target, kind, text, todo);
            found.push(problem.since(Some(run.last_event_at)));
        }
    }
    found
}

/// What it could not take back was cleaned since, by another run.
fn is_mended(snapshot: &Snapshot, run: &Run) -> bool {
    let stuck = run.progress();
    let mut stuck = stuck
        .filter(|(_, it)| matches!(it.state, StepState::UndoFailed { .. }))
        .peekable();
    let fleet = &snapshot.fleet;
    stuck.peek().is_some()
        && stuck.all(|(step, _)| {
            let freed = fleet.released_at.get(&step.target);
            freed.is_some_and(|at| run.last_event_at < *at)
                && !fleet.pending_cleanups.contains_key(&step.target)
        })
}

/// What an open run waits for, each with the next action.
fn waits(run: &Run) -> Vec<Problem> {
    let id = run.id();
    let target = || ProblemTarget::Run(id);
    let mut found = Vec::new();
    for it in run.blocked_drains() {
        let text = it.describe();
        let kind = format!("{} blocked", it.server);
        let todo = run.answer_hint(&it);
        let problem = Problem::new(Health::Degraded, target(), &kind, text, todo);
        found.push(problem.since(Some(it.since)));
    }
    let blocked = |server| run.blocked_drain(server).is_some();
    for (server, reason) in run.waiting.iter().filter(|(server, _)| !blocked(server)) {
        let reason = &reason.message;
        let text = format!("{server} waits: {reason}");
        let kind = format!("{server} waits");
        let goes = if run.awaiting_operator.contains(server) {
            format!("`pooldeck run resume {id}` once that is seen to")
        } else {
            "it goes on by itself once that is right".to_owned()
        };
        let todo = format!("{goes}; `pooldeck run cancel {id}` ends it");
        found.push(Problem::new(Health::Degraded, target(), &kind, text, todo));
    }
    if let Some((by, reason)) = &run.paused {
        let text = format!("paused by {by}: {reason}");
        let todo =
            format!("`pooldeck run resume {id}` goes on, `pooldeck run cancel {id}` ends it");
        let problem = Problem::new(Health::Maintenance, target(), "paused", text, todo);
        found.push(problem.since(run.paused_at));
    }
    found
}
