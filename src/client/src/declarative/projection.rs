//! Previews a sequence of runs, each in the state that the earlier ones are expected to leave.
//!
//! Two pools therefore never select the same spare, and a pool can use a server that another one
//! releases. The result is only a preview: each run is planned again before it starts.

use std::sync::Arc;

use jiff::Timestamp;
use pooldeck_model::{
    Fleet, Member, NodeStatus, Observed, Pool,
    cluster::{control_plane::Inspection, scheduling::Taint},
};
use pooldeck_planner::{
    ops::{Plan, Request, plan},
    plan::{PlanError, Site},
};

/// A copy of the planner's inputs, on which each planned run is assumed to succeed.
#[derive(Debug, Clone)]
pub struct Projection {
    pub fleet: Fleet,
    pub observed: Observed,
    pub site: Site,
}

impl Projection {
    /// Plans `request` and records its result. Nothing is recorded on an error.
    pub fn plan(&mut self, request: &Request, now: Timestamp) -> Result<Plan, PlanError> {
        let plan = plan(&self.fleet, &self.observed, request, now, &self.site)?;
        self.assume_success(&plan, now);
        Ok(plan)
    }

    /// Updates the projected pool and its nodes as if `plan` had succeeded.
    pub fn assume_success(&mut self, plan: &Plan, now: Timestamp) {
        if plan.is_empty() {
            return;
        }
        let Some(mut pool) = plan.target_pool() else {
            return;
        };

        let cluster = self.observed.pools.entry(pool.name.clone()).or_default();
        cluster.last_seen.get_or_insert(now);

        // Leaving servers become spares at once, without the probe that follows a real release.
        for name in &plan.policy.leaving {
            pool.members.remove(name);
            cluster.nodes.remove(name.as_str());
            self.fleet.released_at.remove(name);
            if let Some(status) = self.observed.servers.get_mut(name)
                && let Some(facts) = &mut status.facts
            {
                facts.forget_membership(&pool);
                // Discard the preflight report, which is from before the server joined.
                status.preflight = None;
            }
        }

        for (name, member) in &pool.members {
            if plan.policy.joining.contains(name) {
                cluster
                    .nodes
                    .insert(name.to_string(), joined_node(&pool, member));
            }
        }
        if matches!(plan.request, Request::Upgrade(_)) {
            for node in cluster.nodes.values_mut() {
                node.version.clone_from(&pool.version);
            }
        }

        // A new cluster or control plane cannot be inspected yet, so assume that it is healthy.
        if !self.fleet.pools.contains_key(&pool.name) {
            cluster.broken_webhooks = Some(Vec::new());
        }
        let inspected = cluster
            .inspection
            .as_ref()
            .and_then(|inspection| inspection.result.as_ref().ok());
        if inspected.is_none_or(|status| !status.covers(&pool)) {
            cluster.inspection = Some(Inspection::healthy(&pool, now));
        }

        self.fleet.pools.insert(pool.name.clone(), pool);
    }
}

/// Returns the Ready, empty Node of a member that has just joined.
fn joined_node(pool: &Pool, member: &Member) -> NodeStatus {
    let mut taints = Vec::new();
    if !pool.runs_workloads(member.role) {
        taints.push(Taint::no_schedule(Taint::CONTROL_PLANE));
    }

    NodeStatus {
        ready: true,
        version: pool.version.clone(),
        machine: member.machine.0.clone(),
        allocatable_millicores: u64::from(member.capacity.cores) * 1000,
        allocatable_memory: member.capacity.memory,
        evictable: Some(Arc::default()),
        taints,
        ..NodeStatus::default()
    }
}
