//! Planning a drill.

use pooldeck::{
    model::{
        Bytes, NodeStatus,
        pods::{EvictablePods, NamedPod},
    },
    ops::{Drill, Plan, Request},
    plan::{Action, lint::lint},
};

use super::{
    fixtures::{name, pool},
    reboot::{node, web},
};

fn drill(server: Option<&str>) -> Request {
    Request::Drill(Drill {
        server: server.map(name),
        ..Drill::new(pool("web"))
    })
}

fn steps(plan: &Plan) -> String {
    let steps = plan.steps.iter();
    let steps = steps.map(|step| format!("{}@{}", step.action.name(), step.target));
    steps.collect::<Vec<_>>().join(" ")
}

#[test]
fn load_runs_on_another_worker_throughout_the_reboot() {
    let mut fixture = web(1);
    let repos = &mut fixture.fleet.pools.get_mut("web").unwrap().repos;
    repos.drill_image = Some("mirror/httpd:2".to_owned());
    let plan = fixture.plan(&drill(None)).unwrap();
    assert_eq!(
        steps(&plan),
        "start-drill@w5 cordon@w4 drain@w4 reboot@w4 uncordon@w4 measure-drill@w5 remove-drill@w5"
    );
    for pair in plan.steps.windows(2) {
        assert!(pair[1].needs.contains(&pair[0].id), "{:?}", pair[1]);
    }
    assert_eq!(plan.steps[0].env["POOLDECK_DRILL_IMAGE"], "mirror/httpd:2");
    assert_eq!(lint(&plan), Vec::<String>::new());
}

#[test]
fn default_server_avoids_data_loss_and_is_fixed_by_the_preview() {
    let mut fixture = web(1);
    let pods = EvictablePods {
        named: vec![NamedPod {
            name: "shop/bare".to_owned(),
            ..NamedPod::default()
        }],
        ..EvictablePods::default()
    };
    node(&mut fixture, "w4").evictable = Some(pods.into());
    assert_eq!(
        fixture.plan(&drill(None)).unwrap().request,
        drill(Some("w5"))
    );
    let named = fixture.plan(&drill(Some("w4"))).unwrap();
    assert_eq!(named.summary.pods.losing().count(), 1);
}

#[test]
fn control_plane_must_be_redundant_and_keep_quorum() {
    let error = web(1).plan(&drill(Some("c1"))).unwrap_err().to_string();
    assert!(error.contains("not redundant"), "{error}");

    let mut fixture = web(3);
    let error = fixture.plan(&drill(Some("c1"))).unwrap_err().to_string();
    assert!(error.contains("too full"), "{error}");
    let control_plane = node(&mut fixture, "c1");
    (
        control_plane.requested_millicores,
        control_plane.requested_memory,
    ) = (0, Bytes(0));
    let plan = fixture.plan(&drill(Some("c1"))).unwrap();
    let reboot = plan.steps.iter().find(|it| it.action == Action::Reboot);
    assert_eq!(reboot.unwrap().env["POOLDECK_ETCD"].split(' ').count(), 3);
    assert_eq!(plan.summary.quorum.lowest, (2, 3));
    assert_eq!(plan.control_planes, ["c2", "c3"].map(name));
    assert_eq!(lint(&plan), Vec::<String>::new());

    node(&mut fixture, "c3").ready = false;
    let error = fixture.plan(&drill(Some("c1"))).unwrap_err().to_string();
    assert!(error.contains("quorum"), "{error}");
}

#[test]
fn another_worker_must_be_able_to_carry_the_service() {
    let faults: [fn(&mut NodeStatus); 4] = [
        |node| node.ready = false,
        |node| node.cordoned = true,
        |node| node.tainted = true,
        |node| node.requested_millicores = node.allocatable_millicores,
    ];
    for fault in faults {
        let mut fixture = web(1);
        fault(node(&mut fixture, "w4"));
        let plan = fixture.plan(&drill(None)).unwrap();
        assert!(steps(&plan).starts_with("start-drill@w6 cordon@w5"));
        fault(node(&mut fixture, "w6"));
        let error = fixture.plan(&drill(Some("w5"))).unwrap_err().to_string();
        assert!(error.contains("no other worker"), "{error}");
    }
}
