//! A Deployment, and whether its owner allows it an extra pod.

use k8s_openapi::{api::apps::v1 as api, apimachinery::pkg::util::intstr::IntOrString};
use pooldeck_model::cluster::replace_first::ReplaceFirstObstacle;

use super::{count, is_truncated, percent};

/// The fields of a Deployment that decide whether its pods can be replaced first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deployment {
    pub uid: String,
    /// How many of its pods have been Ready for `minReadySeconds`. A released pod does not count.
    pub available: u32,
    /// Why it must not have an extra pod now.
    pub obstacle: Option<ReplaceFirstObstacle>,
}

impl Deployment {
    pub fn of(deployment: &api::Deployment) -> Self {
        let status = deployment.status.as_ref();
        Self {
            uid: deployment.metadata.uid.clone().unwrap_or_default(),
            available: count(status.and_then(|status| status.available_replicas)),
            obstacle: obstacle(deployment),
        }
    }
}

fn obstacle(deployment: &api::Deployment) -> Option<ReplaceFirstObstacle> {
    let metadata = &deployment.metadata;
    if is_truncated(metadata) || metadata.deletion_timestamp.is_some() {
        return Some(ReplaceFirstObstacle::UnknownDeployment);
    }

    // The default is a RollingUpdate with a `maxSurge` of 25%, which is rounded up.
    let spec = deployment.spec.as_ref();
    if let Some(strategy) = spec.and_then(|spec| spec.strategy.as_ref()) {
        if strategy.type_.as_deref() == Some("Recreate") {
            return Some(ReplaceFirstObstacle::Recreate);
        }

        let update = strategy.rolling_update.as_ref();
        if let Some(surge) = update.and_then(|update| update.max_surge.as_ref())
            && (*surge == IntOrString::Int(0) || percent(surge) == Some(0))
        {
            return Some(ReplaceFirstObstacle::NoSurge);
        }
    }

    // A rollout uses the extra pod itself. This also covers one that is paused or stuck.
    let status = deployment.status.as_ref()?;
    let has_old_pods = count(status.updated_replicas) < count(status.replicas);
    has_old_pods.then_some(ReplaceFirstObstacle::Rollout)
}
