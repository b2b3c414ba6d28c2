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
    let at = Position::file(&Path::new("").into());
    let (mut text, mut names) = (HEADER.to_owned(), BTreeSet::new());
    for (number, host) in (1..).zip(hosts) {
        // The argument is not quoted, because it may contain a password.
        let invalid = |cause: &str| {
            let hint = "write `[NAME=][USER@]HOST[:PORT]`, such as `s01=ops@10.0.0.11`";
            Diagnostic::invalid_input(format!("invalid host in argument {number}"), hint)
                .with_cause(cause)
        };
        let (name, rest) = host.split_once('=').unzip();
        let (user, pattern) = rest.unwrap_or(host).rsplit_once('@').unzip();
        let (addresses, port) =
            host_pattern::expand(pattern.or(rest).unwrap_or(host)).map_err(|it| invalid(&it))?;
        if name.is_some_and(|name| name.is_empty() || name.contains([':', '[', ',', ' '])) {
            return Err(invalid("the name must be a single word"));
        }
        for address in addresses {
            let destination =
                user.map_or_else(|| address.clone(), |user| format!("{user}@{address}"));
            let mut errors = Vec::new();
            value::destination("HOST", &YamlNode::string(&at, destination), &mut errors);
            if let Some(error) = errors.first() {
                return Err(invalid(&error.message));
            }
            let name = name.unwrap_or(&address);
            if !names.insert(name.to_owned()) {
                return Err(invalid(&format!("`{name}` is listed twice")));
            }
            let vars = [
                ("ansible_host", json!((name != address).then_some(&address))),
                ("ansible_port", json!(port)),
                ("ansible_user", json!(user)),
                (
                    "ansible_become",
                    json!((user != Some("root")).then_some(true)),
                ),
                ("pooldeck_use", json!(enable.then_some(true))),
            ];
            let vars = vars.iter().filter(|(_, value)| !value.is_null());
            text.extend([format!("    {}:\n", json!(name))]);
            text.extend(vars.map(|(key, value)| format!("      {key}: {value}\n")));
        }
    }
    Ok(text)
}
