//! Hardening, single sign-on and the rotation of the encryption key.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, pool, server};
use pooldeck_model::pool::security::{PoolSecurity, SecurityRequest};
use pooldeck_planner::{
    ops::{Create, Plan, Reconfigure, Request, RotateEncryptionKey},
    plan::{Action, lint::lint},
};
use serde_json::json;

use super::scripts::{env, script_for};

fn with_provider(mut fixture: TestFleet, flags: &[&str]) -> TestFleet {
    let flags: Vec<_> = flags
        .iter()
        .map(|name| json!({"name": name, "value": "x"}))
        .collect();
    let mut settings = json!({"oidc": {
        "issuer": "https://sso.example.org", "client_id": "k8s-{pool}",
        "username_claim": "sub", "groups_claim": "groups", "scopes": [],
    }});
    if !flags.is_empty() {
        settings["cluster_configuration"] = json!({"apiServer": {"extraArgs": flags}});
    }
    for server in fixture.fleet.servers.values_mut() {
        server.repos = serde_json::from_value(settings.clone()).unwrap();
    }
    fixture
}

fn web() -> TestFleet {
    let control_planes = ["c1", "c2", "c3"].map(|name| server(name).size(2, 4));
    let fixture = fleet_of(control_planes.into_iter().chain(["w4", "w5"].map(server)));
    let request = Create {
        control_planes: 3,
        ..create("web", 16, 0)
    };
    let plan = fixture.plan(&request.into()).unwrap();
    fixture.apply(&plan)
}

fn reconfigure(hardened: Option<bool>, groups: Option<&str>) -> Request {
    let oidc_groups = groups.map(|group| vec![group.to_owned()]);
    Request::Reconfigure(Reconfigure {
        security: SecurityRequest {
            hardened,
            oidc_groups,
        },
        pool: pool("web"),
        max_unavailable: 1.try_into().unwrap(),
    })
}

fn plan(fixture: &TestFleet, request: &Request) -> Plan {
    let plan = fixture.plan(request).unwrap();
    assert_eq!(lint(&plan), [""; 0]);
    plan
}

fn count(plan: &Plan, action: Action) -> usize {
    plan.steps
        .iter()
        .filter(|step| step.action == action)
        .count()
}

#[test]
fn single_sign_on_changes_the_flags_only_when_the_provider_changes() {
    let request = reconfigure(None, Some("dev=edit@shop"));
    let error = web().plan(&request).unwrap_err().to_string();
    assert!(error.contains("the inventory has no provider"), "{error}");

    let fixture = with_provider(web(), &[]);
    let enabled = plan(&fixture, &request);
    let files = &script_for(&enabled, Action::PrepareApiServer, "c1", &env()).env["POOLDECK_API_SERVER_FILES"];
    for part in [r#""audiences":["k8s-web"]"#, r#""prefix":"oidc:""#] {
        assert!(files.contains(part), "{files}");
    }
    assert_eq!(count(&enabled, Action::UpdateConfigMap), 1);
    assert_eq!(count(&enabled, Action::Drain), 0);
    let creates = "creates these namespaces if they are missing: shop".to_owned();
    assert!(enabled.summary.cautions.contains(&creates));

    let fixture = fixture.apply(&enabled);
    let regrouped = plan(&fixture, &reconfigure(None, Some("dev=view")));
    assert_eq!(count(&regrouped, Action::UpdateConfigMap), 0);
    assert!(
        regrouped
            .summary
            .cautions
            .contains(&"revokes dev=edit@shop".to_owned())
    );

    let removed = |groups| {
        let plan = plan(&fixture, &reconfigure(None, Some(groups)));
        let mut steps = plan.steps.iter();
        let Some(search) = steps.find(|step| step.env.contains_key("POOLDECK_REMOVED")) else {
            return String::new();
        };
        // A binding that someone else has made must not keep the new groups from being recorded.
        assert!(search.policy.on_success.is_empty());
        search.env["POOLDECK_REMOVED"].clone()
    };
    assert_eq!(
        ["ops=view", "dev=view", ""].map(removed),
        ["oidc:dev", "", ""]
    );

    let disabled = plan(&fixture, &reconfigure(None, Some("")));
    assert_eq!(count(&disabled, Action::UpdateConfigMap), 1);
    assert_eq!(count(&disabled, Action::BindGroups), 1);
}

#[test]
fn legacy_oidc_flag_is_refused_because_the_api_server_would_not_start() {
    let fixture = with_provider(web(), &["oidc-issuer-url"]);
    let error = fixture
        .plan(&reconfigure(None, Some("dev=view")))
        .unwrap_err();
    assert!(
        error.to_string().contains("`oidc-issuer-url` conflicts"),
        "{error}"
    );
}

#[test]
fn hardening_needs_something_that_enforces_network_policy() {
    let error = web().plan(&reconfigure(Some(true), None)).unwrap_err();
    assert!(error.to_string().contains("NetworkPolicy"), "{error}");

    let mut request = create("web", 8, 0);
    request.security.hardened = Some(true);
    let fixture = fleet_of([server("c1").size(2, 4), server("w2")]);
    let created = plan(&fixture, &request.into());
    assert!(
        created
            .pool
            .as_ref()
            .unwrap()
            .addons
            .contains_key("network-policy")
    );
    let init = format!("{:?}", script_for(&created, Action::Init, "c1", &env()).env);
    for part in ["seccompDefault", "baseline", "profiling"] {
        assert!(init.contains(part), "{part}: {init}");
    }
}

#[test]
fn pool_without_the_default_flags_is_reconfigured_before_its_key_is_rotated() {
    let mut fixture = web();
    fixture
        .fleet
        .pools
        .get_mut("web")
        .unwrap()
        .security
        .has_default_flags = false;
    let rotate = RotateEncryptionKey { pool: pool("web") }.into();
    let error = fixture.plan(&rotate).unwrap_err().to_string();
    assert!(error.contains("may not reload their keys"), "{error}");

    let reconfigured = plan(&fixture, &reconfigure(None, None));
    assert_eq!(count(&reconfigured, Action::UpdateConfigMap), 1);
    assert_eq!(count(&reconfigured, Action::Drain), 0);
    let rotated = plan(&fixture.apply(&reconfigured), &rotate);
    assert_eq!(rotated.steps[0].action, Action::Backup);
    assert_eq!(count(&rotated, Action::CopyEncryptionKeys), 8);
}

#[test]
fn unknown_settings_are_removed_from_the_cluster_and_recorded_only_at_the_end() {
    let mut fixture = web();
    fixture.fleet.pools.get_mut("web").unwrap().security = PoolSecurity::UNKNOWN;
    let plan = plan(&fixture, &reconfigure(Some(false), Some("")));
    assert_eq!(count(&plan, Action::BindGroups), 1);
    let edits =
        &script_for(&plan, Action::UpdateConfigMap, "c1", &env()).env["POOLDECK_LIST_EDITS"];
    for part in ["apiserver/authentication-", "apiserver/admission.yaml"] {
        assert!(edits.contains(part), "{edits}");
    }
    let mut pool = fixture.fleet.pools["web"].clone();
    for step in &plan.steps {
        assert!(pool.security.is_unverified, "{:?}", step.action);
        for change in &step.policy.on_success {
            change.apply_to(&mut pool);
        }
    }
    assert!(!pool.security.is_unverified);
}

#[test]
fn reconfigure_mounts_the_file_of_the_admission_flag_that_it_sets() {
    let fixture = with_provider(web(), &["event-ttl"]);
    let plan = plan(&fixture, &reconfigure(None, None));
    let edits =
        &script_for(&plan, Action::UpdateConfigMap, "c1", &env()).env["POOLDECK_LIST_EDITS"];
    for part in [
        "/etc/kubernetes/apiserver/admission.yaml",
        r#""mountPath":"/etc/kubernetes/apiserver""#,
    ] {
        assert!(edits.contains(part), "{edits}");
    }
}

#[test]
fn unknown_settings_must_be_stated() {
    let mut fixture = web();
    fixture.fleet.pools.get_mut("web").unwrap().security = PoolSecurity::UNKNOWN;
    for (hardened, groups) in [(None, None), (Some(false), None), (None, Some(""))] {
        let error = fixture.plan(&reconfigure(hardened, groups)).unwrap_err();
        assert!(error.to_string().contains("cannot be kept"), "{error}");
    }

    fixture.fleet.pools.get_mut("web").unwrap().adopted = true;
    plan(&fixture, &reconfigure(None, Some("")));
}

#[test]
fn change_of_an_option_is_not_reverted_through_the_inventory() {
    let fixture = with_provider(web(), &[]);
    let plan = plan(&fixture, &reconfigure(None, Some("all=view")));
    let summary = format!("{:?}", plan.summary);
    assert!(
        summary.contains("else; repeat this command with the previous values"),
        "{summary}"
    );
}
