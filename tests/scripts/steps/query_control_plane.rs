//! `query-control-plane.sh`: the questions that the captain's own steps ask a control plane.

use pooldeck_model::ScriptVerb;

use crate::{
    fakes::ADDRESS,
    harness::{Host, Reply, Step},
};

fn query(name: &str) -> Step {
    let step = Step::new("query-control-plane").with("ON", "control-plane");
    step.with("QUERY", name)
}

fn gate(namespace: &str, name: &str, selector: &str) -> Step {
    query("gate")
        .with("TYPE", "volumes")
        .with("PATH", "{.status.robustness}")
        .with("NAMESPACE", namespace)
        .with("NAME", name)
        .with("SELECTOR", selector)
}

#[test]
fn gate_passes_its_selection_to_kubectl_and_prints_only_the_objects() {
    let objects = "[\"pvc-1\"]\n[\"healthy\"]\n";
    let mut host = Host::new();
    let reply = Reply::Exit {
        code: 0,
        stdout: objects.to_owned(),
        stderr: "Warning: deprecated\n".to_owned(),
    };
    host.reply("kubectl get volumes", reply);

    assert_eq!(host.run(&gate("", "", ""), ScriptVerb::Fetch).text, objects);
    assert!(host.calls[0].has("-A"));

    host.run(
        &gate("storage", "pvc-1", "tier in (a, b)"),
        ScriptVerb::Fetch,
    );
    let call = &host.calls[0];
    assert_eq!(call.option("-n"), Some("storage"));
    assert_eq!(call.option("--field-selector"), Some("metadata.name=pvc-1"));
    assert_eq!(call.option("--selector"), Some("tier in (a, b)"));
}

#[test]
fn gate_quotes_only_the_start_of_an_error() {
    let mut host = Host::new();
    let long = "x".repeat(1000);
    let error = format!("Warning: old\nE0104 12:00:00 noise\n{long}\nthe objects");
    host.reply("kubectl get volumes", Reply::error(error));

    let output = host.run(&gate("", "", ""), ScriptVerb::Fetch);
    assert_eq!(output.text, format!("error: {}\n", &long[..400]));
}

#[test]
fn etcd_lists_the_members_or_reports_an_error() {
    let step = query("etcd").with("ADDRESS", ADDRESS);
    let mut host = Host::new();
    let members = format!(r#"{{"members":[{{"ID":"1","peerURLs":["https://{ADDRESS}:2380"]}}]}}"#);
    host.reply("kubectl member/list", Reply::lines([members]));
    let output = host.run(&step, ScriptVerb::Fetch);
    assert_eq!(output.text.trim(), format!("{ADDRESS} voter 1"));

    host.reply("kubectl member/list", Reply::error("connection refused"));
    let output = host.run(&step, ScriptVerb::Fetch);
    assert!(output.text.contains("\nerror: "), "{output:?}");
}

#[test]
fn names_are_only_those_that_dns_servers_know() {
    let mut host = Host::new();
    host.root().write("/proc/sys/kernel/hostname", "s01.site\n");
    host.root()
        .write("/etc/hosts", "192.0.2.9 pinned.example\n");
    host.reply("getent", Reply::exit(2, ""));
    let step = query("names").with("HOSTS", "registry.example unknown");

    for (full_name, expected) in [
        ("cdn.example", "cdn.example\n"),
        ("192.0.2.9", ""),
        ("s01.site", ""),
        ("pinned.example", ""),
    ] {
        let answer = format!("192.0.2.9 STREAM {full_name}");
        host.reply("getent registry.example", Reply::lines([answer]));
        assert_eq!(host.run(&step, ScriptVerb::Fetch).text, expected);
    }
}
