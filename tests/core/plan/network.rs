//! Flannel, pools without a CNI, and the smoke test.

use pooldeck::{
    model::Repos,
    plan::{Action, Request},
};

use super::{
    fixtures::{TestFleet, create, fleet_of, name, resize, server},
    scripts::{env, script_for},
};

fn two_subnets() -> TestFleet {
    fleet_of([
        server("s01").size(2, 4),
        server("s02"),
        server("s03").at("10.78.0.3/16"),
    ])
}

/// `tests/steps` installs this snapshot in the lab.
#[test]
fn flannel_manifest() {
    let mut request = create("web", 8, 0);
    request.sources = Some(Box::new(Repos {
        flannel_image: Some("registry.example/flannel:v0.28.4".to_owned()),
        flannel_cni_plugin_image: Some("registry.example/flannel-cni-plugin:lab".to_owned()),
        ..Repos::default()
    }));
    let plan = two_subnets().plan(&request.into()).unwrap();
    let script = script_for(&plan, Action::Network, "s01", &env());
    insta::assert_snapshot!(script.env["POOLDECK_MANIFEST"]);
}

#[test]
fn pool_spans_subnets_up_to_the_size_of_its_pod_cidr() {
    let mut request = create("web", 16, 0);
    let plan = two_subnets().plan(&request.clone().into()).unwrap();
    assert_eq!(plan.policy.joining.len(), 3);
    request.pod_cidr = "10.200.0.0/23".parse().ok();
    let error = two_subnets().plan(&request.into()).unwrap_err().to_string();
    assert!(error.contains("exhausted at 2 nodes"), "{error}");
}

#[test]
fn adding_a_worker_changes_no_other_server() {
    let fixture = two_subnets().pool("web", "s01", &["s02"]);
    let plan = fixture
        .plan(&Request::Resize(resize("web", "+8", "")))
        .unwrap();
    let others = plan.steps.iter().filter(|step| step.target != name("s03"));
    assert_eq!(
        others.map(|step| step.action).collect::<Vec<_>>(),
        [Action::VerifyPool]
    );
}
