//! `pooldeck inventory`: validates and exports the inventory.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    super::{
        CliResult, CliExit, CliError, CliContext,
        args::{ExportFormat, HostsCommand, InventoryCommand},
        open,
    },
    keys, offer,
};
use crate::{
    fleet::{
        Fleet, FleetId, Server, ServerName, ServerState,
        inventory::{self, export},
        server_state,
        words::count,
    },
    store::snapshot::Snapshot,
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &InventoryCommand) -> CliResult {
    match command {
        InventoryCommand::Check => check(ctx),
        InventoryCommand::Offer { names } => offer::enable(ctx, names),
        InventoryCommand::Hosts {
            verb: HostsCommand::ImportKeys { file },
        } => keys::import(ctx, file),
        InventoryCommand::Export {
            format: ExportFormat::Ansible,
            list,
            host,
        } => export_ansible(ctx, *list, host.as_ref()),
    }
}

fn check(ctx: &mut CliContext<'_>) -> CliResult {
    let loaded = open::inventory(ctx)?;
    if ctx.json() {
        let servers: Vec<Value> = loaded.servers.values().map(server_document).collect();
        ctx.print_json(&json!({
            "origin": loaded.origin,
            "files": loaded.files,
            "servers": servers,
        }))?;
        return Ok(CliExit::Success);
    }
    let enabled = loaded
        .servers
        .values()
        .filter(|server| server.enabled)
        .count();
    ctx.print(format!(
        "{}: {}, {enabled} offered, in {}; no problem",
        loaded.origin.display(),
        count(loaded.servers.len(), "server"),
        count(loaded.files.len(), "file")
    ))?;
    for file in inventory::ignored_files(&loaded.origin, &loaded.files) {
        let file = file.display();
        ctx.print(format!(
            "`{file}` is not read: it is encrypted, or no YAML\nhint: a `pooldeck_use: false` in it would not count; write what begins with `pooldeck_` into a plain file"
        ))?;
    }
    if enabled == 0 {
        ctx.print("hint: only a server with `pooldeck_use: true` is ever a candidate")?;
    }
    Ok(CliExit::Success)
}

fn server_document(server: &Server) -> Value {
    let mut fleet = Fleet::empty(FleetId(String::new()));
    fleet.servers.insert(server.name.clone(), server.clone());
    json!({
        "name": server.name,
        "place": server.location.to_string(),
        "variables": export::host(&fleet, &server.name),
    })
}

fn export_ansible(ctx: &mut CliContext<'_>, list: bool, host: Option<&ServerName>) -> CliResult {
    let (fleet, spare) = fleet_for_export(ctx)?;
    if let Some(name) = host {
        // Ansible also asks about hosts from other inventories and expects an empty object.
        let vars = export::host(&fleet, name).unwrap_or_else(|| json!({}));
        ctx.print_json(&vars)?;
    } else if list || ctx.json() {
        ctx.print_json(&export::list(&fleet, &spare))?;
    } else {
        ctx.print(export::yaml(&fleet, &spare).trim_end())?;
    }
    Ok(CliExit::Success)
}

/// Returns the fleet and its spare servers. Reads the inventory if no captain has loaded it yet.
fn fleet_for_export(ctx: &mut CliContext<'_>) -> Result<(Fleet, BTreeSet<ServerName>), CliError> {
    let opened = open::store(ctx)?;
    let Snapshot {
        mut fleet,
        observed,
        ..
    } = Snapshot::read(opened.store.as_ref())?;
    if fleet.servers.is_empty() {
        fleet.servers = open::inventory(ctx)?.servers;
    }
    let now = ctx.now();
    let is_spare = |name: &&ServerName| {
        server_state(&fleet, observed.servers.get(*name), name, now) == ServerState::Spare
    };
    let spare = fleet.servers.keys().filter(is_spare).cloned().collect();
    Ok((fleet, spare))
}
