//! Runs the commands of the registry: resolves the arguments, previews, confirms and submits.

use pooldeck_client::OpenStore;
use pooldeck_commands::{Arguments, Impact, Intent, Needs, Preview, Spec, State};
use pooldeck_model::{Diagnostic, ErrorKind, shell};
use pooldeck_state::{
    run::Run,
    store::{
        command::{CommandKind, CommandResult, Submission},
        snapshot::{Snapshot, SnapshotReader},
    },
};
use pooldeck_status::time_zone;

use super::{
    CliContext, CliError, CliExit, CliResult, confirm, fleet, operation, pool, power, run, server,
    session::{self, Accepted},
    vm,
};

/// Runs a command of the registry. Its arguments resolve either to a request, which is planned and
/// becomes a run, or to a command for the captain or the store.
pub fn execute(ctx: &mut CliContext<'_>, spec: &Spec, arguments: &dyn Arguments) -> CliResult {
    if spec.needs == Needs::Nothing {
        return stop(ctx, arguments);
    }

    let opened = open_for(ctx, spec)?;

    let mut reader = if spec.needs == Needs::Records {
        SnapshotReader::new(&*opened.store)?
    } else {
        session::current_state(ctx, &opened)?
    };
    if spec.needs.manages_vms() {
        vm::require_access(&opened)?;
        if spec.needs == Needs::VmCatalog {
            vm::refresh_catalog(ctx, &opened)?;
        }
        reader.refresh(&*opened.store)?;
    }

    let state = State {
        snapshot: reader.snapshot(),
        now: ctx.now(),
        zone: &time_zone::local(),
    };
    match arguments.resolve(&state).map_err(classify)? {
        Intent::Run(request) => operation::run(ctx, &opened, reader, &request),
        Intent::Command(kind) => dispatch(ctx, &opened, reader, kind),
    }
}

/// Opens the store. Unless the command is harmless, this fails under `--read-only` or with the
/// inventory of another fleet.
fn open_for(ctx: &mut CliContext<'_>, spec: &Spec) -> CliResult<OpenStore> {
    let is_harmless = match spec.impact {
        Impact::Changes => false,
        Impact::Harmless => !ctx.global.read_only,
        Impact::ChangesOrReads => ctx.global.read_only,
    };

    if ctx.flags.plan_only || is_harmless {
        session::open(ctx)
    } else {
        session::open_writable(ctx)
    }
}

/// Passes a resolved command to the function that previews it and prints its result.
fn dispatch(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    mut reader: SnapshotReader,
    kind: CommandKind,
) -> CliResult {
    match &kind {
        // A restore can be planned only after the captain has inspected its archive.
        CommandKind::ReadBackups(_) => match session::submit_for_result(ctx, opened, kind)? {
            CommandResult::Inspected(request) => {
                reader.refresh(&*opened.store)?;
                operation::run(ctx, opened, reader, &(*request).into())
            }
            _ => Err(session::unexpected_result()),
        },

        CommandKind::CheckSources(names) | CommandKind::RetrySudo(names) => {
            server::check(ctx, names, &kind)
        }
        CommandKind::CheckPackages(name) => pool::list_upgrades(ctx, opened, name),
        CommandKind::Power { server, action } => power::power(ctx, opened, server, *action),
        CommandKind::Vm(command) => vm::change(ctx, opened, command),
        CommandKind::ShutdownFleet(_) | CommandKind::StartFleet(_) => {
            fleet::switch_power(ctx, opened, &kind)
        }

        CommandKind::Pause(id)
        | CommandKind::PauseAfterServer(id)
        | CommandKind::Resume(id)
        | CommandKind::Cancel(id)
        | CommandKind::Rollback(id) => run::control(ctx, opened, *id, &kind),
        CommandKind::Decide(answer) => run::control(ctx, opened, answer.run, &kind),

        // These two arms keep `--plan-only` from reaching the last one, which submits.
        CommandKind::SetPool(update) if ctx.flags.plan_only => {
            let preview = authorized_preview(ctx, opened, &kind)?;
            let exit = pool::preview_settings(ctx, reader.snapshot(), update, preview.warnings)?;
            ctx.note_all(&preview.details)?;
            Ok(exit)
        }
        _ if ctx.flags.plan_only => {
            ctx.done("no plan needed: this would only update the server's record")
        }
        _ => {
            let accepted = submit(ctx, opened, &kind)?;
            follow_up(ctx, opened, &kind)?;
            ctx.done(accepted.to_string())
        }
    }
}

/// Starts a captain, or warns, if an accepted command does not take full effect by itself.
fn follow_up(ctx: &mut CliContext<'_>, opened: &OpenStore, kind: &CommandKind) -> CliResult<()> {
    match kind {
        CommandKind::SetPool(update) => pool::explain_settings(ctx, opened, &update.pool)?,
        CommandKind::RevokeToken(_) => {
            let grants = opened.snapshot()?.grants;
            let has_revocations = grants.values().any(|grant| grant.revoked.is_some());
            if has_revocations && !session::try_ensure_captain(ctx, opened)? {
                ctx.warn("its grants stay valid until a captain runs")?;
            }
        }
        _ => (),
    }
    Ok(())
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
        pooldeck_commands::Authorizer { token, snapshot }.command(kind)?;
    }

    if !kind.is_direct() {
        session::ensure_captain(ctx, opened)?;
    }
    pooldeck_commands::preview(&snapshot, kind, ctx.now()).map_err(classify)
}

/// Previews the command, obtains its confirmation and submits it.
pub fn submit(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    kind: &CommandKind,
) -> CliResult<Accepted> {
    let preview = authorized_preview(ctx, opened, kind)?;

    if preview.confirm.is_some() {
        ctx.note_all(&preview.details)?;
    }
    ctx.warn_all(&preview.warnings)?;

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

/// Sets or clears the emergency stop, and lists the runs that it halts or releases.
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
    // A damaged store must not prevent the stop.
    let before = opened.snapshot().ok();
    let accepted = session::submit(ctx, &opened, kind)?;
    ctx.done(accepted.to_string())?;

    let snapshot = opened.snapshot()?;
    // Only a captain copies the stop to the state backups, but it would also continue open runs.
    if !snapshot.fleet.pools.is_empty() && !snapshot.runs.values().any(Run::is_open) {
        drop(session::try_ensure_captain(ctx, &opened));
    }

    for run in snapshot.runs.values() {
        // A plain stop lets an operator's run finish.
        let is_advancing = run.is_open() && run.rollback.is_none() && run.paused.is_none();
        let is_affected = if snapshot.stop.is_some() {
            snapshot.stop_of(run).is_some()
        } else {
            before
                .as_ref()
                .is_some_and(|old| old.stop_of(run).is_some())
        };
        if !is_advancing || !is_affected {
            continue;
        }

        let id = run.id();
        let title = &run.plan().summary.title;
        ctx.note(if snapshot.stop.is_some() {
            format!(
                "run {id} is halted: {title}; to undo it, run {}",
                shell!("pooldeck run cancel {}", id)
            )
        } else {
            format!("run {id} continues: {title}")
        })?;
    }

    if snapshot.stop.is_some() {
        ctx.hint("clear it with `pooldeck resume`")?;
    }
    Ok(CliExit::Success)
}
