//! Why a drain cannot start a pod's replacement before it evicts the pod.

use serde::{Deserialize, Serialize};

/// What keeps a Deployment's new pod from running beside its old one, according to their objects.
///
/// Whether the new pod is also admitted and scheduled is for the API server and the scheduler to say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
pub enum ReplaceFirstObstacle {
    #[strum(to_string = "its Deployment is unknown")]
    UnknownDeployment,
    #[strum(to_string = "the Services of its namespace are unknown")]
    UnknownServices,
    #[strum(to_string = "its strategy is Recreate")]
    Recreate,
    #[strum(to_string = "its maxSurge is 0")]
    NoSurge,
    #[strum(to_string = "a rollout is in progress")]
    Rollout,
    #[strum(to_string = "only one node can use its volume at a time")]
    Volume,
    #[strum(to_string = "its new pod may ignore the cordon")]
    IgnoresCordon,
    #[strum(to_string = "a Service selects its pod-template-hash")]
    ServiceSelectsHash,
    #[strum(to_string = "its PodDisruptionBudget selects its pod-template-hash")]
    BudgetSelectsHash,
    #[strum(to_string = "its PodDisruptionBudget allows no disruption")]
    Budget,
}

impl ReplaceFirstObstacle {
    /// Returns whether only an observation is missing, so that the drain may find no obstacle.
    pub const fn is_unknown(self) -> bool {
        matches!(self, Self::UnknownDeployment | Self::UnknownServices)
    }
}
