//! Submits commands to the captain through the store.

use std::{
    process, thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;

use super::{CliContext, CliError, autostart, open::OpenStore};
use crate::{
    model::RunId,
    store::{
        Commit, StoreError,
        actor::actor,
        audit::AuditEntry,
        metadata::MetadataUpdate,
        record::{COMMAND_RESULT_TIMEOUT, Command, CommandKind, CommandResult},
        snapshot,
    },
};

pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub enum CommandReceipt {
    Run(RunId),
    Done(String),
}

pub fn submit(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    what: CommandKind,
) -> Result<CommandReceipt, CliError> {
    ctx.may_act()?;
    let at = ctx.now();
    let ask = Command {
        by: actor(),
        at,
        kind: what,
        result: None,
    };
    let name = ask.submit(opened.store.as_ref())?;

    let patience = COMMAND_RESULT_TIMEOUT.unsigned_abs();
    let since = Instant::now();
    let mut version = None;
    while since.elapsed() < patience {
        if let Err(failure) = autostart::captain(ctx, opened)
            && Command::withdraw(opened.store.as_ref(), &name)?
        {
            return Err(failure);
        }
        let now = opened.store.version()?;
        if version.replace(now) != Some(now)
            && let Some(answer) = read_result(opened, &name)?
        {
            return Ok(answer);
        }
        thread::sleep(POLL_INTERVAL);
    }
    if !Command::withdraw(opened.store.as_ref(), &name)?
        && let Some(answer) = read_result(opened, &name)?
    {
        return Ok(answer);
    }
    Err(CliError::Failed(
        "no captain answered in time, so nothing was done\nhint: look at `pooldeck problem list`"
            .to_owned(),
    ))
}

pub fn audit(commit: &mut Commit, at: Timestamp, what: &str) -> Result<(), StoreError> {
    let name = format!("{:015}-{}", at.as_millisecond(), process::id());
    AuditEntry::new(&actor(), at, what.to_owned(), None).add_to(commit, &name)
}

pub fn audit_secret_access(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    what: &str,
) -> Result<(), CliError> {
    let mut commit = Commit::default();
    let written = audit(&mut commit, ctx.now(), what);
    match written.and_then(|()| opened.store.commit(&commit)) {
        Ok(()) => Ok(()),
        Err(reason) => ctx.note(format!("the history does not say so: {reason}")),
    }
}

pub fn update_metadata(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    say: MetadataUpdate,
) -> super::CliResult {
    let text = match submit(ctx, opened, CommandKind::UpdateMetadata(say))? {
        CommandReceipt::Done(text) => text,
        CommandReceipt::Run(run) => format!("run {run} does it"),
    };
    ctx.done(text)
}

fn read_result(opened: &OpenStore, name: &str) -> Result<Option<CommandReceipt>, CliError> {
    let Some(stored) = opened.store.get(name)? else {
        return Ok(None);
    };
    Ok(
        match snapshot::decode::<Command>(name, &stored.value)?.result {
            Some(CommandResult::Rejected(reason)) => {
                return Err(CliError::Failed(reason.to_string()));
            }
            Some(CommandResult::Run(run)) => Some(CommandReceipt::Run(run)),
            Some(CommandResult::Done(text)) => Some(CommandReceipt::Done(text)),
            None => None,
        },
    )
}

pub fn json<T: serde::Serialize>(value: &T) -> Result<String, CliError> {
    serde_json::to_string(value)
        .map_err(|error| CliError::Failed(format!("cannot be written as JSON: {error}")))
}
