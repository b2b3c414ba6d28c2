//! Reporting and resolving a drain that a PodDisruptionBudget blocks.

use pooldeck_model::Bytes;

use super::support::{CliFleet, eventually};

fn fleet_with_pdb() -> CliFleet {
    with_pdb(CliFleet::new(&super::SIZES).probed())
}

/// Creates pool `web` on s02 and s03 with pods whose PDB allows no disruption.
pub fn with_pdb(fleet: CliFleet) -> CliFleet {
    let created =
        fleet.run("pool create web --cores 16 --memory 64GiB --server s02 s03 --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    fleet.await_healthy("web");
    let requests = (10, Bytes(1 << 20));
    fleet.rack.deploy("web", "db/pg", 4, Some(4), requests);

    // The scheduler would prefer whichever worker has no CoreDNS pod.
    fleet.rack.cluster("web", |cluster| {
        for pod in &mut cluster.pods {
            if pod.workload == "db/pg" {
                pod.node = Some("s02".to_owned());
            }
        }
    });

    // The captain would reject a plan that was made before it observed the pods.
    eventually("the pods are observed", || {
        let preview = fleet.json("pool resize web --remove s02 --plan-only");
        let blocked = preview["blocked"].to_string();
        blocked.contains("db/pg").then_some(())
    });
    fleet
}

/// Starts removing s02 and returns the run once its drain is blocked.
pub fn start_blocked_drain(fleet: &CliFleet) -> serde_json::Value {
    let run = fleet.json("pool resize web --remove s02 --confirm web --no-wait");
    let id = run["run"]["id"].as_u64().unwrap_or_else(|| panic!("{run}"));
    eventually("the drain is blocked", || {
        let shown = fleet.json(&format!("run show {id}"));
        (shown["blocked"] != serde_json::json!([])).then_some(shown)
    })
}

#[test]
fn resolving_a_blocked_drain_requires_confirmation() {
    let fleet = fleet_with_pdb();
    let run = start_blocked_drain(&fleet);
    let id = run["id"].as_u64().unwrap();
    assert_eq!(run["state"], "blocked");
    let blocked = &run["blocked"][0];
    assert_eq!(blocked["server"], "s02");
    assert_eq!(blocked["on_timeout"], "skip");
    assert_eq!(blocked["pods"][0]["cause"]["name"], "db/pg");
    super::json::assert_matches_schema(&run, "RunDetailJson");

    let shown = fleet.run(&format!("run show {id}"));
    for part in [
        "s02 drain blocked by PDB db/pg since",
        "PDB db/pg allows no disruption (4 of 4 ready)",
        "s02 is uncordoned and stays in its pool",
        // The printed command must refer to the same store.
        "hint: `pooldeck --store sqlite:",
        &format!(" run resolve {id} s02 wait`, or skip, suggest, force, cancel"),
    ] {
        assert!(shown.stdout.contains(part), "{part}: {}", shown.stdout);
    }

    for (line, code, expected) in [
        ("force", 1, "(PDB db/pg): deleted without eviction"),
        ("force --pdb db/x", 1, "no pod on s02"),
        ("cancel", 1, "to cancel run"),
        ("skip --pdb db/pg", 2, "applies only to `force`"),
        ("wait", 1, "add `--yes`"),
        ("wait --read-only", 1, "--read-only"),
        ("force --pdb db/pg --yes", 1, "--confirm 'web s02'"),
        ("force --pdb db/pg --confirm db/pg", 1, "does not match"),
    ] {
        let output = fleet.run(&format!("run resolve {id} s02 {line}"));
        assert_eq!(output.code, code, "{line}: {output:?}");
        assert!(output.stderr.contains(expected), "{line}: {output:?}");
    }

    let waits = fleet.run(&format!("run resolve {id} s02 wait --yes"));
    assert_eq!(waits.code, 0, "{waits:?}");
    let reverted = fleet.run(&format!("run resolve {id} s02 skip --yes"));
    assert_eq!(reverted.code, 0, "{reverted:?}");
    let end = fleet.run(&format!("run show {id} --wait"));
    assert!(end.stdout.contains("s02 stays in its pool"), "{end:?}");
    let run = fleet.json(&format!("run show {id}"));
    super::json::assert_matches_schema(&run, "RunDetailJson");
    let decisions: Vec<&str> = run["decisions"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|it| it["action"].as_str())
        .collect();
    assert_eq!(decisions, ["wait", "skip"]);
    let logs = fleet.run(&format!("run logs {id}")).stdout;
    assert!(logs.contains("s02  resolved by"), "{logs}");
}

#[test]
fn resume_does_not_repeat_what_blocked_the_drain() {
    let fleet = fleet_with_pdb();
    let id = start_blocked_drain(&fleet)["id"].as_u64().unwrap();
    assert_eq!(fleet.run(&format!("run pause {id}")).code, 0);
    fleet.await_store("the attempt has ended", |snapshot| {
        snapshot.runs.values().all(|run| !run.has_active_step())
    });
    fleet.rack.cluster("web", |cluster| cluster.budgets.clear());

    let resumed = fleet.run(&format!("run resume {id} --yes --wait"));
    assert_eq!(resumed.code, 0, "{resumed:?}");
    assert!(resumed.stderr.contains("resumed"), "{resumed:?}");
    for old in ["drain blocked", "paused by"] {
        assert!(!resumed.stderr.contains(old), "{resumed:?}");
    }
}
