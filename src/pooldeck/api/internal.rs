//! The endpoints behind `pooldeck --api`. They exchange stored records, so they change with each
//! version and are not in the `OpenAPI` document.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_planner::ops::{Plan, Request};
use pooldeck_state::store::{
    command::{Command, CommandKind, PlanConfirmation, Submission},
    record::cache_key,
    replica::{Digests, Update},
};

use super::{
    error::{ApiError, ApiResult},
    plans,
    route::{MAX_BODY_BYTES, Route},
    service::Call,
};

pub fn routes() -> [Route; 6] {
    [
        Route::internal("/internal/replica", replica),
        Route::internal("/internal/cache", cache),
        Route::internal("/internal/plans", plan),
        Route::internal("/internal/changes", change).for_operators(),
        Route::internal("/internal/confirmations", confirm).for_operators(),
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

/// Plans a request, and caches the plan for [`confirm`].
#[expect(clippy::needless_pass_by_value, reason = "a handler owns its body")]
fn plan(call: &Call, request: Request) -> ApiResult<Plan> {
    let plan = plans::preview(call, call.snapshot(), &request)?;
    call.service.plans.insert(&call.token.name, plan.clone())?;
    Ok(plan)
}

/// Executes any command but a confirmation.
fn change(call: &Call, submission: Submission) -> ApiResult<String> {
    // The captain probes the servers and downloads the files that a confirmed plan names, so it
    // must never receive one that a client wrote.
    if matches!(submission.kind, CommandKind::Confirm(_)) {
        let hint = "send its digest to /internal/confirmations";
        return Err(Diagnostic::invalid_input("a client cannot send a plan", hint).into());
    }

    check_size(&submission)?;
    execute(call, submission)
}

/// Confirms one of the plans that [`plan`] has made for this token.
fn confirm(call: &Call, body: PlanConfirmation) -> ApiResult<String> {
    let kind = call.service.plans.confirm(&call.token.name, &body.digest)?;
    execute(call, kind.typed(body.typed))
}

/// Authorizes a command and returns the result of [`pooldeck_commands::execute`].
fn execute(call: &Call, submission: Submission) -> ApiResult<String> {
    let now = Timestamp::now();
    call.authorize().submission(&submission.kind, now)?;

    let command = Command::new(call.token.actor(), now, submission);
    let sent = pooldeck_commands::execute(call.store(), &command)?;

    // The client's next read must see its change. If this fails, so does that read.
    drop(call.service.views.current(call.store()));
    Ok(sent.into_text())
}

/// Withdraws one of the token's own commands with [`Command::withdraw`].
#[expect(clippy::needless_pass_by_value, reason = "a handler owns its body")]
fn withdraw(call: &Call, key: String) -> ApiResult<bool> {
    let command = call.snapshot().commands.get(&key);
    if command.is_none_or(|command| command.by != call.token.actor()) {
        let message = "a token can withdraw only its own commands";
        return Err(Diagnostic::new(ErrorKind::PermissionDenied, message).into());
    }
    Ok(Command::withdraw(call.store(), &key)?)
}

/// Rejects a command that exceeds [`MAX_BODY_BYTES`] with 413, because even a rejected one stays
/// in the store for an hour.
fn check_size(submission: &Submission) -> ApiResult<()> {
    // Only admins define add-ons, whose manifests can be large.
    if matches!(submission.kind, CommandKind::DefineAddon(_)) {
        return Ok(());
    }

    if serde_json::to_vec(submission)?.len() > MAX_BODY_BYTES {
        let message = format!("the change exceeds {MAX_BODY_BYTES} bytes");
        let error = Diagnostic::new(ErrorKind::InvalidInput, message);
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, error));
    }
    Ok(())
}
