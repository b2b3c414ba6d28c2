//! `what-if --remove` and `--reboot`, for a cluster that is not a pool.

use std::{fs, path::Path};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    json::assert_matches_schema,
    support::{CliOutput, run},
};

/// Valid in Kubernetes, but too long for a DNS label.
const NODE: &str = "gke-production-europe-west4-general-purpose-preemptible-pool-0a1b2c3d-wxyz";

fn node(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
        "status": {
            "allocatable": {"cpu": "4", "memory": "8Gi", "pods": "110"},
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    })
}

/// Returns a controller, and one Ready pod of it on each of `nodes`.
fn workload(api_version: &str, kind: &str, name: &str, nodes: &[&str]) -> Vec<Value> {
    let containers = json!([{"name": "main", "image": name}]);
    let owner = json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": name, "controller": true});

    let mut objects = vec![json!({
        "apiVersion": api_version, "kind": kind,
        "metadata": {"namespace": "shop", "name": name, "uid": name},
        "spec": {"backoffLimit": 0, "template": {"spec": {"containers": containers}}},
    })];
    for (index, node) in nodes.iter().enumerate() {
        objects.push(json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"namespace": "shop", "name": format!("{name}-{index}"), "ownerReferences": [owner]},
            "spec": {"nodeName": node, "containers": containers},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        }));
    }
    objects
}

/// Returns a directory with `cluster.yaml`, in which `NODE` has a Job without retries.
fn directory() -> TempDir {
    let items = [
        vec![node(NODE), node("w2"), node("w3")],
        workload("apps/v1", "ReplicaSet", "page", &[NODE, "w2"]),
        workload("batch/v1", "Job", "import", &[NODE]),
    ];
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items.concat()});

    let dir = tempfile::tempdir().unwrap();
    let yaml = serde_yaml::to_string(&list).unwrap();
    fs::write(dir.path().join("cluster.yaml"), yaml).unwrap();
    dir
}

fn what_if(arguments: &str, dir: &Path) -> CliOutput {
    run(&format!("what-if {arguments}"), &[], dir)
}

#[test]
fn objects_show_verdicts_consent_and_gaps_without_a_store() {
    let dir = directory();
    let preview = |arguments: &str| {
        let output = what_if(
            &format!("--objects cluster.yaml {arguments} -o json"),
            dir.path(),
        );
        let preview: Value = serde_json::from_str(&output.stdout).unwrap();
        assert_matches_schema(&preview, "NodePreviewJson");
        preview
    };

    let harmful = preview(&format!("--remove {NODE}"));
    assert_eq!(harmful["workloads"][0]["result"], "job-fails", "{harmful}");
    assert_eq!(harmful["workloads"][1]["verdict"], "ok", "{harmful}");
    assert!(harmful["consent_reason"].is_string(), "{harmful}");
    assert!(harmful["scale_down_blocker"].is_string(), "{harmful}");

    let harmless = preview("--reboot w2");
    assert_eq!(harmless["consent_reason"], Value::Null, "{harmless}");
    assert_eq!(harmless["scale_down_blocker"], Value::Null, "{harmless}");

    let text = what_if("--objects cluster.yaml --reboot w2", dir.path()).stdout;
    for once in [
        "dry runs of new pods",
        "poddisruptionbudgets",
        "✓ shop/page",
    ] {
        assert_eq!(text.matches(once).count(), 1, "{once}: {text}");
    }

    // The directory is also `HOME`, where a store would be created.
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn errors_name_their_cause() {
    let dir = directory();
    fs::write(dir.path().join("cut.json"), r#"{"items": ["#).unwrap();

    for (arguments, code, expected) in [
        ("--objects cluster.yaml --remove w9", 1, "w2, w3"),
        ("--objects cut.json --remove w2", 2, "line 1"),
        ("--kubeconfig missing --remove w2", 1, "failed to load"),
        ("--objects cluster.yaml", 2, "--remove"),
        ("--remove w2", 2, "--kubeconfig"),
        ("--objects a --remove w2 --reboot w2", 2, "cannot be used"),
        (
            "--objects a --kubeconfig b --remove w2",
            2,
            "cannot be used",
        ),
        ("--objects a --server w2", 2, "cannot be used"),
    ] {
        let output = what_if(arguments, dir.path());
        assert_eq!(output.code, code, "{arguments}: {output:?}");
        assert!(output.stderr.contains(expected), "{arguments}: {output:?}");
    }
}
