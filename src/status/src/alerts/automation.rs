//! Alerts for decisions of auto-heal and autoscale that need an operator.

use jiff::Timestamp;
use pooldeck_model::Automation;
use pooldeck_state::store::{decision::DecisionState, snapshot::Snapshot};

use super::{Alert, AlertKind, AlertTarget};
use crate::automation::decisions;

pub(super) fn detect(snapshot: &Snapshot, now: Timestamp) -> impl Iterator<Item = Alert> {
    decisions(snapshot, now).iter().filter_map(|decision| {
        let verdict = &decision.verdict;
        let kind = match (decision.automation, verdict.state) {
            (Automation::AutoHeal, DecisionState::Proposed) => AlertKind::HealProposed,
            (Automation::AutoHeal, DecisionState::Blocked) => AlertKind::HealBlocked,
            (automation, DecisionState::Proposed) if automation.resizes() => {
                AlertKind::ScaleProposed
            }
            (automation, DecisionState::Blocked) if automation.resizes() => AlertKind::ScaleBlocked,
            (Automation::AutoPatch, DecisionState::Proposed) => AlertKind::PatchProposed,
            (Automation::AutoPatch, DecisionState::Blocked) => AlertKind::PatchBlocked,
            _ => return None,
        };

        let target = match &decision.server {
            Some(server) => AlertTarget::Server(server.clone()),
            None => AlertTarget::Pool(decision.pool.clone()),
        };

        let suffix = if verdict.state == DecisionState::Proposed {
            " proposal"
        } else {
            ""
        };
        let message = format!("{}{suffix}: {}", decision.automation, verdict.reason);
        let alert = Alert::new(target, kind, message, verdict.hint.clone()?);
        Some(if alert.kind == AlertKind::HealBlocked {
            alert.critical()
        } else {
            alert
        })
    })
}
