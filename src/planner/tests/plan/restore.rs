//! Planning a restore.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, now, pool, server};
use pooldeck_model::{ArchiveSummary, ArchivedPool, Claim, Endpoint, Facts, Role};
use pooldeck_planner::{
    ops::{Create, Plan, Request, Restore},
    plan::{Action, Confirmation, OnCancel, lint::lint},
};

const CA: &str = "ca-of-web";

/// A pool with control planes counted from c1, the worker w4 and the spare c5, and its backup.
fn web(control_planes: u8) -> (TestFleet, Restore) {
    let small = ["c1", "c2", "c3", "c5"].map(|name| server(name).size(2, 4));
    let fixture = fleet_of(small.into_iter().chain([server("w4")]));
    let request = Create {
        control_planes,
        servers: [name("w4")].into(),
        ..create("web", 0, 0)
    };
    let plan = fixture.plan(&request.into()).unwrap();
    let mut fixture = fixture.apply(&plan);
    let (web, fleet) = (
        fixture.fleet.pools["web"].clone(),
        fixture.fleet.id.0.clone(),
    );
    for (server, member) in &web.members {
        let facts = facts(&mut fixture, server.as_str());
        facts.cluster_ca = Some(CA.to_owned());
        facts.kubelet = Some(web.version.clone());
        facts.claim = Some(Claim {
            fleet: fleet.clone(),
            pool: "web".to_owned(),
            role: member.role.as_str().to_owned(),
            ..Claim::default()
        });
    }
    let request = Restore {
        pool: pool("web"),
        from: "/backups/web".parse().unwrap(),
        identity: None,
        verify_only: false,
        control_planes: None,
        control_plane_servers: Vec::new(),
        archive: Some(Box::new(ArchiveSummary {
            pool: ArchivedPool::from(&web),
            taken_at: now(),
            cluster_ca: CA.to_owned(),
            sha256: "digest".to_owned(),
            size: 1,
        })),
    };
    (fixture, request)
}

fn facts<'a>(fixture: &'a mut TestFleet, server: &str) -> &'a mut Facts {
    let status = fixture.observed.servers.get_mut(server).unwrap();
    status.facts.as_mut().unwrap()
}

fn disconnect(fixture: &mut TestFleet, name: &str) {
    let status = fixture.observed.servers.get_mut(name).unwrap();
    status.error = server(name).unreachable().status.error;
}

fn plan(fixture: &TestFleet, request: &Restore) -> Plan {
    let plan = fixture.plan(&Request::Restore(request.clone())).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());
    plan
}

fn error(fixture: &TestFleet, request: &Restore) -> String {
    fixture
        .plan(&request.clone().into())
        .unwrap_err()
        .to_string()
}

fn targets(plan: &Plan, action: Action) -> Vec<&str> {
    let steps = plan.steps.iter().filter(|it| it.action == action);
    steps.map(|it| it.target.as_str()).collect()
}

fn variable<'a>(plan: &'a Plan, action: Action, name: &str) -> &'a str {
    let step = plan.steps.iter().find(|it| it.action == action).unwrap();
    &step.env[&format!("POOLDECK_{name}")]
}

#[test]
fn unreachable_control_plane_is_replaced_after_its_name_is_typed() {
    let (mut fixture, request) = web(3);
    let typed = |plan: &Plan| match &plan.summary.confirm {
        Confirmation::TypeName { name, .. } => name.clone(),
        Confirmation::Yes => String::new(),
    };
    assert_eq!(typed(&plan(&fixture, &request)), "web");

    disconnect(&mut fixture, "c2");
    let replaced = plan(&fixture, &request);
    assert_eq!(typed(&replaced), "c2");
    assert_eq!(targets(&replaced, Action::StopControlPlane), ["c1", "c3"]);
    assert_eq!(
        targets(&replaced, Action::RestoreControlPlane),
        ["c1", "c3", "c5"]
    );
    assert_eq!(
        variable(&replaced, Action::ConfirmStopped, "ADDRESSES"),
        "10.77.0.3"
    );

    disconnect(&mut fixture, "c3");
    assert!(error(&fixture, &request).contains("--control-planes 1"));
}

#[test]
fn disabled_servers_are_not_changed() {
    let (mut fixture, request) = web(1);
    for name in ["c1", "w4"] {
        fixture.fleet.servers.get_mut(name).unwrap().enabled = false;
    }
    let plan = plan(&fixture, &request);
    let on_old = plan
        .steps
        .iter()
        .filter(|it| ["c1", "w4"].contains(&it.target.as_str()));
    assert_eq!(
        on_old.map(|it| it.action).collect::<Vec<_>>(),
        [Action::RemoveNode]
    );
}

#[test]
fn backup_of_the_previous_minor_version_runs_at_the_pools_version() {
    let (fixture, mut request) = web(1);
    let mut with_version = |version: &str| {
        version.clone_into(&mut request.archive.as_mut().unwrap().pool.version);
        request.clone()
    };
    let plan = plan(&fixture, &with_version("v1.36.8"));
    assert!(
        variable(&plan, Action::LoadBackup, "CLUSTER_PATCH")
            .contains(r#""kubernetesVersion":"v1.37.3""#)
    );
    assert_eq!(variable(&plan, Action::ReconcileCluster, "UPGRADED"), "1");
    for version in ["v1.35.2", "v1.38.0"] {
        assert!(error(&fixture, &with_version(version)).contains("but the pool runs v1.37.3"));
    }
}

#[test]
fn adopted_pool_keeps_its_configuration_and_its_only_address() {
    let (mut fixture, request) = web(1);
    let web = fixture.fleet.pools.get_mut("web").unwrap();
    (web.adopted, web.endpoint) = (true, Endpoint::Direct(web.members["c1"].address));
    assert_eq!(
        variable(
            &plan(&fixture, &request),
            Action::LoadBackup,
            "CLUSTER_PATCH"
        ),
        r#"{"controlPlaneEndpoint":null,"imageRepository":"registry.k8s.io","kubernetesVersion":"v1.37.3"}"#
    );
    disconnect(&mut fixture, "c1");
    assert!(error(&fixture, &request).contains("must have the address 10.77.0.2"));
}

#[test]
fn without_a_record_a_forged_claim_does_not_receive_the_backup() {
    let (mut fixture, request) = web(1);
    fixture.fleet.pools.clear();
    facts(&mut fixture, "w4").claim.as_mut().unwrap().role = Role::ControlPlane.as_str().to_owned();
    let plan = plan(&fixture, &request);
    assert_eq!(targets(&plan, Action::LoadBackup), ["c1"]);
    assert_eq!(targets(&plan, Action::StopControlPlane), ["c1", "w4"]);

    "0f0f0f0f0f0f0f0f".clone_into(&mut fixture.fleet.id.0);
    assert!(error(&fixture, &request).contains("pooldeck recover"));
}

#[test]
fn linter_protects_the_old_data() {
    let (fixture, request) = web(3);
    let valid = plan(&fixture, &request);
    for action in [
        Action::StopControlPlane,
        Action::RestoreControlPlane,
        Action::FinishRestore,
    ] {
        let mut plan = valid.clone();
        let last = plan
            .steps
            .iter()
            .rposition(|it| it.action == action)
            .unwrap();
        let own = plan.steps[..last]
            .iter()
            .rfind(|it| it.target == plan.steps[last].target);
        plan.steps[last].needs = vec![own.unwrap().id];
        assert!(!lint(&plan).is_empty(), "{action:?}");
    }
    let mut plan = valid;
    plan.policy.on_cancel = OnCancel::FinishOrUndo;
    assert!(!lint(&plan).is_empty());
}
