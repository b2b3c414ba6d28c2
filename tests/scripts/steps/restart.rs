//! `reboot.sh` and `restart-kubelet.sh`.

use serde_json::json;

use super::rollout::{PEER, control_plane, control_plane_step, worker_step};
use crate::{
    fakes::{CONTROL_PLANES, NODE},
    harness::{FaultSearch, Host, Reply, Step},
};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Makes `systemctl reboot` append a `+` to the boot ID, which the kubelet may then report.
fn rebootable(mut host: Host, kubelet_starts: bool) -> Host {
    host.system.cluster.add(json!({
        "kind": "Deployment",
        "metadata": {"namespace": "kube-system", "name": "coredns"},
        "status": {"availableReplicas": 2},
    }));
    host.reply("systemctl is-system-running", Reply::lines(["running"]));
    host.fake(move |call, system, root| {
        call.matches("systemctl reboot").then(|| {
            let boot_id = root.read(BOOT_ID).unwrap().replace('\n', "+");
            root.write(BOOT_ID, &format!("{boot_id}\n"));
            if kubelet_starts {
                let node = system.cluster.get_mut("Node", NODE).unwrap();
                node["status"]["nodeInfo"]["bootID"] = json!(boot_id);
            }
            Reply::ok()
        })
    });
    host
}

fn reboots(host: &Host) -> usize {
    host.root().read(BOOT_ID).unwrap().matches('+').count()
}

#[test]
fn reboots_once_per_run_after_any_fault() {
    let host = rebootable(control_plane(), true);
    FaultSearch::new(host, [control_plane_step("reboot")])
        .when_done(|host| {
            let applied = host.root().read("/var/lib/pooldeck/applied").unwrap();
            let runs = if applied.contains("\n8 ") { 2 } else { 1 };
            assert!((1..=runs).contains(&reboots(host)));
        })
        .run();
}

#[test]
fn ready_condition_from_before_the_reboot_does_not_count() {
    let mut host = rebootable(Host::new(), false);
    let outcome = host.execute(&worker_step("reboot"));
    outcome.assert_stopped("has not reported its status");
    assert_eq!(reboots(&host), 1);
}

#[test]
fn control_plane_is_not_rebooted_while_another_is_down() {
    let mut host = rebootable(control_plane(), true);
    host.system.etcd.set_running(PEER, false);
    FaultSearch::new(host, [control_plane_step("reboot")])
        .always(|host| assert_eq!(reboots(host), 0))
        .run_refused();
}

#[test]
fn control_plane_is_not_rebooted_beside_stale_etcd_members() {
    let peers = format!("{PEER} {}", CONTROL_PLANES[2].1);
    let step = control_plane_step("reboot").with("QUORUM_PEERS", &peers);
    let mut host = rebootable(control_plane(), true);
    host.system.etcd.add("10.77.0.99").is_running = false;
    host.execute(&step)
        .assert_stopped("2 of 4 voters would be healthy");
    assert_eq!(reboots(&host), 0);

    host.system.etcd.members.pop();
    host.execute(&step).assert_done();
}

#[test]
fn control_plane_waits_for_coredns_only_if_another_node_can_run_it() {
    for has_other_node in [true, false] {
        let mut host = rebootable(control_plane(), true);
        let cluster = &mut host.system.cluster;
        cluster.get_mut("Deployment", "coredns").unwrap()["status"] = json!({});
        cluster
            .objects
            .retain(|object| object["kind"] != "Node" || object["metadata"]["name"] == NODE);
        if has_other_node {
            cluster.add(json!({"kind": "Node", "metadata": {"name": "s09"}}));
        }

        host.execute(&control_plane_step("reboot")).assert_done();

        assert_eq!(host.called("get deployment coredns"), has_other_node);
    }
}

/// Returns a node whose services still run a version that is no longer installed.
fn node_to_restart(containerd_dump: Reply) -> Host {
    let mut host = Host::new();
    for version in host.system.systemd.active.values_mut() {
        "old".clone_into(version);
    }
    host.root().install_command("/usr/bin/df");
    host.reply("df -h", Reply::ok());
    host.reply("containerd config dump", containerd_dump);
    host
}

fn restart() -> Step {
    worker_step("restart-kubelet").with("ALWAYS", "1")
}

#[test]
fn restarts_both_services_after_any_fault() {
    FaultSearch::new(node_to_restart(Reply::ok()), [restart()])
        .when_done(|host| {
            let active = &host.system.systemd.active;
            assert_eq!(active["containerd"], "2.2.1");
            assert_eq!(active["kubelet"], "1.36.8");
        })
        .run();
}

#[test]
fn restarted_services_also_start_at_the_next_boot() {
    let mut host = node_to_restart(Reply::ok());
    host.system.systemd.enabled.clear();
    host.execute(&restart()).assert_done();
    assert!(
        host.system
            .systemd
            .enabled
            .iter()
            .eq(["containerd", "kubelet"])
    );
}

#[test]
fn restart_restores_an_endpoint_that_was_deleted_between_its_markers() {
    let mut host = node_to_restart(Reply::ok());
    let block = |entry| format!("# pooldeck-begin endpoint\n{entry}# pooldeck-end endpoint\n");
    let complete = block("192.0.2.21 web.pooldeck.internal\n");
    host.root().write("/var/lib/pooldeck/kept/hosts", &complete);
    host.root().write("/etc/hosts", &block(""));

    host.execute(&restart()).assert_done();

    assert_eq!(host.root().read("/etc/hosts").unwrap(), complete);
}

#[test]
fn running_containerd_with_an_invalid_configuration_is_not_restarted() {
    let mut host = node_to_restart(Reply::error("containerd: failed to load TOML"));
    host.execute(&restart()).assert_stopped("is invalid");
    assert_eq!(host.system.systemd.active["containerd"], "old");
}
