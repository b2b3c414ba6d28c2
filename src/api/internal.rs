//! The endpoints behind `pooldeck --api`. They exchange stored records, so they change with each
//! version and are not in the `OpenAPI` document.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use jiff::Timestamp;

use super::{
    error::{ApiError, ApiResult},
    plans,
    route::{MAX_BODY_BYTES, Route},
    service::Call,
};
use crate::{
    commands,
    model::{Diagnostic, ErrorKind},
    ops::{Plan, Request},
    store::{
        command::{Command, CommandKind, Submission},
        record::cache_key,
        replica::{Digests, Update},
    },
};

pub fn routes() -> [Route; 5] {
    [
        Route::internal("/internal/replica", replica),
        Route::internal("/internal/cache", cache),
        Route::internal("/internal/plans", plan),
        Route::internal("/internal/changes", change).for_operators(),
        Route::internal("/internal/withdrawals", withdraw).for_operators(),
    ]
}

/// Returns what the token may see of the buckets whose digests differ from `known`.
#[expect(clippy::needless_pass_by_value, reason = "a handler owns its body")]
fn replica(call: &Call, known: Digests) -> ApiResult<Update> {
    Ok(call.view.update(&call.visible(), &known)?)
}

/// Returns cache entries that are not part of the replica.
#[expect(clippy::needless_pass_by_value, reason = "a handler owns its body")]
fn cache(call: &Call, prefix: String) -> ApiResult<BTreeMap<String, String>> {
    let visible = call.visible();
    if !visible.key(&prefix) || prefix.is_empty() {
        return Ok(BTreeMap::new());
    }
    let mut entries = call.store().read_cache(&prefix)?;
    entries.retain(|key, _| !cache_key::is_status(key) && visible.key(key));
    Ok(entries)
}

#[expect(clippy::needless_pass_by_value, reason = "a handler owns its body")]
fn plan(call: &Call, request: Request) -> ApiResult<Plan> {
    plans::preview(call, call.snapshot(), &request)
}

/// Authorizes a command and returns the result of [`commands::execute`]. A confirmed plan is
/// replaced by a fresh one, and rejected with 409 if that is worse.
fn change(call: &Call, mut submission: Submission) -> ApiResult<String> {
    let now = Timestamp::now();
    call.authorize().submission(&submission.kind, now)?;
    check_size(&submission)?;
    // The captain probes the servers and downloads the files that a confirmed plan names, so it
    // must never receive one that a client wrote.
    if let CommandKind::Confirm(plan) = &mut submission.kind {
        let fresh = plans::preview(call, call.snapshot(), &plan.request)?;
        commands::require_no_regression(plan, &fresh)?;
        **plan = fresh;
    }
    let result = commands::execute(
        call.store(),
        &Command::new(call.token.actor(), now, submission),
    )?;
    // The client's next read must see its change. If this fails, so does that read.
    drop(call.service.views.current(call.store()));
    Ok(result)
}

#[expect(clippy::needless_pass_by_value, reason = "a handler owns its body")]
fn withdraw(call: &Call, key: String) -> ApiResult<bool> {
    let command = call.snapshot().commands.get(&key);
    if command.is_none_or(|it| it.by != call.token.actor()) {
        let message = "a token can withdraw only its own commands";
        return Err(Diagnostic::new(ErrorKind::PermissionDenied, message).into());
    }
    Ok(Command::withdraw(call.store(), &key)?)
}

/// Rejects a command that exceeds [`MAX_BODY_BYTES`] with 413, because even a rejected one stays
/// in the store for an hour. The steps of a confirmed plan are not counted.
fn check_size(submission: &Submission) -> ApiResult<()> {
    let stored = match &submission.kind {
        // Only admins define add-ons, whose manifests can be large.
        CommandKind::DefineAddon(_) => return Ok(()),
        CommandKind::Confirm(plan) => serde_json::to_vec(&(&plan.request, &submission.typed))?,
        _ => serde_json::to_vec(submission)?,
    };
    if stored.len() > MAX_BODY_BYTES {
        let message = format!("the change exceeds {MAX_BODY_BYTES} bytes");
        let error = Diagnostic::new(ErrorKind::InvalidInput, message);
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, error));
    }
    Ok(())
}
