//! `pooldeck server`: inspects and probes servers.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{
    PreflightFinding, ServerName, ServerState, ServerStatus, SourceReport, shell,
};
use pooldeck_planner::plan::format;
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::{
    FleetStatus, ServerRow, details, format::exact_age, runbook, server_query::ServerSort,
};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::ServerCommand,
    host_keys, run, session,
    table::{
        Align::{Left, Right},
        field, gib, optional_title, or_dash, percent, table,
    },
};
use crate::json::{ServerCheckJson, ServerDetailJson, ServerListJson};

/// How many servers `server check` names for each set of available packages.
const MAX_LISTED_SERVERS: usize = 6;

pub fn dispatch(ctx: &mut CliContext<'_>, command: &ServerCommand) -> CliResult {
    match command {
        ServerCommand::List(filter) => {
            let status = session::status(ctx)?;
            super::inventory::mention_warnings(ctx, &status.snapshot)?;
            print_list(ctx, &filter.select(&status)?)
        }
        ServerCommand::Show { name } => show(ctx, name),
        ServerCommand::Logs(args) => super::server_logs::logs(ctx, args),
        ServerCommand::Ssh(args) => Ok(super::server_ssh::ssh(ctx, args)),
        ServerCommand::Add(args) => super::server_add::add(ctx, args),
        ServerCommand::Trust { names } => host_keys::trust(ctx, names),
    }
}

fn find<'s>(status: &'s FleetStatus, name: &ServerName) -> CliResult<&'s ServerRow> {
    status
        .server(name)
        .ok_or_else(|| CliError::not_found("server", name))
}

fn print_list(ctx: &mut CliContext<'_>, rows: &[&ServerRow]) -> CliResult {
    if ctx.flags.json {
        let servers = rows.iter().copied().map(Into::into).collect();
        return ctx.print_json(&ServerListJson { servers });
    }
    ctx.print_all(ordered_table(rows, ctx.now()))
}

/// Renders servers in natural order.
pub fn server_table<'r>(rows: impl Iterator<Item = &'r ServerRow>, now: Timestamp) -> Vec<String> {
    let mut rows: Vec<_> = rows.collect();
    ServerSort::Name.sort(&mut rows);
    ordered_table(&rows, now)
}

/// Renders servers in the given order. The columns for GPUs and updates appear only if they have
/// values.
fn ordered_table(rows: &[&ServerRow], now: Timestamp) -> Vec<String> {
    let has_gpus = rows.iter().any(|row| row.gpus().is_some());
    let has_updates = rows.iter().any(|row| row.updates_label().is_some());
    let heading = [
        ("SERVER", Left),
        ("POOL", Left),
        ("ROLE", Left),
        ("STATE", Left),
        ("CORES", Right),
        ("CPU%", Right),
        ("GiB", Right),
        ("MEM%", Right),
        (optional_title("GPUs", has_gpus), Right),
        ("ZONE", Left),
        ("OS", Left),
        (optional_title("UPDATES", has_updates), Left),
        ("LAST SEEN", Right),
    ];

    let cells: Vec<_> = rows.iter().map(|row| server_cells(row, now)).collect();
    table(heading, &cells)
}

fn server_cells(row: &ServerRow, now: Timestamp) -> [String; 13] {
    [
        row.name.to_string(),
        or_dash(row.pool.as_ref()),
        or_dash(row.role),
        row.state_label().to_owned(),
        or_dash(row.capacity.map(|capacity| capacity.cores)),
        percent(row.usage.cpu),
        or_dash(row.capacity.map(|capacity| gib(capacity.memory))),
        percent(row.usage.memory),
        or_dash(row.gpus()),
        or_dash(row.zone.as_ref()),
        row.os.clone(),
        or_dash(row.updates_label()),
        or_dash(row.last_seen.map(|at| exact_age(at, now))),
    ]
}

/// Formats the evidence for a fault as one labelled block.
pub fn evidence_lines(fault: &pooldeck_model::health::Fault) -> impl Iterator<Item = String> {
    let labels = ["Evidence"].into_iter().chain(std::iter::repeat(""));
    labels
        .zip(&fault.evidence)
        .map(|(label, line)| field(label, line))
}

/// Prints a server's problems, state, preflight findings, recent runs and hardware, in that order.
fn show(ctx: &mut CliContext<'_>, name: &ServerName) -> CliResult {
    let status = session::status(ctx)?;
    let row = find(&status, name)?;
    if ctx.flags.json {
        return ctx.print_json(&ServerDetailJson::new(&status, row));
    }

    let now = ctx.now();
    let fleet = &status.snapshot.fleet;
    let observed = status.snapshot.observed.servers.get(name);
    let facts = observed.and_then(|observed| observed.facts.as_ref());

    let mut lines = vec![format!("{name}  {}", row.state)];
    if let Some(error) = observed.and_then(|observed| observed.error.as_ref()) {
        let (_, failure) = error.stage();
        let age = exact_age(error.since, now);
        lines.push(field("Connection", format!("{failure} for {age}")));
        lines.push(field("Error", error.message()));
        lines.extend(error.hint().map(|hint| field("Hint", hint)));
    }
    if let Some(fault) = &row.fault {
        lines.push(field("Fault", &fault.cause));
        lines.extend(evidence_lines(fault));
    }

    for (label, value) in details::server_state(&status, row, now) {
        lines.push(field(label, value));
    }
    let [cpu, memory, disk] = [row.usage.cpu, row.usage.memory, row.usage.disk].map(percent);
    lines.push(field(
        "Usage",
        format!("CPU {cpu}, memory {memory}, disk {disk}"),
    ));

    let findings = status.findings(row);
    let preflight_ran = observed.is_some_and(|observed| observed.preflight.is_some());
    if findings.is_empty() && row.is_spare() && preflight_ran {
        lines.push(field("Preflight", "passed"));
    }
    for finding in &findings {
        lines.extend([
            field("Preflight", finding),
            field("Remedy", &finding.remedy),
        ]);
    }

    for step in runbook::for_server(&status, name) {
        lines.push(field("Next step", step));
    }
    lines.extend(run::recent(status.runs_on(name), now));

    match facts {
        Some(facts) => lines.extend(
            details::server_facts(fleet.servers.get(name), facts)
                .into_iter()
                .map(|(label, value)| field(label, value)),
        ),
        None => lines.push(field(
            "Probe",
            format!(
                "no data yet; run {}",
                shell!("pooldeck server check {}", name)
            ),
        )),
    }
    ctx.print_all(lines)
}

/// Lists what the servers would install, once for all servers with the same result.
fn source_lines<'r>(
    status: &FleetStatus,
    rows: impl Iterator<Item = &'r ServerRow>,
) -> Vec<String> {
    let mut groups: BTreeMap<String, Vec<&ServerName>> = BTreeMap::new();
    for row in rows {
        if let Some(summary) = status.source_report(row).and_then(SourceReport::summary) {
            groups.entry(summary).or_default().push(&row.name);
        }
    }

    let mut lines = Vec::new();
    for (summary, names) in groups {
        lines.extend([
            String::new(),
            format!("Available to {}:", format::list(&names, MAX_LISTED_SERVERS)),
            format!("  {summary}"),
        ]);
    }
    lines
}

/// Submits `command`, which probes `names`, and prints the results.
///
/// No names means all servers. Exits with 1 if a server is unreachable or fails its preflight
/// checks.
pub fn check(ctx: &mut CliContext<'_>, names: &[ServerName], command: &CommandKind) -> CliResult {
    let opened = session::open_for_planning(ctx)?;
    let status = opened.status()?;

    // The captain would check the settings of the last valid inventory.
    let errors = session::inventory_errors(ctx, &status);
    if !errors.is_empty() && !opened.is_demo()? {
        return Err(CliError::Inventory(errors));
    }
    super::inventory::mention_warnings(ctx, &status.snapshot)?;
    for name in names {
        find(&status, name)?;
    }

    let since = ctx.now();
    let accepted = session::submit(ctx, &opened, command.clone())?;
    ctx.note(accepted)?;

    let is_selected = |name: &ServerName| names.is_empty() || names.contains(name);
    let before = status.snapshot;
    let status = pooldeck_client::await_probes(&opened, is_selected, since)?;
    let rows = status.servers.iter().filter(|row| is_selected(&row.name));
    let mut lines = server_table(rows.clone(), ctx.now());
    lines.extend(source_lines(&status, rows.clone()));

    let are_named = !names.is_empty();
    let mut failed = false;
    for row in rows.clone() {
        // Unless the operator named them, these are allowed to be down.
        if !are_named && (row.in_maintenance() || row.state == ServerState::Disabled) {
            continue;
        }

        let observed = status.snapshot.observed.servers.get(&row.name);
        let error = observed.and_then(|observed| observed.error.as_ref());
        let findings = status.findings(row);

        // Likewise, a server is allowed to be used for something else.
        let must_pass = are_named
            || matches!(
                row.state,
                ServerState::Ineligible(_) | ServerState::Spare | ServerState::Unknown(_)
            );
        let fails_preflight = must_pass && findings.iter().any(PreflightFinding::is_error);

        let is_off = matches!(row.state, ServerState::Standby | ServerState::ShutDown);
        let previous = before.observed.servers.get(&row.name);
        let is_unfinished = !is_off && !has_new_probe(previous, observed, since);
        let never_seen = observed.is_none_or(|observed| observed.last_seen.is_none());
        failed |= error.is_some() || never_seen || is_unfinished || fails_preflight;

        if error.is_some() || is_unfinished || !findings.is_empty() {
            lines.extend([String::new(), format!("{}:", row.name)]);
        }
        if is_unfinished && error.is_none() {
            lines.extend([
                "  error: the probe has not finished, so its results are from an earlier one"
                    .to_owned(),
                "    hint: check the server's load with `top`, and try again".to_owned(),
            ]);
        }
        if let Some(error) = error {
            lines.push(format!("  error: {}", error.message()));
            lines.extend(error.hint().map(|hint| format!("    hint: {hint}")));
        }
        for finding in findings {
            lines.extend([
                format!("  {finding}"),
                format!("    hint: {}", finding.remedy),
            ]);
        }
    }

    if ctx.flags.json {
        ctx.print_json(&ServerCheckJson::new(&status, rows))?;
    } else {
        ctx.print_all(lines)?;
    }
    Ok(CliExit::failure_if(failed))
}

/// Returns whether a probe has ended since a check was requested at `since`.
fn has_new_probe(
    before: Option<&ServerStatus>,
    after: Option<&ServerStatus>,
    since: Timestamp,
) -> bool {
    // The times are from the captain's clock, which can be behind this host's.
    let probed_at = after.and_then(ServerStatus::probed_at);
    probed_at >= Some(since) || probed_at > before.and_then(ServerStatus::probed_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_needs_a_new_probe_even_if_the_clocks_differ() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let probed = |second| ServerStatus {
            facts_at: Some(at(second)),
            ..ServerStatus::default()
        };
        let is_new = |second| has_new_probe(Some(&probed(10)), Some(&probed(second)), at(100));

        assert!(!is_new(10));
        assert!(is_new(95) && is_new(101));
        assert!(!has_new_probe(None, None, at(100)));
    }
}
