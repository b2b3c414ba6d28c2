
use serde_json::{Value, json};

use super::*;

fn make_volume(kind: &str, terms: &Value, phase: &str) -> CachedVolume {
    let spec = json!({
        kind: {"path": "/srv/data", "driver": "d", "volumeHandle": "v"},
        "claimRef": {"namespace": "db", "name": "data-pg-0"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
    });
    let all = json!({"metadata": {"name": "pv"}, "spec": spec, "status": {"phase": phase}});
    summarize_volume(&serde_json::from_value(all).unwrap())
}

fn term(key: &str, values: &[&str]) -> Value {
    json!({"matchExpressions": [{"key": key, "operator": "In", "values": values}]})
}

#[test]
fn volume_is_local_only_when_pinned_to_one_node() {
    let mut both = term("topology.kubernetes.io/zone", &["a"]);
    let own = json!({"key": "topology.topolvm.io/node", "operator": "In", "values": ["s09"]});
    both["matchExpressions"].as_array_mut().unwrap().push(own);
    let mut other = term("kubernetes.io/hostname", &["s09"]);
    other["matchExpressions"][0]["operator"] = json!("NotIn");
    for (kind, terms, expected) in [
        ("hostPath", json!([]), true),
        (
            "local",
            json!([term("kubernetes.io/hostname", &["s09"])]),
            true,
        ),
        ("csi", json!([term("openebs.io/nodename", &["s09"])]), true),
        ("csi", json!([both]), true),
        ("csi", json!([]), false),
        ("csi", json!([other]), false),
        (
            "csi",
            json!([term("topology.kubernetes.io/zone", &["a"])]),
            false,
        ),
        (
            "csi",
            json!([term("openebs.io/csi-node", &["mayastor"])]),
            false,
        ),
        (
            "csi",
            json!([term("linbit.com/hostname", &["s08", "s09"])]),
            false,
        ),
        (
            "csi",
            json!([
                term("linbit.com/hostname", &["s08"]),
                term("linbit.com/hostname", &["s09"])
            ]),
            false,
        ),
    ] {
        let volume = make_volume(kind, &terms, "Bound");
        assert_eq!(volume.is_local_to("s09"), expected, "{kind} {terms}");
    }
}

#[test]
fn unused_includes_terminating_pods_and_unpinned_host_paths() {
    let pods_deleted_at = |deleted: Option<&str>| {
        let owner = json!([{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "pg", "uid": "1", "controller": true}]);
        let meta = json!({"namespace": "db", "name": "pg-0", "deletionTimestamp": deleted, "ownerReferences": owner});
        let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data-pg-0"}}]);
        let spec = json!({"nodeName": "s09", "containers": [], "volumes": volumes});
        let pod = serde_json::from_value(json!({"metadata": meta, "spec": spec})).unwrap();
        BTreeMap::from([("db/pg-0".to_owned(), super::super::pod::summarize_pod(&pod))])
    };
    let ready = NodeStatus {
        ready: true,
        ..NodeStatus::default()
    };
    let nodes = ["s09", "s10"]
        .map(|name| (name.to_owned(), ready.clone()))
        .into();
    let own = json!([term("kubernetes.io/hostname", &["s09"])]);
    for (pods, kind, terms, expected) in [
        (pods_deleted_at(None), "local", &own, vec![]),
        (
            pods_deleted_at(Some("2026-12-24T02:00:00Z")),
            "local",
            &own,
            vec!["s09"],
        ),
        (BTreeMap::new(), "hostPath", &json!([]), vec!["s09", "s10"]),
    ] {
        let volumes = BTreeMap::from([("pv".to_owned(), make_volume(kind, terms, "Bound"))]);
        let found = unused(&pods, &by_claim(&volumes), &nodes);
        assert_eq!(
            found.into_iter().map(|(node, _)| node).collect::<Vec<_>>(),
            expected
        );
    }
}

#[test]
fn released_volume_has_no_claim() {
    let bound = |phase| {
        let all = BTreeMap::from([("pv".to_owned(), make_volume("local", &json!([]), phase))]);
        by_claim(&all).contains_key("db/data-pg-0")
    };
    assert!(bound("Bound") && !bound("Released"));
}

#[test]
fn claims_include_ephemeral_volumes() {
    let pod = json!({
        "metadata": {"namespace": "db", "name": "pg-0"},
        "spec": {"containers": [], "volumes": [
            {"name": "data", "persistentVolumeClaim": {"claimName": "data-pg-0"}},
            {"name": "scratch", "ephemeral": {}},
            {"name": "tmp", "emptyDir": {}},
        ]}
    });
    let pod = serde_json::from_value(pod).unwrap();
    assert_eq!(claims(&pod), ["db/data-pg-0", "db/pg-0-scratch"]);
}

#[test]
fn writable_host_directory_is_local_data() {
    let loses = |kind: &str, read_only: bool| {
        let spec = json!({
            "volumes": [{"name": "v", "hostPath": {"path": "/srv/pg", "type": kind}}],
            "containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/d", "readOnly": read_only}]}],
        });
        has_local_data(&serde_json::from_value(spec).unwrap())
    };
    assert!(loses("", false) && loses("DirectoryOrCreate", false));
    assert!(!loses("", true) && !loses("Socket", false));
}
