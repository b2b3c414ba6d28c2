//! `pooldeck init`: writes a first inventory. It never replaces or shadows an existing one.

use std::{fs, io, path::Path};

use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    inventory::{self, NewHost},
    text::plural::count,
};
use pooldeck_state::store::atomic_write::{self, WriteOptions};

use super::{CliContext, CliError, CliExit, CliResult, args::HostArgs, session};
use crate::json::InventoryJson;

/// Writes an inventory of the hosts, and prints the next steps.
pub fn init(ctx: &mut CliContext<'_>, args: &HostArgs) -> CliResult {
    ctx.require_writable()?;
    let enable = !args.disabled;
    let hosts = NewHost::parse_all(&args.hosts, enable).map_err(CliError::Usage)?;
    let text = inventory::init::render(&hosts);
    session::require_local(ctx)?;

    let root = session::inventory_path(ctx).unwrap_or_else(|| "inventory".into());
    if root.exists() && !is_empty_directory(&root) {
        return Err(CliError::failed(
            ErrorKind::Conflict,
            format!("an inventory already exists at {}", root.display()),
            "add the servers with `pooldeck server add HOST...`, or choose a new path with `--inventory`",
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

    let names: Vec<_> = loaded.servers.into_keys().collect();
    print_next_steps(ctx, &names, enable)
}

/// Prints what to do with servers that are new in the inventory.
pub(super) fn print_next_steps(
    ctx: &mut CliContext<'_>,
    servers: &[ServerName],
    enable: bool,
) -> CliResult {
    for step in inventory::add::next_steps(servers) {
        ctx.hint(step)?;
    }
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
