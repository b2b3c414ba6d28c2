//! Workloads that have lost available pods during a run, as the gates and the final check report them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::RunId;

/// An entry in the result of a gate or of the final check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum GateFinding {
    Workload(UnavailableWorkload),
    /// One of the pool's own gates was closed at the end of the run.
    ClosedGate {
        /// The object and its state.
        gate: String,
    },
}

/// A controller, or an operator's PodDisruptionBudget, with fewer available pods than earlier in a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnavailableWorkload {
    /// `NAMESPACE/KIND/NAME`.
    pub workload: String,
    pub available: u32,
    /// The pods that were available before, less those whose loss the preview predicted.
    pub needed: u32,
    /// Whether its pods are failing, as opposed to starting.
    pub failing: bool,
    /// Why one of its pods is not available. Empty if that is unknown.
    pub reason: String,
}

/// The pod counts of a workload. Both are zero if it no longer exists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicas {
    pub wanted: u32,
    pub available: u32,
}

/// An [`UnavailableWorkload`] that has not recovered, and the run that reported it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disruption {
    pub run: RunId,
    pub workload: UnavailableWorkload,
}

impl UnavailableWorkload {
    /// Removes control characters from the reason. Returns `None` if the name is not that of a
    /// Kubernetes object. A node reports both, and the name is later passed to kubectl.
    pub fn sanitized(mut self) -> Option<Self> {
        let parts: Vec<_> = self.workload.split('/').collect();
        if parts.len() != 3 || !parts.into_iter().all(is_name) {
            return None;
        }

        self.reason.retain(|c| !c.is_control());
        Some(self)
    }

    /// Returns whether the workload has its pods back, or no longer wants them.
    pub fn has_recovered(&self, current: Replicas) -> bool {
        current.available >= self.needed.min(current.wanted)
    }

    /// Returns the operator's next action.
    pub fn hint(&self) -> String {
        let (namespace, object) = self.workload.split_once('/').unwrap_or_default();
        format!(
            "see {} and {}",
            shell!(
                "kubectl -n {} describe {}",
                namespace,
                object.to_lowercase()
            ),
            shell!("kubectl -n {} get events", namespace)
        )
    }
}

/// Returns whether `part` could be a namespace, kind or name. It cannot be mistaken for a flag.
/// The name of a PodDisruptionBudget is percent-encoded.
fn is_name(part: &str) -> bool {
    part.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '%')
        && part
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_%".contains(c))
}

/// Formats as `shop/Deployment/page has 0 of 2 pods available: REASON`.
impl fmt::Display for UnavailableWorkload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} has {} of {} pods available",
            self.workload, self.available, self.needed
        )?;
        match self.reason.as_str() {
            "" => Ok(()),
            reason => write!(f, ": {reason}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(name: &str) -> UnavailableWorkload {
        UnavailableWorkload {
            workload: name.to_owned(),
            available: 0,
            needed: 2,
            failing: true,
            reason: "a\u{1b}b".to_owned(),
        }
    }

    #[test]
    fn names_that_kubectl_would_read_as_flags_are_rejected() {
        let valid = workload("shop/Deployment/page.v2").sanitized();
        assert_eq!(valid.unwrap().reason, "ab");
        for name in [
            "shop/page",
            "shop/--raw=x/page",
            "a b/Deployment/c",
            "a/*/c",
        ] {
            assert_eq!(workload(name).sanitized(), None, "{name}");
        }
    }

    #[test]
    fn percent_encoded_budget_name_is_accepted() {
        for name in ["x%22", "a_b", "%2D-raw"] {
            let key = format!("shop/PodDisruptionBudget/{name}");
            assert!(workload(&key).sanitized().is_some(), "{name}");
        }
    }

    #[test]
    fn scaling_down_or_deleting_a_workload_counts_as_recovery() {
        let workload = workload("shop/Deployment/page");
        for (wanted, available, expected) in [
            (2, 1, false),
            (2, 2, true),
            (5, 2, true),
            (1, 1, true),
            (0, 0, true),
        ] {
            let current = Replicas { wanted, available };
            assert_eq!(workload.has_recovered(current), expected, "{current:?}");
        }
    }
}
