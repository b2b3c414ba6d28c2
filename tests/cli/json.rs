//! Checks `-o json` output against the schema that `pooldeck schema` prints.

use std::{env, sync::LazyLock};

use serde_json::{Value, json};

use super::support::{CliFleet, eventually, run};

static SCHEMA: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(&run("schema", &[], &env::temp_dir()).stdout).unwrap());

/// Asserts that `document` is the top-level document `name`, with its required fields and no others.
///
/// Field types need no check, because the schema and the output derive from the same structs.
pub fn assert_matches_schema(document: &Value, name: &str) {
    let reference = json!({ "$ref": format!("#/$defs/{name}") });
    assert!(
        SCHEMA["anyOf"].as_array().unwrap().contains(&reference),
        "{name} is not in the schema"
    );
    let (definition, fields) = (&SCHEMA["$defs"][name], document.as_object().unwrap());
    for field in definition["required"].as_array().unwrap() {
        assert!(
            fields.contains_key(field.as_str().unwrap()),
            "{name} lacks {field}: {document}"
        );
    }
    for field in fields.keys() {
        assert!(
            definition["properties"].get(field).is_some(),
            "{name} has an unknown field {field}"
        );
    }
}

/// Scripts depend on these names and types, so a change must be deliberate.
#[test]
fn field_names_and_types_are_stable() {
    fn describe(schema: &Value) -> String {
        let join = |all: &[Value]| all.iter().map(describe).collect::<Vec<_>>().join("|");
        match schema {
            Value::String(name) => name.trim_start_matches("#/$defs/").to_owned(),
            Value::Array(alternatives) => join(alternatives),
            _ => match (schema.get("items"), schema["properties"].as_object()) {
                (Some(items), _) => format!("{}<{}>", describe(&schema["type"]), describe(items)),
                (_, Some(fields)) => {
                    let fields = fields
                        .iter()
                        .map(|(name, field)| format!("{name}: {}", describe(field)));
                    format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
                }
                _ => ["$ref", "anyOf", "oneOf", "const", "enum", "type"]
                    .iter()
                    .find_map(|key| schema.get(key))
                    .map_or_else(|| "any".to_owned(), describe),
            },
        }
    }
    let definitions = SCHEMA["$defs"].as_object().unwrap().iter();
    // A new step adds an action without breaking any script.
    let lines: Vec<_> = definitions
        .filter(|(name, _)| !["Action", "Phase"].contains(&name.as_str()))
        .map(|(name, schema)| format!("{name} = {}", describe(schema)))
        .collect();
    insta::assert_snapshot!(lines.join("\n"));
}

#[test]
fn rejected_command_prints_a_structured_error() {
    let fleet = CliFleet::new(&super::SIZES).probed();
    let document = fleet.json("pool show missing");
    assert_matches_schema(&document, "ErrorsJson");
    assert_eq!(document["errors"][0]["kind"], "not-found");
}

#[test]
fn output_matches_schema() {
    let fleet = CliFleet::new(&super::SIZES).probed();
    let check = |line: &str, name: &str| assert_matches_schema(&fleet.json(line), name);
    let create = "pool create web --cores 16 --memory 64GiB --server s02 s03";
    check(&format!("{create} --plan-only"), "PlanJson");
    check(
        "pool create lab --cores 8 --memory 33GiB --plan-only --accept-less",
        "PlanJson",
    );
    check(&format!("{create} --yes --no-wait"), "OperationJson");
    check("run manual 1", "ManualProcedure");
    check("run show 1 --wait", "OperationJson");
    let script = fleet.run("run manual 1 --script --read-only");
    assert!(
        script
            .stdout
            .contains(include_str!("../../assets/manual-runner.sh")),
        "{script:?}"
    );
    let done = fleet.json("run manual 1 --read-only");
    assert_eq!(done["sections"], serde_json::json!([]), "{done}");
    fleet.await_healthy("web");
    check("inventory enable", "CandidateListJson");
    check(
        concat!(
            "inventory check --inventory ",
            env!("CARGO_MANIFEST_DIR"),
            "/inventory"
        ),
        "InventoryJson",
    );
    check("server list", "ServerListJson");
    check("server show s02", "ServerDetailJson");
    check("server show s05", "ServerDetailJson");
    check("status", "StatusJson");
    check("pool set web --env LAB --plan-only", "SettingsPreviewJson");
    check("pool list", "PoolListJson");
    check("pool show web", "PoolDetailJson");
    check("pool destroy web --plan-only", "PlanJson");
    check("run list", "RunListJson");
    check("timeline", "TimelineJson");
    check("what-if --server s01", "WhatIfJson");
    let history = &fleet.json("timeline --since 1h --pool web")["timeline"];
    let entries = history.as_array().unwrap().iter();
    assert_eq!(
        entries.filter(|it| it["type"] == "run").count(),
        2,
        "expected a confirmation and a result: {history}"
    );
    let future = fleet.json("timeline --since 2999-01-01T00:00:00Z");
    let mut entries = future["timeline"].as_array().unwrap().iter();
    assert!(entries.all(|it| it["ended_at"].is_null()), "{future}");
    for invalid in ["--since yesterday", "--pool typo", "--server typo"] {
        assert_ne!(
            fleet.run(&format!("timeline {invalid}")).code,
            0,
            "{invalid}"
        );
    }
    check("stop", "MessageJson");
    check("resume", "MessageJson");
    check("pool set web --env LAB", "MessageJson");
    check("run show 1", "RunDetailJson");
    check("run logs 1", "RunLogsJson");
    fleet.rack.power_off(&"s04".parse().unwrap());
    let has_alerts = || fleet.json("alert list")["alerts"] != serde_json::json!([]);
    eventually("s04 is reported", || has_alerts().then_some(()));
    check("alert list", "AlertListJson");
    check(
        "server maintain s04 --until 2h --reason disk",
        "MessageJson",
    );
    check("server show s04", "ServerDetailJson");
    assert_eq!(fleet.json("server show s04")["state"], "maintenance");
    assert_eq!(fleet.run("server return s04").code, 0);
    assert_eq!(fleet.run("server return s04").code, 1, "returned twice");
    eventually("s04 is reported", || has_alerts().then_some(()));
    let ack = fleet.run("alert ack s04/unreachable --until 2h --reason known");
    assert_eq!(ack.code, 0, "{ack:?} {:?}", fleet.run("alert list"));
    check("alert list", "AlertListJson");
    check("server show s04", "ServerDetailJson");
}

#[test]
fn wall_feed_matches_schema() {
    use std::io::{BufRead, BufReader};
    let view = tempfile::NamedTempFile::new().unwrap();
    serde_json::to_writer(&view, &crate::wall::view()).unwrap();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    let command = command.args(["wall", "--feed", "--view"]).arg(view.path());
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
    assert!(value["view"].is_object(), "{value}");
    assert_matches_schema(&value, "FeedMessage");
}
