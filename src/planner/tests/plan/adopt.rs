//! Planning an adoption.

use pooldeck_fixtures::planning::{TestFleet, fleet_of, name, now, pool, resize, server};
use pooldeck_model::{
    AutomationMode, Cni, Endpoint, Facts, MachineId, Role,
    cluster::discovery::{ClusterSettings, DiscoveredCluster, DiscoveredNode, Discovery},
};
use pooldeck_planner::{
    ops::{Adopt, Backup, Clean, Plan, Request, ResizeControlPlanes},
    plan::{Action, PlanError, lint::lint},
};

/// A cluster with the control plane c1 and the worker w2, beside the spare w3.
pub fn unmanaged(edit: impl FnOnce(&mut DiscoveredCluster)) -> TestFleet {
    let nodes = ["c1", "w2"].map(|it| server(it).of_cluster("https://lb:6443"));
    let mut fixture = fleet_of(nodes.into_iter().chain([server("w3")]));
    let node = |name: &str, number: u8, role| DiscoveredNode {
        name: name.to_owned(),
        machine: MachineId(format!("{number:032x}")),
        role,
        version: "v1.37.3".to_owned(),
        runtime: "containerd://2.3.7".to_owned(),
        address: Some([10, 77, 0, number + 1].into()),
    };
    let mut cluster = DiscoveredCluster {
        ca: "0f".repeat(32),
        settings: ClusterSettings {
            version: "v1.37.3".to_owned(),
            endpoint: "lb".to_owned(),
            pod_subnet: "10.244.0.0/16".to_owned(),
            service_subnet: "10.96.0.0/12".to_owned(),
            image_repository: "registry.k8s.io".to_owned(),
            ..ClusterSettings::default()
        },
        nodes: vec![
            node("c1", 1, Role::ControlPlane),
            node("w2", 2, Role::Worker),
        ],
        api_servers: [("c1".to_owned(), "10.77.0.2:6443".to_owned())].into(),
        etcd_members: [("c1".to_owned(), "https://10.77.0.2:2379".to_owned())].into(),
        daemon_sets: vec!["kube-system/cilium".to_owned()],
        has_coredns: true,
        untainted: vec!["w2".to_owned()],
        manifests: vec!["etcd.yaml".to_owned(), "kube-vip.yaml".to_owned()],
    };
    edit(&mut cluster);
    facts(&mut fixture, "c1")
        .kubernetes
        .push("admin.conf".to_owned());
    fixture.observed.servers.get_mut("c1").unwrap().discovery = Some(Box::new(Discovery {
        at: now(),
        result: Ok(cluster),
    }));
    fixture
}

pub fn facts<'a>(fixture: &'a mut TestFleet, name: &str) -> &'a mut Facts {
    fixture
        .observed
        .servers
        .get_mut(name)
        .unwrap()
        .facts
        .as_mut()
        .unwrap()
}

pub fn adopt(fixture: &TestFleet) -> Result<Plan, PlanError> {
    fixture.plan(
        &Adopt {
            pool: pool("web"),
            from: name("c1"),
        }
        .into(),
    )
}

#[test]
fn only_claims_and_lists_what_is_not_managed() {
    let plan = adopt(&unmanaged(|_| ())).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());
    let steps: Vec<_> = plan
        .steps
        .iter()
        .map(|it| (it.action, it.target.as_str()))
        .collect();
    assert_eq!(
        steps,
        [
            (Action::Adopt, "w2"),
            (Action::Adopt, "c1"),
            (Action::VerifyPool, "c1")
        ]
    );
    let web = plan.pool.unwrap();
    assert!(web.adopted && web.settings.protected && web.cni == Cni::None);
    assert_eq!(web.endpoint, Endpoint::External("lb:6443".parse().unwrap()));
    let modes = [
        web.settings.automation.auto_heal,
        web.settings.automation.autoscale,
        web.settings.automation.renew_certs,
    ];
    assert_eq!(modes, [AutomationMode::Off; 3]);
    let cautions = plan.summary.cautions.join("\n");
    for text in ["kube-system/cilium", "lb:6443", "(kube-vip.yaml)"] {
        assert!(cautions.contains(text), "{cautions}");
    }
}

#[test]
fn mixed_architectures_are_adopted_with_a_caution() {
    let mut fixture = unmanaged(|_| ());
    let cautions = |fixture: &TestFleet| adopt(fixture).unwrap().summary.cautions.join("\n");
    assert!(!cautions(&fixture).contains("architectures"));

    facts(&mut fixture, "w2").arch = "aarch64".to_owned();
    let cautions = cautions(&fixture);
    assert!(
        cautions.contains("only x86_64 servers can join it: w2 can be removed"),
        "{cautions}"
    );
}

#[test]
fn cluster_without_workers_or_endpoint_can_be_grown() {
    let mut fixture = unmanaged(|it| {
        it.nodes.pop();
        it.settings.endpoint.clear();
    });
    let plan = adopt(&fixture).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());
    assert_eq!(
        plan.pool.as_ref().unwrap().endpoint,
        Endpoint::Direct([10, 77, 0, 2].into())
    );
    fixture = fixture.apply(&plan);
    let grow = fixture
        .plan(&Request::Resize(resize("web", "+8", "")))
        .unwrap();
    assert_eq!(lint(&grow), Vec::<String>::new());
    assert_eq!(grow.policy.joining, [name("w3")].into());
}

#[test]
fn rejects_clusters_that_the_scripts_cannot_manage() {
    type Edit = fn(&mut DiscoveredCluster);
    let cases: [(&str, Edit); 14] = [
        ("node other is named w2", |it| {
            it.nodes[1].name = "other".into();
        }),
        ("node gone is not in the inventory", |it| {
            (it.nodes[1].name, it.nodes[1].machine.0) = ("gone".into(), "ff".into());
        }),
        ("another machine ID", |it| {
            it.nodes[1].machine.0 = "ff".into();
        }),
        // A control plane must not be able to pull a spare into its pool.
        ("w3: it has no /etc/kubernetes/kubelet.conf", |it| {
            (it.nodes[1].name, it.nodes[1].machine.0) = ("w3".into(), format!("{:032x}", 3));
        }),
        ("InternalIP", |it| {
            it.nodes[1].address = Some([10, 9, 9, 9].into());
        }),
        ("runtime is cri-o", |it| {
            it.nodes[1].runtime = "cri-o://1.37".into();
        }),
        ("its kubelet is v1.36.8", |it| {
            it.nodes[1].version = "v1.36.8".into();
        }),
        ("1.30 is not supported", |it| {
            it.settings.version = "v1.30.1".into();
        }),
        ("10.77.0.2:443", |it| {
            drop(it.api_servers.insert("c1".into(), "10.77.0.2:443".into()));
        }),
        ("no etcd pod", |it| it.etcd_members.clear()),
        ("podSubnet` is not set", |it| it.settings.pod_subnet.clear()),
        ("fd00::/64", |it| {
            it.settings.pod_subnet.push_str(",fd00::/64");
        }),
        ("/data/etcd", |it| {
            it.settings.etcd_data_dir = "/data/etcd".into();
        }),
        ("coredns", |it| it.has_coredns = false),
    ];
    for (reason, edit) in cases {
        let error = adopt(&unmanaged(edit)).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn every_node_must_be_enabled_reachable_and_unclaimed() {
    let node = || server("w2").of_cluster("https://lb:6443");
    for (server, reason) in [
        (node().disabled(), "disabled"),
        (node().unreachable(), "unknown"),
        (node().claimed_by("07d1"), "foreign: claimed by fleet 07d1"),
        (node().pending_cleanup_for("old"), "needs cleanup"),
    ] {
        let mut fixture = unmanaged(|_| ());
        fixture.add(server);
        let error = adopt(&fixture).unwrap_err().to_string();
        assert!(
            error.contains(&format!("cannot adopt w2: {reason}")),
            "{error}"
        );
    }
}

#[test]
fn cleaning_an_unrecorded_adopted_node_only_removes_its_claim() {
    let mut fixture = fleet_of([server("w2").claimed_by("91c2aabbccddeeff")]);
    let claim = facts(&mut fixture, "w2").claim.as_mut().unwrap();
    claim
        .extra
        .insert("origin".to_owned(), "adopted".to_owned());
    let plan = fixture.plan(&Clean::new(name("w2")).into()).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());
    assert_eq!(
        plan.steps.iter().map(|it| it.action).collect::<Vec<_>>(),
        [Action::Release]
    );
}

#[test]
fn external_etcd_is_neither_resized_nor_backed_up() {
    let fixture = unmanaged(|it| it.settings.external_etcd = true);
    let plan = adopt(&fixture).unwrap();
    let fixture = fixture.apply(&plan);
    let backup = Backup {
        pool: pool("web"),
        to: None,
        recipients: Vec::new(),
    };
    for request in [
        ResizeControlPlanes::new(pool("web"), 3).into(),
        backup.into(),
    ] {
        let error = fixture.plan(&request).unwrap_err().to_string();
        assert!(error.contains("uses external etcd"), "{error}");
    }
}

#[test]
fn untainted_control_plane_counts_toward_the_size() {
    let adopted = |fixture| adopt(&fixture).unwrap().pool.unwrap();
    let tainted = adopted(unmanaged(|_| ()));
    let untainted = adopted(unmanaged(|cluster| cluster.untainted.push("c1".to_owned())));
    assert!(untainted.scheduling.schedule_on_control_planes);
    assert!(tainted.desired.cores < untainted.desired.cores);
}
