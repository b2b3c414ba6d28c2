//! `pooldeck stop`: the fleet-wide emergency stop.

use std::io;

use super::{CliContext, CliExit, CliResult, session};
use crate::{
    client,
    store::{
        Commit,
        actor::actor,
        record::{EmergencyStop, key},
    },
};

/// Sets or clears the stop. It is written directly to the store, so no captain is needed.
pub fn stop(ctx: &mut CliContext<'_>, all: bool, clear: bool) -> CliResult {
    let opened = session::open_writable(ctx)?;
    let stored = opened.store.get(key::STOP)?;
    if clear && stored.is_none() {
        return ctx.done("no emergency stop is set");
    }
    let revision = stored.as_ref().map_or(0, |stored| stored.revision);
    let previous: Option<EmergencyStop> =
        stored.and_then(|stored| serde_json::from_str(&stored.value).ok());
    // A plain `stop` must not resume runs that `stop --all` paused.
    let all = all || previous.is_some_and(|stop| stop.all);
    let record = EmergencyStop {
        by: actor(),
        at: ctx.now(),
        all,
    };
    let record = serde_json::to_string(&record).map_err(io::Error::from)?;
    let message = match (clear, all) {
        (true, _) => "emergency stop cleared",
        (false, true) => "emergency stop set: new runs are blocked and open runs are paused",
        (false, false) => {
            "emergency stop set: new runs are blocked and automation is halted; other open runs continue"
        }
    };

    let mut commit = Commit::default();
    commit.reads.insert(key::STOP.to_owned(), revision);
    commit
        .writes
        .insert(key::STOP.to_owned(), (!clear).then_some(record));
    client::audit(&mut commit, message)?;
    opened.store.commit(&commit)?;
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
