//! `restart-network.sh`: recreating a node's network pods, and restarting other pods only if its CIDR changed.

use std::{fs::File, time::SystemTime};

use serde_json::json;

use super::rollout::fail_once;
use crate::{
    fakes::{NODE, System},
    harness::{FaultSearch, Host, Reply, Root, Step},
};

const SUBNET: &str = "/run/flannel/subnet.env";
/// An address of `cni0` within the Node's pod CIDR.
const CURRENT: &str = "10.244.1.1/24";
const STALE: &str = "10.244.9.1/24";

fn restart() -> Step {
    Step::new("restart-network")
        .with("CNI", "flannel")
        .with("NETWORK_PODS", "1")
}

fn start_flannel(name: &str, system: &mut System, root: &Root) {
    system.cluster.add(json!({
        "kind": "Pod",
        "metadata": {"namespace": "kube-flannel", "name": name, "labels": {"app": "flannel"}},
        "spec": {"nodeName": NODE},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    }));
    root.write(SUBNET, "FLANNEL_NETWORK=10.244.0.0/16\n");
}

/// Returns a node with the sandboxes `shop`, which is on `cni0`, and `etcd`, which is on the host's network.
fn node(bridge_address: &str) -> Host {
    let mut host = Host::new();
    let (mut system, root) = (host.system.clone(), host.root());
    system.cluster.get_mut("Node", NODE).unwrap()["spec"] = json!({"podCIDR": "10.244.1.0/24"});
    system.network.add_address("cni0", bridge_address, root);
    start_flannel("old", &mut system, root);
    root.write("/proc/sys/net/ipv4/ip_forward", "1\n");
    root.link("/proc/self/ns/net", "net:[1]");
    for (name, namespace) in [("etcd", "net:[1]"), ("shop", "net:[2]")] {
        let runtime = &mut system.runtime;
        runtime.start(name, root);
        let labels = runtime.containers.get_mut(name).unwrap();
        labels.insert("io.cri-containerd.kind".to_owned(), "sandbox".to_owned());
        root.link(&format!("/proc/{}/ns/net", runtime.tasks[name]), namespace);
    }
    host.system = system;
    // The DaemonSet controller replaces a deleted pod.
    host.fake(|call, system, root| {
        let is_missing = system.cluster.get("Pod", "old").is_none();
        if is_missing && system.cluster.get("Pod", "new").is_none() && call.matches("get pods") {
            start_flannel("new", system, root);
        }
        None
    });
    host
}

fn is_running(host: &Host, sandbox: &str) -> bool {
    host.system.runtime.tasks.contains_key(sandbox)
}

fn has_bridge(host: &Host) -> bool {
    host.root().exists("/sys/class/net/cni0")
}

fn assert_flannel_restarted(host: &Host) {
    assert!(host.system.cluster.get("Pod", "new").is_some() && host.root().exists(SUBNET));
}

fn assert_moved_to_new_cidr(host: &Host) {
    assert!(!has_bridge(host), "the bridge has its old address");
    assert!(!is_running(host, "shop"), "the pod has no network");
    assert_flannel_restarted(host);
}

#[test]
fn keeps_pods_in_the_current_cidr_after_any_fault() {
    FaultSearch::new(node(CURRENT), [restart()])
        .slow()
        .always(|host| assert!(is_running(host, "shop") && has_bridge(host)))
        .when_done(assert_flannel_restarted)
        .run();
}

#[test]
fn restarts_pods_in_a_stale_cidr_after_any_fault() {
    FaultSearch::new(node(STALE), [restart()])
        .slow()
        .always(|host| assert!(is_running(host, "etcd")))
        .when_done(assert_moved_to_new_cidr)
        .run();
}

#[test]
fn unreadable_address_restarts_no_pods() {
    for words in ["ip addr show", "ip addr show to"] {
        let mut host = node(CURRENT);
        fail_once(&mut host, words);
        host.execute(&restart()).assert_done();
        assert!(is_running(&host, "shop") && has_bridge(&host));
    }
}

#[test]
fn bridge_stays_until_its_sandboxes_are_stopped() {
    for words in ["ctr containers ls", "ctr tasks kill"] {
        let mut host = node(STALE);
        fail_once(&mut host, words);
        host.execute(&restart()).assert_done();
        assert_moved_to_new_cidr(&host);
    }
}

#[test]
fn sandbox_may_exit_before_it_is_killed() {
    let mut host = node(STALE);
    host.fake(|call, system, root| {
        call.matches("tasks kill").then(|| {
            system.runtime.stop("shop", root);
            Reply::error("ctr: process already finished: not found")
        })
    });
    host.attempt(&restart()).assert_done();
}

#[test]
fn releases_only_old_addresses_without_a_sandbox() {
    let directory = "/var/lib/cni/networks/cbr0";
    let mut host = node(CURRENT);
    for (address, sandbox) in [("2", "shop"), ("3", "deleted"), ("4", "starting")] {
        let path = format!("{directory}/10.244.1.{address}");
        host.root().write(&path, &format!("{sandbox}\r\neth0"));
        if sandbox != "starting" {
            let file = File::open(host.root().real_path(&path)).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
    }
    fail_once(&mut host, "ctr containers ls");
    host.shell(&restart(), "release_unused_addresses");
    assert_eq!(host.root().list(directory).len(), 3);
    host.shell(&restart(), "release_unused_addresses");
    assert_eq!(host.root().list(directory), ["10.244.1.2", "10.244.1.4"]);
}
