//! Tests how `lib.sh` reports kubeadm failures, with a fake kubeadm, systemd and journal.

use std::process::Command;

use pooldeck::model::{Diagnostic, script::exit, script_output::diagnose};

const JOIN: &str = r#"
systemctl() { printf 'NRestarts=1\nSubState=%s\n' "$KUBELET"; }
timeout() { shift; "$@"; }
journalctl() { printf '%s\n' 'I0101 1 a.go:1] starting' 'E0101 1 run.go:72] unknown flag: --old'; }
kubeadm() { eval "$KUBEADM"; }
set -e
kubeadm_run . join || kubeadm_failed join retry_later
"#;

fn join(kubeadm: &str, kubelet_state: &str) -> (i32, Diagnostic) {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new("sh")
        .arg("-c")
        .arg([include_str!("../../assets/steps/lib.sh"), JOIN].concat())
        .envs([("KUBEADM", kubeadm), ("KUBELET", kubelet_state)])
        .current_dir(&directory)
        .output()
        .unwrap();
    (
        output.status.code().unwrap(),
        diagnose(&String::from_utf8_lossy(&output.stdout)),
    )
}

#[test]
fn crash_looping_kubelet_stops_kubeadm_and_is_quoted() {
    let (code, error) = join(
        "echo '[kubelet-start] Starting'; exec sleep 120",
        "auto-restart",
    );
    assert_eq!(code, exit::UNSATISFIED, "{error}");
    assert_eq!(error.cause.unwrap(), "unknown flag: --old");
}

#[test]
fn only_transient_errors_are_retried() {
    assert_eq!(join("true", "running").0, exit::OK);
    for (line, expected) in [
        ("[ERROR NumCPU]: too few", exit::UNSATISFIED),
        ("error: connection refused", exit::RETRY),
    ] {
        let (code, error) = join(&format!("echo '{line}'; exit 1"), "running");
        assert_eq!(code, expected, "{error}");
        assert!(error.cause.unwrap().starts_with(line));
    }
}
