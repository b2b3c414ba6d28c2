//! Plans for the dashboard, and keeps the facts behind the displayed plan fresh.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use pooldeck_planner::ops::Request;
use pooldeck_state::{
    status::FleetStatus,
    store::{Store, command::CommandKind},
};

use crate::planning::PlanResult;

/// Longer than for a command, because a screen plans again on every status update.
const MAX_FACTS_AGE: SignedDuration = SignedDuration::from_secs(30);

/// Plans `request`, and requests probes in the name of `operator` without waiting for them.
///
/// `operator` is `None` in a read-only dashboard.
pub(super) fn plan(
    store: &dyn Store,
    status: &FleetStatus,
    request: &Request,
    operator: Option<&pooldeck_model::Actor>,
    now: Timestamp,
) -> PlanResult {
    let snapshot = &status.snapshot;
    let plan = pooldeck_client::plan(store, snapshot, request, now);

    let is_probing = snapshot
        .commands
        .values()
        .any(|command| command.result.is_none() && matches!(command.kind, CommandKind::Check(_)));
    // Through the API, these commands would use up the token's hourly limit.
    let can_probe = store.remote().is_none() && status.is_captain_running(now);
    if let Some(operator) = operator
        && can_probe
        && !is_probing
    {
        let stale = pooldeck_client::stale_for_preview(
            snapshot,
            Some(request),
            plan.as_ref().ok(),
            MAX_FACTS_AGE,
            now,
        );
        if !stale.is_empty() {
            let check = CommandKind::Check(stale.into_iter().collect());
            // The captain probes again on confirmation, so a failure affects only the preview.
            drop(pooldeck_client::send(store, operator, check, now));
        }
    }

    plan.map(Arc::new)
}
