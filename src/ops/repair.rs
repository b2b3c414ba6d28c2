//! `server repair`: restarts the kubelet of a NotReady node, or reboots a worker without a drain.

use serde::{Deserialize, Serialize};

use super::Operation;
use crate::{
    model::{PoolName, ServerName},
    plan::{
        Action, PlanContext, PlanError, WarningKind, builder::StepBuilder, command::CommandLine,
        draft::Draft, env,
    },
};

/// Tries to make a NotReady worker Ready again in place.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Repair {
    pub pool: PoolName,
    pub server: ServerName,
    /// Reboot instead of restarting containerd and the kubelet.
    pub reboot: bool,
}

impl Operation for Repair {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let (pool, name) = (context.pool(&self.pool)?, &self.server);
        // The etcd member of a NotReady control plane may still be needed for quorum.
        if self.reboot || !pool.is_control_plane(name) {
            context.require_worker(if self.reboot { "reboot" } else { "repair" }, pool, name)?;
        }
        let reject =
            |reason: &str, hint: &str| Err(PlanError::cannot("repair", name, reason, hint));
        if !context.is_down(pool, name)? {
            return reject(
                "its kubelet is healthy",
                &format!(
                    "to drain and reboot it, run `pooldeck pool reboot {} --server {name}`",
                    pool.name
                ),
            );
        }
        if !context.server(name)?.enabled {
            return reject(
                "it is not enabled in the inventory",
                "set `pooldeck_use: true` for it",
            );
        }
        if let Some(error) = context
            .observed
            .servers
            .get(name)
            .and_then(|it| it.error.as_ref())
        {
            return reject(
                &format!("no SSH connection ({})", error.kind.label()),
                &format!(
                    "run `pooldeck server power {name} cycle` or `pooldeck server replace {name}`"
                ),
            );
        }

        let mut builder = StepBuilder::default();
        let mut variables = env::node_name(name);
        variables.extend(env::env([("UNLESS_READY", "1".to_owned())]));
        builder.add(
            if self.reboot {
                Action::Reboot
            } else {
                Action::RestartKubelet
            },
            name,
            &[],
            variables,
        );
        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.policy.must_be_enabled.insert(name.clone());
        draft.baseline(context, pool);
        draft.note_rollback("nothing is changed if the node is Ready by then");
        if self.reboot {
            draft.summary.title = format!("repair {name} in {}: reboot", pool.name);
            draft.summary.warn(
                WarningKind::Disruption,
                name,
                format!("pods on {name} stop without a drain, because the node is NotReady"),
            );
        } else {
            draft.summary.title = format!("repair {name} in {}: restart kubelet", pool.name);
            draft
                .summary
                .cautions
                .push("restarts containerd and the kubelet; containers keep running".to_owned());
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server repair", &self.server).flag("reboot", self.reboot)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn server(&self) -> Option<&ServerName> {
        Some(&self.server)
    }

    fn activity(&self) -> &'static str {
        "healing"
    }
}
