//! Reads `ansible.cfg` and the environment variables that override it.
//!
//! Sources: `ansible-config list`, `ansible-doc -t connection ssh` and `ansible-doc -t become sudo`
//! in ansible-core 2.14.

use std::{
    collections::BTreeMap,
    path::{self, Path, PathBuf},
    sync::Arc,
};

use super::{
    Environment, InventoryError, files,
    vars::Vars,
    yaml::{Position, YamlNode},
};

/// Connection settings: `section.key`, then the environment variable and the inventory variable
/// that override it, both without their `ansible_` prefix.
#[rustfmt::skip]
const CONNECTION_SETTINGS: [(&str, &str, &str); 26] = [
    ("defaults.remote_user", "REMOTE_USER", "user"),
    ("defaults.remote_port", "REMOTE_PORT", "port"),
    ("defaults.private_key_file", "PRIVATE_KEY_FILE", "private_key_file"),
    ("defaults.transport", "TRANSPORT", "connection"),
    ("defaults.host_key_checking", "HOST_KEY_CHECKING", "host_key_checking"),
    ("defaults.timeout", "TIMEOUT", "timeout"),
    ("defaults.ask_pass", "ASK_PASS", "ask_pass"),
    ("defaults.connection_password_file", "CONNECTION_PASSWORD_FILE", "password"),
    ("defaults.become_password_file", "BECOME_PASSWORD_FILE", "become_password_file"),
    ("ssh_connection.ssh_args", "SSH_ARGS", "ssh_args"),
    ("ssh_connection.ssh_common_args", "SSH_COMMON_ARGS", "ssh_common_args"),
    ("ssh_connection.ssh_extra_args", "SSH_EXTRA_ARGS", "ssh_extra_args"),
    ("ssh_connection.ssh_executable", "SSH_EXECUTABLE", "ssh_executable"),
    ("ssh_connection.host_key_checking", "SSH_HOST_KEY_CHECKING", "ssh_host_key_checking"),
    ("ssh_connection.timeout", "SSH_TIMEOUT", "ssh_timeout"),
    ("ssh_connection.retries", "SSH_RETRIES", "ssh_retries"),
    ("ssh_connection.pkcs11_provider", "PKCS11_PROVIDER", "ssh_pkcs11_provider"),
    ("paramiko_connection.proxy_command", "PARAMIKO_PROXY_COMMAND", "paramiko_proxy_command"),
    ("privilege_escalation.become", "BECOME", "become"),
    ("privilege_escalation.become_method", "BECOME_METHOD", "become_method"),
    ("privilege_escalation.become_user", "BECOME_USER", "become_user"),
    ("privilege_escalation.become_exe", "BECOME_EXE", "become_exe"),
    ("privilege_escalation.become_flags", "BECOME_FLAGS", "become_flags"),
    ("privilege_escalation.become_ask_pass", "BECOME_ASK_PASS", "become_ask_pass"),
    ("sudo_become_plugin.user", "SUDO_USER", "sudo_user"),
    ("sudo_become_plugin.password", "BECOME_PASS", "become_pass"),
];

/// Settings that change how variables are loaded, with their environment variables and defaults.
#[rustfmt::skip]
const LOADER_SETTINGS: [(&str, &str, &str); 3] = [
    ("defaults.hash_behaviour", "HASH_BEHAVIOUR", "replace"),
    ("defaults.vars_plugins_enabled", "VARS_ENABLED", "host_group_vars"),
    ("defaults.precedence", "PRECEDENCE", ""),
];

/// Ansible's default for `inventory_ignore_extensions`, without `.ini`.
const IGNORED_SUFFIXES: &str = ".pyc,.pyo,.swp,.bak,~,.rpm,.md,.txt,.rst,.orig,.cfg,.retry";

pub(super) struct AnsibleConfig<'e> {
    pub(super) file: Option<PathBuf>,
    pub(super) env: &'e Environment,
    /// Values by `section.key`.
    values: BTreeMap<String, (String, Position)>,
}

impl<'e> AnsibleConfig<'e> {
    /// Parses `file` in the dialect of Python's `configparser`.
    pub(super) fn read(
        file: Option<PathBuf>,
        env: &'e Environment,
    ) -> Result<Self, InventoryError> {
        let mut values = BTreeMap::<_, (String, _)>::new();
        let Some(path) = file.as_deref().map(Arc::<Path>::from) else {
            return Ok(Self { file, env, values });
        };
        let text = files::read_text(&path)?;

        let mut section = "";
        // The latest key in this section. A line that is indented further continues its value.
        let mut key = String::new();
        let mut key_indent = usize::MAX;
        for (number, line) in (1..).zip(text.lines()) {
            let indent = line.len() - line.trim_start().len();
            let comment = line.find(" ;").or(line.find("\t;"));
            let line = line[..comment.unwrap_or(line.len())].trim();
            if line.is_empty() || line.starts_with(['#', ';']) {
                continue;
            }

            let at = Position::line(&path, number);
            if indent > key_indent
                && let Some((value, _)) = values.get_mut(&key)
            {
                value.extend([" ", line]);
            } else if let Some(header) = line.strip_prefix('[')
                && let Some((name, _)) = header.split_once(']')
            {
                section = name;
                key_indent = usize::MAX;
            } else if let Some((name, value)) = line.split_once(['=', ':']) {
                key = format!("{section}.{}", name.trim().to_lowercase());
                key_indent = indent;
                values.insert(key.clone(), (value.to_owned(), at));
            } else {
                let hint = "write `[section]` or `key = value`";
                return Err(InventoryError::new(&at, "invalid configuration line", hint));
            }
        }

        Ok(Self { file, env, values })
    }

    /// Returns the variable `ANSIBLE_{variable}`, or else the file's `key`.
    fn get(&self, key: &str, variable: &str) -> Option<(&str, Position)> {
        match self.env.get(&format!("ANSIBLE_{variable}")) {
            Some(value) => {
                let name = PathBuf::from(format!("$ANSIBLE_{variable}"));
                Some((value, Position::file(&name.into())))
            }
            None => self.in_file(key),
        }
    }

    /// Returns the file's value for `key`, without surrounding quotes.
    fn in_file(&self, key: &str) -> Option<(&str, Position)> {
        let (value, at) = self.values.get(key)?;
        let value = value.trim();
        let unquote = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
        Some((unquote('"').or(unquote('\'')).unwrap_or(value), at.clone()))
    }

    /// Resolves a path relative to the file that sets it.
    fn path(&self, value: &str, at: &Position) -> PathBuf {
        let file = at.location().file;
        let dir = file.parent().unwrap_or(&file);
        dir.join(self.env.expand(value.trim()))
            .components()
            .collect()
    }

    /// Returns the file's default inventory sources.
    pub(super) fn inventory(&self) -> Vec<PathBuf> {
        let Some((list, at)) = self.in_file("defaults.inventory") else {
            return Vec::new();
        };
        list.split(',')
            .filter(|source| !source.trim().is_empty())
            .map(|source| self.path(source, &at))
            .collect()
    }

    pub(super) fn playbook_dir(&self) -> Option<PathBuf> {
        let (dir, at) = self.get("defaults.playbook_dir", "PLAYBOOK_DIR")?;
        Some(self.path(dir, &at))
    }

    /// Returns the comma-separated suffixes of files to skip in an inventory directory.
    pub(super) fn ignored_suffixes(&self) -> &str {
        self.get("inventory.ignore_extensions", "INVENTORY_IGNORE")
            .or_else(|| self.in_file("defaults.inventory_ignore_extensions"))
            .map_or(IGNORED_SUFFIXES, |(list, _)| list)
    }

    fn ignored_patterns(&self) -> Option<(&str, Position)> {
        self.get("inventory.ignore_patterns", "INVENTORY_IGNORE_REGEX")
            .or_else(|| self.in_file("defaults.inventory_ignore_patterns"))
    }

    /// Returns whether to skip the entry `name` in an inventory directory.
    pub(super) fn ignores(&self, name: &str) -> bool {
        fn items(list: &str) -> impl Iterator<Item = &str> {
            list.split(',')
                .map(str::trim)
                .filter(|item| !item.is_empty())
        }

        matches!(name, "group_vars" | "host_vars" | "vars_plugins")
            || items(self.ignored_suffixes()).any(|suffix| name.ends_with(suffix))
            || self
                .ignored_patterns()
                .is_some_and(|(patterns, _)| items(patterns).any(|pattern| name.contains(pattern)))
    }

    /// Returns the position of a setting that only Ansible itself can apply.
    pub(super) fn custom_loader(&self) -> Option<Position> {
        for (key, variable, default) in LOADER_SETTINGS {
            if let Some((value, at)) = self.get(key, variable)
                && value != default
            {
                return Some(at);
            }
        }

        // `ignores` matches patterns as substrings, which is wrong if they use regex syntax.
        let (patterns, at) = self.ignored_patterns()?;
        let is_regex = patterns.contains(|c: char| !c.is_alphanumeric() && !"-_, ".contains(c));
        is_regex.then_some(at)
    }

    /// Returns the connection settings as inventory variables.
    pub(super) fn defaults(&self) -> Vars {
        let mut entries = Vec::new();
        for (key, variable, name) in CONNECTION_SETTINGS {
            let Some((value, at)) = self.get(key, variable) else {
                continue;
            };
            if value.is_empty() {
                continue;
            }

            // A key's path starts at the configuration file. `~` and templates are expanded later.
            let mut value = value.to_owned();
            if name == "private_key_file" && !value.starts_with(['~', '{']) {
                let Ok(file) = path::absolute(self.path(&value, &at)) else {
                    continue;
                };
                value = file.display().to_string();
            }

            entries.push(YamlNode::string(&at, value).named(format!("ansible_{name}")));
        }
        Vars::parse(&entries)
    }
}
