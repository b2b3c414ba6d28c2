//! Previews an operation and applies it by its plan ID.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, Note, name::TokenName};
use pooldeck_planner::ops::{Plan, Request};
use pooldeck_state::{
    commands::Intent,
    store::{
        command::{CommandKind, CommandResult, PlanConfirmation},
        snapshot::Snapshot,
    },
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
    digest: String,
    bytes: usize,
    plan: Arc<Plan>,
}

impl PlanCache {
    pub fn insert(&self, token: &TokenName, plan: Plan) -> ApiResult<()> {
        let (digest, bytes) = PlanConfirmation::digest_of(&plan)?;
        let mut all = lock(&self.0);
        for plans in all.values_mut() {
            plans.retain(|cached| cached.created.elapsed() < PLAN_TTL);
        }
        let (plans, mut total) = (all.entry(token.clone()).or_default(), 0);
        plans.retain(|cached| {
            total += cached.bytes;
            cached.digest != digest && total <= MAX_BYTES_PER_TOKEN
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
        let is_wanted = |cached: &&CachedPlan| {
            (cached.plan.id.0 == id || cached.digest == id) && cached.created.elapsed() < PLAN_TTL
        };
        let plan = lock(&self.0)
            .get(token)
            .and_then(|plans| Some(Arc::clone(&plans.iter().find(is_wanted)?.plan)));
        let plan = plan.ok_or_else(|| {
            Diagnostic::new(ErrorKind::NotFound, "plan not found")
                .with_cause("a plan belongs to one token, and lasts 30 minutes or until the captain restarts")
                .with_hint("preview the change again")
        })?;
        Ok(CommandKind::Confirm(Box::new((*plan).clone())))
    }
}

/// Plans a request that the token may make, and warns if its quota would refuse the plan.
pub fn preview(call: &Call, snapshot: &Snapshot, request: &Request) -> ApiResult<Plan> {
    call.authorize().request(request)?;
    // The CLI and the dashboard check this when they read their input.
    if let Request::Maintain(it) = request {
        Note::new("", Timestamp::now(), it.until, &it.reason)?;
    }
    if snapshot.inventory.blocking_error().is_some() {
        let error = Diagnostic::new(ErrorKind::FailedPrecondition, "the inventory is invalid");
        let hint = "an administrator must run `pooldeck inventory check` on the captain's host";
        return Err(error.with_hint(hint).into());
    }
    let planned = pooldeck_client::preview_within(snapshot, request, Timestamp::now(), &|pool| {
        call.token.covers(pool.as_str())
    });
    let mut plan = planned.map_err(ApiError::refused)?;
    if let Err(error) = call.token.check_quota(&snapshot.fleet, plan.pools()) {
        plan.summary.cautions.insert(0, error.summary());
    }
    Ok(plan)
}

/// Handles `POST /v1/plans`: previews the operation and caches the plan for [`apply`].
pub fn create(call: &Call, body: CommandBody) -> ApiResult<PlanJson> {
    let no_run =
        || Diagnostic::invalid_input("this command starts no run", "send it to POST /v1/commands");
    let request = match body.resolve(call)? {
        Intent::Run(request) => request,
        Intent::Command(kind) if kind.leads_to_plan() => match call.submit(kind)? {
            CommandResult::Inspected(request) => (*request).into(),
            _ => return Err(no_run().into()),
        },
        Intent::Command(_) => return Err(no_run().into()),
    };
    call.authorize().request(&request)?;
    // Servers that a run has just released cannot be selected before their next probe.
    let mut reader = pooldeck_client::await_observations(call.store(), None, |_| ())?;
    let mut plan = preview(call, reader.snapshot(), &request);
    let mut stale = pooldeck_client::stale_for_preview(
        reader.snapshot(),
        Some(&request),
        plan.as_ref().ok(),
        pooldeck_client::MAX_FACTS_AGE,
        Timestamp::now(),
    );
    stale.extend(request.inspects().cloned());
    stale.retain(|it| call.visible().server(it.as_str()));
    // A viewer may not submit the probe, and gets a preview from the stored facts.
    if !stale.is_empty()
        && call
            .submit(CommandKind::Check(stale.into_iter().collect()))
            .is_ok()
    {
        reader.refresh(call.store())?;
        plan = preview(call, reader.snapshot(), &request);
    }
    let plan = plan?;
    let document = PlanJson::from(&plan);
    call.service.plans.insert(&call.token.name, plan)?;
    Ok(document)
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
