//! `pool backup`: takes one backup now, outside the pool's schedule.

use pooldeck_model::{
    BackupLocation, BackupSettings, BackupTarget, Pool, PoolName, Recipient, Role, ServerName,
    fleet::open_run::NewRun, shell,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    OnFailure, PlanContext, PlanError, builder::StepBuilder, command::CommandLine,
    procedures::backup,
};

/// Backs up a pool's etcd, certificates and cluster configuration.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Backup {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Directory or `s3://BUCKET/PREFIX` [default: the pool's backup destination]
    #[arg(long, value_name = "DESTINATION", value_parser = BackupLocation::from_argument)]
    pub to: Option<BackupLocation>,
    /// age public key to encrypt to (repeatable) [default: the pool's recipients]
    #[arg(long = "recipient", value_name = "KEY")]
    pub recipients: Vec<Recipient>,
}

impl Backup {
    /// Returns the request's target, completed from the pool's settings.
    fn target(&self, pool: &Pool) -> Result<Option<BackupTarget>, PlanError> {
        let configured = pool
            .settings
            .backups
            .as_ref()
            .map(|backups| &backups.target);
        let destination = self
            .to
            .as_ref()
            .or(configured.map(|target| &target.destination));
        let Some(destination) = destination else {
            if self.recipients.is_empty() {
                return Ok(None);
            }
            let message = format!("pool \"{}\" has no backup destination", pool.name);
            return Err(PlanError::invalid(message, "pass `--to`"));
        };

        let target = BackupTarget {
            destination: destination.clone(),
            recipients: match configured {
                Some(target) if self.recipients.is_empty() => target.recipients.clone(),
                _ => self.recipients.clone(),
            },
        };
        target.validate()?;
        Ok(Some(target))
    }
}

impl Operation for Backup {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool_for(&self.pool, NewRun::Backup)?;
        pool.require_stacked_etcd()?;
        let source = source(context, pool)?;

        // The request's target applies only to this step. The draft gets the unchanged record.
        let mut with_target = pool.clone();
        with_target.settings.backups = self.target(pool)?.map(BackupSettings::new);
        let mut builder = StepBuilder::new(OnFailure::RollBack);
        backup::step(&mut builder, &with_target, source, &[]);

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        // A dead control plane must not delay the run while a new captain tries to fence it.
        draft.control_planes = vec![source.clone()];
        draft.policy.must_be_enabled.insert(source.clone());
        draft.policy.works_without_api = true;
        draft.baseline(context, pool);
        draft.note_rollback("the cluster is not changed");

        let summary = &mut draft.summary;
        summary.title = format!("back up {} on {source}", pool.name);
        backup::preview(summary, &with_target, source);
        let note =
            "a backup has etcd, the certificates and the cluster configuration, but no volume data";
        summary.notes.push(note.to_owned());
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool backup", &self.pool)
            .option("to", &self.to)
            .option("recipient", &self.recipients)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "backing up"
    }
}

/// Returns an enabled and reachable control plane, preferring one whose kubelet is up.
pub(super) fn source<'a>(
    context: &PlanContext<'_>,
    pool: &'a Pool,
) -> Result<&'a ServerName, PlanError> {
    let is_usable = |name: &&ServerName| {
        let status = context.observed.servers.get(*name);
        context.server(name).is_ok_and(|server| server.enabled)
            && status.is_some_and(|status| status.error.is_none())
    };

    pool.with_role(Role::ControlPlane)
        .map(|(name, _)| name)
        .filter(is_usable)
        .min_by_key(|name| context.observed.is_kubelet_down(&pool.name, name))
        .ok_or_else(|| {
            PlanError::precondition(
                format!(
                    "no control plane of pool \"{}\" is enabled and reachable",
                    pool.name
                ),
                format!("see {}", shell!("pooldeck pool show {}", pool.name)),
            )
        })
}
