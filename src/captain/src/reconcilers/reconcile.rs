//! Starts the runs that finish pending cleanups, keep spares warm and put idle spares into standby.
//!
//! They are planned and admitted like an operator's. A server is cleaned automatically only if it is enabled,
//! its claim matches the pending cleanup, and the plan needs no typed confirmation.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck_commands::Work;
use pooldeck_model::{Actor, Housekeeping, PendingCleanup, Pool, Role, ServerName, ServerStatus};
use pooldeck_planner::{
    ops::{Clean, Plan, Prewarm, Request, plan},
    plan::{
        Confirmation, PlanContext,
        procedures::warm,
        sizing::{
            candidates::{Candidate, Survey},
            placement, rank,
        },
    },
};
use pooldeck_state::{
    run::Outcome,
    store::{
        Commit, StoreError,
        command::{Command, CommandKind},
    },
};

use super::spare_standby;
use crate::captain_state::CaptainState;

/// After this many unsuccessful runs the problem is left to the operator.
const MAX_ATTEMPTS: usize = 2;

/// How long no spare is prewarmed after a failure, whose cause is usually a shared source.
const PREWARM_BACKOFF: SignedDuration = SignedDuration::from_mins(10);

/// Minimum time between two automatic prewarm runs on one server.
const PREWARM_SERVER_BACKOFF: SignedDuration = SignedDuration::from_hours(1);

/// Starts at most one run: the first cleanup that is possible now, or else a prewarm or a change of standby.
pub fn start_next_run(state: &mut CaptainState, now: Timestamp) -> Result<(), StoreError> {
    let Some((plan, by)) = next_plan(state, now) else {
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
        // The next call plans again with the refreshed state.
        Err(StoreError::Conflict(_)) => Ok(()),
        other => other,
    }
}

/// Returns the most important plan that can start now, and the actor that starts it.
fn next_plan(state: &CaptainState, now: Timestamp) -> Option<(Plan, Housekeeping)> {
    if let Some(plan) = next_cleanup(state, now) {
        return Some((plan, Housekeeping::Cleanup));
    }

    let context = PlanContext {
        fleet: &state.snapshot.fleet,
        observed: &state.snapshot.observed,
        now,
        site: &state.site,
        simulates_drains: true,
    };
    if let Some(plan) = next_prewarm(state, &context) {
        return Some((plan, Housekeeping::WarmSpares));
    }

    let request = spare_standby::next_request(state, &context)?;
    let plan = plan_unattended(state, &request, now)?;
    Some((plan, Housekeeping::Standby))
}

/// Plans a request. Returns `None` if that fails, has nothing to do or needs a typed confirmation.
fn plan_unattended(state: &CaptainState, request: &Request, now: Timestamp) -> Option<Plan> {
    let snapshot = &state.snapshot;
    let plan = plan(
        &snapshot.fleet,
        &snapshot.observed,
        request,
        now,
        &state.site,
    )
    .ok()?;
    let can_start = !plan.is_empty() && plan.summary.confirm == Confirmation::Yes;
    can_start.then_some(plan)
}

/// Plans the first pending cleanup that needs no operator.
fn next_cleanup(state: &CaptainState, now: Timestamp) -> Option<Plan> {
    for (server, cleanup) in &state.snapshot.fleet.pending_cleanups {
        // No step can run on a server until it is fenced.
        if state.unfenced.contains_key(server) || !can_auto_clean(state, server, cleanup, now) {
            continue;
        }
        let status = state.snapshot.observed.servers.get(server);
        let Some(facts) = status.and_then(|status| status.facts.as_ref()) else {
            continue;
        };

        // Deleting volumes needs an operator, but a replaced control plane must not keep running.
        let keep_volumes = facts.devices.local_volumes.is_some();
        if keep_volumes && !facts.runs_kubelet() {
            continue;
        }

        // Skip requests that need the pool's API or a confirmation, so that they do not block the rest.
        let request = Request::from(Clean {
            server: server.clone(),
            keep_volumes,
        });
        if let Some(plan) = plan_unattended(state, &request, now) {
            return Some(plan);
        }
    }
    None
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

    // Only one prewarm runs at a time, and none soon after a failure.
    let mut recently_tried = BTreeSet::new();
    for run in state
        .snapshot
        .runs
        .values()
        .filter(|run| run.record.by == Actor::Housekeeping(Housekeeping::WarmSpares))
    {
        let age = now.duration_since(run.last_event_at).abs();
        if run.is_open() || (run.outcome != Some(Outcome::Succeeded) && age < PREWARM_BACKOFF) {
            return None;
        }
        if age < PREWARM_SERVER_BACKOFF {
            recently_tried.extend(run.plan().targets());
        }
    }

    // A server that has not been probed since the captain started or a run released it may be warm.
    if !fleet
        .servers
        .keys()
        .all(|name| has_fresh_probe(state, name, now))
    {
        return None;
    }

    // Without pools, spares are warmed for the inventory's version and sources.
    let mut pools: Vec<_> = fleet.pools.values().map(Some).collect();
    if pools.is_empty() {
        pools.push(None);
    }

    let spares = context.survey().candidates;
    let PrewarmChoice { request, .. } = pools
        .into_iter()
        .filter_map(|pool| choose_spare(context, pool, &spares, &recently_tried))
        .filter(|choice| choice.warm_spares < wanted)
        .min_by_key(|choice| choice.warm_spares)?;
    plan(fleet, observed, &request.into(), now, site)
        .ok()
        .filter(|plan| !plan.is_empty())
}

/// Returns whether this captain has probed the server since a run last released it.
fn has_fresh_probe(state: &CaptainState, name: &ServerName, now: Timestamp) -> bool {
    let status = state.snapshot.observed.servers.get(name);
    let Some(probed_at) = status.and_then(ServerStatus::probed_at) else {
        return false;
    };

    // A release that is dated in the future means that the clock went backwards.
    let released_at = state.snapshot.fleet.released_at.get(name);
    state.is_in_epoch(probed_at, now) && released_at.is_none_or(|at| *at < probed_at || now < *at)
}

/// The request that would give a pool one more warm spare.
struct PrewarmChoice {
    request: Prewarm,
    /// How many the pool has now.
    warm_spares: usize,
}

/// Chooses the cold spare to prewarm for `pool`, or for the inventory's defaults without one.
fn choose_spare<'a>(
    context: &PlanContext<'a>,
    pool: Option<&Pool>,
    spares: &[Candidate<'a>],
    recently_tried: &BTreeSet<&ServerName>,
) -> Option<PrewarmChoice> {
    let fleet = context.fleet;
    let mut survey = Survey {
        candidates: spares.to_vec(),
        ..Survey::default()
    };
    if let Some(pool) = pool {
        placement::retain_compatible(context, pool, &mut survey);
    }

    let (warm, mut cold): (Vec<_>, Vec<_>) =
        survey.candidates.iter().partition(|spare| match pool {
            Some(pool) => spare.is_warm_for(pool),
            None => warm::pools(fleet, spare.name(), spare.facts).is_some(),
        });
    // Pools with different versions must not take warm spares from each other.
    cold.retain(|spare| {
        !recently_tried.contains(spare.name())
            && !fleet.pools.values().any(|other| spare.is_warm_for(other))
    });

    // The most useful spare is the smallest that can replace any worker.
    let largest = pool
        .into_iter()
        .flat_map(|pool| pool.with_role(Role::Worker))
        .map(|(_, worker)| worker.capacity)
        .max_by_key(|capacity| (capacity.cores, capacity.memory))
        .unwrap_or_default();
    let best = cold.iter().min_by_key(|spare| {
        (
            !spare.capacity.covers(largest),
            rank::distance(spare.capacity, largest),
        )
    })?;

    Some(PrewarmChoice {
        request: Prewarm {
            servers: vec![best.name().clone()],
            pool: pool.map(|pool| pool.name.clone()),
        },
        warm_spares: warm.len(),
    })
}

/// Returns whether the captain may clean the server without an operator.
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
    if status.error.is_some() {
        return false;
    }
    let Some(facts) = &status.facts else {
        return false;
    };
    let Some(claim) = &facts.claim else {
        return false;
    };

    // A cleanup is irreversible, so a probe that is newer than the record must show the same machine,
    // still claimed for the same pool.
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
    let full = Request::from(Clean {
        server: server.clone(),
        keep_volumes: false,
    });
    let keeping_volumes = Request::from(Clean {
        server: server.clone(),
        keep_volumes: true,
    });

    let mut attempts = 0;
    for run in state.snapshot.runs.values() {
        let is_later = if clock_went_back(cleanup, now) {
            cleanup.run < run.id()
        } else {
            cleanup.since <= run.record.accepted
        };
        if !is_later {
            continue;
        }

        let request = &run.plan().request;
        if *request == keeping_volumes && run.outcome == Some(Outcome::Succeeded) {
            attempts += MAX_ATTEMPTS;
        } else if *request == keeping_volumes || *request == full {
            attempts += 1;
        }
    }
    attempts
}
