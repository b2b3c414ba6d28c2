//! The flags of `pool kubeconfig` that issue, list and revoke limited access.
//!
//! They run `assets/steps/access.sh` over the operator's own SSH login, so a token never passes
//! through the captain or the store.

use std::{
    io::{self, Write},
    process::Stdio,
};

use clap::{ArgGroup, Args};
use jiff::SignedDuration;

use super::{
    CliContext, CliError, CliResult,
    json::{AccessPreviewJson, GrantListJson, KubeconfigJson},
    kubeconfig, pool, session,
    table::{Align::Left, field, table},
};
use crate::{
    client::{self, OpenStore},
    model::{
        Diagnostic, ErrorKind, Member, Pool, PoolName, RunId, Script, ScriptVerb, SshAccess,
        access::{AccessRequest, AccessRole, Grant, parse_subject},
        automation::parse_duration,
        script_output,
    },
    plan::{RunsOn, script::RunEnv},
    ssh,
    store::Commit,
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
            issue(ctx, name, &request)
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
        None => kubeconfig::kubeconfig(ctx, name),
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

fn issue(ctx: &mut CliContext<'_>, name: &PoolName, request: &AccessRequest) -> CliResult {
    let opened = session::open_for_ssh(ctx)?;
    let namespace = request.namespace.as_deref();
    let variables = [
        ("POOLDECK_ACCESS", "issue"),
        ("POOLDECK_USER", &request.user),
        ("POOLDECK_CLUSTER_ROLE", &request.role.to_string()),
        ("POOLDECK_NAMESPACE", namespace.unwrap_or_default()),
        ("POOLDECK_TTL", &request.ttl.as_secs().to_string()),
    ];
    let parse = |output: &str, pool: &Pool, member: &Member| {
        let grant = grants(output).pop()?;
        let (authority, token) = results(output, "credentials").next()?.split_once(' ')?;
        let text = kubeconfig::with_token(pool, member, authority, (&grant.id, token), namespace)?;
        let unconfined = results(output, "unconfined").next().map(str::to_owned);
        Some((grant, text, unconfined))
    };
    let (grant, text, unconfined) =
        run(&opened, name, "issue a kubeconfig for", &variables, parse)?;

    // If this fails, nobody ever sees the token.
    let mut commit = Commit::default();
    client::audit(&mut commit, &format!("grant access to {name} as {grant}"))?;
    opened.store.commit(&commit)?;

    ctx.note(format!("issued {grant}"))?;
    if let Some(namespaces) = unconfined {
        ctx.warn(format!(
            "{} can become root on a node with a privileged pod, because Pod Security is not enforced in {namespaces}",
            grant.user
        ))?;
        ctx.hint("run `kubectl label namespace NAME pod-security.kubernetes.io/enforce=baseline`")?;
    }
    if ctx.flags.json {
        return ctx.print_json(&KubeconfigJson {
            kubeconfig: text,
            grant: Some(grant),
        });
    }
    ctx.print_all([text.trim_end()])
}

/// Prints the grants of `subject`, or all if it is empty.
fn list(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
    let opened = session::open_for_ssh(ctx)?;
    let variables = [("POOLDECK_ACCESS", "list"), ("POOLDECK_SUBJECT", subject)];
    let parse = |output: &str, _: &Pool, _: &Member| Some(grants(output));
    let grants = run(&opened, name, "list the grants of", &variables, parse)?;
    if ctx.flags.json {
        return ctx.print_json(&GrantListJson { grants });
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
        &grants.iter().map(cells).collect::<Vec<_>>(),
    ))
}

fn revoke(ctx: &mut CliContext<'_>, name: &PoolName, subject: &str) -> CliResult {
    let opened = session::open_for_ssh(ctx)?;
    let variables = [("POOLDECK_ACCESS", "revoke"), ("POOLDECK_SUBJECT", subject)];
    let parse = |output: &str, _: &Pool, _: &Member| Some(grants(output));
    let grants = run(&opened, name, "revoke access to", &variables, parse)?;
    if grants.is_empty() {
        return Err(CliError::failed(
            ErrorKind::NotFound,
            format!("pool \"{name}\" has no grant for `{subject}`"),
            format!("see `pooldeck pool kubeconfig {name} --list`"),
        ));
    }
    let ids: Vec<&str> = grants.iter().map(|it| it.id.as_str()).collect();
    let ids = ids.join(", ");
    session::audit_secret_access(ctx, &opened, &format!("revoke access to {name}: {ids}"))?;
    if ctx.flags.json {
        return ctx.print_json(&GrantListJson { grants });
    }
    ctx.print_all([format!("revoked {ids}")])
}

/// Returns the rest of each output line that starts with the word `kind`.
fn results<'a>(output: &'a str, kind: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = output.lines();
    lines.filter_map(move |line| line.strip_prefix(kind)?.strip_prefix(' '))
}

fn grants(output: &str) -> Vec<Grant> {
    results(output, "grant").filter_map(Grant::parse).collect()
}

/// Runs the script on the first control plane where it succeeds, and parses its output.
fn run<T>(
    opened: &OpenStore,
    name: &PoolName,
    action: &str,
    variables: &[(&str, &str)],
    parse: impl Fn(&str, &Pool, &Member) -> Option<T>,
) -> CliResult<T> {
    let snapshot = opened.snapshot()?;
    let pool = pool::find(&snapshot.fleet, name)?;
    let env = RunEnv {
        epoch: snapshot
            .lease
            .as_ref()
            .map(|it| it.epoch)
            .unwrap_or_default(),
        ..RunEnv::new(snapshot.fleet.id.clone(), RunId(0), Some(name.clone()))
    };
    let result = kubeconfig::from_control_plane(&snapshot.fleet, pool, action, |server, member| {
        let script = env
            .script(
                "access",
                ScriptVerb::Fetch,
                &server.name,
                RunsOn::ControlPlane,
            )
            .with("POOLDECK_HOST_MACHINE", &member.machine);
        let script = variables
            .iter()
            .fold(script, |it, (key, value)| it.with(key, value));
        parse(&fetch(&server.access, &script)?, pool, member).ok_or_else(|| {
            Diagnostic::new(ErrorKind::Unavailable, "the server's response is malformed")
                .with_hint("check that kubectl on the server matches the cluster's version")
        })
    });
    Ok(result?)
}

/// Returns the script's stdout. Errors quote only stderr, because stdout may hold a token.
fn fetch(access: &SshAccess, script: &Script) -> Result<String, Diagnostic> {
    const MARKER: &str = "#pooldeck-access";
    let (command, input) = ssh::scripts::for_ssh(script, access.needs_sudo(), MARKER)
        .ok_or_else(|| Diagnostic::new(ErrorKind::Internal, "the script is not embedded"))?;
    let failed = |error: io::Error| {
        Diagnostic::new(ErrorKind::Io, "failed to run ssh")
            .with_cause(error)
            .with_hint("check that OpenSSH is installed")
    };
    let mut child = ssh::operator_command(access, &command)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // If ssh exits early, its own error is the useful one.
        drop(stdin.write_all(input.as_bytes()));
    }
    let output = child.wait_with_output().map_err(failed)?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    match stdout.split_once(MARKER) {
        Some((_, text)) if output.status.success() => Ok(text.to_owned()),
        _ => Err(script_output::diagnose(&String::from_utf8_lossy(
            &output.stderr,
        ))),
    }
}
