//! `pooldeck_kubernetes`, from the inventory to the plan and the scripts.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    path::Path,
    process::Command,
};

use pooldeck_external::ssh::secrets;
use pooldeck_fixtures::planning::*;
use pooldeck_model::{
    Repos, RunId, Script, ScriptVerb, auth::credentials::PasswordSource, inventory, pool::release,
};
use pooldeck_planner::{
    ops::{Plan, SetSources},
    plan::{
        Action,
        compare::regressions,
        lint::lint,
        script::{RunEnv, script},
    },
    steps,
};
use secrecy::ExposeSecret;
use serde_json::{Value, json};

const DEBIAN: &str = "ID=debian\nVERSION_ID=13\nVERSION_CODENAME=trixie";
const ROCKY: &str = "ID=rocky\nID_LIKE='rhel centos fedora'\nVERSION_ID=9.4";

fn read_settings(path: &Path) -> Repos {
    inventory::read(path).unwrap().servers["s01"].repos.clone()
}

fn site_settings() -> Repos {
    read_settings(Path::new(
        "src/model/tests/inventory/valid/site-settings.yaml",
    ))
}

fn fleet_with(repos: &Repos) -> TestFleet {
    fleet_of(["s01", "s02", "s03"].map(|name| {
        let mut it = server(name);
        it.server.repos = repos.clone();
        if repos.allow_cgroup_v1 {
            it.cgroup_v1()
        } else {
            it
        }
    }))
}

fn create_web(fixture: &TestFleet) -> Plan {
    fixture.plan(&create("web", 16, 0).into()).unwrap()
}

/// Returns the script of the last step with this action.
fn script_of(plan: &Plan, action: Action) -> Script {
    let step = plan.steps.iter().rfind(|it| it.action == action).unwrap();
    let env = RunEnv::new(fleet_of([]).fleet.id, RunId(1), None);
    script(step, ScriptVerb::Apply, &env, plan)
}

/// Expands `text` in a shell that has loaded the script's sources.
fn expand(script: &Script, os_release: &str, text: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let secret = script.secret.as_ref().map_or("", |it| it.expose_secret());
    fs::write(dir.path().join("stdin"), secret).unwrap();
    fs::write(dir.path().join("os-release"), os_release).unwrap();
    let parts = steps::parts(steps::source, "sources-lib").unwrap();
    let library: String = parts.into_iter().map(|part| part.code).collect();
    let library = library.replace("/etc/os-release", "./os-release");
    let output = Command::new("/bin/sh")
        .arg("-c")
        .arg(format!(
            "{library}\nuname() {{ echo aarch64; }}; load_sources; printf %s \"{text}\""
        ))
        .current_dir(&dir)
        .env_clear()
        .envs(&script.env)
        .stdin(File::open(dir.path().join("stdin")).unwrap())
        .output()
        .unwrap();
    assert!(output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn repositories_match_the_distribution() {
    let mint =
        "ID=linuxmint\nID_LIKE='ubuntu debian'\nVERSION_CODENAME=wilma\nUBUNTU_CODENAME=noble";
    let text = "$(head -n 1 os-release)\n$POOLDECK_MIRRORS\n$POOLDECK_PACKAGES $POOLDECK_PACKAGES_KEY $POOLDECK_PACKAGES_KEY_FINGERPRINT;\n\
        $POOLDECK_CONTAINERD_PACKAGES $POOLDECK_CONTAINERD_PACKAGES_KEY $POOLDECK_CONTAINERD_PACKAGES_KEY_FINGERPRINT;";
    let texts = [Repos::default(), site_settings()].map(|repos| {
        let prepare = script_of(&create_web(&fleet_with(&repos)), Action::Prepare);
        [DEBIAN, mint, ROCKY].map(|os| expand(&prepare, os, text))
    });
    insta::assert_snapshot!(texts.concat().join("\n\n"));
}

#[test]
fn key_copies_and_custom_key_keep_the_built_in_fingerprint() {
    let expand_for = |repos: &Repos, os| {
        let prepare = script_of(&create_web(&fleet_with(repos)), Action::Prepare);
        expand(
            &prepare,
            os,
            "$POOLDECK_PACKAGES_KEY_FINGERPRINT $POOLDECK_PACKAGES_KEY_COPIES",
        )
    };
    let defaults = expand_for(&Repos::default(), ROCKY);
    assert!(
        defaults.contains("/v1.38/rpm/repodata/repomd.xml.key "),
        "{defaults}"
    );
    let custom = Repos {
        packages_key: Some("http://mirror/kubernetes.key".to_owned()),
        ..Repos::default()
    };
    assert_eq!(
        expand_for(&custom, DEBIAN),
        "DE15B14486CD377B9E876E1A234654DA9A296436 "
    );
}

#[test]
fn passwords_reach_the_script_only_on_stdin() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut repos = site_settings();
    let proxy = repos.proxy.as_mut().unwrap().credentials.as_mut();
    for credentials in repos.registry_credentials.values_mut().chain(proxy) {
        credentials.password = PasswordSource::File(file.path().to_owned());
    }
    let mut prepare = script_of(&create_web(&fleet_with(&repos)), Action::Prepare);
    let empty = secrets::attach(&mut prepare).unwrap_err();
    assert_eq!(empty.cause.as_deref(), Some("it is empty"));

    fs::write(&file, "hunter 2@'\n").unwrap();
    secrets::attach(&mut prepare).unwrap();
    assert!(!format!("{prepare:?}").contains("hunter"));
    let output = expand(&prepare, DEBIAN, "$(printenv HTTPS_PROXY) $registry_auth");
    assert_eq!(
        output,
        "http://corp%5Cops:hunter%202%40%27@proxy.example:3128 harbor.example cm9ib3Q6aHVudGVyIDJAJw=="
    );
    assert_eq!(
        secrets::redact(&prepare, output),
        "http://(redacted)@proxy.example:3128 harbor.example (redacted)"
    );
    assert_eq!(
        expand(&prepare, DEBIAN, "$(printenv no_proxy)"),
        ".example,localhost,127.0.0.1,.svc,.cluster.local,web.pooldeck.internal,10.244.0.0/16,10.96.0.0/16,10.77.0.2,10.77.0.4"
    );
}

#[test]
fn overrides_are_merged_into_the_generated_configuration() {
    let plan = create_web(&fleet_with(&site_settings()));
    insta::assert_snapshot!(script_of(&plan, Action::Init).env["POOLDECK_KUBEADM"]);
    let join = script_of(&plan, Action::Join).env;
    assert_eq!(join["POOLDECK_ALLOW_CGROUP_V1"], "1");
    let kubelet: Value = join["POOLDECK_KUBELET_PATCH"].parse().unwrap();
    assert_eq!(
        kubelet["systemReserved"],
        json!({"cpu": "1", "memory": "1638Mi"})
    );
    assert_eq!(kubelet["maxPods"], 200);
    assert_eq!(kubelet["failCgroupV1"], false);
    assert!(
        plan.summary
            .notes
            .concat()
            .contains("1000m CPU and 1638 MiB for the system")
    );
}

#[test]
fn settings_survive_the_store_and_an_export() {
    let repos = site_settings();
    assert_eq!(
        serde_json::from_value::<Repos>(json!(repos)).unwrap(),
        repos
    );
    let file = tempfile::NamedTempFile::with_suffix(".yaml").unwrap();
    fs::write(
        &file,
        inventory::export::yaml(&fleet_with(&repos).fleet, &BTreeSet::new()),
    )
    .unwrap();
    assert_eq!(read_settings(file.path()), repos);
}

#[test]
fn only_an_outdated_containerd_is_replaced() {
    let mut fixture = fleet_with(&Repos::default());
    let previewed = create_web(&fixture);
    for (name, version) in [("s02", "1.6.20"), ("s03", "2.3.0")] {
        let status = fixture.observed.servers.get_mut(name).unwrap();
        status.facts.as_mut().unwrap().containerd = Some(version.to_owned());
    }
    let plan = create_web(&fixture);
    let replacing = plan
        .steps
        .iter()
        .filter(|it| it.env.contains_key("POOLDECK_REPLACE_CONTAINERD"));
    assert_eq!(
        replacing.map(|it| it.target.as_str()).collect::<Vec<_>>(),
        ["s02"]
    );
    assert_eq!(
        regressions(&previewed, &plan),
        [
            "new warning: replaces containerd 1.6.20 on s02 with 2.3.0 or newer; a rollback does not restore it"
        ]
    );
}

#[test]
fn end_of_life_follows_the_release_table() {
    for (version, day, notice_days, expected) in [
        ("1.35", "2027-02-28", 0, None),
        (
            "1.35",
            "2027-03-01",
            0,
            Some("Kubernetes 1.35 reached end of life on 2027-02-28"),
        ),
        (
            "1.35",
            "2027-01-01",
            90,
            Some("Kubernetes 1.35 reaches end of life on 2027-02-28"),
        ),
        (
            "v1.34.3",
            "2027-01-01",
            0,
            Some("Kubernetes 1.34 is past its end of life"),
        ),
        ("v1.99.0", "2040-01-01", 0, None),
    ] {
        let now = format!("{day}T23:00:00Z").parse().unwrap();
        let version = release::parse_version(version).unwrap();
        assert_eq!(
            release::Releases::default()
                .end_of_life(&version, now, notice_days)
                .as_deref(),
            expected
        );
    }
}

#[test]
fn pool_past_its_end_of_life_grows_with_a_caution() {
    let mut fixture = fleet_with(&Repos::default()).pool("web", "s01", &["s02"]);
    for node in fixture
        .observed
        .pools
        .get_mut("web")
        .unwrap()
        .nodes
        .values_mut()
    {
        "v1.34.3".clone_into(&mut node.version);
    }
    let plan = fixture.plan(&resize("web", "+8", "").into()).unwrap();
    assert_eq!(
        plan.summary.cautions,
        ["Kubernetes 1.34 is past its end of life"]
    );
}

#[test]
fn set_sources_previews_the_difference_and_skips_disabled_members() {
    let mut fixture = fleet_with(&Repos::default()).pool("web", "s01", &["s02", "s03"]);
    let request = SetSources { pool: pool("web") }.into();
    let unchanged = fixture.plan(&request).unwrap();
    fixture.fleet.servers.get_mut("s01").unwrap().repos = Repos {
        images: Some("harbor.example/k8s".to_owned()),
        ..site_settings()
    };
    assert_ne!(
        regressions(&unchanged, &fixture.plan(&request).unwrap()).len(),
        0
    );

    fixture.fleet.servers.get_mut("s03").unwrap().enabled = false;
    let plan = fixture.plan(&request).unwrap();
    assert_eq!(lint(&plan), [""; 0]);
    assert_eq!(
        script_of(&plan, Action::Network).env["POOLDECK_SERVER"],
        "s01"
    );
    assert_eq!(plan.steps[0].target, name("s02"));
    assert!(!plan.targets().contains(&name("s03")));
    insta::assert_snapshot!(
        [plan.summary.disruptions(), plan.summary.cautions]
            .concat()
            .join("\n")
    );
}
