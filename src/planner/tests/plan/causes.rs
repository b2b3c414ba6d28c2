//! The cause and the remedy that follow from a node's evidence.

use std::{collections::BTreeSet, sync::Arc};

use pooldeck_fixtures::planning::{TestFleet, fleet_of, name, now, server};
use pooldeck_model::{
    Facts, NodeStatus, Role, RunId,
    cluster::{cluster_health::KubeletCertificate, control_plane::Inspection},
    fleet::open_run::OpenRun,
    health::{Explanation, Fault, FaultKind, NodeRemedy, PoolHealth, Remedy},
    host::{boot_problem::BootProblem, cni_configuration::CniConfiguration, evidence::Evidence},
};

/// Returns the fault of `node` in a pool with three control planes, if its diagnosis prints `output`.
fn fault(node: &str, is_ready: bool, output: &str) -> Option<Fault> {
    fault_after(node, output, |status, _| status.ready = is_ready)
}

/// Like [`fault`], after any `change` to the node's observations.
fn fault_after(
    node: &str,
    output: &str,
    change: impl FnOnce(&mut NodeStatus, &mut Facts),
) -> Option<Fault> {
    let names = ["c1", "c2", "c3", "w4"];
    let mut fixture = fleet_of(names.map(server)).pool("web", "c1", &names[1..]);
    let pool = fixture.fleet.pools.get_mut("web").unwrap();
    for control_plane in ["c2", "c3"] {
        pool.members.get_mut(control_plane).unwrap().role = Role::ControlPlane;
    }
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.inspection = Some(Inspection::healthy(pool, now()));
    let status = fixture.observed.servers.get_mut(node).unwrap();
    change(
        cluster.nodes.get_mut(node).unwrap(),
        status.facts.as_mut().unwrap(),
    );
    let evidence = Evidence {
        at: now(),
        is_thorough: true,
        ..Evidence::parse(&format!("{output}\nend"), str::to_owned).unwrap()
    };
    status.evidence = Some(Arc::new(evidence));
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
fn facts_from_before_a_join_are_no_fault_of_the_ready_node() {
    let mut fixture = fleet_of(["c1", "w2"].map(server)).pool("web", "c1", &["w2"]);
    let status = fixture.observed.servers.get_mut("w2").unwrap();
    status.facts.as_mut().unwrap().kubelet_certificate = Some(KubeletCertificate::NoKubeconfig);
    let fault_kind = |fixture: &TestFleet| {
        let pool = &fixture.fleet.pools["web"];
        let health = PoolHealth::new(&fixture.fleet, &fixture.observed, pool, now());
        health.node_fault(&name("w2")).map(|fault| fault.kind)
    };
    assert_eq!(fault_kind(&fixture), Some(FaultKind::NotJoined));

    let resize = OpenRun {
        moving: [name("w2")].into(),
        ..OpenRun::default()
    };
    fixture.fleet.open_runs.insert(RunId(1), resize);
    assert_eq!(fault_kind(&fixture), None);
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

#[test]
fn changed_host_name_is_repaired_in_place() {
    let fault = fault("w4", false, "hostname w4.novalocal").unwrap();
    assert!(fault.cause.contains("w4.novalocal"), "{}", fault.cause);
    assert_eq!(fault.remedy, Remedy::Node(NodeRemedy::RestoreName));
}

/// Returns the fault of a Ready worker with these CNI files, whose new pods fail if `has_symptom`.
fn network_fault(files: &[&str], has_symptom: bool, output: &str) -> Option<Fault> {
    fault_after("w4", output, |node, facts| {
        node.network_problem = has_symptom.then(|| "pod a/b has no sandbox".to_owned());
        let files = files
            .iter()
            .map(|line| CniConfiguration::parse(line).unwrap());
        facts.cni_configurations = files.collect();
    })
}

#[test]
fn cni_configuration_is_a_fault_only_if_it_bypasses_the_pools() {
    const FLANNEL: &str = "flannel 10-flannel.conflist";
    let leftover = network_fault(
        &["- 05-a.conf", "calico 10-calico.conflist", FLANNEL],
        false,
        "",
    )
    .unwrap();
    assert_eq!(
        leftover.remedy,
        Remedy::Node(NodeRemedy::RemoveCniConfiguration)
    );
    assert_eq!(
        leftover.changed_files,
        [
            "/etc/cni/net.d/05-a.conf",
            "/etc/cni/net.d/10-calico.conflist"
        ]
    );
    assert_eq!(
        network_fault(&[FLANNEL, "- 87-podman.conflist"], false, ""),
        None
    );

    // Multus is suspected only once pods fail.
    let multus = ["multus 00-multus.conf", FLANNEL];
    assert_eq!(network_fault(&multus, false, ""), None);
    let hint = network_fault(&multus, true, "").unwrap().hint();
    assert!(
        hint.starts_with("if /etc/cni/net.d/00-multus.conf"),
        "{hint}"
    );
}

#[test]
fn network_restart_is_advised_only_for_a_cause_that_it_removes() {
    let fault = |output| network_fault(&[], true, output).unwrap();

    let restart = fault("flannel-file /run/flannel/subnet.env");
    assert_eq!(restart.remedy, Remedy::Node(NodeRemedy::RestartNetwork));
    assert_eq!(restart.explanation, Explanation::Found);

    assert_eq!(fault("cni-plugin loopback").remedy.on_node(), None);
    assert_eq!(fault("").explanation, Explanation::Unknown);
}

#[test]
fn module_that_the_site_disables_needs_the_operator_first() {
    let fault = fault_after("w4", "module br_netfilter", |_, facts| {
        facts.bridge_filter_disabled = true;
        let problem = BootProblem::parse("module br_netfilter /etc/modprobe.d/cis.conf");
        facts.boot_problems.extend(problem);
    });
    let hint = fault.unwrap().hint();
    assert!(
        hint.starts_with("remove br_netfilter from /etc/modprobe.d/cis.conf"),
        "{hint}"
    );
}

#[test]
fn missing_resolv_conf_is_named_and_gets_no_repair() {
    let output = "resolv-conf /etc/resolv.conf\nflannel-file /run/flannel/subnet.env";
    let fault = network_fault(&[], true, output).unwrap();
    assert!(fault.cause.starts_with("/etc/resolv.conf"), "{fault}");
    assert_eq!(fault.remedy.on_node(), None);
}

#[test]
fn stopped_containerd_does_not_hide_a_broken_kubelet_configuration() {
    const KUBELET: &str = "/var/lib/kubelet/config.yaml";
    const CONTAINERD: &str = "/etc/containerd/config.toml";
    let fault = |containerd: &str, problem: Option<BootProblem>| {
        let output = format!("{containerd}\nunit kubelet exited:1\nchanged {KUBELET}");
        let fault = fault_after("w4", &output, |node, facts| {
            node.ready = false;
            facts.boot_problems.extend(problem);
        });
        fault.unwrap()
    };
    let invalid = || Some(BootProblem::invalid_kubelet_config());

    let stopped = fault("unit containerd stopped", invalid());
    let restore = Remedy::Node(NodeRemedy::RestoreConfiguration);
    assert_eq!(stopped.remedy, restore);
    assert_eq!(stopped.changed_files, [KUBELET]);

    let crashed = format!("unit containerd exited:1\nchanged {CONTAINERD}");
    let both = fault(&crashed, invalid());
    assert_eq!(both.changed_files, [CONTAINERD, KUBELET]);

    // The kubelet also exits for lack of containerd, which is no reason to revert a valid edit.
    let valid = fault("unit containerd stopped", None);
    assert_eq!(valid.remedy, Remedy::Node(NodeRemedy::Restart));
}

#[test]
fn firewall_is_not_blamed_for_an_api_server_that_answers() {
    for has_answered in [false, true] {
        let mut fixture = fleet_of(["c1", "w2"].map(server)).pool("web", "c1", &["w2"]);
        let pool = &fixture.fleet.pools["web"];

        let mut inspection = Inspection::healthy(pool, now());
        let status = Arc::make_mut(&mut inspection).result.as_mut().unwrap();
        status
            .api_servers
            .insert(name("c1"), Err("failed".to_owned()));
        status
            .unready_api_servers
            .extend(has_answered.then(|| name("c1")));
        fixture.observed.pools.get_mut("web").unwrap().inspection = Some(inspection);

        let status = fixture.observed.servers.get_mut("c1").unwrap();
        status.evidence = Some(Arc::new(Evidence {
            at: now(),
            is_thorough: true,
            ..Evidence::parse("firewall :INPUT DROP\nend", str::to_owned).unwrap()
        }));

        let health = PoolHealth::new(&fixture.fleet, &fixture.observed, pool, now());
        let hint = health.node_fault(&name("c1")).unwrap().hint();
        assert_eq!(hint.contains("TCP port 6443"), !has_answered, "{hint}");
    }
}

#[test]
fn closed_kubelet_port_offers_only_a_remedy_for_the_nodes_firewall() {
    for (manager, offers_command) in [("", false), ("firewall-manager ufw", true)] {
        let mut fixture = fleet_of(["c1", "w2"].map(server)).pool("web", "c1", &["w2"]);
        let pool = &fixture.fleet.pools["web"];

        let mut inspection = Inspection::healthy(pool, now());
        let status = Arc::make_mut(&mut inspection).result.as_mut().unwrap();
        status.silent_kubelets.insert(pool.members["w2"].address);
        fixture.observed.pools.get_mut("web").unwrap().inspection = Some(inspection);

        let output = format!("firewall :INPUT DROP\n{manager}\nend");
        let status = fixture.observed.servers.get_mut("w2").unwrap();
        status.facts.as_mut().unwrap().listeners = vec!["tcp 10250 kubelet".to_owned()];
        status.evidence = Some(Arc::new(Evidence {
            at: now(),
            is_thorough: true,
            ..Evidence::parse(&output, str::to_owned).unwrap()
        }));

        let health = PoolHealth::new(&fixture.fleet, &fixture.observed, pool, now());
        let hint = health.node_fault(&name("w2")).unwrap().hint();
        assert!(hint.contains("allow TCP port 10250 from"), "{hint}");
        assert_eq!(hint.contains("pool set-sources"), offers_command, "{hint}");
    }
}
