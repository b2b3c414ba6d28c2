//! Runs a script on one of a pool's control planes, outside a run.

use std::sync::Arc;

use jiff::Timestamp;
use pooldeck_external::ssh::Transport;
use pooldeck_model::{Diagnostic, ErrorKind, Pool, Role, RunId, ScriptVerb};
use pooldeck_planner::plan::RunsOn;
use secrecy::SecretString;

use crate::captain_state::CaptainState;

/// Returns a job that calls the script's `fetch` on each control plane in turn, until one succeeds, and
/// returns its output. It omits those that are disabled, unreachable or in maintenance, and fails with
/// the last error.
pub fn run(
    state: &CaptainState,
    transport: &Arc<dyn Transport>,
    pool: &Pool,
    script_name: &'static str,
    variables: &[(&str, String)],
    holder: &str,
    now: Timestamp,
) -> impl Future<Output = Result<SecretString, Diagnostic>> + Send + use<> {
    let snapshot = &state.snapshot;
    let transport = Arc::clone(transport);
    let env = state.env(RunId(0), Some(pool.name.clone()), holder, now);

    let attempts: Vec<_> = pool
        .with_role(Role::ControlPlane)
        .filter(|(name, _)| snapshot.allows_background_work(name, now))
        .filter_map(|(name, _)| {
            let mut script = env.script(script_name, ScriptVerb::Fetch, name, RunsOn::ControlPlane);
            for (key, value) in variables {
                script = script.with(key, value);
            }
            let server = snapshot.fleet.servers.get(name)?.clone();
            Some((server, state.bind_to_machine(script, name)))
        })
        .collect();

    async move {
        let mut error = Diagnostic::new(ErrorKind::Unavailable, "no control plane is available");
        for (server, script) in attempts {
            match transport.fetch(&server, &script).await {
                Ok(output) => return Ok(output),
                Err(cause) => error = Diagnostic::from(cause).context(&server.name),
            }
        }
        Err(error)
    }
}
