//! `kubectl`, and the objects of the API server behind it.
//!
//! No controller runs, and `-o go-template` is not evaluated. A test supplies either with `Host::fake`.

use serde_json::{Map, Value, json};

use super::{NODE, System, jsonpath};
use crate::harness::{Call, Reply, Root};

/// The options whose value can be a separate argument.
const WITH_VALUE: [&str; 9] = [
    "--field-selector",
    "--kubeconfig",
    "--raw",
    "--selector",
    "-f",
    "-l",
    "-n",
    "-o",
    "-p",
];

/// Marks an object that `kubectl delete` has deleted. It stays as long as it has finalizers.
const DELETED_AT: &str = "2001-01-01T00:00:00Z";

/// The objects in an API server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    pub objects: Vec<Value>,
}

impl Cluster {
    /// Adds an object, or replaces the one with the same kind, namespace and name.
    pub fn add(&mut self, object: Value) {
        let id = |object: &Value| {
            ["/kind", "/metadata/namespace", "/metadata/name"]
                .map(|field| object.pointer(field).cloned())
        };
        match self.objects.iter_mut().find(|old| id(old) == id(&object)) {
            Some(old) => *old = object,
            None => self.objects.push(object),
        }
    }

    /// Returns the object with this kind and name, in any namespace.
    pub fn get(&self, kind: &str, name: &str) -> Option<&Value> {
        (self.objects.iter()).find(|object| is_named(object, kind, name))
    }

    pub fn get_mut(&mut self, kind: &str, name: &str) -> Option<&mut Value> {
        (self.objects.iter_mut()).find(|object| is_named(object, kind, name))
    }

    pub fn remove(&mut self, kind: &str, name: &str) {
        self.objects.retain(|object| !is_named(object, kind, name));
    }
}

fn is_named(object: &Value, kind: &str, name: &str) -> bool {
    object["kind"] == kind && object["metadata"]["name"] == name
}

pub(super) fn reply(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    if call.matches("get lease") {
        renew_lease(system);
    }
    let cluster = &mut system.cluster;
    let operands = call.operands(&WITH_VALUE);
    match &operands[..] {
        ["get"] if call.option("--raw") == Some("/readyz") => Some(Reply::out("ok")),
        [verb @ ("apply" | "replace")] => {
            let Ok(object) = serde_yaml::from_str::<Map<_, _>>(&call.stdin) else {
                return Some(Reply::error("error: error parsing STDIN"));
            };
            if object.is_empty() {
                return Some(Reply::error(format!("error: no objects passed to {verb}")));
            }
            cluster.add(object.into());
            Some(Reply::ok())
        }
        ["patch"] if call.has("--local") => {
            let Ok(mut object @ Value::Object(_)) = serde_yaml::from_str(&call.stdin) else {
                return Some(Reply::error("error: no objects passed to patch"));
            };
            let Ok(patch) = serde_json::from_str(call.option("-p")?) else {
                return Some(Reply::error("error: unable to parse the patch"));
            };
            merge(&mut object, &patch);
            print(call, &object)
        }
        [verb @ ("delete" | "patch"), resource, names @ ..] if names.len() > 1 => {
            // kubectl continues after an error.
            let mut result = Reply::ok();
            for name in names {
                let reply = act_on_objects(call, verb, resource, &[name], cluster)?;
                if !matches!(reply, Reply::Exit { code: 0, .. }) {
                    result = reply;
                }
            }
            Some(result)
        }
        ["taint", "node", name, taint] => Some(set_taint(cluster, name, taint)),
        ["create", "configmap", name] if call.has("--dry-run=client") => {
            print(call, &config_map(call, name, root)?)
        }
        [
            verb @ ("get" | "delete" | "patch" | "annotate" | "label"),
            resource,
            rest @ ..,
        ] => act_on_objects(call, verb, resource, rest, cluster),
        _ => None,
    }
}

/// Implements `kubectl taint node`: `KEY[=VALUE]:EFFECT` adds a taint, and `KEY[:EFFECT]-` removes it.
fn set_taint(cluster: &mut Cluster, name: &str, taint: &str) -> Reply {
    let Some(node) = cluster.get_mut("Node", name) else {
        return Reply::error(format!(
            "Error from server (NotFound): nodes \"{name}\" not found"
        ));
    };
    let taint_spec = taint.trim_end_matches('-');
    let (pair, effect) = taint_spec.split_once(':').unwrap_or((taint_spec, ""));
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));

    let old = node.pointer("/spec/taints").and_then(Value::as_array);
    let (same, mut taints): (Vec<_>, Vec<_>) = old
        .into_iter()
        .flatten()
        .cloned()
        .partition(|old| old["key"] == key);
    if !taint.ends_with('-') {
        taints.push(json!({"key": key, "value": value, "effect": effect}));
    } else if same.is_empty() {
        return Reply::error(format!("error: taint \"{key}\" not found"));
    }
    node["spec"]["taints"] = taints.into();
    Reply::ok()
}

/// Updates the node's Lease, as a running kubelet does every ten seconds.
fn renew_lease(system: &mut System) {
    let lease = json!({
        "kind": "Lease",
        "metadata": {"namespace": "kube-node-lease", "name": NODE},
        "spec": {"renewTime": system.clock.now().strftime("%FT%T.000000Z").to_string()},
    });
    if system.systemd.is_active("kubelet") {
        system.cluster.add(lease);
    }
}

/// Implements `VERB TYPE[,TYPE...][/NAME] [NAME] [KEY=VALUE | KEY-]...`.
fn act_on_objects(
    call: &Call,
    verb: &str,
    resource: &str,
    rest: &[&str],
    cluster: &mut Cluster,
) -> Option<Reply> {
    let (types, name, changes) = match (resource.split_once('/'), rest) {
        (Some((types, name)), _) => (types, Some(name), rest),
        (None, [name, changes @ ..]) => (resource, Some(*name), changes),
        (None, []) => (resource, None, rest),
    };
    let is_selected = |object: &Value| {
        types.split(',').any(|resource| has_type(object, resource))
            && name.is_none_or(|name| object["metadata"]["name"] == name)
            && matches_options(object, call)
    };
    let objects = cluster.objects.iter();
    let selected: Vec<_> = objects.filter(|object| is_selected(object)).collect();
    if let (Some(name), []) = (name, &selected[..]) {
        return Some(if call.has("--ignore-not-found") {
            Reply::ok()
        } else {
            Reply::error(format!(
                "Error from server (NotFound): {types} \"{name}\" not found"
            ))
        });
    }
    let patch = match verb {
        "get" if name.is_some() => return print(call, selected[0]),
        "get" => return print(call, &json!({"kind": "List", "items": selected})),
        "delete" => json!({"metadata": {"deletionTimestamp": DELETED_AT}}),
        "patch" => serde_yaml::from_str(call.option("-p").unwrap_or(&call.stdin)).ok()?,
        "label" => json!({"metadata": {"labels": key_value_patch(changes)}}),
        _ => json!({"metadata": {"annotations": key_value_patch(changes)}}),
    };
    for object in &mut cluster.objects {
        if is_selected(object) {
            merge(object, &patch);
        }
    }

    cluster.objects.retain(|object| {
        let metadata = &object["metadata"];
        metadata["deletionTimestamp"] != DELETED_AT || metadata["finalizers"].is_array()
    });
    if verb == "delete" && !call.has("--wait=false") && cluster.objects.iter().any(is_selected) {
        return Some(Reply::error("error: timed out waiting for the condition"));
    }
    Some(Reply::ok())
}

/// Whether `resource`, such as `pods`, `pv` or `volumes.longhorn.io`, names the object's kind.
fn has_type(object: &Value, resource: &str) -> bool {
    let kind = object["kind"].as_str().unwrap().to_lowercase();
    match resource.to_lowercase().split('.').next().unwrap() {
        "pv" => kind == "persistentvolume",
        "pvc" => kind == "persistentvolumeclaim",
        resource => resource == kind || resource.strip_suffix('s') == Some(&kind),
    }
}

/// Whether the object matches the call's namespace and selectors. A term is `KEY=VALUE`, `LABEL`,
/// `!LABEL`, `FIELD!=VALUE`, or a whole selector `LABEL in (VALUE,...)`.
fn matches_options(object: &Value, call: &Call) -> bool {
    let terms = |options: &[&str]| {
        let selectors = options.iter().flat_map(|option| call.options(option));
        let terms = selectors.flat_map(|selector| {
            let is_set = selector.contains(" in (");
            selector.split(move |character| character == ',' && !is_set)
        });
        terms.filter(|term| !term.is_empty()).collect::<Vec<_>>()
    };
    let labels = &object["metadata"]["labels"];
    let has_label = |term: &&str| match term.split_once('=') {
        Some((key, value)) => labels[key] == value,
        None => match term.split_once(" in (") {
            Some((key, values)) => values.split([',', ')']).any(|value| labels[key] == value),
            None => labels.get(term.trim_start_matches('!')).is_some() != term.starts_with('!'),
        },
    };
    let has_field = |term: &&str| {
        let (path, value) = term.split_once('=').unwrap();
        let actual = jsonpath::render(&format!("{{.{}}}", path.trim_end_matches('!')), object);
        (actual == value) != path.ends_with('!')
    };
    let namespace = object["metadata"]["namespace"].as_str();
    let is_anywhere = call.has("-A") || call.has("--all-namespaces");
    (is_anywhere || namespace.is_none_or(|own| own == call.option("-n").unwrap_or("default")))
        && terms(&["-l", "--selector"]).iter().all(has_label)
        && terms(&["--field-selector"]).iter().all(has_field)
}

fn print(call: &Call, value: &Value) -> Option<Reply> {
    let name_of = |object: &Value| {
        let kind = object["kind"].as_str().unwrap().to_lowercase();
        format!("{kind}/{}", object["metadata"]["name"].as_str().unwrap())
    };
    Some(match call.option("-o").unwrap_or("name") {
        "json" => Reply::lines([format!("{value:#}")]),
        "yaml" => Reply::out(serde_yaml::to_string(value).unwrap()),
        "name" => match value["items"].as_array() {
            Some(items) => Reply::lines(items.iter().map(name_of)),
            None => Reply::lines([name_of(value)]),
        },
        format => Reply::out(jsonpath::render(format.strip_prefix("jsonpath=")?, value)),
    })
}

/// Returns the object that `kubectl create configmap` builds.
fn config_map(call: &Call, name: &str, root: &Root) -> Option<Value> {
    let mut data = Map::new();
    for literal in call.options("--from-literal") {
        let (key, value) = literal.split_once('=')?;
        data.insert(key.to_owned(), value.into());
    }
    for source in call.options("--from-file") {
        let file_name = source.rsplit('/').next()?;
        let (key, path) = source.split_once('=').unwrap_or((file_name, source));
        let text = match path {
            "/dev/stdin" => call.stdin.clone(),
            _ => root.read(path)?,
        };
        data.insert(key.to_owned(), text.into());
    }
    let metadata = json!({"namespace": call.option("-n"), "name": name});
    Some(json!({"kind": "ConfigMap", "metadata": metadata, "data": data}))
}

/// Converts `KEY=VALUE` and `KEY-` to a merge patch.
fn key_value_patch(changes: &[&str]) -> Map<String, Value> {
    let entries = changes.iter().map(|change| match change.split_once('=') {
        Some((key, value)) => (key.to_owned(), value.into()),
        None => (change.trim_end_matches('-').to_owned(), Value::Null),
    });
    entries.collect()
}

/// Applies a JSON merge patch (RFC 7386).
fn merge(target: &mut Value, patch: &Value) {
    let Some(fields) = patch.as_object() else {
        return target.clone_from(patch);
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (key, value) in fields {
        if value.is_null() {
            target.as_object_mut().unwrap().remove(key);
        } else {
            merge(&mut target[key], value);
        }
    }
}
