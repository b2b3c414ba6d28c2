//! `pooldeck pool kubeconfig`, `list-grants` and `revoke-grant`: manage access to a pool's cluster.

use clap::{Args, builder::NonEmptyStringValueParser};
use jiff::{SignedDuration, Timestamp};
use pooldeck_client::{
    OpenStore,
    access::{
        GrantListJson, KubeconfigJson, PoolAccess,
        merge::{Origin, UserKubeconfig},
    },
};
use pooldeck_model::{
    Diagnostic, PoolName,
    auth::access::{AccessChange, AccessRequest, AccessRole, Grant},
    pool::automation::parse_duration,
    shell,
};
use pooldeck_state::store::{
    actor::{actor, login},
    command::CommandKind,
};
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{
    CliContext, CliError, CliResult, confirm, pool, session,
    table::{field, left_aligned, or_dash, table},
};
use crate::json::AccessPreviewJson;

#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// Pool name
    name: PoolName,
    /// User that the cluster's audit log names [default: your login, or the API token's name]
    #[arg(long, requires = "role")]
    user: Option<String>,
    /// Built-in ClusterRole to grant [default: cluster-admin; required with --user]
    #[arg(long)]
    role: Option<AccessRole>,
    /// Limit the access to this namespace [default: all; edit and admin exclude system namespaces]
    #[arg(long, requires = "role")]
    namespace: Option<String>,
    /// Time until the access expires, from 10m to 720h [default: 8h]
    #[arg(long)]
    #[arg(value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<SignedDuration>,
    /// Sign in through the pool's OIDC provider, with kubelogin; the file has no secret
    #[arg(long, conflicts_with_all = ["user", "role", "ttl"])]
    oidc: bool,
    /// Download the permanent admin certificate, which cannot be revoked; for emergencies
    #[arg(long, conflicts_with_all = ["user", "role", "ttl", "oidc"])]
    admin: bool,
    /// Add a context to the first file in $KUBECONFIG, or to ~/.kube/config, instead of printing
    #[arg(long)]
    merge: bool,
    /// Name for the context and cluster that --merge adds; with --user, --role, --oidc or --admin, the context is USER@NAME [default: the pool name]
    #[arg(long, value_name = "NAME", requires = "merge", value_parser = NonEmptyStringValueParser::new())]
    context: Option<String>,
}

/// Runs `pool kubeconfig`: obtains a kubeconfig, and prints it or merges it into the user's file.
#[expect(
    clippy::redundant_closure_for_method_calls,
    reason = "the method is not generic over the lifetime"
)]
pub fn kubeconfig(ctx: &mut CliContext<'_>, args: &KubeconfigArgs) -> CliResult {
    let name = &args.name;
    let user = args
        .user
        .clone()
        .unwrap_or_else(|| AccessRequest::user_for(&login()));
    let role = args.role.unwrap_or(AccessRole::ClusterAdmin);
    let ttl = args.ttl.unwrap_or(AccessRequest::DEFAULT_TTL);
    let request =
        AccessRequest::new(&user, role, args.namespace.as_deref(), ttl).map_err(CliError::Usage)?;

    if ctx.flags.plan_only {
        if args.admin || args.oidc {
            return Err(CliError::usage(
                "`--admin` and `--oidc` have no preview",
                "omit `--plan-only`",
            ));
        }
        return preview(ctx, name, &request);
    }

    // Locate the file first, so that no credential is issued if that fails.
    let destination = if args.merge {
        let file = UserKubeconfig::from_env()?;
        Some((file, session::open(ctx)?.snapshot()?.fleet.id))
    } else {
        None
    };

    let issued = if args.admin {
        download_admin(ctx, name)?
    } else if args.oidc {
        let call = ApiCall {
            method: Method::GET,
            path: "oidc-kubeconfig",
            body: None,
        };
        perform(ctx, name, &call, |access| access.single_sign_on())?
    } else {
        let body = json!({
            "user": args.user,
            "role": role,
            "namespace": args.namespace,
            "ttl_seconds": ttl.as_secs(),
        });
        let call = ApiCall {
            method: Method::POST,
            path: "grants",
            body: Some(body),
        };
        perform(ctx, name, &call, |access| access.issue(&request))?
    };

    if let Some(grant) = &issued.grant {
        ctx.note(format!("issued {grant}"))?;
    }
    ctx.warn_all(&issued.warnings)?;

    let Some((file, fleet)) = &destination else {
        if ctx.flags.json {
            return ctx.print_json(&issued);
        }
        return ctx.print_all([issued.kubeconfig.trim_end()]);
    };

    // The context is named OWNER@CLUSTER. Only one's own full access gets the plain cluster name.
    let owner = match &issued.grant {
        None if args.admin => Some("kubernetes-admin"),
        None => Some("oidc"),
        Some(_) if args.user.is_none() && role == AccessRole::ClusterAdmin => None,
        Some(grant) => Some(&*grant.user),
    };
    let cluster = args.context.as_deref().unwrap_or(name.as_str());
    let origin = Origin { fleet, pool: name };
    let context = file.merge(&issued.kubeconfig, origin, cluster, owner)?;

    let name = &context.name;
    let path = file.path().display();
    let exit = ctx.done(format!("merged context \"{name}\" into {path}"))?;
    if !context.is_current {
        ctx.hint(format!(
            "switch to it with {}",
            shell!("kubectl config use-context {}", name)
        ))?;
    }
    Ok(exit)
}

/// Removes the entries that `--merge` has added for `pool`, unless the pool exists.
pub fn remove_merged_entries(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    pool: &PoolName,
) -> CliResult<()> {
    let snapshot = opened.snapshot()?;
    if ctx.global.read_only || snapshot.fleet.pools.contains_key(pool) {
        return Ok(());
    }

    // `--merge` fails in the same cases, so it has added nothing.
    let Ok(file) = UserKubeconfig::from_env() else {
        return Ok(());
    };

    let fleet = &snapshot.fleet.id;
    match file.remove(Origin { fleet, pool }) {
        Ok(removed) if removed.is_empty() => Ok(()),
        Ok(removed) => {
            let path = file.path().display();
            ctx.note(format!("removed from {path}: {}", removed.join(", ")))
        }
        // The pool is destroyed all the same.
        Err(error) => ctx.warn(error.context("the pool's context is still in your kubeconfig")),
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

/// The API request that is equivalent to a method of [`PoolAccess`].
struct ApiCall<'a> {
    method: Method,
    /// Relative to the pool's URL.
    path: &'a str,
    body: Option<serde_json::Value>,
}

/// Runs `local` over the operator's SSH login or, with `--api`, has the captain do the same.
fn perform<T: DeserializeOwned>(
    ctx: &mut CliContext<'_>,
    name: &PoolName,
    call: &ApiCall<'_>,
    local: impl FnOnce(&PoolAccess<'_>) -> Result<T, Diagnostic>,
) -> CliResult<T> {
    if let Some(api) = session::api(ctx)? {
        ctx.require_writable()?;
        let path = format!("v1/pools/{name}/{}", call.path);
        return Ok(api.call(&call.method, &path, call.body.as_ref())?);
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

/// Downloads the permanent admin certificate, once the pool's name has been typed.
fn download_admin(ctx: &mut CliContext<'_>, name: &PoolName) -> CliResult<KubeconfigJson> {
    let kind = CommandKind::Access(name.clone(), AccessChange::DownloadAdmin);
    let opened = session::open_writable(ctx)?;
    let preview = super::command::authorized_preview(ctx, &opened, &kind)?;
    let typed = preview
        .required_name()
        .map(|(name, reason)| confirm::name(ctx, name, reason))
        .transpose()?;

    let call = ApiCall {
        method: Method::POST,
        path: "admin-kubeconfig",
        body: Some(json!({"confirm": typed})),
    };
    perform(ctx, name, &call, |access| access.admin(typed))
}

/// Prints the grants of `subject`, or all if it is empty.
pub fn list(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
    let path = format!("grants/{subject}");
    let call = ApiCall {
        method: Method::GET,
        path: path.trim_end_matches('/'),
        body: None,
    };
    let found: GrantListJson = perform(ctx, name, &call, |access| access.list(subject))?;
    if ctx.flags.json {
        return ctx.print_json(&found);
    }

    let now = ctx.now();
    let heading = left_aligned([
        "GRANT",
        "USER",
        "ROLE",
        "EXPIRES",
        "ISSUED BY",
        "NAMESPACES",
    ]);
    let rows: Vec<_> = found
        .grants
        .iter()
        .map(|grant| grant_cells(&found, grant, now))
        .collect();
    ctx.print_all(table(heading, &rows))
}

fn grant_cells(found: &GrantListJson, grant: &Grant, now: Timestamp) -> [String; 6] {
    let expires = if grant.expires <= now {
        "expired".to_owned()
    } else if found.pending_revocations.contains(&grant.id) {
        "revocation pending".to_owned()
    } else {
        grant.expires.to_string()
    };

    [
        grant.id.clone(),
        grant.user.clone(),
        grant.role.to_string(),
        expires,
        or_dash(found.issuers.get(&grant.id)),
        grant.scope(),
    ]
}

/// Revokes the grants of `subject`. With `--plan-only`, lists them instead.
pub fn revoke(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
    if ctx.flags.plan_only {
        return list(ctx, name, subject);
    }

    let call = ApiCall {
        method: Method::DELETE,
        path: &format!("grants/{subject}"),
        body: None,
    };
    let revoked: GrantListJson = perform(ctx, name, &call, |access| access.revoke(subject))?;

    // A cluster administrator can hide its grant from the listing. It is revoked all the same.
    let is_unlisted = revoked.grants.is_empty();
    let could_write = |grant: &Grant| grant.role != AccessRole::View;
    if is_unlisted || revoked.grants.iter().any(could_write) {
        ctx.warn("whatever the user has created stays, including other credentials; see docs/reference/security.md#after-a-leak")?;
    }

    if ctx.flags.json {
        return ctx.print_json(&revoked);
    }
    if is_unlisted {
        return ctx.print_all([format!("revoked the grants of {subject}")]);
    }
    let ids: Vec<&str> = revoked
        .grants
        .iter()
        .map(|grant| grant.id.as_str())
        .collect();
    ctx.print_all([format!("revoked {}", ids.join(", "))])
}
