//! The description of a step that the planner, linter, engine and UI share.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Action;

/// Everything the program knows about one kind of step.
#[derive(Debug, Clone, Copy)]
pub struct StepSpec {
    /// What implements `check`, `apply` and, if reversible, `undo`.
    pub implementation: Implementation,
    /// What the step does, as an imperative sentence without a full stop.
    pub description: &'static str,
    /// The server's status while the step runs, such as `draining`.
    pub label: &'static str,
    /// What the operator should check after a failure.
    pub hint: &'static str,
    pub runs_on: RunsOn,
    pub undo: Undo,
    pub phase: Phase,
    pub effect: NodeEffect,
    pub outage: Outage,
    /// Whether `apply` needs a secret from a control plane: a join token, unless the step's policy has a
    /// `secret_source`.
    pub needs_token: bool,
    /// Time limit of `apply`, in seconds. At least ten times the duration measured in the lab.
    pub timeout_s: u32,
    /// `apply` waits for as long as pods are starting. The fleet's ready timeout replaces
    /// `timeout_s`, which then limits only `undo`.
    pub awaits_pods: bool,
    /// How many steps of this kind a run may execute at once.
    pub max_parallel: Option<usize>,
    /// The step mainly inspects or waits, so its duration is typical even if it changed nothing.
    pub waits_only: bool,
    /// The servers that a plan may apply the step to. Enforced by the linter.
    pub applies_to: AppliesTo,
    /// Steps that must come first if the plan has them for the same server. Enforced by the linter.
    pub after: &'static [Action],
    /// Variables that the plan must set, without the `POOLDECK_` prefix. Enforced by the linter.
    pub variables: &'static [&'static str],
}

impl StepSpec {
    /// The base of a script's spec.
    pub(super) const fn new(script: ScriptFile, runs_on: RunsOn, undo: Undo, phase: Phase) -> Self {
        Self::base(Implementation::Script(script), runs_on, undo, phase)
    }

    /// The base of the spec of a step on the Kubernetes API.
    pub(super) const fn in_cluster(step: ClusterStep, undo: Undo, phase: Phase) -> Self {
        Self::base(
            Implementation::Cluster(step),
            RunsOn::ControlPlane,
            undo,
            phase,
        )
    }

    /// A one-minute step on any member, with no constraints.
    const fn base(
        implementation: Implementation,
        runs_on: RunsOn,
        undo: Undo,
        phase: Phase,
    ) -> Self {
        Self {
            implementation,
            description: "",
            label: "",
            hint: "",
            runs_on,
            undo,
            phase,
            effect: NodeEffect::None,
            outage: Outage::None,
            needs_token: false,
            timeout_s: 60,
            awaits_pods: false,
            max_parallel: None,
            waits_only: false,
            applies_to: AppliesTo::AnyMember,
            after: &[],
            variables: &[],
        }
    }
}

/// The code of a step.
#[derive(Debug, Clone, Copy)]
pub enum Implementation {
    /// Runs on a server.
    Script(ScriptFile),
    /// Runs in the captain.
    Cluster(ClusterStep),
}

/// A step that the crate `pooldeck-cluster` implements with the Kubernetes API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterStep {
    AwaitGpus,
    AwaitPods,
    AwaitReady,
    Cordon,
    CordonPool,
    Drain,
    Gate,
    LabelNode,
    RemoveNode,
    SmokeTest,
    Uncordon,
    UncordonPool,
    VerifyPool,
}

impl ClusterStep {
    pub const fn name(self) -> &'static str {
        match self {
            Self::AwaitGpus => "await-gpus",
            Self::AwaitPods => "await-pods",
            Self::AwaitReady => "await-ready",
            Self::Cordon => "cordon",
            Self::CordonPool => "cordon-pool",
            Self::Drain => "drain",
            Self::Gate => "gate",
            Self::LabelNode => "label-node",
            Self::RemoveNode => "remove-node",
            Self::SmokeTest => "smoke-test",
            Self::Uncordon => "uncordon",
            Self::UncordonPool => "uncordon-pool",
            Self::VerifyPool => "verify-pool",
        }
    }
}

/// A file of `assets/steps/`, embedded in the binary.
#[derive(Debug, Clone, Copy)]
pub struct ScriptFile {
    /// The file name without `.sh`. A program keeps its extension.
    pub name: &'static str,
    pub source: &'static str,
}

/// Where a step is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunsOn {
    /// On the server that it changes.
    Target,
    /// On any healthy control plane, or through one, using the Kubernetes API.
    ControlPlane,
}

/// What a rollback does with a completed step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Undo {
    /// Runs the step's `undo`.
    Reversible,
    /// The step leaves nothing that has to be reverted.
    NotNeeded,
    /// The step is a point of no return for its server.
    Irreversible,
}

/// How a step changes the availability of its node. The engine uses this to tell a run's own
/// changes from external ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeEffect {
    None,
    /// Creates the node. A control plane is not used for kubectl until the step is verified.
    Starts,
    /// Delays later steps until a condition is met, and reports the unmet condition as progress.
    Holds,
    /// Marks the node unschedulable. Runs before other ready steps.
    Cordons,
    /// Evicts pods, which a PodDisruptionBudget can block.
    Evicts,
    Uncordons,
    /// Removes a control plane from etcd, which ends its API server. Until the step is verified, the
    /// member may still be needed for quorum.
    LeavesEtcd,
    /// Restarts the host. The script's unit is lost, so only the check decides the result.
    Reboots,
    /// Shuts the host down. The captain verifies that through the BMC, because no script can.
    PowersOff,
    /// Has the captain power the host on through its BMC. The script only has a check.
    PowersOn,
}

/// What a step interrupts if its target is a control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    None,
    ApiServer,
    /// The etcd member, and with it the API server. The planner adds the quorum check to such a step.
    Etcd,
}

/// The servers that a step may target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppliesTo {
    /// Servers that join the pool in this plan.
    Joining,
    /// Servers that leave the pool in this plan, or have left and need cleanup.
    Leaving,
    /// Any member, including one that stays.
    AnyMember,
}

/// A group of steps, shown as one column of a run's progress table.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
    JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Phase {
    Backup,
    Wake,
    Preflight,
    Prepare,
    Load,
    Restore,
    Join,
    Ready,
    Test,
    Deploy,
    Gate,
    Cordon,
    Drain,
    Stop,
    Off,
    Update,
    Reboot,
    Retest,
    Uncordon,
    Network,
    Measure,
    Leave,
    Reset,
    Clean,
    Verify,
    Addons,
}

impl Phase {
    /// Returns the column heading.
    pub fn label(self) -> &'static str {
        self.into()
    }
}
