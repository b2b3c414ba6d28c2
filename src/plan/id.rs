
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{MemberChange, Plan};
use crate::fleet::PlanId;

/// Length of a plan ID in hex digits.
const ID_DIGITS: usize = 16;

/// Hashes the request, its consequences and the generations it was planned against.
///
/// Starting a run increments the generations, so an ID can be used only once. Values that change on
/// their own, such as ages, are not hashed.
pub(super) fn fingerprint(plan: &Plan) -> PlanId {
    let summary = &plan.summary;
    let moves = |moves: &[MemberChange]| {
        let each = moves
            .iter()
            .map(|it| json!([it.server, it.role, it.capacity]));
        each.collect::<Vec<_>>()
    };
    let content = json!({
        "request": plan.request,
        "incoming": moves(&summary.incoming),
        "outgoing": moves(&summary.outgoing),
        "before": summary.before,
        "after": summary.after,
        "quorum": summary.quorum,
        "lost": summary.lost,
        "blocked": summary.blocked,
        "pods": summary.pods.fingerprint(),
        "confirm": summary.confirm,
        "steps": plan.steps,
        "pool": plan.pool,
        "generations": plan.generations,
    });
    // serde_json sorts object keys, so the text is canonical.
    let hash = Sha256::digest(content.to_string());
    let digits = hash
        .iter()
        .take(ID_DIGITS / 2)
        .map(|byte| format!("{byte:02x}"));
    PlanId(digits.collect())
}
