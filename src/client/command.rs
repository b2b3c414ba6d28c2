//! Previews operations and submits commands to the captain.

use std::{thread, time::Instant};

use jiff::Timestamp;

use super::POLL_INTERVAL;
use crate::{
    model::{Diagnostic, ErrorKind},
    plan::{self, Plan, Request},
    store::{
        Store, StoreError,
        change::Change,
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
    Ok(plan::plan(
        &snapshot.fleet,
        &snapshot.observed,
        request,
        now,
        &site,
    )?)
}

/// Like [`preview`], but has the captain plan if the store is remote.
pub fn plan(
    store: &dyn Store,
    snapshot: &Snapshot,
    request: &Request,
    now: Timestamp,
) -> Result<Plan, Diagnostic> {
    match store.remote() {
        Some(remote) => remote.plan(request),
        None => preview(snapshot, request, now),
    }
}

/// Writes a change; see [`Change::commit`]. A remote captain replaces `by` with the token's name
/// and `at` with its own time.
pub fn apply(
    store: &dyn Store,
    change: &Change,
    by: &str,
    at: Timestamp,
) -> Result<String, Diagnostic> {
    match store.remote() {
        Some(remote) => remote.apply(change),
        None => change.commit(store, by, at),
    }
}

/// Removes a pending command. Returns `false` if the captain has already acted on it.
pub fn withdraw(store: &dyn Store, key: &str) -> Result<bool, Diagnostic> {
    // A withdrawal is not audited, so it needs no actor.
    match apply(
        store,
        &Change::Withdraw(key.to_owned()),
        "",
        Timestamp::now(),
    ) {
        Ok(_) => Ok(true),
        Err(error) if error.kind == ErrorKind::FailedPrecondition => Ok(false),
        Err(error) => Err(error),
    }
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
    by: &str,
    kind: CommandKind,
    mut ensure_captain: impl FnMut() -> Result<(), E>,
) -> Result<CommandResult, E>
where
    E: From<Diagnostic> + From<StoreError>,
{
    let timeout = kind.timeout().unsigned_abs();
    let key = apply(store, &Change::Enqueue(kind), by, Timestamp::now())?;
    let started = Instant::now();
    let mut last_version = None;
    while started.elapsed() < timeout {
        if let Err(error) = ensure_captain()
            && withdraw(store, &key)?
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
    let message = if withdraw(store, &key)? {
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
