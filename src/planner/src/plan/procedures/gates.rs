//! Builds the steps that protect workloads: gates, waits for the pods that match `--wait-for`, and
//! the check that ends a run.

use std::collections::{BTreeMap, BTreeSet};

use jiff::SignedDuration;
use pooldeck_model::{
    Fleet, Pool, ServerName,
    cluster::scheduling::Workload,
    pool::{
        gate::{Gate, GateState},
        labels::LabelSelector,
    },
};

use crate::plan::{
    Action, OnFailure, Plan, PlanContext, PlanError, StateChange, Step, StepId, StepScope,
    builder::StepBuilder,
    checks::health,
    command::CommandLine,
    draft::Draft,
    format,
    pods::{PodImpact, WorkloadImpact},
    procedures::passing,
    script::{
        RunEnv,
        env::{self, Env},
    },
};

/// The variable that lists the servers of a gate's batch, separated by spaces.
pub const BATCH: &str = "POOLDECK_BATCH";

/// The variable that makes a drain wait for the replacements of its pods. The drains of a destroy and
/// of a node that is down lack it.
pub const PACED: &str = "POOLDECK_PACED";

/// The step that ends every run that evicts pods.
pub const FINAL_CHECK: Action = Action::VerifyWorkloads;

/// The steps that report workloads. The result of the first supersedes that of the second.
pub const WORKLOAD_REPORTERS: [Action; 2] = [FINAL_CHECK, Action::Gate];

/// Seconds by which a step's timeout exceeds its wait, so that the step ends the wait itself.
pub const HOLD_MARGIN_SECONDS: u32 = 30;

/// The label that the Job controller gives to its pods.
const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";

const LISTED_PODS: usize = 6;

/// Returns the timeout, in seconds, of a step that waits for up to `wait`.
fn timeout(wait: SignedDuration) -> u32 {
    u32::try_from(wait.as_secs()).unwrap_or_default() + HOLD_MARGIN_SECONDS
}

/// Adds the gate of `batch` after `needs`. Returns the dependencies of the batch.
///
/// A pool without gates gets only the first, which records the available pods for [`add_final_check`].
pub(crate) fn gate(
    builder: &mut StepBuilder,
    pool: &Pool,
    batch: &[ServerName],
    needs: &[StepId],
) -> Vec<StepId> {
    let Some(first) = batch.first() else {
        return needs.to_vec();
    };
    let previous = builder.steps.iter().rfind(|step| step.is_gate());
    if previous.is_some() && !pool.settings.patching.has_gates() {
        return needs.to_vec();
    }

    // The steps of a skipped server count as done, so only this keeps later batches in order.
    let mut needs = needs.to_vec();
    if let Some(previous) = previous
        && !needs.contains(&previous.id)
    {
        needs.push(previous.id);
    }

    let variables = [(BATCH.to_owned(), env::space_separated(batch))].into();
    let id = builder.add(Action::Gate, first, &needs, variables);
    let step = &mut builder.steps[id.index()];
    step.timeout_s = timeout(pool.settings.patching.gate_timeout);
    step.policy.scope = StepScope::Pool;
    step.policy.on_failure = OnFailure::Pause;
    step.policy.pauses_on_timeout = true;
    vec![id]
}

/// Ends a plan that evicts pods with a check that the workloads are as available as at its gates.
///
/// A plan has no gate if it drains only nodes that are down, or destroys its pool.
pub(crate) fn add_final_check<R>(draft: &mut Draft<R>) {
    let (Some(pool), Some(last)) = (&draft.pool, draft.steps.last()) else {
        return;
    };
    if !draft.steps.iter().any(Step::evicts) || !draft.steps.iter().any(Step::is_gate) {
        return;
    }

    // Following the steps that have no dependents puts the check after every step.
    let awaited: BTreeSet<_> = draft.steps.iter().flat_map(|step| &step.needs).collect();
    let ids = draft.steps.iter().map(|step| step.id);
    let needs: Vec<_> = ids.filter(|id| !awaited.contains(id)).collect();

    let target = last.target.clone();
    let mut builder = StepBuilder::after(std::mem::take(&mut draft.steps));
    final_check(&mut builder, pool, &target, &needs);
    draft.steps = builder.steps;
}

/// Adds the check of the pool's workloads after `needs`, listed under `target`.
pub(crate) fn final_check(
    builder: &mut StepBuilder,
    pool: &Pool,
    target: &ServerName,
    needs: &[StepId],
) {
    let id = builder.add(
        FINAL_CHECK,
        target,
        needs,
        env::env([("FINAL", "1".to_owned())]),
    );
    builder.policy(id).scope = StepScope::Pool;
    builder.policy(id).on_failure = OnFailure::Stop;
    builder.steps[id.index()].timeout_s = timeout(pool.settings.patching.gate_timeout);
}

/// Tells the final check which runs are still open. It deletes the gate state of all others.
pub(crate) fn keep_passed_state<R>(draft: &mut Draft<R>, fleet: &Fleet) {
    let paused = passing::paused_runs(draft, fleet);
    if paused.is_empty() {
        return;
    }

    for step in &mut draft.steps {
        if step.action == FINAL_CHECK {
            let runs = env::space_separated(&paused);
            step.env.extend(env::env([("PASSED_RUNS", runs)]));
        }
    }
}

/// Adds the wait for the pods that may finish on a cordoned node, if the pool names any. Returns the
/// step that the drain follows.
pub(crate) fn await_pods(
    builder: &mut StepBuilder,
    pool: &Pool,
    name: &ServerName,
    cordon: StepId,
) -> StepId {
    if pool.settings.patching.wait_for.is_empty() {
        return cordon;
    }
    let id = builder.add(Action::AwaitPods, name, &[cordon], env::node_name(name));
    builder.steps[id.index()].timeout_s = timeout(pool.settings.patching.wait_limit);
    id
}

/// Sorts the servers without `--wait-for` pods first, keeping the order otherwise.
pub(crate) fn idle_first(context: &PlanContext<'_>, pool: &Pool, servers: &mut [ServerName]) {
    servers.sort_by_cached_key(|name| !awaited_pods(context, pool, name).is_empty());
}

/// Returns the node's pods that match `--wait-for`.
fn awaited_pods<'a>(context: &PlanContext<'a>, pool: &Pool, name: &ServerName) -> &'a [String] {
    context
        .node(pool, name)
        .and_then(|node| node.evictable.as_ref())
        .map_or(&[], |pods| &pods.awaited)
}

/// Returns the pool's variables for a gate, a drain and a wait for pods.
pub(crate) fn pool_env<R>(pool: &Pool, plan: &Plan<R>) -> Env {
    let settings = &pool.settings.patching;
    let gates: Vec<_> = settings.gates.iter().map(ToString::to_string).collect();
    let selectors: Vec<_> = settings.wait_for.iter().map(ToString::to_string).collect();
    env::env([
        (
            "WORKLOAD_GATE",
            u8::from(settings.workload_gate).to_string(),
        ),
        ("GATES", gates.join("\n")),
        ("WAIT_FOR", selectors.join("\n")),
        ("PREDICTED_LOSSES", predicted_losses(plan)),
        ("PREDICTED_WAITS", predicted_waits(plan)),
    ])
}

/// Returns the variables of a gate.
pub(crate) fn gate_env<R>(pool: &Pool, plan: &Plan<R>) -> Env {
    let drains = plan.steps.iter().filter(|step| step.evicts());
    let nodes = env::space_separated(drains.map(|drain| &drain.target));

    let mut variables = pool_env(pool, plan);
    variables.extend(env::env([("CHANGED_NODES", nodes)]));
    variables
}

/// Returns the variables of a drain that waits for the replacements of its pods.
pub(crate) fn drain_env<R>(pool: &Pool, plan: &Plan<R>, drain: &Step, run: &RunEnv) -> Env {
    let removes = plan.policy.leaving.contains(&drain.target);

    // Workers are cordoned together, but leave one at a time if the pool has gates.
    let mut batch = vec![&drain.target];
    if !removes || !pool.settings.patching.has_gates() {
        batch = cordoned_with(plan, &drain.target);
        batch.retain(|name| !run.reverted.contains(*name));
    }

    let mut variables = pool_env(pool, plan);
    variables.extend(env::env([("BATCH", env::space_separated(batch))]));
    variables.extend(availability_env(pool, &plan.summary.pods));
    if removes {
        let gate_timeout = pool.settings.patching.gate_timeout.as_secs();
        variables.extend(env::env([
            ("REMOVES", "1".to_owned()),
            ("GATE_TIMEOUT", gate_timeout.to_string()),
        ]));
    }
    variables
}

/// Returns what the preview has said about the workloads that lose their last Ready pod, or that ask
/// not to be evicted.
fn availability_env(pool: &Pool, pods: &PodImpact) -> Env {
    let keys = |is_listed: fn(&WorkloadImpact) -> bool| {
        let listed = pods.workloads().iter().filter(|impact| is_listed(impact));
        env::space_separated(listed.map(|impact| impact.workload.key()))
    };
    let replaces_first = u8::from(pool.settings.patching.replace_first);

    env::env([
        ("REPLACE_FIRST", replaces_first.to_string()),
        ("REPLACED_FIRST", keys(|impact| impact.is_replaced_first)),
        ("INTERRUPTED", keys(|impact| impact.interruption.is_some())),
        ("WEBHOOK_BACKENDS", keys(|impact| impact.serves_webhook)),
        ("MAY_DISRUPT", keys(|impact| impact.eviction_veto.is_some())),
    ])
}

/// Returns `server` and the servers that are cordoned at the same time.
fn cordoned_with<'a, R>(plan: &'a Plan<R>, server: &ServerName) -> Vec<&'a ServerName> {
    let cordons = || {
        plan.steps
            .iter()
            .filter(|step| step.action == Action::Cordon)
    };
    let Some(own) = cordons().find(|cordon| cordon.target == *server) else {
        return Vec::new();
    };
    cordons()
        .filter(|cordon| cordon.needs == own.needs)
        .map(|cordon| &cordon.target)
        .collect()
}

/// Returns the variables of the final check.
pub(crate) fn final_env<R>(pool: &Pool, plan: &Plan<R>, run: &RunEnv) -> Env {
    let mut variables = pool_env(pool, plan);

    // A node in maintenance stays cordoned, so its pods keep waiting and may keep a gate closed.
    let mut changes = plan.steps.iter().flat_map(|step| &step.policy.on_success);
    let starts_maintenance =
        changes.any(|change| matches!(change, StateChange::StartMaintenance { .. }));
    if starts_maintenance {
        let absent = format!("{} {}", predicted_losses(plan), predicted_waits(plan));
        variables.extend(env::env([("PREDICTED_LOSSES", absent)]));
    }

    // A run in a maintenance window has just passed a gate of its own, which can fail it.
    if starts_maintenance || plan.policy.until.is_some() {
        variables.extend(env::env([("GATES", String::new())]));
    }

    // An operator who has forced a gate or given up a server does not want to wait for that gate again.
    let mut forced = run.overridden.values().flatten();
    let has_forced_gate =
        forced.any(|key| matches!(key.split_once(':'), Some(("gate" | "closed-gate", _))));
    if has_forced_gate || !run.reverted.is_empty() {
        variables.extend(env::env([("REPORT_GATES", "1".to_owned())]));
    }
    variables
}

/// Lists the pods that the preview expects not to return, as words of `NAMESPACE/KIND/NAME=PODS`.
/// The operator has confirmed their loss.
fn predicted_losses<R>(plan: &Plan<R>) -> String {
    let nodes_return = plan.policy.leaving.is_empty();
    pod_counts(&plan.summary.pods.predicted_losses(nodes_return))
}

/// Lists the pods that may stay Pending only during the drains, like [`predicted_losses`].
fn predicted_waits<R>(plan: &Plan<R>) -> String {
    let nodes_return = plan.policy.leaving.is_empty();
    pod_counts(&plan.summary.pods.predicted_waits(nodes_return))
}

fn pod_counts(counts: &BTreeMap<Workload, u32>) -> String {
    let words = counts
        .iter()
        .map(|(workload, count)| format!("{}={count}", workload.key()));
    env::space_separated(words)
}

/// Adds the current state of each of the pool's own gates to the preview.
///
/// # Errors
/// If one of them can never open.
pub(crate) fn evaluate<R>(
    draft: &mut Draft<R>,
    context: &PlanContext<'_>,
) -> Result<(), PlanError> {
    if !draft.steps.iter().any(Step::is_gate) {
        return Ok(());
    }
    let Some(pool) = health::existing_pool(draft, context) else {
        return Ok(());
    };

    let status = context.health(pool).control_plane();
    for gate in &pool.settings.patching.gates {
        let state = match status.map(|status| status.gates.get(&gate.to_string())) {
            Ok(Some(state)) => state.clone(),
            Ok(None) => GateState::Unknown("the captain has not inspected it yet".to_owned()),
            Err(error) => GateState::Unknown(error.to_owned()),
        };

        let line = format!("gate `{gate}` {state}");
        match state {
            GateState::Invalid(_) => {
                return Err(PlanError::precondition(
                    line,
                    Gate::invalid_hint(&pool.name),
                ));
            }
            GateState::Unknown(_) => draft.summary.unknown.push(line),
            GateState::Closed(_) => draft.summary.cautions.push(line),
            GateState::Open(_) | GateState::Exists(_) => draft.summary.effects.push(line),
        }
    }
    Ok(())
}

/// Adds the plan's gates, and the pods that its drains wait for, to the preview.
pub(crate) fn describe<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = &draft.pool else { return };
    let settings = &pool.settings.patching;
    let steps = |action| draft.steps.iter().filter(move |step| step.action == action);
    let summary = &mut draft.summary;

    // Unless the pool has gates of its own, the first gate only records the available pods.
    let gate_count = steps(Action::Gate).count();
    if gate_count > 1 || (gate_count == 1 && !settings.gates.is_empty()) {
        let note = format!("gates between servers: {}", settings.describe_gates());
        summary.notes.push(note);
    }

    if steps(Action::Drain).next().is_some() {
        summary.cautions.extend(offer_to_wait(pool, &summary.pods));
    }

    if steps(Action::AwaitPods).next().is_none() {
        return;
    }
    let pods = steps(Action::AwaitPods).flat_map(|step| {
        let pods = awaited_pods(context, pool, &step.target).iter();
        pods.map(move |pod| format!("{pod} on {}", step.target))
    });
    let pods = format::list(pods, LISTED_PODS);
    if pods.is_empty() {
        summary.notes.push(format!(
            "no pod that a drain would wait for runs now: {}",
            settings.describe_wait()
        ));
    } else {
        summary.cautions.push(format!(
            "each drain waits up to {:#} for these pods to finish, and then evicts them: {pods}",
            settings.wait_limit
        ));
    }
}

/// Returns the advice to wait for the Jobs that a drain would fail, if there are any.
fn offer_to_wait(pool: &Pool, pods: &PodImpact) -> Option<String> {
    let jobs: BTreeSet<_> = pods
        .workloads()
        .iter()
        .flat_map(|impact| &impact.failing_jobs)
        .collect();
    let first = jobs.first()?;

    // The name comes from the cluster, so it is used only if it makes a valid selector.
    let (subject, added) = match format!("{JOB_NAME_LABEL}={first}").parse::<LabelSelector>() {
        Ok(selector) if jobs.len() == 1 => ("the Job", selector),
        _ => ("all Jobs", JOB_NAME_LABEL.parse().ok()?),
    };

    // The flag replaces the pool's selectors, so the command repeats them.
    let mut command = CommandLine::new("pool set", &pool.name);
    for selector in pool.settings.patching.wait_for.iter().chain([&added]) {
        command = command.selector("wait-for", selector);
    }
    Some(format!(
        "to wait up to {:#} for {subject} to finish, first run `{command}`",
        pool.settings.patching.wait_limit
    ))
}
