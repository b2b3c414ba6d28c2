//! `pool test`: tests what an ordinary pod needs from each node, without changing the nodes.

use pooldeck_model::{Pool, PoolName, ServerName, shell};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    OnFailure, PlanContext, PlanError, builder::StepBuilder, command::CommandLine, format,
    procedures::node_test,
};

/// How many skipped servers the preview names before it abbreviates.
const LISTED_SERVERS: usize = 8;

/// Tests the system pods, GPUs and network of a pool's nodes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct TestPool {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Test only this server (repeatable)
    #[arg(long = "server", value_name = "SERVER")]
    pub servers: Vec<ServerName>,
}

impl Operation for TestPool {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool(&self.pool)?;
        let (targets, skipped) = self.select(context, pool)?;

        let mut builder = StepBuilder::new(OnFailure::RollBack);
        for name in &targets {
            node_test::add_thorough(&mut builder, context, pool, name);
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.policy.must_be_enabled = targets.iter().map(|name| (*name).clone()).collect();
        draft.baseline(context, pool);
        draft.note_rollback("the run ends at the first failure; it changes no node");

        let nodes = match &targets[..] {
            [only] => only.to_string(),
            all => format::count(all.len(), "node"),
        };
        draft.summary.title = format!("test {}: {nodes}", pool.name);
        if !skipped.is_empty() {
            draft.summary.cautions.push(format!(
                "not tested (NotReady, disabled or in maintenance): {}",
                format::list(skipped, LISTED_SERVERS)
            ));
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool test", &self.pool).option("server", &self.servers)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "testing"
    }
}

impl TestPool {
    /// Returns the members to test, and those that cannot be tested.
    fn select<'a>(
        &self,
        context: &PlanContext<'_>,
        pool: &'a Pool,
    ) -> Result<(Vec<&'a ServerName>, Vec<&'a ServerName>), PlanError> {
        let show = format!("see {}", shell!("pooldeck pool show {}", pool.name));
        let nodes = &context.cluster(pool)?.nodes;
        let is_testable = |name: &ServerName| {
            pool.members.contains_key(name)
                && context.server(name).is_ok_and(|server| server.enabled)
                && nodes.get(name.as_str()).is_some_and(|node| node.ready)
        };

        if let Some(name) = self.servers.iter().find(|name| !is_testable(name)) {
            let reason = format!(
                "it is not an enabled, Ready member of pool \"{}\"",
                pool.name
            );
            return Err(PlanError::cannot("test", name, reason, show));
        }

        // A member in maintenance is tested only if it is named.
        let (targets, skipped): (Vec<_>, Vec<_>) = pool
            .members
            .keys()
            .filter(|name| self.servers.is_empty() || self.servers.contains(name))
            .partition(|name| {
                let in_maintenance = context.fleet.maintenance_windows.contains_key(*name);
                is_testable(name) && (!in_maintenance || self.servers.contains(name))
            });
        if targets.is_empty() {
            let message = format!("pool \"{}\" has no Ready node to test", pool.name);
            return Err(PlanError::precondition(message, show));
        }
        Ok((targets, skipped))
    }
}
