//! The steps of a plan.

use std::collections::BTreeMap;

use pooldeck_model::ServerName;
use serde::{Deserialize, Serialize};

use super::policy::{StepPolicy, is_default};
use crate::steps::{Action, NodeEffect};

/// A step's index in its plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StepId(pub u32);

impl StepId {
    /// Returns the position in a plan's steps, and in any list that has one entry per step.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

/// One action applied to one server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub id: StepId,
    pub action: Action,
    /// The server that is changed. It runs one step at a time.
    pub target: ServerName,
    /// Steps that must be verified before this one starts.
    pub needs: Vec<StepId>,
    /// Step-specific script variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Time limit of the script's `apply`, in seconds.
    pub timeout_s: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy: StepPolicy,
}

impl Step {
    /// Returns how the step changes the availability of its node.
    pub const fn effect(&self) -> NodeEffect {
        self.action.spec().effect
    }

    /// Returns the key that identifies this gate or wait for pods in `run resolve ... force`.
    pub fn override_key(&self) -> String {
        format!("{}:{}", self.action.name(), self.id.0)
    }

    /// Returns whether the step is the gate of a batch.
    pub fn is_gate(&self) -> bool {
        self.action == Action::Gate
    }

    /// Returns whether the step waits for pods to finish before a drain.
    pub fn precedes_drain(&self) -> bool {
        self.action == Action::AwaitPods
    }

    /// Returns whether the step tests a node that was already a member.
    pub const fn is_node_test(&self) -> bool {
        matches!(self.action, Action::RetestNode | Action::VerifyNode)
    }

    /// Returns whether the step installs OS updates.
    pub fn updates_os(&self) -> bool {
        self.action == Action::UpdateOs
    }

    /// Returns whether the step powers its server off or on.
    pub fn switches_power(&self) -> bool {
        matches!(self.effect(), NodeEffect::PowersOff | NodeEffect::PowersOn)
    }

    /// Returns whether pods may still react to the step when it ends, so that a gate must watch them for
    /// a while.
    pub const fn may_disturb_pods(&self) -> bool {
        let only_inspects = matches!(
            self.action,
            Action::Gate
                | Action::VerifyWorkloads
                | Action::VerifyPool
                | Action::RetestNode
                | Action::VerifyNode
                | Action::AwaitPods
        );
        let only_affects_new_pods = matches!(self.action, Action::Cordon | Action::Uncordon);

        // The reset has stopped all containers of the server.
        let follows_reset = matches!(
            self.action,
            Action::Clean | Action::VerifyClean | Action::Release
        );

        // These end ten seconds after their restart of the kubelet, which is longer than any gate watches.
        let outlasts_its_change = matches!(
            self.action,
            Action::UpgradeKubelet | Action::UpgradeContainerd
        );

        !(only_inspects || only_affects_new_pods || follows_reset || outlasts_its_change)
    }

    /// Returns whether the step drains its node.
    pub fn evicts(&self) -> bool {
        self.effect() == NodeEffect::Evicts
    }
}
