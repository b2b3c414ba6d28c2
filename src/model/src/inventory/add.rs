//! Works out how to add servers to an inventory. Writing the result is up to the caller.
//!
//! Only the file that `init` wrote is edited. Any other belongs to the operator's Ansible project,
//! where the choice of a group decides which playbooks run on a host.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use super::{
    Environment, Inventory, InventoryError, NewHost, enable,
    files::{self, FileFormat},
    init, read_with,
    servers::DEFAULT_SSH_PORT,
    yaml,
};
use crate::{Diagnostic, ErrorKind, FileLocation, ServerName, hint::Words};

/// The lines that add servers to an inventory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addition {
    /// The node names of the new servers.
    pub servers: Vec<ServerName>,
    /// The file that the lines belong in, or the inventory if it has no file that lists hosts.
    pub file: PathBuf,
    pub lines: String,
    pub method: Method,
}

/// How the lines of an [`Addition`] get into the inventory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Method {
    /// pooldeck replaces the `previous` contents of the file with `text`, which is validated.
    Edit { previous: String, text: String },
    /// The operator adds them; contains the instruction.
    Manual(String),
}

/// Returns how to add `hosts` to the `current` inventory.
///
/// # Errors
/// If a name or an address is already in use, or the edited inventory would be invalid.
pub fn generate(
    current: &Inventory,
    env: &Environment,
    hosts: &[NewHost],
) -> Result<Addition, Diagnostic> {
    reject_duplicates(current, hosts)?;

    // Ansible evaluates templates only for the hosts on disk, so an edit could not be validated.
    if current.needs_ansible {
        return Ok(manual(current, hosts));
    }

    for file in &current.files {
        if let Ok(previous) = fs::read_to_string(file)
            && let Some(text) = init::extend(&previous, hosts)
            && yaml::parse(&file.as_path().into(), &text).is_ok()
        {
            validate(current, env, file, hosts)?;
            return Ok(Addition {
                servers: node_names(hosts),
                file: file.clone(),
                lines: init::entries(hosts),
                method: Method::Edit { previous, text },
            });
        }
    }
    Ok(manual(current, hosts))
}

/// Returns what to do once `servers` are in the inventory.
pub fn next_steps(servers: &[ServerName]) -> [String; 2] {
    let names = Words::new(servers);
    [
        format!(
            "if ssh does not know the host keys, run {}",
            shell!("pooldeck server trust {}", names)
        ),
        format!(
            "test the connections with {}",
            shell!("pooldeck server check {}", names)
        ),
    ]
}

fn node_names(hosts: &[NewHost]) -> Vec<ServerName> {
    hosts
        .iter()
        .map(|host| ServerName::derive(&host.name))
        .collect()
}

/// Rejects a host whose name or address is in use. Loading the result would not: it merges hosts
/// of the same name, and tolerates the same address on servers that are not enabled.
fn reject_duplicates(current: &Inventory, hosts: &[NewHost]) -> Result<(), Diagnostic> {
    let endpoint =
        |host: &str, port: Option<u16>| (host.to_lowercase(), port.unwrap_or(DEFAULT_SSH_PORT));

    // Both map to a description of the host that has the name or address.
    let mut names = BTreeMap::new();
    let mut endpoints = BTreeMap::new();
    for name in &current.skipped {
        names.insert(
            ServerName::derive(name),
            format!("`{name}`, which is skipped because of a fault"),
        );
    }
    for server in current.servers.values() {
        let owner = format!("`{}` at {}", server.inventory_name(), server.location);
        // A network behind a bastion may use the same addresses.
        if server.access.proxy().is_none() {
            endpoints.insert(
                endpoint(&server.access.host, server.access.port),
                owner.clone(),
            );
        }
        names.insert(server.name.clone(), owner);
    }

    for host in hosts {
        let name = format!("`{}`", host.name);
        let cause = if let Some(owner) = names.insert(ServerName::derive(&host.name), name.clone())
        {
            format!("its name is already used by {owner}")
        } else if let Some(owner) =
            endpoints.insert(endpoint(&host.address, host.port), name.clone())
        {
            format!("its address is already used by {owner}")
        } else {
            continue;
        };

        let message = format!("cannot add {name}; nothing was changed");
        return Err(Diagnostic::new(ErrorKind::Conflict, message)
            .with_cause(cause)
            .with_hint("list each machine once; to change a server, edit its entry"));
    }
    Ok(())
}

/// Checks that the inventory loads with `hosts` and the variables that they inherit, and that it
/// then has all of the old and new servers.
fn validate(
    current: &Inventory,
    env: &Environment,
    file: &Path,
    hosts: &[NewHost],
) -> Result<(), Diagnostic> {
    let mut faults: Vec<InventoryError> =
        match read_with(&current.origin, env, Some((file, &init::render(hosts)))) {
            Ok(updated) if updated.servers.len() == current.servers.len() + hosts.len() => {
                return Ok(());
            }
            Ok(updated) => updated.warnings,
            Err(errors) => errors,
        };
    faults.retain(|fault| !current.warnings.contains(fault));

    // The positions are omitted, because some refer to lines that have not been written.
    let causes: Vec<_> = faults.into_iter().map(|fault| fault.message).collect();
    Err(Diagnostic::invalid_input(
        "the inventory would become invalid; nothing was changed",
        "correct the hosts, or the variables that they get from `group_vars` and `host_vars`",
    )
    .with_cause(causes.join("\n")))
}

/// Renders `hosts` for the operator to add, in the format of the file that lists the most servers.
fn manual(current: &Inventory, hosts: &[NewHost]) -> Addition {
    let example = typical_location(current);
    let file = example.map_or(&current.origin, |location| &location.file);
    let shown = file.display();

    let (lines, instruction) = match files::format_of(file) {
        Some(FileFormat::Yaml) => {
            let indent = example.map_or(init::HOST_INDENT, |location| {
                location.column.saturating_sub(1) as usize
            });
            (
                hosts.iter().map(|host| host.yaml(indent)).collect(),
                format!("add these lines to {shown}, below the `hosts:` of a group"),
            )
        }
        Some(FileFormat::Ini) => (
            hosts.iter().map(NewHost::ini).collect(),
            format!("add these lines to {shown}, at the top or below a `[GROUP]`"),
        ),
        Some(FileFormat::Json) => (
            hosts.iter().map(NewHost::json).collect(),
            format!("add these lines to {shown}, at the start of a group's `hosts`"),
        ),
        Some(FileFormat::Toml) => (
            hosts.iter().map(NewHost::toml).collect(),
            format!("add these lines to the end of {shown}"),
        ),
        None => (
            init::render(hosts),
            format!(
                "add the servers to the source of {shown}, or save these lines as another YAML file of the inventory"
            ),
        ),
    };

    Addition {
        servers: node_names(hosts),
        file: file.clone(),
        lines,
        method: Method::Manual(instruction),
    }
}

/// Returns the position of a host in the operator's file that lists the most servers.
fn typical_location(current: &Inventory) -> Option<&FileLocation> {
    let mut by_file = BTreeMap::<&Path, Vec<&FileLocation>>::new();
    for server in current.servers.values() {
        let location = &server.location;
        if !enable::is_generated(&location.file) {
            by_file.entry(&location.file).or_default().push(location);
        }
    }
    by_file.into_values().max_by_key(Vec::len)?.pop()
}
