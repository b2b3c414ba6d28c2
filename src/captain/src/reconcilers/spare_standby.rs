//! Decides which idle spares enter standby, and which are woken to refill the reserve for auto-heal.

use std::cmp::Reverse;

use jiff::SignedDuration;
use pooldeck_model::{Actor, Housekeeping, Pool, host::power::require_verified_bmc};
use pooldeck_planner::{
    ops::{Request, ShutdownSpares, StartSpares, start::StartOptions},
    plan::{PlanContext, sizing::candidates::Candidate},
};
use pooldeck_state::run::StepState;

use crate::state::CaptainState;

/// How long a server is left alone after a run has failed to power it off or on.
const FAILURE_BACKOFF: SignedDuration = SignedDuration::from_hours(6);

/// Returns the next change that `fleet set --standby-after` calls for.
pub fn next_request(state: &CaptainState, context: &PlanContext<'_>) -> Option<Request> {
    let PlanContext {
        fleet,
        observed,
        now,
        ..
    } = *context;
    let after = fleet.settings.standby_after?.0;
    let runs = state.snapshot.runs.values();
    let own: Vec<_> = runs
        .filter(|run| run.record.by == Actor::Housekeeping(Housekeeping::Standby))
        .collect();
    if own.iter().any(|run| run.is_open()) {
        return None;
    }
    let has_failed = |spare: &Candidate<'_>| {
        let mut recent = own
            .iter()
            .filter(|run| now.duration_since(run.last_event_at).abs() < FAILURE_BACKOFF);
        recent.any(|run| {
            run.steps_on(spare.name())
                .any(|(_, progress)| progress.state != StepState::Verified)
        })
    };
    let is_warm = |spare: &Candidate<'_>| fleet.pools.values().any(|pool| spare.is_warm_for(pool));
    let mut spares = context.survey().candidates;
    // The reserve has the spares that can replace any worker soonest.
    spares.sort_by_cached_key(|spare| {
        Reverse((
            is_warm(spare),
            spare.capacity.gpus == 0,
            spare.capacity.cores,
            spare.capacity.memory,
        ))
    });
    let (off, on): (Vec<_>, Vec<_>) = spares
        .iter()
        .partition(|spare| fleet.is_in_standby(spare.name()));
    let reserve = fleet.settings.reserve_spares as usize;
    if on.len() < reserve {
        // A spare that has just been woken or released is not a candidate until its next probe.
        let is_recent =
            |at: &jiff::Timestamp| now.duration_since(*at).abs() < SignedDuration::from_mins(1);
        // Only a running pool needs the reserve, and a shutdown may precede a power cut.
        let is_needed =
            |pool: &Pool| !fleet.is_shut_down(pool) && !fleet.power_runs.contains_key(&pool.name);
        if fleet.released_at.values().any(is_recent) || !fleet.pools.values().any(is_needed) {
            return None;
        }
        let woken = off
            .into_iter()
            .filter(|spare| !has_failed(spare))
            .take(reserve - on.len());
        let servers: Vec<_> = woken.map(|spare| spare.name().clone()).collect();
        return (!servers.is_empty()).then(|| {
            StartSpares {
                servers,
                options: StartOptions::default(),
            }
            .into()
        });
    }
    let is_idle = |spare: &Candidate<'_>| {
        let usage = observed
            .servers
            .get(spare.name())
            .and_then(|status| status.usage);
        let released_at = fleet.released_at.get(spare.name());
        usage.is_some_and(|usage| after.as_secs().cast_unsigned() <= usage.uptime)
            && released_at.is_none_or(|at| after <= now.duration_since(*at))
    };
    let idle = on.into_iter().skip(reserve).filter(|spare| {
        is_idle(spare)
            && !is_warm(spare)
            && !has_failed(spare)
            && require_verified_bmc(fleet, observed, spare.name()).is_ok()
    });
    let servers: Vec<_> = idle.map(|spare| spare.name().clone()).collect();
    (!servers.is_empty()).then(|| {
        ShutdownSpares {
            servers,
            standby: true,
            deadline: None,
        }
        .into()
    })
}
