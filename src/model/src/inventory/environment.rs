//! The parts of the process environment that affect how an inventory is read.

use std::{collections::BTreeMap, env, path::PathBuf};

/// Environment variables and system files. The default is empty, so Ansible is never found or run.
#[derive(Clone, Default)]
pub struct Environment {
    pub vars: BTreeMap<String, String>,
    /// Ansible's system-wide configuration file.
    pub system_config: Option<PathBuf>,
}

impl Environment {
    /// Returns the environment of this process, without variables that are not UTF-8.
    pub fn current() -> Self {
        let vars = env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self {
            vars: vars.collect(),
            system_config: Some("/etc/ansible/ansible.cfg".into()),
        }
    }

    /// Returns a variable unless it is unset or empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        Some(self.vars.get(name)?.as_str()).filter(|value| !value.is_empty())
    }

    /// Expands `~`, `$NAME` and `${NAME}` where they form a whole component of `path`.
    pub(super) fn expand(&self, path: &str) -> PathBuf {
        let parts = path.split('/').map(|part| {
            let name = match part {
                "~" => Some("HOME"),
                _ => part.strip_prefix('$'),
            };
            name.and_then(|name| self.get(name.trim_matches(['{', '}'])))
                .unwrap_or(part)
        });
        parts.collect::<Vec<_>>().join("/").into()
    }

    /// Searches the absolute directories of `PATH` for the file `name`.
    pub(super) fn find_program(&self, name: &str) -> Option<PathBuf> {
        env::split_paths(self.get("PATH")?)
            .map(|dir| dir.join(name))
            .find(|file| file.is_absolute() && file.is_file())
    }
}
