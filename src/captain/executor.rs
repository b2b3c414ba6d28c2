
use std::time::Duration;

use jiff::Timestamp;

use super::state::ControllerState;
use crate::{
    fleet::{Server, ServerName},
    run::Run,
};

/// Returns `previous` if given, otherwise the healthiest control plane. If none is healthy, the
/// step reports the connection error.
pub fn pick_control_plane(state: &ControllerState, run: &Run, previous: Option<&ServerName>) -> Option<Server> {
    let (fleet, observed) = (&state.snapshot.fleet, &state.snapshot.observed);
    let nodes = run.plan().request.pool();
    let nodes = nodes.and_then(|pool| Some(&observed.pools.get(pool)?.nodes));
    let penalty = |name: &&ServerName| {
        let status = observed.servers.get(*name);
        let node = nodes.and_then(|nodes| nodes.get(name.as_str()));
        (
            !run.serves_api(name),
            run.waiting.contains_key(*name),
            state.unfenced.get(*name).is_some_and(Option::is_some),
            status.is_none_or(|status| status.error.is_some()),
            node.is_some_and(|node| !node.ready),
        )
    };
    let name = previous.or_else(|| run.plan().control_planes.iter().min_by_key(penalty))?;
    fleet.servers.get(name).cloned()
}

/// Time since the last successful probe of a failing server; zero if it is healthy.
pub fn unreachable_for(state: &ControllerState, server: &Server, now: Timestamp) -> Duration {
    let status = state.snapshot.observed.servers.get(&server.name);
    let last = status
        .filter(|status| status.error.is_some())
        .and_then(|status| status.last_seen);
    let elapsed = last.map(|last| now.duration_since(last));
    elapsed
        .and_then(|elapsed| Duration::try_from(elapsed).ok())
        .unwrap_or_default()
}
