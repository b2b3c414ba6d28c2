//! `pool resize --control-planes`: changes the number of control planes.

use std::collections::BTreeSet;

use pooldeck_model::{PoolName, ServerName, fleet::open_run::NewRun};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    PlanContext, PlanError,
    command::CommandLine,
    procedures::control_planes::{self, ControlPlaneChange},
};

/// Adds or removes control planes. Those that are NotReady are always removed, because etcd accepts
/// no new member beside a failed one.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ResizeControlPlanes {
    pub pool: PoolName,
    /// 1, 3 or 5.
    pub count: u8,
    /// Spares to add. Any others that are needed are selected automatically.
    pub add: BTreeSet<ServerName>,
    /// Control planes to remove. Any others are selected automatically.
    pub remove: BTreeSet<ServerName>,
}

impl ResizeControlPlanes {
    /// Classifies the request. One that only completes a failed replacement is a repair.
    fn kind(&self, context: &PlanContext<'_>) -> NewRun {
        let pool = context.fleet.pools.get(&self.pool);
        let is_intended = pool.is_some_and(|pool| self.count == pool.intended_control_planes());
        if is_intended && self.remove.is_empty() {
            NewRun::Repair
        } else {
            NewRun::Ordinary
        }
    }

    /// Returns a request that leaves the choice of servers to the planner.
    pub const fn new(pool: PoolName, count: u8) -> Self {
        Self {
            pool,
            count,
            add: BTreeSet::new(),
            remove: BTreeSet::new(),
        }
    }
}

impl Operation for ResizeControlPlanes {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        control_planes::require_valid_count(self.count)?;
        let change = ControlPlaneChange {
            pool: context.pool_for(&self.pool, self.kind(context))?,
            count: self.count.into(),
            add: &self.add,
            remove: &self.remove,
        };
        change.plan(context, self.clone().into())
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool resize", &self.pool)
            .option("control-planes", [self.count])
            .option("add", &self.add)
            .option("remove", &self.remove)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }
}
