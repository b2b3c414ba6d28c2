//! `pooldeck server`: inspects, probes and maintains servers.

use serde_json::{Value, json};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::ServerCommand,
    autostart, confirm, detail,
    format::{age, gib, or_empty},
    freshness, host_keys, open, submit,
    submit::CommandReceipt,
    table::{Align, table},
};
use crate::{
    model::{Facts, Note, Server, ServerName, ServerState},
    plan::{Clean, Maintain, Request, Return},
    status::ServerRow,
    store::{metadata::MetadataUpdate, record::CommandKind},
};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &ServerCommand) -> CliResult {
    match command {
        ServerCommand::List => list(ctx),
        ServerCommand::Show { name } => show(ctx, name),
        ServerCommand::Check { names } => check(ctx, names),
        ServerCommand::Clean { name } => {
            let server = name.clone();
            confirm::request(ctx, &Request::Clean(Clean { server }))
        }
        ServerCommand::Trust { names } => host_keys::trust(ctx, names),
        ServerCommand::Forget { name } => forget(ctx, name),
        ServerCommand::Maintain {
            name,
            until,
            reason,
        } => start_maintenance(ctx, name, until, reason),
        ServerCommand::Return { name } => end_maintenance(ctx, name),
    }
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let status = open::world(ctx)?;
    if ctx.json() {
        let servers: Vec<Value> = status.servers.iter().map(row_document).collect();
        ctx.print_json(&json!({ "servers": servers }))?;
        return Ok(CliExit::Success);
    }
    rows(ctx, status.servers.iter())
}

pub fn rows<'r>(ctx: &mut CliContext<'_>, rows: impl Iterator<Item = &'r ServerRow>) -> CliResult {
    let now = ctx.now();
    let cells = |row: &ServerRow| {
        [
            row.name.to_string(),
            match &row.pool {
                Some(pool) => pool.to_string(),
                None if row.is_spare() => "spare".to_owned(),
                None => String::new(),
            },
            or_empty(row.role),
            row.condition.to_string(),
            or_empty(row.capacity.map(|capacity| capacity.cores)),
            or_empty(row.load.map(|load| format!("{load:.1}"))),
            or_empty(row.capacity.map(|capacity| gib(capacity.memory))),
            or_empty(row.memory_used.map(gib)),
            or_empty(row.zone.as_ref()),
            row.os.clone(),
            or_empty(row.last_seen.map(|seen| age(seen, now))),
        ]
    };
    let heading = [
        ("SERVER", Align::Left),
        ("POOL", Align::Left),
        ("ROLE", Align::Left),
        ("STATE", Align::Left),
        ("CPUs", Align::Right),
        ("LOAD", Align::Right),
        ("GiB", Align::Right),
        ("USED", Align::Right),
        ("ZONE", Align::Left),
        ("OS", Align::Left),
        ("AGE", Align::Right),
    ];
    let rows: Vec<[String; 11]> = rows.map(cells).collect();
    ctx.print_all(table(heading, &rows))
}

fn show(ctx: &mut CliContext<'_>, name: &ServerName) -> CliResult {
    let status = open::world(ctx)?;
    let row = status.server(name).ok_or_else(|| not_found(name))?;
    let fleet = &status.snapshot.fleet;
    let seen = status.snapshot.observed.servers.get(name);
    let facts = seen.and_then(|seen| seen.facts.as_ref());
    if ctx.json() {
        let mut value = row_document(row);
        value["trouble"] = json!(seen.and_then(|seen| seen.error.as_ref()));
        value["host_key"] = json!(seen.and_then(|seen| seen.host_key.as_ref()));
        value["facts"] = json!(facts.map(facts_document));
        value["place"] = json!(
            fleet
                .servers
                .get(name)
                .map(|server| server.location.to_string())
        );
        detail::server_document(&mut value, &status, row);
        ctx.print_json(&value)?;
        return Ok(CliExit::Success);
    }
    ctx.print(format!("{name}  {}", row.state))?;
    if let Some(it) = row.maintenance.as_ref().filter(|_| row.pool.is_some()) {
        let note = &it.note;
        ctx.print(format!("maintenance until {}: {}", note.until, note.reason))?;
    }
    if let Some(trouble) = seen.and_then(|seen| seen.error.as_ref()) {
        let since = age(trouble.since, ctx.now());
        ctx.print(format!("{}, since {since}", trouble.message()))?;
        ctx.print_all(trouble.hint().map(|hint| format!("hint: {hint}\n")))?;
    }
    if let Some(server) = fleet.servers.get(name) {
        ctx.print_all(reached(server))?;
    }
    let now = ctx.now();
    ctx.print_all(detail::server_lines(&status, row, now))?;
    match facts {
        Some(facts) => ctx.print_all(found(facts)),
        None => ctx.print_all(["it was never seen\nhint: `pooldeck server check` looks at it now"]),
    }
}

fn reached(server: &Server) -> Vec<String> {
    let access = &server.access;
    let user = access.user.as_ref().map(|user| format!("{user}@"));
    let port = access.port.map(|port| format!(":{port}"));
    let sudo = if access.sudo { ", with sudo" } else { "" };
    vec![
        line(
            "reached at",
            format!("{}{}{}{sudo}", or_empty(user), access.host, or_empty(port)),
        ),
        line("stands at", server.location.to_string()),
        line("zone", or_empty(server.zone.as_ref())),
    ]
}

fn found(facts: &Facts) -> Vec<String> {
    let none_or = |list: &[String]| list.join(", ");
    vec![
        line("machine", or_empty(facts.machine.as_ref())),
        line(
            "CPUs",
            format!("{} in {} sockets", facts.capacity.cores, facts.sockets),
        ),
        line("memory", facts.capacity.memory.to_string()),
        line(
            "disk",
            format!("{} free of {}", facts.disk_free, facts.disk_total),
        ),
        line(
            "system",
            format!("{}, Linux {}, {}", facts.os, facts.kernel, facts.arch),
        ),
        line("addresses", none_or(&facts.addresses)),
        line("containerd", or_empty(facts.containerd.as_ref())),
        line("kubelet", or_empty(facts.kubelet.as_ref())),
        line("listens", none_or(&facts.listeners)),
        line("Kubernetes", none_or(&facts.kubernetes)),
        line(
            "claim",
            or_empty(facts.claim.as_ref().map(|claim| {
                format!(
                    "{}, pool {}, run {}",
                    claim.describe(),
                    claim.pool,
                    claim.run
                )
            })),
        ),
    ]
}

fn line(what: &str, value: impl AsRef<str>) -> String {
    let value = value.as_ref();
    format!("  {what:12}{}", if value.is_empty() { "-" } else { value })
}

fn check(ctx: &mut CliContext<'_>, names: &[ServerName]) -> CliResult {
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    let started = autostart::captain(ctx, &opened)?;
    freshness::wait(ctx, &opened, started)?;
    let known = open::read(ctx, &opened)?;
    if let Some(name) = names.iter().find(|name| known.server(name).is_none()) {
        return Err(not_found(name));
    }
    let since = ctx.now();
    if let CommandReceipt::Done(text) =
        submit::submit(ctx, &opened, CommandKind::Check(names.to_vec()))?
    {
        ctx.note(text)?;
    }
    let status = open::read_since(ctx, &opened, names, since)?;
    let is_asked = |row: &&ServerRow| names.is_empty() || names.contains(&row.name);
    let asked: Vec<&ServerRow> = status.servers.iter().filter(is_asked).collect();
    if ctx.json() {
        let servers: Vec<Value> = asked.iter().map(|row| row_document(row)).collect();
        ctx.print_json(&json!({ "servers": servers }))?;
    } else {
        rows(ctx, asked.iter().copied())?;
    }
    let troubled = asked.iter().any(|row| {
        let out = names.is_empty() && (row.in_maintenance() || row.state == ServerState::Disabled);
        let seen = status.snapshot.observed.servers.get(&row.name);
        !out && seen.is_none_or(|seen| seen.error.is_some() || seen.last_seen.is_none())
    });
    Ok(if troubled {
        CliExit::Failure
    } else {
        CliExit::Success
    })
}

fn forget(ctx: &mut CliContext<'_>, name: &ServerName) -> CliResult {
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    autostart::captain(ctx, &opened)?;
    confirm::yes(
        ctx,
        &format!(
            "this forgets the machine that was {name}; the one that has its name now takes its place"
        ),
    )?;
    match submit::submit(ctx, &opened, CommandKind::Forget(name.clone()))? {
        CommandReceipt::Done(text) => ctx.done(text),
        CommandReceipt::Run(run) => ctx.done(format!("run {run} does it")),
    }
}

pub(super) fn not_found(name: &ServerName) -> CliError {
    CliError::Failed(format!(
        "there is no server `{name}`\nhint: `pooldeck server list` shows every server"
    ))
}

pub fn row_document(row: &ServerRow) -> Value {
    json!({
        "name": row.name,
        "pool": row.pool,
        "role": row.role,
        "state": row.condition.label(),
        "standing": row.state.label(),
        "why": row.state.reason(),
        "capacity": row.capacity.map(super::json::capacity),
        "load": row.load,
        "memory_used_bytes": row.memory_used,
        "zone": row.zone,
        "os": row.os,
        "seen": row.last_seen,
        "since": row.since,
        "maintenance": row.maintenance.as_ref().map(|it| &it.note),
    })
}

fn facts_document(facts: &Facts) -> Value {
    json!({
        "hostname": facts.hostname,
        "machine": facts.machine,
        "capacity": super::json::capacity(facts.capacity),
        "sockets": facts.sockets,
        "disk_total_bytes": facts.disk_total,
        "disk_free_bytes": facts.disk_free,
        "os": facts.os,
        "kernel": facts.kernel,
        "arch": facts.arch,
        "clock_ahead_seconds": facts.clock_ahead,
        "swap_bytes": facts.swap,
        "addresses": facts.addresses,
        "routes": facts.routes,
        "containerd": facts.containerd,
        "kubelet": facts.kubelet,
        "listeners": facts.listeners,
        "containers": facts.containers,
        "kubernetes": facts.kubernetes,
        "cluster": facts.cluster,
        "claim": facts.claim,
        "reboot_required": facts.reboot_required,
    })
}

pub(super) fn start_maintenance(
    ctx: &mut CliContext<'_>,
    name: &ServerName,
    until: &str,
    reason: &str,
) -> CliResult {
    let until = ctx.until(until)?;
    let note = Note::new("", ctx.now(), until, reason)
        .map_err(|error| CliError::Usage(error.to_string()))?;
    let (server, reason) = (name.clone(), note.reason);
    let row = current_row(ctx, name)?;
    let set_aside = row.maintenance.is_some_and(|it| it.run.is_some());
    match row.pool.filter(|_| !set_aside) {
        Some(pool) => {
            let wish = Maintain {
                pool,
                server,
                until,
                reason,
            };
            confirm::request(ctx, &Request::Maintain(wish))
        }
        None => record_update(
            ctx,
            MetadataUpdate::Maintain {
                server,
                until,
                reason,
            },
        ),
    }
}

pub(super) fn end_maintenance(ctx: &mut CliContext<'_>, name: &ServerName) -> CliResult {
    let server = name.clone();
    match current_row(ctx, name)?.pool {
        Some(pool) => confirm::request(ctx, &Request::Return(Return { pool, server })),
        None => record_update(ctx, MetadataUpdate::EndMaintenance(server)),
    }
}

fn current_row(ctx: &mut CliContext<'_>, name: &ServerName) -> Result<ServerRow, CliError> {
    let opened = open::store(ctx)?;
    if !ctx.common.read_only {
        let started = autostart::captain(ctx, &opened)?;
        freshness::wait(ctx, &opened, started)?;
    }
    let status = open::read(ctx, &opened)?;
    status.server(name).cloned().ok_or_else(|| not_found(name))
}

fn record_update(ctx: &mut CliContext<'_>, say: MetadataUpdate) -> CliResult {
    if ctx.common.plan_only {
        ctx.note("there is no plan: no server is touched, it is only written down")?;
        return Ok(CliExit::Success);
    }
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    submit::update_metadata(ctx, &opened, say)
}
