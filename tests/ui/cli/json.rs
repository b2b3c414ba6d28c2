//! Checks `-o json` output against the published schema.

use std::collections::BTreeMap;

use serde_json::Value;

use super::support::CliFleet;

type Page = BTreeMap<String, BTreeMap<String, String>>;

fn page() -> Page {
    let mut page = Page::new();
    let mut section = String::new();
    for line in include_str!("../../../assets/json.md").lines() {
        if let Some(name) = line.strip_prefix("## ") {
            name.clone_into(&mut section);
        } else if let Some((base, _)) = line
            .strip_prefix("The fields of `")
            .and_then(|rest| rest.split_once('`'))
        {
            let base = page[base].clone();
            page.insert(section.clone(), base);
        } else if let Some((field, rest)) = line
            .strip_prefix("| `")
            .and_then(|rest| rest.split_once("` | "))
        {
            let (kind, _) = rest.split_once(" |").unwrap();
            let fields = page.entry(section.clone()).or_default();
            fields.insert(field.to_owned(), kind.to_owned());
        }
    }
    page
}

fn wrong(page: &Page, value: &Value, kind: &str, path: &str) -> Vec<String> {
    let is = |so: bool| {
        let text = format!("{path}: {value} is no {kind}");
        if so { Vec::new() } else { vec![text] }
    };
    if let Some(kind) = kind.strip_suffix('?') {
        let known = !value.is_null();
        return if known {
            wrong(page, value, kind, path)
        } else {
            Vec::new()
        };
    }
    if let Some(each) = kind
        .strip_prefix('[')
        .and_then(|kind| kind.strip_suffix(']'))
    {
        let Some(values) = value.as_array() else {
            return is(false);
        };
        let of_each = values
            .iter()
            .map(|value| wrong(page, value, each, &format!("{path}[]")));
        return of_each.flatten().collect();
    }
    match kind {
        "text" => is(value.is_string()),
        "number" => is(value.is_number()),
        "bool" => is(value.is_boolean()),
        "any" => is(!value.is_null()),
        "time" => is(value
            .as_str()
            .is_some_and(|text| text.parse::<jiff::Timestamp>().is_ok())),
        section => fields(page, value, section, path),
    }
}

fn fields(page: &Page, value: &Value, section: &str, path: &str) -> Vec<String> {
    let Some(wanted) = page.get(section) else {
        return vec![format!("{path}: the page has no section `{section}`")];
    };
    let Some(found) = value.as_object() else {
        return vec![format!("{path}: {value} is no {section}")];
    };
    let unnamed = found.keys().filter(|key| !wanted.contains_key(*key));
    let mut all: Vec<String> = unnamed
        .map(|key| format!("{path}.{key}: the page does not name it"))
        .collect();
    for (field, kind) in wanted {
        let path = format!("{path}.{field}");
        match found.get(field) {
            None => all.push(format!("{path}: it is missing")),
            Some(value) => all.extend(wrong(page, value, kind, &path)),
        }
    }
    all
}

pub fn assert_matches_schema(document: &Value, section: &str) {
    let found = wrong(&page(), document, section, section);
    assert_eq!(found, Vec::<String>::new());
}

#[test]
fn output_matches_schema() {
    let page = page();
    let fleet = CliFleet::new(&super::SIZES).probed();
    let check = |line: &str, section: &str| {
        let found = wrong(&page, &fleet.json(line), section, section);
        assert_eq!(found, Vec::<String>::new(), "{line}");
    };
    let create = "pool create web --cores 16 --memory 64GiB --server s02 s03";
    check(&format!("{create} --plan-only"), "plan");
    check(
        "pool create lab --cores 8 --memory 33GiB --plan-only --accept-less",
        "plan",
    );
    check(&format!("{create} --yes --no-wait"), "accepted");
    check("run by-hand 1", "run by-hand");
    check("run show 1 --wait", "accepted");
    let done = fleet.json("run by-hand 1 --read-only");
    assert_eq!(done["sections"], serde_json::json!([]), "{done}");
    fleet.await_healthy("web");
    check("inventory offer", "inventory offer");
    check("server list", "server list");
    check("server show s02", "server show");
    check("server show s05", "server show");
    check("pool list", "pool list");
    check("pool show web", "pool show");
    check("pool destroy web --plan-only", "plan");
    check("run list", "run list");
    check("run history", "run history");
    let history = &fleet.json("run history")["history"];
    assert_eq!(
        history.as_array().map(Vec::len),
        Some(2),
        "a confirmation and an end: {history}"
    );
    check("stop", "written down");
    check("stop --clear", "written down");
    check("pool set web --env LAB", "written down");
    check("run show 1", "run show");
    check("run logs 1", "run logs");
    fleet.rack.power_off(&"s04".parse().unwrap());
    let has_problems = || fleet.json("problem list")["problems"] != serde_json::json!([]);
    while !has_problems() {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    check("problem list", "problem list");
    check(
        "server maintain s04 --until 2h --reason disk",
        "written down",
    );
    check("server show s04", "server show");
    assert_eq!(fleet.json("server show s04")["state"], "maintenance");
    assert_eq!(fleet.run("server return s04").code, 0);
    assert_eq!(fleet.run("server return s04").code, 1, "returned twice");
    while !has_problems() {
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    let ack = fleet.run("problem ack s04/no-ssh --until 2h --reason known");
    assert_eq!(ack.code, 0, "{ack:?} {:?}", fleet.run("problem list"));
    check("problem list", "problem list");
    check("server show s04", "server show");
}

#[test]
fn wall_feed_matches_schema() {
    use std::io::{BufRead, BufReader};
    let view = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/deck/wall/view-1.json");
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    let command = command.args(["wall", "--feed", "--view", view]);
    let mut child = command
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    out.read_line(&mut line).unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    let value: Value = serde_json::from_str(&line).unwrap();
    let found = wrong(&page(), &value, "wall --feed", "wall --feed");
    assert_eq!(found, Vec::<String>::new());
}
