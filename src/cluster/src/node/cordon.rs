//! Cordons and uncordons a node. A run removes only its own cordon, never that of an operator.
//!
//! The undo of a cordon also gives the pods that the node's drain has released back to their ReplicaSets.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `EXCLUSIVE` | The cordon fails on another's cordon, because the run could not remove that later. |
//! | `ROLLING_BACK` | The undo also deletes the records of the run's drains, because no final check will. |
//! | `CORDONED` | The run whose cordon an uncordon removes. It defaults to the step's own. |

use pooldeck_model::shell;

use crate::{
    Check, StepError,
    api::{ClusterRead, NodeChange},
    context::Context,
    drain::{record, restore_pods},
    objects::Node,
    variables::Variables,
};

/// The annotation with the ID of the run that has cordoned the node.
const RUN_ANNOTATION: &str = "pooldeck/cordoned";

/// The annotation with the user and host of that run's captain.
const HOLDER_ANNOTATION: &str = "pooldeck/cordoned-by";

/// Only release 0.2.0 and earlier wrote this annotation.
const OLD_DRAIN_ANNOTATION: &str = "pooldeck/drain-started";

/// A missing node counts as cordoned.
pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    let name = variables.node();
    let node = api.node(name).await?;

    let problem = match &node {
        Some(node) if has_conflict(node, variables) => Some(foreign_cordon(node)),
        Some(node) if variables.verifies_undo() && is_owned_by(node, variables.run()) => None,
        _ if variables.verifies_undo() => {
            Some(format!("node `{name}` is not cordoned by this run"))
        }
        Some(node) if !node.unschedulable => Some(format!("node `{name}` is schedulable")),
        _ => None,
    };
    Ok(Check::unless(problem))
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let variables = context.variables;
    let Some(node) = context.api.node(variables.node()).await? else {
        context.log(format!("node `{}` not found", variables.node()));
        return Ok(());
    };

    let cordon = |node: &Node| {
        if has_conflict(node, variables) {
            let command = shell!("kubectl uncordon {}", node.name);
            let hint = format!("if nobody is working on it, run {command} and try again");
            return Err(StepError::failed(foreign_cordon(node), hint));
        }
        if node.unschedulable {
            context.log("already cordoned; unchanged");
            return Ok(NodeChange::default());
        }

        let annotations = [
            (RUN_ANNOTATION, variables.run()),
            (HOLDER_ANNOTATION, variables.text("HOLDER")),
        ];
        Ok(NodeChange {
            unschedulable: Some(true),
            annotations: annotations
                .map(|(key, value)| (key.to_owned(), Some(value.to_owned())))
                .into(),
            ..NodeChange::default()
        })
    };
    context.update_node("cordon the node", node, cordon).await
}

pub async fn undo(context: &Context<'_>) -> Result<(), StepError> {
    let variables = context.variables;
    restore_pods(context, variables.node()).await?;
    let node = context.api.node(variables.node()).await?;

    // Other runs ignore these records, so a failure must not keep the node cordoned.
    if variables.flag("ROLLING_BACK") && !record::delete_all(context, variables.run()).await {
        context.log("failed to delete the records of the drains");
    }

    let Some(node) = node.filter(|node| is_owned_by(node, variables.run())) else {
        context.log("not cordoned by this run; unchanged");
        return Ok(());
    };
    let uncordon = |node: &Node| Ok(remove_cordon_of(variables.run(), node));
    context
        .update_node("uncordon the node", node, uncordon)
        .await
}

pub async fn check_uncordoned(
    api: &dyn ClusterRead,
    variables: Variables<'_>,
) -> Result<Check, StepError> {
    let name = variables.node();
    let run = cordoning_run(variables);

    let problem = match api.node(name).await? {
        None => Some(format!("node `{name}` not found")),
        Some(node) if is_owned_by(&node, run) => {
            Some(format!("node `{name}` is cordoned by run {run}"))
        }
        Some(node) => node.unschedulable.then(|| foreign_cordon(&node)),
    };
    Ok(Check::unless(problem))
}

pub async fn uncordon(context: &Context<'_>) -> Result<(), StepError> {
    let name = context.variables.node();
    let run = cordoning_run(context.variables);
    let Some(node) = context.api.node(name).await? else {
        return Err(StepError::failed(
            format!("node `{name}` not found"),
            "check `journalctl -u kubelet` on that server",
        ));
    };

    let uncordon = |node: &Node| {
        if node.unschedulable && !is_owned_by(node, run) {
            let command = shell!("kubectl uncordon {}", node.name);
            let hint = format!("if the node may run pods, run {command} and retry");
            return Err(StepError::failed(foreign_cordon(node), hint));
        }
        Ok(remove_cordon_of(run, node))
    };
    context
        .update_node("uncordon the node", node, uncordon)
        .await
}

fn cordoning_run(variables: Variables<'_>) -> &str {
    match variables.text("CORDONED") {
        "" => variables.run(),
        run => run,
    }
}

fn is_owned_by(node: &Node, run: &str) -> bool {
    node.annotation(RUN_ANNOTATION) == Some(run)
}

fn has_conflict(node: &Node, variables: Variables<'_>) -> bool {
    variables.flag("EXCLUSIVE") && node.unschedulable && !is_owned_by(node, variables.run())
}

fn foreign_cordon(node: &Node) -> String {
    format!(
        "node `{}` is cordoned by an operator or another run",
        node.name
    )
}

/// Returns the change that removes the cordon of `run`, which is empty if the node has none.
fn remove_cordon_of(run: &str, node: &Node) -> NodeChange {
    if !is_owned_by(node, run) {
        return NodeChange::default();
    }

    let annotations = [RUN_ANNOTATION, HOLDER_ANNOTATION, OLD_DRAIN_ANNOTATION];
    NodeChange {
        unschedulable: Some(false),
        annotations: annotations.map(|key| (key.to_owned(), None)).into(),
        ..NodeChange::default()
    }
}
