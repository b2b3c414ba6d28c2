//! A PodDisruptionBudget, and the pods that it covers.

use k8s_openapi::{
    api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec},
    apimachinery::pkg::{apis::meta::v1::LabelSelector, util::intstr::IntOrString},
};
use pooldeck_model::cluster::{
    pods::BudgetStatus,
    scheduling::{Requirement, Selector, Workload},
};

use super::{Owner, count, percent};
use crate::text::one_word;

/// The fields of a PodDisruptionBudget that affect evictions and gates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Budget {
    pub namespace: String,
    /// Encoded by [`one_word`].
    pub name: String,
    /// An empty selector matches all pods of the namespace, and a missing one matches none.
    pub selector: Option<Selector>,
    pub allows_disruption: bool,
    /// `unhealthyPodEvictionPolicy: AlwaysAllow`.
    pub always_evicts_unhealthy: bool,
    /// Its spec allows no disruption even of two healthy pods, as `maxUnavailable: 0` does.
    pub protects_both_of_two: bool,
    pub counts: BudgetStatus,
    /// Its first owner, which need not be a controller.
    pub owner: Option<Owner>,
}

impl Budget {
    pub fn of(budget: &PodDisruptionBudget) -> Self {
        let metadata = &budget.metadata;
        let spec = budget.spec.as_ref();
        let status = budget.status.as_ref();
        let policy = spec.and_then(|spec| spec.unhealthy_pod_eviction_policy.as_deref());
        let mut owners = metadata.owner_references.iter().flatten();

        Self {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: one_word(metadata.name.as_deref().unwrap_or_default()),
            selector: spec.and_then(|spec| spec.selector.as_ref()).map(selector),
            allows_disruption: status.is_some_and(|status| status.disruptions_allowed > 0),
            always_evicts_unhealthy: policy == Some("AlwaysAllow"),
            protects_both_of_two: spec.is_some_and(protects_both_of_two),
            counts: BudgetStatus {
                ready: count(status.map(|status| status.current_healthy)),
                required: count(status.map(|status| status.desired_healthy)),
                total: count(status.map(|status| status.expected_pods)),
            },
            owner: owners.find_map(Owner::from_reference),
        }
    }

    /// Returns `NAMESPACE/NAME`.
    pub fn path(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    /// Returns the name under which gates count its healthy pods.
    pub fn workload(&self) -> Workload {
        Workload::named(&self.namespace, "PodDisruptionBudget", &self.name)
    }

    /// Returns whether it covers a pod of its namespace. `label` looks up the pod's labels.
    pub fn selects<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        let selector = self.selector.as_ref();
        selector.is_some_and(|selector| selector.matches_with(label))
    }

    /// Returns whether unhealthy pods can be evicted without using a disruption.
    ///
    /// The default policy, `IfHealthyBudget`, exempts them only while enough other pods are healthy.
    pub const fn exempts_unhealthy_pods(&self) -> bool {
        let BudgetStatus {
            ready, required, ..
        } = self.counts;
        self.always_evicts_unhealthy || (ready >= required && required > 0)
    }

    /// Returns whether it needs only one healthy pod, so that a second allows the eviction of the first.
    pub const fn is_met_by_second_replica(&self) -> bool {
        self.counts.required <= 1 && !self.protects_both_of_two
    }

    /// Returns whether it needs all of its pods, and would still do so if there were one more.
    ///
    /// Unlike [`Self::allows_disruption`], this is also correct while a pod is released.
    pub const fn forbids_every_disruption(&self) -> bool {
        self.protects_both_of_two && self.counts.required >= self.counts.total
    }
}

/// Returns the value of [`Budget::protects_both_of_two`]. Kubernetes rounds both percentages up.
fn protects_both_of_two(spec: &PodDisruptionBudgetSpec) -> bool {
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(IntOrString::Int(pods)), _) => *pods == 0,
        (Some(share), _) => percent(share).is_none_or(|percent| percent == 0),
        (None, Some(IntOrString::Int(pods))) => *pods > 1,
        (None, Some(share)) => percent(share).is_none_or(|percent| percent > 50),
        // Such a budget expects no pods, and therefore allows no disruption.
        (None, None) => true,
    }
}

/// Converts a label selector. A requirement with an unknown operator is left out.
pub fn selector(selector: &LabelSelector) -> Selector {
    let mut all = Selector::equal(selector.match_labels.iter().flatten());
    for expression in selector.match_expressions.iter().flatten() {
        if let Ok(operator) = expression.operator.parse() {
            all.0.push(Requirement {
                key: expression.key.clone(),
                operator,
                values: expression.values.clone().unwrap_or_default(),
            });
        }
    }
    all
}
