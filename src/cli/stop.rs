//! `pooldeck stop`: the fleet-wide emergency stop.

use super::{CliContext, CliResult, open, submit, submit::json};
use crate::store::{
    Commit,
    actor::actor,
    record::{EmergencyStop, key},
};

/// Sets or clears the stop. It is written directly to the store, so no captain is needed.
pub fn stop(ctx: &mut CliContext<'_>, all: bool, clear: bool) -> CliResult {
    ctx.may_act()?;
    let opened = open::store(ctx)?;
    let old = opened.store.get(key::STOP)?;
    let revision = old.as_ref().map_or(0, |old| old.revision);
    let was_set = old.is_some();
    let old: Option<EmergencyStop> = old.and_then(|old| serde_json::from_str(&old.value).ok());
    let record = EmergencyStop {
        by: actor(),
        at: ctx.now(),
        // A plain `stop` must not resume runs that `stop --all` paused.
        all: all || old.is_some_and(|old| old.all),
    };
    let value = if clear { None } else { Some(json(&record)?) };
    let mut commit = Commit::default();
    commit.reads.insert(key::STOP.to_owned(), revision);
    commit.writes.insert(key::STOP.to_owned(), value);
    let action = match (clear, all) {
        (true, _) => "lift the stop",
        (false, true) => "stop everything",
        (false, false) => "stop new runs",
    };
    if was_set || !clear {
        submit::audit(&mut commit, record.at, action)?;
    }
    opened.store.commit(&commit)?;
    ctx.done(match (clear, was_set, record.all) {
        (true, true, _) => "lifted: runs may start again",
        (true, false, _) => "there was no stop",
        (false, _, true) => {
            "stopped: nothing new starts, and every open run pauses\nhint: `pooldeck stop --clear` lifts it"
        }
        (false, _, false) => {
            "stopped: no new run starts; open ones go on\nhint: `pooldeck stop --clear` lifts it, `--all` pauses open runs as well"
        }
    })
}
