//! Tests `drain.sh` against a fake kubectl: PDB reporting, PDB overrides and consent to data loss.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use pooldeck::{
    model::{
        ErrorKind,
        script_output::{RecordTag, diagnose, records},
    },
    run::BlockedPod,
};

/// The PDBs db/pg and db/all block pg-1, db/pg blocks pg-2, and nothing blocks shop-1.
const FAKE_KUBECTL: &str = r#"
k() {
    case "$*" in
        "create --raw "*) body=$(cat)
            case $body in
                *shop-1*) return 0 ;;
                *busy-1*) echo "Error from server (TooManyRequests): the server has received too many requests"; return 1 ;;
            esac
            echo "Error from server (TooManyRequests): Cannot evict pod as it would violate the pod's disruption budget."
            return 1 ;;
        "delete --raw "*) echo "$* $(cat)" >>"$LOG" ;;
        "get pdb "*) printf 'pg 1 2 app=pg,\nall 1 2 tier in (db),\n' ;;
        "get pod "*"app=pg "*pg-[12]*) echo pod/x ;;
        "get pod "*"tier in (db) "*pg-1*) echo pod/x ;;
    esac
}
"#;

/// Evicts four pods with the given PDBs overridden.
fn drain(overridden: &str) -> (String, String) {
    let pods = "printf '%s\\n' 'db pg-1 u1 evict StatefulSet pg' 'db pg-2 u2 evict StatefulSet pg' \
         'web shop-1 u3 evict ReplicaSet shop-5d9f' 'web busy-1 u4 evict ReplicaSet busy' | evict_all";
    run(pods, ("POOLDECK_OVERRIDE", overridden))
}

/// Runs `command` with the script's functions loaded. Returns its output and the logged kubectl
/// calls.
fn run(command: &str, (key, value): (&str, &str)) -> (String, String) {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("deleted");
    let script = [
        include_str!("../../assets/steps/lib.sh"),
        include_str!("../../assets/steps/cleanup-lib.sh"),
        include_str!("../../assets/steps/drain.sh"),
        FAKE_KUBECTL,
        command,
    ];
    let mut shell = Command::new("sh")
        .env("LOG", &log)
        .env(key, value)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = shell.stdin.take().unwrap();
    input.write_all(script.join("\n").as_bytes()).unwrap();
    drop(input);
    let output = shell.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let deleted = std::fs::read_to_string(log).unwrap_or_default();
    (String::from_utf8(text).unwrap(), deleted)
}

#[test]
fn blocked_pods_are_reported_and_not_deleted() {
    let (text, deleted) = drain("");
    assert_eq!(deleted, "");
    let blocked = BlockedPod::parse_all(&text);
    let all: Vec<(&str, &str, &str)> = blocked
        .iter()
        .map(|it| (it.pod.as_str(), it.budget.as_str(), it.owner.as_str()))
        .collect();
    let owner = "StatefulSet pg";
    assert_eq!(
        all,
        [
            ("db/pg-1", "db/pg", owner),
            ("db/pg-1", "db/all", owner),
            ("db/pg-2", "db/pg", owner)
        ],
        "{text}"
    );
    assert_eq!((blocked[0].ready, blocked[0].all), (1, 2));
    assert!(text.contains("web/shop-1 evicted"), "{text}");
    assert!(
        text.contains("web/busy-1 not evicted: the API server is busy"),
        "{text}"
    );
}

#[test]
fn pod_is_deleted_only_if_all_its_pdbs_are_overridden() {
    let (text, deleted) = drain("db/pg");
    assert_eq!(
        deleted,
        "delete --raw /api/v1/namespaces/db/pods/pg-2 -f - \
         {\"apiVersion\":\"v1\",\"kind\":\"DeleteOptions\",\"preconditions\":{\"uid\":\"u2\"}}\n"
    );
    assert!(text.contains("db/pg-2 deleted: PDB overridden"), "{text}");
    assert!(text.contains("db/pg-1 not evicted: PDB db/all"), "{text}");
    let (_, both) = drain("db/all db/pg");
    assert_eq!(both.lines().count(), 2, "{both}");
    // Similar names, wildcards and API throttling do not override a PDB.
    for other in ["db/pg2 db/p", "web/busy *"] {
        assert_eq!(drain(other).1, "", "{other}");
    }
}

#[test]
fn data_loss_requires_consent_per_workload() {
    let pods = "printf '%s\\n' 'cache redis-0 u1 local StatefulSet redis' 'web shop-1 u2 local ReplicaSet shop-5d9f 5d9f' \
         'ops backup-1 u3 local Job backup-29391040' 'debug shell u4 bare Pod shell' 'web api-1 u5 evict ReplicaSet api-77 77' \
         | resolve_workloads | unconfirmed_pods";
    let refused = |may_lose| {
        let (text, _) = run(pods, ("POOLDECK_MAY_LOSE", may_lose));
        let name = |line: &str| line.split(" not evicted: ").next().unwrap().to_owned();
        records(&text, RecordTag::Pod).map(name).collect::<Vec<_>>()
    };
    let all = ["cache/redis-0", "web/shop-1", "ops/backup-1", "debug/shell"];
    assert_eq!(refused(""), all);
    assert_eq!(
        refused("cache/StatefulSet/red web/ReplicaSet/shop-5d9f shell"),
        all
    );
    assert_eq!(
        refused("web/Deployment/shop debug/Pod/shell"),
        ["cache/redis-0", "ops/backup-1"]
    );
    assert!(
        refused("cache/StatefulSet/redis debug/Pod/shell ops/CronJob/backup web/Deployment/shop")
            .is_empty()
    );
    assert!(refused("*").is_empty());
}

#[test]
fn empty_dir_consent_does_not_cover_local_volumes() {
    let pods = "printf '%s\\n' 'db pg-0 u1 volume StatefulSet pg' 'db pg-1 u2 local StatefulSet pg' | resolve_workloads | unconfirmed_pods";
    let refused = |may_lose| run(pods, ("POOLDECK_MAY_LOSE", may_lose)).0;
    let volume = "::pod:: db/pg-0 not evicted: it uses a node-local PersistentVolume\n";
    assert_eq!(refused("db/StatefulSet/pg"), volume);
    assert_eq!(
        refused("db/StatefulSet/pg/volume"),
        "::pod:: db/pg-1 not evicted: it has local data (emptyDir or hostPath)\n"
    );
    assert_eq!(refused("db/StatefulSet/pg db/StatefulSet/pg/volume"), "");
    assert_eq!(refused("*"), "");
}

#[test]
fn nothing_is_evicted_if_volumes_cannot_be_listed() {
    let api = "require_same_node() { :; }; deadline() { say 9999999999; }; uptime_seconds() { say 1; }; \
         pods() { say 'web shop-1 u3 evict ReplicaSet shop'; }; k() { say \"$*\" >>\"$LOG\"; return 1; }; apply";
    let (text, calls) = run(api, ("POOLDECK_NODE", "s09"));
    assert!(
        text.contains("::error:: failed to list PersistentVolumes"),
        "{text}"
    );
    assert!(
        calls.starts_with("get pv ") && !calls.contains("create"),
        "{calls}"
    );
}

#[test]
fn waiting_for_termination_or_a_pdb_is_not_an_error() {
    // Each reading of the clock advances it by 20 seconds.
    let script = r#"require_same_node() { :; }; local_claims() { :; }; cordon_time() { say never; }
        deadline() { say 9999999999; }; uptime_seconds() { seq 20 >>"$LOG"; wc -l <"$LOG"; }
        pods() { say "$POD"; }; POOLDECK_NODE=s09; apply"#;
    for (pod, kind) in [
        (
            "web shop-1 u terminating Deployment shop",
            ErrorKind::InProgress,
        ),
        ("db pg-1 u evict StatefulSet pg", ErrorKind::InProgress),
        ("web busy-1 u evict Deployment busy", ErrorKind::StepFailed),
    ] {
        let (text, _) = run(script, ("POD", pod));
        assert_eq!(diagnose(&text).kind, kind, "{text}");
    }
}
