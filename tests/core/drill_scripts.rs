//! The load generator and the summary of a drill, run in a real shell.

use std::process::Command;

use pooldeck::{
    model::drill::{DrillReport, Latency},
    steps::source,
};

fn sh(script: &str, command: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let text = format!("{}\n{command}", source(script).unwrap());
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", &text]).env("TMPDIR", dir.path()).output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

/// Summarizes `seconds` windows, newest first, of which those in `outage` fail.
fn summarize(phase: &str, seconds: u32, outage: &[u32]) -> DrillReport {
    let window = |second| {
        if outage.contains(&second) {
            format!("window {second} 0 2\n")
        } else {
            format!("window {second} 2 0 1:1 {second}:1\n")
        }
    };
    let log: String = (0..seconds).rev().map(window).collect();
    let command = format!("printf '{log}' | summarize {phase} 3");
    serde_json::from_str(&sh("measure-drill", &command)).unwrap()
}

#[test]
fn summary_has_errors_percentiles_and_outage() {
    let expected = DrillReport {
        complete: true,
        load_seconds: 102,
        requests: 204,
        failed_requests: 4,
        unsent_requests: 102,
        latency_ms: Some(Latency {
            p50: 1,
            p99: 99,
            max: 101,
        }),
        service_recovery_seconds: Some(4),
        node_recovery_seconds: None,
    };
    assert_eq!(summarize("Running", 102, &[9, 12]), expected);
    assert_eq!(
        summarize("Running", 9, &[]).service_recovery_seconds,
        Some(0)
    );
}

#[test]
fn recovery_is_unknown_unless_it_was_observed() {
    for report in [
        summarize("Succeeded", 20, &[]),
        summarize("Running", 20, &[17]),
        summarize("Running", 0, &[]),
    ] {
        assert_eq!(report.service_recovery_seconds, None, "{report:?}");
    }
    assert_eq!(summarize("Running", 1, &[0]).latency_ms, None);
}

/// Runs one window of 20 requests, 4 at a time. `cases` stands in for ab: it matches the number of
/// requests, and can call `ok COUNT` and `finish COUNT`.
fn window(cases: &str) -> String {
    let fake = format!(
        r#"ok() {{ yes 'LOG: Response code = 200' | head -n "$1"; }}
        finish() {{ echo "Complete requests: $1"; printf 'heading\n\t\t\t\t3\n\t\t\t\t3\n' >"$file"; }}
        timeout() {{ file=${{14:-}}; case ${{10:-}} in {cases} esac; }}
        sleep() {{ :; }}"#
    );
    let command = format!("{fake}\nset -- url 1 20 4; eval \"$(generator_script)\"");
    sh("start-drill", &command)
}

#[test]
fn generator_counts_only_the_requests_that_an_abort_affects() {
    let refused = "20) ok 17; return 111 ;; 2) ok 2; finish 2 ;;";
    assert_eq!(window(refused), "window 0 19 1 3:2\n");
    let timed_out = "20) ok 14; return 119 ;; 2) ok 2; finish 2 ;;";
    assert_eq!(window(timed_out), "window 0 16 4 3:2\n");
}

#[test]
fn generator_accepts_redirects_and_does_not_fail_unsent_requests() {
    let cases =
        "20) ok 5; printf 'WARNING: Response code not 2xx (%s)\\n' 302 404 503; finish 8 ;;";
    assert_eq!(window(cases), "window 0 6 2 3:2\n");
}
