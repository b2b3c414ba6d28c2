//! `diagnose-node.sh`: the evidence that it collects, as the captain parses it.

use pooldeck_model::host::evidence::{Evidence, HostChange};
use serde_json::json;

use super::repair::{MANIFEST, tracked_control_plane};
use crate::harness::{Host, Reply, Step};

fn collect(host: &mut Host, section: &str) -> Evidence {
    let step = Step::new("diagnose-node")
        .with("POD_CIDRS", "10.244.1.0/24 10.244.2.0/24")
        .with("COMPONENTS", "etcd kube-apiserver")
        .with("RESTARTING", "etcd");
    let output = host.shell(&step, &format!("section {section}; say end"));
    Evidence::parse(&output.text, str::to_owned).unwrap()
}

/// Adds a container that was created `age` seconds ago. It has exited with `status` unless that is `None`.
fn add_container(host: &Host, name: &str, age: i64, status: Option<i32>, log: &[&str]) {
    let created = (host.system.clock.now().as_second() - age) * 1_000_000_000;
    let finished = status.map_or(0, |_| created + 1_000_000_000);
    let id = format!("{}{age}", name.len());
    let record =
        json!({"CreatedAt": created, "FinishedAt": finished, "ExitCode": status.unwrap_or(0)});
    let statuses = "/var/lib/containerd/io.containerd.grpc.v1.cri/containers";
    host.root()
        .write(&format!("{statuses}/{id}/status"), &record.to_string());
    let lines: Vec<_> = log
        .iter()
        .map(|line| format!("2026-01-05T09:00:00Z stderr F {line}\n"))
        .collect();
    let path = format!("/var/log/containers/{name}-s01_kube-system_{name}-{id}.log");
    host.root().write(&path, &lines.concat());
}

#[test]
fn crash_of_etcd_explains_that_of_the_api_server() {
    let mut host = Host::control_plane();
    let etcd = [
        r#"{"level":"info","msg":"starting"}"#,
        r#"{"level":"panic","msg":"failed to open database","error":"invalid database"}"#,
        "panic: failed to open database",
        "goroutine 1 [running]:",
    ];
    add_container(&host, "etcd", 30, Some(2), &etcd);
    let api_server = ["F0105 09:00:00.0 1 instance.go:232] Error creating leases"];
    add_container(&host, "kube-apiserver", 60, Some(255), &api_server);
    add_container(&host, "kube-apiserver", 10, None, &[]);
    let evidence = collect(&mut host, "containers");
    assert_eq!(
        evidence.first_crash().unwrap().to_string(),
        "etcd exits with status 2: `failed to open database: invalid database`"
    );
    assert_eq!(
        evidence.failure("kube-apiserver").unwrap().error,
        "Error creating leases"
    );
}

#[test]
fn container_that_has_recovered_is_not_a_failure() {
    let mut host = Host::control_plane();
    add_container(&host, "etcd", 200, Some(1), &["Error: old"]);
    add_container(&host, "etcd", 100, None, &[]);
    add_container(&host, "kube-apiserver", 100, None, &[]);
    assert_eq!(collect(&mut host, "containers").failures, []);

    let last_error = ("etcd".to_owned(), "Error: old".to_owned());
    assert_eq!(collect(&mut host, "last_exits").errors, [last_error]);
}

#[test]
fn edited_manifest_is_shown_without_the_values_of_its_variables() {
    let mut host = tracked_control_plane();
    let original = host.root().read(MANIFEST).unwrap();
    let edited = original.replace("0.0.0.0", "nowhere") + "      value: swordfish\n";
    host.root().write(MANIFEST, &edited);
    let evidence = collect(&mut host, "drift");
    assert_eq!(
        evidence.files_of("kube-apiserver")[0].diff,
        [
            "- --bind-address=0.0.0.0",
            "+ --bind-address=nowhere",
            "+ value: (redacted)"
        ]
    );
}

#[test]
fn missing_routes_are_listed() {
    let mut host = Host::new();
    host.system
        .network
        .routes
        .push("10.244.1.0/24 via 192.0.2.12 dev eth0".to_owned());
    let evidence = collect(&mut host, "overlay");
    assert_eq!(evidence.unrouted, ["10.244.2.0/24".parse().unwrap()].into());
}

#[test]
fn first_failed_plugin_explains_a_missing_cri() {
    let skipped = "Type: a.v1\nID: zfs\nError:\n  Message: no zfs: skip plugin\n";
    let failed = "Type: b.v1\nID: bolt\n  path /meta.db\nError:\n  Message: invalid database\n";
    let cri = "Type: io.containerd.grpc.v1\nID: cri\n";
    let broken = "a plugin of containerd has failed: `b.v1.bolt (/meta.db): invalid database`";
    for (plugins, expected) in [
        (format!("{skipped}{cri}"), None),
        (
            skipped.to_owned(),
            Some("containerd's CRI plugin is disabled"),
        ),
        (
            format!("{skipped}{failed}{cri}  Message: invalid database\n"),
            Some(broken),
        ),
    ] {
        let mut host = Host::control_plane();
        host.reply("ctr plugins ls", Reply::out(plugins));
        assert_eq!(collect(&mut host, "cri").obstacle("kubelet"), expected);
    }
}

#[test]
fn query_of_a_url_is_removed() {
    let step = Step::new("diagnose-node");
    let commands = r#"quote() { say 'Get "https://mirror/key?sig=secret": EOF'; }; section quote"#;
    let output = Host::new().shell(&step, commands);
    assert_eq!(output.text, "Get \"https://mirror/key\": EOF\n");
}

#[test]
fn resolv_conf_that_the_kubelet_uses_must_exist() {
    let mut host = Host::new();
    let missing = |host: &mut Host| Vec::from_iter(collect(host, "resolver").host);
    let named = |path: &str| [HostChange::ResolvConf(path.to_owned())];

    host.root().link("/etc/resolv.conf", "stub-resolv.conf");
    assert_eq!(missing(&mut host), named("/etc/resolv.conf"));

    let upstream = "/run/systemd/resolve/resolv.conf";
    let config = format!("resolvConf: {upstream}\n# resolvConf: other\n");
    host.root().write("/var/lib/kubelet/config.yaml", &config);
    assert_eq!(missing(&mut host), named(upstream));

    host.root().write(upstream, "nameserver 192.0.2.1\n");
    assert_eq!(missing(&mut host), []);

    host.root().remove(upstream);
    let drop_in = "/etc/kubernetes/kubelet.conf.d/50-pooldeck.conf";
    host.root().write(drop_in, r#"{"resolvConf":"","a":1}"#);
    assert_eq!(missing(&mut host), []);
}
