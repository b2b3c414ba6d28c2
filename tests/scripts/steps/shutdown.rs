//! `stop-pods.sh` and `power-off.sh`: the order and the manner in which containers stop.

use base64::{Engine, prelude::BASE64_STANDARD};
use pooldeck_fixtures::hostile;
use pooldeck_model::{
    ScriptVerb,
    cluster::termination::{UncleanStops, is_service_namespace},
    script::script_output::{RecordTag, records},
};
use serde_json::{Value, json};

use crate::{
    fakes::NODE,
    harness::{FaultSearch, Host, Reply, SHELLS, Step},
};

/// Starts a container of the pod `NAMESPACE/NAME`, which stops on SIGINT within 90 seconds. `name` is also its ID.
fn add_container(host: &mut Host, pod: &str, name: &'static str, hook: Option<Value>) {
    let (namespace, pod) = pod.split_once('/').unwrap();
    let mut runtime = host.system.runtime.clone();
    runtime.start(name, host.root());
    let labels = runtime.containers.get_mut(name).unwrap();
    for (key, value) in [
        ("io.cri-containerd.kind", "container"),
        ("io.kubernetes.pod.namespace", namespace),
        ("io.kubernetes.pod.name", pod),
    ] {
        labels.insert(key.to_owned(), value.to_owned());
    }

    // Go's encoder escapes `>`.
    let encode = |value: &Value| value.to_string().replace('>', r"\u003e");
    let mut annotations = json!({
        "io.kubernetes.pod.terminationGracePeriod": "90",
        "io.kubernetes.container.ports":
            r#"[{"name":"metrics","containerPort":9100},{"name":"admin","containerPort":8081}]"#,
    });
    if let Some(hook) = hook {
        annotations["io.kubernetes.container.preStopHandler"] = encode(&hook).into();
    }
    let config = json!({"labels": labels, "annotations": annotations});
    let metadata = encode(&json!({"Metadata": {"Config": config, "StopSignal": "SIGINT"}}));
    let info = format!(r#"    "value": "{}""#, BASE64_STANDARD.encode(metadata));
    host.fake(move |call, _, _| {
        (call.matches("ctr containers info") && call.has(name)).then(|| Reply::lines([&info]))
    });
    host.system.runtime = runtime;
}

/// Adds the pod `shop/db-0` to the API server.
fn add_pod(host: &mut Host, restart_policy: &str, sidecars: &[&str]) {
    let mut init_containers = vec![json!({"name": "setup"})];
    for name in sidecars {
        init_containers.push(json!({"name": name, "restartPolicy": "Always"}));
    }
    host.system.cluster.add(json!({
        "kind": "Pod",
        "metadata": {"namespace": "shop", "name": "db-0"},
        "spec": {"nodeName": NODE, "restartPolicy": restart_policy, "initContainers": init_containers},
        "status": {"podIP": "10.244.1.7"},
    }));
}

/// Returns a host with a database that has this preStop hook, and a storage service.
fn host_with_hook(hook: Option<Value>) -> Host {
    let mut host = Host::new();
    add_container(&mut host, "shop/db-0", "postgres", hook);
    add_container(&mut host, "longhorn-system/engine-1", "engine", None);
    add_pod(&mut host, "Always", &[]);
    host.reply("ctr tasks exec", Reply::ok());
    host.reply("systemctl is-system-running", Reply::lines(["running"]));
    host.reply("systemctl poweroff", Reply::ok());
    host
}

fn host() -> Host {
    host_with_hook(None)
}

fn exec_hook() -> Value {
    json!({"exec": {"command": ["checkpoint"]}})
}

fn stop_pods(grace: &str) -> Step {
    Step::new("stop-pods").with("GRACE", grace)
}

/// Describes the containers in the step's result.
fn unclean_stops(output: &str) -> Vec<String> {
    let Some(record) = records(output, RecordTag::Result).last() else {
        return Vec::new();
    };
    let result: UncleanStops = serde_json::from_str(record).unwrap();
    result.containers.iter().map(ToString::to_string).collect()
}

/// Asserts that the host received calls that match these words, in this order.
#[track_caller]
fn assert_order(host: &Host, expected: &[&str]) {
    let position = |words: &&str| host.calls.iter().position(|call| call.matches(words));
    let positions: Vec<_> = expected.iter().map(position).collect();
    assert!(
        positions[0].is_some() && positions.is_sorted(),
        "{expected:?} are at {positions:?}"
    );
}

#[test]
fn applications_get_their_stop_signal_while_storage_keeps_running() {
    let mut host = host();
    let outcome = host.execute(&stop_pods("400"));
    outcome.assert_done();
    assert!(host.called("tasks kill -s SIGINT postgres") && !host.called("SIGKILL"));
    assert_eq!(unclean_stops(&outcome.output), [""; 0]);
    assert!(
        host.system.runtime.tasks.contains_key("engine")
            && !host.system.systemd.is_active("kubelet")
    );

    host.execute(&stop_pods("400").undo()).assert_done();
    assert!(host.system.systemd.is_active("kubelet"));
}

#[test]
fn script_and_preview_agree_on_the_namespaces_that_stop_last() {
    let namespaces = [
        "kube-flannel",
        "cnpg-system",
        "rook-ceph",
        "openebs",
        "piraeus-datastore",
        "tigera-operator",
        "kubeflow",
        "system",
        "openebs-test",
        "my-rook-app",
    ];
    let mut host = Host::new();
    for namespace in namespaces {
        add_container(&mut host, &format!("{namespace}/app"), namespace, None);
    }
    host.execute(&stop_pods("400")).assert_done();

    for namespace in namespaces {
        let is_running = host.system.runtime.tasks.contains_key(namespace);
        assert_eq!(is_running, is_service_namespace(namespace), "{namespace}");
    }
}

#[test]
fn container_is_killed_and_reported_after_its_grace_period_or_the_deadline() {
    for (limit, expected) in [("400", "killed after 90s"), ("10", "killed after 10s")] {
        let mut host = host();
        host.reply("tasks kill SIGINT", Reply::ok());
        let outcome = host.execute(&stop_pods(limit));
        outcome.assert_done();
        assert!(outcome.output.contains(expected), "{}", outcome.output);
        assert_eq!(
            unclean_stops(&outcome.output),
            ["shop/db-0: container postgres was killed"]
        );
    }
}

#[test]
fn exec_hook_gets_its_exact_arguments_without_an_api_server() {
    let command = [
        "sh",
        "-c",
        "echo \"$A\" 'é\\n' >>log\n\t`id` \\c\n",
        "",
        " -x ",
    ];
    let mut host = host_with_hook(Some(json!({"exec": {"command": command}})));
    host.reply("kubectl", Reply::error("connection refused"));
    host.execute(&stop_pods("400")).assert_done();

    let mut calls = host.calls.iter();
    let hook = calls.find(|call| call.matches("tasks exec")).unwrap();
    assert_eq!(hook.args[6], "postgres");
    assert_eq!(hook.args[7..], command);
    assert_order(&host, &["tasks exec", "tasks kill"]);
}

#[test]
fn sleep_hook_delays_the_stop_signal_for_at_most_the_deadline() {
    for (limit, expected) in [("400", "sleep 25"), ("10", "sleep 10")] {
        let mut host = host_with_hook(Some(json!({"sleep": {"seconds": 25}})));
        host.execute(&stop_pods(limit)).assert_done();
        assert_order(&host, &[expected, "tasks kill SIGINT"]);
    }
}

#[test]
fn http_hook_reaches_the_named_port_without_headers_in_arguments() {
    for (scheme, expected) in [
        ("HTTP", "bash 10.244.1.7 8081"),
        ("HTTPS", "openssl s_client 10.244.1.7:8081"),
    ] {
        let headers = json!([{"name": "Authorization", "value": "Bearer secret"}]);
        let request =
            json!({"path": "/quit", "port": "admin", "scheme": scheme, "httpHeaders": headers});
        let mut host = host_with_hook(Some(json!({"httpGet": request})));
        host.root().install_command("/usr/bin/openssl");
        host.reply(expected, Reply::out("HTTP/1.1 503 Service Unavailable\r\n"));

        let outcome = host.execute(&stop_pods("400"));
        assert_eq!(unclean_stops(&outcome.output), [""; 0]);
        assert_order(&host, &[expected, "tasks kill SIGINT"]);
        assert!(!host.called("secret"));
    }
}

#[test]
fn http_request_has_the_path_and_headers_of_the_hook() {
    let headers = json!([{"name": "A", "value": "1\r\nB: 2"}, {"name": "C", "value": "\"3\""}]);
    let request = json!({"path": "quit?why=power cut", "port": 80, "httpHeaders": headers});
    let mut host = host_with_hook(Some(json!({"httpGet": request})));
    let commands = r#"mkdir -p "$STOP_DIRECTORY"; save_metadata postgres; http_request "$STOP_DIRECTORY/postgres" db:80"#;
    assert_eq!(
        host.shell(&stop_pods("400"), commands).text,
        "GET /quit?why=power%20cut HTTP/1.1\r\nHost: db:80\r\nA: 1B: 2\r\nC: \"3\"\r\nConnection: close\r\n\r\n"
    );
}

#[test]
fn failed_hook_is_reported_and_the_container_still_gets_its_signal() {
    for hook in [
        exec_hook(),
        json!({"httpGet": {"port": 80}}),
        json!({"tcpSocket": {"port": 80}}),
    ] {
        let mut host = host_with_hook(Some(hook));
        host.reply("ctr tasks exec", Reply::error("password=secret"));
        host.reply("bash", Reply::error("connection refused"));

        let outcome = host.execute(&stop_pods("400"));
        outcome.assert_done();
        assert_eq!(
            unclean_stops(&outcome.output),
            ["shop/db-0: the preStop hook of container postgres failed"]
        );
        assert!(host.called("kill -s SIGINT") && !outcome.output.contains("secret"));
    }
}

#[test]
fn oversized_hook_counts_as_failed() {
    let objects = hostile::objects();
    let hooks = objects
        .iter()
        .filter_map(|object| object.pointer("/spec/containers/0/lifecycle/preStop"));
    for hook in hooks {
        for shell in SHELLS {
            let mut host = host_with_hook(Some(hook.clone()));
            host.use_shell(shell);

            let outcome = host.execute(&stop_pods("400"));
            outcome.assert_done();
            assert_eq!(
                unclean_stops(&outcome.output),
                ["shop/db-0: the preStop hook of container postgres failed"]
            );
            assert!(host.called("kill -s SIGINT postgres") && !host.called("tasks exec"));
        }
    }
}

#[test]
fn slow_metadata_does_not_delay_the_signal_of_another_pod() {
    // The loop ends without the signal too, so that a failure does not hang the test.
    let commands = r#"ctr() {
        [ "$4 ${5:-}" != 'info slow' ] || for _ in $(seq 5000); do [ ! -e signalled ] || break; touch waiting; done
        command ctr "$@" || return
        [ "$4" != kill ] || : >signalled
    }
    timeout() { [ "$1" != -k ] || shift 2; shift; "$@"; }
    stop_containers 90 'slow
postgres'"#;
    for shell in SHELLS {
        let mut host = host();
        host.use_shell(shell);
        add_container(&mut host, "tenant/slow", "slow", None);

        host.shell(&stop_pods("90"), commands);
        assert_order(&host, &["SIGINT postgres", "info slow", "SIGINT slow"]);
    }
}

#[test]
fn hook_that_ends_with_its_container_has_not_failed() {
    let mut host = host_with_hook(Some(exec_hook()));
    host.fake(|call, system, root| {
        let is_stopped = call.matches("tasks exec") && system.runtime.stop("postgres", root);
        is_stopped.then(|| Reply::exit(137, ""))
    });
    let outcome = host.execute(&stop_pods("400"));
    outcome.assert_done();
    assert_eq!(unclean_stops(&outcome.output), [""; 0]);
}

#[test]
fn sidecars_stop_after_the_main_containers_in_reverse_order() {
    let mut host = host();
    add_container(&mut host, "shop/db-0", "agent", Some(exec_hook()));
    add_container(&mut host, "shop/db-0", "logs", None);
    add_pod(&mut host, "Always", &["agent", "logs"]);
    // The main container ignores its signal, so the sidecars have to wait for it.
    host.reply("tasks kill SIGINT postgres", Reply::ok());

    host.execute(&stop_pods("400")).assert_done();
    assert_order(&host, &["SIGKILL postgres", "SIGINT logs", "SIGINT agent"]);
    assert_order(&host, &["tasks exec agent", "SIGINT logs"]);
}

#[test]
fn exit_status_is_removed_unless_the_pod_is_known_to_restart_always() {
    for (policy, is_kept) in [
        (Some("Always"), true),
        (Some("OnFailure"), false),
        (Some("Never"), false),
        (None, false),
    ] {
        let mut host = host();
        match policy {
            Some(policy) => add_pod(&mut host, policy, &[]),
            None => host.reply("kubectl", Reply::error("connection refused")),
        }
        host.execute(&stop_pods("400")).assert_done();

        let containers = &host.system.runtime.containers;
        assert_eq!(containers.contains_key("postgres"), is_kept, "{policy:?}");
        assert_eq!(host.called("systemctl restart containerd"), !is_kept);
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
fn failure_of_systemctl_is_not_taken_for_a_stopped_runtime() {
    let mut host = host();
    host.reply("is-active containerd", Reply::error("Connection timed out"));
    host.execute(&stop_pods("3"))
        .assert_stopped("cannot list the containers");
}

#[test]
fn stopping_pods_recovers_from_a_fault_at_any_call() {
    let mut host = host_with_hook(Some(exec_hook()));
    add_pod(&mut host, "OnFailure", &[]);
    FaultSearch::new(host, [stop_pods("3")])
        .when_done(|host| {
            let containers = &host.system.runtime.containers;
            assert!(!containers.contains_key("postgres") && containers.contains_key("engine"));
            assert!(host.system.systemd.is_active("containerd"));
        })
        .run();
}

#[test]
fn killed_service_is_reported_but_not_the_api_server() {
    let mut host = host();
    add_container(
        &mut host,
        "kube-system/kube-apiserver-s01",
        "kube-apiserver",
        None,
    );
    host.reply("tasks kill SIGINT kube-apiserver", Reply::ok());
    host.reply("tasks kill SIGINT engine", Reply::ok());

    let output = host.run(
        &Step::new("power-off").with("GRACE", "5"),
        ScriptVerb::Apply,
    );
    assert_eq!(
        unclean_stops(&output.text),
        ["longhorn-system/engine-1: container engine was killed"]
    );
    assert!(host.called("SIGKILL kube-apiserver") && host.called("systemctl poweroff"));
}

#[test]
fn member_stops_its_services_before_it_powers_off() {
    let mut host = host();
    host.run(
        &Step::new("power-off").with("GRACE", "5"),
        ScriptVerb::Apply,
    );
    assert!(!host.system.runtime.tasks.contains_key("engine") && host.called("systemctl poweroff"));
}

#[test]
fn shutdown_steps_refuse_a_boot_that_was_not_confirmed() {
    for name in ["api-session", "manual-kubectl", "stop-pods", "power-off"] {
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

/// Returns a host on which `stop-pods` was ended between the hook and the stop signal.
fn host_with_superseded_stop(restart_policy: &str) -> Host {
    let mut host = host_with_hook(Some(exec_hook()));
    add_pod(&mut host, restart_policy, &[]);
    host.system.systemd.active.remove("kubelet");
    let commands = "stop_container() { :; }; read_pod_specs; stop_containers 90 postgres";
    host.shell(&stop_pods("90"), commands);
    assert!(host.system.runtime.tasks.contains_key("postgres"));
    host
}

#[test]
fn start_finishes_a_stop_that_it_has_superseded() {
    let mut host = host_with_superseded_stop("OnFailure");
    host.run(&Step::new("power-on"), ScriptVerb::Apply);
    assert_order(
        &host,
        &[
            "tasks kill SIGINT postgres",
            "containers delete postgres",
            "systemctl restart containerd",
            "systemctl start kubelet",
        ],
    );
    assert!(host.system.runtime.tasks.contains_key("engine"));
}

#[test]
fn start_restarts_a_container_whose_hook_has_begun() {
    let mut host = host_with_superseded_stop("Always");
    host.run(&Step::new("power-on"), ScriptVerb::Apply);
    assert_order(
        &host,
        &["tasks kill SIGINT postgres", "systemctl start kubelet"],
    );
}

#[test]
fn standby_refuses_a_claimed_server() {
    let mut host = host();
    host.execute(&Step::new("power-off"))
        .assert_stopped("is claimed for pool");
    assert!(!host.called("systemctl poweroff"));
}
