//! `pooldeck pool list-backups`.

use super::{
    CliContext, CliError, CliResult, session,
    table::{
        Align::{Left, Right},
        table,
    },
};
use crate::{
    json::BackupListJson,
    model::{BackupLocation, PoolName},
    status::format::exact_age,
    store::command::{BackupQuery, CommandKind, CommandResult},
};

/// Lists the backups in `from`, or else at the pool's destination.
pub fn list(ctx: &mut CliContext<'_>, pool: &PoolName, from: Option<&BackupLocation>) -> CliResult {
    let opened = session::open_writable(ctx)?;
    let location = if let Some(location) = from {
        location.clone()
    } else {
        let stored = opened.snapshot()?.fleet.pools.remove(pool);
        let settings = stored.and_then(|it| it.backups).ok_or_else(|| {
            CliError::usage(
                format!("pool \"{pool}\" has no backup destination"),
                "pass `--from` with a directory or s3://BUCKET/PREFIX",
            )
        })?;
        settings.target.destination
    };
    let query = BackupQuery::List {
        pool: pool.clone(),
        location,
    };
    let CommandResult::Backups(backups) =
        session::submit_for_result(ctx, &opened, CommandKind::ReadBackups(query))?
    else {
        return Err(session::unexpected_result());
    };
    if ctx.flags.json {
        return ctx.print_json(&BackupListJson { backups });
    }
    let now = ctx.now();
    let rows: Vec<_> = backups
        .iter()
        .map(|it| {
            let (size, location) = (it.size_bytes.to_string(), it.location.to_string());
            [exact_age(it.at, now), size, it.cluster.clone(), location]
        })
        .collect();
    let heading = [
        ("AGE", Right),
        ("BYTES", Right),
        ("CLUSTER", Left),
        ("BACKUP", Left),
    ];
    ctx.print_all(table(heading, &rows))
}
