//! The public endpoints. Their documents are those of the CLI's `-o json`.

#![expect(
    clippy::unnecessary_wraps,
    clippy::needless_pass_by_value,
    reason = "all handlers have the same signature"
)]

use axum::http::Method;
use jiff::SignedDuration;
use pooldeck_client::access::{GrantListJson, KubeconfigJson, PoolAccess};
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    auth::access::{AccessRequest, AccessRole, parse_subject},
    cluster::logs::{LogQuery, LogTail},
};
use pooldeck_state::{
    status::{
        capacity::CapacityWeek,
        time_zone,
        timeline::TimelineFilter,
        what_if::{Failure, WhatIf, ZoneCapacity},
    },
    store::record::key,
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    commands,
    error::{ApiError, ApiResult},
    events, plans,
    route::Route,
    service::Call,
};
use crate::json::{
    AlertListJson, CapacityWeekJson, PoolDetailJson, PoolListJson, RunDetailJson, RunListJson,
    ServerDetailJson, ServerListJson, TimelineJson, TokenJson, WhatIfJson,
};

const TIMELINE_QUERY: [(&str, &str); 3] = [
    (
        "since",
        "Omit what ended before this duration ago, such as 12h, or before an RFC 3339 time",
    ),
    ("pool", "Only this pool and the servers that were in it"),
    ("server", "Only this server and the runs that involved it"),
];

#[rustfmt::skip]
pub fn routes() -> Vec<Route> {
    let get = |path| (Method::GET, path);
    vec![
        Route::new(get("/v1/token"), ("getToken", "Show the caller's role, scope and quota"), token),
        Route::new(get("/v1/servers"), ("listServers", "List servers"), servers).cached(),
        Route::new(get("/v1/servers/{server}"), ("getServer", "Show a server"), server),
        Route::post("/v1/servers/{server}/logs", ("readServerLog", "Read the end of a log, or what follows a cursor; outside the token's pools it needs the admin role"), server_log).for_operators(),
        Route::new(get("/v1/pools"), ("listPools", "List pools and spare servers"), pools).cached(),
        Route::new(get("/v1/pools/{pool}"), ("getPool", "Show a pool"), pool),
        Route::new(get("/v1/alerts"), ("listAlerts", "List alerts, most severe first"), alerts).cached(),
        Route::new(get("/v1/deadlines"), ("listDeadlines", "List the certificates, keys, tokens and releases that expire"), deadlines),
        Route::new(get("/v1/capacity"), ("getCapacity", "Predict the size of each pool and the free capacity for the coming week"), capacity),
        Route::new(get("/v1/timeline"), ("getTimeline", "List runs, commands, decisions, outages, reboots and alerts, newest first"), timeline).with_query(&TIMELINE_QUERY),
        Route::post("/v1/what-if", ("predictFailure", "Predict what happens to each pool if servers or zones fail"), what_if),
        Route::post("/v1/plans", ("createPlan", "Preview an operation without changing anything"), plans::create),
        Route::post("/v1/plans/{plan}/apply", ("applyPlan", "Start a run, unless the plan has become worse or exceeds the quota"), plans::apply).for_operators(),
        Route::post("/v1/commands", ("executeCommand", "Preview or execute a command that starts no run"), commands::execute).for_operators(),
        Route::new(get("/v1/runs"), ("listRuns", "List runs, newest first"), runs).cached(),
        Route::new(get("/v1/runs/{run}"), ("getRun", "Show a run and its steps"), run),
        Route::new(get("/v1/runs/{run}/events"), ("listRunEvents", "List a run's events, or follow them with `Accept: text/event-stream`"), events::list).streaming_events(),
        Route::post("/v1/pools/{pool}/admin-kubeconfig", ("downloadAdminKubeconfig", "Download the permanent admin certificate, which cannot be revoked; needs the admin role"), admin_kubeconfig).for_operators(),
        Route::new(get("/v1/pools/{pool}/oidc-kubeconfig"), ("getOidcKubeconfig", "Get a kubeconfig for single sign-on with kubelogin"), oidc_kubeconfig).for_operators(),
        Route::post("/v1/pools/{pool}/grants", ("createGrant", "Issue a personal, expiring and revocable kubeconfig"), issue).for_operators(),
        Route::new(get("/v1/pools/{pool}/grants"), ("listGrants", "List the issued kubeconfigs"), grants).for_operators(),
        Route::new(get("/v1/pools/{pool}/grants/{subject}"), ("findGrants", "Show one grant, or all grants of a user"), grants).for_operators(),
        Route::new((Method::DELETE, "/v1/pools/{pool}/grants/{subject}"), ("revokeGrants", "Revoke one grant, or all grants of a user"), revoke).for_operators(),
    ]
}

fn token(call: &Call) -> ApiResult<TokenJson> {
    Ok(TokenJson::new(&call.token, &call.snapshot().fleet))
}

fn servers(call: &Call) -> ApiResult<ServerListJson> {
    let (visible, rows) = (call.visible(), call.view.status.servers.iter());
    let rows = rows.filter(|it| visible.server(it.name.as_str()));
    let servers = rows.map(Into::into).collect();
    Ok(ServerListJson { servers })
}

fn server(call: &Call) -> ApiResult<ServerDetailJson> {
    let (name, status): (ServerName, _) = (call.parameter(0, "server")?, &call.view.status);
    match status.server(&name) {
        Some(row) if call.visible().server(name.as_str()) => Ok(ServerDetailJson::new(status, row)),
        _ => Err(ApiError::not_found("server", name)),
    }
}

fn server_log(call: &Call, query: LogQuery) -> ApiResult<LogTail> {
    let name: ServerName = call.parameter(0, "server")?;
    if !call.visible().server(name.as_str()) {
        return Err(ApiError::not_found("server", name));
    }
    call.authorize().logs(&name)?;
    let reader =
        call.service.logs.as_ref().ok_or_else(|| {
            Diagnostic::new(ErrorKind::Unavailable, "this process cannot read logs")
        })?;
    Ok(reader.read(call.snapshot(), &name, &query)?)
}

fn pools(call: &Call) -> ApiResult<PoolListJson> {
    let status = &call.view.status;
    let rows = status.pools.iter();
    let rows = rows.filter(|it| call.token.covers(it.name.as_str()));
    Ok(PoolListJson::new(status, rows))
}

fn pool(call: &Call) -> ApiResult<PoolDetailJson> {
    let (pool, status) = (call.pool()?, &call.view.status);
    let row = status.pool(&pool.name);
    let row = row.ok_or_else(|| ApiError::not_found("pool", &pool.name))?;
    Ok(PoolDetailJson::new(status, pool, row, call.view.at))
}

fn alerts(call: &Call) -> ApiResult<AlertListJson> {
    let (visible, alerts) = (call.visible(), call.view.status.alerts.iter());
    Ok(AlertListJson {
        alerts: Some(
            alerts
                .filter(|it| visible.alert(it))
                .map(Into::into)
                .collect(),
        ),
        error: None,
    })
}

fn deadlines(call: &Call) -> ApiResult<crate::json::DeadlineListJson> {
    let (visible, now) = (call.visible(), call.view.at);
    let mut all = pooldeck_state::status::deadlines::all(call.view.snapshot(), now);
    all.retain(|deadline| {
        deadline
            .pool
            .as_ref()
            .map_or(visible.is_global(), |pool| visible.pool(pool.as_str()))
    });
    Ok(crate::json::DeadlineListJson::new(all, now))
}

fn capacity(call: &Call) -> ApiResult<CapacityWeekJson> {
    let mut week = CapacityWeek::new(call.snapshot(), call.view.at);
    week.retain_pools(|pool| call.token.covers(pool.as_str()));
    Ok(week.into())
}

fn timeline(call: &Call) -> ApiResult<TimelineJson> {
    let since = call.query.get("since");
    let since = since.map(|it| TimelineFilter::parse_since(it, call.view.at, &time_zone::local()));
    let filter = TimelineFilter {
        since: since.transpose()?,
        pool: call.query.get("pool").map(|it| it.parse()).transpose()?,
        server: call.query.get("server").map(|it| it.parse()).transpose()?,
    };
    let (visible, entries) = (call.visible(), filter.select(&call.view.status));
    Ok(TimelineJson::new(entries.filter(|it| visible.timeline(it))))
}

/// Handles `POST /v1/what-if`. The prediction covers all pools, because they compete for spares, but
/// the response omits those outside the token's scope.
fn what_if(call: &Call, failure: Failure) -> ApiResult<WhatIfJson> {
    let (visible, status) = (call.visible(), &call.view.status);
    if let Some(name) = failure
        .servers
        .iter()
        .find(|it| !visible.server(it.as_str()) || status.server(it).is_none())
    {
        return Err(ApiError::not_found("server", name));
    }
    let servers = || {
        status
            .servers
            .iter()
            .filter(|it| visible.server(it.name.as_str()))
    };
    let is_known = |zone: &&String| servers().any(|it| it.zone.as_ref() == Some(zone));
    if let Some(zone) = failure.zones.iter().find(|it| !is_known(it)) {
        return Err(ApiError::not_found("zone", zone.escape_debug()));
    }
    let mut result = WhatIf::new(status, &failure, call.view.at)?;
    result.failed.retain(|it| visible.server(it.as_str()));
    result.pools.retain(|it| visible.pool(it.pool.as_str()));
    result.unaffected.retain(|it| visible.pool(it.as_str()));
    Ok(WhatIfJson::new(result, ZoneCapacity::of(status, servers())))
}

fn runs(call: &Call) -> ApiResult<RunListJson> {
    let (visible, snapshot) = (call.visible(), call.snapshot());
    let runs = snapshot.runs.values().rev().filter(|it| visible.run(it));
    Ok(RunListJson::new(snapshot, runs))
}

fn run(call: &Call) -> ApiResult<RunDetailJson> {
    Ok(call.run()?.into())
}

/// Personal access to a pool's cluster.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct GrantRequest {
    /// The default is the token's name.
    user: Option<String>,
    role: AccessRole,
    /// By default all; `edit` and `admin` exclude the system namespaces.
    namespace: Option<String>,
    /// From 600 (10 minutes) to 2592000 (30 days). The default is 8 hours. It ends with the token
    /// at the latest.
    ttl_seconds: Option<u32>,
}

fn admin_kubeconfig(call: &Call, body: plans::ConfirmRequest) -> ApiResult<KubeconfigJson> {
    access(call, |access| access.admin(body.confirm))
}

#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method is not generic over the lifetime"
)]
fn oidc_kubeconfig(call: &Call) -> ApiResult<KubeconfigJson> {
    access(call, |access| access.single_sign_on())
}

fn issue(call: &Call, body: GrantRequest) -> ApiResult<KubeconfigJson> {
    let ttl = body
        .ttl_seconds
        .map(|it| SignedDuration::from_secs(it.into()));
    let ttl = ttl.unwrap_or(AccessRequest::DEFAULT_TTL);
    let user = body
        .user
        .unwrap_or_else(|| AccessRequest::user_for(call.token.name.as_str()));
    let request = AccessRequest::new(&user, body.role, body.namespace.as_deref(), ttl)?;
    let request = request.limited_to(call.token.expires.duration_since(jiff::Timestamp::now()));
    access(call, |access| access.issue(&request))
}

fn grants(call: &Call) -> ApiResult<GrantListJson> {
    let subject = call.parameters.get(1).map(|_| subject(call)).transpose()?;
    access(call, |access| access.list(&subject.unwrap_or_default()))
}

fn revoke(call: &Call) -> ApiResult<GrantListJson> {
    let subject = subject(call)?;
    access(call, |access| access.revoke(&subject))
}

fn subject(call: &Call) -> ApiResult<String> {
    let text: String = call.parameter(1, "grant")?;
    parse_subject(&text).map_err(|_| ApiError::not_found("grant", text.escape_debug()))
}

/// Runs `action` on the credentials of the pool that the path names. Fails in the demo.
fn access<T>(
    call: &Call,
    action: impl FnOnce(&PoolAccess<'_>) -> Result<T, Diagnostic>,
) -> ApiResult<T> {
    let pool = call.pool()?;
    // The simulated addresses might belong to real machines.
    if call.snapshot().revisions.contains_key(key::DEMO) {
        let message = "the demo's clusters are simulated and have no credentials";
        return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).into());
    }
    let access = PoolAccess {
        store: call.store(),
        snapshot: call.snapshot(),
        pool,
        by: &call.token.actor(),
    };
    action(&access).map_err(ApiError::refused)
}
