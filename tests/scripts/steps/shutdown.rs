//! `stop-pods.sh` and `power-off.sh`: the order and the manner in which containers stop.

use base64::{Engine, prelude::BASE64_STANDARD};

use crate::harness::{FaultSearch, Host, Reply, Step};

/// Returns a host with a database, which stops on SIGINT within 90 seconds, and a storage service.
fn host() -> Host {
    let mut host = Host::new();
    for (name, namespace) in [("postgres", "shop"), ("engine", "longhorn-system")] {
        let mut runtime = host.system.runtime.clone();
        runtime.start(name, host.root());
        let labels = [
            ("io.cri-containerd.kind", "container"),
            ("io.kubernetes.pod.namespace", namespace),
        ];
        runtime
            .containers
            .get_mut(name)
            .unwrap()
            .extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        host.system.runtime = runtime;
    }
    let metadata = r#"{"labels":{"io.kubernetes.pod.name":"db-0"},"annotations":{"io.kubernetes.pod.terminationGracePeriod":"90"},"StopSignal":"SIGINT"}"#;
    host.reply(
        "ctr containers info",
        Reply::lines([format!(
            r#"    "value": "{}""#,
            BASE64_STANDARD.encode(metadata)
        )]),
    );
    host.reply("sync", Reply::ok());
    host.reply("systemctl is-system-running", Reply::lines(["running"]));
    host.reply("systemctl poweroff", Reply::ok());
    host
}

fn stop_pods(grace: &str) -> Step {
    Step::new("stop-pods").with("GRACE", grace)
}

#[test]
fn applications_get_their_stop_signal_while_storage_keeps_running() {
    let mut host = host();
    host.execute(&stop_pods("400")).assert_done();
    assert!(host.called("tasks kill -s SIGINT postgres") && !host.called("SIGKILL"));
    assert!(
        host.system.runtime.tasks.contains_key("engine")
            && !host.system.systemd.is_active("kubelet")
    );

    host.execute(&stop_pods("400").undo()).assert_done();
    assert!(host.system.systemd.is_active("kubelet"));
}

#[test]
fn container_is_killed_after_its_grace_period_or_the_deadline() {
    for (limit, expected) in [("400", "db-0 after 90s"), ("10", "db-0 after 10s")] {
        let mut host = host();
        host.reply("tasks kill SIGINT", Reply::ok());
        let outcome = host.execute(&stop_pods(limit));
        assert!(
            outcome.is_done() && outcome.output.contains(expected),
            "{}",
            outcome.output
        );
    }
}

#[test]
fn warning_of_ctr_is_not_taken_for_a_container() {
    let mut host = host();
    let warning = Reply::Exit {
        code: 0,
        stdout: String::new(),
        stderr: "level=warning\n".to_owned(),
    };
    host.reply("ctr tasks ls", warning);
    host.execute(&stop_pods("3")).assert_done();
}

#[test]
fn stopping_pods_recovers_from_a_fault_at_any_call() {
    FaultSearch::new(host(), [stop_pods("3")]).run();
}

#[test]
fn member_stops_its_services_before_it_powers_off() {
    let mut host = host();
    host.run(
        &Step::new("power-off").with("GRACE", "5"),
        pooldeck_model::ScriptVerb::Apply,
    );
    assert!(!host.system.runtime.tasks.contains_key("engine") && host.called("systemctl poweroff"));
}

#[test]
fn shutdown_steps_refuse_a_boot_that_was_not_confirmed() {
    for name in ["cordon-pool", "stop-pods", "power-off"] {
        let step = Step::new(name).with("GRACE", "5");
        let mut host = host();
        let refused = step.clone().with("CONFIRMED_BOOTS", "b00 0b007 unknown");
        let output = host.run(&refused, pooldeck_model::ScriptVerb::Apply);
        assert_eq!(output.code, 1, "{name}");
        assert!(host.system.systemd.is_active("kubelet"), "{name}");
        assert!(
            !host.called("poweroff") && !host.called("kubectl"),
            "{name}"
        );
    }

    let mut host = host();
    let step = Step::new("power-off").with("GRACE", "5");
    let confirmed = step.with("CONFIRMED_BOOTS", "a1 b007");
    host.run(&confirmed, pooldeck_model::ScriptVerb::Apply);
    assert!(host.called("systemctl poweroff"));
}

#[test]
fn standby_refuses_a_claimed_server() {
    let mut host = host();
    host.execute(&Step::new("power-off"))
        .assert_stopped("is claimed for pool");
    assert!(!host.called("systemctl poweroff"));
}
