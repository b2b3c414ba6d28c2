//! The backup flags of `pool set`, `pool backups` and `pool restore`.

use clap::Args;
use jiff::SignedDuration;

use super::{
    CliContext, CliError, CliResult,
    json::BackupListJson,
    operation, session,
    table::{
        Align::{Left, Right},
        table,
    },
};
use crate::{
    model::{
        BackupLocation, BackupSettings, BackupTarget, Diagnostic, PoolName, Recipient,
        automation::parse_duration,
    },
    ops::Restore,
    status::format::exact_age,
    store::command::{BackupQuery, CommandResult},
};

#[derive(Debug, Args)]
#[command(next_help_heading = "Backups")]
pub struct BackupArgs {
    /// Take scheduled backups and store them in this directory or `s3://BUCKET/PREFIX`
    #[arg(long, group = "change", value_name = "DESTINATION")]
    #[arg(value_parser = BackupLocation::from_argument)]
    backup_to: Option<BackupLocation>,
    /// age public key that backups are encrypted to (repeatable); replaces the current keys
    #[arg(long, group = "change", value_name = "KEY")]
    backup_recipient: Vec<Recipient>,
    /// Time between backups (initially 6h)
    #[arg(long, group = "change", value_name = "DURATION", value_parser = parse_duration)]
    backup_every: Option<SignedDuration>,
    /// Number of backups to keep (initially 28)
    #[arg(long, group = "change", value_name = "N")]
    backup_keep: Option<u32>,
    /// Stop taking scheduled backups; existing ones are kept
    #[arg(long, group = "change")]
    #[arg(conflicts_with_all = ["backup_to", "backup_recipient", "backup_every", "backup_keep"])]
    no_backups: bool,
}

impl BackupArgs {
    /// Returns `old` with the given flags applied.
    pub fn apply(&self, old: Option<BackupSettings>) -> Result<Option<BackupSettings>, Diagnostic> {
        let needs_schedule = !self.backup_recipient.is_empty()
            || self.backup_every.is_some()
            || self.backup_keep.is_some();
        let mut settings = match (old, &self.backup_to) {
            _ if self.no_backups => return Ok(None),
            (Some(old), _) => old,
            (None, Some(destination)) => BackupSettings::new(BackupTarget {
                destination: destination.clone(),
                recipients: Vec::new(),
            }),
            (None, None) if needs_schedule => {
                return Err(Diagnostic::invalid_input(
                    "the pool has no backup destination",
                    "pass `--backup-to`",
                ));
            }
            (None, None) => return Ok(None),
        };
        if let Some(destination) = &self.backup_to {
            settings.target.destination = destination.clone();
        }
        if !self.backup_recipient.is_empty() {
            settings
                .target
                .recipients
                .clone_from(&self.backup_recipient);
        }
        settings.every = self.backup_every.unwrap_or(settings.every);
        settings.keep = self.backup_keep.unwrap_or(settings.keep);
        settings.validate()?;
        Ok(Some(settings))
    }
}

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
    let CommandResult::Backups(backups) = session::query(ctx, &opened, query)? else {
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

/// Has the captain verify the backup, then previews and runs the restore.
pub fn restore(ctx: &mut CliContext<'_>, request: &Restore) -> CliResult {
    let opened = session::open_writable(ctx)?;
    // A captain that starts now must have probed the servers before the preview.
    session::current_state(ctx, &opened)?;
    let query = BackupQuery::Inspect(Box::new(request.clone()));
    let CommandResult::Inspected(request) = session::query(ctx, &opened, query)? else {
        return Err(session::unexpected_result());
    };
    operation::run(ctx, &(*request).into())
}
