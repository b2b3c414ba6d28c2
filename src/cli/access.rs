//! `pooldeck pool kubeconfig`, `list-grants` and `revoke-grant`: manage access to a pool's cluster.

use clap::{Args, builder::NonEmptyStringValueParser};
use jiff::SignedDuration;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{
    CliContext, CliError, CliResult, pool, session,
    table::{Align::Left, field, table},
};
use crate::{
    client::access::{GrantListJson, KubeconfigJson, PoolAccess, merge::UserKubeconfig},
    json::AccessPreviewJson,
    model::{
        Diagnostic, PoolName,
        access::{AccessRequest, AccessRole, Grant},
        automation::parse_duration,
    },
    store::actor::actor,
};

#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// Pool name
    name: PoolName,
    /// Issue limited, expiring access for this user instead of full access
    #[arg(long, requires = "role")]
    user: Option<String>,
    /// Built-in ClusterRole to grant
    #[arg(long, requires = "user")]
    role: Option<AccessRole>,
    /// Limit the access to this namespace [default: all; edit and admin exclude system namespaces]
    #[arg(long, requires = "user")]
    namespace: Option<String>,
    /// Time until the access expires, from 10m to 720h [default: 8h]
    #[arg(long, requires = "user")]
    #[arg(value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<SignedDuration>,
    /// Add a context to the first file in $KUBECONFIG, or to ~/.kube/config, instead of printing
    #[arg(long)]
    merge: bool,
    /// Name for the context and cluster that --merge adds; with --user, the context is USER@NAME [default: the pool name]
    #[arg(long, value_name = "NAME", requires = "merge", value_parser = NonEmptyStringValueParser::new())]
    context: Option<String>,
}

pub fn kubeconfig(ctx: &mut CliContext<'_>, args: &KubeconfigArgs) -> CliResult {
    let name = &args.name;
    let request = args.user.as_ref().zip(args.role).map(|(user, role)| {
        let ttl = args.ttl.unwrap_or(AccessRequest::DEFAULT_TTL);
        AccessRequest::new(user, role, args.namespace.as_deref(), ttl)
    });
    let request = request.transpose().map_err(CliError::Usage)?;
    if ctx.flags.plan_only {
        let request = request.ok_or_else(|| {
            CliError::usage(
                "the admin kubeconfig has no preview",
                "use `--plan-only` with `--user`",
            )
        })?;
        return preview(ctx, name, &request);
    }
    let file = args.merge.then(UserKubeconfig::from_env).transpose()?;
    let issued = issue(ctx, name, request.as_ref())?;
    let Some(file) = file else {
        if ctx.flags.json {
            return ctx.print_json(&issued);
        }
        return ctx.print_all([issued.kubeconfig.trim_end()]);
    };
    let cluster = args.context.as_deref().unwrap_or(name.as_str());
    let context = file.merge(&issued.kubeconfig, cluster, args.user.as_deref())?;
    let (name, path) = (&context.name, file.path().display());
    let exit = ctx.done(format!("merged context \"{name}\" into {path}"))?;
    if !context.is_current {
        ctx.hint(format!(
            "switch to it with `kubectl config use-context {name}`"
        ))?;
    }
    Ok(exit)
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

/// Returns a kubeconfig for `request`, or else the admin kubeconfig.
fn issue(
    ctx: &mut CliContext<'_>,
    name: &PoolName,
    request: Option<&AccessRequest>,
) -> CliResult<KubeconfigJson> {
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
    Ok(issued)
}

/// Prints the grants of `subject`, or all if it is empty.
pub fn list(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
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

/// Revokes the grants of `subject`. With `--plan-only`, lists them instead.
pub fn revoke(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
    if ctx.flags.plan_only {
        return list(ctx, name, subject);
    }
    let call = (Method::DELETE, &*format!("grants/{subject}"), None);
    let revoked: GrantListJson = perform(ctx, name, call, |access| access.revoke(subject))?;
    revoked.warnings.iter().try_for_each(|it| ctx.warn(it))?;
    if ctx.flags.json {
        return ctx.print_json(&revoked);
    }
    let ids: Vec<&str> = revoked.grants.iter().map(|it| it.id.as_str()).collect();
    ctx.print_all([format!("revoked {}", ids.join(", "))])
}
