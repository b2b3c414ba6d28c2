//! `pooldeck stop`: the fleet-wide emergency stop.

use super::{CliContext, CliExit, CliResult, session};
use crate::{
    client::OpenStore,
    store::{change::Change, record::key},
};

/// Sets or clears the stop. It is written directly to the store, so no captain is needed.
pub fn stop(ctx: &mut CliContext<'_>, all: bool, clear: bool) -> CliResult {
    if ctx.global.api.is_none() {
        // Fail if there is no store: a stop in a new one would halt nothing.
        OpenStore::read_only(ctx.global.store.as_deref())?;
    }
    let opened = session::open_writable(ctx)?;
    if clear && opened.store.get(key::STOP)?.is_none() {
        return ctx.done("no emergency stop is set");
    }
    let change = if clear {
        Change::ClearStop
    } else {
        Change::Stop { all }
    };
    let message = session::apply(ctx, &opened, &change)?;
    ctx.done(message)?;
    for run in opened
        .snapshot()?
        .runs
        .values()
        .filter(|run| run.is_open() && run.rollback.is_none() && run.automation().is_some())
    {
        let (id, title) = (run.id(), &run.plan().summary.title);
        ctx.note(if clear {
            format!("run {id} continues: {title}")
        } else {
            format!("run {id} is halted: {title}; to undo it, run `pooldeck run cancel {id}`")
        })?;
    }
    if !clear {
        ctx.hint("clear it with `pooldeck stop --clear`")?;
    }
    Ok(CliExit::Success)
}
