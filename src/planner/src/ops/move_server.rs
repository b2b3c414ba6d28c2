//! `server move`: removes workers from their pools and adds them to another, optionally until a date.
//!
//! A run changes one pool, so each removal carries the next removal or the addition as its next plan.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    PoolName, ServerName,
    hint::Words,
    pool::{loan::Loan, target::ResizeCause},
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Request, Resize};
use crate::plan::{
    self, Confirmation, PlanContext, PlanError, StateChange, command::CommandLine, format,
};

/// Moves workers between pools.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Move {
    /// Each worker, with the pool that it leaves.
    pub servers: BTreeMap<ServerName, PoolName>,
    pub to: PoolName,
    /// When the workers move back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
}

impl Operation for Move {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        self.check(context)?;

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
                cause: self.removal_cause(context, &remove),
                remove,
                ..Resize::unchanged(from.clone())
            };
            let mut draft = super::resize::resize(context, &removal)?;
            // A loan survives if the worker is lent on, and is settled if it returns to its lender.
            plan::sizing::lending::warn_of_lost_loans(&mut draft, context, |loan| {
                self.until.is_none() && loan.lender != self.to
            });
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
        CommandLine::new("server move", &Words::new(self.servers.keys()))
            .option("to", [&self.to])
            .option("until", self.until)
    }

    fn pool(&self) -> Option<&PoolName> {
        self.servers.values().next()
    }
}

impl Move {
    /// Returns the request that moves one worker permanently.
    pub fn one(server: ServerName, from: PoolName, to: PoolName) -> Self {
        Self {
            servers: [(server, from)].into(),
            to,
            until: None,
        }
    }

    /// Describes the whole move. The review opens on the first removal, so this names the destination and the end.
    fn title(&self) -> String {
        const LISTED_SERVERS: usize = 2;

        let to = &self.to;
        let count = self.servers.len();
        let servers = if count > LISTED_SERVERS {
            format!("{count} workers")
        } else {
            format::list(self.servers.keys(), LISTED_SERVERS)
        };

        match self.until {
            Some(until) => format!(
                "lend {servers} to {to} until {}",
                until.strftime("%F %R UTC")
            ),
            None => format!("move {servers} to {to}"),
        }
    }

    /// Replaces the warning of a resize that autoscaling may reverse it. A loan keeps its servers in the destination.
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

        if *name != self.to {
            cautions.push(format!(
                "autoscaling of {name} may add spares in their place"
            ));
        } else if self.until.is_none() {
            cautions.push(format!(
                "autoscaling of {name} may release them within minutes; prevent that with `--until`"
            ));
        }
    }

    /// Rejects a request that moves nothing, and a loan that could not be returned.
    fn check(&self, context: &PlanContext<'_>) -> Result<(), PlanError> {
        if self.servers.is_empty() {
            return Err(PlanError::invalid(
                "no server is named",
                "name at least one worker",
            ));
        }
        if self.until.is_some_and(|until| until <= context.now) {
            return Err(PlanError::invalid(
                "`--until` is in the past",
                "give a later time",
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
            if self.until.is_some()
                && let Some(reason) = self.return_obstacle(context, server)
            {
                return Err(PlanError::cannot(
                    "lend",
                    server,
                    reason,
                    "omit `--until` to move it until it is reinstalled",
                ));
            }
        }
        Ok(())
    }

    /// Returns the pool to which a worker would return: its own, or the one from which it is borrowed.
    fn owner<'a>(&'a self, context: &PlanContext<'a>, server: &ServerName) -> &'a PoolName {
        let loan = context
            .fleet
            .pool_of(server)
            .and_then(|pool| pool.loans.get(server));
        loan.map_or(&self.servers[server], |loan| &loan.lender)
    }

    /// Returns those of `servers` that change their owner, as opposed to being lent or returned.
    fn given_away<'s>(
        &self,
        context: &PlanContext<'_>,
        servers: &'s BTreeSet<ServerName>,
    ) -> Vec<&'s ServerName> {
        servers
            .iter()
            .filter(|server| self.until.is_none() && *self.owner(context, server) != self.to)
            .collect()
    }

    /// Returns the cause of the resize that removes `servers`.
    fn removal_cause(
        &self,
        context: &PlanContext<'_>,
        servers: &BTreeSet<ServerName>,
    ) -> ResizeCause {
        if self.given_away(context, servers).is_empty() {
            ResizeCause::Loan
        } else {
            ResizeCause::Operator
        }
    }

    /// Explains why the worker could not return, if the destination's tenants would restrict it.
    fn return_obstacle(&self, context: &PlanContext<'_>, server: &ServerName) -> Option<String> {
        let owner = self.owner(context, server);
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

        // Workers that return must not raise the desired size, even if others move with them.
        let add: BTreeSet<_> = self.servers.keys().cloned().collect();
        let gained = self.given_away(context, &add);
        let includes_loan = gained.len() < add.len();
        let mut draft = Resize {
            add: add.clone(),
            cause: if includes_loan {
                ResizeCause::Loan
            } else {
                ResizeCause::Operator
            },
            ..Resize::unchanged(self.to.clone())
        }
        .plan(&after)?;
        if includes_loan
            && !gained.is_empty()
            && let Some(pool) = &mut draft.pool
        {
            pool.set_desired_size(pool.base_size() + pool.installed_capacity_of(gained));
        }

        // Record each loan together with the membership. A worker that returns to its owner is not
        // borrowed.
        let joined = draft
            .steps
            .iter_mut()
            .filter(|step| step.policy.on_success.contains(&StateChange::AddMember));
        for step in joined {
            let lender = self.owner(context, &step.target).clone();
            if let Some(until) = self.until
                && lender != self.to
            {
                let loan = StateChange::SetLoan(step.target.clone(), Loan { lender, until });
                step.policy.on_success.push(loan);
            }
        }

        let summary = &mut draft.summary;
        self.adjust_autoscale_caution(context, &self.to, &mut summary.cautions);
        summary.title = title;
        summary.rollback =
            vec!["a server whose join fails or is cancelled becomes a spare".to_owned()];
        if let Some(until) = self.until {
            summary.effects.push(format!(
                "moves them back from {}, as soon as a drain loses no data",
                until.strftime("%F %R UTC")
            ));
        }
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
