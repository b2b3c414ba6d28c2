//! Ansible's connection variables. Each one is either applied or reported.
//!
//! Sources: `ansible-doc -t connection ssh` and `ansible-doc -t become sudo`.

use super::{
    InventoryError,
    project::Project,
    ssh_args, sudo_password,
    value::{self, Errors},
    vars::Settings,
    yaml::{Position, YamlNode},
};
use crate::SshAccess;

/// The variables that are applied. Among aliases the first one wins, wherever it is defined.
pub(super) const KEYS: [&[&str]; 9] = [
    HOST,
    PORT,
    USER,
    KEY_FILE,
    &["ansible_become"],
    &["ansible_connection"],
    &["ansible_ssh_args"],
    &["ansible_ssh_common_args"],
    &["ansible_ssh_extra_args"],
];
pub(super) const HOST: &[&str] = &["ansible_ssh_host", "ansible_host"];
const PORT: &[&str] = &["ansible_ssh_port", "ansible_port"];
const USER: &[&str] = &["ansible_ssh_user", "ansible_user"];
const KEY_FILE: &[&str] = &["ansible_ssh_private_key_file", "ansible_private_key_file"];

/// Builds the connection settings of the host `name`, which is defined `at`.
pub(super) fn access(
    name: &str,
    at: &Position,
    settings: &Settings,
    project: &Project<'_>,
    errors: &mut Errors,
    warnings: &mut Errors,
) -> SshAccess {
    settings.get("ansible_connection", errors, require_ssh);

    // This is the order of Ansible's command line, on which ssh uses the first value.
    let mut access = SshAccess::default();
    apply_args(
        "ansible_ssh_args",
        settings,
        project,
        &mut access,
        errors,
        warnings,
    );
    let port = settings.any(PORT, errors, value::number);
    let user = settings.any(USER, errors, value::ssh_argument);
    access.port = access.port.or(port);
    access.user = access.user.or(user);
    for key in ["ansible_ssh_common_args", "ansible_ssh_extra_args"] {
        apply_args(key, settings, project, &mut access, errors, warnings);
    }

    // The address defaults to the inventory name. A user in `USER@HOST` has the lowest precedence.
    let destination = settings
        .any(HOST, errors, value::destination)
        .or_else(|| value::destination("ansible_host", &YamlNode::string(at, name), errors));
    let (user, host) = destination.unwrap_or_default();
    access.host = host;
    access.user = access.user.or(user);

    let key_file = settings.any(KEY_FILE, errors, value::text);
    access.key_file = key_file.map(|file| {
        if file.starts_with('$') {
            project.config.env.expand(&file)
        } else {
            ssh_args::resolve_path(&file, &project.dir)
        }
    });
    access.sudo = settings
        .get("ansible_become", errors, value::boolean)
        .unwrap_or(false);

    // Report a host or user that is unsafe in a proxy command now, instead of when connecting.
    if let Err(error) = access.option_arguments(None) {
        errors.push(InventoryError::from_diagnostic(at, error));
    }
    access
}

/// Adds the SSH arguments in the variable `key` to `access`, if it is set.
fn apply_args(
    key: &str,
    settings: &Settings,
    project: &Project<'_>,
    access: &mut SshAccess,
    errors: &mut Errors,
    warnings: &mut Errors,
) {
    if let Some(text) = settings.get(key, errors, value::text)
        && let Some(at) = settings.position(key)
        && let Err(error) = ssh_args::apply(&text, at, &project.dir, access, warnings)
    {
        errors.push(error);
    }
}

/// Rejects other connection plugins, for which the address may name a different machine.
fn require_ssh(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<()> {
    let plugin = value::text(key, node, errors)?;
    let short_name = plugin.rsplit('.').next()?;
    if !["ssh", "smart", "paramiko", "paramiko_ssh", "libssh"].contains(&short_name) {
        errors.push(InventoryError::new(
            &node.at,
            format!("the connection type `{plugin}` is not supported"),
            "pooldeck manages only servers that it reaches over SSH",
        ));
    }
    Some(())
}

/// Returns a warning if `key` is a connection setting that pooldeck does not follow.
///
/// The value is never evaluated or quoted, because it may be a password.
pub(super) fn unsupported(key: &str, node: &YamlNode) -> Option<InventoryError> {
    let name = key.strip_prefix("ansible_")?;
    if node.is_unset() || Settings::keys().any(|aliases| aliases.contains(&key)) {
        return None;
    }

    let flag = value::boolean(key, node, &mut Vec::new());
    let has_prefix = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    let hint = match (name, node.as_str().unwrap_or_default()) {
        // These match what pooldeck does, or only affect how Ansible copies its modules.
        ("become_method" | "become_exe", "sudo" | "ansible.builtin.sudo")
        | ("become_user" | "sudo_user", "root")
        | ("ssh_executable", "ssh")
        | ("ssh_pipelining" | "ssh_transfer_method", _) => return None,
        ("ask_pass" | "become_ask_pass", _) if flag == Some(false) => return None,
        ("host_key_checking" | "ssh_host_key_checking", _) if flag == Some(true) => return None,
        ("host_key_checking" | "ssh_host_key_checking", _) => ssh_args::HOST_KEY_HINT,
        ("password" | "pass" | "ssh_pass" | "ssh_password" | "ask_pass", _) => {
            "pooldeck logs in with a key; install one with `ssh-copy-id`"
        }
        ("timeout" | "ssh_timeout" | "ssh_retries" | "control_path" | "control_path_dir", _) => {
            "pooldeck manages connection sharing, timeouts and retries itself"
        }
        ("become_password_file" | "become_ask_pass", _) => sudo_password::HINT,
        // The prefixes come last, because they also match settings that have their own hint.
        _ if has_prefix(&["become_", "sudo", "su_", "doas_"]) => {
            "log in as root, or set `ansible_become: true` to use sudo"
        }
        _ if has_prefix(&["ssh", "paramiko_", "libssh_", "private_key"]) => {
            "set the equivalent OpenSSH option in `ansible_ssh_common_args` or ~/.ssh/config"
        }
        _ => return None,
    };

    Some(InventoryError::new(
        &node.at,
        format!("ignoring the connection setting `{key}`"),
        hint,
    ))
}
