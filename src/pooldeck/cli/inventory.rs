//! `pooldeck inventory`: validates and exports the inventory. Never modifies its files.

use std::{collections::BTreeSet, env};

use pooldeck_model::{
    Diagnostic, ErrorKind, Server, ServerName, ServerState,
    inventory::{self, Environment, enable, export, salt},
    server_state, shell,
    text::plural::count,
};
use pooldeck_state::store::snapshot::Snapshot;
use pooldeck_status::onboarding_rows;

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::{ExportFormat, InventoryCommand},
    host_keys, session,
    table::{
        Align::{Left, Right},
        gib, or_dash, table,
    },
};
use crate::json::{CandidateListJson, InventoryJson};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &InventoryCommand) -> CliResult {
    match command {
        InventoryCommand::Check => check(ctx),
        InventoryCommand::Enable { names } if names.is_empty() => list_candidates(ctx),
        InventoryCommand::Enable { names } => print_enable_yaml(ctx, names),
        InventoryCommand::ImportHostKeys { file } => host_keys::import(ctx, file),
        InventoryCommand::Export { format, list, host } => {
            export_fleet(ctx, *format, *list, host.as_ref())
        }
    }
}

fn check(ctx: &mut CliContext<'_>) -> CliResult {
    let mut loaded = session::inventory(ctx)?;
    let unused = inventory::unused_files(
        &loaded.origin,
        &Environment::current(),
        &env::current_dir()?,
    );
    loaded.warnings.extend(unused);

    for warning in &loaded.warnings {
        ctx.warn(Diagnostic::from(warning.clone()))?;
    }
    if !loaded.skipped.is_empty() {
        ctx.warn(format!(
            "skipped because of the faults above: {}",
            loaded.skipped.join(", ")
        ))?;
    }

    if ctx.flags.json {
        return ctx.print_json(&InventoryJson::from(&loaded));
    }

    let enabled = loaded
        .servers
        .values()
        .filter(|server| server.enabled)
        .count();
    ctx.print(format!(
        "{} is valid: {} ({enabled} enabled) in {}",
        loaded.origin.display(),
        count(loaded.servers.len(), "server"),
        count(loaded.files.len(), "file")
    ))?;
    for (name, server) in &loaded.servers {
        if let Some(host) = &server.inventory_name {
            ctx.print(format!("{host} has the node name {name}"))?;
        }
    }

    if enabled == 0 {
        ctx.hint("set `pooldeck_use: true` on the servers that pools may use")?;
    }
    Ok(CliExit::Success)
}

/// Lists each server with what keeps it from being enabled, if anything.
fn list_candidates(ctx: &mut CliContext<'_>) -> CliResult {
    let rows = onboarding_rows(&session::status(ctx)?, ctx.now());
    if ctx.flags.json {
        let servers = rows.iter().map(Into::into).collect();
        return ctx.print_json(&CandidateListJson { servers });
    }

    let heading = [
        ("SERVER", Left),
        ("CORES", Right),
        ("GiB", Right),
        ("SSH", Left),
        ("SUDO", Left),
        ("STATUS", Left),
        ("FINDINGS", Left),
    ];
    let cells = rows.iter().map(|row| {
        [
            row.name.to_string(),
            or_dash(row.capacity.map(|capacity| capacity.cores)),
            or_dash(row.capacity.map(|capacity| gib(capacity.memory))),
            row.ssh.to_owned(),
            row.sudo.to_owned(),
            row.readiness.label().to_owned(),
            row.findings.clone(),
        ]
    });
    ctx.print_all(table(heading, &cells.collect::<Vec<_>>()))
}

/// Prints the inventory YAML that enables `names`. Fails if one of them is not ready for that.
fn print_enable_yaml(ctx: &mut CliContext<'_>, names: &[ServerName]) -> CliResult {
    let status = session::status(ctx)?;
    let rows = onboarding_rows(&status, ctx.now());

    for name in names {
        let row = rows
            .iter()
            .find(|row| row.name == *name)
            .ok_or_else(|| CliError::not_found("server", name))?;
        if !row.readiness.allows_enabling() {
            let message = format!("cannot enable {name}: {}", row.readiness.label());
            let error = Diagnostic::new(ErrorKind::FailedPrecondition, message)
                .with_cause(format!(
                    "{} (SSH: {}, sudo: {})",
                    row.findings, row.ssh, row.sudo
                ))
                .with_hint(format!("see {}", shell!("pooldeck server show {}", name)));
            return Err(error.into());
        }
    }

    let names: BTreeSet<_> = names.iter().cloned().collect();
    if let Some(path) = session::inventory_path(ctx) {
        // Fails if the existing inventory would override the new file.
        let generated = enable::generate(&path, &Environment::current(), &names)?;
        ctx.hint(format!("save this as {}", generated.file.display()))?;
        return ctx.print_all([generated.text.trim_end()]);
    }

    let servers = names
        .iter()
        .filter_map(|name| status.snapshot.fleet.servers.get(name));
    ctx.print_all([enable::render(servers.map(Server::inventory_name)).trim_end()])
}

/// Points to `inventory check` if the captain skipped hosts or settings.
pub(super) fn mention_warnings(ctx: &mut CliContext<'_>, snapshot: &Snapshot) -> CliResult<()> {
    match snapshot.inventory.warnings {
        0 => Ok(()),
        n => ctx.hint(format!(
            "the inventory has {}; see `pooldeck inventory check`",
            count(n, "warning")
        )),
    }
}

/// Prints the fleet as an Ansible inventory or a salt-ssh roster.
///
/// `list` and `host` are the two queries that Ansible sends to a dynamic inventory script.
fn export_fleet(
    ctx: &mut CliContext<'_>,
    format: ExportFormat,
    list: bool,
    host: Option<&ServerName>,
) -> CliResult {
    if format == ExportFormat::SaltRoster && (list || host.is_some()) {
        return Err(CliError::usage(
            "`--list` and `--host` apply only to Ansible inventories",
            "for a roster in JSON, use `-o json`",
        ));
    }

    let Snapshot {
        mut fleet,
        observed,
        ..
    } = session::open(ctx)?.snapshot()?;
    if fleet.servers.is_empty() {
        // No captain has loaded the inventory yet.
        fleet.servers = session::inventory(ctx)?.servers;
    }

    session::load_ssh_options(ctx, &fleet)?;
    for (name, server) in &fleet.servers {
        if let Err(error) = server.access.option_arguments(None) {
            ctx.warn(error.context(format!("exporting {name} without its SSH options")))?;
        }
    }

    if format == ExportFormat::SaltRoster {
        if ctx.flags.json {
            return ctx.print_json(&salt::roster(&fleet));
        }
        return ctx.print_all([salt::yaml(&fleet)]);
    }

    if let Some(name) = host {
        // Ansible also asks about hosts from other inventories and expects an empty object.
        return ctx.print_json(
            &export::host(&fleet, name).unwrap_or_else(|| serde_json::Map::new().into()),
        );
    }

    let now = ctx.now();
    let spare = fleet
        .servers
        .keys()
        .filter(|name| {
            server_state(&fleet, observed.servers.get(*name), name, now) == ServerState::Spare
        })
        .cloned()
        .collect();
    if list || ctx.flags.json {
        return ctx.print_json(&export::list(&fleet, &spare));
    }
    ctx.print_all([export::yaml(&fleet, &spare).trim_end()])
}
