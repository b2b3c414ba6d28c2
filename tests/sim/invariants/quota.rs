//! The invariant that a scope stays within its quota.

use std::collections::BTreeSet;

use pooldeck_model::{RunId, ServerName};
use pooldeck_planner::ops::Request;
use pooldeck_state::run::Run;

use super::{CheckContext, Invariant, InvariantChecker};

/// A limit on the cores of some pools. The checker keeps its own copy, which outlives the token.
pub(super) struct Quota {
    /// The start of the names of the pools in scope.
    prefix: &'static str,
    cores: u32,
    /// The servers that were claimed for those pools at the last check.
    servers: BTreeSet<ServerName>,
    /// Whether its token has been stored. The limit is set just before that.
    has_started: bool,
}

/// A server whose disk has a claim for a pool in scope.
struct ClaimedServer {
    name: ServerName,
    cores: u32,
    run: Option<RunId>,
}

fn claimed_servers(sim: &pooldeck_sim::Simulator, prefix: &str) -> Vec<ClaimedServer> {
    sim.with(|world| {
        let claimed = world.machines.iter().filter_map(|(name, host)| {
            let claim = host.disk.claim.as_ref()?;
            claim.pool.starts_with(prefix).then(|| ClaimedServer {
                name: name.clone(),
                cores: host.hardware.capacity.cores,
                run: claim.run.parse().ok().map(RunId),
            })
        });
        claimed.collect()
    })
}

/// Returns the cores of the largest server that `run` makes up for, or 0 if it heals nothing.
fn healed_cores(view: &CheckContext<'_>, run: &Run) -> u32 {
    let plan = run.plan();
    let healed: Vec<&ServerName> = match &plan.request {
        Request::Replace(replace) => vec![&replace.server],
        Request::Restore(_) => plan.policy.leaving.iter().collect(),
        // This completes the replacement of a control plane whose successor failed to join.
        Request::ResizeControlPlanes(_) => view.snapshot.fleet.quarantined.keys().collect(),
        _ => Vec::new(),
    };

    let cores = |name| view.sim.machine(name, |host| host.hardware.capacity.cores);
    healed.into_iter().filter_map(cores).max().unwrap_or(0)
}

impl InvariantChecker {
    /// Limits the pools whose names start with `prefix` to `room` more cores than they have now.
    /// Returns that quota.
    pub fn set_quota(&self, sim: &pooldeck_sim::Simulator, prefix: &'static str, room: u32) -> u32 {
        let claimed = claimed_servers(sim, prefix);
        let cores = room + claimed.iter().map(|server| server.cores).sum::<u32>();
        *self.quota.lock().unwrap() = Some(Quota {
            prefix,
            cores,
            servers: claimed.into_iter().map(|server| server.name).collect(),
            has_started: false,
        });
        cores
    }

    /// Checks the servers that have been claimed for the scope since the last call.
    pub(super) fn check_quota(&self, view: &CheckContext<'_>) {
        let mut current = self.quota.lock().unwrap();
        let Some(quota) = current.as_mut() else {
            return;
        };
        let claimed = claimed_servers(view.sim, quota.prefix);

        // A quota ends once its scope has neither a token nor a server.
        let has_token = !view.snapshot.tokens.is_empty();
        let has_server = !claimed.is_empty() || !view.snapshot.fleet.tenancies.is_empty();
        quota.has_started |= has_token;
        if quota.has_started && !has_token && !has_server {
            *current = None;
            return;
        }

        let used: u32 = claimed.iter().map(|server| server.cores).sum();

        for new in &claimed {
            if quota.servers.contains(&new.name) {
                continue;
            }

            let run = new.run.and_then(|id| view.snapshot.runs.get(&id));
            let allowance = run.map_or(0, |run| healed_cores(view, run));
            let holds = used <= quota.cores + allowance;
            self.require(Invariant::WithinQuota, view.violations, holds, || {
                format!(
                    "with {}, the pools {}* have {used} cores and a quota of {}; it was added by {:?}",
                    new.name,
                    quota.prefix,
                    quota.cores,
                    run.map(|run| (run.record.by.to_string(), &run.plan().summary.title)),
                )
            });
        }
        quota.servers = claimed.into_iter().map(|server| server.name).collect();
    }
}
