//! The variables that give a sudo password.

use pooldeck_model::{
    SudoPassword,
    auth::credentials::PasswordSource,
    inventory::{self, Environment, Inventory, InventoryError},
};
use secrecy::ExposeSecret;

use super::project;

/// Reads one enabled host with sudo. Passwords are registered by address, so `name` must be unique.
fn read(name: &str, vars: &str) -> Result<Inventory, Vec<InventoryError>> {
    let all = format!(
        "all:\n  vars: {{ansible_become: true, pooldeck_use: true}}\n  hosts:\n    {name}: {{{vars}}}\n"
    );
    let dir = project(&[("hosts.yaml", &all)]);
    inventory::read(dir.path())
}

/// Describes the password of the only server, after checking that the inventory does not hold it.
fn password(loaded: &Inventory) -> Option<String> {
    let stored = serde_json::to_string(&loaded.servers).unwrap();
    assert!(
        !format!("{stored} {loaded:?}").contains("canary"),
        "{stored}"
    );
    let access = &loaded.servers.values().next().unwrap().access;
    let password = access.sudo_password.then(|| SudoPassword::of(access));
    Some(match password?.unwrap() {
        SudoPassword::Literal(text) => text.expose_secret().to_owned(),
        SudoPassword::Source(PasswordSource::File(path)) => format!("file {}", path.display()),
        SudoPassword::Source(PasswordSource::Env(name)) => format!("env {name}"),
    })
}

#[test]
fn variables_apply_in_order_of_precedence() {
    let vault = "ansible_become_password: !vault x";
    for (vars, expected) in [
        ("ansible_become_password: canary", Some("canary")),
        ("ansible_become_pass: 1234", Some("1234")),
        (
            "ansible_become_pass: x, ansible_sudo_pass: canary",
            Some("canary"),
        ),
        (
            "ansible_become_password: '{{ it }}', it: \"canary\\n\"",
            Some("canary"),
        ),
        ("ansible_become_password: ''", None),
        ("ansible_become_password: canary, ansible_user: root", None),
        (&format!("{vault}, ansible_become: false"), None),
        (&format!("{vault}, pooldeck_become_password_env: ''"), None),
        (
            &format!("{vault}, pooldeck_become_password_env: PW"),
            Some("env PW"),
        ),
        ("pooldeck_become_password_file: /pw", Some("file /pw")),
    ] {
        let loaded = read("precedence", vars).unwrap();
        assert_eq!(password(&loaded).as_deref(), expected, "{vars}");
        assert_eq!(loaded.warnings, [], "{vars}");
    }
}

#[test]
fn errors_do_not_quote_the_password() {
    for vars in [
        "ansible_become_password: !canary x",
        "ansible_become_password: *canary",
        "ansible_become_password: [canary]",
        "ansible_become_password: 'x{{ canary }}'",
        "ansible_become_password: \"canary\\nx\"",
        "ansible_become_password: 0123",
        "ansible_become_password: !vault canary",
        "pooldeck_become_password: canary",
        "pooldeck_become_password_env: canary!",
        "pooldeck_become_password_env: PW, pooldeck_become_password_file: /pw",
    ] {
        let errors = read("errors", vars).expect_err(vars);
        assert!(!format!("{errors:?}").contains("canary"), "{errors:?}");
    }
}

#[test]
fn password_is_bound_to_its_destination() {
    let loaded = read("bound", "ansible_become_password: canary").unwrap();
    let mut access = loaded.servers["bound"].access.clone();
    assert!(!format!("{:?}", SudoPassword::of(&access).unwrap()).contains("canary"));
    access.port = Some(2222);
    assert!(SudoPassword::of(&access).is_err());
}

#[test]
fn ansible_password_file_is_not_taken_for_the_password() {
    let dir = project(&[
        (
            "ansible.cfg",
            "[defaults]\ninventory = hosts\nbecome_password_file = pw\n",
        ),
        ("hosts", "configured ansible_become=true\n"),
    ]);
    let loaded = inventory::read(&dir.path().join("ansible.cfg")).unwrap();
    assert_eq!(password(&loaded), None);
    assert!(
        loaded.warnings[0]
            .hint
            .contains("pooldeck_become_password_file")
    );
}

#[test]
fn vault_in_a_dynamic_inventory_is_decrypted_by_ansible() {
    let listing = r#"#!/bin/sh
echo '{"web": {"hosts": ["vaulted"]}, "_meta": {"hostvars": {"vaulted":
  {"ansible_become": true, "ansible_become_password": {"__ansible_vault": "x"}}}}}'"#;
    let debug = r#"#!/bin/sh
echo "pooldeck-result:$(echo '["vaulted", ["canary{{"]]' | base64)""#;
    let dir = project(&[
        ("inventory/cloud", "#!/bin/sh\n"),
        ("bin/ansible-inventory", listing),
        ("bin/ansible", debug),
    ]);
    let path = format!("{}/bin:/usr/bin:/bin", dir.path().display());
    let env = Environment {
        vars: [("PATH".to_owned(), path)].into(),
        system_config: None,
    };
    let loaded = inventory::read_in(&dir.path().join("inventory"), &env).unwrap();
    assert_eq!(password(&loaded).as_deref(), Some("canary{{"));
}

#[test]
fn ansible_error_does_not_quote_the_password() {
    let inventory = "all: {hosts: {s01: {pooldeck_use: true, ansible_become: true, ansible_become_password: 'canary{%x'}}}";
    for failure in [
        r#"printf 's01 | FAILED! => {\n    "msg": "template error. String: canary"\n}\n'"#,
        "echo 'ERROR! template error. String: canary' >&2",
    ] {
        let ansible = format!("#!/bin/sh\n{failure}");
        let dir = project(&[
            ("inventory/hosts.yaml", inventory),
            ("bin/ansible", &ansible),
        ]);
        let path = format!("{}/bin:/usr/bin:/bin", dir.path().display());
        let env = Environment {
            vars: [("PATH".to_owned(), path)].into(),
            system_config: None,
        };
        let errors = inventory::read_in(&dir.path().join("inventory"), &env).unwrap_err();
        let errors = format!("{errors:?}");
        assert!(
            errors.contains("pooldeck_become_password_file")
                && !errors.contains("!unsafe")
                && !errors.contains("canary"),
            "{errors}"
        );
    }
}
