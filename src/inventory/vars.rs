//! The inventory variables that pooldeck reads.
//!
//! All others are dropped, except that a misspelled `pooldeck_*` variable is an error.

use std::collections::BTreeMap;

use super::{
    InventoryError, nearest,
    repos::parse_repos,
    value,
    value::{Errors, duplicate_key},
    yaml::{YamlKey, YamlNode, YamlValue},
};
use crate::model::{ExpectedHardware, FileLocation, Server, ServerName, SshAccess};

/// The legacy `ansible_ssh_*` spellings take precedence, as in Ansible.
const ANSIBLE_KEYS: [&str; 8] = [
    "ansible_host",
    "ansible_ssh_host",
    "ansible_port",
    "ansible_ssh_port",
    "ansible_user",
    "ansible_ssh_user",
    "ansible_ssh_private_key_file",
    "ansible_become",
];

const POOLDECK_KEYS: [&str; 8] = [
    "pooldeck_use",
    "pooldeck_zone",
    "pooldeck_labels",
    "pooldeck_expect_cores",
    "pooldeck_expect_memory",
    "pooldeck_address",
    "pooldeck_allowed_services",
    "pooldeck_kubernetes",
];

/// Supported variables from one or more precedence levels.
#[derive(Debug, Clone, Default)]
pub(super) struct Vars(BTreeMap<&'static str, YamlNode>);

impl Vars {
    /// Extracts the supported variables and reports misspelled keys, duplicates and invalid values.
    pub(super) fn parse(entries: &[(YamlKey, YamlNode)], errors: &mut Errors) -> Self {
        let mut vars = Self::default();
        for (key, node) in entries {
            let known = ANSIBLE_KEYS
                .iter()
                .chain(&POOLDECK_KEYS)
                .find(|known| **known == key.text);
            if let Some(known) = known {
                if vars.0.insert(known, node.clone()).is_some() {
                    errors.push(duplicate_key(key));
                }
            } else if has_pooldeck_prefix(&key.text) {
                errors.push(unknown_variable(key));
            }
        }
        // Validate now, so that an invalid value is reported even if it is overridden.
        if let Ok(placeholder) = "placeholder".parse() {
            drop(vars.to_server(placeholder, FileLocation::default(), errors));
        }
        vars
    }

    /// Merges in `upper`, whose values take precedence.
    pub(super) fn overlay(&mut self, upper: &Self) {
        for (key, node) in &upper.0 {
            self.0.insert(key, node.clone());
        }
    }

    /// Applies the port from a `host:port` pattern unless `ansible_port` is set.
    pub(super) fn port(&mut self, key: &YamlKey, port: Option<u16>) {
        if let Some(port) = port {
            self.0.entry("ansible_port").or_insert_with(|| YamlNode {
                at: key.at.clone(),
                value: YamlValue::Scalar {
                    text: port.to_string(),
                    plain: true,
                },
            });
        }
    }

    /// Yields `(key, value here, value in other)` for each variable with two different values.
    pub(super) fn conflicts<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'static str, &'a YamlNode, &'a YamlNode)> {
        other.0.iter().filter_map(|(key, theirs)| {
            let ours = self.0.get(key)?;
            (!is_same(&ours.value, &theirs.value)).then_some((*key, ours, theirs))
        })
    }

    pub(super) fn location(&self, key: &str) -> Option<FileLocation> {
        self.0.get(key).map(|node| node.at.location())
    }

    pub(super) fn to_server(
        &self,
        name: ServerName,
        location: FileLocation,
        errors: &mut Errors,
    ) -> Server {
        Server {
            access: SshAccess {
                host: self
                    .get("ansible_ssh_host", errors, value::host)
                    .or_else(|| self.get("ansible_host", errors, value::host))
                    .unwrap_or_else(|| name.to_string()),
                port: self
                    .get("ansible_ssh_port", errors, value::number)
                    .or_else(|| self.get("ansible_port", errors, value::number)),
                user: self
                    .get("ansible_ssh_user", errors, value::ssh_argument)
                    .or_else(|| self.get("ansible_user", errors, value::ssh_argument)),
                key_file: self
                    .get("ansible_ssh_private_key_file", errors, value::text)
                    .map(Into::into),
                sudo: self
                    .get("ansible_become", errors, value::boolean)
                    .unwrap_or(false),
            },
            enabled: self
                .get("pooldeck_use", errors, value::boolean)
                .unwrap_or(false),
            zone: self.get("pooldeck_zone", errors, value::zone),
            labels: self
                .get("pooldeck_labels", errors, value::labels)
                .unwrap_or_default(),
            expected: ExpectedHardware {
                cores: self.get("pooldeck_expect_cores", errors, value::number),
                memory: self.get("pooldeck_expect_memory", errors, value::bytes),
            },
            allowed_services: self
                .get("pooldeck_allowed_services", errors, value::services)
                .unwrap_or_default(),
            node_address: self.get("pooldeck_address", errors, value::address),
            repos: self
                .get("pooldeck_kubernetes", errors, parse_repos)
                .unwrap_or_default(),
            name,
            location,
        }
    }

    fn get<T>(
        &self,
        key: &str,
        errors: &mut Errors,
        read: fn(&str, &YamlNode, &mut Errors) -> Option<T>,
    ) -> Option<T> {
        read(key, self.0.get(key)?, errors)
    }
}

/// Compares values, ignoring position and quoting.
fn is_same(left: &YamlValue, other: &YamlValue) -> bool {
    match (left, other) {
        (YamlValue::Scalar { text, .. }, YamlValue::Scalar { text: other, .. }) => text == other,
        (YamlValue::List(left), YamlValue::List(other)) => {
            let mut pairs = left.iter().zip(other);
            left.len() == other.len()
                && pairs.all(|(left, other)| is_same(&left.value, &other.value))
        }
        (YamlValue::Map(left), YamlValue::Map(other)) => {
            let in_other = |(key, node): &(YamlKey, YamlNode)| {
                let mut others = other.iter().filter(|(it, _)| it.text == key.text);
                others.all(|(_, it)| is_same(&node.value, &it.value))
                    && other.iter().any(|(it, _)| it.text == key.text)
            };
            left.len() == other.len() && left.iter().all(in_other)
        }
        (left, other) => left == other,
    }
}

/// Returns whether the key starts with `pooldeck_` or a likely typo of it.
fn has_pooldeck_prefix(key: &str) -> bool {
    let prefix = key.split_once('_').map(|(prefix, _)| prefix);
    prefix.is_some_and(|prefix| strsim::levenshtein(prefix, "pooldeck") <= 2)
}

fn unknown_variable(key: &YamlKey) -> InventoryError {
    InventoryError::new(
        &key.at,
        format!("unknown variable `{}`", key.text),
        match nearest(&key.text, POOLDECK_KEYS) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None => format!(
                "valid variables are {}",
                POOLDECK_KEYS.map(|key| format!("`{key}`")).join(", ")
            ),
        },
    )
}
