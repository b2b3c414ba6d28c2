//! Checks the remaining steps of a paused run against its pool, which may have changed meanwhile.

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, Pool, ServerName, cluster::scheduling::Taint};
use pooldeck_planner::{
    ops::Request,
    plan::{PlanContext, Site, checks::skip, pods::PodImpact},
};

use crate::{
    run::{Event, EventKind, ResumePreview, Run},
    store::snapshot::Snapshot,
};

/// The result of checking a run before it continues.
pub struct ResumeCheck {
    /// The events that precede the resume: changed members, and workers to skip.
    pub events: Vec<EventKind>,
    /// The workers that would be skipped, each with the reason.
    pub skipped: Vec<(ServerName, String)>,
    pub rest: ResumePreview,
    /// The ways in which the remaining steps are worse than the confirmed preview.
    pub regressions: Vec<String>,
}

/// Fails if a run that has passed `run` is still open, or has shut its pool down.
pub fn require_turn(snapshot: &Snapshot, run: &Run) -> Result<(), Diagnostic> {
    let stored = |pool: &Pool| snapshot.fleet.pools.get(&pool.name);
    let mut pools = run.plan().pools().filter_map(stored);
    if let Some(pool) = pools.find(|pool| snapshot.fleet.is_shut_down(pool))
        && (run.plan().policy.power.is_none() || run.yielded_to.is_some())
    {
        return Err(
            pooldeck_planner::plan::procedures::power::shut_down_error(pool)
                .context(format!("run {} cannot continue", run.id())),
        );
    }
    let Some(other) = snapshot.passing_run(run).map(Run::id) else {
        return Ok(());
    };
    let message = format!("run {} cannot continue while run {other} is open", run.id());
    Err(
        Diagnostic::new(ErrorKind::Conflict, message).with_hint(format!(
            "wait for it (`pooldeck run show {other}`) or cancel it (`pooldeck run cancel {other}`)"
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
        let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
        let context = PlanContext {
            fleet,
            observed,
            now,
            site,
            simulates_drains: true,
        };
        let mut events = Vec::from_iter(run.member_changes(fleet));
        let run = with_events(&with_events(run, &events), decided);
        let pool = run
            .plan()
            .request
            .pool()
            .and_then(|name| fleet.pools.get(name));
        // Without the API, the state of the nodes is not known.
        let pool = pool.filter(|pool| context.cluster(pool).is_ok());
        let rule = match run.plan().request {
            Request::Reboot(_) => skip::reboot_obstacle,
            _ => skip::obstacle,
        };
        let obstacles = pool.into_iter().flat_map(|pool| {
            let obstacle =
                |name: &ServerName| Some((name.clone(), rule(&context, pool, name)?.reason));
            pool.members.keys().filter_map(obstacle).collect::<Vec<_>>()
        });
        let skipped: Vec<_> = obstacles.filter(|(name, _)| run.is_ahead(name)).collect();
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
        Self {
            events,
            skipped,
            rest,
            regressions: pool
                .map(|pool| regressions(&context, pool, &run))
                .unwrap_or_default(),
        }
    }
}

fn with_events(run: &Run, events: &[EventKind]) -> Run {
    let (mut run, at, epoch) = (run.clone(), run.last_event_at, run.epoch);
    for kind in events.iter().cloned() {
        // These events are valid in any open run.
        drop(run.apply(&Event { at, epoch, kind }));
    }
    run
}

/// Predicts the remaining drains again, and compares the result with the confirmed one.
fn regressions(context: &PlanContext<'_>, pool: &Pool, run: &Run) -> Vec<String> {
    let (plan, batches, mut found) = (run.plan(), run.undrained_batches(), Vec::new());
    if batches.is_empty() || plan.destroys_pool() {
        return found;
    }
    let pods = if plan.policy.leaving.is_empty() {
        // The run uncordons its current batch before it drains the next one.
        let mut observed = context.observed.clone();
        if let Some(cluster) = observed.pools.get_mut(&pool.name) {
            for name in run.current_servers() {
                if let Some(node) = cluster.nodes.get_mut(name.as_str()) {
                    node.cordoned = false;
                    node.taints
                        .retain(|taint| taint.key != Taint::UNSCHEDULABLE);
                }
            }
        }
        let observed = &observed;
        PodImpact::temporary(
            &PlanContext {
                observed,
                ..*context
            },
            pool,
            &batches,
        )
    } else {
        let joining = plan
            .policy
            .joining
            .iter()
            .filter(|name| !run.has_joined(name) && run.is_advancing(name));
        let joining: Vec<_> = joining
            .filter_map(|name| Some((name, pool.members.get(name)?.capacity)))
            .collect();
        PodImpact::of(context, pool, &batches.concat(), &[], &joining)
    };
    pods.regressions(&plan.summary.pods, &mut found);
    found
}
