//! The cause and the remedy that follow from a node's evidence.

use std::{collections::BTreeSet, sync::Arc};

use pooldeck_model::{
    Role,
    cluster::control_plane::Inspection,
    health::{Fault, FaultKind, NodeRemedy, PoolHealth, Remedy},
    host::evidence::Evidence,
};

use super::fixtures::{fleet_of, name, now, server};

/// Returns the fault of `node` in a pool with three control planes, if its diagnosis prints `output`.
fn fault(node: &str, is_ready: bool, output: &str) -> Option<Fault> {
    let names = ["c1", "c2", "c3", "w4"];
    let mut fixture = fleet_of(names.map(server)).pool("web", "c1", &names[1..]);
    let pool = fixture.fleet.pools.get_mut("web").unwrap();
    for control_plane in ["c2", "c3"] {
        pool.members.get_mut(control_plane).unwrap().role = Role::ControlPlane;
    }
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.inspection = Some(Inspection::healthy(pool, now()));
    cluster.nodes.get_mut(node).unwrap().ready = is_ready;
    let evidence = Evidence {
        at: now(),
        is_thorough: true,
        ..Evidence::parse(&format!("{output}\nend"), str::to_owned).unwrap()
    };
    fixture.observed.servers.get_mut(node).unwrap().evidence = Some(Arc::new(evidence));
    let pool = &fixture.fleet.pools["web"];
    PoolHealth::new(&fixture.fleet, &fixture.observed, pool, now()).node_fault(&name(node))
}

#[test]
fn kubelet_that_keeps_exiting_is_a_fault_although_its_node_is_ready() {
    assert!(fault("w4", true, "unit kubelet running").is_none());
    let fault = fault(
        "w4",
        true,
        "unit kubelet exited:1\nlog kubelet bad checkpoint",
    )
    .unwrap();
    assert_eq!(fault.kind, FaultKind::Kubelet);
    assert_eq!(fault.cause, "kubelet exits with status 1: `bad checkpoint`");
}

#[test]
fn configuration_of_containerd_explains_the_kubelet_only_if_cri_is_missing() {
    let output = "unit kubelet exited:1\nchanged /etc/containerd/config.toml";
    let files = |output: &str| -> BTreeSet<_> {
        let fault = fault("w4", false, output).unwrap();
        fault.changed_files.into_iter().collect()
    };
    assert!(files(output).is_empty());
    assert!(files(&format!("{output}\nno-cri")).contains("/etc/containerd/config.toml"));
}

#[test]
fn missing_cri_explains_a_node_whose_kubelet_still_runs() {
    let output = "unit kubelet running\nno-cri io.containerd.metadata.v1.bolt: invalid database";
    let broken = fault("w4", false, output).unwrap();
    assert!(
        broken.cause.contains("invalid database"),
        "{}",
        broken.cause
    );
    let edited = fault("w4", false, "no-cri\nchanged /etc/containerd/config.toml").unwrap();
    assert_eq!(
        edited.remedy,
        Remedy::Node(NodeRemedy::RestoreConfiguration)
    );
}

#[test]
fn firewall_rule_is_blamed_only_for_the_port_of_the_api() {
    let cause = |port: u16| {
        let output = format!("api timeout\nfirewall -A OUTPUT -p tcp --dport {port} -j DROP");
        fault("w4", false, &output).unwrap().cause
    };
    assert!(cause(6443).contains("--dport 6443"), "{}", cause(6443));
    assert!(!cause(25).contains("firewall"));
}

#[test]
fn lost_etcd_data_is_reported_before_etcd_has_started_again() {
    let fault = fault("c2", false, "container etcd absent\nno-etcd-data").unwrap();
    assert!(fault.cause.contains("lost its data"), "{}", fault.cause);
    assert_eq!(fault.remedy.on_node(), Some(NodeRemedy::RebuildEtcd));
}

#[test]
fn etcd_is_rebuilt_at_once_only_if_its_manifest_is_known_to_be_unchanged() {
    let remedy = |output| fault("c2", false, output).unwrap().remedy;
    assert_eq!(
        remedy("container etcd 2 panic"),
        Remedy::Node(NodeRemedy::RebuildEtcd)
    );
    let untracked = remedy("container etcd 2 panic\nuntracked");
    assert!(matches!(untracked, Remedy::After(..)), "{untracked:?}");
}
