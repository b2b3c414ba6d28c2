//! Compares a replacement with the pod that runs now.
//!
//! The running pod shows that its spec works, and scheduling is predicted for it. Neither carries
//! over to a different pod, such as one that a new `LimitRange` or webhook has changed.

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use pooldeck_model::cluster::{
    pods::Resources,
    scheduling::{PodTemplate, Workload},
    termination::Termination,
};
use serde_json::Value;

use super::{api::items, quota::usage};
use crate::k8s::constraints;

/// Describes the first difference that matters, such as `different scheduling constraints`.
pub(super) fn between(running: &Pod, replacement: &Pod) -> Option<&'static str> {
    for new in containers(replacement) {
        let has_run = containers(running).any(|old| {
            old.image == new.image && old.command == new.command && old.args == new.args
        });
        if !has_run {
            return Some("a different image or command");
        }
    }

    // Smaller requests fit wherever the present ones do.
    for resource in ["requests.cpu", "requests.memory"] {
        if usage(replacement, resource) > usage(running, resource) {
            return Some("larger requests");
        }
    }
    // A lower limit may be too low to start, and a higher one takes more of a quota.
    for resource in ["limits.cpu", "limits.memory"] {
        if usage(replacement, resource) != usage(running, resource) {
            return Some("different limits");
        }
    }

    if placement(running) != placement(replacement) {
        return Some("different scheduling constraints");
    }
    None
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| {
        spec.init_containers
            .iter()
            .flatten()
            .chain(&spec.containers)
    })
}

/// Returns the pod's scheduling constraints, without its CPU and memory.
fn placement(pod: &Pod) -> PodTemplate {
    let empty = PodSpec::default();
    let spec = pod.spec.as_ref().unwrap_or(&empty);
    PodTemplate {
        requests: Resources::default(),
        termination: Termination::default(),
        // These come from annotations, which operators also set on running pods.
        safe_to_evict: None,
        do_not_disrupt: false,
        belongs_to_node: false,
        ..constraints::template(Workload::default(), &pod.metadata, spec)
    }
}

/// Returns whether `whole` has every field and element of `part`. Admission adds to a template, and
/// may reorder its lists.
pub(super) fn is_subset(part: &Value, whole: &Value) -> bool {
    match part {
        Value::Null => true,
        Value::Object(fields) => fields
            .iter()
            .all(|(key, value)| is_subset(value, &whole[key])),
        Value::Array(elements) => elements
            .iter()
            .all(|element| items(whole).iter().any(|other| is_subset(element, other))),
        scalar => scalar == whole,
    }
}
