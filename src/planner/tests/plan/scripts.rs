//! The variables that step scripts receive.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, now, pool, resize, server};
use pooldeck_model::{Epoch, FleetId, RunId, Script, ScriptVerb};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{
        Action,
        script::{RunEnv, script},
    },
};

pub fn env() -> RunEnv {
    RunEnv {
        epoch: Epoch(5),
        store: "/var/lib/pooldeck".to_owned(),
        holder: "ops1 on jump1".to_owned(),
        now: now(),
        ..RunEnv::new(
            FleetId("91c2aabbccddeeff".to_owned()),
            RunId(12),
            Some(pool("web")),
        )
    }
}

fn web() -> TestFleet {
    fleet_of([
        server("s01").size(2, 4),
        server("s02"),
        server("s03"),
        server("s04").zone("a"),
    ])
}

pub fn script_for(plan: &Plan, action: Action, target: &str, env: &RunEnv) -> Script {
    let mut steps = plan.steps.iter();
    let step = steps
        .rfind(|step| step.action == action && step.target == name(target))
        .unwrap();
    script(step, ScriptVerb::Apply, env, plan)
}

fn render(script: &Script) -> String {
    let lines = script
        .env
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let mut lines: Vec<String> = lines.collect();
    lines.insert(0, format!("{} {}", script.name, script.verb.as_str()));
    lines.join("\n")
}

#[test]
fn kubeadm_config_is_explicit_and_has_no_secrets() {
    let plan = web().plan(&Request::Create(create("web", 16, 64))).unwrap();
    let init = render(&script_for(&plan, Action::Init, "s01", &env()));
    let join = render(&script_for(&plan, Action::Join, "s03", &env()));
    insta::assert_snapshot!(format!("{init}\n\n{join}"));
}

#[test]
fn new_worker_variables() {
    let plan = web().plan(&Request::Create(create("web", 24, 96))).unwrap();
    let steps = [
        Action::Preflight,
        Action::Prepare,
        Action::AwaitReady,
        Action::SmokeTest,
    ];
    let texts: Vec<String> = steps
        .map(|action| render(&script_for(&plan, action, "s04", &env())))
        .into();
    insta::assert_snapshot!(texts.join("\n\n"));
}

#[test]
fn verification_ignores_skipped_servers() {
    let plan = web().plan(&Request::Create(create("web", 16, 64))).unwrap();
    let nodes = |env: &RunEnv| {
        script_for(&plan, Action::VerifyPool, "s01", env).env["POOLDECK_NODES"].clone()
    };
    assert_eq!(nodes(&env()), "s01 s02 s03");
    let without = RunEnv {
        skipped: [name("s03")].into(),
        ..env()
    };
    assert_eq!(nodes(&without), "s01 s02");
}

#[test]
fn reverted_server_is_verified() {
    let fixture = web().pool("web", "s01", &["s02", "s03", "s04"]);
    let mut request = resize("web", "", "");
    request.remove = [name("s03"), name("s04")].into();
    let plan = fixture.plan(&Request::Resize(request)).unwrap();
    let reverted = RunEnv {
        reverted: [name("s03")].into(),
        ..env()
    };
    let verify = script_for(&plan, Action::VerifyPool, "s01", &reverted);
    assert_eq!(verify.env["POOLDECK_NODES"], "s01 s02 s03");
    assert!(!verify.env.keys().any(|key| key.ends_with("_LEFT")));
}

#[test]
fn budget_override_applies_to_one_drain() {
    let fixture = web().pool("web", "s01", &["s02", "s03", "s04"]);
    let mut request = resize("web", "", "");
    request.remove = [name("s03"), name("s04")].into();
    let plan = fixture.plan(&Request::Resize(request)).unwrap();
    let overridden = RunEnv {
        overridden: [(name("s03"), ["db/pg".to_owned()].into())].into(),
        ..env()
    };
    let sent = |action, target| {
        let script = script_for(&plan, action, target, &overridden);
        script.env.get("POOLDECK_OVERRIDE").cloned()
    };
    assert_eq!(sent(Action::Drain, "s03").as_deref(), Some("db/pg"));
    assert_eq!(sent(Action::Drain, "s04"), None);
    assert_eq!(sent(Action::Cordon, "s03"), None);
}

#[test]
fn clean_passes_former_pool_and_claims_if_needed() {
    let fixture = fleet_of([
        server("s01")
            .pending_cleanup_for("old")
            .claimed_by("91c2aabbccddeeff"),
        server("s02").pending_cleanup_for("old"),
    ]);
    let clean = |text: &str| {
        let request = pooldeck_planner::ops::Clean::new(name(text));
        fixture.plan(&Request::Clean(request)).unwrap()
    };
    let no_pool = RunEnv {
        pool: None,
        ..env()
    };
    for (target, steps) in [("s01", 5), ("s02", 6)] {
        let plan = clean(target);
        assert_eq!(plan.steps.len(), steps, "{target}");
        assert_eq!(
            pooldeck_planner::plan::lint::lint(&plan),
            Vec::<String>::new()
        );
        for step in &plan.steps {
            let script = script(step, ScriptVerb::Apply, &no_pool, &plan);
            assert_eq!(script.env["POOLDECK_POOL"], "old");
            assert_eq!(script.env["POOLDECK_ROLE"], "worker");
        }
    }
}
