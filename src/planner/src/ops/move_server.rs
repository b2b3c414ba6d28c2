//! `server move`: removes workers from their pools and adds them to another.
//!
//! A run changes one pool, so each removal carries the next removal or the addition as its next plan.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{PoolName, ServerName, hint::Words};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Request, Resize};
use crate::plan::{self, Confirmation, PlanContext, PlanError, command::CommandLine, format};

/// Moves workers between pools.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Move {
    /// Each worker, with the pool that it leaves.
    pub servers: BTreeMap<ServerName, PoolName>,
    pub to: PoolName,
}

impl Operation for Move {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        self.check()?;

        let mut sources: BTreeMap<&PoolName, BTreeSet<ServerName>> = BTreeMap::new();
        for (server, from) in &self.servers {
            sources.entry(from).or_default().insert(server.clone());
        }
        // The first run belongs to the pool that the request names.
        let mut sources: Vec<_> = sources.into_iter().collect();
        sources.sort_by_key(|(from, _)| Some(*from) != self.pool());

        let title = self.title();
        let runs = sources.len() + 1;
        let mut removals = Vec::new();
        for (index, (from, remove)) in sources.into_iter().enumerate() {
            let removal = Resize {
                remove,
                ..Resize::unchanged(from.clone())
            };
            let mut draft = removal.plan(context)?;
            draft.summary.title = format!("{title} ({} of {runs}): leave {from}", index + 1);
            self.adjust_autoscale_caution(context, from, &mut draft.summary.cautions);
            draft.policy.has_alternatives = false;
            removals.push(draft);
        }

        // Link the plans from last to first, because a plan's ID covers that of its successor. The
        // caller completes the first one.
        let mut next = self.plan_addition(
            context,
            format!("{title} ({runs} of {runs}): join {}", self.to),
        )?;
        let mut first = removals.remove(0);
        for mut removal in removals.into_iter().rev() {
            removal.next = Some(Box::new(next));
            next = plan::complete(removal, context)?;
            // One confirmation covers the whole chain.
            if let (Confirmation::TypeName { name, reason }, Some(first_pool)) =
                (&next.summary.confirm, self.pool())
            {
                first.require_name(first_pool, format!("in {name}, {reason}"));
            }
        }

        first.request = self.clone().into();
        first.next = Some(Box::new(next));
        Ok(first)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server move", &Words::new(self.servers.keys())).option("to", [&self.to])
    }

    fn pool(&self) -> Option<&PoolName> {
        self.servers.values().next()
    }
}

impl Move {
    /// Returns the request that moves one worker.
    pub fn one(server: ServerName, from: PoolName, to: PoolName) -> Self {
        Self {
            servers: [(server, from)].into(),
            to,
        }
    }

    /// Describes the whole move. The review opens on the first removal, so this names the destination.
    fn title(&self) -> String {
        const LISTED_SERVERS: usize = 2;

        let to = &self.to;
        let count = self.servers.len();
        let servers = if count > LISTED_SERVERS {
            format!("{count} workers")
        } else {
            format::list(self.servers.keys(), LISTED_SERVERS)
        };

        format!("move {servers} to {to}")
    }

    /// Replaces the warning of a resize that autoscaling may reverse it, which names a flag that a move lacks.
    fn adjust_autoscale_caution(
        &self,
        context: &PlanContext<'_>,
        name: &PoolName,
        cautions: &mut Vec<String>,
    ) {
        let Some(of_resize) = context
            .fleet
            .pools
            .get(name)
            .and_then(super::resize::autoscale_caution)
        else {
            return;
        };
        cautions.retain(|caution| *caution != of_resize);

        let reversal = if *name == self.to {
            "release them within minutes; a scheduled minimum prevents that"
        } else {
            "add spares in their place"
        };
        cautions.push(format!("autoscaling of {name} may {reversal}"));
    }

    /// Rejects a request that moves nothing.
    fn check(&self) -> Result<(), PlanError> {
        if self.servers.is_empty() {
            return Err(PlanError::invalid(
                "no server is named",
                "name at least one worker",
            ));
        }

        for (server, from) in &self.servers {
            if *from == self.to {
                let reason = format!("it is already in pool \"{from}\"");
                return Err(PlanError::cannot(
                    "move",
                    server,
                    reason,
                    "choose another pool with `--to`",
                ));
            }
        }
        Ok(())
    }

    /// Explains why the worker could not return, if the destination's tenants would restrict it.
    fn return_obstacle(&self, context: &PlanContext<'_>, server: &ServerName) -> Option<String> {
        let owner = &self.servers[server];
        let scope = context
            .fleet
            .scopes_of(&self.to)
            .into_iter()
            .find(|scope| !scope.covers(owner))?;
        Some(format!(
            "a token for {scope} would have root on it, so {owner} could not take it back"
        ))
    }

    /// Plans the addition as if the servers had already left their pools and been cleaned.
    fn plan_addition(
        &self,
        context: &PlanContext<'_>,
        title: String,
    ) -> Result<plan::Plan<Request>, PlanError> {
        let mut fleet = context.fleet.clone();
        let mut observed = context.observed.clone();
        for (server, from) in &self.servers {
            fleet.released_at.remove(server);
            fleet.previous_pools.insert(server.clone(), from.clone());

            let mut data = context.data(server);
            data.leave(from);
            fleet.data.insert(server.clone(), data);

            let Some(pool) = fleet.pools.get_mut(from) else {
                continue;
            };
            pool.members.remove(server);
            if let Some(status) = observed.servers.get_mut(server)
                && let Some(facts) = &mut status.facts
            {
                facts.forget_membership(pool);
                // The report is from before the server joined.
                status.preflight = None;
            }
        }
        let after = PlanContext {
            fleet: &fleet,
            observed: &observed,
            ..*context
        };

        let addition = Resize {
            add: self.servers.keys().cloned().collect(),
            ..Resize::unchanged(self.to.clone())
        };
        let mut draft = addition.plan(&after)?;

        let summary = &mut draft.summary;
        self.adjust_autoscale_caution(context, &self.to, &mut summary.cautions);
        summary.title = title;
        summary.rollback =
            vec!["a server whose join fails or is cancelled becomes a spare".to_owned()];
        for server in self.servers.keys() {
            if let Some(obstacle) = self.return_obstacle(context, server) {
                summary
                    .cautions
                    .push(format!("{server} is moved permanently: {obstacle}"));
                break;
            }
        }

        plan::complete(draft, &after)
    }
}
