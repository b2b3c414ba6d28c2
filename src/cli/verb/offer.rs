
use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::super::{
    CliResult, CliExit, CliError, CliContext, document, open,
    table::{Align, table},
    words::{gib, or_empty},
};
use crate::{
    deck::world::{OnboardingRow, Readiness, onboarding_rows},
    fleet::{ServerName, inventory},
};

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
        "capacity": it.capacity.map(document::capacity),
        "ssh": it.ssh,
        "sudo": it.sudo,
        "offer": it.readiness.label(),
        "found": it.findings,
    })
}

fn print_enable_yaml(ctx: &mut CliContext<'_>, all: &[OnboardingRow], names: &[ServerName]) -> CliResult {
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
        inventory::offer::generate(&path, &names).map_err(CliError::Failed)?;
    }
    ctx.print_all([inventory::offer::render(&names).trim_end()])
}
