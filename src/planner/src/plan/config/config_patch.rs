//! Turns a change of overrides into an edit of a document that only the cluster has.
//!
//! Like `kubectl apply`, the edit sets everything that the new overrides name, reverts what only the
//! old ones name, and keeps the rest. `assets/steps/rollout/update-config-map.sh` applies it.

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
    let patch = diff(&[], generated, &old.0, &new.0, &mut lists);
    env([
        ("PATCH", Value::Object(patch).to_string()),
        ("LIST_EDITS", lists.join("\n")),
    ])
}

/// Returns the merge patch for the object at `path`, and appends the edits of its lists to `lists`.
fn diff(
    path: &[&str],
    generated: &Value,
    old: &Value,
    new: &Value,
    lists: &mut Vec<String>,
) -> Map<String, Value> {
    let overrides = [old, new].into_iter().filter_map(Value::as_object);
    let keys: BTreeSet<&String> = overrides.flat_map(Map::keys).collect();

    let mut patch = Map::new();
    for key in keys {
        let path = [path, &[key]].concat();
        let generated = &generated[key];
        let old = &old[key];
        let new = &new[key];

        let overridden = if new.is_null() { old } else { new };
        match overridden {
            Value::Object(_) => {
                let fields = diff(&path, generated, old, new, lists);
                if !fields.is_empty() {
                    patch.insert(key.clone(), fields.into());
                }
            }
            Value::Array(_) => {
                lists.extend(list_edit(&path, items(generated), items(old), items(new)));
            }
            _ => {
                // A field that is not generated is null here, which a merge patch removes.
                let value = if new.is_null() { generated } else { new };
                patch.insert(key.clone(), value.clone());
            }
        }
    }
    patch
}

/// Returns the line of `POOLDECK_LIST_EDITS` for the list at `path`, unless no override has an item.
fn list_edit(path: &[&str], generated: &[Value], old: &[Value], new: &[Value]) -> Option<String> {
    // The new items are removed too, so that appending them creates no duplicates.
    let removed: BTreeSet<_> = old.iter().chain(new).map(removal_pattern).collect();
    if removed.is_empty() {
        return None;
    }

    let restored = generated
        .iter()
        .filter(|item| has_item(old, item) && !has_item(new, item));
    let appended: Vec<_> = restored.chain(new).map(Value::to_string).collect();

    let mut fields = vec![path.join("."), appended.join(",")];
    fields.extend(removed);
    Some(fields.join("\t"))
}

/// Returns the items of a list, and none for any other value.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn has_item(list: &[Value], item: &Value) -> bool {
    list.iter().any(|other| identity(other) == identity(item))
}

/// Returns the substring by which the script finds an item: its name, or else all of its JSON.
fn removal_pattern(item: &Value) -> String {
    match item.get("name") {
        Some(name) => format!("\"name\":{name}"),
        None => item.to_string(),
    }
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
