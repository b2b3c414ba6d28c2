//! Inventory loading. Each file or directory under `valid/` and `invalid/` is a case with a
//! snapshot beside it.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod ansible;
mod projects;
mod properties;
mod proxmox;
mod sudo_password;

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use pooldeck_model::{
    Repos, Server,
    inventory::{self, Environment},
};

/// Writes `(path, contents)` pairs to a new directory. Scripts are made executable.
fn project(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let file = dir.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, text).unwrap();
        if text.starts_with("#!") {
            assert!(
                Command::new("chmod")
                    .arg("+x")
                    .arg(file)
                    .status()
                    .unwrap()
                    .success()
            );
        }
    }
    dir
}

fn cases(kind: &str) -> Vec<(String, PathBuf)> {
    let dir = Path::new("tests/inventory").join(kind);
    let mut cases: Vec<_> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| !path.ends_with("group_vars"))
        .filter(|path| {
            path.is_dir()
                || path
                    .extension()
                    .is_some_and(|extension| extension == "yaml")
        })
        .map(|path| {
            (
                path.file_stem().unwrap().to_string_lossy().into_owned(),
                path,
            )
        })
        .collect();
    cases.sort();
    assert!(cases.len() > 5, "missing fixtures in {}", dir.display());
    cases
}

fn assert_snapshot(kind: &str, name: &str, text: &str) {
    assert!(!text.contains("canary"), "{text}");
    let dir = std::env::current_dir()
        .unwrap()
        .join("tests/inventory")
        .join(kind);
    insta::with_settings!({snapshot_path => dir, prepend_module_to_snapshot => false, omit_expression => true}, {
        insta::assert_snapshot!(name, text);
    });
}

fn describe(server: &Server) -> String {
    let access = &server.access;
    let mut text = format!("{} at {}", server.name, server.location);
    let mut put = |key: &str, value: String| {
        if !["None", "false", "{}"].contains(&value.as_str()) {
            write!(text, "\n    {key} {value}").unwrap();
        }
    };
    put("host", access.host.clone());
    put("port", format!("{:?}", access.port));
    put("user", format!("{:?}", access.user));
    put("key", format!("{:?}", access.key_file));
    put("options", format!("{:?}", access.option_line()));
    put("sudo", access.sudo.to_string());
    put("sudo password", access.sudo_password.to_string());
    put("enabled", server.enabled.to_string());
    put("zone", format!("{:?}", server.zone));
    put("labels", format!("{:?}", server.labels));
    put("cores", format!("{:?}", server.expected.cores));
    put("memory", format!("{:?}", server.expected.memory));
    put("address", format!("{:?}", server.node_address));
    if server.repos != Repos::default() {
        put("repos", serde_json::to_string(&server.repos).unwrap());
    }
    text
}

#[test]
fn valid_cases_match_snapshots() {
    for (name, path) in cases("valid") {
        let loaded = inventory::read(&path).unwrap_or_else(|errors| {
            panic!(
                "{name}: {}",
                errors
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
                    .join("\n")
            )
        });
        let mut servers: Vec<_> = loaded.servers.values().map(describe).collect();
        servers.extend(loaded.warnings.iter().map(|it| format!("warning: {it}")));
        servers.extend(loaded.skipped.iter().map(|it| format!("skipped: {it}")));
        assert_snapshot("valid", &name, &servers.join("\n"));
    }
}

#[test]
fn invalid_cases_report_every_error() {
    for (name, path) in cases("invalid") {
        let errors = inventory::read(&path).expect_err(&name);
        let texts: Vec<_> = errors.iter().map(ToString::to_string).collect();
        assert!(texts.iter().all(|text| text.contains("\nhint: ")), "{name}");
        assert_snapshot("invalid", &name, &texts.join("\n"));
    }
}

#[test]
fn missing_inventory_has_a_hint() {
    let errors = inventory::read(Path::new("tests/inventory/nowhere")).unwrap_err();
    assert!(
        errors[0].to_string().contains("pooldeck demo"),
        "{}",
        errors[0]
    );
}

#[test]
fn example_inventory_loads() {
    let loaded = inventory::read(Path::new("../../inventory")).unwrap();
    assert!(loaded.servers.len() >= 6, "{}", loaded.servers.len());
    assert!(loaded.servers.values().any(|server| server.enabled));
    assert!(loaded.servers.values().any(|server| !server.enabled));
}

#[test]
fn search_order_matches_documentation() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name);
    fs::create_dir_all(path("cwd/inventory")).unwrap();
    fs::create_dir_all(path(".config/pooldeck/inventory")).unwrap();
    let env = |set: &'static [&str]| {
        let vars = set
            .iter()
            .map(|name| ((*name).to_owned(), home.path().display().to_string()));
        Environment {
            vars: vars.collect(),
            system_config: None,
        }
    };
    let all: &[&str] = &["POOLDECK_INVENTORY", "HOME"];
    let flag = Path::new("explicit");
    assert_eq!(
        inventory::find(Some(flag), &env(all), &path("cwd")),
        Some(flag.into())
    );
    assert_eq!(
        inventory::find(None, &env(all), &path("cwd")),
        Some(path(""))
    );
    assert_eq!(
        inventory::find(None, &env(&["HOME"]), &path("cwd")),
        Some(path("cwd/inventory"))
    );
    assert_eq!(
        inventory::find(None, &env(&["HOME"]), &path("")),
        Some(path(".config/pooldeck/inventory"))
    );
    assert_eq!(inventory::find(None, &env(&[]), &path("")), None);
    fs::write(path("cwd/ansible.cfg"), "[defaults]\ninventory = prod\n").unwrap();
    assert_eq!(
        inventory::find(None, &env(&["HOME"]), &path("cwd")),
        Some(path("cwd/ansible.cfg"))
    );
}

#[test]
fn fifo_is_rejected_without_blocking() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("hosts.yaml");
    let status = Command::new("mkfifo").arg(&pipe).status().unwrap();
    assert!(status.success());
    let errors = inventory::read(dir.path()).unwrap_err();
    let text = errors[0].to_string();
    assert!(text.contains("not a regular file"), "{text}");
}

#[test]
fn ignored_files_are_reported() {
    let dir = project(&[
        ("hosts.ini", "db1\n"),
        ("more.json", r#"{"all": {"hosts": {"db2": {}}}}"#),
        ("README.md", "of no interest"),
        ("admin.creds", "canary\n"),
        ("login", "ops:canary\n"),
    ]);
    let loaded = inventory::read(dir.path()).unwrap();
    assert_eq!(loaded.servers.len(), 2);
    let ignored: Vec<_> = loaded
        .warnings
        .iter()
        .map(|it| it.location.file.clone())
        .collect();
    assert_eq!(
        ignored,
        ["admin.creds", "login"].map(|it| dir.path().join(it))
    );
}

#[test]
fn symlink_cycles_are_skipped_and_url_credentials_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = |packages: &str| {
        let text = format!(
            "all:\n  hosts:\n    s01: {{pooldeck_use: true, pooldeck_kubernetes: {{allow_unsigned_packages: true, packages: \"{packages}\"}}}}\n"
        );
        fs::write(dir.path().join("hosts.yaml"), text).unwrap();
        inventory::read(dir.path())
    };
    for link in ["a", "b"] {
        std::os::unix::fs::symlink(".", dir.path().join(link)).unwrap();
    }
    assert_eq!(hosts("https://mirror/x").unwrap().files.len(), 1);
    let errors = hosts("https://u:secret@mirror/x").unwrap_err();
    assert!(
        errors[0].message.contains("must not contain credentials"),
        "{errors:?}"
    );
    assert!(!format!("{errors:?}").contains("secret"), "{errors:?}");
}

#[test]
fn salt_roster_keeps_host_key_checking_and_describes_membership() {
    use pooldeck_fixtures::planning::{fleet_of, server};

    let servers = [server("s01"), server("s02"), server("s03").zone("{{ no }}")];
    let fleet = fleet_of(servers).pool("web", "s01", &["s02"]).fleet;
    let text = pooldeck_model::inventory::salt::yaml(&fleet);
    assert!(text.starts_with("#!yaml\n"), "{text}");
    let roster: serde_json::Value = serde_yaml::from_str(&text).unwrap();
    let grain = |server: &str, key: &str| roster[server]["grains"]["pooldeck"][key].as_str();
    assert_eq!(grain("s01", "role"), Some("control-plane"));
    assert_eq!(grain("s02", "pool"), Some("web"));
    assert_eq!(grain("s03", "pool"), None);
    assert_eq!(grain("s03", "zone"), Some("{{ no }}"));
    assert_eq!(roster["s01"]["ssh_options"][0], "StrictHostKeyChecking=yes");
}

#[test]
fn null_item_does_not_discard_taints_or_services() {
    let hosts = "
all:
  hosts:
    s01:
      pooldeck_taints: ['a=b:NoSchedule', null, 'c=d:NoSchedule']
      pooldeck_allowed_services: [nginx, null, 9443/tcp]
";
    let dir = project(&[("hosts.yaml", hosts)]);
    let loaded = inventory::read(dir.path()).unwrap();
    let server = &loaded.servers["s01"];
    assert_eq!(server.taints.len(), 2);
    assert_eq!(server.allowed_services, ["nginx", "9443/tcp"]);
}
