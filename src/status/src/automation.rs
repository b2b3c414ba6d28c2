//! Presents the decisions of auto-heal and autoscale.

use jiff::Timestamp;
use pooldeck_model::{Automation, Pool};
use pooldeck_state::store::{
    decision::{Decision, Verdict},
    snapshot::Snapshot,
};

use super::{HEARTBEAT_TIMEOUT, format};

/// Returns the captain's current decisions. Empty if no captain is running.
pub fn decisions(snapshot: &Snapshot, now: Timestamp) -> &[Decision] {
    match &snapshot.captain {
        Some(captain) if now.duration_since(captain.at).abs() <= HEARTBEAT_TIMEOUT => {
            &captain.decisions
        }
        _ => &[],
    }
}

/// Returns the verdict's reason, with the time until it is due.
pub fn explain(verdict: &Verdict, now: Timestamp) -> String {
    match verdict.due {
        Some(due) => format!(
            "{} in {}",
            verdict.reason,
            format::age(due.max(now).duration_since(now))
        ),
        None => verdict.reason.clone(),
    }
}

/// Returns labelled lines with a pool's schedules.
pub fn calendar_fields(pool: &Pool, now: Timestamp) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    for (name, schedule) in &pool.schedules {
        let state = if schedule.until.is_some_and(|until| until <= now) {
            " (ended)"
        } else {
            ""
        };
        fields.push((
            "Schedule",
            format!("{name}{state}: {}", schedule.describe()),
        ));
    }
    fields
}

fn decision_fields(
    snapshot: &Snapshot,
    pool: &Pool,
    automation: Automation,
    now: Timestamp,
) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    for decision in decisions(snapshot, now) {
        if decision.pool != pool.name || decision.automation != automation {
            continue;
        }
        fields.push(("  Decision", explain(&decision.verdict, now)));
        if let Some(hint) = &decision.verdict.hint {
            fields.push(("  Next step", hint.to_string()));
        }
    }
    fields
}

/// Returns labelled lines with the settings and decisions of a pool.
pub fn fields(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Vec<(&'static str, String)> {
    let settings = &pool.settings.automation;
    let patching = &pool.settings.patching;
    let automations = [
        ("Auto-heal", Automation::AutoHeal, settings.describe_heal()),
        (
            "Autoscale",
            Automation::Autoscale,
            settings.describe_autoscale(),
        ),
        (
            "Renew certs",
            Automation::AutoRenew,
            settings.renew_certs.to_string(),
        ),
        (
            "Auto-patch",
            Automation::AutoPatch,
            patching.describe_auto_patch(),
        ),
    ];

    let mut fields = Vec::new();
    for (label, automation, text) in automations {
        fields.push((label, text));
        fields.extend(decision_fields(snapshot, pool, automation, now));
    }

    let decision = decision_fields(snapshot, pool, Automation::Schedule, now);
    if !decision.is_empty() {
        fields.push(("Schedules", pool.schedules.len().to_string()));
        fields.extend(decision);
    }

    fields.push((
        "OS updates",
        super::upgrades::summarize_updates(snapshot, pool),
    ));
    fields.push(("Gates", patching.describe_gates()));
    if !patching.wait_for.is_empty() {
        fields.push(("Wait for", patching.describe_wait()));
    }
    if !patching.replace_first || patching.protect_empty_dirs {
        fields.push(("Drains", patching.describe_drains()));
    }
    fields.push(("Priority", pool.settings.automation.priority.to_string()));
    fields
}
