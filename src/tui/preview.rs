//! State of the plan preview. Only the plan that was displayed can be confirmed.

use jiff::{SignedDuration, Timestamp};

use super::keymap::KeyContext;
use crate::plan::{Confirmation, Plan, Request};

/// How long input is ignored after a dialog changes, so that keys in flight on a slow link cannot
/// confirm content the user has not seen.
pub const INPUT_GUARD: SignedDuration = SignedDuration::from_millis(400);

#[derive(Debug, Clone)]
pub struct Preview {
    pub request: Request,
    /// ID of the planner request for the displayed plan.
    pub ticket: u64,
    /// ID of the pending revalidation request.
    pub check: Option<u64>,
    /// `None` while planning.
    pub plan: Option<Result<Box<Plan>, String>>,
    pub planned: Timestamp,
    /// When the content last changed, for the type-ahead guard.
    pub changed: Timestamp,
    /// Regressions since planning. Any entry prevents confirmation.
    pub stale: Vec<String>,
    /// Regressions relative to the previously displayed plan.
    pub differs: Vec<String>,
    /// Content of the name field.
    pub typed: String,
    /// Whether the name field, if any, has focus.
    pub in_field: bool,
    pub scroll: usize,
    /// Whether the plan has been submitted.
    pub asked: bool,
}

impl Preview {
    pub const fn new(request: Request, ticket: u64, now: Timestamp) -> Self {
        Self {
            request,
            ticket,
            check: None,
            plan: None,
            planned: now,
            changed: now,
            stale: Vec::new(),
            differs: Vec::new(),
            typed: String::new(),
            in_field: true,
            scroll: 0,
            asked: false,
        }
    }

    pub fn place(&self) -> KeyContext {
        if self.is_in_field() {
            KeyContext::Text
        } else {
            KeyContext::Preview
        }
    }

    /// Returns whether the name field is visible and focused. Stale plans have no field.
    pub fn is_in_field(&self) -> bool {
        self.in_field && self.stale.is_empty() && self.required_name().is_some()
    }

    /// Returns the plan if planning succeeded and it is not empty.
    pub fn ready(&self) -> Option<&Plan> {
        match &self.plan {
            Some(Ok(plan)) if !plan.is_empty() => Some(plan),
            _ => None,
        }
    }

    /// Returns whether this is a resize that removes servers, so the blocked-drain policy applies.
    pub fn has_drains(&self) -> bool {
        let leaves = |plan: &Plan| !plan.summary.outgoing.is_empty();
        matches!(self.request, Request::Resize(_)) && self.ready().is_some_and(leaves)
    }

    /// Returns the name that must be typed to confirm.
    pub fn required_name(&self) -> Option<&str> {
        match &self.ready()?.summary.confirm {
            Confirmation::TypeName { name, .. } => Some(name),
            Confirmation::Yes => None,
        }
    }

    pub fn ignores_input(&self, now: Timestamp) -> bool {
        now.duration_since(self.changed) < INPUT_GUARD
    }

    /// Returns the plan and typed name if confirmation is currently allowed.
    pub fn confirmed(&self, now: Timestamp) -> Option<(&Plan, Option<String>)> {
        let plan = self.ready()?;
        if self.ignores_input(now) || !self.stale.is_empty() {
            return None;
        }
        match self.required_name() {
            None => Some((plan, None)),
            Some(name) if name == self.typed => Some((plan, Some(self.typed.clone()))),
            Some(_) => None,
        }
    }
}
