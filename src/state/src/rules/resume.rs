//! Checks the remaining steps of a paused run against its pool, which may have changed meanwhile.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, Observed, Pool, ServerName, cluster::scheduling::Taint, shell,
    text::checksum,
};
use pooldeck_planner::{
    ops::Request,
    plan::{
        PlanContext, Site,
        checks::{skip, stored_data},
        pods::PodImpact,
        procedures::{power::shut_down_error, succession},
    },
};

use crate::{
    run::{Event, EventKind, ResumePreview, Run},
    store::snapshot::Snapshot,
};

const ID_DIGITS: usize = 4;

/// The ways in which the remaining drains of a run are worse than its confirmed plan.
#[derive(Debug, Default)]
pub struct Regressions {
    pub changes: Vec<String>,
    /// Identifies the predicted harm, as the ID of a plan does.
    pub id: String,
}

/// The result of checking a run before it continues.
pub struct ResumeCheck {
    /// The events that precede the resume: changed members, and workers to skip.
    pub events: Vec<EventKind>,
    /// The workers that would be skipped, each with the reason.
    pub skipped: Vec<(ServerName, String)>,
    pub rest: ResumePreview,
    /// The ways in which the remaining steps are worse than the confirmed preview.
    pub regressions: Regressions,
}

/// Fails if a run that has passed `run` is still open, or has shut its pool down.
pub fn require_turn(snapshot: &Snapshot, run: &Run) -> Result<(), Diagnostic> {
    let fleet = &snapshot.fleet;
    let shut_down = run
        .plan()
        .pools()
        .filter_map(|planned| fleet.pools.get(&planned.name))
        .find(|pool| fleet.is_shut_down(pool));
    // A pool counts as shut down during its own shutdown or start, which must be able to continue.
    let controls_power = run.plan().policy.power.is_some() && run.yielded_to().is_none();
    if let Some(pool) = shut_down
        && !controls_power
    {
        return Err(shut_down_error(pool).context(format!("run {} cannot continue", run.id())));
    }

    let Some(other) = snapshot.passing_run(run).map(Run::id) else {
        return Ok(());
    };
    let message = format!("run {} cannot continue while run {other} is open", run.id());
    Err(
        Diagnostic::new(ErrorKind::Conflict, message).with_hint(format!(
            "wait for it ({}) or cancel it ({})",
            shell!("pooldeck run show {}", other),
            shell!("pooldeck run cancel {}", other)
        )),
    )
}

impl ResumeCheck {
    /// Checks `run` as it would be after `decided`, which are events that are not stored yet.
    pub fn new(
        snapshot: &Snapshot,
        site: &Site,
        run: &Run,
        decided: &[EventKind],
        now: Timestamp,
    ) -> Self {
        let Snapshot {
            fleet, observed, ..
        } = snapshot;
        let context = PlanContext {
            fleet,
            observed,
            now,
            site,
            simulates_drains: true,
        };

        // Each check works on a copy of the run that includes the events decided so far.
        let run = with_events(run, decided);
        let mut events = Vec::from_iter(run.member_changes(fleet));
        let run = with_events(&run, &events);

        // Without the API, the state of the nodes is not known.
        let reachable_pool = run
            .plan()
            .request
            .pool()
            .and_then(|name| fleet.pools.get(name))
            .filter(|pool| context.cluster(pool).is_ok());

        let skipped = match reachable_pool {
            Some(pool) => workers_to_skip(&context, pool, &run),
            None => Vec::new(),
        };
        let skips: Vec<_> = skipped
            .iter()
            .map(|(name, reason)| run.skip_member(name, reason))
            .collect();
        let run = with_events(&run, &skips);
        events.extend(skips);

        let mut rest = run.resume_preview(fleet, observed, &|name| snapshot.is_enabled(name), now);
        // Steps for the whole pool may be listed under a control plane that has left.
        if let Some(name) = run
            .added
            .iter()
            .find(|name| run.plan().control_planes.contains(name))
        {
            let request = &run.plan().request;
            rest.blockers.push(format!(
                "{name} is a new control plane, so `{request}` must be planned again"
            ));
        }

        let regressions = match reachable_pool {
            Some(pool) => regressions(&context, pool, &run),
            None => Regressions::default(),
        };
        Self {
            events,
            skipped,
            rest,
            regressions,
        }
    }
}

/// Returns a copy of `run` with `events` applied.
fn with_events(run: &Run, events: &[EventKind]) -> Run {
    let Run {
        last_event_at: at,
        epoch,
        ..
    } = *run;
    let mut run = run.clone();
    for kind in events.iter().cloned() {
        // These events are valid in any open run.
        drop(run.apply(&Event { at, epoch, kind }));
    }
    run
}

/// Returns the workers that the run has yet to change and that a new plan would skip, each with the
/// reason.
fn workers_to_skip(context: &PlanContext<'_>, pool: &Pool, run: &Run) -> Vec<(ServerName, String)> {
    let find_obstacle = match run.plan().request {
        Request::Reboot(_) => skip::reboot_obstacle,
        _ => skip::obstacle,
    };

    let mut skipped = Vec::new();
    for name in pool.members.keys() {
        if let Some(obstacle) = find_obstacle(context, pool, name)
            && run.is_ahead(name)
        {
            skipped.push((name.clone(), obstacle.reason));
        }
    }
    skipped
}

/// Predicts the remaining drains again, and compares the result with the confirmed one.
fn regressions(context: &PlanContext<'_>, pool: &Pool, run: &Run) -> Regressions {
    let plan = run.plan();
    let batches = run.undrained_batches();
    if batches.is_empty() || plan.destroys_pool() {
        return Regressions::default();
    }

    let pods = if plan.policy.leaving.is_empty() {
        // The run uncordons its current batch before it drains the next one.
        let observed = with_current_batch_uncordoned(context.observed, pool, run);
        let context = PlanContext {
            observed: &observed,
            ..*context
        };
        PodImpact::temporary(&context, pool, &batches)
    } else {
        // The drained servers leave for good, but those that have yet to join can take their pods.
        let joining: Vec<_> = plan
            .policy
            .joining
            .iter()
            .filter(|name| !run.has_joined(name) && run.is_advancing(name))
            .filter_map(|name| Some((name, pool.members.get(name)?.capacity)))
            .collect();
        let predecessor = succession::predecessor(&plan.policy, pool);
        PodImpact::replacing(context, pool, &batches.concat(), &[], &joining, predecessor)
    };

    let mut changes = Vec::new();
    pods.regressions(&plan.summary.pods, &mut changes);
    for server in batches.iter().flatten() {
        changes.extend(stored_data::unconfirmed_replicas(context, plan, server));
    }

    let mut id = checksum::sha256(pods.fingerprint().to_string());
    id.truncate(ID_DIGITS);
    Regressions { changes, id }
}

/// Returns a copy of the observations in which the run's current servers are schedulable again.
fn with_current_batch_uncordoned(observed: &Observed, pool: &Pool, run: &Run) -> Observed {
    let mut observed = observed.clone();
    if let Some(cluster) = observed.pools.get_mut(&pool.name) {
        for name in run.current_servers() {
            if let Some(node) = cluster.nodes.get_mut(name.as_str()) {
                node.cordoned = false;
                node.taints
                    .retain(|taint| taint.key != Taint::UNSCHEDULABLE);
            }
        }
    }
    observed
}
