//! The test that a member must pass after a change: its system pods, its GPUs and its network.

use pooldeck_model::{Pool, ServerName};

use crate::plan::{
    Action, PlanContext, StepId,
    builder::StepBuilder,
    script::env::{self, Env},
};

/// Adds the test of a node after `needs`. `action` is [`Action::RetestNode`] before an uncordon, and
/// otherwise [`Action::VerifyNode`].
pub(crate) fn add(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    action: Action,
    name: &ServerName,
    needs: &[StepId],
) -> StepId {
    let variables = variables(builder, context, pool, name);
    builder.add(action, name, needs, variables)
}

/// Adds the test of `pool test`, which also covers scheduling, admission, logs, tokens, volumes, new
/// Services and upstream DNS. A change to one node rarely affects those, so other runs save the time.
pub(crate) fn add_thorough(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
) {
    let mut variables = variables(builder, context, pool, name);
    variables.extend(env::env([("THOROUGH", "1".to_owned())]));
    builder.add(Action::VerifyNode, name, &[], variables);
}

/// Returns the variables of a test that becomes the next step of `builder`.
fn variables(
    builder: &StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
) -> Env {
    let mut variables = env::smoke_test(context, pool, name);
    variables.extend(env::env([
        // A run can test a node several times.
        ("TEST", builder.steps.len().to_string()),
        ("SYSTEM_PODS", "1".to_owned()),
        ("LOCAL_PEER", "1".to_owned()),
    ]));

    let mut own_steps = builder.steps.iter().filter(|step| step.target == *name);
    if own_steps.any(|step| step.action == Action::Reboot) {
        variables.extend(env::env([("REBOOTED", "1".to_owned())]));
    }

    // GPUs that were missing before the run have a fault of their own, and must not block it.
    let node = context.node(pool, name);
    let installed = pool
        .members
        .get(name)
        .map_or(0, |member| member.capacity.gpus);
    let gpus = node.map_or(0, |node| node.allocatable_gpus().min(installed.into()));
    if gpus > 0 {
        variables.extend(env::env([("GPUS", gpus.to_string())]));
    }
    variables
}

/// Returns whether CoreDNS, which the test needs, can run while the servers of `batch` are drained.
/// kubeadm's CoreDNS pods tolerate only the taint of control planes.
pub(crate) fn has_dns_without(
    context: &PlanContext<'_>,
    pool: &Pool,
    batch: &[ServerName],
) -> bool {
    let mut others = pool.members.keys().filter(|name| !batch.contains(name));
    others.any(|name| {
        // A borrowed spare has no Node yet.
        context
            .node(pool, name)
            .is_none_or(|node| node.is_schedulable() && !node.tainted)
    })
}
