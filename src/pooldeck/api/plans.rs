//! Previews an operation and applies it by its plan ID.
//!
//! A client never sends a plan. The API keeps each plan that it has made, and the client refers to
//! it by its ID or digest.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_commands::{Intent, Names, reserved_fields};
use pooldeck_model::{Diagnostic, ErrorKind, Note, name::TokenName};
use pooldeck_planner::ops::{Plan, Request};
use pooldeck_state::store::{
    command::{CommandKind, CommandResult, PlanConfirmation, StaleFacts},
    snapshot::Snapshot,
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    commands::CommandBody,
    error::{ApiError, ApiResult},
    service::Call,
    view::lock,
};
use crate::json::{OperationJson, PlanJson};

/// How long a previewed plan can be applied by its ID.
const PLAN_TTL: Duration = Duration::from_mins(30);

const MAX_PLANS_PER_TOKEN: usize = 64;

/// Limit on the JSON size of a token's plans, besides the newest.
const MAX_BYTES_PER_TOKEN: usize = 2 << 20;

/// Each token's latest plans, in memory only. They are lost when the process exits.
#[derive(Default)]
pub struct PlanCache(Mutex<BTreeMap<TokenName, VecDeque<CachedPlan>>>);

struct CachedPlan {
    created: Instant,
    /// The SHA-256 of the plan's JSON. Unlike the plan's ID, it covers the warnings.
    digest: String,
    /// The length of that JSON.
    bytes: usize,
    plan: Arc<Plan>,
}

impl PlanCache {
    /// Caches a plan for `token`, and evicts the plans that have expired or exceed its limits.
    pub fn insert(&self, token: &TokenName, plan: Plan) -> ApiResult<()> {
        let (digest, bytes) = PlanConfirmation::digest_of(&plan)?;

        let mut all = lock(&self.0);
        for plans in all.values_mut() {
            plans.retain(|cached| cached.created.elapsed() < PLAN_TTL);
        }

        // The newest plans come first, so both limits evict the oldest. An identical plan is
        // replaced, which renews its lifetime.
        let plans = all.entry(token.clone()).or_default();
        let mut total_bytes = 0;
        plans.retain(|cached| {
            total_bytes += cached.bytes;
            cached.digest != digest && total_bytes <= MAX_BYTES_PER_TOKEN
        });
        plans.truncate(MAX_PLANS_PER_TOKEN - 1);

        plans.push_front(CachedPlan {
            created: Instant::now(),
            digest,
            bytes,
            plan: Arc::new(plan),
        });
        Ok(())
    }

    /// Returns the command that confirms the token's newest plan with this ID or digest.
    pub fn confirm(&self, token: &TokenName, id: &str) -> Result<CommandKind, Diagnostic> {
        let Some(plan) = self.find(token, id) else {
            let cause =
                "a plan belongs to one token, and lasts 30 minutes or until the captain restarts";
            return Err(Diagnostic::new(ErrorKind::NotFound, "plan not found")
                .with_cause(cause)
                .with_hint("preview the change again"));
        };
        Ok(CommandKind::Confirm(Box::new((*plan).clone())))
    }

    fn find(&self, token: &TokenName, id: &str) -> Option<Arc<Plan>> {
        let all = lock(&self.0);
        let cached = all.get(token)?.iter().find(|cached| {
            (cached.plan.id.0 == id || cached.digest == id) && cached.created.elapsed() < PLAN_TTL
        })?;
        Some(Arc::clone(&cached.plan))
    }
}

/// Plans a request that the token may make, and warns if its networks do not allow the plan.
pub fn preview(call: &Call, snapshot: &Snapshot, request: &Request) -> ApiResult<Plan> {
    call.authorize().request(request)?;
    call.authorize().names(&Names::in_request(request))?;
    reserved_fields::check_request(snapshot, request)?;

    // The note is built only to validate its end and reason. The CLI and the dashboard do that when
    // they read their input.
    if let Request::Maintain(maintain) = request {
        Note::new("", Timestamp::now(), maintain.until, &maintain.reason)?;
    }

    let Ok(inventory_warning) = snapshot.check_inventory(request) else {
        let error = Diagnostic::new(ErrorKind::FailedPrecondition, "the inventory is invalid");
        let hint = "an administrator must run `pooldeck inventory check` on the captain's host";
        return Err(error.with_hint(hint).into());
    };

    let planned = pooldeck_client::preview_within(snapshot, request, Timestamp::now(), &|pool| {
        call.token.covers(pool.as_str())
    });
    let mut plan = planned.map_err(ApiError::refused)?;
    let cautions = &mut plan.summary.cautions;
    cautions.extend(inventory_warning.map(str::to_owned));

    // The captain enforces this when the plan is applied.
    let addresses = plan
        .pools()
        .try_for_each(|pool| call.token.check_addresses(&snapshot.fleet, pool));
    if let Err(error) = addresses {
        plan.summary.cautions.insert(0, error.summary());
    }
    Ok(plan)
}

/// Handles `POST /v1/plans`: previews the operation and caches the plan for [`apply`].
pub fn create(call: &Call, body: CommandBody) -> ApiResult<PlanJson> {
    let request = resolve_request(call, body)?;
    call.authorize().request(&request)?;

    // Servers that a run has just released cannot be selected before their next probe.
    let mut reader = pooldeck_client::await_observations(call.store(), None, |_| ())?;

    // The first plan shows which servers matter. An error is not returned yet, because stale facts
    // may have caused it.
    let mut plan = preview(call, reader.snapshot(), &request);
    let mut refreshed = StaleFacts::default();
    for _ in 0..pooldeck_client::MAX_REFRESH_ROUNDS {
        let mut stale = pooldeck_client::stale_for_preview(
            reader.snapshot(),
            Some(&request),
            plan.as_ref().ok(),
            pooldeck_client::MAX_FACTS_AGE,
            Timestamp::now(),
        );
        stale.servers.extend(request.inspects().cloned());
        if !call.refresh(stale.without(&refreshed)) {
            break;
        }
        refreshed.extend(stale);

        reader.refresh(call.store())?;
        plan = preview(call, reader.snapshot(), &request);
    }

    let plan = plan?;
    let document = PlanJson::from(&plan);
    call.service.plans.insert(&call.token.name, plan)?;
    Ok(document)
}

/// Returns the request to plan, or an error if the command starts no run.
fn resolve_request(call: &Call, body: CommandBody) -> ApiResult<Request> {
    let kind = match body.resolve(call)? {
        Intent::Run(request) => return Ok(request),
        Intent::Command(kind) => kind,
    };

    // A restore can be planned only after the captain has inspected the backup.
    if kind.leads_to_plan()
        && let CommandResult::Inspected(request) = call.submit(kind)?
    {
        return Ok((*request).into());
    }

    let hint = "send it to POST /v1/commands";
    Err(Diagnostic::invalid_input("this command starts no run", hint).into())
}

/// Confirms a plan.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmRequest {
    /// Required if data is lost or the pool is protected: the name in the plan's `confirm` field.
    pub confirm: Option<String>,
}

/// Handles `POST /v1/plans/{plan}/apply`: submits one of the token's cached plans, and returns the
/// run that the captain has started.
pub fn apply(call: &Call, body: ConfirmRequest) -> ApiResult<OperationJson> {
    let id: String = call.parameter(0, "plan")?;
    let confirm = call.service.plans.confirm(&call.token.name, &id)?;
    let run = call.submit_for_run(confirm.typed(body.confirm))?;
    Ok(OperationJson {
        plan: Some(run.plan().into()),
        run: (&run).into(),
    })
}
