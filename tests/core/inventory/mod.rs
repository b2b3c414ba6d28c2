//! Inventory loading. Each file or directory under `valid/` and `invalid/` is a case with a
//! snapshot beside it.

mod properties;

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use pooldeck::{
    inventory,
    model::{Repos, Server},
};

fn cases(kind: &str) -> Vec<(String, PathBuf)> {
    let dir = Path::new("tests/inventory").join(kind);
    let mut cases: Vec<_> = fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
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
    put("sudo", access.sudo.to_string());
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
        let servers: Vec<_> = loaded.servers.values().map(describe).collect();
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
    let loaded = inventory::read(Path::new("inventory")).unwrap();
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
        let home = home.path().to_owned();
        move |name: &str| set.contains(&name).then(|| home.clone().into_os_string())
    };
    let all: &[&str] = &["POOLDECK_INVENTORY", "HOME"];
    let flag = Path::new("explicit");
    assert_eq!(
        inventory::find(Some(flag), env(all), &path("cwd")),
        Some(flag.into())
    );
    assert_eq!(
        inventory::find(None, env(all), &path("cwd")),
        Some(path(""))
    );
    assert_eq!(
        inventory::find(None, env(&["HOME"]), &path("cwd")),
        Some(path("cwd/inventory"))
    );
    assert_eq!(
        inventory::find(None, env(&["HOME"]), &path("")),
        Some(path(".config/pooldeck/inventory"))
    );
    assert_eq!(inventory::find(None, env(&[]), &path("")), None);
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
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    fs::create_dir(dir.path().join("host_vars")).unwrap();
    write(
        "hosts.yaml",
        "all:\n  hosts:\n    db1: {pooldeck_use: true}\n",
    );
    write("more.json", "{\"all\": {\"hosts\": {\"db2\": {}}}}");
    write("keep", "[all]\ndb1 pooldeck_use=false\n");
    write("README.md", "of no interest");
    write("host_vars/db1.yml", "$ANSIBLE_VAULT;1.1;AES256\n6162\n");
    let loaded = inventory::read(dir.path()).unwrap();
    assert_eq!(loaded.servers.len(), 2);
    let ignored = inventory::ignored_files(dir.path(), &loaded.files);
    let names = ignored
        .iter()
        .map(|file| file.strip_prefix(dir.path()).unwrap());
    let names: Vec<&str> = names.map(|name| name.to_str().unwrap()).collect();
    assert_eq!(names, ["host_vars/db1.yml", "keep"]);
}

#[test]
fn symlink_cycles_are_skipped_and_url_credentials_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let hosts = |packages: &str| {
        let text = format!(
            "all:\n  hosts:\n    s01: {{pooldeck_kubernetes: {{allow_unsigned_packages: true, packages: \"{packages}\"}}}}\n"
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
