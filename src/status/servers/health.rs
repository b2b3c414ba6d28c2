//! How a member is, by what is known of it.

use jiff::{SignedDuration, Timestamp};

use crate::{
    model::{NodeStatus, ServerStatus},
    status::Health,
};

/// No pods come to it.
const CORDONED: &str = "cordoned";
const NOT_READY: &str = "not Ready";
/// Its cluster does not know it.
pub const NO_NODE: &str = "no node";
/// What only its cluster says.
pub const OF_ITS_NODE: [&str; 3] = [CORDONED, NOT_READY, NO_NODE];

/// Three facts make a member's health: whether it is listed, whether SSH reaches it, what its node says.
/// `down` needs two of them. A member that was not seen for longer than `stale` is not known to be well.
pub fn health(
    seen: Option<&ServerStatus>,
    stale: SignedDuration,
    listed: bool,
    heard: bool,
    node: Option<&NodeStatus>,
    now: Timestamp,
) -> (Health, String) {
    let word = |light, text: &str| (light, text.to_owned());
    let ready = node.is_some_and(|node| node.ready);
    if let Some(trouble) = seen.and_then(|seen| seen.error.as_ref()) {
        return if trouble.kind.is_offline() && heard && !ready {
            word(Health::Down, "down")
        } else {
            word(Health::Degraded, trouble.kind.label())
        };
    }
    let age = seen
        .and_then(|seen| seen.last_seen)
        .map(|at| now.duration_since(at));
    match (age, node) {
        (None, _) => word(Health::Unknown, "never seen"),
        (Some(age), _) if age > stale => word(Health::Unknown, "not seen"),
        _ if heard && node.is_none() => word(Health::Degraded, NO_NODE),
        (_, Some(_)) if !ready => word(Health::Degraded, NOT_READY),
        (_, Some(node)) if !node.pressures.is_empty() => {
            let kinds = node.pressures.iter().map(|it| it.kind.label());
            word(Health::Degraded, kinds.min().unwrap_or_default())
        }
        (_, Some(node)) if node.cordoned => word(Health::Degraded, CORDONED),
        _ if !listed => word(Health::Degraded, "not listed"),
        _ => word(Health::Ok, "ok"),
    }
}
