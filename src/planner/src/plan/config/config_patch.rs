//! Turns a change of overrides into an edit of a document that only the cluster has.
//!
//! Like `kubectl apply`, the edit sets everything that the new overrides name, reverts what only the
//! old ones name, and keeps the rest. `assets/steps/update-config-map.sh` applies it.

use std::collections::BTreeSet;

use pooldeck_model::pool::overrides::{Overrides, identity};
use serde_json::{Map, Value};

use crate::plan::script::env::{Env, env};

/// Returns the variables that describe the edit. A reverted field gets its value in `generated`, or
/// is removed if it has none there.
///
/// `POOLDECK_PATCH` is a JSON merge patch (RFC 7386). Those replace whole lists, so
/// `POOLDECK_LIST_EDITS` has one line per list, with these tab-separated fields: the dotted path, the
/// items to append as comma-separated JSON, and one substring of the JSON of each item to remove first.
pub(crate) fn between(generated: &Value, old: &Overrides, new: &Overrides) -> Env {
    let mut lists = Vec::new();
    let patch = diff(&[], [generated, &old.0, &new.0], &mut lists);
    env([
        ("PATCH", Value::Object(patch).to_string()),
        ("LIST_EDITS", lists.join("\n")),
    ])
}

fn diff(path: &[&str], objects: [&Value; 3], lists: &mut Vec<String>) -> Map<String, Value> {
    let overrides = objects[1..].iter().filter_map(|it| it.as_object());
    let keys: BTreeSet<&String> = overrides.flat_map(Map::keys).collect();
    let mut patch = Map::new();
    for key in keys {
        let path = [path, &[key]].concat();
        let values @ [generated, old, new] = objects.map(|it| &it[key]);
        match if new.is_null() { old } else { new } {
            Value::Object(_) => {
                let fields = diff(&path, values, lists);
                if !fields.is_empty() {
                    patch.insert(key.clone(), fields.into());
                }
            }
            Value::Array(_) => lists.extend(list_edit(&path, values)),
            _ if new.is_null() => drop(patch.insert(key.clone(), generated.clone())),
            _ => drop(patch.insert(key.clone(), new.clone())),
        }
    }
    patch
}

fn list_edit(path: &[&str], lists: [&Value; 3]) -> Option<String> {
    let [generated, old, new] = lists.map(|it| it.as_array().map_or(&[][..], Vec::as_slice));
    let names = |list: &[Value], item| list.iter().any(|it| identity(it) == identity(item));
    let restored = generated
        .iter()
        .filter(|it| names(old, it) && !names(new, it));
    let appended: Vec<_> = restored.chain(new).map(Value::to_string).collect();
    let pattern = |item: &Value| match item.get("name") {
        Some(name) => format!("\"name\":{name}"),
        None => item.to_string(),
    };
    let removed: BTreeSet<_> = old.iter().chain(new).map(pattern).collect();
    let fields = [path.join("."), appended.join(",")];
    (!removed.is_empty()).then(|| {
        fields
            .into_iter()
            .chain(removed)
            .collect::<Vec<_>>()
            .join("\t")
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn removed_overrides_return_to_the_generated_value_or_disappear() {
        let qps = |value| json!({"name": "qps", "value": value});
        let generated = json!({"a": {"args": [qps("100"), {"name": "burst"}], "size": 1}});
        let old =
            json!({"a": {"args": [qps("5")], "size": 2}, "gates": {"X": true}, "sans": ["x"]});
        let new = json!({"mode": "nftables", "sans": ["y"]});
        let edit = between(&generated, &Overrides(old), &Overrides(new));
        assert_eq!(
            edit["POOLDECK_PATCH"].parse::<Value>().unwrap(),
            json!({"a": {"size": 1}, "gates": {"X": null}, "mode": "nftables"})
        );
        assert_eq!(
            edit["POOLDECK_LIST_EDITS"].lines().collect::<Vec<_>>(),
            [
                &format!("a.args\t{}\t\"name\":\"qps\"", qps("100")),
                "sans\t\"y\"\t\"x\"\t\"y\""
            ]
        );
    }
}
