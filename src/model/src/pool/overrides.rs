//! Operator overrides of generated kubeadm, kubelet and kube-proxy configuration.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A partial configuration document: an object, or null if there are no overrides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Overrides(pub Value);

impl Overrides {
    /// Merges objects recursively and appends to lists. A list item replaces the generated item
    /// with the same `name`, as in kubeadm's `extraArgs`.
    pub fn apply(&self, mut document: Value) -> Value {
        merge(&mut document, &self.0);
        document
    }
}

/// Merges `overrides` into `base`, as [`Overrides::apply`] describes. A null changes nothing.
fn merge(base: &mut Value, overrides: &Value) {
    match (base, overrides) {
        (_, Value::Null) => (),
        (Value::Object(base), Value::Object(overrides)) => {
            for (key, value) in overrides {
                merge(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(base), Value::Array(overrides)) => {
            base.retain(|item| overrides.iter().all(|new| identity(new) != identity(item)));
            base.extend_from_slice(overrides);
        }
        (base, _) => base.clone_from(overrides),
    }
}

/// Returns what identifies a list item: its `name`, or else the item itself.
pub fn identity(item: &Value) -> &Value {
    item.get("name").unwrap_or(item)
}

/// An arbitrary total order, for grouping servers by their settings.
impl Ord for Overrides {
    fn cmp(&self, other: &Self) -> Ordering {
        if self == other {
            return Ordering::Equal;
        }
        self.0.to_string().cmp(&other.0.to_string())
    }
}

impl PartialOrd for Overrides {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
