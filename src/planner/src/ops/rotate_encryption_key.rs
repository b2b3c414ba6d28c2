//! `pool rotate-encryption-key`: replaces the key with which the API servers encrypt Secrets.
//!
//! It follows "Rotate a decryption key" in the Kubernetes documentation. One control plane changes the
//! list of keys, and the others copy it. Each change waits until every API server has loaded the previous
//! one, so all of them can read what any of them writes, wherever the run stops.

use pooldeck_model::{Hint, Pool, PoolName, ServerName, hint, suggest};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::{
    plan::{
        OnFailure, PlanContext, PlanError, StepId, StepScope,
        builder::{self, StepBuilder},
        command::CommandLine,
        config::security,
        format,
        procedures::{backup, rollout::Rollout},
        script::env::{Env, env},
    },
    steps::Action,
};

/// Adds a new key, rewrites every Secret with it, and removes the old keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct RotateEncryptionKey {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
}

impl Operation for RotateEncryptionKey {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        const VERB: &str = "rotate the key of";

        let pool = context.pool(&self.pool)?;
        require_own_encryption(pool)?;
        let is_target = |name: &ServerName| pool.is_control_plane(name);
        let rollout = Rollout::new(context, pool, VERB, std::num::NonZeroUsize::MIN, is_target)?;
        rollout.require_control_planes(VERB)?;
        let first = &rollout.coordinator;

        let mut builder = StepBuilder::new(OnFailure::Pause);
        let backed_up = backup::step(&mut builder, pool, first, &[]);
        // A cancelled run may have left the control planes one change apart.
        let mut needs = copy_keys(&mut builder, pool, first, backed_up);
        for change in ["add", "promote", "prune"] {
            let variables = env([("KEYS", change.to_owned())]);
            let changed = builder.add(Action::ChangeEncryptionKeys, first, &needs, variables);
            needs = copy_keys(&mut builder, pool, first, changed);
        }
        let verified = builder.add(Action::VerifyEncryption, first, &needs, Env::new());
        builder.policy(verified).scope = StepScope::Pool;

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        let control_planes = builder::control_planes(pool);
        draft.policy.must_be_enabled = control_planes.iter().cloned().collect();
        draft.baseline(context, pool);
        draft.note_rollback("the run pauses at the first failure");
        draft.note_rollback("after a cancellation every Secret stays readable; repeat this command to remove the old key");

        let summary = &mut draft.summary;
        let servers = format::count(control_planes.len(), "control plane");
        summary.title = format!("rotate the encryption key of {}: {servers}", pool.name);
        summary.notes.push(
            "nothing restarts; the API servers take up to a minute for each of three changes"
                .to_owned(),
        );
        summary.cautions = vec![
            "rewrites every Secret, which changes its resourceVersion but not its data".to_owned(),
            "earlier backups contain the old key, so they stay restorable; restoring one brings that key back".to_owned(),
        ];
        backup::preview(summary, pool, first);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool rotate-encryption-key", &self.pool)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "updating"
    }
}

/// Fails unless the API servers use pooldeck's own `EncryptionConfiguration`, and reload it.
fn require_own_encryption(pool: &Pool) -> Result<(), PlanError> {
    let refuse = |reason: &str, hint: Hint| {
        let message = format!(
            "cannot rotate the encryption key of pool \"{}\": {reason}",
            pool.name
        );
        Err(PlanError::precondition(message, hint))
    };

    let mut flags = security::overridden(&pool.repos, "apiServer");
    if pool.adopted
        || flags.any(|flag| flag == "encryption-provider-config" || flag == security::RELOAD_FLAG)
    {
        let hint = "follow \"Rotate a decryption key\" in the Kubernetes documentation";
        return refuse("pooldeck does not manage its encryption", hint.into());
    }

    if !pool.security.has_default_flags || pool.security.is_unverified {
        let hint = hint!(
            "run {} first",
            suggest!("pool reconfigure", "{}", pool.name)
        );
        return refuse("its API servers may not reload their keys", hint);
    }
    Ok(())
}

/// Adds the steps that copy the keys from `source` to the other control planes, after the step `after`.
fn copy_keys(
    builder: &mut StepBuilder,
    pool: &Pool,
    source: &ServerName,
    after: StepId,
) -> Vec<StepId> {
    let mut steps = vec![after];
    for name in builder::control_planes(pool)
        .iter()
        .filter(|name| *name != source)
    {
        let step = builder.add(Action::CopyEncryptionKeys, name, &[after], Env::new());
        builder.policy(step).secret_source = Some(source.clone());
        steps.push(step);
    }
    steps
}
