//! Reads servers from an Ansible YAML inventory.
//!
//! Loading is all or nothing, and reports every error with its position. This module never writes
//! files, decrypts vaults or evaluates templates.

pub mod enable;
pub mod export;
mod files;
mod groups;
mod host_pattern;
mod overrides;
mod repos;
mod value;
mod vars;
mod yaml;

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

pub use self::files::{find, ignored_files};
use self::{
    groups::{GroupTree, VarResolver},
    value::Errors,
    vars::Vars,
    yaml::Position,
};
use crate::model::{Diagnostic, FileLocation, Server, ServerName};

/// A successfully loaded inventory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inventory {
    pub servers: BTreeMap<ServerName, Server>,
    /// The file or directory it was loaded from.
    pub origin: PathBuf,
    /// Every file that was read, in order.
    pub files: Vec<PathBuf>,
}

/// An error at a position in an inventory file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct InventoryError {
    pub location: FileLocation,
    pub message: String,
    pub hint: String,
}

impl InventoryError {
    fn new(at: &Position, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self {
            location: at.location(),
            message: message.into(),
            hint: hint.into(),
        }
    }

    fn from_diagnostic(at: &Position, error: Diagnostic) -> Self {
        Self::new(at, error.summary(), error.hint.unwrap_or_default())
    }
}

impl From<InventoryError> for Diagnostic {
    fn from(error: InventoryError) -> Self {
        Self::invalid_input(format!("{}: {}", error.location, error.message), error.hint)
    }
}

impl fmt::Display for InventoryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Diagnostic::from(self.clone()).fmt(f)
    }
}

/// Reads the inventory file or directory at `root`.
///
/// # Errors
/// Every error found, sorted by file and line.
pub fn read(root: &Path) -> Result<Inventory, Vec<InventoryError>> {
    read_with(root, None)
}

/// Like [`read`], with one file added or replaced by the `(path, contents)` in `extra`.
fn read_with(root: &Path, extra: Option<(&Path, &str)>) -> Result<Inventory, Vec<InventoryError>> {
    let mut errors = Vec::new();
    let mut paths = files::hosts(root, &mut errors);
    if let Some((file, _)) = extra.filter(|(file, _)| !paths.iter().any(|it| it == file)) {
        paths.push(file.to_owned());
    }
    let mut tree = GroupTree::default();
    for file in &paths {
        let node = match extra.filter(|(path, _)| path == file) {
            Some((_, text)) => yaml::parse(&Arc::from(file.as_path()), text)
                .map_err(|error| errors.push(error))
                .ok()
                .flatten(),
            None => files::load(file, &mut errors),
        };
        if let Some(node) = node {
            tree.add(&node, &mut errors);
        }
    }
    let base = if root.is_file() {
        root.parent().unwrap_or(root)
    } else {
        root
    };
    let implicit_groups = ["all".to_owned(), "ungrouped".to_owned()];
    let others = tree
        .groups
        .keys()
        .filter(|name| !implicit_groups.contains(name));
    let group_vars = files::vars(
        &base.join("group_vars"),
        implicit_groups.iter().chain(others),
        &mut paths,
        &mut errors,
    );
    let host_vars = files::vars(
        &base.join("host_vars"),
        tree.hosts.keys(),
        &mut paths,
        &mut errors,
    );
    let servers = resolve_servers(&tree, &group_vars, &host_vars, &mut errors);
    if errors.is_empty() {
        return Ok(Inventory {
            servers,
            origin: root.to_owned(),
            files: paths,
        });
    }
    errors.sort();
    errors.dedup();
    Err(errors)
}

/// Resolves each host's variables and rejects duplicate addresses.
fn resolve_servers(
    tree: &GroupTree,
    group_vars: &BTreeMap<String, Vars>,
    host_vars: &BTreeMap<String, Vars>,
    errors: &mut Errors,
) -> BTreeMap<ServerName, Server> {
    let mut resolver = VarResolver::new(tree, group_vars, errors);
    let mut servers = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    for (name, host) in &tree.hosts {
        let name: ServerName = match name.parse() {
            Ok(name) => name,
            Err(error) => {
                errors.push(InventoryError::from_diagnostic(&host.at, error));
                continue;
            }
        };
        let vars = resolver.resolve(host, host_vars.get(name.as_str()));
        // Invalid values were already reported where they are defined.
        let server = vars.to_server(name.clone(), host.at.location(), &mut Vec::new());
        for (address, key) in server_addresses(&server) {
            let location = vars
                .location(key)
                .unwrap_or_else(|| server.location.clone());
            if let Some((other, first)) =
                addresses.insert(address.clone(), (name.clone(), location.clone()))
            {
                errors.push(InventoryError {
                    location,
                    message: format!(
                        "servers `{other}` and `{name}` have the same address `{address}`"
                    ),
                    hint: format!("first used at {first}; list each machine only once"),
                });
            }
        }
        servers.insert(name, server);
    }
    servers
}

/// Returns the server's SSH address and explicit node IP, each with the variable that sets it.
fn server_addresses(server: &Server) -> impl Iterator<Item = (String, &'static str)> {
    let access = &server.access;
    let ssh = format!(
        "{}:{}",
        access.host.to_ascii_lowercase(),
        access.port.unwrap_or(22)
    );
    let node = server
        .node_address
        .map(|address| (address.to_string(), "pooldeck_address"));
    std::iter::once((ssh, "ansible_host")).chain(node)
}

/// Returns the candidate closest to `text` if it is similar enough for a "did you mean" hint.
pub fn nearest<'a>(text: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|candidate| (strsim::levenshtein(text, candidate), candidate))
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
        assert_eq!(nearest("", candidates), None);
    }
}
