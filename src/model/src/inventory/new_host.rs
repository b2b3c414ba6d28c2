//! Parses the hosts that `init` and `server add` take, and renders them as inventory entries.

use std::{collections::BTreeSet, path::Path};

use serde_json::{Value, json};

use super::{
    host_pattern, value,
    yaml::{Position, YamlNode},
};
use crate::Diagnostic;

/// A host that is not in an inventory yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewHost {
    /// The name as the inventory spells it.
    pub name: String,
    pub(super) address: String,
    pub(super) port: Option<u16>,
    user: Option<String>,
    enabled: bool,
}

impl NewHost {
    /// Parses `arguments`, each of the form `[NAME=][USER@]HOST[:PORT]`, and expands their ranges.
    ///
    /// # Errors
    /// If a host is malformed or listed twice.
    pub fn parse_all(arguments: &[String], enabled: bool) -> Result<Vec<Self>, Diagnostic> {
        let mut hosts = Vec::new();
        let mut names = BTreeSet::new();
        for (number, argument) in (1..).zip(arguments) {
            let invalid = |cause: String| {
                // The argument is not quoted, because it may contain a password.
                let hint = "write `[NAME=][USER@]HOST[:PORT]`, such as `s01=ops@10.0.0.11`";
                Diagnostic::invalid_input(format!("invalid host in argument {number}"), hint)
                    .with_cause(cause)
            };

            for host in Self::parse(argument, enabled).map_err(invalid)? {
                if !names.insert(host.name.clone()) {
                    return Err(invalid(format!("`{}` is listed twice", host.name)));
                }
                hosts.push(host);
            }
        }
        Ok(hosts)
    }

    /// Returns the hosts that one argument expands to, or why it is invalid.
    fn parse(argument: &str, enabled: bool) -> Result<Vec<Self>, String> {
        let (name, destination) = match argument.split_once('=') {
            Some((name, destination)) => (Some(name), destination),
            None => (None, argument),
        };
        let (user, pattern) = value::split_user(destination);
        let (addresses, port) = host_pattern::expand(pattern)?;
        if name.is_some_and(|name| name.is_empty() || name.contains([':', '[', ',', ' '])) {
            return Err("the name must be a single word".to_owned());
        }

        let mut hosts = Vec::new();
        for address in addresses {
            check_destination(user, &address)?;
            hosts.push(Self {
                name: name.unwrap_or(&address).to_owned(),
                address,
                port,
                user: user.map(str::to_owned),
                enabled,
            });
        }
        Ok(hosts)
    }

    fn variables(&self) -> Vec<(&'static str, Value)> {
        let mut variables = Vec::new();
        if self.name != self.address {
            variables.push(("ansible_host", json!(self.address)));
        }
        if let Some(port) = self.port {
            variables.push(("ansible_port", json!(port)));
        }
        if let Some(user) = &self.user {
            variables.push(("ansible_user", json!(user)));
        }
        if self.user.as_deref() != Some("root") {
            variables.push(("ansible_become", json!(true)));
        }
        if self.enabled {
            variables.push(("pooldeck_use", json!(true)));
        }
        variables
    }

    /// Renders an entry of a `hosts` mapping whose keys are indented by `indent` spaces.
    pub(super) fn yaml(&self, indent: usize) -> String {
        let indent = " ".repeat(indent);
        let mut lines = vec![format!("{indent}{}:\n", json!(self.name))];
        for (key, value) in self.variables() {
            lines.push(format!("{indent}  {key}: {value}\n"));
        }
        lines.concat()
    }

    pub(super) fn ini(&self) -> String {
        let mut words = vec![self.name.clone()];
        for (key, value) in self.variables() {
            words.push(format!("{key}={value}"));
        }
        words.join(" ") + "\n"
    }

    /// Renders a member of a `hosts` object, with a comma for the member that follows.
    pub(super) fn json(&self) -> String {
        let variables: Value = self.variables().into_iter().collect();
        format!("{}: {variables},\n", json!(self.name))
    }

    pub(super) fn toml(&self) -> String {
        let mut lines = vec![format!("[ungrouped.hosts.{}]\n", json!(self.name))];
        for (key, value) in self.variables() {
            lines.push(format!("{key} = {value}\n"));
        }
        lines.concat()
    }
}

/// Checks a user and an address by the rules for `ansible_host`.
fn check_destination(user: Option<&str>, address: &str) -> Result<(), String> {
    if address.contains('/') {
        return Err("a subnet is not a host; write a range, such as `10.0.1.[1:20]`".to_owned());
    }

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
