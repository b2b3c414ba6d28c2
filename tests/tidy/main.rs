//! Structural checks on the source tree. Each rule is also run on a sample that violates it.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod documents;
mod rules;
mod shell;
mod suggestions;

use pooldeck_external::ssh::scripts;
use pooldeck_planner::plan::Action;

use self::rules::{
    Files, captain_cycles, embedded, engine_special_cases, forbidden_imports, ignored_tests,
    impure, missing_module_docs, read, stale_patches,
};

#[test]
fn modules_import_only_allowed_layers() {
    let bad = sample(
        "src/planner/src/plan/deep/step.rs",
        "use crate::{steps::{Action, ssh}, ops};\nfn f() { crate::tui::draw() }",
    );
    assert_eq!(
        forbidden_imports(&bad).len(),
        2,
        "{:?}",
        forbidden_imports(&bad)
    );
    let via_super = sample("src/planner/src/plan/mod.rs", "use super::ops::Resize;");
    assert_eq!(
        forbidden_imports(&via_super),
        ["src/planner/src/plan/mod.rs: `plan` must not import `ops`"]
    );
    let upwards = sample("src/tui/src/app.rs", "use crate::{theme, wall};");
    assert_eq!(forbidden_imports(&upwards).len(), 1);
    let unlisted = sample("src/state/src/kitchen/mod.rs", "");
    assert_eq!(
        forbidden_imports(&unlisted),
        ["src/state/src/kitchen/mod.rs: `kitchen` is not listed in LAYERS"]
    );
    let good = "use super::tui;\nuse crate::{store, run::{self, tui}}; // crate::ssh\n#[cfg(test)]\nmod tests { use crate::sim::Rack; }";
    assert!(forbidden_imports(&sample("src/state/src/store/deep/x.rs", good)).is_empty());

    assert_none(&forbidden_imports(&read("src", &["rs"])));
}

#[test]
fn engine_is_independent_of_operations_and_steps() {
    let bad = "matches!(request, Request::Destroy(_));\nAction::Drain;\nplan.summary.incoming;";
    assert_eq!(
        engine_special_cases(&sample("src/state/src/run/a.rs", bad)).len(),
        3
    );
    assert!(engine_special_cases(&sample("src/planner/src/ops/a.rs", bad)).is_empty());

    assert_none(&engine_special_cases(&read("src", &["rs"])));
}

#[test]
fn captain_has_no_import_cycle() {
    let mut bad = sample("src/captain/src/a.rs", "use crate::{runs::b::B};");
    bad.extend(sample("src/captain/src/runs/b.rs", "use crate::a::A;"));
    assert_eq!(captain_cycles(&bad), ["a", "runs/b"]);

    assert_none(&captain_cycles(&read("src", &["rs"])));
}

#[test]
fn only_slow_simulations_are_ignored() {
    let bad = concat!("#[test]\n#[ign", "ore = \"flaky\"]\nfn x() {}");
    assert_eq!(
        ignored_tests(&sample("tests/a.rs", bad)),
        ["tests/a.rs:2: ignored test"]
    );

    let slow = bad.replace("flaky", "slow; .ci/run runs it");
    assert_none(&ignored_tests(&sample("tests/sim/a.rs", &slow)));
    assert_eq!(ignored_tests(&sample("tests/ui/a.rs", &slow)).len(), 1);
    assert_eq!(ignored_tests(&sample("tests/sim/a.rs", bad)).len(), 1);

    assert_none(&ignored_tests(&rust_sources()));
}

#[test]
fn pure_modules_do_no_io() {
    let bad =
        "use std::time::{Duration, Instant};\nuse jiff::Timestamp;\nfn f() { Timestamp::now(); }";
    assert_eq!(impure(&sample("src/planner/src/plan/a.rs", bad)).len(), 2);
    assert!(impure(&sample("src/state/src/store/a.rs", bad)).is_empty());
    let file = "use std::{collections::BTreeMap, fs};";
    assert_eq!(impure(&sample("src/state/src/run/a.rs", file)).len(), 1);
    assert!(impure(&sample("src/model/src/inventory/a.rs", file)).is_empty());

    assert_none(&impure(&read("src", &["rs"])));
}

/// Any other would forward what the user's configuration enables, such as Kerberos tickets.
#[test]
fn one_function_creates_every_ssh_command() {
    let sources = read("src", &["rs"]);
    let callers: Vec<_> = sources
        .iter()
        .flat_map(|(path, text)| text.matches(r#"new("ssh")"#).map(move |_| path.as_str()))
        .collect();
    assert_eq!(callers, ["src/external/src/ssh/connection.rs"]);
}

#[test]
fn every_file_has_a_module_doc() {
    let bad = sample("src/a.rs", "\n//! Late.");
    assert_eq!(missing_module_docs(&bad), ["src/a.rs: missing module doc"]);

    assert_none(&missing_module_docs(&rust_sources()));
}

#[test]
fn every_script_is_embedded_and_every_action_has_one() {
    let none_embedded = embedded(
        &sample("assets/steps/node/new.sh", "x"),
        |_| None,
        &[Action::Join],
    );
    assert_eq!(
        none_embedded,
        [
            "assets/steps/node/new.sh: is not embedded",
            "assets/steps/*/join.sh: an action needs it"
        ]
    );
    let stale = embedded(
        &sample("assets/steps/provision/join.sh", "x"),
        |_| Some("y"),
        &[Action::Join],
    );
    assert_eq!(stale, ["assets/steps/provision/join.sh: is not embedded"]);

    let mut scripted = Action::ALL.to_vec();
    scripted.retain(|action| action.cluster_step().is_none());
    assert_none(&embedded(
        &read("assets/steps", &shell::EXTENSIONS),
        scripts::file,
        &scripted,
    ));
    let sources: String = read("src", &["rs"]).into_values().collect();
    for path in read("assets", &["sh"])
        .keys()
        .filter(|path| !path.starts_with("assets/steps/"))
    {
        assert!(sources.contains(path), "{path}: is not embedded");
    }
}

#[test]
fn mutant_patches_still_apply() {
    let patch = "diff --git a/src/a.rs b/src/a.rs\n--- a/src/a.rs\n+++ b/src/a.rs\n@@ -1,3 +1,3 @@ fn f()\n one\n-two\n+2\n three\n";
    let patches = sample("tests/sim/mutants/a.patch", patch);
    assert!(stale_patches(&patches, &sample("src/a.rs", "zero\none\ntwo\nthree")).is_empty());
    assert_eq!(
        stale_patches(&patches, &sample("src/a.rs", "one\n2\nthree")),
        ["tests/sim/mutants/a.patch: no longer applies to src/a.rs"]
    );

    let patches = read("tests/sim/mutants", &["patch"]);
    assert!(!patches.is_empty());
    assert_none(&stale_patches(&patches, &read("src", &["rs"])));
}

fn rust_sources() -> Files {
    let folders = ["src", "tests", "benches"];
    folders
        .iter()
        .flat_map(|folder| read(folder, &["rs"]))
        .collect()
}

fn sample(path: &str, text: &str) -> Files {
    Files::from([(path.to_owned(), text.to_owned())])
}

fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}
