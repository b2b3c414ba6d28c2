//! Converts the scheduling constraints of API objects.

use k8s_openapi::{
    api::core::v1::{
        self as api, NodeSelector, NodeSelectorRequirement, PodAffinityTerm, PodSpec,
        TopologySpreadConstraint,
    },
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta},
};
use pooldeck_model::cluster::scheduling::{
    AffinityTerm, HostPort, NodeAffinity, NodeTerm, PodTemplate, Requirement, Selector,
    SpreadConstraint, Toleration, Unmodelled, Workload,
};

use super::{requests, volumes};

/// Returns one of Cluster Autoscaler's annotations.
pub(super) fn autoscaler_annotation<'a>(meta: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    let key = format!("cluster-autoscaler.kubernetes.io/{name}");
    meta.annotations.as_ref()?.get(&key).map(String::as_str)
}

/// Converts a pod. Its labels, volumes and budget depend on other objects and are added later.
pub(super) fn template(workload: Workload, meta: &ObjectMeta, spec: &PodSpec) -> PodTemplate {
    let rules = spec.affinity.as_ref();
    let terms = |terms: Option<&Vec<PodAffinityTerm>>| -> Vec<_> {
        terms
            .into_iter()
            .flatten()
            .map(|it| affinity_term(it, &workload.namespace))
            .collect()
    };
    let affinity = terms(rules.and_then(|it| {
        it.pod_affinity
            .as_ref()?
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    }));
    let anti_affinity = terms(rules.and_then(|it| {
        it.pod_anti_affinity
            .as_ref()?
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    }));
    let nodes = rules.and_then(|it| {
        it.node_affinity
            .as_ref()?
            .required_during_scheduling_ignored_during_execution
            .as_ref()
    });
    // Each DaemonSet pod names its own node, which would make every template unique.
    let is_fixed = workload.is_node_bound() && spec.node_name.is_some();
    let spread = spec.topology_spread_constraints.iter().flatten();
    let disposable = autoscaler_annotation(meta, "safe-to-evict-local-volumes").unwrap_or_default();
    let (requests, extended) = requests::for_pod(spec);
    PodTemplate {
        requests,
        extended,
        pinned: was_created_with_node_name(meta),
        node_selector: Selector::equal(spec.node_selector.iter().flatten()),
        node_affinity: nodes.filter(|_| !is_fixed).map(node_affinity),
        tolerations: spec
            .tolerations
            .iter()
            .flatten()
            .filter_map(toleration)
            .collect(),
        unmodelled: unmodelled(spec, &affinity),
        affinity,
        anti_affinity,
        spread: spread
            .filter(|it| it.when_unsatisfiable == "DoNotSchedule")
            .map(|it| spread_constraint(it, meta))
            .collect(),
        host_ports: host_ports(spec),
        priority: spec.priority.unwrap_or(0),
        never_preempts: spec.preemption_policy.as_deref() == Some("Never"),
        safe_to_evict: autoscaler_annotation(meta, "safe-to-evict").and_then(|it| it.parse().ok()),
        needs_local_data: volumes::local_data(spec)
            .any(|name| !disposable.split(',').any(|it| it.trim() == name)),
        workload,
        ..PodTemplate::default()
    }
}

/// Every scheduled pod has a `nodeName`, but a binding does not record a manager for the field.
fn was_created_with_node_name(meta: &ObjectMeta) -> bool {
    let entries = meta
        .managed_fields
        .iter()
        .flatten()
        .filter(|it| it.subresource.is_none());
    entries
        .filter_map(|it| it.fields_v1.as_ref())
        .any(|it| it.0["f:spec"].get("f:nodeName").is_some())
}

fn unmodelled(spec: &PodSpec, affinity: &[AffinityTerm]) -> Option<Unmodelled> {
    [
        (
            Unmodelled::Scheduler,
            spec.scheduler_name
                .iter()
                .any(|it| it != "default-scheduler"),
        ),
        (
            Unmodelled::ResourceClaim,
            spec.resource_claims.iter().any(|it| !it.is_empty()),
        ),
        (
            Unmodelled::SchedulingGate,
            spec.scheduling_gates.iter().any(|it| !it.is_empty()),
        ),
        (
            Unmodelled::UnboundVolume,
            spec.volumes
                .iter()
                .flatten()
                .any(|it| it.ephemeral.is_some()),
        ),
        (
            Unmodelled::NamespaceSelector,
            affinity.iter().any(|it| it.other_namespaces.is_none()),
        ),
        (
            Unmodelled::NumericToleration,
            spec.tolerations
                .iter()
                .flatten()
                .any(|it| matches!(it.operator.as_deref(), Some("Gt" | "Lt"))),
        ),
    ]
    .into_iter()
    .find_map(|(feature, is_used)| is_used.then_some(feature))
}

/// Returns `None` for the two tolerations that admission adds to every pod. They only delay its
/// eviction from a failed node.
fn toleration(toleration: &api::Toleration) -> Option<Toleration> {
    let non_empty = |text: &Option<String>| text.clone().filter(|it| !it.is_empty());
    let is_default = toleration.toleration_seconds.is_some()
        && matches!(
            toleration.key.as_deref(),
            Some("node.kubernetes.io/not-ready" | "node.kubernetes.io/unreachable")
        );
    let compares = matches!(toleration.operator.as_deref(), None | Some("" | "Equal"));
    (!is_default).then(|| Toleration {
        key: non_empty(&toleration.key),
        value: compares.then(|| toleration.value.clone().unwrap_or_default()),
        effect: non_empty(&toleration.effect),
    })
}

fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let sidecars = spec
        .init_containers
        .iter()
        .flatten()
        .filter(|it| requests::is_sidecar(it));
    let ports = sidecars
        .chain(&spec.containers)
        .flat_map(|it| it.ports.iter().flatten());
    ports
        .filter_map(|it| {
            // The API server applies this default to pods, but not to a DaemonSet's template.
            let implied = (spec.host_network == Some(true)).then_some(it.container_port);
            Some(HostPort {
                port: it.host_port.filter(|port| *port > 0).or(implied)?,
                protocol: it.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
                address: it
                    .host_ip
                    .clone()
                    .filter(|ip| !ip.is_empty() && ip != "0.0.0.0"),
            })
        })
        .collect()
}

/// The API server has already merged `matchLabelKeys` and `mismatchLabelKeys` into the selector.
fn affinity_term(term: &PodAffinityTerm, namespace: &str) -> AffinityTerm {
    let mut namespaces = term.namespaces.clone().unwrap_or_default();
    if namespaces.is_empty() && term.namespace_selector.is_none() {
        namespaces.push(namespace.to_owned());
    }
    AffinityTerm {
        selector: term.label_selector.as_ref().map(selector),
        namespaces,
        other_namespaces: term
            .namespace_selector
            .as_ref()
            .map_or(Some(false), |it| selector(it).0.is_empty().then_some(true)),
        topology_key: term.topology_key.clone(),
    }
}

fn spread_constraint(constraint: &TopologySpreadConstraint, meta: &ObjectMeta) -> SpreadConstraint {
    let keys = constraint.match_label_keys.iter().flatten();
    let own = Selector::equal(keys.filter_map(|key| meta.labels.as_ref()?.get_key_value(key)));
    let merged = constraint
        .label_selector
        .as_ref()
        .map(|it| Selector([selector(it).0, own.0].concat()));
    SpreadConstraint {
        // Unlike elsewhere, an empty selector counts no pod.
        selector: merged.filter(|it| !it.0.is_empty()),
        topology_key: constraint.topology_key.clone(),
        max_skew: constraint.max_skew.unsigned_abs(),
        min_domains: constraint.min_domains.map_or(1, i32::unsigned_abs),
        honors_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
        honors_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
    }
}

pub(super) fn selector(selector: &LabelSelector) -> Selector {
    let mut all = Selector::equal(selector.match_labels.iter().flatten());
    let expressions = selector.match_expressions.iter().flatten();
    all.0.extend(
        expressions.filter_map(|it| requirement(&it.key, &it.operator, it.values.as_deref())),
    );
    all
}

pub(super) fn node_affinity(selector: &NodeSelector) -> NodeAffinity {
    let convert = |all: &Option<Vec<NodeSelectorRequirement>>| {
        Selector(
            all.iter()
                .flatten()
                .filter_map(|it| requirement(&it.key, &it.operator, it.values.as_deref()))
                .collect(),
        )
    };
    let terms = selector.node_selector_terms.iter().map(|it| NodeTerm {
        labels: convert(&it.match_expressions),
        name: convert(&it.match_fields),
    });
    // An empty term matches no node.
    NodeAffinity(
        terms
            .filter(|it| !it.labels.0.is_empty() || !it.name.0.is_empty())
            .collect(),
    )
}

/// Returns `None` for an unknown operator, which the API server rejects.
fn requirement(key: &str, operator: &str, values: Option<&[String]>) -> Option<Requirement> {
    Some(Requirement {
        key: key.to_owned(),
        operator: operator.parse().ok()?,
        values: values.unwrap_or_default().to_vec(),
    })
}
