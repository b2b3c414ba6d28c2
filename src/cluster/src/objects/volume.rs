//! The definition of a node-local PersistentVolume.
//!
//! A volume is node-local if it is a `hostPath` or `local` volume, or if its node affinity allows only
//! that node's name or only one hostname label. For a name, the label key is ignored: local-path,
//! `TopoLVM`, `OpenEBS` and `DirectPV` each use their own, and network storage also sets affinities
//! (a zone, an array, `openebs.io/csi-node: mayastor`). A volume that lists several nodes is replicated.

use k8s_openapi::api::core::v1::{NodeSelector, PersistentVolume};
use pooldeck_model::cluster::scheduling::HOSTNAME_LABEL;

/// The fields of a PersistentVolume that determine where its data is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volume {
    /// The bound claim, such as `db/data-pg-0`.
    pub claim: Option<String>,
    /// A `hostPath` or `local` volume.
    pub on_host: bool,
    /// Its node affinity names one host, which may have left the cluster.
    pub is_pinned: bool,
    /// Values of the single-valued `In` expressions in its node affinity.
    pub affinity_values: Vec<String>,
    /// Its access modes let pods on several nodes use it at the same time.
    pub is_shared: bool,
}

impl Volume {
    pub fn of(volume: &PersistentVolume) -> Self {
        let Some(spec) = &volume.spec else {
            return Self::default();
        };

        let affinity = spec.node_affinity.as_ref();
        let required = affinity.and_then(|affinity| affinity.required.as_ref());
        let places = required.map(single_values).unwrap_or_default();
        let mut modes = spec.access_modes.iter().flatten();

        Self {
            claim: bound_claim(volume),
            on_host: spec.host_path.is_some() || spec.local.is_some(),
            is_pinned: places.iter().any(|&(key, _)| key == HOSTNAME_LABEL),
            affinity_values: places.iter().map(|&(_, value)| value.to_owned()).collect(),
            is_shared: modes.any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany"),
        }
    }

    /// Returns whether the data exists only on `node`, given that a pod there mounts the volume.
    pub fn is_local_to(&self, node: &str) -> bool {
        self.on_host || self.is_pinned_to(node)
    }

    /// Returns whether its pod can run only on `node`, given that it runs there now.
    pub fn is_pinned_to(&self, node: &str) -> bool {
        self.is_pinned || self.affinity_values.iter().any(|place| place == node)
    }
}

/// Returns `NAMESPACE/NAME` of the claim that the volume is bound to.
fn bound_claim(volume: &PersistentVolume) -> Option<String> {
    // A Released volume still references its old claim, whose name may have been reused.
    if volume.status.as_ref()?.phase.as_deref() != Some("Bound") {
        return None;
    }

    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    let namespace = claim.namespace.as_deref().unwrap_or_default();
    let name = claim.name.as_deref().unwrap_or_default();
    Some(format!("{namespace}/{name}"))
}

/// Returns the key and value of each single-valued `In` expression in a node affinity.
fn single_values(affinity: &NodeSelector) -> Vec<(&str, &str)> {
    // Terms are alternatives, so several terms mean several locations.
    let [term] = &affinity.node_selector_terms[..] else {
        return Vec::new();
    };

    let mut values = Vec::new();
    for expression in term.match_expressions.iter().flatten() {
        if expression.operator == "In"
            && let Some([value]) = expression.values.as_deref()
        {
            values.push((expression.key.as_str(), value.as_str()));
        }
    }
    values
}
