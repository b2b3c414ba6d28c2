//! Verifies the repositories and images of spares for `server check`.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use jiff::Timestamp;
use pooldeck_external::ssh::Transport;
use pooldeck_model::{Diagnostic, RunId, Script, Server, ServerName, SourceReport};
use pooldeck_planner::plan::checks::preflight;
use tokio::time::{Instant, timeout_at};

use super::{package_checks::read_report, prober::is_unused};
use crate::{cache_writer::CacheWriter, captain_state::CaptainState};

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
    let fleet = &state.snapshot.fleet;
    let env = state.env(RunId(0), None, "", now);
    let mut targets = Vec::new();
    for server in fleet.servers.values() {
        let is_selected = names.is_empty() || names.contains(&server.name);
        if is_selected
            && can_check(state, server)
            && let Some(script) = preflight::source_check(&env, &server.name, &server.repos)
        {
            targets.push((server.clone(), fleet.bind_to_machine(script, &server.name)));
        }
    }

    let deadline = Instant::now() + TOTAL_TIMEOUT;
    let checks: Vec<_> = targets
        .into_iter()
        .map(|(server, script)| check_server(Arc::clone(transport), server, script, deadline, now))
        .collect();
    stream::iter(checks)
        .buffer_unordered(CONCURRENT_SERVERS)
        .collect()
}

fn can_check(state: &CaptainState, server: &Server) -> bool {
    let facts = state.snapshot.observed.current_facts(&server.name);
    server.enabled
        && is_unused(state, &server.name)
        && facts.is_some_and(|facts| facts.root && facts.claim.is_none())
}

/// Checks one server. Any failure becomes an incomplete report.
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

/// Formats an error with its hint, which names the file of a missing password.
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
