//! `pooldeck inventory`: validates and exports the inventory.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::{ExportFormat, HostsCommand, InventoryCommand},
    format::{gib, or_empty},
    host_keys, open,
    table::{Align, table},
};
use crate::{
    inventory,
    inventory::{enable, export},
    model::{Fleet, FleetId, Server, ServerName, ServerState, plural::count, server_state},
    status::{OnboardingRow, Readiness, onboarding_rows},
    store::snapshot::Snapshot,
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &InventoryCommand) -> CliResult {
    match command {
        InventoryCommand::Check => check(ctx),
        InventoryCommand::Offer { names } => enable(ctx, names),
        InventoryCommand::Hosts {
            verb: HostsCommand::ImportKeys { file },
        } => host_keys::import(ctx, file),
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

/// Lists which servers can be enabled, or prints the YAML that enables `names`. Writes no file.
pub fn enable(ctx: &mut CliContext<'_>, names: &[ServerName]) -> CliResult {
    let status = open::world(ctx)?;
    let all = onboarding_rows(&status, ctx.now());
    if !names.is_empty() {
        return print_enable_yaml(ctx, &all, names);
    }
    if ctx.json() {
        let servers: Vec<Value> = all.iter().map(candidate_document).collect();
        ctx.print_json(&json!({ "servers": servers }))?;
        return Ok(CliExit::Success);
    }
    let heading = [
        ("SERVER", Align::Left),
        ("CPUs", Align::Right),
        ("GiB", Align::Right),
        ("SSH", Align::Left),
        ("SUDO", Align::Left),
        ("OFFER", Align::Left),
        ("FOUND ON IT", Align::Left),
    ];
    let cells = |it: &OnboardingRow| {
        [
            it.name.to_string(),
            or_empty(it.capacity.map(|capacity| capacity.cores)),
            or_empty(it.capacity.map(|capacity| gib(capacity.memory))),
            it.ssh.to_owned(),
            it.sudo.to_owned(),
            it.readiness.label().to_owned(),
            it.findings.clone(),
        ]
    };
    let rows: Vec<[String; 7]> = all.iter().map(cells).collect();
    ctx.print_all(table(heading, &rows))
}

fn candidate_document(it: &OnboardingRow) -> Value {
    json!({
        "name": it.name,
        "capacity": it.capacity.map(super::json::capacity),
        "ssh": it.ssh,
        "sudo": it.sudo,
        "offer": it.readiness.label(),
        "found": it.findings,
    })
}

fn print_enable_yaml(
    ctx: &mut CliContext<'_>,
    all: &[OnboardingRow],
    names: &[ServerName],
) -> CliResult {
    for name in names {
        let found = all.iter().find(|it| it.name == *name);
        let Some(it) = found else {
            return Err(CliError::Failed(format!(
                "there is no server `{name}`\nhint: `pooldeck server list` shows every server"
            )));
        };
        if !matches!(it.readiness, Readiness::Ready | Readiness::Enabled) {
            return Err(CliError::Failed(format!(
                "`{name}` cannot be offered now: {}; ssh {}, sudo {}; found on it: {}\nhint: `pooldeck server show {name}` says what to do",
                it.readiness.label(),
                it.ssh,
                it.sudo,
                it.findings
            )));
        }
    }
    let names: BTreeSet<ServerName> = names.iter().cloned().collect();
    if let Some(path) = open::inventory_place(ctx) {
        enable::generate(&path, &names).map_err(|error| CliError::Failed(error.to_string()))?;
    }
    ctx.print_all([enable::render(&names).trim_end()])
}
