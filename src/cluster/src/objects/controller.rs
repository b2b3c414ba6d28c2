//! The controllers that report how many of their pods are available.

use k8s_openapi::{
    api::apps::v1::{DaemonSet, Deployment, StatefulSet},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use pooldeck_model::cluster::scheduling::Workload;

use super::count;
use crate::text::one_line;

/// A Deployment, `StatefulSet` or DaemonSet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Controller {
    pub workload: Workload,
    pub wanted: u32,
    pub available: u32,
    /// The pods of a DaemonSet that run on a node which should not have one.
    pub misscheduled: u32,
    /// It is a DaemonSet on the host network, such as a CNI or kube-proxy, and some node lacks its pod.
    pub lacks_host_pods: bool,
    /// Why a Deployment's pods cannot be created. The other kinds report that only in events.
    pub creation_failure: Option<String>,
}

impl Controller {
    pub fn of_deployment(deployment: &Deployment) -> Self {
        let status = deployment.status.as_ref();
        let mut conditions = status
            .iter()
            .flat_map(|status| &status.conditions)
            .flatten();
        let failure = conditions.find(|condition| condition.type_ == "ReplicaFailure");

        Self {
            wanted: count(deployment.spec.as_ref().and_then(|spec| spec.replicas)),
            available: count(status.and_then(|status| status.available_replicas)),
            creation_failure: failure.and_then(|failure| failure.message.as_deref().map(one_line)),
            ..Self::named("Deployment", &deployment.metadata)
        }
    }

    pub fn of_stateful_set(set: &StatefulSet) -> Self {
        let status = set.status.as_ref();
        Self {
            wanted: count(set.spec.as_ref().and_then(|spec| spec.replicas)),
            available: count(status.and_then(|status| status.available_replicas)),
            ..Self::named("StatefulSet", &set.metadata)
        }
    }

    pub fn of_daemon_set(set: &DaemonSet) -> Self {
        let status = set.status.as_ref();
        let pod = set
            .spec
            .as_ref()
            .and_then(|spec| spec.template.spec.as_ref());
        let uses_host_network = pod.is_some_and(|pod| pod.host_network == Some(true));
        let wanted = count(status.map(|status| status.desired_number_scheduled));
        let scheduled = count(status.map(|status| status.current_number_scheduled));

        Self {
            wanted,
            available: count(status.and_then(|status| status.number_available)),
            misscheduled: count(status.map(|status| status.number_misscheduled)),
            lacks_host_pods: uses_host_network && scheduled < wanted,
            ..Self::named("DaemonSet", &set.metadata)
        }
    }

    fn named(kind: &str, metadata: &ObjectMeta) -> Self {
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        let name = metadata.name.as_deref().unwrap_or_default();
        Self {
            workload: Workload::named(namespace, kind, name),
            ..Self::default()
        }
    }
}
