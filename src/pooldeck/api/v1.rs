//! The public endpoints. Their documents are those of the CLI's `-o json`.

#![expect(
    clippy::unnecessary_wraps,
    clippy::needless_pass_by_value,
    reason = "all handlers have the same signature"
)]

use jiff::{SignedDuration, Timestamp};
use pooldeck_client::access::{GrantListJson, KubeconfigJson, PoolAccess};
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    auth::access::{AccessRequest, AccessRole, parse_subject},
    cluster::logs::{LogQuery, LogTail},
};
use pooldeck_state::store::{audit::AuditEntry, record::key};
use pooldeck_status::{
    capacity::CapacityWeek,
    deadlines, time_zone,
    timeline::TimelineFilter,
    what_if::{Failure, WhatIf, ZoneCapacity},
};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    commands,
    error::{ApiError, ApiResult},
    events, plans,
    route::{QueryParameter, Route},
    service::Call,
};
use crate::json::{
    AlertListJson, CapacityWeekJson, DeadlineListJson, PoolDetailJson, PoolListJson, RunDetailJson,
    RunListJson, ServerDetailJson, ServerListJson, TimelineJson, TokenJson, WhatIfJson,
};

const TIMELINE_QUERY: [QueryParameter; 3] = [
    QueryParameter {
        name: "since",
        description: "Omit what ended before this duration ago, such as 12h, or before an RFC 3339 time",
    },
    QueryParameter {
        name: "pool",
        description: "Only this pool and the servers that were in it",
    },
    QueryParameter {
        name: "server",
        description: "Only this server and the runs that involved it",
    },
];

/// Returns all public endpoints.
pub fn routes() -> Vec<Route> {
    let mut routes = status_routes();
    routes.extend(change_routes());
    routes.extend(credential_routes());
    routes
}

/// Returns the endpoints that describe the fleet.
fn status_routes() -> Vec<Route> {
    vec![
        Route::get(
            "/v1/token",
            "getToken",
            "Show the caller's role, scope and quota",
            token,
        ),
        Route::get("/v1/servers", "listServers", "List servers", servers).cached(),
        Route::get("/v1/servers/{server}", "getServer", "Show a server", server),
        Route::post(
            "/v1/servers/{server}/logs",
            "readServerLog",
            "Read the end of a log, or what follows a cursor; \
             outside the token's pools it needs the admin role",
            server_log,
        )
        .for_operators(),
        Route::get(
            "/v1/pools",
            "listPools",
            "List pools and spare servers",
            pools,
        )
        .cached(),
        Route::get("/v1/pools/{pool}", "getPool", "Show a pool", pool),
        Route::get(
            "/v1/alerts",
            "listAlerts",
            "List alerts, most severe first",
            alerts,
        )
        .cached(),
        Route::get(
            "/v1/deadlines",
            "listDeadlines",
            "List the certificates, keys, tokens and releases that expire",
            deadlines,
        ),
        Route::get(
            "/v1/capacity",
            "getCapacity",
            "Predict the size of each pool and the free capacity for the coming week",
            capacity,
        ),
        Route::get(
            "/v1/timeline",
            "getTimeline",
            "List runs, commands, decisions, outages, reboots and alerts, newest first",
            timeline,
        )
        .with_query(&TIMELINE_QUERY),
        Route::post(
            "/v1/what-if",
            "predictFailure",
            "Predict what happens to each pool if servers or zones fail",
            what_if,
        ),
    ]
}

/// Returns the endpoints that preview, submit and follow changes.
fn change_routes() -> Vec<Route> {
    vec![
        Route::post(
            "/v1/plans",
            "createPlan",
            "Preview an operation without changing anything",
            plans::create,
        ),
        Route::post(
            "/v1/plans/{plan}/apply",
            "applyPlan",
            "Start a run, unless the plan has become worse or exceeds the quota",
            plans::apply,
        )
        .for_operators(),
        Route::post(
            "/v1/commands",
            "executeCommand",
            "Preview or execute a command that starts no run",
            commands::execute,
        )
        .for_operators(),
        Route::get("/v1/runs", "listRuns", "List runs, newest first", runs).cached(),
        Route::get("/v1/runs/{run}", "getRun", "Show a run and its steps", run),
        Route::get(
            "/v1/runs/{run}/events",
            "listRunEvents",
            "List a run's events, or follow them with `Accept: text/event-stream`",
            events::list,
        )
        .streaming_events(),
    ]
}

/// Returns the endpoints that issue, list and revoke kubeconfigs.
fn credential_routes() -> Vec<Route> {
    vec![
        Route::post(
            "/v1/pools/{pool}/admin-kubeconfig",
            "downloadAdminKubeconfig",
            "Download the permanent admin certificate, which cannot be revoked; \
             needs the admin role",
            admin_kubeconfig,
        )
        .for_operators(),
        Route::get(
            "/v1/pools/{pool}/oidc-kubeconfig",
            "getOidcKubeconfig",
            "Get a kubeconfig for single sign-on with kubelogin",
            oidc_kubeconfig,
        )
        .for_operators(),
        Route::post(
            "/v1/pools/{pool}/grants",
            "createGrant",
            "Issue a personal, expiring and revocable kubeconfig",
            create_grant,
        )
        .for_operators(),
        Route::get(
            "/v1/pools/{pool}/grants",
            "listGrants",
            "List the issued kubeconfigs",
            list_grants,
        )
        .for_operators(),
        Route::get(
            "/v1/pools/{pool}/grants/{subject}",
            "findGrants",
            "Show one grant, or all grants of a user",
            find_grants,
        )
        .for_operators(),
        Route::delete(
            "/v1/pools/{pool}/grants/{subject}",
            "revokeGrants",
            "Revoke one grant, or all grants of a user",
            revoke_grants,
        )
        .for_operators(),
    ]
}

fn token(call: &Call) -> ApiResult<TokenJson> {
    Ok(TokenJson::new(&call.token, &call.snapshot().fleet))
}

fn servers(call: &Call) -> ApiResult<ServerListJson> {
    let visible = call.visible();
    let status = &call.view.status;
    let servers = status
        .servers
        .iter()
        .filter(|row| visible.server(row.name.as_str()))
        .map(Into::into)
        .collect();
    Ok(ServerListJson { servers })
}

fn server(call: &Call) -> ApiResult<ServerDetailJson> {
    let name: ServerName = call.parameter(0, "server")?;
    let status = &call.view.status;
    let visible = call.visible();
    let Some(row) = status
        .server(&name)
        .filter(|_| visible.server(name.as_str()))
    else {
        return Err(ApiError::not_found("server", name));
    };

    let mut detail = ServerDetailJson::new(status, row);
    for leftover in &mut detail.leftover_data {
        leftover.redact(|pool| visible.pool(pool.as_str()));
    }
    Ok(detail)
}

fn server_log(call: &Call, query: LogQuery) -> ApiResult<LogTail> {
    let name: ServerName = call.parameter(0, "server")?;
    if !call.visible().server(name.as_str()) {
        return Err(ApiError::not_found("server", name));
    }
    call.authorize().logs(&name)?;

    let Some(reader) = &call.service.logs else {
        let message = "this process cannot read logs";
        return Err(Diagnostic::new(ErrorKind::Unavailable, message).into());
    };

    // This bypasses the cluster's own audit log, so nothing is read without an entry here.
    query.validate()?;
    audit_log_read(call, &name, &query)?;
    Ok(reader.read(call.snapshot(), &name, &query)?)
}

/// Records that the token reads a log, unless a recent entry says so.
fn audit_log_read(call: &Call, server: &ServerName, query: &LogQuery) -> ApiResult<()> {
    let snapshot = call.snapshot();
    let now = Timestamp::now();
    let entry = AuditEntry::log_read(&call.token.actor(), now, snapshot, server, query);
    if entry.is_repeated_read(&snapshot.audit_log) {
        return Ok(());
    }

    call.authorize().another_log(now)?;
    Ok(entry.write(call.store())?)
}

fn pools(call: &Call) -> ApiResult<PoolListJson> {
    let status = &call.view.status;
    let rows = status
        .pools
        .iter()
        .filter(|row| call.token.covers(row.name.as_str()));
    Ok(PoolListJson::new(status, rows))
}

fn pool(call: &Call) -> ApiResult<PoolDetailJson> {
    let pool = call.pool()?;
    let status = &call.view.status;
    let Some(row) = status.pool(&pool.name) else {
        return Err(ApiError::not_found("pool", &pool.name));
    };
    Ok(PoolDetailJson::new(status, pool, row, call.view.at))
}

fn alerts(call: &Call) -> ApiResult<AlertListJson> {
    let visible = call.visible();
    let status = &call.view.status;
    let alerts = status.alerts.iter().filter(|alert| visible.alert(alert));
    Ok(AlertListJson {
        alerts: Some(alerts.map(Into::into).collect()),
        error: None,
    })
}

fn deadlines(call: &Call) -> ApiResult<DeadlineListJson> {
    let visible = call.visible();
    let now = call.view.at;

    let mut deadlines = deadlines::all(call.snapshot(), now);
    deadlines.retain(|deadline| match &deadline.pool {
        Some(pool) => visible.pool(pool.as_str()),
        None => visible.is_global(),
    });
    Ok(DeadlineListJson::new(deadlines, now))
}

fn capacity(call: &Call) -> ApiResult<CapacityWeekJson> {
    let mut week = CapacityWeek::new(call.snapshot(), call.view.at);
    week.retain_pools(|pool| call.token.covers(pool.as_str()));
    Ok(week.into())
}

fn timeline(call: &Call) -> ApiResult<TimelineJson> {
    let query = &call.query;
    let filter = TimelineFilter {
        since: query
            .get("since")
            .map(|text| TimelineFilter::parse_since(text, call.view.at, &time_zone::local()))
            .transpose()?,
        pool: query.get("pool").map(|name| name.parse()).transpose()?,
        server: query.get("server").map(|name| name.parse()).transpose()?,
    };

    let visible = call.visible();
    let entries = filter
        .select(&call.view.status)
        .filter(|entry| visible.timeline(entry));
    Ok(TimelineJson::new(entries))
}

/// Handles `POST /v1/what-if`. The prediction covers all pools, because they compete for spares, but
/// the response omits those outside the token's scope.
fn what_if(call: &Call, failure: Failure) -> ApiResult<WhatIfJson> {
    let visible = call.visible();
    let status = &call.view.status;
    let visible_servers = status
        .servers
        .iter()
        .filter(|row| visible.server(row.name.as_str()));

    // A hidden server or zone gets the same error as one that does not exist.
    for name in &failure.servers {
        if !visible.server(name.as_str()) || status.server(name).is_none() {
            return Err(ApiError::not_found("server", name));
        }
    }
    for zone in &failure.zones {
        let is_known = visible_servers
            .clone()
            .any(|row| row.zone.as_ref() == Some(zone));
        if !is_known {
            return Err(ApiError::not_found("zone", zone.escape_debug()));
        }
    }

    let failed = failure.resolve(status)?;
    let stale = pooldeck_client::stale_for_failure(
        &status.snapshot,
        &failed,
        pooldeck_client::MAX_FACTS_AGE,
        call.view.at,
    );
    let view = if call.refresh(stale) {
        &call.service.views.current(call.store())?
    } else {
        &call.view
    };

    let mut result = WhatIf::new(&view.status, &failure, view.at)?;
    result.failed.retain(|name| visible.server(name.as_str()));
    result
        .pools
        .retain(|outcome| visible.pool(outcome.pool.as_str()));
    result.unaffected.retain(|pool| visible.pool(pool.as_str()));

    let zones = ZoneCapacity::of(status, visible_servers);
    Ok(WhatIfJson::new(result, zones))
}

fn runs(call: &Call) -> ApiResult<RunListJson> {
    let visible = call.visible();
    let snapshot = call.snapshot();
    let runs = snapshot.runs.values().rev().filter(|run| visible.run(run));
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
    with_pool_access(call, |access| access.admin(body.confirm))
}

#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method is not generic over the lifetime"
)]
fn oidc_kubeconfig(call: &Call) -> ApiResult<KubeconfigJson> {
    with_pool_access(call, |access| access.single_sign_on())
}

fn create_grant(call: &Call, body: GrantRequest) -> ApiResult<KubeconfigJson> {
    let ttl = match body.ttl_seconds {
        Some(seconds) => SignedDuration::from_secs(seconds.into()),
        None => AccessRequest::DEFAULT_TTL,
    };
    let user = body
        .user
        .unwrap_or_else(|| AccessRequest::user_for(call.token.name.as_str()));

    let request = AccessRequest::new(&user, body.role, body.namespace.as_deref(), ttl)?
        .limited_to(call.token.expires.duration_since(Timestamp::now()))?;
    with_pool_access(call, |access| access.issue(&request))
}

fn list_grants(call: &Call) -> ApiResult<GrantListJson> {
    // An empty subject matches every grant.
    with_pool_access(call, |access| access.list(""))
}

fn find_grants(call: &Call) -> ApiResult<GrantListJson> {
    let subject = subject(call)?;
    with_pool_access(call, |access| access.list(&subject))
}

fn revoke_grants(call: &Call) -> ApiResult<GrantListJson> {
    let subject = subject(call)?;
    with_pool_access(call, |access| access.revoke(&subject))
}

/// Returns the grant or user that the second path parameter names.
fn subject(call: &Call) -> ApiResult<String> {
    let text: String = call.parameter(1, "grant")?;
    parse_subject(&text).map_err(|_| ApiError::not_found("grant", text.escape_debug()))
}

/// Runs `action` on the credentials of the pool that the path names. Fails in the demo.
fn with_pool_access<T>(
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
