//! Builds the steps that delay a batch: gates, and waits for the pods that match `--wait-for`.

use jiff::SignedDuration;

use super::{
    Action, OnFailure, PlanContext, PlanSummary, StepId, StepScope,
    builder::StepBuilder,
    draft::Draft,
    env::{self, Env},
    format,
};
use crate::model::{Pool, ServerName, gate::Gate};

/// The variable that lists the servers of a gate's batch, separated by spaces.
pub const BATCH: &str = "POOLDECK_BATCH";

/// Seconds by which a step's timeout exceeds its wait, so that the script ends the wait itself. Keep
/// it in sync with `hold_until` in `assets/steps/rollout-lib.sh`.
pub const HOLD_MARGIN_SECONDS: u32 = 30;

const LISTED_PODS: usize = 6;

fn timeout(wait: SignedDuration) -> u32 {
    u32::try_from(wait.as_secs()).unwrap_or_default() + HOLD_MARGIN_SECONDS
}

/// Adds the gate of `batch` after `needs`, if the pool has gates. Returns the dependencies of the batch.
pub(crate) fn gate(
    builder: &mut StepBuilder,
    pool: &Pool,
    batch: &[ServerName],
    needs: &[StepId],
) -> Vec<StepId> {
    let Some(first) = batch.first().filter(|_| pool.patching.has_gates()) else {
        return needs.to_vec();
    };
    // The steps of a skipped server count as done, so only this keeps later batches in order.
    let previous = builder.steps.iter().rfind(|it| it.is_gate());
    let mut needs = needs.to_vec();
    needs.extend(previous.map(|it| it.id).filter(|it| !needs.contains(it)));
    let variables = [(BATCH.to_owned(), env::space_separated(batch))].into();
    let id = builder.add(Action::Gate, first, &needs, variables);
    let step = &mut builder.steps[id.0 as usize];
    step.timeout_s = timeout(pool.patching.gate_timeout);
    step.policy.scope = StepScope::Pool;
    step.policy.on_failure = OnFailure::Pause;
    step.policy.pauses_on_timeout = true;
    vec![id]
}

/// Adds the wait for the pods that may finish on a cordoned node, if the pool names any. Returns the
/// step that the drain follows.
pub(crate) fn await_pods(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    cordon: StepId,
) -> StepId {
    if pool.patching.wait_for.is_empty() {
        return cordon;
    }
    let id = builder.add(Action::AwaitPods, name, &[cordon], env::node_name(name));
    builder.steps[id.0 as usize].timeout_s = timeout(pool.patching.wait_limit);
    id
}

/// Sorts the servers without `--wait-for` pods first, keeping the order otherwise.
pub(crate) fn idle_first(context: &PlanContext<'_>, pool: &Pool, servers: &mut [ServerName]) {
    servers.sort_by_cached_key(|it| !awaited_pods(context, pool, it).is_empty());
}

fn awaited_pods<'a>(context: &PlanContext<'a>, pool: &Pool, name: &ServerName) -> &'a [String] {
    let cluster = context.observed.pools.get(&pool.name);
    let pods = cluster.and_then(|it| it.nodes.get(name.as_str())?.evictable.as_ref());
    pods.map_or(&[], |it| &it.awaited)
}

/// Returns the pool's variables for `gate.sh` and `await-pods.sh`.
pub(crate) fn pool_env(pool: &Pool, summary: &PlanSummary) -> Env {
    let settings = &pool.patching;
    let gates: Vec<_> = settings.gates.iter().map(Gate::record).collect();
    let selectors: Vec<_> = settings.wait_for.iter().map(ToString::to_string).collect();
    // The operator has confirmed that these may not recover from the removal.
    let rescheduling = summary.pods.rescheduling.as_ref();
    let is_short = rescheduling.is_some_and(|it| it.pending > 0 && !summary.pods.temporary);
    let lost = summary.pods.workloads().iter();
    let lost = lost.filter(|it| is_short && it.unschedulable + it.uncertain > 0);
    let lost = lost.map(|it| &it.workload);
    env::env([
        (
            "WORKLOAD_GATE",
            u8::from(settings.workload_gate).to_string(),
        ),
        ("GATES", gates.join("\n")),
        ("WAIT_FOR", selectors.join("\n")),
        (
            "IGNORED_WORKLOADS",
            env::space_separated(
                lost.map(|it| format!("{}/{}/{}", it.namespace, it.kind, it.name)),
            ),
        ),
    ])
}

/// Adds the plan's gates, and the pods that its drains wait for, to the preview.
pub(super) fn describe<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = &draft.pool else { return };
    let settings = &pool.patching;
    let steps = |action| draft.steps.iter().filter(move |it| it.action == action);
    let summary = &mut draft.summary;
    if steps(Action::Gate).count() > usize::from(settings.gates.is_empty()) {
        let note = format!("gates for each batch: {}", settings.describe_gates());
        // A mistyped gate fails only during the run, so the preview always shows the pool's own.
        if settings.gates.is_empty() {
            summary.notes.push(note);
        } else {
            summary.cautions.push(note);
        }
    }
    let pods = steps(Action::AwaitPods).flat_map(|step| {
        let pods = awaited_pods(context, pool, &step.target).iter();
        pods.map(move |pod| format!("{pod} on {}", step.target))
    });
    match format::list(pods, LISTED_PODS) {
        _ if steps(Action::AwaitPods).next().is_none() => (),
        pods if pods.is_empty() => summary.notes.push(format!(
            "no pod that a drain would wait for runs now: {}",
            settings.describe_wait()
        )),
        pods => summary.cautions.push(format!(
            "each drain waits up to {:#} for these pods to finish, and then evicts them: {pods}",
            settings.wait_limit
        )),
    }
}
