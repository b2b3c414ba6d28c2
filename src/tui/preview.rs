//! State of the plan preview. Only the plan that was displayed can be confirmed.

use jiff::{SignedDuration, Timestamp};

use super::keymap::KeyContext;
use crate::plan::{Confirmation, Plan, Request};

/// Keys that were on their way when the picture changed are not an answer to it (type-ahead on a slow link).
pub const DEAF: SignedDuration = SignedDuration::from_millis(400);

/// The preview.
#[derive(Debug, Clone)]
pub struct Preview {
    /// What is wanted.
    pub request: Request,
    /// The question whose answer is shown.
    pub ticket: u64,
    /// The question that looks whether it still holds.
    pub check: Option<u64>,
    /// What would be done, or why nothing can be.
    pub plan: Option<Result<Box<Plan>, String>>,
    /// When it was planned.
    pub planned: Timestamp,
    /// When the picture changed last.
    pub changed: Timestamp,
    /// What got worse since it was planned; then it cannot be confirmed.
    pub stale: Vec<String>,
    /// What is other than in the plan that was read before.
    pub differs: Vec<String>,
    /// The name, as it is typed.
    pub typed: String,
    /// The field for the name gets the focus, whenever there is one.
    pub in_field: bool,
    /// Scrolled so far.
    pub scroll: usize,
    /// The captain was asked to do it: the answer belongs here.
    pub asked: bool,
}

impl Preview {
    /// Asks for a plan.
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

    /// Where keys go.
    pub fn place(&self) -> KeyContext {
        if self.is_in_field() {
            KeyContext::Text
        } else {
            KeyContext::Preview
        }
    }

    /// True while letters are the name's: it is wanted, and its field is shown. What is void has none.
    pub fn is_in_field(&self) -> bool {
        self.in_field && self.stale.is_empty() && self.name_wanted().is_some()
    }

    /// The plan, when there is one with something to do.
    pub fn ready(&self) -> Option<&Plan> {
        match &self.plan {
            Some(Ok(plan)) if !plan.is_empty() => Some(plan),
            _ => None,
        }
    }

    /// True when a server leaves by a resize: its drain may be held up, and what then is for the person to say.
    pub fn has_drains(&self) -> bool {
        let leaves = |plan: &Plan| !plan.summary.outgoing.is_empty();
        matches!(self.request, Request::Resize(_)) && self.ready().is_some_and(leaves)
    }

    /// The name that has to be typed.
    pub fn name_wanted(&self) -> Option<&str> {
        match &self.ready()?.summary.confirm {
            Confirmation::TypeName { name, .. } => Some(name),
            Confirmation::Yes => None,
        }
    }

    /// True when keys are not an answer yet.
    pub fn is_deaf(&self, now: Timestamp) -> bool {
        now.duration_since(self.changed) < DEAF
    }

    /// The plan that a `Y` at this moment confirms; none when it confirms nothing.
    pub fn confirmed(&self, now: Timestamp) -> Option<(&Plan, Option<String>)> {
        let plan = self.ready()?;
        if self.is_deaf(now) || !self.stale.is_empty() {
            return None;
        }
        match self.name_wanted() {
            None => Some((plan, None)),
            Some(name) if name == self.typed => Some((plan, Some(self.typed.clone()))),
            Some(_) => None,
        }
    }
}
