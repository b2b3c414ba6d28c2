//! The admission webhooks that fail closed, and the pods that they match.

use k8s_openapi::{
    api::admissionregistration::v1::{
        MutatingWebhookConfiguration, RuleWithOperations, ValidatingWebhookConfiguration,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use kube::ResourceExt;
use pooldeck_cluster::objects::selector;
use pooldeck_model::{
    RemoteName,
    cluster::{
        scheduling::{Labels, Selector},
        service::WebhookScope,
    },
};

use super::pods::label_value;

/// The label that the API server gives to every namespace.
const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

/// A webhook that rejects the requests that it matches whenever it does not answer.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Webhook {
    /// The type and name of its configuration, as for kubectl.
    pub configuration: String,
    pub name: String,
    /// `namespace/name`, or `None` if it has a URL.
    pub service: Option<String>,
    pub matches_pods: bool,
    pub namespace_selector: LabelSelector,
    pub object_selector: LabelSelector,
    /// It has `matchConditions`, which only the API server can evaluate.
    pub has_conditions: bool,
}

/// Defines a function that returns those webhooks of a configuration that fail closed. The two kinds
/// have the same fields, but no common type.
macro_rules! summarize_configuration {
    ($function:ident, $kind:ty, $resource:literal) => {
        pub(super) fn $function(object: &$kind) -> Vec<Webhook> {
            let mut found = Vec::new();
            for webhook in object.webhooks.iter().flatten() {
                // The default policy is `Fail`. A webhook without rules matches no request.
                let rules = webhook.rules.as_deref().unwrap_or_default();
                if webhook.failure_policy.as_deref() == Some("Ignore") || rules.is_empty() {
                    continue;
                }

                let name = RemoteName::sanitize(&object.name_any());
                let service = webhook.client_config.service.as_ref();
                let mut conditions = webhook.match_conditions.iter().flatten();
                found.push(Webhook {
                    configuration: format!("{} {name}", $resource),
                    name: webhook.name.clone(),
                    service: service
                        .map(|service| format!("{}/{}", service.namespace, service.name)),
                    matches_pods: rules.iter().any(matches_pod_creation),
                    namespace_selector: webhook.namespace_selector.clone().unwrap_or_default(),
                    object_selector: webhook.object_selector.clone().unwrap_or_default(),
                    has_conditions: conditions.next().is_some(),
                });
            }
            found
        }
    };
}

summarize_configuration!(
    of_mutating,
    MutatingWebhookConfiguration,
    "mutatingwebhookconfiguration"
);
summarize_configuration!(
    of_validating,
    ValidatingWebhookConfiguration,
    "validatingwebhookconfiguration"
);

impl Webhook {
    /// Returns what the webhook matches, given one of the pods that serve it. `namespace_labels` is
    /// `None` if they are unknown.
    pub fn scope(
        &self,
        namespace: &str,
        namespace_labels: Option<&Labels>,
        pod_labels: &str,
    ) -> WebhookScope {
        if !self.matches_pods {
            return WebhookScope::OtherRequests;
        }
        if !selector(&self.object_selector).matches_with(|key| label_value(pod_labels, key)) {
            return WebhookScope::OtherPods;
        }

        // Most webhooks exempt their namespace by its name, which is known even without its labels.
        let requirements = selector(&self.namespace_selector).0.into_iter();
        let (on_name, on_others): (Vec<_>, Vec<_>) =
            requirements.partition(|requirement| requirement.key == NAMESPACE_NAME_LABEL);
        if !Selector(on_name).matches_with(|_| Some(namespace)) {
            return WebhookScope::OtherPods;
        }

        let matches_namespace = match namespace_labels {
            Some(labels) => Some(Selector(on_others).matches(labels)),
            None => on_others.is_empty().then_some(true),
        };
        match matches_namespace {
            Some(false) => WebhookScope::OtherPods,
            Some(true) if !self.has_conditions => WebhookScope::OwnPods,
            _ => WebhookScope::PossiblyOwnPods,
        }
    }
}

fn matches_pod_creation(rule: &RuleWithOperations) -> bool {
    rule.scope.as_deref() != Some("Cluster")
        && covers(rule.api_groups.as_deref(), "")
        && covers(rule.resources.as_deref(), "pods")
        && covers(rule.operations.as_deref(), "CREATE")
}

/// Returns whether a list in a webhook's rule contains `wanted` or a wildcard.
fn covers(values: Option<&[String]>, wanted: &str) -> bool {
    values
        .unwrap_or_default()
        .iter()
        .any(|value| [wanted, "*", "*/*"].contains(&value.as_str()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the webhook with these `fields`, if it fails closed.
    fn webhook(resource: &str, mut fields: Value) -> Option<Webhook> {
        fields["rules"] =
            json!([{"apiGroups": [""], "operations": ["CREATE"], "resources": [resource]}]);
        of_validating(&serde_json::from_value(json!({"webhooks": [fields]})).unwrap()).pop()
    }

    #[test]
    fn only_webhooks_that_fail_closed_are_candidates() {
        for (policy, resource, expected) in [
            (None, "pods", Some(true)),
            (Some("Fail"), "*", Some(true)),
            (Some("Fail"), "services", Some(false)),
            (Some("Ignore"), "pods", None),
        ] {
            let found = webhook(resource, json!({"failurePolicy": policy}));
            let matches_pods = found.map(|webhook| webhook.matches_pods);
            assert_eq!(matches_pods, expected, "{policy:?} {resource}");
        }
    }

    #[test]
    fn selectors_decide_whether_a_webhook_matches_its_own_pods() {
        use WebhookScope::{OtherPods, OwnPods, PossiblyOwnPods};

        let not_in = |key, value| json!({"matchExpressions": [{"key": key, "operator": "NotIn", "values": [value]}]});
        let exempt = Labels::from([("exempt".to_owned(), "yes".to_owned())]);
        let by_label = json!({"namespaceSelector": not_in("exempt", "yes")});

        for (fields, namespace_labels, expected) in [
            (json!({}), None, OwnPods),
            (
                json!({"namespaceSelector": not_in(NAMESPACE_NAME_LABEL, "policy")}),
                None,
                OtherPods,
            ),
            (
                json!({"namespaceSelector": not_in(NAMESPACE_NAME_LABEL, "other")}),
                None,
                OwnPods,
            ),
            (
                json!({"objectSelector": not_in("app", "engine")}),
                None,
                OtherPods,
            ),
            (by_label.clone(), Some(&exempt), OtherPods),
            (by_label.clone(), Some(&Labels::new()), OwnPods),
            (by_label, None, PossiblyOwnPods),
            (
                json!({"matchConditions": [{"name": "a", "expression": "true"}]}),
                None,
                PossiblyOwnPods,
            ),
        ] {
            let found = webhook("pods", fields.clone()).unwrap();
            let scope = found.scope("policy", namespace_labels, "app=engine,");
            assert_eq!(scope, expected, "{fields}");
        }
    }
}
