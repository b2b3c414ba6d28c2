//! Verifies that the cluster has exactly the pool's nodes, and that CoreDNS is available.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `NODES` | The members |
//! | `ADDED` | Those that must be Ready, and have the kubelet `VERSION` |
//! | `NODES_LOST` | Nodes to ignore. A force-removed server may register again before it is cleaned. |
//! | `AWAITS_CNI` | Nothing has to be Ready. |
//! | `RESTORED` | The cluster comes from a backup, whose unfinished drains are undone first. |

use std::time::Duration;

use super::startup::{self, SYSTEM_NAMESPACE, Wait};
use crate::{
    Check, StepError,
    api::{ApiResult, ClusterRead},
    context::Context,
    drain::{record, restore_pods},
    variables::Variables,
};

const STALL_LIMIT: Duration = Duration::from_mins(2);
const NO_DNS: &str = "CoreDNS is not available";

pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    let mut problems = node_problems(api, variables).await?;
    if lacks_dns(api, variables).await? {
        problems.push(NO_DNS.to_owned());
    }
    if variables.flag("RESTORED") && !record::list_all(api).await?.is_empty() {
        problems.push("the backup has drains that are not undone yet".to_owned());
    }

    if problems.is_empty() {
        let note = format!(
            "verified the nodes of the pool: {}",
            variables.text("NODES")
        );
        return Ok(Check::satisfied_because(note));
    }
    Ok(Check::Unsatisfied(problems.join("\n")))
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let Context { api, variables, .. } = *context;
    if variables.flag("RESTORED") {
        undo_drains(context).await?;
    }
    context.log("waiting for the nodes and CoreDNS");

    let mut wait = Wait::new(context, STALL_LIMIT);
    while let Check::Unsatisfied(_) = check(api, variables).await? {
        if !wait
            .has_stalled(startup::progress_in(api, startup::dns_pods()))
            .await?
        {
            continue;
        }

        // Waiting longer could help CoreDNS, but not a node that is missing or has failed since its test.
        let mut problems = node_problems(api, variables).await?.into_iter();
        return Err(match problems.next() {
            Some(first) => {
                StepError::transient(first, "check `kubectl get nodes`").with_cause(problems)
            }
            None => startup::dns_timed_out(api, NO_DNS).await?,
        });
    }

    // If something changes before the check that follows, the step is repeated instead of failing.
    Err(StepError::Waiting("verifying the result".to_owned()))
}

/// Restores the pods that were released when the backup was taken, and deletes the records of the drains.
async fn undo_drains(context: &Context<'_>) -> Result<(), StepError> {
    for (node, record) in record::list_all(context.api).await? {
        restore_pods(context, &node).await?;
        if !context.discard(&record).await {
            let message = format!("waiting to delete the ConfigMap {}", record.name);
            return Err(StepError::Waiting(message));
        }
    }
    Ok(())
}

/// Returns one line for each difference between the cluster's nodes and the pool's members.
async fn node_problems(api: &dyn ClusterRead, variables: Variables<'_>) -> ApiResult<Vec<String>> {
    let mut missing = variables.words("NODES");
    let (added, ignored) = (variables.words("ADDED"), variables.words("NODES_LOST"));
    let version = variables.text("VERSION");

    let mut problems = Vec::new();
    for node in api.nodes().await? {
        let name = node.name.as_str();
        if ignored.contains(name) {
            continue;
        }
        if !missing.remove(name) {
            problems.push(format!("node `{name}` is not a member of this pool"));
            continue;
        }

        if added.contains(name) && !node.is_ready() && !variables.flag("AWAITS_CNI") {
            problems.push(format!("node `{name}` is not Ready"));
        }
        if added.contains(name) && node.kubelet_version != version {
            problems.push(format!(
                "node `{name}` has {}, expected {version}",
                node.kubelet_version
            ));
        }
    }

    problems.extend(
        missing
            .iter()
            .map(|name| format!("node `{name}` is missing")),
    );
    Ok(problems)
}

async fn lacks_dns(api: &dyn ClusterRead, variables: Variables<'_>) -> ApiResult<bool> {
    if variables.flag("AWAITS_CNI") {
        return Ok(false);
    }

    let dns = startup::dns_deployment();
    let controllers = api.controllers(Some(SYSTEM_NAMESPACE)).await?;
    Ok(!controllers
        .iter()
        .any(|controller| controller.workload == dns && controller.available > 0))
}
