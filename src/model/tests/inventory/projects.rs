//! Whole Ansible projects, read from another working directory and without Ansible.

use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt, path::Path};

use pooldeck_model::{
    Fleet, FleetId,
    inventory::{self, Environment, export},
};
use serde_json::{Value, json};

use super::{cases, project};

#[test]
fn projects_resolve_like_ansible() {
    for (case, dir) in cases("projects") {
        let root = inventory::find(None, &Environment::default(), &dir).expect(&case);
        let loaded = inventory::read(&root).expect(&case);
        assert_eq!(loaded.warnings, [], "{case}");
        let expected: BTreeMap<String, BTreeMap<String, Value>> =
            serde_json::from_slice(&fs::read(dir.join("expected.json")).unwrap()).unwrap();
        let mut fleet = Fleet::empty(FleetId(String::new()));
        fleet.servers = loaded.servers;
        assert_eq!(fleet.servers.len(), expected.len(), "{case}");
        for (name, server) in &fleet.servers {
            let mut actual = export::host(&fleet, name).unwrap();
            actual["proxy_jump"] = json!(server.access.proxy_jump());
            for (key, value) in &expected[server.inventory_name()] {
                assert_eq!(actual[key], *value, "{case}: {name}: {key}");
            }
        }
    }
}

#[test]
fn configuration_follows_ansibles_search_order() {
    let dir = project(&[
        ("site/inventories/prod/hosts", "s01"),
        ("site/ansible.cfg", "[defaults]\nremote_user=project"),
        (".ansible.cfg", "[defaults]\nremote_user=home"),
        ("other.cfg", "[defaults]\nremote_user=explicit"),
        ("system.cfg", "[defaults]\nremote_user=system"),
    ]);
    let check = |vars: &[(&str, &str)], user: &str, warnings: usize| {
        let env = Environment {
            vars: vars
                .iter()
                .map(|it| (it.0.to_owned(), it.1.to_owned()))
                .collect(),
            system_config: Some(dir.path().join("system.cfg")),
        };
        let loaded = inventory::read_in(&dir.path().join("site/inventories/prod"), &env).unwrap();
        assert_eq!(loaded.servers["s01"].access.user.as_deref(), Some(user));
        assert_eq!(loaded.warnings.len(), warnings);
    };
    let home = ("HOME", dir.path().to_str().unwrap());
    check(&[("ANSIBLE_REMOTE_USER", "variable")], "variable", 0);
    check(&[home, ("ANSIBLE_CONFIG", "~/other.cfg")], "explicit", 0);
    check(&[home], "project", 0);
    // Only root can give a directory away.
    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::chown(dir.path().join("site"), Some(65534), None).unwrap();
        check(&[home], "home", 1);
        std::os::unix::fs::chown(dir.path().join("site"), Some(0), None).unwrap();
    }
    fs::set_permissions(dir.path().join("site"), fs::Permissions::from_mode(0o777)).unwrap();
    check(&[home], "home", 1);
    check(&[], "system", 1);
}

#[test]
fn unused_files_in_the_working_directory_are_reported() {
    let cwd = Path::new("tests/inventory/projects/precedence");
    let unused = |root: &Path| inventory::unused_files(root, &Environment::default(), cwd).len();
    assert_eq!(unused(&cwd.join("sites/a")), 0);
    assert_eq!(unused(Path::new("inventory")), 2);
}

#[test]
fn faults_that_may_hide_an_opt_out_are_errors() {
    for (hosts, vars, is_valid) in [
        ("a pooldeck_use=true\nb", "x: [", true),
        ("a\nb pooldeck_use=true", "x: [", false),
        ("a\nb", "pooldeck_use: [", false),
        ("a\nb", "pooldeck_use: '{{ x }}'", false),
        ("a pooldeck_use=true\nb ansible_host=a", "", true),
        (
            "a pooldeck_use=true\nb ansible_host=a",
            "pooldeck_use: no\nansible_user: '{{ x }}'",
            false,
        ),
        (
            "a pooldeck_use=true\nb ansible_host=a",
            "pooldeck_use: no",
            false,
        ),
    ] {
        let dir = project(&[("hosts", hosts), ("host_vars/b", vars)]);
        let warnings = inventory::read(dir.path()).map(|it| it.warnings.len());
        assert_eq!(warnings.ok(), is_valid.then_some(1), "{hosts}: {vars}");
    }
}
