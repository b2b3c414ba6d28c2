//! Starts the runs that finish pending cleanups, keep spares warm and put idle spares into standby.
//!
//! They are planned and admitted like an operator's. A server is cleaned automatically only if it is enabled,
//! its claim matches the pending cleanup, and the plan needs no typed confirmation.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Actor, Housekeeping, PendingCleanup, Role, ServerName, ServerStatus};
use pooldeck_planner::{
    ops::{Clean, Plan, Prewarm, Request, plan},
    plan::{
        Confirmation, PlanContext,
        procedures::warm,
        sizing::{candidates::Survey, placement, select::CapacityWeights},
    },
};
use pooldeck_state::{
    commands::Work,
    run::{Outcome, Run},
    store::{
        Commit, StoreError,
        command::{Command, CommandKind},
    },
};

use crate::state::CaptainState;

/// After this many unsuccessful runs the problem is left to the operator.
const MAX_ATTEMPTS: usize = 2;

/// How long no spare is prewarmed after a failure, whose cause is usually a shared source.
const PREWARM_BACKOFF: SignedDuration = SignedDuration::from_mins(10);

/// Minimum time between two automatic prewarm runs on one server.
const PREWARM_SERVER_BACKOFF: SignedDuration = SignedDuration::from_hours(1);

/// Starts at most one run: the first cleanup that is possible now, or else a prewarm or a change of standby.
pub fn start_next_run(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
    let (snapshot, site) = (&state.snapshot, &state.site);
    let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
    let cleanable = fleet.pending_cleanups.iter();
    // No step can run on a server until it is fenced.
    let cleanable = cleanable.filter(|(server, cleanup)| {
        !state.unfenced.contains_key(*server) && can_auto_clean(state, server, cleanup, now)
    });
    let mut cleanups = cleanable.filter_map(|(server, _)| {
        let facts = observed.servers.get(server)?.facts.as_ref()?;
        // Deleting volumes needs an operator, but a replaced control plane must not keep running.
        let keep_volumes = facts.devices.local_volumes.is_some();
        let server = server.clone();
        (!keep_volumes || facts.runs_kubelet()).then(|| {
            Clean {
                server,
                keep_volumes,
            }
            .into()
        })
    });
    // Skip requests that need the pool's API or a confirmation, so that they do not block the rest.
    let planned = |request| {
        let plan = plan(fleet, observed, &request, now, site).ok()?;
        let can_start = !plan.is_empty() && plan.summary.confirm == Confirmation::Yes;
        can_start.then_some(plan)
    };
    let cleanup = cleanups
        .find_map(planned)
        .map(|plan| (plan, Housekeeping::Cleanup));
    let context = PlanContext {
        fleet,
        observed,
        now,
        site,
        simulates_drains: true,
    };
    let Some((plan, by)) = cleanup
        .or_else(|| Some((next_prewarm(state, &context)?, Housekeeping::WarmSpares)))
        .or_else(|| {
            Some((
                planned(super::spare_standby::next_request(state, &context)?)?,
                Housekeeping::Standby,
            ))
        })
    else {
        return Ok(());
    };
    let command = Command::new(
        Actor::Housekeeping(by),
        now,
        CommandKind::Confirm(Box::new(plan)),
    );
    let Ok(Work::Run(plan)) = state.admit(&command, now) else {
        return Ok(());
    };
    let mut commit = Commit::default();
    state.create_run(&mut commit, *plan, &command.by, now)?;
    match state.commit(commit) {
        Err(StoreError::Conflict(_)) => Ok(()),
        other => other,
    }
}

/// Plans to prewarm one spare for the pool that has the fewest warm ones, if it has too few.
fn next_prewarm(state: &CaptainState, context: &PlanContext<'_>) -> Option<Plan> {
    let PlanContext {
        fleet,
        observed,
        now,
        site,
        ..
    } = *context;
    let wanted = fleet.settings.warm_spares as usize;
    if wanted == 0 {
        return None;
    }
    let mut recently_tried = BTreeSet::new();
    for run in state
        .snapshot
        .runs
        .values()
        .filter(|run| run.record.by == Actor::Housekeeping(Housekeeping::WarmSpares))
    {
        let age = now.duration_since(run.last_event_at).abs();
        if run.is_open() || run.outcome != Some(Outcome::Succeeded) && age < PREWARM_BACKOFF {
            return None;
        }
        if age < PREWARM_SERVER_BACKOFF {
            recently_tried.extend(run.plan().targets());
        }
    }
    // A server that has not been probed since the captain started or a run released it may be warm.
    let is_probed = |name: &ServerName| {
        let probed = observed.servers.get(name).and_then(ServerStatus::probed_at);
        probed.is_some_and(|at| {
            state.is_in_epoch(at, now)
                && fleet
                    .released_at
                    .get(name)
                    .is_none_or(|it| *it < at || now < *it)
        })
    };
    if !fleet.servers.keys().all(is_probed) {
        return None;
    }

    let spares = context.survey().candidates;
    // Without pools, spares are warmed for the inventory's version and sources.
    let pools = fleet
        .pools
        .values()
        .map(Some)
        .chain(fleet.pools.is_empty().then_some(None));
    let requests = pools.filter_map(|pool| {
        let mut survey = Survey {
            candidates: spares.clone(),
            ..Survey::default()
        };
        if let Some(pool) = pool {
            placement::retain_compatible(context, pool, &mut survey);
        }
        let (warm, mut cold): (Vec<_>, Vec<_>) =
            survey.candidates.iter().partition(|it| match pool {
                Some(pool) => it.is_warm_for(pool),
                None => warm::pools(fleet, it.name(), it.facts).is_some(),
            });
        // Pools with different versions must not take warm spares from each other.
        cold.retain(|it| {
            !recently_tried.contains(it.name())
                && !fleet.pools.values().any(|other| it.is_warm_for(other))
        });
        // The most useful spare is the smallest that can replace any worker.
        let workers = pool
            .into_iter()
            .flat_map(|pool| pool.with_role(Role::Worker));
        let largest = workers
            .map(|(_, it)| it.capacity)
            .max_by_key(|it| (it.cores, it.memory))
            .unwrap_or_default();
        let weights = CapacityWeights::of(largest);
        let best = cold.iter().min_by_key(|it| {
            (
                !it.capacity.covers(largest),
                weights.distance(it.capacity, largest),
            )
        })?;
        let request = Prewarm {
            servers: vec![best.name().clone()],
            pool: pool.map(|it| it.name.clone()),
        };
        (warm.len() < wanted).then_some((warm.len(), request))
    });
    let (_, request) = requests.min_by_key(|(warm, _)| *warm)?;
    plan(fleet, observed, &request.into(), now, site)
        .ok()
        .filter(|plan| !plan.is_empty())
}

fn can_auto_clean(
    state: &CaptainState,
    server: &ServerName,
    cleanup: &PendingCleanup,
    now: Timestamp,
) -> bool {
    let snapshot = &state.snapshot;
    if !snapshot.is_enabled(server) {
        return false;
    }
    if snapshot.fleet.maintenance(server, now).is_some() {
        return false;
    }
    if snapshot.fleet.busy.contains_key(server)
        || cleanup_attempts(state, server, cleanup, now) >= MAX_ATTEMPTS
    {
        return false;
    }
    let Some(status) = snapshot.observed.servers.get(server) else {
        return false;
    };
    let Some(facts) = status.facts.as_ref().filter(|_| status.error.is_none()) else {
        return false;
    };
    let Some(claim) = &facts.claim else {
        return false;
    };
    !cleanup.may_be_obsolete(facts)
        && facts.machine.as_ref() == Some(&cleanup.machine)
        && claim.belongs_to(&snapshot.fleet.id)
        && claim.pool == cleanup.pool.as_str()
        && status
            .facts_at
            .is_some_and(|at| cleanup.since < at || clock_went_back(cleanup, now))
}

/// Whether the record is dated in the future, which makes timestamp comparisons useless.
fn clock_went_back(cleanup: &PendingCleanup, now: Timestamp) -> bool {
    now < cleanup.since
}

/// Counts the cleanup runs since the record was created. One that succeeded and kept the volumes uses
/// up all attempts, because the rest needs an operator.
fn cleanup_attempts(
    state: &CaptainState,
    server: &ServerName,
    cleanup: &PendingCleanup,
    now: Timestamp,
) -> usize {
    let requests = [false, true].map(|keep_volumes| {
        let server = server.clone();
        Request::from(Clean {
            server,
            keep_volumes,
        })
    });
    let is_later = |run: &Run| {
        if clock_went_back(cleanup, now) {
            cleanup.run < run.id()
        } else {
            cleanup.since <= run.record.accepted
        }
    };
    let runs = state.snapshot.runs.values();
    runs.filter(|run| requests.contains(&run.plan().request) && is_later(run))
        .map(|run| match run.outcome {
            Some(Outcome::Succeeded) if run.plan().request == requests[1] => MAX_ATTEMPTS,
            _ => 1,
        })
        .sum()
}
