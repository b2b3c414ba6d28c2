//! The steps that decide about Kubernetes objects: the drain, the gates, and the steps on Nodes.
//!
//! They run in the captain, and reach a cluster only through the traits in [`api`]. This crate does no
//! I/O of its own, so the simulator runs the same code as a real pool.
//!
//! | Module | Contents |
//! |---|---|
//! | [`objects`] | What a workload, a healthy pod, local data and a budget are. Previews use them too. |
//! | [`drain`] | Which pods are evicted, in which order, and when a drain waits or stops |
//! | [`gate`] | When the next batch may start, and whether a run has left a workload unavailable |
//! | `node` | Cordons, labels, the readiness wait, the smoke test and the removal of a Node |
//! | `shutdown` | The cordons of a whole pool, and the pods that must return after it |
//! | `cause` | Why a workload lacks pods |
//!
//! # The contract of a step
//!
//! As for a script, the captain calls [`check`], [`apply`] and [`check`] again, and only that last
//! check decides success. An attempt can be dropped at any request, by a crash or an operator's answer.
//! What the next attempt needs is therefore stored in the cluster before it matters.
//!
//! The inputs of a step are the `POOLDECK_*` variables of its plan, which each module lists.

pub mod api;
mod cause;
mod context;
pub mod drain;
mod error;
pub mod gate;
mod node;
pub mod objects;
mod shutdown;
mod state_size;
pub mod text;
mod variables;

use std::collections::BTreeMap;

use pooldeck_model::cluster::unavailable_workload::GateFinding;
use pooldeck_planner::steps::ClusterStep;

use self::{
    api::{ClusterRead, ClusterWrite},
    context::Context,
    variables::Variables,
};
pub use self::{context::Reporter, error::StepError};

/// Whether the goal of a step is met.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Check {
    Satisfied {
        /// A line for the step's log.
        note: Option<String>,
        /// The result of a gate or of the final check.
        findings: Option<Vec<GateFinding>>,
    },
    /// Contains what is missing.
    Unsatisfied(String),
}

impl Check {
    const SATISFIED: Self = Self::Satisfied {
        note: None,
        findings: None,
    };

    fn satisfied_because(note: impl Into<String>) -> Self {
        Self::Satisfied {
            note: Some(note.into()),
            findings: None,
        }
    }

    /// Returns a check that is satisfied unless there is a `problem`.
    fn unless(problem: Option<String>) -> Self {
        problem.map_or(Self::SATISFIED, Self::Unsatisfied)
    }
}

/// Returns whether the step's goal is met. With `POOLDECK_UNDONE`, it returns whether anything remains
/// to undo.
///
/// # Errors
/// If that cannot be determined.
pub async fn check(
    step: ClusterStep,
    api: &dyn ClusterRead,
    variables: &BTreeMap<String, String>,
) -> Result<Check, StepError> {
    let variables = Variables::new(variables);
    match step {
        ClusterStep::AwaitGpus => node::gpus::check(api, variables).await,
        ClusterStep::AwaitPods => gate::await_pods::check(api, variables).await,
        ClusterStep::AwaitReady => node::ready::check(api, variables).await,
        ClusterStep::Cordon => node::cordon::check(api, variables).await,
        ClusterStep::CordonPool => shutdown::check_cordoned(api, variables).await,
        ClusterStep::Drain => drain::check(api, variables).await,
        ClusterStep::Gate => gate::check(api, variables).await,
        ClusterStep::LabelNode => node::labels::check(api, variables).await,
        ClusterStep::RemoveNode => node::remove::check(api, variables).await,
        ClusterStep::SmokeTest => node::smoke_test::check(api, variables).await,
        ClusterStep::Uncordon => node::cordon::check_uncordoned(api, variables).await,
        ClusterStep::UncordonPool => shutdown::check_uncordoned(api, variables).await,
        ClusterStep::VerifyPool => node::verify_pool::check(api, variables).await,
    }
}

/// Like [`check`], for a cluster that its run destroys, and that was already wiped manually.
pub fn check_without_cluster(step: ClusterStep, variables: &BTreeMap<String, String>) -> Check {
    // Nothing is left to drain, remove or undo, and no node can become Ready.
    if Variables::new(variables).verifies_undo() || step == ClusterStep::AwaitReady {
        return Check::Unsatisfied("the cluster no longer exists".to_owned());
    }
    Check::satisfied_because("the cluster no longer exists")
}

/// Makes one attempt to reach the step's goal.
///
/// # Errors
/// [`StepError::Waiting`] ends a long wait about once a minute, so that the captain can journal what
/// the step waits for, or pause its run.
pub async fn apply(
    step: ClusterStep,
    api: &dyn ClusterWrite,
    variables: &BTreeMap<String, String>,
    reporter: &dyn Reporter,
) -> Result<(), StepError> {
    let context = &Context::new(api, variables, reporter);
    match step {
        ClusterStep::AwaitGpus => node::gpus::apply(context).await,
        ClusterStep::AwaitPods => gate::await_pods::apply(context).await,
        ClusterStep::AwaitReady => node::ready::apply(context).await,
        ClusterStep::Cordon => node::cordon::apply(context).await,
        ClusterStep::CordonPool => shutdown::cordon(context).await,
        ClusterStep::Drain => drain::apply(context).await,
        ClusterStep::Gate => gate::apply(context).await,
        ClusterStep::LabelNode => node::labels::apply(context).await,
        ClusterStep::RemoveNode => node::remove::apply(context).await,
        ClusterStep::SmokeTest => node::smoke_test::apply(context).await,
        ClusterStep::Uncordon => node::cordon::uncordon(context).await,
        ClusterStep::UncordonPool => shutdown::uncordon(context).await,
        ClusterStep::VerifyPool => node::verify_pool::apply(context).await,
    }
}

/// Reverses [`apply`]. Does nothing for a step that is not reversible.
pub async fn undo(
    step: ClusterStep,
    api: &dyn ClusterWrite,
    variables: &BTreeMap<String, String>,
    reporter: &dyn Reporter,
) -> Result<(), StepError> {
    let context = &Context::new(api, variables, reporter);
    match step {
        ClusterStep::AwaitReady => node::ready::undo(context).await,
        ClusterStep::Cordon => node::cordon::undo(context).await,
        ClusterStep::CordonPool => shutdown::remove_marks(context).await,
        _ => Ok(()),
    }
}
