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
    model::{Diagnostic, ErrorKind},
    plan::{Plan, Request, compare},
    store::{
        change::Change,
        command::CommandKind,
        record::cache_key,
        replica::{Digests, Update},
    },
};

pub fn routes() -> [Route; 4] {
    [
        Route::internal("/internal/replica", replica),
        Route::internal("/internal/cache", cache),
        Route::internal("/internal/plans", plan),
        Route::internal("/internal/changes", change).for_operators(),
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

/// Authorizes and commits a change, and returns the result of [`Change::commit`]. A confirmed plan
/// is replaced by a fresh one, and rejected with 409 if that is worse.
fn change(call: &Call, mut change: Change) -> ApiResult<String> {
    call.authorize().change(&change)?;
    check_size(&change)?;
    // The captain probes the servers and downloads the files that a confirmed plan names, so it
    // must never receive one that a client wrote.
    if let Change::Enqueue(CommandKind::Confirm { plan, .. }) = &mut change {
        let fresh = plans::preview(call, call.snapshot(), &plan.request)?;
        let worse = compare::regressions(plan, &fresh);
        if !worse.is_empty() {
            let message = format!("changed since the preview: {}", worse.join("; "));
            let error = Diagnostic::new(ErrorKind::Conflict, message);
            return Err(ApiError::from(
                error.with_hint("review and confirm the new plan"),
            ));
        }
        **plan = fresh;
    }
    let result = change.commit(call.store(), &call.token.actor(), Timestamp::now())?;
    // The client's next read must see its change. If this fails, so does that read.
    drop(call.service.views.current(call.store()));
    Ok(result)
}

/// Rejects a change that exceeds [`MAX_BODY_BYTES`] with 413, because even a rejected command stays
/// in the store for an hour. The steps of a confirmed plan are not counted.
fn check_size(change: &Change) -> ApiResult<()> {
    let stored = match change {
        // Only admins define add-ons, whose manifests can be large.
        Change::SetAddons { .. } => return Ok(()),
        Change::Enqueue(CommandKind::Confirm { plan, typed }) => {
            serde_json::to_vec(&(&plan.request, typed))?
        }
        _ => serde_json::to_vec(change)?,
    };
    if stored.len() > MAX_BODY_BYTES {
        let message = format!("the change exceeds {MAX_BODY_BYTES} bytes");
        let error = Diagnostic::new(ErrorKind::InvalidInput, message);
        return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, error));
    }
    Ok(())
}
