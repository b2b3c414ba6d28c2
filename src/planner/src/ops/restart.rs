//! `pool restart`: restarts containerd and the kubelet on each member in turn.
//!
//! Containers outlive both services, so nothing is drained. The run pauses at the first failure.

use std::num::NonZeroUsize;

use pooldeck_model::PoolName;
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, reboot::parse_batch_size};
use crate::{
    plan::{
        OnFailure, PlanContext, PlanError, UndoRule,
        builder::{StepBuilder, roll_in_place},
        command::CommandLine,
        format,
        procedures::rollout::Rollout,
        script::env,
    },
    steps::Action,
};

/// Restarts containerd and the kubelet on the control planes, a canary worker and the other workers.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Restart {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Number of workers to restart at a time, after the canary
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_batch_size)]
    pub max_unavailable: NonZeroUsize,
}

impl Operation for Restart {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool(&self.pool)?;
        let rollout = Rollout::new(context, pool, "restart", self.max_unavailable, |_| true)?;

        let mut builder = StepBuilder::new(OnFailure::Pause);
        roll_in_place(
            &mut builder,
            context,
            pool,
            &rollout.batches(),
            &[],
            |name| {
                let mut variables = rollout.node_env(name);
                variables.extend(env::env([("ALWAYS", "1".to_owned())]));
                vec![(Action::RestartKubelet, variables)]
            },
        );
        for step in &mut builder.steps {
            step.policy.undo = UndoRule::Never;
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        rollout.describe(&mut draft, context, None);
        let servers = format::count(rollout.batches().concat().len(), "server");
        draft.summary.title = format!(
            "restart {}: containerd and the kubelet on {servers}",
            pool.name
        );
        let caution = "containers keep running, but `kubectl exec` and `kubectl logs` sessions end";
        draft.summary.cautions.push(caution.to_owned());
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let max_unavailable = Some(self.max_unavailable).filter(|count| count.get() > 1);
        CommandLine::new("pool restart", &self.pool).option("max-unavailable", max_unavailable)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "restarting"
    }
}
