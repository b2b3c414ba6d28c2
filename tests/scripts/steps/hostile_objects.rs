//! The scripts that read what a namespace's user or a worker writes, with the objects of
//! `tests/fixtures/hostile-objects.json` and under both shells. `tests/scripts/real/hostile-templates` covers the Go templates.

use pooldeck_fixtures::hostile;
use pooldeck_model::script::script_output;
use serde_json::json;

use crate::harness::{Host, Reply, SHELLS, Step};

/// Runs `commands` with the functions of `step`, and passes the host and the output to `check`. Asserts
/// that no payload was executed, and that none became a record or an option of kubectl.
#[track_caller]
fn run(step: &Step, commands: &str, check: impl Fn(&Host, &str)) {
    let mut objects = hostile::objects();
    let victim = json!({"conditions": [{"type": "Ready", "status": "False"}]});
    let generation = json!({"deprecated.daemonset.template.generation": "2"});
    objects.extend([
        json!({"kind": "Node", "metadata": {"name": "s02"}, "status": victim}),
        json!({"kind": "DaemonSet", "metadata": {"namespace": "kube-system", "name": "kube-proxy", "annotations": generation}}),
    ]);

    for shell in SHELLS {
        let mut host = Host::new();
        host.use_shell(shell);
        host.system.cluster.objects.extend(objects.clone());
        host.reply("--raw=/version", Reply::out(r#""v1.37.3""#));

        let output = host.shell(step, commands).text;
        assert!(!host.root().exists("/pwned"), "{shell:?}: {output}");
        let mut records = output.lines().filter_map(script_output::parse);
        assert!(records.next().is_none(), "{shell:?}: {output}");
        assert!(
            !host.called("--all") && !host.called("--server=attacker.example"),
            "{shell:?}: {output}"
        );
        check(&host, &output);
    }
}

#[test]
fn pod_status_is_not_executed_when_warnings_are_quoted() {
    let commands = "pod_warnings --field-selector metadata.name=forged-row
        pod_warnings --field-selector metadata.name=crashing";
    run(&Step::new("verify-rollout"), commands, |_, output| {
        assert!(output.contains("pod crashing: ::result::"), "{output}");
    });
}

#[test]
fn event_cannot_add_a_record_to_the_progress() {
    let commands = "drill_namespace() { echo tenant; }
        k_rows() { say 'starting starting|Pending||False||'; }
        starting_pod";
    run(&Step::new("start-drill"), commands, |_, output| {
        assert!(output.starts_with("pod tenant/starting is starting"));
    });
}

#[test]
fn boot_id_cannot_add_a_record() {
    let step = Step::new("cut-power").with("NODE", "s03");
    run(&step.with("BOOT_ID", "old"), "check", |_, output| {
        assert!(output.starts_with("node s03 is Ready"), "{output}");
    });
}

#[test]
fn worker_cannot_report_another_node_as_upgraded() {
    let step = Step::new("verify-rollout")
        .with("ETCD", "")
        .with("NODES", "s02")
        .with("VERSION", "v1.37.3");
    let commands = "control_planes_healthy() { :; }; nodes_are_healthy";
    run(&step, commands, |_, output| {
        assert_eq!(output, "node s02 is not Ready at v1.37.3\n");
    });
}

#[test]
fn worker_cannot_report_another_node_as_ready() {
    let commands = r#"list_unfinished >/dev/null; say "$ready_nodes""#;
    run(&Step::new("update-images"), commands, |_, output| {
        assert_eq!(output, "s01 s03\n");
    });
}

#[test]
fn mirror_pod_cannot_choose_the_pods_that_a_rollout_deletes() {
    let step = Step::new("verify-rollout").with("SKIPPED", "s04");
    run(&step, "pending_proxy_pods", |_, output| {
        assert_eq!(output, "starting proxy-s03\n");
    });

    let step = Step::new("publish-endpoint").with("REVISION", "2");
    let commands = "unfinished_pods kube-system k8s-app=kube-proxy";
    run(&step, commands, |_, output| {
        assert_eq!(output, "starting proxy-s03\n");
    });
}

#[test]
fn mirror_pod_cannot_add_a_line_to_a_discovery() {
    // The fake kubectl cannot evaluate the script's selector.
    let commands = r#"k() { for format; do :; done; kubectl get pods -A -l component=etcd -o "$format"; }
        static_pods"#;
    run(&Step::new("discover-cluster"), commands, |_, output| {
        assert!(output.starts_with("etcd s03 "), "{output}");
        assert_eq!(output.lines().count(), 1, "{output}");
    });
}

#[test]
fn owner_of_a_claim_cannot_choose_the_volumes_that_are_patched() {
    let step = Step::new("remove-addon").with("ADDON", "prometheus");
    let commands = "retain_volumes 'v1 Namespace monitoring'";
    run(&step, commands, |host, _| assert!(!host.called("patch")));
}

#[test]
fn drill_ignores_impossible_lines_in_the_log_of_its_worker() {
    let commands = r"printf 'window 0 2 0 1:1 3000000:1\nwindow 1 -9 0\n' | summarize Running 2";
    run(&Step::new("measure-drill"), commands, |_, output| {
        assert!(output.contains(r#""requests":2,"#), "{output}");
        assert!(output.contains(r#""max":1}"#), "{output}");
    });
}
