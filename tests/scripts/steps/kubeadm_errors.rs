//! `lib.sh`: how a failure of kubeadm is reported.

use pooldeck_model::{
    Diagnostic,
    script::{exit, script_output::diagnose},
};

use crate::harness::{Host, Reply, Step};

fn join(mut host: Host, kubeadm: Reply) -> (i32, Diagnostic) {
    host.root().install_command("/usr/bin/kubeadm");
    host.reply("kubeadm join", kubeadm);
    host.system.systemd.journal = vec![
        "I0101 1 a.go:1] starting".to_owned(),
        "E0101 1 run.go:72] unknown flag: --old".to_owned(),
    ];
    let commands = "set -e; kubeadm_run /tmp join || kubeadm_failed join retry_later";
    let output = host.shell(&Step::new("join"), commands);
    (output.code, diagnose(&output.text))
}

#[test]
fn crash_looping_kubelet_stops_kubeadm_and_is_quoted() {
    let mut host = Host::new();
    host.runs_background_loops = true;
    host.reply("sleep", Reply::ok());
    let crash_loop = Reply::lines(["NRestarts=1", "SubState=auto-restart"]);
    host.reply("systemctl show kubelet", crash_loop);
    let kubeadm = Reply::HangAfter("[kubelet-start] Starting\n".to_owned());
    let (code, error) = join(host, kubeadm);
    assert_eq!(code, exit::UNSATISFIED, "{error}");
    assert_eq!(error.cause.unwrap(), "unknown flag: --old");
}

#[test]
fn only_transient_errors_are_retried() {
    assert_eq!(join(Host::new(), Reply::ok()).0, exit::OK);
    for (line, expected) in [
        ("[ERROR NumCPU]: too few", exit::UNSATISFIED),
        ("error: connection refused", exit::RETRY),
    ] {
        let (code, error) = join(Host::new(), Reply::error(line));
        assert_eq!(code, expected, "{error}");
        assert!(error.cause.unwrap().starts_with(line));
    }
}
