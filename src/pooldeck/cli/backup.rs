//! `pooldeck pool create-backup-key` and `list-backups`.

use pooldeck_model::{BackupLocation, PoolName};
use pooldeck_state::store::command::{BackupQuery, CommandKind, CommandResult};
use pooldeck_status::format::exact_age;

use super::{
    CliContext, CliError, CliResult, session,
    table::{
        Align::{Left, Right},
        table,
    },
};
use crate::json::BackupListJson;

/// Writes a private key to `file`, and prints its public key.
pub fn create_key(ctx: &mut CliContext<'_>, file: &std::path::Path) -> CliResult {
    let recipient = pooldeck_client::create_backup_key(file)?;
    ctx.note(format!(
        "wrote {}; keep a copy on another host, because no backup can be restored without it",
        file.display()
    ))?;
    ctx.print_all([recipient.to_string()])
}

/// Lists the backups in `from`, or else at the pool's destination.
pub fn list(ctx: &mut CliContext<'_>, pool: &PoolName, from: Option<&BackupLocation>) -> CliResult {
    let opened = session::open_writable(ctx)?;
    let location = if let Some(location) = from {
        location.clone()
    } else {
        let stored = opened.snapshot()?.fleet.pools.remove(pool);
        let settings = stored
            .and_then(|pool| pool.settings.backups)
            .ok_or_else(|| {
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
        .map(|backup| {
            [
                exact_age(backup.at, now),
                backup.size_bytes.to_string(),
                backup.cluster.clone(),
                backup.location.to_string(),
            ]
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
