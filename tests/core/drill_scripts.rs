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
            format!("window {second} 2 0 1 {second}\n")
        }
    };
    let log: String = (0..seconds).rev().map(window).collect();
    let command = format!("printf '{log}' | summarize {phase}");
    serde_json::from_str(&sh("measure-drill", &command)).unwrap()
}

#[test]
fn summary_has_errors_percentiles_and_outage() {
    let expected = DrillReport {
        complete: true,
        load_seconds: 102,
        requests: 204,
        failed_requests: 4,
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

#[test]
fn generator_counts_one_failure_when_ab_aborts() {
    // Stands in for `timeout 5 ab -v 3 -s 2 -n COUNT -g FILE`, which aborts after 17 of 20 requests.
    let fake = r#"timeout() {
        case $8 in
            20) yes 'LOG: Response code = 200' | head -n 17; return 1 ;;
            2) yes 'LOG: Response code = 200' | head -n 2; printf 'heading\n\t\t\t\t3\n\t\t\t\t4\n' >"${10}" ;;
        esac
    }"#;
    let command =
        format!("{fake}\nsleep() {{ wait; exit; }}\nset -- url 9; eval \"$(generator_script)\"");
    let log = sh("start-drill", &command);
    assert!(
        log.starts_with("window ") && log.ends_with(" 19 1 3 4\n"),
        "{log}"
    );
}
