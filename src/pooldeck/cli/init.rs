//! `pooldeck init`: writes a first inventory. It never replaces or shadows an existing one.

use std::{fs, io, path::Path};

use pooldeck_model::{Diagnostic, ErrorKind, ServerName, inventory, text::plural::count};
use pooldeck_state::store::atomic_write::{self, WriteOptions};

use super::{CliContext, CliError, CliExit, CliResult, session};
use crate::json::InventoryJson;

/// Writes an inventory of `hosts`, and prints the next steps. `enable` lets pools use the servers.
pub fn init(ctx: &mut CliContext<'_>, hosts: &[String], enable: bool) -> CliResult {
    ctx.require_writable()?;
    let text = inventory::init::render(hosts, enable).map_err(CliError::Usage)?;
    session::require_local(ctx)?;

    let root = session::inventory_path(ctx).unwrap_or_else(|| "inventory".into());
    if root.exists() && !is_empty_directory(&root) {
        return Err(CliError::failed(
            ErrorKind::Conflict,
            format!("an inventory already exists at {}", root.display()),
            "add the servers to it, or choose a new path with `--inventory`",
        ));
    }
    validate(&text)?;

    let is_file = root
        .extension()
        .is_some_and(|extension| extension == "yaml" || extension == "yml");
    let file = if is_file {
        root
    } else {
        root.join("hosts.yaml")
    };
    write(&file, &text).map_err(|error| {
        Diagnostic::new(ErrorKind::Io, format!("failed to write {}", file.display()))
            .with_cause(error)
    })?;

    let loaded = session::inventory(ctx)?;
    if ctx.flags.json {
        return ctx.print_json(&InventoryJson::from(&loaded));
    }

    let servers = count(loaded.servers.len(), "server");
    let state = if enable { "enabled" } else { "not enabled" };
    ctx.print(format!("wrote {}: {servers}, {state}", file.display()))?;

    let names: Vec<_> = loaded.servers.keys().map(ServerName::as_str).collect();
    ctx.hint(format!(
        "if ssh does not know their host keys, run `pooldeck server trust {}`",
        names.join(" ")
    ))?;
    ctx.hint("test the connections with `pooldeck server check`")?;
    if !enable {
        ctx.hint("see which servers can be enabled with `pooldeck inventory enable`")?;
    }
    Ok(CliExit::Success)
}

fn is_empty_directory(path: &Path) -> bool {
    path.read_dir()
        .is_ok_and(|mut entries| entries.next().is_none())
}

/// Rejects hosts that share a node name or an address.
fn validate(text: &str) -> CliResult<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("hosts.yaml");
    fs::write(&file, text)?;

    let faults = match inventory::read(&file) {
        Ok(loaded) => loaded.warnings,
        Err(errors) => errors,
    };
    match faults.into_iter().find(|fault| fault.location.file == file) {
        Some(fault) => Err(CliError::usage(
            fault.message,
            "give each server its own name and address",
        )),
        None => Ok(()),
    }
}

fn write(file: &Path, text: &str) -> io::Result<()> {
    if let Some(directory) = file.parent() {
        fs::create_dir_all(directory)?;
    }

    let options = WriteOptions {
        mode: 0o644,
        group: None,
        overwrite: false,
        sync: true,
    };
    atomic_write::write(file, text.as_bytes(), options)
}
