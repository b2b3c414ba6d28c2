//! Gives a new Node the role of the one that it replaces.
//!
//! The step that labels a Node sets the role. That precedes the removal of the taint with which the
//! Node registers, and every drain of the run.

use std::collections::BTreeSet;

use pooldeck_model::{
    ClusterStatus, Pool, ServerName,
    cluster::{
        node_role::NodeRole,
        scheduling::{PodTemplate, Taint},
    },
};

use crate::plan::{Action, PlanContext, RunPolicy, draft::Draft, format, script::env};

/// How many labels and taints the preview names before it abbreviates.
const LISTED_MARKS: usize = 8;

/// Returns the server whose role all joining servers of a run take over.
pub fn predecessor<'a>(policy: &'a RunPolicy, pool: &Pool) -> Option<&'a ServerName> {
    // Several spares can replace one worker. Several control planes each replace a different one.
    let replaced = policy.replaces.as_ref();
    let worker = replaced.filter(|name| !pool.is_control_plane(name));
    worker.or_else(|| swapped(&policy.leaving, policy.joining.len()))
}

/// Returns the leaving server if exactly one leaves and one joins.
pub(crate) fn swapped<'a>(
    leaving: impl IntoIterator<Item = &'a ServerName>,
    joining: usize,
) -> Option<&'a ServerName> {
    let mut leaving = leaving.into_iter();
    match (leaving.next(), leaving.next(), joining) {
        (Some(name), None, 1) => Some(name),
        _ => None,
    }
}

/// Returns the labels and taints of `predecessor` that the Node of `successor` gets.
pub(crate) fn inherited(
    context: &PlanContext<'_>,
    pool: &Pool,
    predecessor: &ServerName,
    successor: &ServerName,
) -> NodeRole {
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return NodeRole::default();
    };
    let role = cluster.role_of(predecessor.as_str());
    let mut role = role.cloned().unwrap_or_default();

    // Each server has its own entry in the inventory. The Node lists what it got from there, but a
    // kubelet can change that list.
    let servers = [predecessor, successor].map(|name| context.fleet.servers.get(name));
    for server in servers.into_iter().flatten() {
        role.labels
            .retain(|key, _| !server.labels.contains_key(key));
        role.taints
            .retain(|taint| server.taints.iter().all(|own| own.id() != taint.id()));
    }

    if predecessor == successor {
        return role;
    }

    let has_gpus = context
        .facts(successor)
        .is_some_and(|facts| facts.capacity.gpus > 0);
    if !has_gpus {
        role.remove_gpu_marks();
    }

    let labels = &role.labels;
    role.taints
        .retain(|taint| labels.contains_key(&taint.key) || reserves_node(cluster, taint));

    // On another server, a label that locates a volume would let its pod start without the data.
    if !role.labels.is_empty() {
        let templates = cluster.templates.iter();
        let volume_keys: BTreeSet<_> = templates.flat_map(PodTemplate::volume_label_keys).collect();
        role.labels
            .retain(|key, _| !volume_keys.contains(key.as_str()));
    }
    role
}

/// Returns whether a taint keeps a node for certain workloads. Any other one probably marks a bad
/// server, and would keep all pods off its replacement.
fn reserves_node(cluster: &ClusterStatus, taint: &Taint) -> bool {
    // The Kubernetes documentation and JupyterHub use this key, also for a node that is idle at present.
    let mut templates = cluster.templates.iter();
    taint.key.ends_with("dedicated") || templates.any(|template| is_reserved_for(template, taint))
}

/// Returns whether a taint is meant for a pod. An agent tolerates taints only to run on every node.
pub(crate) fn is_reserved_for(template: &PodTemplate, taint: &Taint) -> bool {
    let mut tolerations = template.tolerations.iter();
    template.is_moved()
        && template.tolerates(taint)
        && tolerations.any(|toleration| toleration.key.as_ref() == Some(&taint.key))
}

/// Adds a role to each step that labels a successor's Node, or a member's recreated one.
pub(crate) fn hand_over<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = &draft.pool else { return };
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return;
    };

    for step in &mut draft.steps {
        if step.action != Action::AwaitReady {
            continue;
        }

        let name = &step.target;
        let source = if draft.policy.joining.contains(name) {
            predecessor(&draft.policy, pool)
        } else {
            Some(name).filter(|name| cluster.former_roles.contains_key(name.as_str()))
        };
        let Some(source) = source else { continue };
        let role = inherited(context, pool, source, name);
        let old_taints = cluster.role_of(source.as_str()).map(|old| &old.taints);
        let omitted: Vec<_> = old_taints
            .into_iter()
            .flatten()
            .filter(|taint| !role.taints.contains(taint))
            .collect();
        if !omitted.is_empty() {
            let listed = format::list(omitted, LISTED_MARKS);
            draft.summary.effects.push(format!(
                "{name} does not get these taints of {source}: {listed}"
            ));
        }

        let marks = role.marks();
        if marks.is_empty() {
            continue;
        }

        let listed = format::list(&marks, LISTED_MARKS);
        draft.summary.effects.push(if source == name {
            format!("{name} gets its labels and taints back: {listed}")
        } else {
            format!("{name} takes over labels and taints from {source}: {listed}")
        });
        step.env.extend(env::env([("INHERITED", marks.join(" "))]));
    }
}
