//! Verifies the repositories and images of spares for `server check`.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use jiff::Timestamp;
use pooldeck_external::ssh::Transport;
use pooldeck_model::{Diagnostic, RunId, Script, Server, ServerName, SourceReport};
use pooldeck_planner::plan::checks::preflight;
use tokio::time::{Instant, timeout_at};

use super::{package_checks::read_report, prober::is_unused};
use crate::{cache_writer::CacheWriter, state::CaptainState};

const CONCURRENT_SERVERS: usize = 32;
/// On the RHEL family, a check downloads two packages.
const SERVER_TIMEOUT: Duration = Duration::from_mins(4);
/// Ends the checks of all servers before their job times out.
const TOTAL_TIMEOUT: Duration = Duration::from_mins(9);

pub type Reports = Vec<(ServerName, SourceReport)>;

/// Returns the work that checks the enabled, unclaimed servers among `names`, or among all if it is
/// empty. Servers whose last probe failed or had no root access are skipped.
pub fn check(
    state: &CaptainState,
    transport: &Arc<dyn Transport>,
    names: &[ServerName],
    now: Timestamp,
) -> impl Future<Output = Reports> + Send + use<> {
    let (fleet, observed) = (&state.snapshot.fleet, &state.snapshot.observed);
    let can_check = |server: &&Server| {
        let facts = observed.current_facts(&server.name);
        (names.is_empty() || names.contains(&server.name))
            && server.enabled
            && is_unused(state, &server.name)
            && facts.is_some_and(|facts| facts.root && facts.claim.is_none())
    };
    let run = state.env(RunId(0), None, "", now);
    let target = |server: &Server| {
        let script = preflight::source_check(&run, &server.name, &server.repos)?;
        Some((server.clone(), fleet.bind_to_machine(script, &server.name)))
    };
    let targets: Vec<_> = fleet
        .servers
        .values()
        .filter(can_check)
        .filter_map(target)
        .collect();
    let (transport, deadline) = (Arc::clone(transport), Instant::now() + TOTAL_TIMEOUT);
    let checks: Vec<_> = (targets.into_iter())
        .map(|(server, script)| check_server(Arc::clone(&transport), server, script, deadline, now))
        .collect();
    stream::iter(checks)
        .buffer_unordered(CONCURRENT_SERVERS)
        .collect()
}

async fn check_server(
    transport: Arc<dyn Transport>,
    server: Server,
    script: Script,
    deadline: Instant,
    at: Timestamp,
) -> (ServerName, SourceReport) {
    let deadline = deadline.min(Instant::now() + SERVER_TIMEOUT);
    let failed = |cause: &str| SourceReport::incomplete(cause, &server.repos, at);
    let report = match timeout_at(deadline, read_report(&*transport, &server, script)).await {
        Ok(Ok(Ok(output))) => SourceReport::parse(&output, &server.repos, at),
        Ok(Ok(Err(cause))) => failed(&cause),
        Ok(Err(error)) => failed(&describe(&error)),
        Err(_) => failed("timed out"),
    };
    (server.name, report)
}

/// Keeps the hint, which names the file of a missing password.
fn describe(error: &Diagnostic) -> String {
    let hint = error.hint.as_ref().map(|hint| format!("; {hint}"));
    error.summary() + &hint.unwrap_or_default()
}

/// Adds the reports to the servers' observations.
pub fn record(state: &mut CaptainState, cache: &mut CacheWriter, reports: Reports) {
    for (name, report) in reports {
        if let Some(status) = state.snapshot.observed.servers.get_mut(&name) {
            status.sources = Some(Arc::new(report));
            cache.server(&name, status);
        }
    }
}
