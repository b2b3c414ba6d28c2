//! `server prewarm`: installs a node's packages and images on spares, which stay spares.

use std::collections::BTreeSet;

use pooldeck_model::{ErrorKind, PoolName, Role, ServerName, hint::Words};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    Action, PlanContext, PlanError, PlanSummary, RunPolicy, StateChange, builder::StepBuilder,
    command::CommandLine, format, procedures::warm::NodeSoftware, script::env::env,
    sizing::candidates,
};

/// Stands in for the pool in the claim that a server has while it is prewarmed.
const CLAIMED_FOR: &str = "prewarm";

/// Makes spares warm.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Prewarm {
    /// Server names
    #[arg(value_name = "NAME", required = true)]
    pub servers: Vec<ServerName>,
    /// Use this pool's version and sources [default: those of the inventory]
    #[arg(long, value_name = "POOL")]
    pub pool: Option<PoolName>,
}

impl Operation for Prewarm {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let software = self.software(context)?;

        let mut builder = StepBuilder::default();
        let mut cold = BTreeSet::new();
        for name in &self.servers {
            let server = context.server(name)?;
            let spare = candidates::classify(
                context.fleet,
                context.observed,
                server,
                context.now,
                context.site,
            )
            .map_err(|state| {
                PlanError::cannot("prewarm", name, state, context.hint(name, "choose a spare"))
            })?;

            // Skip a server that is already warm, or that is named twice.
            if software.is_installed_for_control_plane(spare.facts) || !cold.insert(name.clone()) {
                continue;
            }

            // Scripts change only a claimed server, so the spare is claimed for the duration of the
            // run.
            let identity = env([("POOL", CLAIMED_FOR.to_owned())]);
            let mut sources = software.env();
            sources.extend(identity.clone());
            // A spare can get either role, and a control plane's images include those of a worker.
            sources.extend(env([("ROLE", Role::ControlPlane.as_str().to_owned())]));
            let claim = builder.add(Action::Claim, name, &[], identity.clone());
            builder.policy(claim).on_undo.push(StateChange::Release);
            let steps =
                [Action::Preflight, Action::Prewarm].map(|action| (action, sources.clone()));
            let warm = builder.chain(name, &[claim], steps);
            let release = builder.add(Action::Release, name, &warm, identity);
            builder
                .policy(release)
                .on_success
                .push(StateChange::Release);
        }

        let version = &software.repos.version;
        let title = if cold.is_empty() {
            format!("already warm for Kubernetes v{version}")
        } else {
            format!(
                "prewarm {} for Kubernetes v{version}",
                format::list(&cold, 3)
            )
        };
        let mut draft = Draft {
            request: self.clone().into(),
            next: None,
            pool: None,
            steps: builder.steps,
            policy: RunPolicy {
                must_be_enabled: cold,
                ..RunPolicy::default()
            },
            summary: PlanSummary {
                title,
                ..PlanSummary::default()
            },
            control_planes: Vec::new(),
        };
        draft.note_repos(context, &software.repos);
        draft.note_rollback("only packages and images stay on the servers, also after a failure");
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server prewarm", &Words::new(&self.servers)).option("pool", &self.pool)
    }

    fn pool(&self) -> Option<&PoolName> {
        None
    }
}

impl Prewarm {
    /// Returns what to install: the pool's software, or else that of the inventory, which must be
    /// the same for all servers.
    fn software<'a>(&self, context: &PlanContext<'a>) -> Result<NodeSoftware<'a>, PlanError> {
        if let Some(name) = &self.pool {
            // The pool is only read, so it may have an open run.
            return NodeSoftware::of_pool(context.fleet.pools.get(name).ok_or_else(|| {
                let message = format!("pool \"{name}\" not found");
                PlanError::new(ErrorKind::NotFound, message, "run `pooldeck pool list`")
            })?);
        }

        let [first, others @ ..] = &self.servers[..] else {
            return Err(PlanError::invalid(
                "no server given",
                "name at least one spare",
            ));
        };

        let repos = &context.server(first)?.repos;
        for name in others {
            if context.server(name)?.repos != *repos {
                let reason = format!("`pooldeck_kubernetes` differs from {first}");
                return Err(PlanError::cannot(
                    "prewarm",
                    name,
                    reason,
                    "prewarm them separately, or pass `--pool`",
                ));
            }
        }
        NodeSoftware::of_inventory(repos)
    }
}
