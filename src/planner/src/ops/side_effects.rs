//! The consequences of a plan that a script accepts only by naming the plan's ID.

use super::{Plan, Request};
use crate::plan::WarningKind;

/// How many pods or workloads of each kind are named.
const NAMED_PODS: usize = 5;

impl Plan {
    /// Describes each `✕` and permanent loss that the request does not ask for. The plan's ID covers them.
    ///
    /// A script for a protected pool always passes its name, so the name cannot stand for consent to these.
    pub fn side_effects(&self) -> Vec<String> {
        if self.destroys_pool() {
            return Vec::new();
        }

        let mut harms = Vec::new();
        if !asks_for_loss(&self.request) {
            for warning in &self.summary.warnings {
                match warning.kind {
                    WarningKind::ServiceLoss | WarningKind::DataLoss => {
                        harms.push(format!("loses {}", warning.message));
                    }
                    WarningKind::ForeignWorkload => harms.push(warning.message.clone()),
                    WarningKind::Disruption | WarningKind::Blocked => {}
                }
            }
        }

        harms.extend(self.summary.pods.harms(NAMED_PODS));
        harms.extend(self.next.iter().flat_map(|next| next.side_effects()));
        harms
    }
}

/// Returns whether the losses in a request's warnings are its stated purpose.
const fn asks_for_loss(request: &Request) -> bool {
    matches!(
        request,
        Request::Clean(_) | Request::DisableAddons(_) | Request::Drill(_) | Request::Restore(_)
    )
}
