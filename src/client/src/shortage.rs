//! Offers the workers of other pools when a request finds too few spares.

use jiff::Timestamp;
use pooldeck_model::{Capacity, Diagnostic, PoolName, hint, pool::labels::LabelSelector};
use pooldeck_planner::{
    ops::{Create, Move, Request, Resize},
    plan::{
        PlanContext, PlanError, Site,
        sizing::offers::{self, Offer},
    },
};
use pooldeck_state::store::snapshot::Snapshot;

/// Returns the offers of the visible pools that would ease `error`, which is none unless it is a shortage.
fn offers(
    snapshot: &Snapshot,
    request: &Request,
    error: &PlanError,
    now: Timestamp,
    is_visible: &dyn Fn(&PoolName) -> bool,
) -> Vec<Offer> {
    let PlanError::Shortage(shortage) = error else {
        return Vec::new();
    };
    let Some(pool) = request.pool() else {
        return Vec::new();
    };

    let context = PlanContext {
        fleet: &snapshot.fleet,
        observed: &snapshot.observed,
        now,
        site: &Site::default(),
        simulates_drains: true,
    };
    let only = match request {
        Request::Resize(Resize { only, .. }) | Request::Create(Create { only, .. }) => only.clone(),
        _ => LabelSelector::default(),
    };
    offers::offers(&context, pool, shortage.missing(), &only, is_visible)
}

/// Returns the move that takes up `offers`, if the request resizes a pool.
fn move_for(request: &Request, offers: &[Offer]) -> Option<Move> {
    let Request::Resize(Resize { pool, .. }) = request else {
        return None;
    };
    if offers.is_empty() {
        return None;
    }

    let servers = offers.iter().flat_map(|offer| {
        offer
            .servers
            .iter()
            .map(|server| (server.clone(), offer.pool.clone()))
    });
    Some(Move {
        servers: servers.collect(),
        to: pool.clone(),
    })
}

/// Returns what the request that failed with `error` would lack even with the `offers`.
fn still_missing(error: &PlanError, offers: &[Offer]) -> Capacity {
    let offered = offers.iter().map(|offer| offer.capacity).sum();
    match error {
        PlanError::Shortage(shortage) => shortage.missing().saturating_sub(offered),
        PlanError::Rejected(_) => Capacity::default(),
    }
}

/// Converts `error`, and adds what the visible pools can spare.
pub(crate) fn explain(
    snapshot: &Snapshot,
    request: &Request,
    error: PlanError,
    now: Timestamp,
    is_visible: &dyn Fn(&PoolName) -> bool,
) -> Diagnostic {
    let offers = offers(snapshot, request, &error, now, is_visible);
    let rest = still_missing(&error, &offers).format_nonzero();

    let mut error = Diagnostic::from(error);
    let Some(first) = offers.first() else {
        return error;
    };

    // The offers precede the original cause, because the picker has room for only the first lines.
    let mut causes: Vec<_> = offers.iter().map(Offer::describe).collect();
    if let Some(rest) = rest {
        causes.push(format!("even with those, the request is {rest} short"));
    }
    causes.extend(error.cause.take());

    let advice = if let Some(transfer) = move_for(request, &offers) {
        hint!("or first move workers with {}", &Request::from(transfer))
    } else {
        let release = Request::from(Resize {
            remove: first.servers.iter().cloned().collect(),
            ..Resize::unchanged(first.pool.clone())
        });
        hint!("or first free workers, as with {}", &release)
    };

    error
        .with_cause(causes.join("\n"))
        .with_further_hint(advice)
}

/// Returns the move that would end the shortage of a resize, if it fails for that reason.
pub fn suggest_move(snapshot: &Snapshot, request: &Request, now: Timestamp) -> Option<Move> {
    let error = pooldeck_planner::ops::plan(
        &snapshot.fleet,
        &snapshot.observed,
        request,
        now,
        &Site::default(),
    )
    .err()?;

    let offers = offers(snapshot, request, &error, now, &|_| true);
    move_for(request, &offers).filter(|_| still_missing(&error, &offers) == Capacity::default())
}
