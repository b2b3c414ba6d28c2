//! `pooldeck recover`: rebuilds a lost store from the servers and clusters.
//!
//! It never writes to a server and never overwrites a store that is in use.

mod show;

use std::collections::BTreeMap;

use super::super::{CliResult, CliExit, CliError, CliContext, args::RecoverArgs, confirm, open, summon};
use crate::{
    fleet::{Server, ServerName},
    store::{
        StoreError,
        actor::actor,
        recover::{Evidence, Recovery, existing_state, rebuild as remade, write},
        snapshot::Snapshot,
    },
};

/// Previews the store rebuilt from the evidence that `collect` returns, and writes it after
/// confirmation.
pub fn recover(
    ctx: &mut CliContext<'_>,
    args: &RecoverArgs,
    collect: impl FnOnce(&BTreeMap<ServerName, Server>, Option<&str>) -> Result<Evidence, String>,
) -> CliResult {
    ctx.require_writable()?;
    let fleet_prefix = args.fleet.as_deref();
    if fleet_prefix.is_some_and(|fleet| fleet.len() < 4) {
        return Err(CliError::Usage(
            "that is too short for a fleet's id\nhint: give at least 4 characters of it".to_owned(),
        ));
    }
    let servers = open::inventory(ctx)?.servers;
    let opened = open::store(ctx)?;
    open::real_servers(&opened)?;
    let store = opened.store.as_ref();
    if summon::has_captain(store)? {
        return Err(CliError::Failed(format!(
            "a captain is at work on {}\nhint: end it first; one that was started by itself ends a minute after nobody looks",
            store.location()
        )));
    }
    let before = Snapshot::read(store)?;
    if let Some(reason) = existing_state(&before) {
        return Err(CliError::Failed(reason));
    }
    let evidence = collect(&servers, fleet_prefix).map_err(CliError::Failed)?;
    let recovery = remade(&evidence);
    let blocked = blockers(&evidence, &recovery, &args.without);
    if ctx.common.plan_only {
        preview(ctx, &evidence, &recovery, &blocked, false)?;
        return Ok(CliExit::Success);
    }
    if !ctx.json() || ctx.interactive {
        for line in show::preview_lines(&evidence, &recovery) {
            ctx.note(line)?;
        }
    }
    if !blocked.is_empty() {
        return Err(blocked_error(&evidence, &recovery, &blocked));
    }
    confirm::yes(
        ctx,
        &format!(
            "this makes the store of fleet {} again at {}; no server is touched",
            recovery.fleet.short(),
            store.location()
        ),
    )?;
    write(store, before.revision, &evidence, &recovery, &actor()).map_err(write_error)?;
    if ctx.json() {
        preview(ctx, &evidence, &recovery, &[], true)?;
        return Ok(CliExit::Success);
    }
    ctx.print_all(show::result_lines(&recovery))
}

fn preview(
    ctx: &mut CliContext<'_>,
    evidence: &Evidence,
    recovery: &Recovery,
    blocked: &[(String, String)],
    written: bool,
) -> Result<(), CliError> {
    if ctx.json() {
        return ctx.print_json(&show::document(evidence, recovery, blocked, written));
    }
    for line in show::preview_lines(evidence, recovery) {
        ctx.print(line)?;
    }
    if !blocked.is_empty() {
        ctx.print(blocked_error(evidence, recovery, blocked).to_string())?;
    }
    Ok(())
}

/// Returns the servers and pools in an unknown state that `--without` does not exclude, with
/// reasons.
fn blockers(evidence: &Evidence, recovery: &Recovery, without: &[String]) -> Vec<(String, String)> {
    // An unreadable backup may hold state that claims do not record.
    let backups = evidence
        .rejected_backups
        .iter()
        .map(|(name, reason)| (name.to_string(), format!("its copy cannot be read: {reason}")));
    let servers = recovery
        .unreachable
        .iter()
        .map(|(name, reason)| (name.to_string(), reason.clone()));
    let pools = recovery
        .unrecoverable
        .iter()
        .map(|(name, reason)| (name.to_string(), reason.clone()));
    let working = recovery
        .busy
        .iter()
        .map(|(name, reason)| (name.to_string(), reason.clone()));
    servers
        .chain(backups)
        .chain(working)
        .chain(pools)
        .filter(|(name, _)| !without.contains(name) || is_unlisted_node(evidence, recovery, name))
        .collect()
}

/// Returns whether `name` is a cluster node missing from the inventory. It cannot be excluded: its
/// pod CIDR would be reallocated.
fn is_unlisted_node(evidence: &Evidence, recovery: &Recovery, name: &str) -> bool {
    let unseen = recovery.unreachable.keys().find(|it| it.as_str() == name);
    unseen.is_some_and(|it| !evidence.servers.contains_key(it))
}

fn blocked_error(evidence: &Evidence, recovery: &Recovery, blocked: &[(String, String)]) -> CliError {
    let lines: Vec<String> = blocked
        .iter()
        .map(|(name, reason)| format!("{name}: {reason}"))
        .collect();
    let names = blocked.iter().map(|(name, _)| name.as_str());
    let names: Vec<&str> = names.filter(|it| !is_unlisted_node(evidence, recovery, it)).collect();
    let without = if names.is_empty() {
        String::new()
    } else {
        let names = names.join(" ");
        format!("; what is left out now cannot be recovered later: `--without {names}`")
    };
    CliError::Failed(format!(
        "nothing was written, for what these hold is not known:\n{}\nhint: bring them up, or wait, and say it again{without}",
        lines.join("\n")
    ))
}

/// Explains a conflict with a captain that started during the preview.
fn write_error(error: StoreError) -> CliError {
    match error {
        StoreError::Fenced { .. } | StoreError::Conflict(_) => CliError::Failed(
            "somebody began to work with this store meanwhile, and nothing was written\nhint: end that captain, and say it again"
                .to_owned(),
        ),
        other => other.into(),
    }
}
