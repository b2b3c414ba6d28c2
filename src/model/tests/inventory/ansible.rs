//! Calling Ansible, with a shell script in its place. `ansible-agrees` uses the real one.

use pooldeck_model::{
    Diagnostic,
    inventory::{self, Environment, Inventory, InventoryError},
};

use super::project;

fn read(script: &str, timeout: &str) -> Result<Inventory, Vec<InventoryError>> {
    let dir = project(&[
        ("inventory/cloud", "#!/bin/sh\n"),
        ("bin/ansible-inventory", &format!("#!/bin/sh\n{script}\n")),
    ]);
    let path = format!(
        "{}/bin:{}",
        dir.path().display(),
        std::env::var("PATH").unwrap()
    );
    let vars = [
        ("PATH", path.as_str()),
        ("POOLDECK_ANSIBLE_TIMEOUT", timeout),
    ];
    let env = Environment {
        vars: vars.map(|it| (it.0.to_owned(), it.1.to_owned())).into(),
        system_config: None,
    };
    inventory::read_in(&dir.path().join("inventory"), &env)
}

#[test]
fn listing_is_evaluated_and_secrets_are_dropped() {
    let script = r#"echo '{"web": {"hosts": ["A", "b"]}, "_meta": {"hostvars": {"A": {
        "ansible_port": "{{ ssh }}", "ssh": 2201, "ansible_password": "canary"}}}}'"#;
    let loaded = read(script, "120").unwrap();
    assert_eq!(loaded.servers["a"].access.port, Some(2201));
    assert_eq!((loaded.servers.len(), loaded.warnings.len()), (2, 1));
    assert!(loaded.needs_ansible && !format!("{loaded:?}").contains("canary"));
}

#[test]
fn failure_output_is_shown_but_not_stored() {
    let error = read("echo {}; echo canary >&2; exit 1", "120")
        .unwrap_err()
        .remove(0);
    assert!(!error.to_string().contains("canary"), "{error}");
    assert_eq!(Diagnostic::from(error).cause.as_deref(), Some("canary"));
}

#[test]
fn hanging_ansible_times_out() {
    let errors = read("sleep 600", "1").unwrap_err();
    assert!(errors[0].message.contains("timed out"), "{errors:?}");
}
