//! The invariant that a scope stays within its quota.

use std::collections::BTreeSet;

use pooldeck_model::{RunId, ServerName};
use pooldeck_planner::ops::Request;

use super::{CheckContext, Invariant, InvariantChecker};

/// A limit on the cores of some pools. The checker keeps its own copy, which outlives the token.
pub(super) struct Quota {
    /// The start of the names of the pools in scope.
    prefix: &'static str,
    cores: u32,
    /// The servers that were claimed for those pools at the last check.
    servers: BTreeSet<ServerName>,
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
        });
        cores
    }

    /// Checks the servers that have been claimed for the scope since the last call.
    pub(super) fn check_quota(&self, view: &CheckContext<'_>) {
        let mut quota = self.quota.lock().unwrap();
        let Some(quota) = quota.as_mut() else {
            return;
        };
        let claimed = claimed_servers(view.sim, quota.prefix);
        let used: u32 = claimed.iter().map(|server| server.cores).sum();

        for new in &claimed {
            if quota.servers.contains(&new.name) {
                continue;
            }

            let run = new.run.and_then(|id| view.snapshot.runs.get(&id));
            let request = run.map(|run| &run.plan().request);
            let heals = matches!(request, Some(Request::Replace(_)));
            let allowance = if heals { new.cores } else { 0 };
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
