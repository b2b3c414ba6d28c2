//! The definition of a released pod, and of the pods that can be released.
//!
//! A ReplicaSet releases a pod that loses the label `pod-template-hash`, and creates another. Services
//! and budgets rarely select that label, so the old pod keeps serving while the new one starts. See
//! "Isolating Pods from a ReplicaSet" in the Kubernetes documentation.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pooldeck_model::cluster::replace_first::ReplaceFirstObstacle;

use super::{Budget, Deployment, Owner};

pub const TEMPLATE_HASH_LABEL: &str = "pod-template-hash";

/// The annotation of a released pod, which has the value of its former [`TEMPLATE_HASH_LABEL`].
pub const RELEASED_ANNOTATION: &str = "pooldeck/released";

const MAX_LABEL_VALUE_BYTES: usize = 63;

/// What a drain has changed to release a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The value of the removed label.
    pub template_hash: String,
    /// The Deployment to which the pod has an added owner reference, so that the garbage collector and
    /// tools such as Argo CD still see it as owned. The reference does not name a controller.
    pub deployment: String,
    pub deployment_uid: String,
}

impl Release {
    /// Returns `None` unless the pod is released.
    pub fn of(pod: &ObjectMeta) -> Option<Self> {
        let template_hash = pod.annotations.as_ref()?.get(RELEASED_ANNOTATION)?;
        let mut labels = pod.labels.iter();
        if !is_hash(template_hash) || labels.any(|all| all.contains_key(TEMPLATE_HASH_LABEL)) {
            return None;
        }

        let is_deployment = |reference: &&OwnerReference| {
            Owner::from_reference(reference).is_some_and(|owner| owner.kind == "Deployment")
        };
        let reference = pod.owner_references.iter().flatten().find(is_deployment)?;
        Some(Self {
            template_hash: template_hash.clone(),
            deployment: reference.name.clone(),
            deployment_uid: crate::text::one_line(&reference.uid),
        })
    }
}

/// Returns whether `text` can be the value of [`TEMPLATE_HASH_LABEL`]. Anyone can forge the annotation.
fn is_hash(text: &str) -> bool {
    (1..=MAX_LABEL_VALUE_BYTES).contains(&text.len())
        && text.chars().all(|c| c.is_ascii_alphanumeric())
}

/// The facts that decide whether the pod of a Deployment can be released.
pub struct ReleaseFacts<'a> {
    /// `None` if it could not be read, or if the pod has no template hash.
    pub deployment: Option<&'a Deployment>,
    /// The pod has a volume that a pod on another node cannot use at the same time.
    pub has_exclusive_volume: bool,
    pub ignores_cordon: bool,
    /// Whether one of the pod's Services selects its template hash. `None` if they could not be read.
    pub is_selected_by_hash: Option<bool>,
    /// The PodDisruptionBudgets that select the pod.
    pub budgets: &'a [&'a Budget],
}

impl ReleaseFacts<'_> {
    /// Returns why the pod cannot be released. A definite reason comes before a missing observation.
    pub fn obstacle(&self) -> Option<ReplaceFirstObstacle> {
        // The volume comes first, because no change to the budget or the strategy would help.
        if self.has_exclusive_volume {
            return Some(ReplaceFirstObstacle::Volume);
        }
        if let Some(obstacle) = budget_obstacle(self.budgets) {
            return Some(obstacle);
        }

        let of_deployment = match self.deployment {
            Some(deployment) => deployment.obstacle,
            None => Some(ReplaceFirstObstacle::UnknownDeployment),
        };
        if of_deployment.is_some_and(|obstacle| !obstacle.is_unknown()) {
            return of_deployment;
        }

        if self.ignores_cordon {
            return Some(ReplaceFirstObstacle::IgnoresCordon);
        }
        match self.is_selected_by_hash {
            Some(true) => Some(ReplaceFirstObstacle::ServiceSelectsHash),
            Some(false) => of_deployment,
            None => of_deployment.or(Some(ReplaceFirstObstacle::UnknownServices)),
        }
    }
}

/// Returns why a pod with these budgets must not be released.
///
/// A budget counts a released pod as healthy, but not as expected. It would therefore allow the
/// eviction even if its author has forbidden every disruption.
fn budget_obstacle(budgets: &[&Budget]) -> Option<ReplaceFirstObstacle> {
    let budget = match budgets {
        [] => return None,
        [budget] => budget,
        // The API server evicts no pod that has several.
        _ => return Some(ReplaceFirstObstacle::Budget),
    };

    if !budget.allows_disruption && !budget.is_met_by_second_replica() {
        return Some(ReplaceFirstObstacle::Budget);
    }

    // Any requirement counts, because the budget must select the pod both before and after its release.
    let mut requirements = budget.selector.iter().flat_map(|selector| &selector.0);
    let selects_hash = requirements.any(|requirement| requirement.key == TEMPLATE_HASH_LABEL);
    selects_hash.then_some(ReplaceFirstObstacle::BudgetSelectsHash)
}
