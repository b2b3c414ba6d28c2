//! The step that backs up a pool, for `pool backup` and for operations that take a backup first.

use pooldeck_model::{ArchivedPool, Pool, ServerName, shell};
use serde_json::json;

use crate::plan::{
    Action, PlanSummary, StepId,
    builder::StepBuilder,
    policy::Transfer,
    script::env::{Env, env},
};

/// Adds a verified backup of `pool`, taken on `control_plane` after `needs`.
///
/// It is stored at the pool's backup destination. Without one, the control plane keeps it, readable
/// only by root, until its next such backup or its cleanup. `pool` is recorded in the archive, so
/// pass it as it is before the run changes it.
pub(crate) fn step(
    builder: &mut StepBuilder,
    pool: &Pool,
    control_plane: &ServerName,
    needs: &[StepId],
) -> StepId {
    let step = builder.add(Action::Backup, control_plane, needs, variables(pool));
    if let Some(settings) = &pool.settings.backups {
        builder.policy(step).transfer = Some(Box::new(Transfer::Store(settings.target.clone())));
    }
    step
}

/// Adds [`describe`] to a preview. Only a backup without a destination needs attention.
pub(crate) fn preview(summary: &mut PlanSummary, pool: &Pool, control_plane: &ServerName) {
    let text = describe(pool, control_plane);
    if pool.settings.backups.is_some() {
        summary.effects.push(text);
    } else {
        summary.cautions.push(text);
    }
}

/// Says where [`step`] leaves the backup.
pub(crate) fn describe(pool: &Pool, control_plane: &ServerName) -> String {
    match &pool.settings.backups {
        Some(settings) => format!(
            "the backup is encrypted and stored in {}",
            settings.target.destination
        ),
        None => format!(
            "the pool has no backup destination, so the backup stays unencrypted on {control_plane}; restore it with {}",
            shell!(
                "pooldeck pool restore {} --from server:{}",
                pool.name,
                control_plane
            )
        ),
    }
}

/// Returns the variables of `backup.sh`.
pub fn variables(pool: &Pool) -> Env {
    env([("ARCHIVED_POOL", json!(ArchivedPool::from(pool)).to_string())])
}
