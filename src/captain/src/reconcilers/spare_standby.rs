//! Decides which idle spares enter standby, and which are woken to refill the reserve for auto-heal.

use std::cmp::Reverse;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Actor, Fleet, Housekeeping, host::power::require_verified_bmc};
use pooldeck_planner::{
    ops::{Request, ShutdownSpares, StartSpares, start::StartOptions},
    plan::{PlanContext, sizing::candidates::Candidate},
};
use pooldeck_state::run::{Run, StepState};

use crate::captain_state::CaptainState;

/// How long a server is left alone after a run has failed to power it off or on.
const FAILURE_BACKOFF: SignedDuration = SignedDuration::from_hours(6);
/// How long a server that a run has released may take to be probed.
const PROBE_DELAY: SignedDuration = SignedDuration::from_mins(1);

/// Returns the next change that `fleet set --standby-after` calls for.
pub fn next_request(state: &CaptainState, context: &PlanContext<'_>) -> Option<Request> {
    let PlanContext {
        fleet,
        observed,
        now,
        ..
    } = *context;
    let standby_after = fleet.settings.standby_after?.0;

    let runs = state.snapshot.runs.values();
    let standby_runs: Vec<_> = runs
        .filter(|run| run.record.by == Actor::Housekeeping(Housekeeping::Standby))
        .collect();
    if standby_runs.iter().any(|run| run.is_open()) {
        return None;
    }

    let mut spares = context.survey().candidates;
    // The reserve has the spares that can replace any worker soonest.
    spares.sort_by_cached_key(|spare| {
        Reverse((
            fleet.leftovers(spare.name()).is_empty(),
            is_warm(fleet, spare),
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
        if !may_wake_spares(fleet, now) {
            return None;
        }
        let servers: Vec<_> = off
            .into_iter()
            .filter(|spare| !has_failed_recently(&standby_runs, spare, now))
            .take(reserve - on.len())
            .map(|spare| spare.name().clone())
            .collect();
        if servers.is_empty() {
            return None;
        }
        return Some(Request::from(StartSpares {
            servers,
            options: StartOptions::default(),
        }));
    }

    // Waking a spare needs its BMC, so one without a verified BMC stays on.
    let idle = on.into_iter().skip(reserve).filter(|spare| {
        is_idle_for(context, spare, standby_after)
            && !is_warm(fleet, spare)
            && !has_failed_recently(&standby_runs, spare, now)
            && require_verified_bmc(fleet, observed, spare.name()).is_ok()
    });
    let servers: Vec<_> = idle.map(|spare| spare.name().clone()).collect();
    if servers.is_empty() {
        return None;
    }
    Some(Request::from(ShutdownSpares {
        servers,
        standby: true,
        deadline: None,
    }))
}

/// Returns whether a reserve that looks too small should be refilled now.
fn may_wake_spares(fleet: &Fleet, now: Timestamp) -> bool {
    // A spare that has just been woken or released is not a candidate until its next probe.
    let mut releases = fleet.released_at.values();
    if releases.any(|at| now.duration_since(*at).abs() < PROBE_DELAY) {
        return false;
    }

    // Only a running pool needs the reserve, and a shutdown may precede a power cut.
    let mut pools = fleet.pools.values();
    pools.any(|pool| !fleet.is_shut_down(pool) && !fleet.is_switching_power(&pool.name))
}

fn is_warm(fleet: &Fleet, spare: &Candidate<'_>) -> bool {
    fleet.pools.values().any(|pool| spare.is_warm_for(pool))
}

/// Returns whether one of `runs` left a step on the spare unverified within [`FAILURE_BACKOFF`].
fn has_failed_recently(runs: &[&Run], spare: &Candidate<'_>, now: Timestamp) -> bool {
    runs.iter()
        .filter(|run| now.duration_since(run.last_event_at).abs() < FAILURE_BACKOFF)
        .flat_map(|run| run.steps_on(spare.name()))
        .any(|(_, progress)| progress.state != StepState::Verified)
}

/// Returns whether `duration` has passed since both the spare's boot and its last release by a run.
fn is_idle_for(context: &PlanContext<'_>, spare: &Candidate<'_>, duration: SignedDuration) -> bool {
    let status = context.observed.servers.get(spare.name());
    let usage = status.and_then(|status| status.usage);
    let released_at = context.fleet.released_at.get(spare.name());
    usage.is_some_and(|usage| duration.as_secs().cast_unsigned() <= usage.uptime)
        && released_at.is_none_or(|at| duration <= context.now.duration_since(*at))
}
