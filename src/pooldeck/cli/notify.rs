//! `pooldeck notify test`: validates the notification settings and sends a test message.

use futures::future::join_all;
use pooldeck_captain::services::notifications::{Config, Message};

use super::{
    CliContext, CliError, CliExit, CliResult,
    args::NotifyCommand,
    session,
    table::{Align::Left, table},
};
use crate::json::{NotifyTestJson, ReceiverJson};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &NotifyCommand) -> CliResult {
    let NotifyCommand::Test { receivers: names } = command;
    let sends = !ctx.flags.plan_only;
    if sends {
        ctx.require_writable()?;
    }
    session::require_local(ctx)?;
    let opened = session::open(ctx)?;
    let path = opened
        .store
        .local_file(pooldeck_state::store::NOTIFICATIONS_FILE)
        .ok_or_else(|| {
            CliError::usage(
                "an in-memory store has no notifications",
                "use `--store sqlite:FILE`",
            )
        })?;
    let file = path.display().to_string();
    let text = Config::read(&path).map_err(CliError::Usage)?;
    let config = text
        .map(|it| Config::parse(&path, &it))
        .transpose()
        .map_err(CliError::Usage)?;
    let Some(mut receivers) = config.map(|it| it.receivers).filter(|it| !it.is_empty()) else {
        return Err(CliError::usage(
            "no receivers are configured",
            format!("add one to {file}; see docs/guides/notifications.md"),
        ));
    };
    if let Some(name) = names.iter().find(|it| !receivers.contains_key(*it)) {
        return Err(CliError::usage(
            format!("receiver \"{name}\" not found in {file}"),
            "list receivers with `pooldeck notify test --plan-only`",
        ));
    }
    receivers.retain(|name, _| names.is_empty() || names.contains(name));

    let message = &Message::test(opened.store.fleet(), ctx.now());
    let attempts = receivers.into_iter().map(|(name, receiver)| async move {
        let error = if sends {
            receiver.send(message, message.at).await.err()
        } else {
            None
        };
        ReceiverJson {
            name,
            kind: receiver.kind,
            delivered: sends && error.is_none(),
            error,
        }
    });
    let receivers = tokio::runtime::Runtime::new()?.block_on(join_all(attempts));
    let failed = receivers.iter().any(|it| it.error.is_some());
    if !pooldeck_client::has_captain(&*opened.store)? {
        ctx.warn("no captain is running, so alerts are not being sent")?;
    }
    if ctx.flags.json {
        ctx.print_json(&NotifyTestJson { file, receivers })?;
    } else {
        let rows: Vec<_> = receivers.into_iter().map(row).collect();
        ctx.note(format!("{file} is valid"))?;
        ctx.print_all(table(
            [("RECEIVER", Left), ("TYPE", Left), ("RESULT", Left)],
            &rows,
        ))?;
    }
    Ok(if failed {
        CliExit::Failure
    } else {
        CliExit::Success
    })
}

fn row(receiver: ReceiverJson) -> [String; 3] {
    let result = match receiver.error {
        Some(error) => error.summary(),
        None if receiver.delivered => "delivered".to_owned(),
        None => "not sent".to_owned(),
    };
    [receiver.name, receiver.kind.to_string(), result]
}
