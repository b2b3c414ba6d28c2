//! The checks that `smoke-test.sh` adds for `pool test`, and the program that they run in the pod.

use pooldeck_model::{ErrorKind, ScriptVerb, script::script_output::diagnose};
use serde_json::{Value, json};

use crate::{
    fakes::NODE,
    harness::{Host, Reply, Step},
};

const POD: &str = "pooldeck-smoke-s01";
const TOKEN: &str = "header.claims.signature";
const SERVICE_ADDRESS: &str = "10.96.0.77";
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

fn smoke_test() -> Step {
    Step::new("smoke-test")
        .with("ROLE", "control-plane")
        .with("SMOKE_IMAGE", "registry.example:5000/busybox:1")
}

fn pool_test() -> Step {
    smoke_test().with("THOROUGH", "1")
}

/// Returns the control plane of a working pool without upstream DNS. Each `sleep` takes 30 seconds.
fn pool() -> Host {
    let mut host = Host::new();
    host.root().write("/proc/sys/kernel/hostname", "s01.site\n");
    host.system.cluster.objects.extend([
        json!({
            "kind": "Pod",
            "metadata": {"namespace": "kube-system", "name": "coredns", "labels": {"k8s-app": "kube-dns"}},
            "spec": {"nodeName": "s02"},
            "status": {"podIP": "10.244.1.2", "conditions": [{"type": "Ready", "status": "True"}]},
        }),
        json!({
            "kind": "ConfigMap",
            "metadata": {"namespace": "kube-system", "name": "coredns"},
            "data": {"Corefile": ".:53 {\n    forward . 192.0.2.53\n}\n"},
        }),
    ]);

    host.reply("getent", Reply::exit(2, ""));
    host.reply("kubectl wait --for=", Reply::ok());
    host.reply("kubectl exec", Reply::ok());
    host.reply("kubectl exec -- cat /token", Reply::out(TOKEN));
    host.reply("kubectl kube-system logs", Reply::lines(["started"]));
    host.reply(
        "kubectl apply clusterIP",
        Reply::out(format!("address={SERVICE_ADDRESS}")),
    );
    host.fake(|call, system, root| {
        if call.program == "sleep" {
            system.clock.advance(30, root);
            return Some(Reply::ok());
        }
        if !call.has("create") {
            return None;
        }

        let mut object: Value = serde_json::from_str(&call.stdin).unwrap();
        if object["kind"] == "TokenReview" {
            return Some(Reply::out(format!("{} ", object["spec"]["token"] == TOKEN)));
        }
        if !call.has("--dry-run=server") {
            object["metadata"]["namespace"] = json!("kube-system");
            object["metadata"]["uid"] = json!("u1");
            system.cluster.add(object);
        }
        Some(Reply::ok())
    });
    host
}

/// Returns the object that the first call with this verb has submitted.
fn submitted(host: &Host, verb: &str) -> Value {
    let call = host.calls.iter().find(|call| call.has(verb)).unwrap();
    serde_json::from_str(&call.stdin).unwrap()
}

#[test]
fn smoke_test_of_other_runs_makes_none_of_the_extra_calls() {
    let mut host = pool();
    host.execute(&smoke_test()).assert_done();

    assert_eq!(submitted(&host, "create")["spec"]["nodeName"], NODE);
    for argument in [
        "--for=condition=PodScheduled",
        "--dry-run=server",
        "logs",
        "apply",
    ] {
        let is_called = host.calls.iter().any(|call| call.has(argument));
        assert!(!is_called, "{argument}");
    }
}

/// Returns a pool whose new worker has two taints: `pooldeck/startup` and a `NoExecute` taint with `key`.
fn pool_with_tainted_worker(key: &str) -> Host {
    let mut host = pool();
    host.system.cluster.get_mut("Node", NODE).unwrap()["spec"]["taints"] = json!([
        {"key": "pooldeck/startup", "effect": "NoSchedule"},
        {"key": key, "effect": "NoExecute"},
    ]);
    host
}

#[test]
fn smoke_test_waits_until_the_node_has_lost_its_not_ready_taint() {
    let mut host = pool_with_tainted_worker("node.kubernetes.io/not-ready");
    // The node controller removes the taint while the script sleeps.
    host.fake(|call, system, _| {
        if call.program == "sleep" {
            let taints = &mut system.cluster.get_mut("Node", NODE)?["spec"]["taints"];
            taints.as_array_mut()?.truncate(1);
        }
        None
    });

    host.execute(&smoke_test().with("ROLE", "worker"))
        .assert_done();

    let node = host.system.cluster.get("Node", NODE).unwrap();
    assert_eq!(node["spec"]["taints"], json!([]));
}

#[test]
fn smoke_test_times_out_if_a_readiness_taint_remains() {
    for key in [
        "node.kubernetes.io/not-ready",
        "node.kubernetes.io/unreachable",
    ] {
        let mut host = pool_with_tainted_worker(key);

        let output = host.run(&smoke_test(), ScriptVerb::Apply).text;

        let error = diagnose(&output);
        assert_eq!(error.kind, ErrorKind::Timeout, "{output}");
        assert!(error.cause.unwrap().contains(key), "{output}");
        assert_eq!(host.system.cluster.get("Pod", POD), None);
    }
}

#[test]
fn pool_without_upstream_dns_passes_and_keeps_no_objects() {
    let mut host = pool();
    let outcome = host.execute(&pool_test());
    outcome.assert_done();

    assert!(outcome.output.contains("skipping upstream DNS"));
    assert_eq!(submitted(&host, "create")["spec"].get("nodeName"), None);
    let service = submitted(&host, "apply");
    assert_eq!(service["metadata"]["ownerReferences"][0]["uid"], "u1");
    assert_eq!(host.system.cluster.get("Pod", POD), None);

    assert!(!outcome.output.contains(TOKEN));
    assert!(!host.called(TOKEN));
}

#[test]
fn each_failure_is_named_and_removes_the_pod() {
    let webhook = "Error from server (InternalError): failed calling webhook \"pods.example.org\"";
    // The Service's address is an argument only of the program in the pod.
    let program = "kubectl exec 10.96.0.77";

    for (call, reply, expected) in [
        ("wait PodScheduled", Reply::status(false), "not scheduled"),
        ("--dry-run=server", Reply::error(webhook), "`default`"),
        ("--dry-run=server", Reply::error("timeout"), "`default`"),
        ("kubectl kube-system logs", Reply::ok(), "pod's log"),
        ("kubectl exec -- cat /token", Reply::out("forged"), "token"),
        ("apply clusterIP", Reply::error("quota"), "was rejected"),
        (program, Reply::exit(21, ""), "volumes"),
        (program, Reply::exit(22, ""), "reach a new Service"),
        (program, Reply::exit(23, ""), "resolve a new Service"),
        (program, Reply::exit(24, ""), "external names"),
    ] {
        let mut host = pool();
        host.reply(call, reply);

        let output = host.run(&pool_test(), ScriptVerb::Apply).text;
        assert!(diagnose(&output).message.contains(expected), "{output}");
        assert_eq!(host.system.cluster.get("Pod", POD), None, "{expected}");
    }
}

#[test]
fn node_cannot_submit_objects_through_its_token() {
    let mut host = pool();
    let forged = r#"x"}} {"kind": "ClusterRoleBinding", "a": {"a": ""#;
    host.reply("kubectl exec -- cat /token", Reply::out(forged));

    let output = host.run(&pool_test(), ScriptVerb::Apply).text;

    assert!(output.contains("no valid token"), "{output}");
    let mut inputs = host.calls.iter().map(|call| &call.stdin);
    assert!(!inputs.any(|input| input.contains("ClusterRoleBinding")));
}

#[test]
fn policy_that_refuses_the_test_pod_in_other_namespaces_is_no_failure() {
    let mut host = pool();
    let refusal = Reply::error("Error from server (Forbidden): must specify limits.cpu");
    host.reply("--dry-run=server", refusal);

    host.execute(&pool_test()).assert_done();
}

#[test]
fn only_names_that_dns_servers_know_test_upstream_dns() {
    let names = |host: &mut Host, full_name: &str| {
        let answer = format!("192.0.2.9 STREAM {full_name}");
        host.reply("getent registry.example", Reply::lines([answer]));
        host.shell(&pool_test(), "find_external_names").text
    };
    let mut host = pool();
    host.root()
        .write("/etc/hosts", "192.0.2.9 pinned.example\n");

    assert_eq!(names(&mut host, "cdn.example").trim(), "cdn.example");
    for local in ["192.0.2.9", "s01.site", "pinned.example"] {
        assert_eq!(names(&mut host, local), "", "{local}");
    }

    host.system.cluster.remove("ConfigMap", "coredns");
    assert_eq!(names(&mut host, "cdn.example"), "");
}

/// Runs the pod's program in a working pod after `change`, and returns its exit code.
fn run_in_pod(change: fn(&mut Host)) -> i32 {
    let mut host = Host::new();
    host.root().create_dir("/mnt");
    for file in ["ca.crt", "namespace", "token"] {
        host.root().write(&format!("{ACCOUNT}/{file}"), "text");
    }
    let search = "search kube-system.svc.cluster.local svc.cluster.local\n";
    host.root().write("/etc/resolv.conf", search);

    for tool in ["nc", "nslookup"] {
        host.root().install_command(&format!("/usr/bin/{tool}"));
    }
    host.reply("nc -w", Reply::ok());
    host.reply("nslookup", Reply::status(false));
    host.reply(
        "nslookup new.kube-system.svc.cluster.local",
        Reply::lines([format!("Address: {SERVICE_ADDRESS}")]),
    );
    host.reply("nslookup b.example", Reply::lines(["Name: b.example"]));
    change(&mut host);

    let commands =
        format!("set -- new {SERVICE_ADDRESS} a.example b.example; eval \"$SMOKE_TEST_POD_SH\"");
    host.shell(&pool_test(), &commands).code
}

#[test]
fn exit_code_in_the_pod_identifies_the_failed_check() {
    assert_eq!(run_in_pod(|_| ()), 0);
    assert_eq!(run_in_pod(|host| host.root().remove(ACCOUNT)), 21);
    assert_eq!(run_in_pod(|host| host.root().remove("/mnt")), 21);
    assert_eq!(
        run_in_pod(|host| host.reply("nc -w", Reply::status(false))),
        22
    );
    assert_eq!(run_in_pod(|host| host.reply("nslookup", Reply::ok())), 23);
    assert_eq!(
        run_in_pod(|host| host.reply("nslookup b.example", Reply::ok())),
        24
    );
}
