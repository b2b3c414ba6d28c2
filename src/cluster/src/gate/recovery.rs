//! Counts the pods of a workload that a run has left unavailable, so that its alert can end.

use pooldeck_model::cluster::{scheduling::Workload, unavailable_workload::Replicas};

use super::availability;
use crate::api::{ApiResult, ClusterRead, PodQuery};

/// Returns the workload's pod counts, which are zero if it is deleted. A Job that has ended wants no pods.
pub async fn count(api: &dyn ClusterRead, workload: &Workload) -> ApiResult<Replicas> {
    let namespace = Some(workload.namespace.as_str());
    let found = match workload.kind.as_str() {
        "Deployment" | "StatefulSet" | "DaemonSet" => {
            let mut controllers = api.controllers(namespace).await?.into_iter();
            let own = controllers.find(|controller| controller.workload == *workload);
            own.map(|controller| Replicas {
                wanted: controller.wanted,
                available: controller.available,
            })
        }
        "Job" => {
            let own = api
                .jobs(namespace)
                .await?
                .into_iter()
                .find(|job| job.workload == *workload);
            own.map(|job| Replicas {
                wanted: job.wanted,
                available: job.ready,
            })
        }
        "PodDisruptionBudget" => {
            let budgets = api.budgets(namespace).await?;
            let own = budgets.iter().find(|budget| budget.workload() == *workload);
            own.and_then(availability::count_budget)
        }
        _ => Some(count_pods(api, workload).await?),
    };
    Ok(found.unwrap_or_default())
}

async fn count_pods(api: &dyn ClusterRead, workload: &Workload) -> ApiResult<Replicas> {
    let mut existing = 0;
    let mut available = 0;
    for pod in api
        .pods(PodQuery::in_namespace(&workload.namespace))
        .await?
    {
        if pod.is_active() && pod.replaced_by() == *workload {
            existing += 1;
            available += u32::from(pod.is_ready());
        }
    }

    // A controller that does not say how many pods it wants is taken to want those that exist, and at
    // least one. Otherwise scaling it down would never end its alert.
    let wanted = api.wanted_pods(workload).await?.unwrap_or(existing.max(1));
    Ok(Replicas { wanted, available })
}
