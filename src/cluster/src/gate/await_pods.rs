//! Waits until a cordoned node runs no pod that matches a selector in `WAIT_FOR` (one per line), or
//! until the step's time is up. With `FORCED`, an operator has ended the wait.

use std::collections::BTreeSet;

use super::hold;
use crate::{
    Check, StepError,
    api::{ApiResult, ClusterRead, PodQuery},
    context::Context,
    variables::Variables,
};

pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    if variables.flag("FORCED") {
        return Ok(Check::satisfied_because("the operator has ended the wait"));
    }

    let pods = running_pods(api, variables).await?;
    if pods.is_empty() {
        return Ok(Check::SATISFIED);
    }
    if hold::has_time(variables, variables.waited_before()) {
        return Ok(Check::Unsatisfied("pods are still running".to_owned()));
    }

    let note = format!(
        "the wait limit is reached; the drain evicts {}",
        pods.join(" ")
    );
    Ok(Check::satisfied_because(note))
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    loop {
        let pods = running_pods(context.api, context.variables).await?;
        if pods.is_empty() {
            // A pod that ignores the cordon may start before the check, which is no failure.
            return Err(StepError::Waiting("verifying the result".to_owned()));
        }

        // At the limit, the check of the next attempt ends the step.
        let waiting = hold::describe(&pods);
        if !hold::has_time(context.variables, context.waited()) {
            return Err(StepError::Waiting(waiting));
        }
        hold::pause(context, waiting).await?;
    }
}

/// Returns `pod NAMESPACE/NAME` for each. Those that a drain does not evict are not waited for.
async fn running_pods(api: &dyn ClusterRead, variables: Variables<'_>) -> ApiResult<Vec<String>> {
    let mut running = BTreeSet::new();
    for selector in variables.text("WAIT_FOR").lines() {
        for pod in api
            .pods(PodQuery::on_node(variables.node()).with_labels(selector))
            .await?
        {
            if !pod.phase.has_ended() && !pod.workload.is_node_bound() {
                running.insert(format!("pod {}", pod.path()));
            }
        }
    }
    Ok(running.into_iter().collect())
}
