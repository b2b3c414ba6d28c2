//! `pooldeck recover`: rebuilds a lost store from the servers and clusters.
//!
//! It never writes to a server and never overwrites a store that is in use.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::RecoverArgs,
    autostart, confirm,
    format::gib,
    open,
    table::{Align, table},
};
use crate::{
    model::{Server, ServerName, plural::count},
    recovery::{Carried, Evidence, Recovery, existing_state, rebuild as remade, write},
    store::{StoreError, actor::actor, snapshot::Snapshot},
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
    if autostart::has_captain(store)? {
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
        for line in preview_lines(&evidence, &recovery) {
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
    ctx.print_all(result_lines(&recovery))
}

fn preview(
    ctx: &mut CliContext<'_>,
    evidence: &Evidence,
    recovery: &Recovery,
    blocked: &[(String, String)],
    written: bool,
) -> Result<(), CliError> {
    if ctx.json() {
        return ctx.print_json(&document(evidence, recovery, blocked, written));
    }
    for line in preview_lines(evidence, recovery) {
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
    let backups = evidence.rejected_backups.iter().map(|(name, reason)| {
        (
            name.to_string(),
            format!("its copy cannot be read: {reason}"),
        )
    });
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

fn blocked_error(
    evidence: &Evidence,
    recovery: &Recovery,
    blocked: &[(String, String)],
) -> CliError {
    let lines: Vec<String> = blocked
        .iter()
        .map(|(name, reason)| format!("{name}: {reason}"))
        .collect();
    let names = blocked.iter().map(|(name, _)| name.as_str());
    let names: Vec<&str> = names
        .filter(|it| !is_unlisted_node(evidence, recovery, it))
        .collect();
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

pub fn preview_lines(evidence: &Evidence, recovery: &Recovery) -> Vec<String> {
    let reachable = evidence
        .servers
        .values()
        .filter(|it| it.facts.is_ok())
        .count();
    let mut lines = vec![
        format!(
            "fleet {}: {reachable} of {} servers answer",
            recovery.fleet,
            evidence.servers.len()
        ),
        match &recovery.backup {
            Some((server, revision)) => format!(
                "copy of the store: {server}, revision {revision}{}",
                backup_age(evidence)
            ),
            None => "copy of the store: none".to_owned(),
        },
        format!(
            "terms of captains were found up to {}; it goes on above {}, and runs are counted from {} on",
            recovery.highest_epoch,
            recovery.epoch,
            recovery.run.0 + 1
        ),
    ];
    lines.extend(
        evidence
            .rejected_backups
            .iter()
            .map(|(name, reason)| format!("a copy that cannot be read: {name}: {reason}")),
    );
    lines.extend(
        recovery
            .recent_activity
            .iter()
            .map(|reason| format!("the last captain may still live: {reason}")),
    );
    lines.extend(pool_tables(recovery));
    section(
        &mut lines,
        "runs that were open:",
        recovery.runs.values().map(run_line),
    );
    section(
        &mut lines,
        "owe their cleaning, and are cleaned when a captain is there:",
        recovery
            .cleanups
            .iter()
            .map(|(name, debt)| format!("{name} to {}: {}", debt.pool, debt.reason)),
    );
    section(
        &mut lines,
        "contradictions:",
        recovery
            .conflicts
            .iter()
            .map(|it| format!("{}: {}; {}", it.subject, it.finding, it.resolution)),
    );
    section(
        &mut lines,
        "pools that cannot be made again:",
        recovery
            .unrecoverable
            .iter()
            .map(|(name, reason)| format!("{name}: {reason}")),
    );
    section(
        &mut lines,
        "not known what they hold:",
        recovery
            .unreachable
            .iter()
            .map(|(name, reason)| format!("{name}: {reason}")),
    );
    section(
        &mut lines,
        "not ours, and left alone:",
        recovery
            .foreign
            .iter()
            .map(|(name, reason)| format!("{name}: {reason}")),
    );
    lines
}

/// Describes the age of the backup by its newest run event.
fn backup_age(evidence: &Evidence) -> String {
    let newest = last_event(evidence);
    newest.map_or_else(String::new, |at| {
        format!(
            ", its last run moved at {}",
            at.strftime("%-d %b %H:%M UTC")
        )
    })
}

fn last_event(evidence: &Evidence) -> Option<Timestamp> {
    let runs = &evidence.backup.as_ref()?.snapshot.runs;
    runs.values().map(|run| run.last_event_at).max()
}

fn pool_tables(recovery: &Recovery) -> Vec<String> {
    if recovery.pools.is_empty() {
        return vec!["pools: none".to_owned()];
    }
    let heading = [
        ("POOL", Align::Left),
        ("VERSION", Align::Left),
        ("CPUs", Align::Right),
        ("GiB", Align::Right),
        ("ASKED FOR", Align::Left),
        ("LEARNT FROM", Align::Left),
    ];
    let rows: Vec<[String; 6]> = recovery
        .pools
        .values()
        .map(|it| {
            let (actual, desired) = (it.pool.capacity(), it.pool.desired);
            let sized = if it.size_inferred {
                ", what it has now"
            } else {
                ""
            };
            [
                it.pool.name.to_string(),
                it.pool.version.clone(),
                actual.cores.to_string(),
                gib(actual.memory),
                format!("{}, {} GiB{sized}", desired.cpus(), gib(desired.memory)),
                it.source.to_owned(),
            ]
        })
        .collect();
    let mut lines = vec![String::new()];
    lines.extend(table(heading, &rows));
    let heading = [
        ("SERVER", Align::Left),
        ("POOL", Align::Left),
        ("ROLE", Align::Left),
        ("LEARNT FROM", Align::Left),
    ];
    let rows: Vec<[String; 4]> = recovery
        .pools
        .values()
        .flat_map(|it| {
            it.pool.members.iter().map(|(name, member)| {
                [
                    name.to_string(),
                    it.pool.name.to_string(),
                    member.role.to_string(),
                    it.member_sources.get(name).cloned().unwrap_or_default(),
                ]
            })
        })
        .collect();
    lines.push(String::new());
    lines.extend(table(heading, &rows));
    lines
}

fn run_line(it: &Carried) -> String {
    let (id, title) = (it.run.id(), &it.run.plan().summary.title);
    match &it.over {
        Some(reason) => format!("{id} {title}: over, since {reason}"),
        None => format!(
            "{id} {title}: held{}; `pooldeck run resume {id}` shows its rest, `pooldeck run cancel {id}` ends it",
            match it.behind {
                0 => String::new(),
                steps => format!(", {steps} of its steps were begun after the copy was made"),
            }
        ),
    }
}

fn section(lines: &mut Vec<String>, heading: &str, items: impl Iterator<Item = String>) {
    let items: Vec<String> = items.map(|line| format!("  {line}")).collect();
    if !items.is_empty() {
        lines.extend([String::new(), heading.to_owned()]);
        lines.extend(items);
    }
}

pub fn result_lines(recovery: &Recovery) -> Vec<String> {
    let mut lines = vec![format!(
        "fleet {} has its store again: {}, {} still to be cleaned",
        recovery.fleet.short(),
        count(recovery.pools.len(), "pool"),
        count(recovery.cleanups.len(), "server")
    )];
    let held = recovery.runs.values().filter(|it| it.over.is_none());
    let held: Vec<String> = held
        .map(|it| format!("`pooldeck run resume {}`", it.run.id()))
        .collect();
    if !held.is_empty() {
        lines.push(format!("held: {}", held.join(", ")));
    }
    lines.push("hint: start the captain as before, or `pooldeck`; an older one is refused by every server that it tells".to_owned());
    lines
}

pub fn document(
    evidence: &Evidence,
    recovery: &Recovery,
    blocked: &[(String, String)],
    written: bool,
) -> Value {
    let pools: Vec<Value> = recovery
        .pools
        .values()
        .map(|it| {
            let members: Vec<Value> = it
                .pool
                .members
                .iter()
                .map(|(name, member)| json!({ "server": name, "role": member.role, "learnt_from": it.member_sources.get(name) }))
                .collect();
            json!({
                "name": it.pool.name,
                "version": it.pool.version,
                "capacity": super::json::capacity(it.pool.capacity()),
                "asked": super::json::capacity(it.pool.desired),
                "asked_is_what_it_has": it.size_inferred,
                "learnt_from": it.source,
                "members": members,
            })
        })
        .collect();
    let runs: Vec<Value> = recovery
        .runs
        .values()
        .map(|it| json!({ "id": it.run.id(), "title": it.run.plan().summary.title, "over": it.over, "steps_behind": it.behind }))
        .collect();
    let debts: Vec<Value> = recovery
        .cleanups
        .iter()
        .map(|(name, debt)| json!({ "server": name, "pool": debt.pool, "run": debt.run, "why": debt.reason }))
        .collect();
    let doubts: Vec<Value> = recovery
        .conflicts
        .iter()
        .map(|it| json!({ "about": it.subject, "what": it.finding, "so": it.resolution }))
        .collect();
    let named = |all: &mut dyn Iterator<Item = (String, String)>| -> Vec<Value> {
        all.map(|(name, reason)| json!({ "name": name, "why": reason }))
            .collect()
    };
    json!({
        "written": written,
        "fleet": recovery.fleet,
        "copy": recovery.backup.as_ref().map(|(server, revision)| json!({ "server": server, "revision": revision, "last_event": last_event(evidence) })),
        "unread_copies": named(&mut evidence.rejected_backups.iter().map(|(name, reason)| (name.to_string(), reason.clone()))),
        "epoch_found": recovery.highest_epoch,
        "epoch_above": recovery.epoch,
        "run_above": recovery.run,
        "captain_may_live": recovery.recent_activity,
        "pools": pools,
        "runs": runs,
        "debts": debts,
        "contradictions": doubts,
        "lost_pools": named(&mut recovery.unrecoverable.iter().map(|(name, reason)| (name.to_string(), reason.clone()))),
        "unseen": named(&mut recovery.unreachable.iter().map(|(name, reason)| (name.to_string(), reason.clone()))),
        "not_ours": named(&mut recovery.foreign.iter().map(|(name, reason)| (name.to_string(), reason.clone()))),
        "blocked": named(&mut blocked.iter().cloned()),
    })
}
