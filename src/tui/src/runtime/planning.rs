//! Plans for the dashboard, and keeps the facts behind the displayed plan fresh.

use std::{collections::BTreeSet, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Actor, cluster::replacement::CHECK_LIFETIME};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::{
    Store,
    command::{CommandKind, StaleFacts},
};
use pooldeck_status::{
    FleetStatus,
    what_if::{Failure, WhatIf},
};

use crate::planning::PlanResult;

/// Longer than for a command, because a screen plans again on every status update.
const MAX_FACTS_AGE: SignedDuration = SignedDuration::from_secs(30);

/// Plans `request`, and requests fresh facts in the name of `operator` without waiting for them.
///
/// `operator` is `None` in a read-only dashboard.
pub(super) fn plan(
    store: &dyn Store,
    status: &FleetStatus,
    request: &Request,
    operator: Option<&Actor>,
    now: Timestamp,
) -> PlanResult {
    let snapshot = &status.snapshot;
    let plan = pooldeck_client::plan(store, snapshot, request, now);

    refresh(store, status, operator, now, |max_age| {
        pooldeck_client::stale_for_preview(
            snapshot,
            Some(request),
            plan.as_ref().ok(),
            max_age,
            now,
        )
    });
    plan.map(Arc::new)
}

/// Predicts `failure`, and requests the checks of its workloads like [`plan`].
pub(super) fn what_if(
    store: &dyn Store,
    status: &FleetStatus,
    failure: &Failure,
    operator: Option<&Actor>,
    now: Timestamp,
) -> PlanResult<WhatIf> {
    let result = WhatIf::new(status, failure, now)?;

    refresh(store, status, operator, now, |max_age| {
        pooldeck_client::stale_for_failure(&status.snapshot, &result.failed, max_age, now)
    });
    Ok(Arc::new(result))
}

/// Asks the captain for the facts that `find_stale` returns for a maximum age, one request at a time.
fn refresh(
    store: &dyn Store,
    status: &FleetStatus,
    operator: Option<&Actor>,
    now: Timestamp,
    find_stale: impl FnOnce(SignedDuration) -> StaleFacts,
) {
    let Some(operator) = operator else {
        return;
    };
    let is_refreshing =
        status.snapshot.commands.values().any(|command| {
            command.result.is_none() && matches!(command.kind, CommandKind::Refresh(_))
        });
    if is_refreshing || !status.is_captain_running(now) {
        return;
    }

    // Through the API, each command counts towards the token's hourly limit. Only workloads
    // without any check are worth one.
    let stale = match store.remote() {
        Some(_) => StaleFacts {
            servers: BTreeSet::new(),
            ..find_stale(CHECK_LIFETIME)
        },
        None => find_stale(MAX_FACTS_AGE),
    };
    if !stale.is_empty() {
        // The captain checks again on confirmation, so a failure affects only the preview.
        drop(pooldeck_client::send(
            store,
            operator,
            CommandKind::Refresh(stale),
            now,
        ));
    }
}
