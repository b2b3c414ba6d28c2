//! Deletes a Node and its pods.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `LOST` | The server is removed without a drain, because it is down. |
//! | `POWERED_OFF` | Its BMC reported it off just before this attempt. |
//! | `MAY_BE_RUNNING` | The plan relied on such a report, which is no longer current. |

use std::time::Duration;

use pooldeck_model::{cluster::scheduling::Taint, hint, suggest};

use crate::{
    Check, StepError,
    api::{ClusterRead, NodeChange, PodQuery, Write},
    context::Context,
    drain::await_detach,
    objects::Node,
    variables::Variables,
};

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// Half of the step's timeout.
const DETACH_LIMIT: Duration = Duration::from_secs(30);

/// How long a Node's finalizers may take.
const DELETION_LIMIT: Duration = Duration::from_secs(20);
const DELETION_POLL: Duration = Duration::from_millis(500);

/// Ignores the pods, because finalizers can delay their deletion.
pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    let node = api.node(variables.node()).await?;
    Ok(Check::unless(
        node.map(|node| format!("node/{} still exists", node.name)),
    ))
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let variables = context.variables;
    let name = variables.node();
    let is_lost = variables.flag("LOST");
    let Some(node) = context.own_node().await? else {
        return Ok(());
    };

    // A node that has recovered must be drained instead. An interrupted attempt may have tainted it.
    if is_lost && node.is_ready() {
        context
            .update_node("remove the out-of-service taint", node, |node| {
                Ok(in_service(node))
            })
            .await?;
        return Err(ready_again(name));
    }
    if variables.flag("MAY_BE_RUNNING") {
        return Err(StepError::failed(
            format!("the BMC no longer confirms that {name} is powered off"),
            hint!(
                "power it off, then run {}",
                suggest!("server replace", "{name}")
            ),
        ));
    }

    if is_lost && variables.flag("POWERED_OFF") {
        detach_volumes(context, node.clone()).await?;
    }
    delete_node(context, &node).await?;

    // Only a lost node's pods are deleted at once. On any other, a pod that tolerates every taint may
    // still be writing to its data.
    delete_pods(context, PodQuery::on_node(name), is_lost).await;
    Ok(())
}

fn ready_again(name: &str) -> StepError {
    StepError::failed(
        format!("node `{name}` is Ready again"),
        "repeat the request; the node can now be drained",
    )
}

/// Has Kubernetes detach the volumes of a node's pods without waiting six minutes for its kubelet.
///
/// That can corrupt them if the server still runs. See "Non-graceful node shutdown handling" in the
/// Kubernetes documentation.
async fn detach_volumes(context: &Context<'_>, node: Node) -> Result<(), StepError> {
    let name = context.variables.node();
    match context
        .update_node("set the out-of-service taint", node, |node| {
            // The write may have conflicted with the kubelet's report that it is back.
            if node.is_ready() {
                return Err(ready_again(name));
            }
            Ok(out_of_service(node))
        })
        .await
    {
        Ok(()) => context.log(format!("marked node {name} as out of service")),
        Err(StepError::Transient(reason)) => {
            let (message, cause) = (reason.message, reason.cause.unwrap_or_default());
            context.log(format!(
                "{message}, so volumes may take six minutes to detach: {cause}"
            ));
            return Ok(());
        }
        Err(error) => return Err(error),
    }

    delete_pods(context, PodQuery::on_node(name), true).await;
    Ok(await_detach(context, DETACH_LIMIT).await?)
}

fn out_of_service(node: &Node) -> NodeChange {
    let mut taints = node.taints_without(OUT_OF_SERVICE);
    let taint = Taint {
        key: OUT_OF_SERVICE.to_owned(),
        value: "nodeshutdown".to_owned(),
        effect: "NoExecute".to_owned(),
    };
    taints.push(taint.into());

    NodeChange {
        taints: Some(taints),
        ..NodeChange::default()
    }
}

fn in_service(node: &Node) -> NodeChange {
    NodeChange {
        taints: node
            .taint(OUT_OF_SERVICE)
            .map(|_| node.taints_without(OUT_OF_SERVICE)),
        ..NodeChange::default()
    }
}

/// Deletes a Node, and waits until it is gone.
pub async fn delete_node(context: &Context<'_>, node: &Node) -> Result<(), StepError> {
    let api = context.api;
    let write = Write::DeleteNode {
        name: node.name.clone(),
        uid: node.uid.clone(),
    };
    context.delete("delete the node", &write).await?;

    let started = api.elapsed();
    while api
        .node(&node.name)
        .await?
        .is_some_and(|current| current.uid == node.uid)
    {
        if api.elapsed().saturating_sub(started) >= DELETION_LIMIT {
            return Err(StepError::transient(
                format!("node `{}` still exists after its deletion", node.name),
                "check the finalizers of the Node",
            ));
        }
        api.sleep(DELETION_POLL).await;
    }
    Ok(())
}

/// Deletes the pods of a deleted Node, as far as that is possible. They would otherwise stay Running,
/// and not be replaced, until the pod garbage collector finds them 40 to 60 seconds later.
pub async fn delete_pods(context: &Context<'_>, query: PodQuery<'_>, at_once: bool) {
    let pods = context.api.pods(query).await;
    let mut is_complete = pods.is_ok();

    for pod in pods.unwrap_or_default() {
        let write = if at_once {
            Write::DeletePodNow(pod.reference())
        } else {
            Write::DeletePod(pod.reference())
        };
        match context.delete("delete a pod", &write).await {
            Ok(()) | Err(StepError::Waiting(_)) => (),
            Err(StepError::Transient(_)) => is_complete = false,
            Err(_) => {
                is_complete = false;
                break;
            }
        }
    }

    if !is_complete {
        context
            .log("failed to delete its pods; the garbage collector removes them within a minute");
    }
}
