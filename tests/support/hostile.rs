//! Loads `tests/hostile/objects.json`: Kubernetes objects that a namespace's user or a worker's kubelet
//! can write. The annotation `hostile` of each says who writes it, and what is unusual about it.
//!
//! The user has the namespace `tenant`, and the workers are `s03` and `s04`. Their victims are `s01` and
//! `s02`, which are not in the file. A payload that is executed creates the file `pwned`, and a line
//! that one adds to a script's output has the word `forged`.
//!
//! These abbreviations keep the file small:
//!
//! | Notation | Where | Expands to |
//! |---|---|---|
//! | `{{C*N}}` | A string or key | The character `C`, `N` times |
//! | `{{1..N}}` | A key | `N` entries, each with its number |
//! | `"$copies": N` | An object in an array | `N` copies of the object or of its `"$value"`, in which `{{n}}` is the number |

use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::{Map, Value};

static REPEAT: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\{\{(.)\*(\d+)\}\}").unwrap());
static RANGE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\{\{1\.\.(\d+)\}\}").unwrap());

/// Returns all objects, expanded.
pub fn objects() -> Vec<Value> {
    let file: Vec<Value> = serde_json::from_str(include_str!("../hostile/objects.json")).unwrap();
    expand_array(&file, 0)
}

/// `number` is that of the innermost copy.
fn expand(value: &Value, number: u64) -> Value {
    match value {
        Value::String(text) => expand_text(text, number).into(),
        Value::Array(items) => expand_array(items, number).into(),
        Value::Object(entries) => expand_object(entries, number).into(),
        _ => value.clone(),
    }
}

fn expand_text(text: &str, number: u64) -> String {
    if !text.contains("{{") {
        return text.to_owned();
    }
    let text = text.replace("{{n}}", &number.to_string());
    let repeat = |found: &Captures| found[1].repeat(found[2].parse().unwrap());
    REPEAT.replace_all(&text, repeat).into_owned()
}

fn expand_array(items: &[Value], number: u64) -> Vec<Value> {
    let mut expanded = Vec::new();
    for item in items {
        let Some(copies) = item["$copies"].as_u64() else {
            expanded.push(expand(item, number));
            continue;
        };
        let original = item.get("$value").unwrap_or(item);
        expanded.extend((1..=copies).map(|copy| expand(original, copy)));
    }
    expanded
}

fn expand_object(entries: &Map<String, Value>, number: u64) -> Map<String, Value> {
    let mut expanded = Map::new();
    for (key, value) in entries.iter().filter(|(key, _)| *key != "$copies") {
        let key = expand_text(key, number);
        let value = expand(value, number);
        let Some(range) = key.contains("{{").then(|| RANGE.captures(&key)).flatten() else {
            expanded.insert(key, value);
            continue;
        };
        for entry in 1..=range[1].parse::<u32>().unwrap() {
            expanded.insert(key.replace(&range[0], &entry.to_string()), value.clone());
        }
    }
    expanded
}
