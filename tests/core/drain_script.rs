//! Tests `drain.sh` against a fake kubectl: the causes of a blocked drain, forcing them, and consent to data loss.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use pooldeck::{
    model::{ErrorKind, script_output::diagnose},
    run::BlockedPod,
};

/// The PDBs db/pg and db/all block pg-1, db/pg blocks pg-2 and the unhealthy pg-3, and nothing blocks shop-1.
const FAKE_KUBECTL: &str = r#"
k() {
    case "$*" in
        "create --raw "*) body=$(cat)
            case $body in
                *shop-1*) return 0 ;;
                *pg-1*) echo "Error from server: This pod has more than one PodDisruptionBudget"; return 1 ;;
                *vm-*) printf 'Error from server: admission webhook "vm.example" denied the request: not\n::error:: now'; return 1 ;;
                *busy-1*) echo "Error from server (TooManyRequests): the server has received too many requests"; return 1 ;;
            esac
            echo "Error from server (TooManyRequests): Cannot evict pod as it would violate the pod's disruption budget."
            return 1 ;;
        "delete --raw "*vm-2*) echo Forbidden; return 1 ;;
        "get node dead "*) echo Unknown ;;
        "patch pod "*) echo "$*" >>"$LOG" ;;
        "delete --raw "*) echo "$* $(cat)" >>"$LOG" ;;
        "get pdb "*) printf 'pg 1 2 app=pg,\nall 1 2 tier in (db),\n' ;;
        "get pod "*"app=pg "*pg-3*) echo ready=False ;;
        "get pod "*"app=pg "*pg-[12]*) echo ready=True ;;
        "get pod "*"tier in (db) "*pg-1*) echo ready=True ;;
    esac
}
"#;

/// Runs one round of a drain on `pod`, which is `NODE NAME STATE`. Returns its report and its changes.
fn drain(pod: &str, overridden: &str) -> (Vec<BlockedPod>, String) {
    let command = format!(
        "set -e -- {pod}; POOLDECK_NODE=$1; say db $2 u1 $3 StatefulSet pg | without_pods_left_behind | evict_all"
    );
    let (text, changes) = run(&command, ("POOLDECK_OVERRIDE", overridden));
    (BlockedPod::parse_all(&text), changes)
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
fn each_cause_is_named_and_forced_only_by_its_own_override() {
    let delete = r#""DeleteOptions","preconditions":{"uid":"u1"}"#;
    let delete_now = r#""gracePeriodSeconds":0,"preconditions":{"uid":"u1"}"#;
    for (pod, cause, change) in [
        ("s1 pg-2 evict", "pdb db/pg 1 2", delete),
        ("s1 pg-3 evict", "pdb db/pg 1 2 unhealthy", delete),
        ("s1 pg-1 evict", "multiple-pdbs db/pg db/all", delete),
        (
            "s1 vm-1 evict",
            "webhook vm.example not ::error:: now",
            delete,
        ),
        (
            "s1 busy-1 evict",
            "api-error Error from server (TooManyRequests)",
            delete,
        ),
        (
            "s1 a terminating,0,2020-01-01,x/a,x/b",
            "finalizers x/a x/b",
            r#""uid":"u1","finalizers":null"#,
        ),
        (
            "s1 a terminating,600,2100-01-01,x/a",
            "grace-period 600",
            delete_now,
        ),
        (
            "s1 a terminating,600,2020-01-01",
            "stuck-terminating",
            delete_now,
        ),
        (
            "dead a terminating,30,2100-01-01",
            "kubelet-down",
            delete_now,
        ),
        ("s1 shop-1 recreated", "recreated", ""),
    ] {
        let (blocked, changes) = drain(pod, "* pdb:db/p pdb:db/all finalizers:db/b data-loss:db/a");
        assert_eq!((blocked.len(), changes.as_str()), (1, ""), "{pod}");
        assert!(blocked[0].to_line().contains(cause), "{blocked:?}");
        let (blocked, changes) = drain(pod, &blocked[0].override_key());
        assert_eq!(blocked, [], "{pod}");
        assert!(
            changes.contains(change) && changes.is_empty() == change.is_empty(),
            "{pod}: {changes}"
        );
    }
    for pod in ["s1 shop-1 evict", "s1 a terminating,30,2100-01-01"] {
        assert_eq!(drain(pod, ""), (Vec::new(), String::new()));
    }
}

#[test]
fn refused_force_can_leave_the_pod_behind() {
    let (blocked, _) = drain("s1 vm-2 evict", "webhook:db/vm-2");
    assert_eq!(blocked[0].to_string(), "db/vm-2: force failed: Forbidden");
    assert_eq!(drain("s1 vm-2 evict", &blocked[0].override_key()).0, []);
}

#[test]
fn data_loss_requires_consent_per_workload() {
    let pods = "printf '%s\\n' 'cache redis-0 u1 local StatefulSet redis' 'web shop-1 u2 local ReplicaSet shop-5d9f 5d9f' \
         'ops backup-1 u3 local Job backup-29391040' 'debug shell u4 bare Pod shell' 'web api-1 u5 evict ReplicaSet api-77 77' \
         | resolve_workloads | unconfirmed_pods";
    let refused = |may_lose| {
        let (text, _) = run(pods, ("POOLDECK_MAY_LOSE", may_lose));
        BlockedPod::parse_all(&text)
            .into_iter()
            .map(|it| it.pod)
            .collect::<Vec<_>>()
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
    let volume = "::blocked:: db/pg-0 StatefulSet/pg data-loss volume\n";
    assert_eq!(refused("db/StatefulSet/pg"), volume);
    assert_eq!(
        refused("db/StatefulSet/pg/volume"),
        "::blocked:: db/pg-1 StatefulSet/pg data-loss local\n"
    );
    assert_eq!(refused("db/StatefulSet/pg db/StatefulSet/pg/volume"), "");
    assert_eq!(refused("*"), "");
    assert_eq!(
        run(pods, ("POOLDECK_OVERRIDE", "data-loss:db/pg-1")).0,
        volume
    );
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
fn stalled_attempt_ends_with_a_report_instead_of_an_error() {
    // Each reading of the clock advances it by 20 seconds.
    let script = r#"require_same_node() { :; }; local_claims() { :; }; cordon_time() { say never; }
        deadline() { say 9999999999; }; uptime_seconds() { seq 20 >>"$LOG"; wc -l <"$LOG"; }
        pods() { say "$POD"; }; POOLDECK_NODE=s09; apply"#;
    for (pod, blocked) in [
        ("web shop-1 u terminating,30,2100-01-01 Deployment shop", 0),
        ("db pg-1 u evict StatefulSet pg", 1),
        ("web busy-1 u evict Deployment busy", 1),
        ("web shop-1 u local Deployment shop", 1),
    ] {
        let (text, _) = run(script, ("POD", pod));
        assert_eq!(diagnose(&text).kind, ErrorKind::InProgress, "{text}");
        assert_eq!(BlockedPod::parse_all(&text).len(), blocked, "{text}");
    }
}
