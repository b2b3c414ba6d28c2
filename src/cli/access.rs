//! `pooldeck pool kubeconfig`: prints the admin kubeconfig, and manages limited access.

use clap::{ArgGroup, Args};
use jiff::SignedDuration;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{
    CliContext, CliError, CliResult, pool, session,
    table::{Align::Left, field, table},
};
use crate::{
    client::access::{GrantListJson, KubeconfigJson, PoolAccess},
    json::AccessPreviewJson,
    model::{
        Diagnostic, PoolName,
        access::{AccessRequest, AccessRole, Grant, parse_subject},
        automation::parse_duration,
    },
    store::actor::actor,
};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("mode").args(["user", "list", "revoke"]))]
pub struct KubeconfigArgs {
    /// Pool name
    name: PoolName,
    /// Issue limited, expiring access for this user instead of full access
    #[arg(long, requires = "role")]
    user: Option<String>,
    /// Built-in ClusterRole to grant
    #[arg(long, requires = "user", conflicts_with_all = ["list", "revoke"])]
    role: Option<AccessRole>,
    /// Limit the access to this namespace [default: all; edit and admin exclude system namespaces]
    #[arg(long, requires = "user", conflicts_with_all = ["list", "revoke"])]
    namespace: Option<String>,
    /// Lifetime of the access, from 10m to 720h [default: 8h]
    #[arg(long, requires = "user", conflicts_with_all = ["list", "revoke"])]
    #[arg(value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<SignedDuration>,
    /// List the access that was issued
    #[arg(long)]
    list: bool,
    /// Revoke one grant, or all grants of a user
    #[arg(long, value_name = "USER|GRANT", value_parser = parse_subject)]
    revoke: Option<String>,
}

pub fn dispatch(ctx: &mut CliContext<'_>, args: &KubeconfigArgs) -> CliResult {
    let name = &args.name;
    if let Some((user, role)) = args.user.as_ref().zip(args.role) {
        let ttl = args.ttl.unwrap_or(AccessRequest::DEFAULT_TTL);
        let request = AccessRequest::new(user, role, args.namespace.as_deref(), ttl)
            .map_err(CliError::Usage)?;
        return if ctx.flags.plan_only {
            preview(ctx, name, &request)
        } else {
            issue(ctx, name, Some(&request))
        };
    }
    match &args.revoke {
        Some(subject) if !ctx.flags.plan_only => revoke(ctx, name, subject),
        Some(subject) => list(ctx, name, subject),
        None if args.list => list(ctx, name, ""),
        None if ctx.flags.plan_only => Err(CliError::usage(
            "the admin kubeconfig has no preview",
            "use `--plan-only` with `--user` or `--revoke`",
        )),
        None => issue(ctx, name, None),
    }
}

fn preview(ctx: &mut CliContext<'_>, name: &PoolName, request: &AccessRequest) -> CliResult {
    pool::find(&session::open(ctx)?.snapshot()?.fleet, name)?;
    if ctx.flags.json {
        return ctx.print_json(&AccessPreviewJson::from(request));
    }
    ctx.print(format!("Issue a kubeconfig for {name}"))?;
    ctx.print_all(request.preview().map(|(label, value)| field(label, value)))
}

/// Runs `local` over the operator's SSH login or, with `--api`, has the captain do the same.
fn perform<T: DeserializeOwned>(
    ctx: &mut CliContext<'_>,
    name: &PoolName,
    (method, path, body): (Method, &str, Option<serde_json::Value>),
    local: impl FnOnce(&PoolAccess<'_>) -> Result<T, Diagnostic>,
) -> CliResult<T> {
    if let Some(api) = session::api(ctx)? {
        ctx.require_writable()?;
        return Ok(api.call(&method, &format!("v1/pools/{name}/{path}"), body.as_ref())?);
    }
    let opened = session::open_for_ssh(ctx)?;
    let snapshot = opened.snapshot()?;
    Ok(local(&PoolAccess {
        store: &*opened.store,
        snapshot: &snapshot,
        pool: pool::find(&snapshot.fleet, name)?,
        by: &actor(),
    })?)
}

/// Prints a kubeconfig for `request`, or else the admin kubeconfig.
fn issue(ctx: &mut CliContext<'_>, name: &PoolName, request: Option<&AccessRequest>) -> CliResult {
    let body = request.map(|it| {
        json!({
            "user": it.user,
            "role": it.role,
            "namespace": it.namespace,
            "ttl_seconds": it.ttl.as_secs(),
        })
    });
    let call = (
        Method::POST,
        request.map_or("kubeconfig", |_| "grants"),
        body,
    );
    let issued: KubeconfigJson = perform(ctx, name, call, |access| access.kubeconfig(request))?;
    if let Some(grant) = &issued.grant {
        ctx.note(format!("issued {grant}"))?;
    }
    issued.warnings.iter().try_for_each(|it| ctx.warn(it))?;
    if ctx.flags.json {
        return ctx.print_json(&issued);
    }
    ctx.print_all([issued.kubeconfig.trim_end()])
}

/// Prints the grants of `subject`, or all if it is empty.
fn list(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
    let path = format!("grants/{subject}");
    let call = (Method::GET, path.trim_end_matches('/'), None);
    let found: GrantListJson = perform(ctx, name, call, |access| access.list(subject))?;
    if ctx.flags.json {
        return ctx.print_json(&found);
    }
    let now = ctx.now();
    let cells = |it: &Grant| {
        let expires = if it.expires <= now {
            "expired".to_owned()
        } else {
            it.expires.to_string()
        };
        [
            it.id.clone(),
            it.user.clone(),
            it.role.to_string(),
            expires,
            it.scope(),
        ]
    };
    let heading = ["GRANT", "USER", "ROLE", "EXPIRES", "NAMESPACES"].map(|title| (title, Left));
    ctx.print_all(table(
        heading,
        &found.grants.iter().map(cells).collect::<Vec<_>>(),
    ))
}

fn revoke(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
    let call = (Method::DELETE, &*format!("grants/{subject}"), None);
    let revoked: GrantListJson = perform(ctx, name, call, |access| access.revoke(subject))?;
    revoked.warnings.iter().try_for_each(|it| ctx.warn(it))?;
    if ctx.flags.json {
        return ctx.print_json(&revoked);
    }
    let ids: Vec<&str> = revoked.grants.iter().map(|it| it.id.as_str()).collect();
    ctx.print_all([format!("revoked {}", ids.join(", "))])
}
