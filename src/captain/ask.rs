
use jiff::{SignedDuration, Timestamp};

use super::{accept::accept_plan, state::ControllerState, steer::run_control_events, words::audit_entry};
use crate::{
    fleet::{RunId, ServerName},
    plan::{Confirmation, Plan, Site, compare, lint, plan},
    run::EventKind,
    store::{
        Commit, FREE_TO_START, StoreError, json,
        record::{COMMAND_TTL, CommandResult, Command, CommandKind, key},
        said::{AUDIT_PREFIX, expired},
    },
};

/// How long a result stays in the store for the client to read.
const RESULT_RETENTION: SignedDuration = SignedDuration::from_hours(1);

/// Commands without a result, with their store keys.
pub fn pending_commands(state: &ControllerState) -> Vec<(String, Command)> {
    let open = state
        .snapshot
        .commands
        .iter()
        .filter(|(_, command)| command.result.is_none());
    open.map(|(key, command)| (key.clone(), command.clone())).collect()
}

/// Deletes expired command results and audit entries.
pub fn prune_commands(state: &mut ControllerState, now: Timestamp) -> Result<(), StoreError> {
    let commands = state.snapshot.commands.iter();
    let old = commands.filter(|(_, command)| command.result.is_some() && RESULT_RETENTION < now.duration_since(command.at));
    let mut commit = Commit::default();
    for (key, _) in old {
        commit.put(&state.snapshot, key.clone(), None);
    }
    let expired_entries = expired(&state.snapshot.audit_log, now).into_iter();
    let expired_entries = expired_entries.map(|name| (format!("{AUDIT_PREFIX}{name}"), None));
    commit.writes.extend(expired_entries);
    if commit.writes.is_empty() {
        return Ok(());
    }
    state.commit(commit)
}

/// Whether the command has been queued for so long that its client gave up.
pub fn is_expired(command: &Command, now: Timestamp) -> bool {
    now.duration_since(command.at) > COMMAND_TTL
}

pub fn servers_to_probe(state: &ControllerState, command: &Command) -> Vec<ServerName> {
    match &command.kind {
        CommandKind::Resume(run) => {
            let run = state.snapshot.runs.get(run);
            let targets = run.map(|run| run.plan().targets());
            targets.into_iter().flatten().cloned().collect()
        }
        CommandKind::Confirm { plan, .. } => {
            let control_planes = plan.control_planes.iter();
            plan.targets()
                .into_iter()
                .chain(control_planes)
                .cloned()
                .collect()
        }
        CommandKind::Check(servers) => servers.clone(),
        _ => Vec::new(),
    }
}

pub fn complete(state: &mut ControllerState, key: &str, command: &Command, result: CommandResult) -> Result<(), StoreError> {
    let mut commit = Commit::default();
    put_result(state, &mut commit, key, command, result)?;
    state.commit(commit)
}

/// Adds the result and its audit entry to `commit`.
pub(super) fn put_result(
    state: &ControllerState,
    commit: &mut Commit,
    name: &str,
    command: &Command,
    result: CommandResult,
) -> Result<(), StoreError> {
    // The client may have withdrawn the command. Writing the missing key would recreate it.
    let Some(revision) = state.snapshot.revisions.get(name).copied() else {
        return Err(StoreError::Conflict(name.to_owned()));
    };
    if let Some(entry) = audit_entry(command, &result) {
        entry.add_to(commit, name.trim_start_matches(key::COMMANDS))?;
    }
    let completed = Command {
        result: Some(result),
        ..command.clone()
    };
    commit.reads.insert(name.to_owned(), revision);
    commit
        .writes
        .insert(name.to_owned(), Some(json(&completed)?));
    Ok(())
}

/// Starts a run for a confirmed plan, or rejects it.
pub fn confirm_plan(
    state: &mut ControllerState,
    site: &Site,
    key: &str,
    command: &Command,
    now: Timestamp,
) -> Result<(), StoreError> {
    let CommandKind::Confirm {
        plan: previewed,
        typed,
    } = &command.kind
    else {
        return Ok(());
    };
    let fresh = match revalidate_plan(state, previewed, typed.as_deref(), site, now) {
        Ok(fresh) => fresh,
        Err(reason) => return complete(state, key, command, CommandResult::Rejected(reason)),
    };
    accept_plan(state, key, command, fresh, now)
}

/// Resumes a run if its remaining steps are no worse than what was confirmed.
pub fn resume_run(state: &mut ControllerState, key: &str, command: &Command, now: Timestamp) -> Result<(), StoreError> {
    let CommandKind::Resume(id) = &command.kind else {
        return Ok(());
    };
    let snapshot = &state.snapshot;
    let run = snapshot.runs.get(id);
    let allowed = run_control_events(run, &command.kind, &command.by).and_then(|events| {
        // A rollback may always resume; otherwise it could never finish.
        let run = run.filter(|run| run.rollback.is_none());
        let rest = run.map(|run| run.resume_preview(&snapshot.fleet, &snapshot.observed, &|name| snapshot.is_enabled(name), now));
        match rest.map(|rest| rest.blockers.join("; ")).filter(|worse| !worse.is_empty()) {
            None => Ok(events),
            Some(worse) => Err(format!(
                "run {id} does not go on, since it is worse than was confirmed: {worse}\nhint: mend that, or end the run with `pooldeck run cancel {id}`"
            )),
        }
    });
    match allowed {
        Ok(events) => complete_with_events(state, *id, &events, key, command, now),
        Err(reason) => complete(state, key, command, CommandResult::Rejected(reason)),
    }
}

/// Commits run events together with the command's result, so that a crash cannot apply it twice.
pub fn complete_with_events(
    state: &mut ControllerState,
    run: RunId,
    events: &[EventKind],
    key: &str,
    command: &Command,
    now: Timestamp,
) -> Result<(), StoreError> {
    state.record_with(run, events, now, |state, commit| {
        put_result(state, commit, key, command, CommandResult::Run(run))
    })
}

/// Plans the request again and returns the fresh plan if it may start.
fn revalidate_plan(
    state: &ControllerState,
    previewed: &Plan,
    typed: Option<&str>,
    site: &Site,
    now: Timestamp,
) -> Result<Plan, String> {
    if let Some(stop) = &state.snapshot.stop {
        return Err(format!(
            "{} said stop\nhint: `pooldeck stop --clear` lifts it",
            stop.by
        ));
    }
    if let Some(reason) = state.snapshot.inventory.blocking_error() {
        return Err(reason);
    }
    if let Some(free) = state
        .store
        .free_bytes()
        .filter(|free| *free < FREE_TO_START)
    {
        let full = StoreError::Full {
            location: state.store.location(),
            free_mb: free / 1_000_000,
        };
        return Err(full.to_string());
    }
    let snapshot = &state.snapshot;
    let fresh = plan(
        &snapshot.fleet,
        &snapshot.observed,
        &previewed.request,
        now,
        site,
    )
    .map_err(|error| error.to_string())?;
    if fresh.is_empty() {
        return Err("there is nothing to do any more\nhint: the world is as was asked".to_owned());
    }
    let violations = lint::lint(&fresh);
    if !violations.is_empty() {
        return Err(format!(
            "the plan breaks its own rules: {}\nhint: keep the store as it is and report this",
            violations.join("; ")
        ));
    }
    let worse = compare::regressions(previewed, &fresh);
    if !worse.is_empty() {
        return Err(format!(
            "changed since the preview: {}\nhint: look at it again and confirm the new plan",
            worse.join("; ")
        ));
    }
    match &fresh.summary.confirm {
        Confirmation::TypeName { name, reason } if typed != Some(name.as_str()) => Err(format!(
            "{reason}: the name `{name}` has to be typed\nhint: `--confirm {name}`"
        )),
        _ => Ok(fresh),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fleet::PoolName,
        store::{Store, memory::MemoryStore},
    };

    #[test]
    fn withdrawn_command_is_not_completed() {
        let store = std::sync::Arc::new(MemoryStore::new().unwrap());
        let epoch = store.campaign("ops1").unwrap().unwrap();
        let pool: PoolName = "web".parse().unwrap();
        let command = Command {
            by: "ops1@jump1".to_owned(),
            at: Timestamp::UNIX_EPOCH,
            kind: CommandKind::Protect {
                pool,
                on: true,
                typed: None,
            },
            result: None,
        };
        let name = command.submit(&*store).unwrap();
        let mut state = ControllerState::new(store.clone(), epoch, Timestamp::UNIX_EPOCH).unwrap();
        assert!(Command::withdraw(&*store, &name).unwrap());
        // The first attempt has a stale snapshot and the second a fresh one. Both must conflict.
        for _ in 0..2 {
            let done = complete(&mut state, &name, &command, CommandResult::Done("done".to_owned()));
            assert!(matches!(done, Err(StoreError::Conflict(_))), "{done:?}");
        }
        assert_eq!(store.get(&name).unwrap(), None);
    }
}
