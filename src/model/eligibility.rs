//! Requirements that a server must meet to become a Kubernetes node.

use super::{Bytes, Facts};

/// Free space required in `/var/lib`: 2 GiB for the node's packages and images, the rest for
/// workload images.
pub const MIN_DISK: Bytes = Bytes::gib(5);

/// Larger skew breaks certificate validation and leases. `preflight.sh` uses the same limit.
const MAX_CLOCK_SKEW_SECS: f64 = 30.0;

/// The result of checking one requirement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EligibilityCheck {
    pub name: &'static str,
    /// Why the check failed, or `None` if it passed.
    pub failure: Option<String>,
}

/// Checks every requirement, most important first.
pub fn checks(facts: &Facts) -> Vec<EligibilityCheck> {
    let rule = |name, failed: bool, reason: String| EligibilityCheck {
        name,
        failure: failed.then_some(reason),
    };
    let size = facts.capacity;
    let is_distro = |distro: &&str| facts.os.starts_with(distro);
    let os = if facts.os.is_empty() {
        "unknown"
    } else {
        &facts.os
    };
    let ahead = facts.clock_ahead;
    let direction = if ahead > 0.0 { "ahead" } else { "behind" };
    vec![
        rule("root access", !facts.root, "no root access".to_owned()),
        rule(
            "machine-id",
            facts.machine.is_none(),
            "no machine-id".to_owned(),
        ),
        rule(
            "size",
            size.cores == 0 || size.memory.0 == 0,
            "CPU or memory size is unknown".to_owned(),
        ),
        rule(
            "system",
            !["debian", "ubuntu"].iter().any(is_distro),
            format!("unsupported OS `{os}`: Debian or Ubuntu required"),
        ),
        rule(
            "clock",
            ahead.abs() > MAX_CLOCK_SKEW_SECS,
            format!("clock is {:.0}s {direction}", ahead.abs()),
        ),
        rule(
            "disk",
            facts.disk_total.0 > 0 && facts.disk_free < MIN_DISK,
            format!("/var/lib has {} free, {MIN_DISK} required", facts.disk_free),
        ),
    ]
}

/// Returns why the server is ineligible, or `None` if it is eligible.
pub(super) fn first_failure(facts: &Facts) -> Option<String> {
    checks(facts).into_iter().find_map(|check| check.failure)
}
