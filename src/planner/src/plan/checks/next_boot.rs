//! Warns of the members whose configuration gets worse when a plan reboots or starts them.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{ServerName, health::Fault};

use super::health::existing_pool;
use crate::plan::{Action, PlanContext, WarningKind, draft::Draft, format};

/// How many different causes a preview quotes, and how many servers it names for each.
const LISTED: usize = 3;

/// Warns in the preview of settings that would break a node at its next boot, for each member that
/// the plan reboots, shuts down or starts.
pub(crate) fn describe<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = existing_pool(draft, context) else {
        return;
    };
    let health = context.health(pool);

    let mut faults: BTreeMap<ServerName, Fault> = BTreeMap::new();
    let mut rebooted = BTreeSet::new();
    for step in &draft.steps {
        let name = &step.target;
        let fault = match step.action {
            _ if draft.policy.leaving.contains(name) => continue,
            Action::Reboot | Action::PowerOff | Action::PowerOn => health.reboot_fault(name),
            Action::CutPower => health.boot_fault(name),
            _ => continue,
        };
        faults.extend(fault.map(|fault| (name.clone(), fault)));
        if matches!(step.action, Action::Reboot | Action::CutPower) {
            rebooted.insert(name.clone());
        }
    }

    // Configuration management gives many servers the same file.
    let mut by_cause: BTreeMap<&str, Vec<&ServerName>> = BTreeMap::new();
    for (name, fault) in &faults {
        by_cause.entry(&fault.cause).or_default().push(name);
    }
    let mut messages = Vec::new();
    for (cause, names) in by_cause.iter().take(LISTED) {
        messages.push(format!("on {}, {cause}", format::list(names, LISTED)));
    }
    if by_cause.len() > LISTED {
        let others = format::list(by_cause.values().skip(LISTED).flatten(), LISTED);
        messages.push(format!(
            "the next boot also changes {others}; see `pooldeck alert list`"
        ));
    }

    // These are cautions, because a new warning would invalidate the confirmation of a shutdown,
    // which may be racing a battery.
    draft.summary.cautions.extend(messages);

    rebooted.retain(|name| health.reboot_breaks(name));
    if !rebooted.is_empty() {
        let names = format::list(&rebooted, LISTED);
        let message = format!("{names} may not work after the reboot");
        let subject = format!("next boot of {names}");
        draft
            .summary
            .warn(WarningKind::Disruption, &subject, &message);
        draft.require_name(&pool.name, message);
    }
}

/// Notes that a plan changes the flags of an adopted node's kubelet, which are otherwise the site's.
pub(crate) fn note_node_names<R>(draft: &mut Draft<R>) {
    let is_adopted = draft.pool.as_ref().is_some_and(|pool| pool.adopted);
    let restarts_kubelet = draft.steps.iter().any(|step| {
        matches!(
            step.action,
            Action::Reboot
                | Action::PowerOff
                | Action::RestartKubelet
                | Action::UpgradeKubelet
                | Action::ReconfigureKubelet
        )
    });

    if is_adopted && restarts_kubelet {
        let note = "a kubelet without `--hostname-override` gets that flag, so that it keeps its node name";
        draft.summary.notes.push(note.to_owned());
    }
}
