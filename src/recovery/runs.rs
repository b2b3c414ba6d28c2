//! Handles runs that were open when the backup was taken.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{ClusterDescription, Evidence, HostEvidence};
use crate::model::Diagnostic;
use crate::model::ErrorKind;
use crate::{
    model::{Epoch, PoolName, RunId, ServerName},
    plan::{Step, StepId},
    run::{Event, EventKind, Outcome, RollbackCause, Run, StepState},
};

#[derive(Debug, Clone)]
pub struct Carried {
    pub run: Run,
    pub news: Vec<Event>,
    pub behind: usize,
    pub over: Option<String>,
}

const BY: &str = "recover";

pub(super) fn runs(found: &Evidence, epoch: Epoch) -> BTreeMap<RunId, Carried> {
    let copy = found.backup.as_ref();
    let all = copy
        .into_iter()
        .flat_map(|copy| copy.snapshot.runs.values());
    let open = all.filter(|run| run.is_open());
    open.map(|run| (run.id(), carried(found, run, epoch)))
        .collect()
}

fn carried(found: &Evidence, before: &Run, epoch: Epoch) -> Carried {
    let mut carried = Carried {
        run: before.clone(),
        news: Vec::new(),
        behind: 0,
        over: is_over(found, before),
    };
    let take = |carried: &mut Carried, fact: EventKind| {
        let at = found.at;
        let event = Event {
            at,
            epoch,
            kind: fact,
        };
        if carried.run.apply(&event).is_ok() {
            carried.news.push(event);
            return true;
        }
        false
    };
    if let Some(reason) = carried.over.clone() {
        let outcome = Outcome::Stuck(Diagnostic::new(ErrorKind::Conflict, reason));
        take(&mut carried, EventKind::Ended { outcome });
        return carried;
    }
    for fact in begun(found, before) {
        let begins = matches!(fact, EventKind::Started { .. });
        carried.behind += usize::from(take(&mut carried, fact) && begins);
    }
    if carried.run.rollback.is_none() && goes_back(found, before) {
        let (by, cause) = (BY.to_owned(), RollbackCause::Cancel);
        take(&mut carried, EventKind::RollingBack { by, cause });
    }
    if carried.run.paused.is_none() {
        let reason = "the store was made again from a copy: look at the rest before it goes on";
        let (by, reason) = (BY.to_owned(), reason.to_owned());
        take(&mut carried, EventKind::Paused { by, reason });
    }
    carried
}

pub(super) fn node_elsewhere<'a>(
    found: &'a Evidence,
    server: &ServerName,
    pool: &PoolName,
) -> Option<&'a str> {
    let is_silent = found.servers.get(server).is_none_or(|it| it.facts.is_err());
    let has_it = |told: &ClusterDescription| told.nodes.iter().any(|node| node.name == *server);
    is_silent.then(|| elsewhere(found, pool, has_it)).flatten()
}

pub(super) fn elsewhere<'a>(
    found: &'a Evidence,
    pool: &PoolName,
    says_so: impl Fn(&ClusterDescription) -> bool,
) -> Option<&'a str> {
    let mut others = found.clusters.iter().filter_map(|(control, told)| {
        let claim = found.servers.get(control)?.claim()?;
        Some((claim.pool.as_str(), told.as_ref().ok()?))
    });
    others
        .find(|(name, told)| *name != pool.as_str() && says_so(told))
        .map(|(name, _)| name)
}

fn is_over(found: &Evidence, run: &Run) -> Option<String> {
    let pool = run.plan().pool.as_ref().map(|pool| &pool.name);
    let subjects = run.plan().targets();
    subjects.into_iter().find_map(|server| {
        if let Some(other) = pool.and_then(|pool| node_elsewhere(found, server, pool)) {
            return Some(format!("{server} is a node of pool {other} by now"));
        }
        let witness = found.servers.get(server)?;
        let mut ours = witness.applied(&found.fleet);
        if let Some(later) = ours.find(|it| run.id() < it.run) {
            let later = later.run;
            return Some(format!("run {later} worked on {server} after it"));
        }
        let claim = witness
            .claim()
            .filter(|claim| claim.belongs_to(&found.fleet))?;
        let other = pool.is_some_and(|pool| claim.pool != pool.as_str());
        other.then(|| format!("{server} is held for pool {} by now", claim.pool))
    })
}

fn counted<'a>(
    found: &'a Evidence,
    run: &Run,
    verb: &'a str,
) -> impl Iterator<Item = (&'a ServerName, StepId)> {
    let id = run.id();
    let line = move |(name, witness): (&'a ServerName, &'a HostEvidence)| {
        let lines = witness.applied(&found.fleet);
        lines
            .filter(move |it| it.run == id && it.verb == verb)
            .map(move |it| (name, it.step))
    };
    found.servers.iter().flat_map(line)
}

fn begun(found: &Evidence, run: &Run) -> Vec<EventKind> {
    let counted: BTreeMap<StepId, &ServerName> = counted(found, run, "apply")
        .map(|(server, step)| (step, server))
        .collect();
    let over: BTreeSet<StepId> = counted.keys().flat_map(|step| before(run, *step)).collect();
    let facts = |step: &Step| {
        let (step, subject) = (step.id, &step.target);
        let progress = run.progress_of(step)?;
        let (server, is_over) = (counted.get(&step), over.contains(&step));
        let is_known = progress.attempt > 0 && (!is_over || progress.state == StepState::Verified);
        if is_known || (server.is_none() && !is_over) {
            return None;
        }
        let started = EventKind::Started {
            step,
            attempt: progress.attempt + 1,
            changes: server.is_some() && progress.attempt == 0,
            executor: server
                .filter(|server| **server != subject)
                .map(|server| (*server).clone()),
        };
        let (reason, after) = ("the store was made again from a copy".to_owned(), found.at);
        let then = if is_over {
            EventKind::Verified { step }
        } else {
            EventKind::retrying(step, Diagnostic::new(ErrorKind::Conflict, reason), after)
        };
        Some(match progress.state {
            StepState::Running => vec![then],
            _ => vec![started, then],
        })
    };
    let steps = run.plan().steps.iter();
    steps.filter_map(facts).flatten().collect()
}

fn before(run: &Run, step: StepId) -> BTreeSet<StepId> {
    let plan = run.plan();
    let subject = plan.step(step).map(|step| &step.target);
    let mut all = BTreeSet::new();
    let mut next = vec![step];
    while let Some(step) = next.pop().and_then(|step| plan.step(step)) {
        for need in &step.needs {
            let of_same = plan.step(*need).map(|need| &need.target) == subject;
            if of_same && all.insert(*need) {
                next.push(*need);
            }
        }
    }
    all
}

fn goes_back(found: &Evidence, run: &Run) -> bool {
    counted(found, run, "undo").any(|(_, step)| {
        run.progress_of(step).is_some_and(|it| {
            !matches!(
                it.state,
                StepState::Undoing
                    | StepState::Undone
                    | StepState::UndoRetrying { .. }
                    | StepState::UndoFailed { .. }
            )
        })
    })
}
