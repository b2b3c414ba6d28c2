//! The steps of a plan.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::ServerName;

/// A step's index in its plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StepId(pub u32);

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
    pub env: BTreeMap<String, String>,
    /// Time limit of the script's `apply`, in seconds.
    pub timeout_s: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    Claim,
    Preflight,
    Prepare,
    Network,
    Routes,
    Init,
    Join,
    AwaitReady,
    Cordon,
    Drain,
    Uncordon,
    StopKubelet,
    RemoveNode,
    Reset,
    Clean,
    ProveClean,
    Release,
    VerifyPool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Undo {
    Reversible,
    NotNeeded,
    Irreversible,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunsOn {
    Target,
    ControlPlane,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    Preflight,
    Prepare,
    Join,
    Ready,
    Cordon,
    Drain,
    Leave,
    Reset,
    Clean,
    Verify,
}

impl Action {
    pub const ALL: [Self; 18] = [
        Self::Claim,
        Self::Preflight,
        Self::Prepare,
        Self::Network,
        Self::Routes,
        Self::Init,
        Self::Join,
        Self::AwaitReady,
        Self::Cordon,
        Self::Drain,
        Self::Uncordon,
        Self::StopKubelet,
        Self::RemoveNode,
        Self::Reset,
        Self::Clean,
        Self::ProveClean,
        Self::Release,
        Self::VerifyPool,
    ];

    pub const fn script(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Preflight => "preflight",
            Self::Prepare => "prepare",
            Self::Network | Self::Routes => "network",
            Self::Init => "init",
            Self::Join => "join",
            Self::AwaitReady => "await-ready",
            Self::Cordon => "cordon",
            Self::Drain => "drain",
            Self::Uncordon => "uncordon",
            Self::StopKubelet => "stop-kubelet",
            Self::RemoveNode => "remove-node",
            Self::Reset => "reset",
            Self::Clean => "clean",
            Self::ProveClean => "prove-clean",
            Self::Release => "release",
            Self::VerifyPool => "verify-pool",
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Routes => "routes",
            Self::AwaitReady => "ready",
            Self::StopKubelet => "stop kubelet",
            Self::RemoveNode => "remove node",
            Self::ProveClean => "proof that it is clean",
            Self::VerifyPool => "proof of the pool",
            _ => self.script(),
        }
    }

    pub const fn runs_on(self) -> RunsOn {
        match self {
            Self::AwaitReady
            | Self::Cordon
            | Self::Drain
            | Self::Uncordon
            | Self::RemoveNode
            | Self::VerifyPool => RunsOn::ControlPlane,
            _ => RunsOn::Target,
        }
    }

    pub const fn undo(self) -> Undo {
        match self {
            Self::Claim
            | Self::Prepare
            | Self::Network
            | Self::Init
            | Self::Join
            | Self::AwaitReady
            | Self::Cordon => Undo::Reversible,
            Self::Preflight | Self::Routes | Self::ProveClean | Self::VerifyPool => Undo::NotNeeded,
            Self::Drain
            | Self::Uncordon
            | Self::StopKubelet
            | Self::RemoveNode
            | Self::Reset
            | Self::Clean
            | Self::Release => Undo::Irreversible,
        }
    }

    pub const fn phase(self) -> Phase {
        match self {
            Self::Claim | Self::Preflight => Phase::Preflight,
            Self::Prepare | Self::Network | Self::Routes => Phase::Prepare,
            Self::Init | Self::Join => Phase::Join,
            Self::AwaitReady | Self::Uncordon => Phase::Ready,
            Self::Cordon => Phase::Cordon,
            Self::Drain => Phase::Drain,
            Self::StopKubelet | Self::RemoveNode => Phase::Leave,
            Self::Reset => Phase::Reset,
            Self::Clean => Phase::Clean,
            Self::ProveClean | Self::Release | Self::VerifyPool => Phase::Verify,
        }
    }
}

impl Phase {
    pub const ALL: [Self; 10] = [
        Self::Preflight,
        Self::Prepare,
        Self::Join,
        Self::Ready,
        Self::Cordon,
        Self::Drain,
        Self::Leave,
        Self::Reset,
        Self::Clean,
        Self::Verify,
    ];

    pub const fn label(self) -> &'static str {
        match self {
            Self::Preflight => "preflight",
            Self::Prepare => "prepare",
            Self::Join => "join",
            Self::Ready => "ready",
            Self::Cordon => "cordon",
            Self::Drain => "drain",
            Self::Leave => "leave",
            Self::Reset => "reset",
            Self::Clean => "clean",
            Self::Verify => "proved",
        }
    }
}
