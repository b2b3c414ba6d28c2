//! Previews operations and submits commands to the captain.

use std::{thread, time::Instant};

use jiff::Timestamp;
use pooldeck_model::{Actor, Diagnostic, ErrorKind, PoolName};
use pooldeck_planner::{
    ops::{self, Plan, Request},
    plan::{PlanContext, Site},
};
use pooldeck_state::{
    rules::hold::{Conditions, Hold, JobKind},
    store::{
        Store, StoreError,
        command::{Command, CommandKind, CommandResult, Sent, StaleFacts, Submission},
        heartbeat::CaptainStatus,
        snapshot,
        snapshot::Snapshot,
    },
};

use crate::POLL_INTERVAL;

/// Plans `request` with the same inputs that the captain uses when it is confirmed.
pub fn preview(snapshot: &Snapshot, request: &Request, now: Timestamp) -> Result<Plan, Diagnostic> {
    preview_within(snapshot, request, now, &|_| true)
}

/// Like [`preview`], but an error names only the pools that are visible.
pub fn preview_within(
    snapshot: &Snapshot,
    request: &Request,
    now: Timestamp,
    is_visible: &dyn Fn(&PoolName) -> bool,
) -> Result<Plan, Diagnostic> {
    let planned = ops::plan(
        &snapshot.fleet,
        &snapshot.observed,
        request,
        now,
        &site(snapshot),
    );
    planned
        .map(|plan| with_stop_caution(snapshot, plan))
        .map_err(|error| crate::shortage::explain(snapshot, request, error, now, is_visible))
}

/// Returns the facts to refresh before `request` is previewed, without simulating its drains.
pub fn stale_before_preview(snapshot: &Snapshot, request: &Request, now: Timestamp) -> StaleFacts {
    let context = PlanContext {
        fleet: &snapshot.fleet,
        observed: &snapshot.observed,
        now,
        site: &site(snapshot),
        simulates_drains: false,
    };
    let outline = ops::plan_in(&context, request);

    crate::stale_for_preview(
        snapshot,
        Some(request),
        outline.as_ref().ok(),
        crate::MAX_FACTS_AGE,
        now,
    )
}

/// Adds a caution to a plan that the captain would reject because of an emergency stop.
fn with_stop_caution(snapshot: &Snapshot, mut plan: Plan) -> Plan {
    let hold = Conditions::of(snapshot).hold(JobKind::of_request(&plan.request));
    if let Some(hold @ Hold::Stop) = hold {
        let caution = format!("this cannot start while {}", hold.reason());
        plan.summary.preview_cautions.insert(0, caution);
    }
    plan
}

fn site(snapshot: &Snapshot) -> Site {
    snapshot
        .captain
        .as_ref()
        .map(CaptainStatus::site)
        .unwrap_or_default()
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

/// Sends a command without waiting; see [`pooldeck_commands::execute`]. A remote captain replaces `by` with
/// the token's name and `at` with its own time.
pub fn send(
    store: &dyn Store,
    by: &Actor,
    submission: impl Into<Submission>,
    at: Timestamp,
) -> Result<Sent, Diagnostic> {
    let mut submission = submission.into();
    if let CommandKind::CollectLogs(request) = &mut submission.kind {
        request.recipient = Some(pooldeck_state::store::log_archive::recipient()?);
    }

    match store.remote() {
        Some(remote) => remote.send(&submission),
        None => pooldeck_commands::execute(store, &Command::new(by.clone(), at, submission)),
    }
}

/// Removes a pending command. Returns `false` if the captain has already acted on it.
pub fn withdraw(store: &dyn Store, key: &str) -> Result<bool, Diagnostic> {
    match store.remote() {
        Some(remote) => remote.withdraw(key),
        None => Ok(Command::withdraw(store, key)?),
    }
}

/// Sends a command and waits for its result.
///
/// `ensure_captain` is called on every poll, because an idle captain may exit at any moment.
///
/// # Errors
/// Fails on a timeout or if `ensure_captain` fails. In both cases the command is withdrawn, so that
/// a later captain does not execute what was reported as failed.
pub fn submit<E>(
    store: &dyn Store,
    by: &Actor,
    submission: impl Into<Submission>,
    mut ensure_captain: impl FnMut() -> Result<(), E>,
) -> Result<CommandResult, E>
where
    E: From<Diagnostic> + From<StoreError>,
{
    let submission = submission.into();
    let timeout = submission.kind.timeout().unsigned_abs();

    let key = match send(store, by, submission, Timestamp::now())? {
        Sent::Done { message } => return Ok(CommandResult::Done(message)),
        Sent::Queued { key } => key,
    };

    let started = Instant::now();
    let mut last_version = None;
    while started.elapsed() < timeout {
        // If the command can no longer be withdrawn, a captain has acted on it; keep waiting.
        if let Err(error) = ensure_captain()
            && withdraw(store, &key)?
        {
            return Err(error);
        }

        let version = store.version()?;
        if last_version != Some(version) {
            last_version = Some(version);
            if let Some(result) = read_result(store, &key)? {
                return Ok(result);
            }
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
