//! Generates finished runs, which also give new runs a time estimate.
//!
//! The plans come from the planner. Only their journals are generated.

use std::{collections::BTreeSet, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Epoch, Fleet, Observed, PoolName, Role, RunId, ServerName};
use pooldeck_planner::{
    ops::{Plan, Request, Resize, plan},
    plan::{Action, IfBlocked, Site, pods::ActualPods},
};
use pooldeck_state::{
    run::{Event, EventKind, Outcome, RunRecord},
    store::{Commit, StoreError, json, record::key},
};

use super::past_usage;
use crate::simulator::SimState;

/// Adds runs to `commit` in which a worker left its pool and later rejoined it.
pub fn record(
    world: &SimState,
    mut fleet: Fleet,
    mut observed: Observed,
    now: Timestamp,
    commit: &mut Commit,
) -> Result<(), StoreError> {
    let mut id = RunId(0);
    // A fast and a slow pair of runs, so that live durations fall between them.
    for (pool, minutes_ago, percent) in [("batch", [8710, 5935], 80), ("web", [1570, 143], 140)] {
        let workers = fleet
            .pools
            .get(pool)
            .into_iter()
            .flat_map(|pool| pool.with_role(Role::Worker));
        let hosts: Vec<_> = workers
            .filter_map(|(name, _)| world.machines.get(name))
            .collect();
        let usage_at = past_usage::usage_by_age(world, hosts);

        let Some(plans) = remove_and_add(&mut fleet, &mut observed, pool, now) else {
            continue;
        };

        for (plan, minutes) in plans.into_iter().zip(minutes_ago) {
            id.0 += 1;
            let age = SignedDuration::from_mins(minutes);
            let record = RunRecord {
                id,
                plan: Arc::new(plan),
                by: "simulated operator".into(),
                accepted: now - age,
                load: Some(usage_at(age)),
            };
            commit.writes.insert(key::run(id), Some(json(&record)?));
            for (number, event) in journal(&record, percent).iter().enumerate() {
                commit
                    .writes
                    .insert(key::event(id, number), Some(json(event)?));
            }
        }
    }
    Ok(())
}

/// Plans both runs and leaves the worker spare. Returns `None` if the pool cannot shrink.
fn remove_and_add(
    fleet: &mut Fleet,
    observed: &mut Observed,
    pool: &str,
    now: Timestamp,
) -> Option<[Plan; 2]> {
    let pool = fleet.pools.get(pool)?;
    let (worker, _) = pool
        .with_role(Role::Worker)
        .min_by_key(|(_, member)| member.capacity.cores)?;
    let name = pool.name.clone();
    let worker = worker.clone();

    let request = resize(&name, BTreeSet::new(), [worker.clone()].into());
    let shrink = plan(fleet, observed, &request, now, &Site::default()).ok()?;

    // Apply the effects of the first run, so that the planner sees the worker as a clean spare.
    let pool = fleet.pools.get_mut(&name)?;
    pool.members.remove(&worker);
    pool.desired = pool.installed_capacity().into();
    observed.pools.get_mut(&name)?.nodes.remove(worker.as_str());
    let facts = observed.servers.get_mut(&worker)?.facts.as_mut()?;
    facts.claim = None;
    facts.cluster = None;
    facts.kubernetes.clear();
    facts.marks.clear();
    facts.routes.clear();

    let request = resize(&name, [worker].into(), BTreeSet::new());
    let grow = plan(fleet, observed, &request, now, &Site::default()).ok()?;
    Some([shrink, grow])
}

fn resize(pool: &PoolName, add: BTreeSet<ServerName>, remove: BTreeSet<ServerName>) -> Request {
    Request::Resize(Resize {
        fit: None,
        keep_until: None,
        cause: pooldeck_model::pool::target::ResizeCause::Operator,
        pool: pool.clone(),
        cores: None,
        memory: None,
        gpus: None,
        shrink: !remove.is_empty(),
        add,
        remove,
        only: pooldeck_model::pool::labels::LabelSelector::default(),
        accept_less: false,
        if_blocked: IfBlocked::default(),
    })
}

fn event(at: Timestamp, kind: EventKind) -> Event {
    Event {
        at,
        epoch: Epoch::default(),
        kind,
    }
}

/// Returns the events of a successful run whose steps took `percent` of their usual time.
fn journal(record: &RunRecord, percent: i32) -> Vec<Event> {
    // Each step starts when its last dependency ends. `ends` is indexed by step ID.
    let mut events = Vec::new();
    let mut ends = Vec::<Timestamp>::new();
    for step in &record.plan.steps {
        let dependencies = step.needs.iter().filter_map(|id| ends.get(id.index()));
        let start = dependencies.max().copied().unwrap_or(record.accepted);
        let end = start + usual_duration(step.action) * percent / 100;
        let step = step.id;
        events.push(event(
            start,
            EventKind::Started {
                step,
                attempt: 1,
                changes: true,
                executor: None,
            },
        ));
        events.push(event(end, EventKind::Verified { step }));
        ends.push(end);
    }
    events.sort_by_key(|event| event.at);

    let end = ends.into_iter().max();
    let outcome = Outcome::Succeeded;
    events.push(event(
        end.unwrap_or(record.accepted),
        EventKind::Ended { outcome },
    ));

    // The evicted pods settle as the plan predicted.
    if let Some(end) = end
        && let Some(predicted) = record.plan.rescheduling()
    {
        let workloads = predicted.workloads.iter().map(|workload| ActualPods {
            scheduled: workload.rescheduled() + workload.uncertain,
            unready: 0,
            pending: workload.unschedulable,
        });
        events.push(event(
            end,
            EventKind::PodsSettled {
                workloads: workloads.collect(),
            },
        ));
    }
    events
}

/// Approximates the models in `sim::steps`.
const fn usual_duration(action: Action) -> SignedDuration {
    SignedDuration::from_millis(match action {
        Action::Prepare => 5500,
        Action::Drain | Action::Join | Action::Reset => 2000,
        Action::Clean | Action::AwaitReady => 1400,
        _ => 500,
    })
}
