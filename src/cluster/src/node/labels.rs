//! Gives a Node the labels and taints of the inventory.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `LABELS`, `TAINTS` | Words of `KEY=VALUE`, and of `KEY[=VALUE]:EFFECT` |
//! | `INHERITED` | Likewise, those of its predecessor. They are set, but not listed as managed. |
//! | `REMOVED` | The labels and taints whose removal the operator has seen in the preview |
//! | `SCHEDULABLE` | `1` removes what keeps pods and load balancers off a control plane, and `0` sets it. |
//!
//! The annotation `pooldeck/managed` lists what was set, so that a preview can offer to remove it. The
//! node itself can write that annotation, so nothing is removed merely because it is listed there.

use std::collections::BTreeSet;

use pooldeck_model::{cluster::scheduling::Taint, pool::labels::MANAGED_ANNOTATION};

use crate::{
    Check, StepError,
    api::{ClusterRead, NodeChange},
    context::Context,
    objects::Node,
    variables::Variables,
};

/// The label with which kubeadm keeps load balancers off a control plane.
const NO_LOAD_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    let name = variables.node();
    Ok(Check::unless(match api.node(name).await? {
        Some(node) => describe_difference(&node, &update(&node, variables)),
        None => Some(format!("node `{name}` not found")),
    }))
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let variables = context.variables;
    let Some(node) = context.api.node(variables.node()).await? else {
        return Err(StepError::transient(
            format!("node `{}` not found", variables.node()),
            "check `journalctl -u kubelet` on that server",
        ));
    };
    context
        .update_node("label the node", node, |node| Ok(update(node, variables)))
        .await
}

/// Returns the change that `pool set-scheduling` makes.
fn update(node: &Node, variables: Variables<'_>) -> NodeChange {
    // A plan of release 0.2.0 has no such list. Its preview showed what the annotation listed.
    let removed = variables
        .find("REMOVED")
        .or(node.annotation(MANAGED_ANNOTATION));
    change(node, variables, removed.unwrap_or_default())
}

/// Returns the change for a node that has just joined, from which nothing is removed.
pub fn initial(node: &Node, variables: Variables<'_>) -> NodeChange {
    change(node, variables, "")
}

/// Returns why a node still needs `change`, or `None` if that is empty.
pub fn describe_difference(node: &Node, change: &NodeChange) -> Option<String> {
    (*change != NodeChange::default())
        .then(|| format!("the labels or taints of node `{}` differ", node.name))
}

fn change(node: &Node, variables: Variables<'_>, removed: &str) -> NodeChange {
    let words = |name| variables.text(name).split_whitespace();
    let configured: Vec<_> = words("LABELS")
        .chain(words("TAINTS"))
        .map(Mark::parse)
        .collect();
    let mut marked = node.clone();

    let control_plane_marks = [
        Mark::Taint(Taint::no_schedule(Taint::CONTROL_PLANE)),
        Mark::Label(NO_LOAD_BALANCERS, ""),
    ];
    for mark in &control_plane_marks {
        match variables.text("SCHEDULABLE") {
            "0" => mark.set_on(&mut marked),
            "1" => mark.remove_from(&mut marked),
            _ => (),
        }
    }

    // A mark whose value changes is in both lists.
    let configured_ids: BTreeSet<_> = configured.iter().map(Mark::id).collect();
    for mark in removed.split_whitespace().map(Mark::parse) {
        if !configured_ids.contains(&mark.id()) {
            mark.remove_from(&mut marked);
        }
    }
    for mark in words("INHERITED").map(Mark::parse) {
        mark.set_on(&mut marked);
    }
    for mark in &configured {
        mark.set_on(&mut marked);
    }

    // What is no longer configured stays listed until it is removed, so that a later preview offers that.
    let listed = node.annotation(MANAGED_ANNOTATION).unwrap_or_default();
    let outdated = listed
        .split_whitespace()
        .filter(|id| !configured_ids.contains(*id) && Mark::parse(id).is_on(&marked));
    let ids: Vec<_> = configured
        .iter()
        .map(Mark::id)
        .chain(outdated.map(str::to_owned))
        .collect();

    let mut change = difference(node, marked);
    if ids.join(" ") != listed {
        change
            .annotations
            .insert(MANAGED_ANNOTATION.to_owned(), Some(ids.join(" ")));
    }
    change
}

/// Returns the change that gives `node` the labels and taints of `target`.
fn difference(node: &Node, target: Node) -> NodeChange {
    let mut change = NodeChange::default();
    for key in node.labels.keys().chain(target.labels.keys()) {
        if node.labels.get(key) != target.labels.get(key) {
            change
                .labels
                .insert(key.clone(), target.labels.get(key).cloned());
        }
    }
    change.taints = (target.taints != node.taints).then_some(target.taints);
    change
}

/// A label with its key and value, or a taint.
enum Mark<'a> {
    Label(&'a str, &'a str),
    Taint(Taint),
}

impl<'a> Mark<'a> {
    /// Parses `KEY[=VALUE]` or `KEY[=VALUE]:EFFECT`.
    fn parse(text: &'a str) -> Self {
        let split = |pair: &'a str| pair.split_once('=').unwrap_or((pair, ""));
        let Some((pair, effect)) = text.split_once(':') else {
            let (key, value) = split(text);
            return Self::Label(key, value);
        };

        let (key, value) = split(pair);
        Self::Taint(Taint {
            key: key.to_owned(),
            value: value.to_owned(),
            effect: effect.to_owned(),
        })
    }

    /// Returns `KEY` or `KEY:EFFECT`, of which a node has at most one.
    fn id(&self) -> String {
        match self {
            Self::Label(key, _) => (*key).to_owned(),
            Self::Taint(taint) => taint.id(),
        }
    }

    /// Returns whether the node has the mark, with any value.
    fn is_on(&self, node: &Node) -> bool {
        match self {
            Self::Label(key, _) => node.labels.contains_key(*key),
            Self::Taint(_) => node
                .taints
                .iter()
                .any(|entry| entry.taint.id() == self.id()),
        }
    }

    fn set_on(&self, node: &mut Node) {
        match self {
            Self::Label(key, value) => {
                node.labels.insert((*key).to_owned(), (*value).to_owned());
            }
            Self::Taint(taint) if node.taints.iter().any(|entry| entry.taint == *taint) => (),
            Self::Taint(taint) => {
                self.remove_from(node);
                node.taints.push(taint.clone().into());
            }
        }
    }

    fn remove_from(&self, node: &mut Node) {
        match self {
            Self::Label(key, _) => {
                node.labels.remove(*key);
            }
            Self::Taint(_) => node.taints.retain(|entry| entry.taint.id() != self.id()),
        }
    }
}
