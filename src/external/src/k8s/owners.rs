//! Attributes the pods of ReplicaSets and Jobs to their Deployments and CronJobs.
//!
//! The watch reads only the metadata of both kinds, and caches the controller of each object.

use std::collections::BTreeMap;

use kube::Resource;
use pooldeck_cluster::objects::{Owner, Owners};

use super::{pods::CachedPod, watch_cache::WatchCache};

/// Summarizes a ReplicaSet or a Job as its controller.
pub(super) fn summarize_owner(object: &impl Resource) -> Option<Owner> {
    Owner::of(object.meta())
}

/// The controllers of ReplicaSets and Jobs by `NAMESPACE/NAME`. `None` if a kind could not be listed.
#[derive(Clone, Copy)]
pub(super) struct CachedOwners<'a> {
    pub replica_sets: Option<&'a BTreeMap<String, Option<Owner>>>,
    pub jobs: Option<&'a BTreeMap<String, Option<Owner>>>,
}

impl<'a> CachedOwners<'a> {
    pub fn new(
        replica_sets: &'a WatchCache<Option<Owner>>,
        jobs: &'a WatchCache<Option<Owner>>,
    ) -> Self {
        Self {
            replica_sets: replica_sets.items(),
            jobs: jobs.items(),
        }
    }

    pub const fn are_listed(self) -> bool {
        self.replica_sets.is_some() && self.jobs.is_some()
    }

    /// Updates the workload of a pod. If its ReplicaSet or Job is not cached, that is its workload.
    pub fn resolve(self, pod: &mut CachedPod) {
        let Some(controller) = &pod.controller else {
            return;
        };
        let objects = match controller.kind.as_str() {
            "ReplicaSet" => self.replica_sets,
            "Job" => self.jobs,
            _ => return,
        };

        let namespace = &pod.template.workload.namespace;
        let path = format!("{namespace}/{}", controller.name);
        let parent = objects.and_then(|objects| objects.get(&path)?.as_ref());
        pod.template.workload = Owners::resolve(namespace, controller, parent);
    }
}
