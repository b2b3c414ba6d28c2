//! Names the labels and taints that leave a pool with its servers, if workloads depend on them.
//!
//! The verdicts of a drain do not show all of this. They leave out a DaemonSet that loses its last
//! node, and a workload that no longer has a node to itself.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{
    ClusterStatus, NodeStatus,
    cluster::{
        node_role::{is_role_label, is_role_taint},
        scheduling::Workload,
    },
};

use super::new_node::new_nodes;
use crate::plan::{PlanContext, draft::Draft, format, procedures::succession};

/// How many labels the preview names, and how many taints and workloads for each.
const LISTED: usize = 3;

type NamedNode<'a> = (&'a String, &'a NodeStatus);

/// The workloads that depend on each label or taint, which is in kubectl's syntax.
type Dependents<'a> = BTreeMap<String, BTreeSet<&'a Workload>>;

/// Adds a caution for each such label and taint.
pub(crate) fn describe<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = &draft.pool else { return };
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return;
    };
    let policy = &draft.policy;
    if policy.leaving.is_empty() || policy.leaving.len() == pool.members.len() {
        return;
    }

    let incoming = draft.summary.incoming.iter();
    let joining: Vec<_> = incoming
        .map(|change| (&change.server, change.capacity))
        .collect();
    let new_nodes = new_nodes(
        context,
        pool,
        &joining,
        succession::predecessor(policy, pool),
    );
    let (leaving, mut remaining): (Vec<_>, Vec<_>) = cluster
        .nodes
        .iter()
        .partition(|(name, _)| policy.leaving.contains(name.as_str()));
    remaining.extend(new_nodes.iter().map(|(name, node)| (name, node)));

    let labels = lost_labels(cluster, &leaving, &remaining);
    let taints = lost_taints(cluster, &leaving, &remaining);
    for (kind, relation, lost) in [
        ("label", "is required by", labels),
        ("taint", "reserves nodes for", taints),
    ] {
        let cautions = &mut draft.summary.cautions;
        for (mark, workloads) in lost.iter().take(LISTED) {
            cautions.push(format!(
                "no node will have the {kind} {mark}, which {relation} {}",
                format::list(workloads, LISTED)
            ));
        }
        if lost.len() > LISTED {
            let others = format::list(lost.keys().skip(LISTED), LISTED);
            cautions.push(format!("no node will have these {kind}s either: {others}"));
        }
    }
}

/// Returns the labels that only `leaving` nodes have, with the workloads that then select no node.
fn lost_labels<'a>(
    cluster: &'a ClusterStatus,
    leaving: &[NamedNode<'_>],
    remaining: &[NamedNode<'_>],
) -> Dependents<'a> {
    let kept: BTreeSet<_> = remaining
        .iter()
        .flat_map(|(_, node)| &node.labels)
        .collect();

    let mut dependents = Dependents::new();
    let mut is_stranded = BTreeMap::new();
    for (name, node) in leaving {
        let lost: BTreeMap<&str, &String> = node
            .labels
            .iter()
            .filter(|&(key, value)| {
                !kept.contains(&(key, value)) && is_role_label(name, key, value)
            })
            .map(|(key, value)| (key.as_str(), value))
            .collect();
        if lost.is_empty() {
            continue;
        }

        // The pod of a DaemonSet selects its node by name, so the DaemonSet's own template is used.
        let placed = node.placed.iter().map(|(id, _)| id);
        let moved = placed.filter(|id| cluster.templates[**id].is_moved());
        for id in moved.chain(&cluster.daemon_sets) {
            let template = &cluster.templates[*id];
            let selects = |(name, node): &NamedNode<'_>| template.selects_node(name, &node.labels);
            let required: Vec<_> = template
                .selected_label_keys()
                .filter_map(|key| lost.get_key_value(key))
                .collect();
            if required.is_empty() || !template.selects_node(name, &node.labels) {
                continue;
            }

            let finds_no_node = is_stranded
                .entry(*id)
                .or_insert_with(|| !remaining.iter().any(selects));
            if *finds_no_node {
                for (key, value) in required {
                    let workloads = dependents.entry(format!("{key}={value}")).or_default();
                    workloads.insert(&template.workload);
                }
            }
        }
    }
    dependents
}

/// Returns the taints that only `leaving` nodes have, with the workloads for which they reserve those.
fn lost_taints<'a>(
    cluster: &'a ClusterStatus,
    leaving: &[NamedNode<'a>],
    remaining: &[NamedNode<'_>],
) -> Dependents<'a> {
    let kept: BTreeSet<String> = remaining
        .iter()
        .flat_map(|(_, node)| &node.taints)
        .map(ToString::to_string)
        .collect();

    let mut dependents = Dependents::new();
    for (_, node) in leaving {
        for taint in &node.taints {
            let mark = taint.to_string();
            if kept.contains(&mark) || !is_role_taint(taint) {
                continue;
            }

            for (template, _) in cluster.pods_on(node) {
                if succession::is_reserved_for(template, taint) {
                    let workloads = dependents.entry(mark.clone()).or_default();
                    workloads.insert(&template.workload);
                }
            }
        }
    }
    dependents
}
