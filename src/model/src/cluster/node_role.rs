//! The role of a Node: the labels and taints that people have set on it to steer workloads.
//!
//! A replacement takes over this role. What describes the machine or its current state does not apply
//! to another one, and the key and value are often the only evidence of that. The rules therefore err
//! towards leaving a label out. A drain's verdicts then show the pods that require it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::scheduling::{Labels, Taint, is_default};
use crate::{
    ClusterStatus, Pool,
    pool::labels::{PREFIX, is_label_key, is_label_value},
};

/// The limit on a role's labels, and on its taints. A kubelet can set labels on its own Node, under
/// the name of any field manager.
const MAX_MARKS: usize = 32;

/// Words in a label's key that mean hardware or a location, as in `disktype` or `example.org/rack`.
const MACHINE_WORDS: &str = "accelerator arch chassis cpu datacenter disk disktype gpu hardware host \
     hostname instance model nic rack region room row serial topology vendor zone";

/// Words that mean hardware in a label's key or value, as in `storage=ssd`.
const DISK_WORDS: &str = "hdd nvme ssd";

/// Words in a key or value that mean a temporary state, as in `weave.works/kured-node-reboot`.
const STATE_WORDS: &str = "broken disrupted drain draining maintenance quarantine reboot \
     remediation uninitialized unregistered unschedulable";

/// The labels and taints that carry over to a Node's successor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRole {
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Labels,
    #[serde(skip_serializing_if = "is_default")]
    pub taints: Vec<Taint>,
}

impl NodeRole {
    /// Selects the role of the Node `name` from the `labels` and `taints` that a person may have set.
    ///
    /// `managed` is the Node's [list](crate::pool::labels::MANAGED_ANNOTATION) of those that come from
    /// the inventory, where each server has its own.
    pub fn new<'a>(
        name: &str,
        labels: impl IntoIterator<Item = (&'a String, &'a String)>,
        taints: impl IntoIterator<Item = Taint>,
        managed: &str,
    ) -> Self {
        let managed: BTreeSet<&str> = managed.split(' ').collect();

        let labels = labels
            .into_iter()
            .filter(|(key, value)| {
                is_role_label(name, key, value) && !managed.contains(key.as_str())
            })
            .map(|(key, value)| (key.clone(), value.clone()));
        let taints = taints
            .into_iter()
            .filter(|taint| is_role_taint(taint) && !managed.contains(taint.id().as_str()));

        Self {
            labels: labels.take(MAX_MARKS).collect(),
            taints: taints.take(MAX_MARKS).collect(),
        }
    }

    /// Removes the labels and taints that mention GPUs, which a server without any must not get.
    pub fn remove_gpu_marks(&mut self) {
        let is_other = |key: &str, value: &str| !has_word(key, "gpu") && !has_word(value, "gpu");
        self.labels.retain(|key, value| is_other(key, value));
        self.taints
            .retain(|taint| is_other(&taint.key, &taint.value));
    }

    /// Returns the taints and then the labels, in kubectl's syntax.
    pub fn marks(&self) -> Vec<String> {
        let taints = self.taints.iter().map(ToString::to_string);
        let labels = self.labels.iter();
        taints
            .chain(labels.map(|(key, value)| format!("{key}={value}")))
            .collect()
    }
}

/// Returns whether a label of the Node `name` can be part of a role, whoever has set it.
pub fn is_role_label(name: &str, key: &str, value: &str) -> bool {
    if !can_be_role(key, value) {
        return false;
    }
    if key.starts_with("node-role.kubernetes.io/") {
        return true;
    }

    let describes_machine = value == name
        || has_word(key, MACHINE_WORDS)
        || has_word(key, DISK_WORDS)
        || has_word(value, DISK_WORDS);
    !describes_machine
}

/// Returns whether a taint can be part of a role, whoever has set it.
pub fn is_role_taint(taint: &Taint) -> bool {
    // Cluster Autoscaler's keys have neither a prefix nor separate words.
    Taint::EFFECTS.contains(&taint.effect.as_str())
        && can_be_role(&taint.key, &taint.value)
        && !taint.key.ends_with("ClusterAutoscaler")
}

/// Returns whether a key and a value are valid, and are neither reserved nor a temporary state.
fn can_be_role(key: &str, value: &str) -> bool {
    let is_state =
        key.ends_with("not-ready") || has_word(key, STATE_WORDS) || has_word(value, STATE_WORDS);
    is_label_key(key) && is_label_value(value) && !is_reserved(key) && !is_state
}

/// Returns whether a key belongs to pooldeck or to a component of Kubernetes.
///
/// See "Well-Known Labels, Annotations and Taints" in the Kubernetes documentation.
fn is_reserved(key: &str) -> bool {
    let Some((domain, name)) = key.split_once('/') else {
        return false;
    };
    let is_under = |parent: &str| {
        let subdomain = domain.strip_suffix(parent);
        subdomain.is_some_and(|subdomain| subdomain.is_empty() || subdomain.ends_with('.'))
    };

    // Kubernetes leaves these to administrators.
    if domain == "node-role.kubernetes.io" {
        return matches!(name, "control-plane" | "master");
    }
    if is_under("node-restriction.kubernetes.io") || key.ends_with("kubernetes.io/role") {
        return false;
    }

    key.starts_with(PREFIX)
        || ["kubernetes.io", "k8s.io", "x-k8s.io"]
            .into_iter()
            .any(is_under)
}

/// Returns whether `text` has one of the `words`, which are separated by spaces.
fn has_word(text: &str, words: &str) -> bool {
    text.split(|c: char| !c.is_ascii_alphabetic())
        .any(|part| words.split(' ').any(|word| part.eq_ignore_ascii_case(word)))
}

impl ClusterStatus {
    /// Returns the role of a member's Node, even if that has been deleted.
    pub fn role_of(&self, name: &str) -> Option<&NodeRole> {
        let current = self.nodes.get(name).map(|node| &node.role);
        self.former_roles.get(name).or(current)
    }

    /// Sets [`Self::former_roles`] from the `previous` status of the pool.
    pub fn keep_former_roles(&mut self, previous: &Self, pool: &Pool) {
        let mut roles = BTreeMap::new();
        for name in pool.members.keys() {
            // A worker registers a deleted Node again, with the startup taint and without its role.
            let node = self.nodes.get(name.as_str());
            if node.is_none_or(|node| node.startup_taint)
                && let Some(role) = previous.role_of(name.as_str())
                && !is_default(role)
            {
                roles.insert(name.to_string(), role.clone());
            }
        }
        self.former_roles = roles;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a label or a taint of the Node s03 is part of its role.
    fn carries_over(mark: &str) -> bool {
        let taint = mark.parse::<Taint>().ok();
        let label = mark.split_once('=').filter(|_| taint.is_none());
        let labels: Labels = label
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into_iter()
            .collect();
        NodeRole::new("s03", &labels, taint, "tier team:NoSchedule").marks() == [mark]
    }

    #[test]
    fn labels_and_taints_that_steer_workloads_carry_over() {
        for mark in [
            "dedicated=db",
            "dedicated=gpu",
            "example.org/workflow=batch",
            "ingress-ready=true",
            "kubernetes.io/role=worker",
            "node-role.kubernetes.io/ingress=",
            "node-role.kubernetes.io/gpu=",
            "example.org.node-restriction.kubernetes.io/pci-dss=true",
            "dedicated=db:NoSchedule",
            "team=ml:NoExecute",
            "nvidia.com/gpu:PreferNoSchedule",
        ] {
            assert!(carries_over(mark), "{mark}");
        }
    }

    #[test]
    fn machine_state_and_inventory_do_not_carry_over() {
        for mark in [
            "kubernetes.io/os=linux",
            "node.kubernetes.io/instance-type=large",
            "feature.node.kubernetes.io/pci-10de.present=true",
            "nvidia.com/gpu.product=L40S",
            "topology.topolvm.io/node=a",
            "openebs.io/nodeid=s03",
            "diskType=fast",
            "storage=nvme",
            "rack=a",
            "pooldeck/shutdown=7",
            "node-role.kubernetes.io/control-plane=",
            "tier=gold",
            "two words=a",
            "a=b c",
            "team=ml:NoSchedule",
            "node-role.kubernetes.io/control-plane:NoSchedule",
            "node.kubernetes.io/unreachable:NoExecute",
            "node.cilium.io/agent-not-ready:NoSchedule",
            "ToBeDeletedByClusterAutoscaler=1700000000:NoSchedule",
            "reason=maintenance:NoSchedule",
            "pooldeck/startup:NoSchedule",
        ] {
            assert!(!carries_over(mark), "{mark}");
        }
    }

    #[test]
    fn size_is_bounded() {
        let keys = || (0..1000).map(|index| format!("key{index}"));
        let labels: Labels = keys().map(|key| (key, String::new())).collect();
        let taints = keys().map(|key| Taint::no_schedule(&key));
        let role = NodeRole::new("s03", &labels, taints, "");
        assert_eq!(role.marks().len(), 2 * MAX_MARKS);
    }
}
