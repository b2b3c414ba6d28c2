//! Bounded summaries of Kubernetes objects, and the definitions that previews and steps share.
//!
//! | Question | Answered by |
//! |---|---|
//! | Which workload does a pod belong to? | [`Owners::workload_of`] |
//! | Is a pod healthy? | [`Readiness::is_healthy`] |
//! | Does a pod have local data? | [`local_data`], [`Volume::is_local_to`] |
//! | Which budgets cover a pod? | [`Budget::selects`] |
//! | Can a pod's replacement start first? | [`release::ReleaseFacts::obstacle`] |
//!
//! A node or a namespace's user writes most of these objects, so every name and text in a summary is
//! bounded, and can be printed.

pub mod annotations;
mod budget;
mod config_map;
mod controller;
mod deployment;
mod empty_dir;
mod event;
mod job;
pub mod local_data;
mod node;
mod owner;
mod pod;
mod readiness;
pub mod release;
mod service;
mod volume;

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::{apis::meta::v1::ObjectMeta, util::intstr::IntOrString};
use pooldeck_model::cluster::scheduling::Labels;

pub use self::{
    budget::{Budget, selector},
    config_map::ConfigMap,
    controller::Controller,
    deployment::Deployment,
    empty_dir::is_virtual_machine,
    event::Event,
    job::{Job, JobState},
    node::{Node, NodeCondition, NodeTaint},
    owner::{Owner, Owners, is_static},
    pod::{ContainerProblem, Deletion, Phase, Pod, PodRef, was_created_with_node_name},
    readiness::Readiness,
    release::Release,
    service::Service,
    volume::Volume,
};

/// Marks an object that was too large to be read whole. An author who sets it only makes that object
/// uncertain.
pub const TRUNCATED_ANNOTATION: &str = "pooldeck/truncated";

/// Returns whether parts of the object are missing.
pub fn is_truncated(metadata: &ObjectMeta) -> bool {
    let mut annotations = metadata.annotations.iter();
    annotations.any(|all| all.contains_key(TRUNCATED_ANNOTATION))
}

/// Converts a count of the API, in which a missing one is zero.
fn count(value: Option<i32>) -> u32 {
    u32::try_from(value.unwrap_or(0)).unwrap_or(0)
}

/// Returns the number in a value such as `25%`, or `None` for an integer.
fn percent(value: &IntOrString) -> Option<u32> {
    match value {
        IntOrString::Int(_) => None,
        IntOrString::String(text) => text.strip_suffix('%')?.parse().ok(),
    }
}

/// Returns the first entries of a map of labels or annotations that fit into `max_bytes`.
fn bounded_map<'a>(
    entries: impl IntoIterator<Item = (&'a String, &'a String)>,
    max_bytes: usize,
) -> Labels {
    let mut left = max_bytes;
    let mut kept = BTreeMap::new();
    for (key, value) in entries {
        if let Some(rest) = left.checked_sub(key.len() + value.len()) {
            left = rest;
            kept.insert(key.clone(), value.clone());
        }
    }
    kept
}
