//! The latest decisions of auto-heal and autoscale, which the captain publishes in its heartbeat.

use jiff::Timestamp;
use pooldeck_model::{
    Automation, Hint, PoolName, ServerName, hint,
    host::vm::{VmCommand, VmRequest},
};
use pooldeck_planner::ops::Request;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::command::CommandKind;

/// What one automation does about a pool or a failed worker, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub automation: Automation,
    pub pool: PoolName,
    /// The failed worker, or `None` if the decision concerns the whole pool.
    pub server: Option<ServerName>,
    pub verdict: Verdict,
}

/// The content of a [`Decision`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub state: DecisionState,
    /// For display only. With `due`, it is followed by the remaining time: `in 2m`.
    pub reason: String,
    /// When a grace period or cooldown ends.
    pub due: Option<Timestamp>,
    /// The operator's next action.
    #[serde(flatten)]
    pub hint: Option<Hint>,
    /// Executed if the state is `Acting`, and otherwise offered to the operator.
    pub action: Option<AutomaticChange>,
}

/// `proposed` and `blocked` need an operator and raise an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DecisionState {
    Idle,
    Waiting,
    Proposed,
    Acting,
    Blocked,
}

/// A change that automation can make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AutomaticChange {
    Run(Box<Request>),
    PowerOff(ServerName),
    PowerOn(ServerName),
    CreateVm(Box<VmRequest>),
}

impl AutomaticChange {
    /// Returns whether a command that automation submitted performs this action.
    pub fn matches(&self, command: &CommandKind) -> bool {
        match (self, command) {
            (Self::Run(request), CommandKind::Confirm(plan)) => **request == plan.request,
            (Self::PowerOff(name), CommandKind::Power { server, action }) => {
                name == server && action.cuts_power()
            }
            (Self::PowerOn(name), CommandKind::Power { server, action }) => {
                name == server && !action.cuts_power()
            }
            (Self::CreateVm(wanted), CommandKind::Vm(VmCommand::Create(request))) => {
                **wanted == *request
            }
            _ => false,
        }
    }
}

impl Verdict {
    pub fn idle(reason: impl Into<String>) -> Self {
        Self {
            state: DecisionState::Idle,
            reason: reason.into(),
            due: None,
            hint: None,
            action: None,
        }
    }

    pub fn waiting(reason: impl Into<String>, due: Option<Timestamp>) -> Self {
        Self {
            state: DecisionState::Waiting,
            due,
            ..Self::idle(reason)
        }
    }

    pub fn blocked(reason: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self {
            state: DecisionState::Blocked,
            hint: Some(hint.into()),
            ..Self::idle(reason)
        }
    }

    pub fn acting(reason: String, action: AutomaticChange) -> Self {
        Self {
            state: DecisionState::Acting,
            action: Some(action),
            ..Self::idle(reason)
        }
    }

    /// Has the captain run `request` without confirmation.
    pub fn execute(reason: String, request: impl Into<Request>) -> Self {
        Self::acting(reason, AutomaticChange::Run(Box::new(request.into())))
    }

    /// Offers `request` to the operator.
    pub fn propose(reason: String, request: impl Into<Request>) -> Self {
        let request = request.into();
        let hint = hint!("review the plan with {}", &request);
        Self {
            state: DecisionState::Proposed,
            hint: Some(hint),
            ..Self::execute(reason, request)
        }
    }

    /// Executes `request` if `is_auto`, and otherwise proposes it.
    pub fn execute_if(is_auto: bool, reason: String, request: impl Into<Request>) -> Self {
        if is_auto {
            Self::execute(reason, request)
        } else {
            Self::propose(reason, request)
        }
    }

    /// Returns the request of an action that starts a run.
    pub fn request(&self) -> Option<&Request> {
        match self.action.as_ref()? {
            AutomaticChange::Run(request) => Some(request),
            AutomaticChange::PowerOff(_)
            | AutomaticChange::PowerOn(_)
            | AutomaticChange::CreateVm(_) => None,
        }
    }
}
