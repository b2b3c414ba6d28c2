//! Reboots the servers whose pod network a cleanup cannot remove from the kernel.
//!
//! The scripts decide whether a server needs the reboot, and `verify-clean.sh` fails without it. A server
//! for which a plan has none therefore stays pending cleanup, and is never released with that state.

use pooldeck_model::{Cni, Facts, Pool, ServerName};

use crate::plan::{
    Action, PlanContext, StateChange, Step, StepId, StepPolicy, WarningKind, builder::renumber,
    draft::Draft, format,
};

/// How many servers a line of the preview names.
const LISTED_SERVERS: usize = 5;

/// Adds a reboot to the cleanup of each server that needs one, and describes it in the preview.
pub(crate) fn reboot_before_release<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let pool = draft.pool.as_ref();
    let mut verifications = Vec::new();
    let mut rebooted = Vec::new();
    for step in &draft.steps {
        let name = &step.target;
        if step.action != Action::VerifyClean || !needs_reboot(context, pool, name) {
            continue;
        }

        // The reboot would stop the captain in the middle of its run.
        if context.site.is_on(context.fleet, name) {
            let message = format!(
                "{name} runs the captain, so it stays pending cleanup until you reboot it and run `pooldeck server clean`"
            );
            draft.summary.warn(WarningKind::Disruption, name, message);
        } else {
            verifications.push(step.id);
            rebooted.push(name.clone());
        }
    }

    if !rebooted.is_empty() {
        insert_reboots(&mut draft.steps, &verifications);
        let message = format!(
            "reboots {} after the cleanup, to remove the pod network's state from the kernel",
            format::list(&rebooted, LISTED_SERVERS)
        );
        let subject = format!("reboot of {}", format::list(&rebooted, usize::MAX));
        draft
            .summary
            .warn(WarningKind::Disruption, &subject, message);
    }

    describe_later_reboots(draft, context);
}

/// Returns whether the server has to reboot before it is reused. `pool` is the one that it leaves.
fn needs_reboot(context: &PlanContext<'_>, pool: Option<&Pool>, name: &ServerName) -> bool {
    let facts = context.facts(name);
    match pool.map(|pool| pool.cni) {
        // The last probe can be older than the CNI's first pod.
        Some(Cni::Calico | Cni::Cilium) => true,
        // Only the server knows which CNI the operator installed, and most need the reboot.
        Some(Cni::None) => facts.is_none_or(Facts::needs_reboot_before_reuse),
        Some(Cni::Flannel) | None => facts.is_some_and(Facts::needs_reboot_before_reuse),
    }
}

/// Inserts a reboot before each of `verifications`, which are in ascending order.
fn insert_reboots(steps: &mut Vec<Step>, verifications: &[StepId]) {
    // A step's ID is its index, so each step moves down by the number of reboots before it.
    renumber(steps, |id| {
        let reboots = verifications.partition_point(|verification| *verification <= id);
        StepId(id.0 + u32::try_from(reboots).unwrap_or(0))
    });

    for mut step in std::mem::take(steps) {
        // The renumbering has left a gap in the IDs before each verification, which its reboot fills.
        let follows_reboot = step.id.index() > steps.len();
        if follows_reboot {
            let id = StepId(step.id.0 - 1);
            steps.push(Step {
                id,
                action: Action::ClearKernelState,
                target: step.target.clone(),
                needs: std::mem::replace(&mut step.needs, vec![id]),
                env: step.env.clone(),
                timeout_s: Action::ClearKernelState.spec().timeout_s,
                policy: StepPolicy {
                    on_failure: step.policy.on_failure,
                    ..StepPolicy::default()
                },
            });
        }
        steps.push(step);
    }
}

/// Describes the reboots of the automatic cleanups that can follow the run.
fn describe_later_reboots<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = &draft.pool else { return };

    let mut lost = Vec::new();
    for step in &draft.steps {
        let is_force_removed = step.policy.on_success.contains(&StateChange::ForceRemove);
        if is_force_removed && needs_reboot(context, Some(pool), &step.target) {
            lost.push(&step.target);
        }
    }
    if !lost.is_empty() {
        let names = format::list(lost, LISTED_SERVERS);
        let effect = format!("the later cleanup of {names} includes a reboot");
        draft.summary.effects.push(effect);
    }

    // A joining server gets the pod network of the pool's current members.
    let joins = draft.steps.iter().any(|step| step.action == Action::Join);
    let mut members = pool.members.keys();
    if joins
        && !draft.policy.joining.is_empty()
        && members.any(|member| needs_reboot(context, Some(pool), member))
    {
        draft.note_rollback("a server that is rolled back after it has joined is also rebooted");
    }
}
