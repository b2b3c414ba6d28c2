//! Exports the fleet as a flat roster for salt-ssh.
//!
//! The keys are those of "Salt Rosters" in Salt's documentation. How Salt 3008 turns them into ssh
//! arguments is taken from `salt/client/ssh/shell.py`.

use std::{collections::BTreeMap, path::Path};

use serde_json::{Value, json};

use crate::{Fleet, Server, SshAccess, SshOption};

/// Returns each server's roster entry, by inventory name.
pub fn roster(fleet: &Fleet) -> BTreeMap<&str, BTreeMap<&'static str, Value>> {
    fleet
        .servers
        .values()
        .map(|server| (server.inventory_name(), entry(fleet, server)))
        .collect()
}

/// Renders [`roster`]. Values are written as JSON, which YAML 1.1 reads without changing their type.
pub fn yaml(fleet: &Fleet) -> String {
    // Without this line, Salt evaluates the file as a Jinja template.
    let mut lines = vec!["#!yaml".to_owned()];
    for (name, entry) in roster(fleet) {
        lines.push(format!("{}:", json!(name)));
        lines.extend(entry.iter().map(|(key, value)| format!("  {key}: {value}")));
    }
    if fleet.servers.is_empty() {
        lines.push("{}".to_owned());
    }
    lines.join("\n")
}

fn entry(fleet: &Fleet, server: &Server) -> BTreeMap<&'static str, Value> {
    let access = &server.access;
    let pool = fleet.pool_of(&server.name);

    // This value makes ssh use its default keys and the agent. An empty one would turn off host key
    // checking.
    let key = access
        .key_file
        .as_deref()
        .unwrap_or(Path::new("agent-forwarding"));
    let grains = json!({"pooldeck": {
        "pool": pool.map(|pool| &pool.name),
        "role": pool.map(|pool| pool.members[&server.name].role),
        "enabled": server.enabled,
        "zone": server.zone,
        "labels": server.labels,
    }});

    BTreeMap::from([
        ("host", json!(access.host)),
        // Null leaves these to the SSH configuration. If they were omitted, Salt would pass 22 and root.
        ("port", json!(access.port)),
        ("user", json!(access.user)),
        ("priv", json!(key)),
        ("sudo", json!(access.needs_sudo())),
        ("ssh_options", json!(ssh_options(access))),
        ("grains", grains),
    ])
}

/// Returns the roster's `ssh_options`, shell-quoted. Salt writes `-o` before each item, and splits
/// the whole command line like a shell.
fn ssh_options(access: &SshAccess) -> Vec<String> {
    let mut items = vec!["StrictHostKeyChecking=yes".to_owned()];
    if access.option_arguments(None).is_err() {
        return items;
    }

    let quote = |text: &str| shlex::try_quote(text).map(String::from).unwrap_or_default();
    for option in &access.options {
        let Ok([flag, value]) = option.arguments() else {
            continue;
        };

        if flag == SshOption::CONFIG_FILE {
            // The roster has no key for a configuration file, so it follows another option.
            let file = match option.working_dir() {
                Some(dir) if value != "none" && !value.starts_with('~') => dir.join(value),
                _ => value.into(),
            };
            items[0] = format!("{} -F {}", items[0], quote(&file.to_string_lossy()));
        } else {
            items.push(quote(&value));
        }
    }
    items
}
