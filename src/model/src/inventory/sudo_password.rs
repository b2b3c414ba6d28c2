//! Reads the variables that give the sudo password. Errors never quote a value.

use super::{
    InventoryError,
    repos::{path, reject, variable_name},
    value::{self, Errors},
    vars::Settings,
    yaml::YamlNode,
};
use crate::{SudoPassword, auth::credentials::PasswordSource};

pub(super) const FILE: &str = "pooldeck_become_password_file";
pub(super) const ENV: &str = "pooldeck_become_password_env";
/// Aliases, from highest to lowest precedence. See `ansible-doc -t become sudo`.
pub(super) const LITERAL: &[&str] = &[
    "ansible_sudo_pass",
    "ansible_become_pass",
    "ansible_become_password",
];

pub(super) const HINT: &str =
    "set `pooldeck_become_password_file` or `pooldeck_become_password_env` in the inventory";

/// Returns whether the variable `key` gives the sudo password or its location.
pub(super) fn is_key(key: &str) -> bool {
    key == FILE || key == ENV || LITERAL.contains(&key)
}

/// Returns whether `ansible_become_password` is unused for this host, and so need not be decrypted:
/// the host takes its password from a file or the environment, or does not use sudo.
///
/// Pass `is_become_known = false` if pooldeck cannot evaluate `ansible_become`. The host is then
/// assumed to use sudo.
pub(super) fn ignores_literal(settings: &Settings, is_become_known: bool) -> bool {
    let uses_sudo = settings.get("ansible_become", &mut Errors::new(), value::boolean);
    has_source(settings) || (is_become_known && uses_sudo != Some(true))
}

/// Parses a host's sudo password, or its location, from the inventory variables.
///
/// `pooldeck_become_password_file` and `pooldeck_become_password_env` take precedence over
/// `ansible_become_password`, even if they are set to an empty string.
pub(super) fn parse(settings: &Settings, errors: &mut Errors) -> Option<SudoPassword> {
    if !has_source(settings) {
        return settings.any(LITERAL, errors, literal);
    }

    let file = settings.get(FILE, errors, |key, node, errors| {
        if node.is_unset() {
            return None;
        }
        path(key, node, errors)
    });
    let variable = settings.get(ENV, errors, |key, node, errors| {
        if node.is_unset() {
            return None;
        }
        variable_name(key, node, errors)
    });

    if file.is_some() && variable.is_some() {
        errors.push(InventoryError::new(
            settings.position(ENV)?,
            format!("both `{FILE}` and `{ENV}` are set"),
            "remove one of them, or set it to \"\" for this server",
        ));
    }

    file.map(PasswordSource::File)
        .or(variable.map(PasswordSource::Env))
        .map(SudoPassword::Source)
}

/// Returns whether a password file or environment variable is set, even to an empty string.
fn has_source(settings: &Settings) -> bool {
    settings.position(FILE).or(settings.position(ENV)).is_some()
}

fn literal(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<SudoPassword> {
    // Ansible would send another spelling of an unquoted `010` or `yes`.
    let Some(text) = node.as_verbatim_str() else {
        let hint = format!("quote the password, or use `{FILE}`");
        return reject(node, errors, format!("`{key}` must be a string"), &hint);
    };

    // `echo PASSWORD | ansible-vault encrypt_string` keeps the newline.
    let text = text.trim_end_matches(['\r', '\n']);
    if let Err(error) = SudoPassword::validate(text) {
        errors.push(InventoryError::from_diagnostic(&node.at, error));
        return None;
    }

    (!text.is_empty()).then(|| SudoPassword::Literal(text.into()))
}
