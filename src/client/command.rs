//! Previews operations and submits commands to the captain.

use std::{process, thread, time::Instant};

use jiff::Timestamp;

use super::POLL_INTERVAL;
use crate::{
    model::{Diagnostic, ErrorKind},
    plan::{Plan, Request, plan},
    store::{
        Commit, Store, StoreError,
        actor::actor,
        audit::AuditEntry,
        command::{Command, CommandKind, CommandResult},
        heartbeat::ControllerStatus,
        snapshot::{self, Snapshot},
    },
};

/// Plans `request` with the same inputs that the captain uses when it is confirmed.
pub fn preview(snapshot: &Snapshot, request: &Request, now: Timestamp) -> Result<Plan, Diagnostic> {
    let site = snapshot
        .captain
        .as_ref()
        .map(ControllerStatus::site)
        .unwrap_or_default();
    Ok(plan(
        &snapshot.fleet,
        &snapshot.observed,
        request,
        now,
        &site,
    )?)
}

/// Queues a command without waiting. Returns the store key that will hold its result.
pub fn enqueue(
    store: &dyn Store,
    kind: CommandKind,
    by: &str,
    at: Timestamp,
) -> Result<String, StoreError> {
    let command = Command {
        by: by.to_owned(),
        at,
        kind,
        result: None,
    };
    command.submit(store)
}

/// Queues a command and waits for the captain's result.
///
/// `ensure_captain` is called on every poll, because an idle captain may exit at any moment.
///
/// # Errors
/// Fails on a timeout or if `ensure_captain` fails. In both cases the command is withdrawn, so that
/// a later captain does not execute what was reported as failed.
pub fn submit<E>(
    store: &dyn Store,
    kind: CommandKind,
    mut ensure_captain: impl FnMut() -> Result<(), E>,
) -> Result<CommandResult, E>
where
    E: From<Diagnostic> + From<StoreError>,
{
    let timeout = kind.timeout().unsigned_abs();
    let key = enqueue(store, kind, &actor(), Timestamp::now())?;
    let started = Instant::now();
    let mut last_version = None;
    while started.elapsed() < timeout {
        if let Err(error) = ensure_captain()
            && Command::withdraw(store, &key)?
        {
            return Err(error);
        }
        let version = store.version()?;
        if last_version.replace(version) != Some(version)
            && let Some(result) = read_result(store, &key)?
        {
            return Ok(result);
        }
        // Most commands complete within two ticks of the captain, and this poll is cheap.
        thread::sleep(POLL_INTERVAL / 5);
    }
    // The result may have arrived since the last poll.
    let message = if Command::withdraw(store, &key)? {
        "timed out waiting for the captain; nothing was changed"
    } else if let Some(result) = read_result(store, &key)? {
        return Ok(result);
    } else {
        "timed out waiting for the captain; the outcome is unknown"
    };
    Err(Diagnostic::new(ErrorKind::Timeout, message)
        .with_hint("run `pooldeck doctor`")
        .into())
}

fn read_result(store: &dyn Store, key: &str) -> Result<Option<CommandResult>, StoreError> {
    let Some(stored) = store.get(key)? else {
        return Ok(None);
    };
    Ok(snapshot::decode::<Command>(key, &stored.value)?.result)
}

/// Adds an audit entry to `commit`, for actions that do not go through the captain.
pub fn audit(commit: &mut Commit, action: &str) -> Result<(), StoreError> {
    let at = Timestamp::now();
    let name = format!("{:015}-{}", at.as_millisecond(), process::id());
    AuditEntry::new(&actor(), at, action.to_owned(), None).add_to(commit, &name)
}
