//! Gives a new Node the role of the one that it replaces.
//!
//! The step that labels a Node sets the role. That precedes the removal of the taint with which the
//! Node registers, and every drain of the run.

use std::collections::BTreeSet;

use pooldeck_model::{
    Pool, ServerName,
    cluster::{node_role::NodeRole, scheduling::PodTemplate},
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

    // The successor's own entry in the inventory takes precedence.
    if let Some(server) = context.fleet.servers.get(successor) {
        role.labels
            .retain(|key, _| !server.labels.contains_key(key));
        role.taints
            .retain(|taint| server.taints.iter().all(|own| own.id() != taint.id()));
    }

    // On another server, a label that locates a volume would let its pod start without the data.
    if predecessor != successor && !role.labels.is_empty() {
        let templates = cluster.templates.iter();
        let volume_keys: BTreeSet<_> = templates.flat_map(PodTemplate::volume_label_keys).collect();
        role.labels
            .retain(|key, _| !volume_keys.contains(key.as_str()));
    }
    role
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
        let marks = inherited(context, pool, source, name).marks();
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
