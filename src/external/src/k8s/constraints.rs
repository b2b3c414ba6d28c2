//! Converts the scheduling constraints of API objects.

use k8s_openapi::{
    api::core::v1::{
        self as api, NodeSelector, NodeSelectorRequirement, PodAffinityTerm, PodSpec,
        TopologySpreadConstraint,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use pooldeck_cluster::objects::{
    annotations, is_truncated, local_data, selector, was_created_with_node_name,
};
use pooldeck_model::cluster::{
    scheduling::{
        AffinityTerm, NodeAffinity, NodeTerm, PodPort, PodTemplate, Requirement, Selector,
        SpreadConstraint, Toleration, Unmodelled, Workload,
    },
    termination::Termination,
};

use super::{pod_roles, requests, volumes};

/// Converts a pod. Its labels, volumes and budget depend on other objects and are added later.
///
/// Preferred affinities and `ScheduleAnyway` constraints are left out, because they never keep a pod
/// off a node.
pub(super) fn template(workload: Workload, meta: &ObjectMeta, spec: &PodSpec) -> PodTemplate {
    let affinity = affinity_terms(required_pod_affinity(spec), &workload.namespace);
    let anti_affinity = affinity_terms(required_pod_anti_affinity(spec), &workload.namespace);

    // Each DaemonSet pod names its own node, which would make every template unique.
    let node_affinity = if workload.is_node_bound() && spec.node_name.is_some() {
        None
    } else {
        required_node_affinity(spec).map(node_affinity)
    };

    let spread = spec
        .topology_spread_constraints
        .iter()
        .flatten()
        .filter(|constraint| constraint.when_unsatisfiable == "DoNotSchedule")
        .map(|constraint| spread_constraint(constraint, meta))
        .collect();
    let (requests, extended) = requests::for_pod(spec);

    PodTemplate {
        requests,
        extended,
        pinned: was_created_with_node_name(meta),
        node_selector: Selector::equal(spec.node_selector.iter().flatten()),
        node_affinity,
        tolerations: spec
            .tolerations
            .iter()
            .flatten()
            .filter_map(toleration)
            .collect(),
        unmodelled: is_truncated(meta)
            .then_some(Unmodelled::Oversized)
            .or_else(|| unmodelled(spec, &affinity)),
        affinity,
        anti_affinity,
        spread,
        host_ports: host_ports(spec),
        priority: spec.priority.unwrap_or(0),
        never_preempts: spec.preemption_policy.as_deref() == Some("Never"),
        safe_to_evict: annotations::safe_to_evict(meta),
        do_not_disrupt: annotations::do_not_disrupt(meta),
        scratch_path: local_data::presumed_scratch_path(meta, spec).map(volumes::printable_path),
        belongs_to_node: pod_roles::belongs_to_node(&workload, meta, spec),
        is_gang_member: pod_roles::is_gang_member(&workload, meta),
        termination: termination(meta, spec),
        workload,
        ..PodTemplate::default()
    }
}

fn termination(meta: &ObjectMeta, spec: &PodSpec) -> Termination {
    let grace_seconds = match spec.termination_grace_period_seconds {
        Some(seconds) => u32::try_from(seconds.max(0)).unwrap_or(u32::MAX),
        None => Termination::default().grace_seconds,
    };
    Termination {
        grace_seconds,
        never_restarts: spec.restart_policy.as_deref() == Some("Never"),
        has_files_in_memory: volumes::in_memory(spec)
            .any(|volume| !annotations::is_disposable(meta, volume)),
    }
}

fn required_pod_affinity(spec: &PodSpec) -> Option<&[PodAffinityTerm]> {
    let rules = spec.affinity.as_ref()?.pod_affinity.as_ref()?;
    rules
        .required_during_scheduling_ignored_during_execution
        .as_deref()
}

fn required_pod_anti_affinity(spec: &PodSpec) -> Option<&[PodAffinityTerm]> {
    let rules = spec.affinity.as_ref()?.pod_anti_affinity.as_ref()?;
    rules
        .required_during_scheduling_ignored_during_execution
        .as_deref()
}

fn required_node_affinity(spec: &PodSpec) -> Option<&NodeSelector> {
    let rules = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    rules
        .required_during_scheduling_ignored_during_execution
        .as_ref()
}

/// Returns the first feature of the pod whose effect on scheduling pooldeck cannot predict.
fn unmodelled(spec: &PodSpec, affinity: &[AffinityTerm]) -> Option<Unmodelled> {
    if let Some(scheduler) = &spec.scheduler_name
        && scheduler != "default-scheduler"
    {
        return Some(Unmodelled::Scheduler);
    }

    if let Some(claims) = &spec.resource_claims
        && !claims.is_empty()
    {
        return Some(Unmodelled::ResourceClaim);
    }

    if let Some(gates) = &spec.scheduling_gates
        && !gates.is_empty()
    {
        return Some(Unmodelled::SchedulingGate);
    }

    let mut volumes = spec.volumes.iter().flatten();
    if volumes.any(|volume| volume.ephemeral.is_some()) {
        return Some(Unmodelled::UnboundVolume);
    }

    if affinity.iter().any(|term| term.other_namespaces.is_none()) {
        return Some(Unmodelled::NamespaceSelector);
    }

    let mut tolerations = spec.tolerations.iter().flatten();
    if tolerations.any(|toleration| matches!(toleration.operator.as_deref(), Some("Gt" | "Lt"))) {
        return Some(Unmodelled::NumericToleration);
    }

    None
}

/// Returns `None` for the two tolerations that admission adds to every pod. They only delay its
/// eviction from a failed node.
fn toleration(toleration: &api::Toleration) -> Option<Toleration> {
    let is_default = toleration.toleration_seconds.is_some()
        && matches!(
            toleration.key.as_deref(),
            Some("node.kubernetes.io/not-ready" | "node.kubernetes.io/unreachable")
        );
    if is_default {
        return None;
    }

    let compares_value = matches!(toleration.operator.as_deref(), None | Some("" | "Equal"));
    Some(Toleration {
        key: toleration.key.clone().filter(|key| !key.is_empty()),
        value: compares_value.then(|| toleration.value.clone().unwrap_or_default()),
        effect: toleration
            .effect
            .clone()
            .filter(|effect| !effect.is_empty()),
    })
}

/// Returns the ports on the node that the pod's containers and sidecars occupy.
fn host_ports(spec: &PodSpec) -> Vec<PodPort> {
    let sidecars = spec
        .init_containers
        .iter()
        .flatten()
        .filter(|container| requests::is_sidecar(container));
    let ports = sidecars
        .chain(&spec.containers)
        .flat_map(|container| container.ports.iter().flatten());

    ports.filter_map(|port| host_port(port, spec)).collect()
}

fn host_port(port: &api::ContainerPort, spec: &PodSpec) -> Option<PodPort> {
    let number = match port.host_port {
        Some(number) if number > 0 => number,
        // The API server applies this default to pods, but not to a DaemonSet's template.
        _ if spec.host_network == Some(true) => port.container_port,
        _ => return None,
    };

    Some(PodPort {
        port: number,
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        address: port
            .host_ip
            .clone()
            .filter(|ip| !ip.is_empty() && ip != "0.0.0.0"),
    })
}

fn affinity_terms(terms: Option<&[PodAffinityTerm]>, namespace: &str) -> Vec<AffinityTerm> {
    terms
        .unwrap_or_default()
        .iter()
        .map(|term| affinity_term(term, namespace))
        .collect()
}

/// Converts an affinity term of a pod in `namespace`.
///
/// The API server has already merged `matchLabelKeys` and `mismatchLabelKeys` into the selector.
fn affinity_term(term: &PodAffinityTerm, namespace: &str) -> AffinityTerm {
    let mut namespaces = term.namespaces.clone().unwrap_or_default();
    if namespaces.is_empty() && term.namespace_selector.is_none() {
        namespaces.push(namespace.to_owned());
    }

    let other_namespaces = match &term.namespace_selector {
        None => Some(false),
        // An empty selector matches every namespace.
        Some(labels) if selector(labels).0.is_empty() => Some(true),
        // The answer depends on the labels of the namespaces, which are not watched.
        Some(_) => None,
    };

    AffinityTerm {
        selector: term.label_selector.as_ref().map(selector),
        namespaces,
        other_namespaces,
        topology_key: term.topology_key.clone(),
    }
}

fn spread_constraint(constraint: &TopologySpreadConstraint, meta: &ObjectMeta) -> SpreadConstraint {
    // `matchLabelKeys` narrows the selector to the pods that share this pod's values for those
    // keys.
    let keys = constraint.match_label_keys.iter().flatten();
    let own = Selector::equal(keys.filter_map(|key| meta.labels.as_ref()?.get_key_value(key)));
    let merged = constraint
        .label_selector
        .as_ref()
        .map(|labels| Selector([selector(labels).0, own.0].concat()));

    SpreadConstraint {
        selector: merged,
        topology_key: constraint.topology_key.clone(),
        max_skew: constraint.max_skew.unsigned_abs(),
        min_domains: constraint.min_domains.map_or(1, i32::unsigned_abs),
        honors_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
        honors_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
    }
}

pub(super) fn node_affinity(selector: &NodeSelector) -> NodeAffinity {
    let terms = selector
        .node_selector_terms
        .iter()
        .map(|term| NodeTerm {
            labels: node_requirements(term.match_expressions.as_deref()),
            name: node_requirements(term.match_fields.as_deref()),
        })
        // An empty term matches no node.
        .filter(|term| !term.labels.0.is_empty() || !term.name.0.is_empty());
    NodeAffinity(terms.collect())
}

fn node_requirements(rules: Option<&[NodeSelectorRequirement]>) -> Selector {
    let requirements = rules
        .unwrap_or_default()
        .iter()
        .filter_map(|rule| requirement(&rule.key, &rule.operator, rule.values.as_deref()));
    Selector(requirements.collect())
}

/// Returns `None` for an unknown operator, which the API server rejects.
fn requirement(key: &str, operator: &str, values: Option<&[String]>) -> Option<Requirement> {
    Some(Requirement {
        key: key.to_owned(),
        operator: operator.parse().ok()?,
        values: values.unwrap_or_default().to_vec(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_has_the_grace_period_and_the_restart_policy() {
        for (seconds, policy, grace_seconds, never_restarts) in [
            (None, "OnFailure", 30, false),
            (Some(0), "Always", 0, false),
            (Some(i64::MAX), "Never", u32::MAX, true),
        ] {
            let spec = PodSpec {
                termination_grace_period_seconds: seconds,
                restart_policy: Some(policy.to_owned()),
                ..PodSpec::default()
            };
            let pod = template(Workload::default(), &ObjectMeta::default(), &spec);
            let expected = Termination {
                grace_seconds,
                never_restarts,
                has_files_in_memory: false,
            };
            assert_eq!(pod.termination, expected);
        }
    }

    #[test]
    fn memory_volume_has_files_unless_it_is_only_shared_memory() {
        for (medium, path, expected) in [
            ("Memory", "/cache", true),
            ("Memory", "/dev/shm", false),
            ("", "/cache", false),
        ] {
            let spec = serde_json::json!({
                "volumes": [{"name": "scratch", "emptyDir": {"medium": medium}}],
                "containers": [{"name": "app", "volumeMounts": [{"name": "scratch", "mountPath": path}]}],
            });
            let spec = serde_json::from_value(spec).unwrap();
            let termination = termination(&ObjectMeta::default(), &spec);
            assert_eq!(termination.has_files_in_memory, expected, "{medium} {path}");
        }
    }
}
