//! Presents the decisions of auto-heal and autoscale.

use jiff::Timestamp;

use super::{HEARTBEAT_TIMEOUT, format};
use crate::{
    model::{Automation, Pool},
    store::{
        decision::{Decision, Verdict},
        snapshot::Snapshot,
    },
};

/// Returns the captain's current decisions. Empty if no captain is running.
pub fn decisions(snapshot: &Snapshot, now: Timestamp) -> &[Decision] {
    let captain = snapshot
        .captain
        .as_ref()
        .filter(|it| now.duration_since(it.at).abs() <= HEARTBEAT_TIMEOUT);
    captain.map_or(&[], |it| &it.decisions)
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

/// Returns labelled lines with the settings and decisions of a pool.
pub fn fields(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Vec<(&'static str, String)> {
    let mut fields = Vec::new();
    for (label, automation) in [
        ("Auto-heal", Automation::AutoHeal),
        ("Autoscale", Automation::Autoscale),
        ("Renew certs", Automation::AutoRenew),
    ] {
        fields.push((label, pool.automation.describe(automation)));
        for decision in decisions(snapshot, now)
            .iter()
            .filter(|it| it.pool == pool.name && it.automation == automation)
        {
            fields.push(("  Decision", explain(&decision.verdict, now)));
            fields.extend(
                decision
                    .verdict
                    .hint
                    .clone()
                    .map(|hint| ("  Next step", hint)),
            );
        }
    }
    fields.push(("Priority", pool.automation.priority.to_string()));
    fields
}
