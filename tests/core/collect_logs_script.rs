//! Tests `collect-logs.sh` with real log files and a fake journal and kubectl.

use std::process::Command;

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck::{model::script_output::diagnose, steps::source};

/// Runs `setup` in an empty directory, then collects the last hour of a log. `stamp` and `utc` print
/// the time some seconds ago.
fn collect(setup: &str, log: &str, max_bytes: usize) -> Result<String, String> {
    const HELPERS: &str = r#"
POD_LOGS=$PWD
stamp() { date -d "$1 seconds ago" +%FT%T.%N%:z; }
utc() { date -u -d "$1 seconds ago" +%FT%TZ; }
"#;
    let directory = tempfile::tempdir().unwrap();
    let [lib, script] = ["lib", "collect-logs"].map(|it| source(it).unwrap());
    let output = Command::new("sh")
        .arg("-c")
        .arg([lib, script, HELPERS, setup, "\nfetch"].concat())
        .envs([("POOLDECK_SOURCE", log), ("POOLDECK_SECONDS", "3600")])
        .env("POOLDECK_BYTES", max_bytes.to_string())
        .env("TZ", "EST5")
        .current_dir(&directory)
        .output()
        .unwrap();
    if !output.status.success() {
        return Err(diagnose(&String::from_utf8_lossy(&output.stderr)).message);
    }
    Ok(String::from_utf8(STANDARD.decode(output.stdout).unwrap()).unwrap())
}

fn last_words(log: &str) -> Vec<&str> {
    log.lines().filter_map(|it| it.rsplit(' ').next()).collect()
}

#[test]
fn static_pod_log_spans_rotations_and_restarts_within_the_range() {
    let setup = r#"
mkdir -p kube-system_etcd-s01_b/etcd kube-system_etcd-s01_a/etcd shop_etcd-0_c/etcd
printf '%s stderr F old\n%s stderr F rotated\n' "$(stamp 3700)" "$(stamp 3000)" | gzip >kube-system_etcd-s01_b/etcd/0.log.1.gz
touch -d '3000 seconds ago' kube-system_etcd-s01_b/etcd/0.log.1.gz
say "$(stamp 900) stderr F crashed" >kube-system_etcd-s01_b/etcd/0.log
touch -d '900 seconds ago' kube-system_etcd-s01_b/etcd/0.log
say "$(stamp 1) stderr F running" >kube-system_etcd-s01_a/etcd/0.log
say "$(stamp 1) stderr F workload" >shop_etcd-0_c/etcd/0.log
"#;
    let log = collect(setup, "etcd", 9999).unwrap();
    assert_eq!(last_words(&log), ["rotated", "crashed", "running"]);
    assert_eq!(collect(setup, "etcd", 10).unwrap(), "F running\n");
    let missing = collect(setup, "kube-scheduler", 9999).unwrap_err();
    assert!(missing.starts_with("no log directory"), "{missing}");
}

#[test]
fn only_a_failing_journal_is_an_error() {
    let warns = r#"journalctl() { say "$2"; say 'file is truncated' >&2; }"#;
    assert_eq!(collect(warns, "kubelet", 99).unwrap(), "kubelet\n");
    let fails = "journalctl() { say partial; say 'I/O error' >&2; return 1; }";
    assert_eq!(collect(fails, "kubelet", 99).unwrap_err(), "I/O error");
}

#[test]
fn events_are_sorted_and_limited_to_the_range() {
    let kubectl =
        r#"kubectl() { say "$(utc 5) new"; say "$(utc 3700) old"; say "$(utc 50) earlier"; }"#;
    let log = collect(kubectl, "events", 9999).unwrap();
    assert_eq!(last_words(&log), ["earlier", "new"]);
    let refused = "kubectl() { say 'connection refused' >&2; return 1; }";
    assert_eq!(
        collect(refused, "events", 9999).unwrap_err(),
        "connection refused"
    );
}
