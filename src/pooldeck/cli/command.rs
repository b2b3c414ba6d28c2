//! Runs the commands of the registry: resolves the arguments, previews, confirms and submits.

use pooldeck_client::OpenStore;
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_state::{
    commands::{self, Arguments, Intent, Preview, Spec, State},
    run::Run,
    status::time_zone,
    store::{
        command::{CommandKind, CommandResult, Submission},
        snapshot::{Snapshot, SnapshotReader},
    },
};

use super::{
    CliContext, CliError, CliExit, CliResult, confirm, fleet, operation, pool, power, run, server,
    session::{self, Accepted},
    vm,
};

pub fn execute(ctx: &mut CliContext<'_>, spec: &Spec, arguments: &dyn Arguments) -> CliResult {
    // Settings are previewed from the stored records, which needs no captain.
    let has_preview = spec.flags.contains("plan-only") && spec.path != "pool set";
    if matches!(spec.path, "stop" | "resume") {
        return stop(ctx, arguments);
    }
    // These are harmless to another fleet, so a mismatch of the inventory only warns.
    let is_harmless = matches!(spec.path, "server check" | "run pause") && !ctx.global.read_only;
    // A power status can be read from the store.
    let opened = if ctx.flags.plan_only
        || is_harmless
        || ctx.global.read_only && spec.path == "server power"
    {
        session::open(ctx)?
    } else {
        session::open_writable(ctx)?
    };
    let mut reader = if has_preview {
        session::current_state(ctx, &opened)?
    } else {
        SnapshotReader::new(&*opened.store)?
    };
    if spec.path.starts_with("vm ") {
        vm::prepare(ctx, &opened, spec.path == "vm create")?;
        reader.refresh(&*opened.store)?;
    }
    let state = State {
        snapshot: reader.snapshot(),
        now: ctx.now(),
        zone: &time_zone::local(),
    };
    let kind = match arguments.resolve(&state).map_err(classify)? {
        Intent::Run(request) => return operation::run(ctx, &opened, reader, &request),
        Intent::Command(kind) => kind,
    };
    match &kind {
        CommandKind::ReadBackups(_) => match session::submit_for_result(ctx, &opened, kind)? {
            CommandResult::Inspected(request) => {
                reader.refresh(&*opened.store)?;
                operation::run(ctx, &opened, reader, &(*request).into())
            }
            _ => Err(session::unexpected_result()),
        },
        CommandKind::CheckSources(names) | CommandKind::RetrySudo(names) => {
            server::check(ctx, names, &kind)
        }
        CommandKind::CheckPackages(name) => pool::list_upgrades(ctx, &opened, name),
        CommandKind::Power { server, action } => power::power(ctx, &opened, server, *action),
        CommandKind::Vm(command) => vm::change(ctx, &opened, command),
        CommandKind::ShutdownFleet(_) | CommandKind::StartFleet(_) => {
            fleet::switch_power(ctx, &opened, &kind)
        }
        CommandKind::Pause(id)
        | CommandKind::PauseAfterServer(id)
        | CommandKind::Resume(id)
        | CommandKind::Cancel(id)
        | CommandKind::Rollback(id) => run::control(ctx, &opened, *id, &kind),
        CommandKind::Decide(answer) => run::control(ctx, &opened, answer.run, &kind),
        CommandKind::SetPool(update) if ctx.flags.plan_only => {
            let preview = authorized_preview(ctx, &opened, &kind)?;
            let exit = pool::preview_settings(ctx, reader.snapshot(), update, preview.warnings)?;
            preview.details.iter().try_for_each(|line| ctx.note(line))?;
            Ok(exit)
        }
        _ if ctx.flags.plan_only => {
            ctx.done("no plan needed: this would only update the server's record")
        }
        _ => {
            let accepted = submit(ctx, &opened, &kind)?;
            if let CommandKind::SetPool(update) = &kind {
                pool::explain_settings(ctx, &opened, &update.pool)?;
            }
            let has_revocations = || -> CliResult<bool> {
                Ok(opened
                    .snapshot()?
                    .grants
                    .values()
                    .any(|grant| grant.revoked.is_some()))
            };
            if matches!(kind, CommandKind::RevokeToken(_))
                && has_revocations()?
                && !session::try_ensure_captain(ctx, &opened)?
            {
                ctx.warn("its grants stay valid until a captain runs")?;
            }
            ctx.done(accepted.to_string())
        }
    }
}

/// Previews the command if the caller may submit it. Starts a captain if the command needs one.
pub fn authorized_preview(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    kind: &CommandKind,
) -> CliResult<Preview> {
    let snapshot = opened.snapshot()?;
    if let Some(token) = opened.rights(&snapshot) {
        let snapshot = &snapshot;
        commands::Authorizer { token, snapshot }.command(kind)?;
    }
    if !kind.is_direct() {
        session::ensure_captain(ctx, opened)?;
    }
    commands::preview(&snapshot, kind, ctx.now()).map_err(classify)
}

/// Previews the command, obtains its confirmation and submits it.
pub fn submit(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    kind: &CommandKind,
) -> CliResult<Accepted> {
    let preview = authorized_preview(ctx, opened, kind)?;
    if preview.confirm.is_some() {
        preview.details.iter().try_for_each(|it| ctx.note(it))?;
    }
    preview.warnings.iter().try_for_each(|it| ctx.warn(it))?;
    confirm_and_submit(ctx, opened, kind, &preview)
}

/// Like [`submit`], for a caller that has shown the preview in its own layout.
pub fn confirm_and_submit(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    kind: &CommandKind,
    preview: &Preview,
) -> CliResult<Accepted> {
    let confirmed = confirm(ctx, kind, preview)?;
    session::submit(ctx, opened, confirmed)
}

/// Obtains the confirmation that the preview calls for.
pub fn confirm(
    ctx: &mut CliContext<'_>,
    kind: &CommandKind,
    preview: &Preview,
) -> CliResult<Submission> {
    let typed = match preview.required_name() {
        Some((name, reason)) => Some(confirm::name(ctx, name, reason)?),
        None if preview.confirm.is_some() => {
            confirm::yes(ctx, &kind.describe().unwrap_or_default())?;
            None
        }
        None => None,
    };
    Ok(kind.clone().typed(typed))
}

/// Gives invalid input the exit code of a usage error.
fn classify(error: Diagnostic) -> CliError {
    if error.kind == ErrorKind::InvalidInput {
        CliError::Usage(error)
    } else {
        error.into()
    }
}

/// Sets or clears the emergency stop, and lists the automatic runs that it halts or releases.
fn stop(ctx: &mut CliContext<'_>, arguments: &dyn Arguments) -> CliResult {
    ctx.require_writable()?;
    if ctx.global.api.is_none() {
        // Fail if there is no store: a stop in a new one would halt nothing.
        OpenStore::read_only(ctx.global.store.as_deref())?;
    }
    let opened = session::open(ctx)?;
    let state = State {
        snapshot: &Snapshot::empty(&*opened.store),
        now: ctx.now(),
        zone: &time_zone::local(),
    };
    let Intent::Command(kind) = arguments.resolve(&state)? else {
        return Err(session::unexpected_result());
    };
    let accepted = session::submit(ctx, &opened, kind)?;
    ctx.done(accepted.to_string())?;
    let snapshot = opened.snapshot()?;
    // Only a captain copies the stop to the state backups, but it would also continue open runs.
    if !snapshot.fleet.pools.is_empty() && !snapshot.runs.values().any(Run::is_open) {
        drop(session::try_ensure_captain(ctx, &opened));
    }
    let runs = snapshot.runs.values();
    for run in
        runs.filter(|it| it.is_open() && it.rollback.is_none() && it.record.by.is_automatic())
    {
        let (id, title) = (run.id(), &run.plan().summary.title);
        ctx.note(if snapshot.stop.is_some() {
            format!("run {id} is halted: {title}; to undo it, run `pooldeck run cancel {id}`")
        } else {
            format!("run {id} continues: {title}")
        })?;
    }
    if snapshot.stop.is_some() {
        ctx.hint("clear it with `pooldeck resume`")?;
    }
    Ok(CliExit::Success)
}
