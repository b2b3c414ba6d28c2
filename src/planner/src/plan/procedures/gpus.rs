//! The steps and checks for servers that join a pool with GPUs.

use pooldeck_model::{Pool, ServerName, shell};

use crate::plan::{
    Action, PlanContext, PlanError, StepId, builder::StepBuilder, draft::Draft, script::env,
};

/// The built-in add-on that new pools with NVIDIA GPUs get.
pub const NVIDIA_ADDON: &str = "nvidia-device-plugin";

/// Returns the GPUs that a member offers to workloads.
fn offered(pool: &Pool, name: &ServerName) -> u32 {
    let member = pool
        .members
        .get(name)
        .filter(|member| pool.runs_workloads(member.role));
    member.map_or(0, |member| member.capacity.gpus)
}

/// Adds a step that waits until the node advertises its GPUs, if it has any and the pool has a
/// device plugin.
pub(crate) fn await_advertised(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
    needs: &[StepId],
) -> Option<StepId> {
    let gpus = offered(pool, name);
    if gpus == 0 || !context.observed.has_device_plugin(pool) {
        return None;
    }

    let mut variables = env::node_name(name);
    variables.extend(env::env([("GPUS", gpus.to_string())]));
    let step = builder.add(Action::AwaitGpus, name, needs, variables);
    builder.policy(step).pauses_on_timeout = true;
    Some(step)
}

/// Fails if a GPU server would join a pool in which no pod could request its GPUs.
pub(crate) fn require_device_plugin<R>(
    draft: &Draft<R>,
    context: &PlanContext<'_>,
) -> Result<(), PlanError> {
    if draft.policy.adopts || draft.policy.works_without_api {
        return Ok(());
    }
    let Some(pool) = &draft.pool else {
        return Ok(());
    };
    let Some(name) = draft
        .policy
        .joining
        .iter()
        .find(|name| offered(pool, name) > 0)
    else {
        return Ok(());
    };
    if context.observed.has_device_plugin(pool) {
        return Ok(());
    }

    let remedy = if context.fleet.pools.contains_key(&pool.name) {
        format!(
            "run {}, or install your own plugin",
            shell!("pooldeck addon enable {} {}", pool.name, NVIDIA_ADDON)
        )
    } else {
        "pass `--addon` with an add-on that provides `gpu`, or add the server once the pool has a plugin".to_owned()
    };
    let hint =
        format!("{remedy}; to use the server without its GPUs, set `pooldeck_use_gpus: false`");
    Err(PlanError::cannot(
        "add",
        name,
        "it has GPUs, but the pool has no device plugin",
        hint,
    ))
}
