//! `server move`: removes a worker from one pool and adds it to another.
//!
//! A run changes one pool, so the plan of the removal carries the addition as its next plan.

use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Plan, Resize, plan};
use crate::{
    model::{PoolName, ServerName},
    plan::{PlanContext, PlanError, command::CommandLine},
};

/// Moves a worker between pools.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Move {
    pub server: ServerName,
    pub from: PoolName,
    pub to: PoolName,
}

impl Operation for Move {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let Self { server, from, to } = self;
        if from == to {
            let reason = format!("it is already in pool \"{to}\"");
            return Err(PlanError::cannot(
                "move",
                server,
                reason,
                "choose another pool with `--to`",
            ));
        }
        let removal = Resize {
            remove: [server.clone()].into(),
            ..Resize::unchanged(from.clone())
        };
        let mut draft = removal.plan(context)?;
        let mut addition = self.plan_addition(context)?;
        addition.summary.title = format!("move {server} (2 of 2): join {to}");
        addition.summary.rollback = vec![format!(
            "if the join fails or is cancelled, {server} becomes a spare"
        )];

        draft.request = self.clone().into();
        draft.summary.title = format!("move {server} (1 of 2): leave {from}");
        draft.policy.has_alternatives = false;
        draft.next = Some(Box::new(addition));
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server move", &self.server).option("to", [&self.to])
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.from)
    }
}

impl Move {
    /// Plans the addition as if the server had already left its pool and been cleaned.
    fn plan_addition(&self, context: &PlanContext<'_>) -> Result<Plan, PlanError> {
        let (mut fleet, mut observed) = (context.fleet.clone(), context.observed.clone());
        fleet.released_at.remove(&self.server);
        fleet
            .previous_pools
            .insert(self.server.clone(), self.from.clone());
        if let Some(pool) = fleet.pools.get_mut(&self.from) {
            pool.members.remove(&self.server);
            if let Some(status) = observed.servers.get_mut(&self.server)
                && let Some(facts) = &mut status.facts
            {
                facts.forget_membership(pool);
                // The report is from before the server joined.
                status.preflight = None;
            }
        }
        let addition = Resize {
            add: [self.server.clone()].into(),
            ..Resize::unchanged(self.to.clone())
        };
        plan(
            &fleet,
            &observed,
            &addition.into(),
            context.now,
            context.site,
        )
    }
}
