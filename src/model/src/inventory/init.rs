//! Generates a first inventory for `pooldeck init`.

use std::{collections::BTreeSet, path::Path};

use serde_json::json;

use super::{
    host_pattern, value,
    yaml::{Position, YamlNode},
};
use crate::Diagnostic;

const HEADER: &str = "\
# An Ansible inventory. Run `pooldeck inventory check` after editing it.
# pooldeck changes only the servers with `pooldeck_use: true`.
all:
  hosts:
";

/// Renders a YAML inventory of `hosts`, each of the form `[NAME=][USER@]HOST[:PORT]`.
///
/// # Errors
/// If a host is malformed or listed twice.
pub fn render(hosts: &[String], enable: bool) -> Result<String, Diagnostic> {
    let mut text = HEADER.to_owned();
    let mut names = BTreeSet::new();
    for (number, argument) in (1..).zip(hosts) {
        let entries = render_argument(argument, enable, &mut names).map_err(|cause| {
            // The argument is not quoted, because it may contain a password.
            let hint = "write `[NAME=][USER@]HOST[:PORT]`, such as `s01=ops@10.0.0.11`";
            Diagnostic::invalid_input(format!("invalid host in argument {number}"), hint)
                .with_cause(cause)
        })?;
        text.push_str(&entries);
    }
    Ok(text)
}

/// Renders the hosts that one argument expands to, and adds them to the `names` in use. An error
/// says why the argument is invalid.
fn render_argument(
    argument: &str,
    enable: bool,
    names: &mut BTreeSet<String>,
) -> Result<String, String> {
    let (name, destination) = match argument.split_once('=') {
        Some((name, destination)) => (Some(name), destination),
        None => (None, argument),
    };
    let (user, pattern) = value::split_user(destination);
    let (addresses, port) = host_pattern::expand(pattern)?;
    if name.is_some_and(|name| name.is_empty() || name.contains([':', '[', ',', ' '])) {
        return Err("the name must be a single word".to_owned());
    }

    let mut lines = Vec::new();
    for address in addresses {
        check_destination(user, &address)?;
        let name = name.unwrap_or(&address);
        if !names.insert(name.to_owned()) {
            return Err(format!("`{name}` is listed twice"));
        }

        let mut vars = Vec::new();
        if name != address {
            vars.push(("ansible_host", json!(address)));
        }
        if let Some(port) = port {
            vars.push(("ansible_port", json!(port)));
        }
        if let Some(user) = user {
            vars.push(("ansible_user", json!(user)));
        }
        if user != Some("root") {
            vars.push(("ansible_become", json!(true)));
        }
        if enable {
            vars.push(("pooldeck_use", json!(true)));
        }

        lines.push(format!("    {}:\n", json!(name)));
        for (key, value) in vars {
            lines.push(format!("      {key}: {value}\n"));
        }
    }
    Ok(lines.concat())
}

/// Checks a user and an address by the rules for `ansible_host`.
fn check_destination(user: Option<&str>, address: &str) -> Result<(), String> {
    let destination = match user {
        Some(user) => format!("{user}@{address}"),
        None => address.to_owned(),
    };

    let at = Position::file(&Path::new("").into());
    let mut errors = Vec::new();
    value::destination("HOST", &YamlNode::string(&at, destination), &mut errors);
    match errors.into_iter().next() {
        Some(error) => Err(error.message),
        None => Ok(()),
    }
}
