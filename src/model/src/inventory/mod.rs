//! Reads servers from an Ansible inventory.
//!
//! Loading is all or nothing, and reports every error with its position. Static INI and YAML files
//! are read directly; Ansible is run for everything else. The inventory is never modified.
//!
//! A load has four stages:
//!
//! 1. `project` finds the sources and the `ansible.cfg` that applies to them.
//! 2. `files` reads them, and `groups` merges each host's variables by Ansible's precedence.
//! 3. `servers` evaluates and validates the variables that pooldeck uses, and no others.
//! 4. `proxmox` does the same for the `all` group, from which VMs inherit.
//!
//! A problem that concerns only some hosts is called a fault. It is an error if the host is enabled
//! and otherwise a warning, because an inventory also lists machines that pooldeck does not manage.

pub mod add;
mod ansible;
mod bmc;
mod config;
mod connection;
pub mod enable;
mod environment;
pub mod export;
mod files;
mod groups;
mod host_pattern;
mod ini;
pub mod init;
mod new_host;
mod overrides;
mod project;
mod proxmox;
mod repos;
pub mod salt;
mod servers;
mod ssh_args;
mod sudo_password;
mod template;
mod value;
mod vars;
pub mod yaml;

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use self::{
    environment::Environment,
    new_host::NewHost,
    project::{find, find_selected, is_same, unused_files, watched_paths},
};
use self::{files::Loader, project::Project, value::Errors, yaml::Position};
use crate::{
    Diagnostic, FileLocation, Server, ServerName, SshAccess, SudoPassword,
    host::proxmox::ProxmoxSettings,
};

/// A successfully loaded inventory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    pub servers: BTreeMap<ServerName, Server>,
    /// `pooldeck_proxmox`.
    pub proxmox: Option<Arc<ProxmoxSettings>>,
    /// The file or directory it was loaded from.
    pub origin: PathBuf,
    /// Every file that was read, in order.
    pub files: Vec<PathBuf>,
    /// Settings that are not applied, and faults in hosts that are not enabled.
    pub warnings: Vec<InventoryError>,
    /// Inventory names of the hosts that are left out because of such a fault.
    pub skipped: Vec<String>,
    /// The result depends on Ansible, so it can change although no file does.
    pub needs_ansible: bool,
}

/// An error or warning at a position in an inventory file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InventoryError {
    pub location: FileLocation,
    pub message: String,
    pub hint: String,
    /// Set if Ansible could not be used. It may quote secrets, so `Display`, which gives the stored
    /// form, omits it.
    pub ansible_output: Option<String>,
}

impl InventoryError {
    fn new(at: &Position, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            location: at.location(),
            message: message.into(),
            hint: hint.into(),
            ansible_output: None,
        }
    }

    pub fn in_file(file: &Path, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(&Position::file(&Arc::from(file)), message, hint)
    }

    fn from_ansible(at: &Position, subject: &str, error: &Diagnostic) -> Self {
        let message = format!("cannot read {subject}: {}", error.message);
        Self {
            ansible_output: Some(error.cause.clone().unwrap_or_default()),
            ..Self::new(at, message, error.hint.as_deref().unwrap_or_default())
        }
    }

    fn from_diagnostic(at: &Position, error: Diagnostic) -> Self {
        Self::new(at, error.summary(), error.hint.unwrap_or_default().as_str())
    }
}

impl From<InventoryError> for Diagnostic {
    fn from(error: InventoryError) -> Self {
        Self {
            cause: error.ansible_output.filter(|output| !output.is_empty()),
            ..Self::invalid_input(format!("{}: {}", error.location, error.message), error.hint)
        }
    }
}

impl fmt::Display for InventoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}\nhint: {}",
            self.location, self.message, self.hint
        )
    }
}

/// The findings of one load.
#[derive(Default)]
struct Report {
    errors: Errors,
    warnings: Errors,
    skipped: Vec<String>,
    files: Vec<PathBuf>,
    needs_ansible: bool,
    /// Registered only if the load succeeds.
    sudo_passwords: Vec<(SshAccess, SudoPassword)>,
}

impl Report {
    fn add(&mut self, finding: InventoryError, is_error: bool) {
        if is_error {
            self.errors.push(finding);
        } else {
            self.warnings.push(finding);
        }
    }
}

/// Like [`read_in`] with an empty environment: reads only the project's files and runs no program.
pub fn read(root: &Path) -> Result<Inventory, Vec<InventoryError>> {
    read_in(root, &Environment::default())
}

/// Reads the inventory file, directory or `ansible.cfg` at `root`.
///
/// This may block on Ansible, which executes the inventory's scripts and lookups. Never pass a path
/// that comes from the store.
///
/// # Errors
/// Every error found, sorted by file and line.
pub fn read_in(root: &Path, env: &Environment) -> Result<Inventory, Vec<InventoryError>> {
    read_with(root, env, None)
}

/// Like [`read_in`], followed by the YAML source `(path, contents)` in `extra`.
fn read_with(
    root: &Path,
    env: &Environment,
    extra: Option<(&Path, &str)>,
) -> Result<Inventory, Vec<InventoryError>> {
    let project = Project::open(root, env).map_err(|error| vec![error])?;
    let (hosts, all, mut report) = Loader::load(&project, extra);
    let servers = servers::resolve(&hosts, &project, &mut report);
    let proxmox = proxmox::resolve(&all, hosts, &project, &mut report);

    // Each host of a group reports the findings in that group's variables.
    for findings in [&mut report.errors, &mut report.warnings] {
        findings.sort();
        findings.dedup();
    }
    if !report.errors.is_empty() {
        return Err(report.errors);
    }

    for (access, password) in report.sudo_passwords {
        password.register(&access);
    }
    Ok(Inventory {
        servers,
        proxmox,
        origin: root.to_owned(),
        files: report.files,
        warnings: report.warnings,
        skipped: report.skipped,
        needs_ansible: report.needs_ansible,
    })
}

/// Returns the candidate closest to `text` if it is similar enough for a "did you mean" hint.
pub fn nearest<'a>(text: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|candidate| (strsim::osa_distance(text, candidate), candidate))
        // Allow one edit for every three characters, and at least one. A transposition is one edit.
        .filter(|(edits, candidate)| *edits <= candidate.len().max(3) / 3)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_suggests_only_close_matches() {
        let candidates = ["pooldeck_use", "pooldeck_zone", "pooldeck_labels"];
        assert_eq!(nearest("pooldeck_usee", candidates), Some("pooldeck_use"));
        assert_eq!(
            nearest("pooldeck_lables", candidates),
            Some("pooldeck_labels")
        );
        assert_eq!(nearest("xyz", candidates), None);
        assert_eq!(nearest("wbe", ["lab", "web"]), Some("web"));
        assert_eq!(nearest("", candidates), None);
    }
}
