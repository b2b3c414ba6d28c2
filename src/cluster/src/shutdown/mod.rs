//! Cordons a whole pool before its shutdown, and removes those cordons after its start.
//!
//! Nothing is drained, because an eviction deletes `emptyDir` data and pods without a controller. The
//! `ConfigMap` `kube-system/pooldeck-shutdown` describes the workloads instead: `missing` has a line
//! `WORKLOAD PODS` for each one that already lacked pods, and `stopped` has the [`StoppedPod`]s.

pub mod stopped_pods;

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::cluster::scheduling::{Taint, Workload};

use self::stopped_pods::StoppedPod;
use crate::{
    Check, StepError,
    api::{ApiResult, ClusterRead, NodeChange, Write},
    context::Context,
    gate::state::{AvailablePods, GateState},
    objects::{ConfigMap, Node},
    state_size::join_lines,
    variables::Variables,
};

const RECORD: &str = "pooldeck-shutdown";

/// Labels the nodes that the shutdown has cordoned, so that a start leaves other cordons in place.
const CORDONED_LABEL: &str = "pooldeck/shutdown";

/// The node lifecycle controller evicts nothing while every node that it counts is NotReady, and it does
/// not count a node with this label. The control planes get it, because they run longer than the
/// workers and start before them.
const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-disruption";

/// The value of [`EXCLUDED_LABEL`] if pooldeck has set it.
const EXCLUDED_BY: &str = "pooldeck";

pub async fn check_cordoned(
    api: &dyn ClusterRead,
    variables: Variables<'_>,
) -> Result<Check, StepError> {
    if variables.verifies_undo() {
        let is_undone = !has_marks(api).await?;
        return Ok(Check::unless(
            is_undone.then(|| "the nodes are uncordoned".to_owned()),
        ));
    }

    let is_open = api.nodes().await?.iter().any(|node| !node.unschedulable);
    Ok(Check::unless(
        is_open.then(|| "some nodes are schedulable".to_owned()),
    ))
}

pub async fn cordon(context: &Context<'_>) -> Result<(), StepError> {
    // After an interrupted shutdown, the workloads lack pods because of it.
    if context.api.config_map(RECORD).await?.is_none() {
        record_workloads(context).await?;
    }

    // The check looks only at the cordons, so those come last.
    update_nodes(context, "label the control planes", |node| {
        let mut change = NodeChange::default();
        if node.labels.contains_key(Taint::CONTROL_PLANE)
            && !node.labels.contains_key(EXCLUDED_LABEL)
        {
            change
                .labels
                .insert(EXCLUDED_LABEL.to_owned(), Some(EXCLUDED_BY.to_owned()));
        }
        change
    })
    .await?;

    update_nodes(context, "cordon the nodes", |node| {
        let mut change = NodeChange::default();
        if !node.unschedulable {
            change.unschedulable = Some(true);
            change
                .labels
                .insert(CORDONED_LABEL.to_owned(), Some("cordoned".to_owned()));
        }
        change
    })
    .await
}

async fn record_workloads(context: &Context<'_>) -> Result<(), StepError> {
    let controllers = context.api.controllers(None).await?;
    let lacking = controllers
        .iter()
        .filter(|controller| controller.available < controller.wanted);
    let missing = lacking.map(|controller| {
        let workload = &controller.workload;
        let line = format!(
            "{} {}",
            workload.key(),
            controller.wanted - controller.available
        );
        (workload.namespace.as_str(), line)
    });

    let mut record = ConfigMap::named(RECORD);
    record.set("missing", join_lines(missing));
    record.set(
        "stopped",
        StoppedPod::to_text(&stopped_pods::list(context.api, None).await?),
    );
    context
        .save("record the state of the workloads", &mut record)
        .await
}

pub async fn check_uncordoned(
    api: &dyn ClusterRead,
    variables: Variables<'_>,
) -> Result<Check, StepError> {
    if has_marks(api).await? {
        return Ok(Check::Unsatisfied(
            "the nodes are still cordoned".to_owned(),
        ));
    }

    let is_unrecorded = GateState::load(api, variables).await?.opened.is_none();
    Ok(Check::unless(
        is_unrecorded.then(|| "the expected pods are not recorded".to_owned()),
    ))
}

/// Tells the run's final check what to wait for, and then removes the marks of the shutdown.
pub async fn uncordon(context: &Context<'_>) -> Result<(), StepError> {
    let api = context.api;

    // A repeated attempt may no longer know what was missing, so it keeps the first one's state.
    let mut state = GateState::load(api, context.variables).await?;
    if state.opened.is_none() {
        // After an unplanned outage there is no record, so every pod is expected.
        let record = api.config_map(RECORD).await?;
        let lines = record
            .iter()
            .flat_map(|record| record.get("missing").lines());
        let missing: BTreeMap<_, _> = lines.filter_map(parse_missing).collect();

        for controller in api.controllers(None).await? {
            let excused = missing.get(&controller.workload).copied().unwrap_or(0);
            let expected = AvailablePods::always(controller.wanted.saturating_sub(excused));
            state.available.insert(controller.workload, expected);
        }
        state.stopped = match &record {
            Some(record) => StoppedPod::parse_all(record.get("stopped")),
            None => stopped_pods::list(api, Some(api.booted_at())).await?,
        };
        state.save(context, Timestamp::UNIX_EPOCH).await?;
    }

    remove_marks(context).await
}

fn parse_missing(line: &str) -> Option<(Workload, u32)> {
    let (key, pods) = line.split_once(' ')?;
    Some((Workload::from_key(key)?, pods.parse().ok()?))
}

/// Removes the cordons, the labels and the record of a shutdown.
pub async fn remove_marks(context: &Context<'_>) -> Result<(), StepError> {
    update_nodes(context, "uncordon the nodes", without_marks).await?;

    let Some(record) = context.api.config_map(RECORD).await? else {
        return Ok(());
    };
    let write = Write::DeleteConfigMap {
        name: record.name,
        resource_version: record.resource_version.unwrap_or_default(),
    };
    context
        .delete("delete the record of the shutdown", &write)
        .await
}

/// Returns the change that removes a shutdown's marks from a node.
fn without_marks(node: &Node) -> NodeChange {
    let mut change = NodeChange::default();
    if node.labels.contains_key(CORDONED_LABEL) {
        change.unschedulable = Some(false);
        change.labels.insert(CORDONED_LABEL.to_owned(), None);
    }
    if node
        .labels
        .get(EXCLUDED_LABEL)
        .is_some_and(|value| value == EXCLUDED_BY)
    {
        change.labels.insert(EXCLUDED_LABEL.to_owned(), None);
    }
    change
}

async fn has_marks(api: &dyn ClusterRead) -> ApiResult<bool> {
    let nodes = api.nodes().await?;
    let has_marked_node = nodes
        .iter()
        .any(|node| without_marks(node) != NodeChange::default());
    Ok(has_marked_node || api.config_map(RECORD).await?.is_some())
}

/// Changes every node. One that cannot be changed does not keep the others as they are.
async fn update_nodes(
    context: &Context<'_>,
    action: &str,
    decide: fn(&Node) -> NodeChange,
) -> Result<(), StepError> {
    let mut outcome = Ok(());
    for node in context.api.nodes().await? {
        match context
            .update_node(action, node, |node| Ok(decide(node)))
            .await
        {
            Ok(()) => (),
            Err(error @ (StepError::Unavailable(_) | StepError::Superseded)) => return Err(error),
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    outcome
}
