//! Truncates the JSON of an oversized Kubernetes object before it is decoded.
//!
//! The fields of an object share its budget evenly, and a small field leaves the rest of its share to
//! the others. A large field therefore cannot displace a name, a node or a phase.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use pooldeck_cluster::objects::TRUNCATED_ANNOTATION;
use pooldeck_model::cluster::pods::Resources;
use serde::Deserialize;
use serde_json::{Map, Value, value::RawValue};

use super::{limits::Structure, requests};

/// The largest [`weight`] of an object that is not truncated. A typical pod has 10 KiB.
const MAX_WEIGHT: usize = 128 << 10;

/// The weight to which an oversized object is truncated.
const TRUNCATED_WEIGHT: usize = 32 << 10;

/// The least budget for an entry of a long list or map, which fits an owner reference or a label. It
/// keeps some entries whole instead of a part of each.
const MIN_SHARE: usize = 1024;

/// Exceeds the nesting of any field that is summarized. `serde_json` rejects more than 128 levels, which
/// `managedFields` can have.
const MAX_DEPTH: usize = 32;

/// The longest name of most kinds.
const MAX_NAME_CHARS: usize = 253;

/// Returns the cost of a document in bytes: its length, or a sixteenth of its decoded size if that is
/// more.
fn weight(structure: &Structure) -> usize {
    if structure.max_depth > MAX_DEPTH {
        return usize::MAX;
    }
    structure.bytes.max(structure.decoded_bytes / 16)
}

pub(super) fn is_oversized(structure: &Structure) -> bool {
    weight(structure) > MAX_WEIGHT
}

/// Returns a part of the object that is within the limit, or `None` if `json` is not an object.
pub(super) fn truncate(json: &[u8]) -> Option<Value> {
    let raw: &RawValue = serde_json::from_slice(json).ok()?;
    let (mut object, _) = shrink(raw, TRUNCATED_WEIGHT, 0)?;
    insert(
        &mut object,
        &["metadata", "annotations", TRUNCATED_ANNOTATION],
        "",
    )?;

    // Containers may have been dropped. Pod-level requests take precedence over theirs.
    if let Some(total) = pod_requests(raw) {
        let cpu = format!("{}m", total.millicores);
        let memory = total.memory.0.to_string();
        for (resource, amount) in [("cpu", cpu), ("memory", memory)] {
            let path = ["spec", "resources", "requests", resource];
            insert(&mut object, &path, &amount)?;
        }
    }
    Some(object)
}

/// Sets the field at `path` unless it has a value. Returns `None` if a parent is not an object.
fn insert(mut value: &mut Value, path: &[&str], text: &str) -> Option<()> {
    for key in path {
        if value.is_null() {
            *value = Map::new().into();
        }
        value = value.as_object_mut()?.entry(*key).or_insert(Value::Null);
    }
    if value.is_null() {
        *value = text.into();
    }
    Some(())
}

/// Returns as much of `raw` as fits into `budget`, and its weight.
fn shrink(raw: &RawValue, budget: usize, depth: usize) -> Option<(Value, usize)> {
    let json = raw.get();
    if json.len() <= budget {
        // The comma makes an object count as an element of an array, which costs the most.
        let mut structure = Structure::default();
        structure.scan(b",");
        structure.scan(json.as_bytes());
        if weight(&structure) <= budget {
            return Some((serde_json::from_str(json).ok()?, weight(&structure)));
        }
    }
    if depth >= MAX_DEPTH / 2 {
        return None;
    }

    match json.as_bytes().first()? {
        b'"' => {
            let text: String = serde_json::from_str(json).ok()?;
            let text = Value::String(text.chars().take(MAX_NAME_CHARS).collect());
            let used = text.to_string().len();
            (used <= budget).then_some((text, used))
        }
        b'[' => {
            let mut items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            items.sort_by_cached_key(|item| !is_essential_item(item.get()));
            let (kept, used) = share(items.into_iter().map(|item| ("", item)), budget, depth)?;
            Some((kept.into_iter().map(|(_, item)| item).collect(), used))
        }
        b'{' => {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
            let mut fields: Vec<_> = fields.iter().map(|(key, raw)| (&**key, *raw)).collect();
            fields.sort_by_cached_key(|(key, raw)| {
                (!is_essential_key(key), key.len() + raw.get().len())
            });
            let (kept, used) = share(fields.into_iter(), budget, depth)?;
            Some((kept.into_iter().collect(), used))
        }
        _ => None,
    }
}

/// Divides `budget` among the entries of an object or array, in order. Returns those that fit, and
/// their weight.
fn share<'a>(
    entries: impl ExactSizeIterator<Item = (&'a str, &'a RawValue)>,
    budget: usize,
    depth: usize,
) -> Option<(Vec<(&'a str, Value)>, usize)> {
    /// The weight of the parent itself, and that of each entry besides its key and value.
    const PARENT_WEIGHT: usize = 192;
    const ENTRY_WEIGHT: usize = 4;

    let count = entries.len();
    let mut left = budget.checked_sub(PARENT_WEIGHT)?;
    let mut kept = Vec::new();
    for (index, (key, raw)) in entries.enumerate() {
        let overhead = key.len() + ENTRY_WEIGHT;
        let allowance = (left / (count - index)).max(MIN_SHARE).min(left);
        if let Some(allowance) = allowance.checked_sub(overhead)
            && let Some((value, used)) = shrink(raw, allowance, depth + 1)
        {
            left -= overhead + used;
            kept.push((key, value));
        }
    }
    Some((kept, budget - left))
}

/// Returns whether an element is a pod's controller, a Ready condition or a volume with a claim.
fn is_essential_item(json: &str) -> bool {
    let marks = [
        r#""controller":true"#,
        r#""type":"Ready""#,
        r#""persistentVolumeClaim":"#,
    ];
    marks.iter().any(|mark| json.contains(mark))
}

/// Returns whether a label or annotation may identify a role or a mirror pod.
fn is_essential_key(key: &str) -> bool {
    key.contains("kubernetes.io/") || key.starts_with("pooldeck/")
}

/// Returns the CPU and memory that a pod's containers request, or `None` for another kind. All sidecars
/// count as running during the initialization, which can only overestimate.
fn pod_requests(pod: &RawValue) -> Option<Resources> {
    #[derive(Deserialize)]
    struct Pod<'a> {
        #[serde(borrow)]
        spec: Spec<'a>,
    }
    #[derive(Deserialize)]
    struct Spec<'a> {
        #[serde(borrow)]
        containers: Vec<&'a RawValue>,
        #[serde(borrow, default, rename = "initContainers")]
        init_containers: Vec<&'a RawValue>,
    }

    let Pod { spec } = serde_json::from_str(pod.get()).ok()?;
    let mut running = Resources::default();
    for container in spec.containers {
        running = running.saturating_add(container_requests(container)?.0);
    }

    let mut sidecars = Resources::default();
    let mut peak = running;
    for container in spec.init_containers {
        let (own, is_sidecar) = container_requests(container)?;
        if is_sidecar {
            sidecars = sidecars.saturating_add(own);
        } else {
            peak = peak.saturating_add(own.saturating_sub(peak));
        }
    }
    Some(peak.saturating_add(sidecars))
}

/// Returns a container's requests, and whether it would be a sidecar as an init container.
fn container_requests(container: &RawValue) -> Option<(Resources, bool)> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        resources: Option<ResourceRequirements>,
        restart_policy: Option<String>,
    }

    let fields: Fields = serde_json::from_str(container.get()).ok()?;
    let container = Container {
        resources: fields.resources,
        restart_policy: fields.restart_policy,
        ..Container::default()
    };
    let is_sidecar = requests::is_sidecar(&container);
    let spec = PodSpec {
        containers: vec![container],
        ..PodSpec::default()
    };
    Some((requests::for_pod(&spec).0, is_sidecar))
}
