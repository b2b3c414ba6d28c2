//! Decides whether a pod that exceeds a `ResourceQuota` fits once the evicted pod has gone.
//!
//! Source: `CheckRequest` in k8s.io/apiserver/pkg/admission/plugin/resourcequota.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use pooldeck_model::{cluster::replacement::ReplacementProblem, units::quantity::parse_milli};
use serde_json::Value;

use super::{
    Checked,
    api::{self, Refusal},
};
use crate::k8s::{backends::printable, requests};

/// The first quota that a new pod exceeds.
pub(super) struct Excess {
    quota: String,
    /// What the pod needs of each exceeded resource, in thousandths.
    requested: BTreeMap<String, u128>,
}

impl Excess {
    /// Parses `exceeded quota: NAME, requested: cpu=1,pods=1, used: ...`.
    ///
    /// Only its message tells this refusal from others. If Kubernetes rewords it, the pod counts as
    /// rejected, which is the safe error.
    pub fn parse(refusal: &Refusal) -> Option<Self> {
        let reason = refusal.reason();
        let (quota, rest) = reason
            .strip_prefix("exceeded quota: ")?
            .split_once(", requested: ")?;
        let (amounts, _) = rest.split_once(", used: ")?;

        let mut requested = BTreeMap::new();
        for amount in amounts.split(',') {
            let (resource, quantity) = amount.split_once('=')?;
            requested.insert(resource.to_owned(), parse_milli(quantity)?);
        }
        Some(Self {
            quota: quota.to_owned(),
            requested,
        })
    }

    /// Fails unless the new pod fits all of the namespace's `quotas` without the `evicted` pod.
    pub fn check_without(&self, evicted: &Pod, quotas: &[Value]) -> Checked<()> {
        for quota in quotas {
            let Some(shortage) = self.shortage(quota, evicted) else {
                continue;
            };
            let name = quota["metadata"]["name"].as_str().unwrap_or_default();
            let reason = format!("exceeds the quota {name} ({shortage})");

            // The API server names only one quota. Another one with a scope may not cover this pod.
            let spec = &quota["spec"];
            let has_scope = !spec["scopes"].is_null() || !spec["scopeSelector"].is_null();
            if has_scope && name != self.quota {
                return Err(api::uncertain(&format!("a new pod possibly {reason}")));
            }
            return Err(ReplacementProblem::Rejected(printable(&reason)));
        }
        Ok(())
    }

    /// Describes the first resource of which `quota` has too little for the new pod.
    fn shortage(&self, quota: &Value, evicted: &Pod) -> Option<String> {
        for (resource, limit) in quota["status"]["hard"].as_object()? {
            let released = usage(evicted, resource);
            let needed = self.requested.get(resource).copied().unwrap_or(released);

            let limit = limit.as_str().unwrap_or_default();
            let used = quota["status"]["used"][resource].as_str().unwrap_or("0");
            let remaining_use = parse_milli(used).unwrap_or(0).saturating_sub(released);
            let free = parse_milli(limit)
                .unwrap_or(0)
                .saturating_sub(remaining_use);
            if needed > free {
                return Some(format!("{resource}: {used} of {limit} used"));
            }
        }
        None
    }
}

/// Returns what `pod` uses of a quota's resource, such as `limits.cpu`, in thousandths.
pub(super) fn usage(pod: &Pod, resource: &str) -> u128 {
    let mut spec = pod.spec.clone().unwrap_or_default();

    // A pod's limits add up in the same way as its requests.
    let name = if let Some(name) = resource.strip_prefix("limits.") {
        let containers = spec
            .init_containers
            .iter_mut()
            .flatten()
            .chain(&mut spec.containers);
        let all = containers.map(|container| &mut container.resources);
        for resources in all.chain([&mut spec.resources]).flatten() {
            resources.requests = resources.limits.take();
        }
        name
    } else {
        resource.strip_prefix("requests.").unwrap_or(resource)
    };

    let (standard, extended) = requests::for_pod(&spec);
    let units = match name {
        "cpu" => return standard.millicores.into(),
        "memory" => standard.memory.0,
        "pods" | "count/pods" => 1,
        _ => extended.get(name).copied().unwrap_or(0),
    };
    u128::from(units) * 1000
}

#[cfg(test)]
mod tests {
    use kube::core::Status;
    use serde_json::json;

    use super::*;

    fn fits(requested: &str, quotas: &[(&str, &str, &str)]) -> bool {
        let resources = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m"}});
        let pod = json!({"metadata": {}, "spec": {"containers": [{"name": "c", "resources": resources}]}});
        let quotas: Vec<_> = quotas
            .iter()
            .map(|&(resource, used, hard)| json!({"status": {"hard": {resource: hard}, "used": {resource: used}}}))
            .collect();

        let message = format!("exceeded quota: team, requested: {requested}, used: x, limited: y");
        let excess = Excess::parse(&Refusal(Status::failure(&message, "Forbidden").boxed()));
        let evicted = api::decode(&pod).unwrap();
        excess.unwrap().check_without(&evicted, &quotas).is_ok()
    }

    #[test]
    fn full_quota_admits_a_pod_of_the_same_size() {
        assert!(fits("pods=1", &[("pods", "2", "2"), ("secrets", "9", "1")]));
        assert!(fits("limits.cpu=500m", &[("limits.cpu", "1", "1")]));
    }

    #[test]
    fn overcommitted_quota_or_larger_pod_is_rejected() {
        assert!(!fits("pods=1", &[("pods", "3", "2")]));
        assert!(!fits(
            "pods=1",
            &[("pods", "2", "2"), ("requests.cpu", "200m", "150m")]
        ));
        assert!(!fits("limits.cpu=600m", &[("limits.cpu", "1", "1")]));
    }
}
