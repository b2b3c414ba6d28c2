//! `pooldeck pool logs`: collects the logs and events of a pool into an archive.

use std::path::{Path, PathBuf};

use clap::Args;
use pooldeck_model::cluster::logs::{LogManifest, LogRequest};
use pooldeck_state::store::command::{CommandKind, CommandResult};
use schemars::JsonSchema;
use serde::Serialize;

use super::{CliContext, CliError, CliExit, CliResult, pool, session};

#[derive(Debug, Args)]
pub struct PoolLogsArgs {
    #[command(flatten)]
    request: LogRequest,
    /// New tar.gz file to write [default: ./NAME-logs-TIME.tar.gz]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Output of `pool logs`.
#[derive(Serialize, JsonSchema)]
pub struct PoolLogsJson {
    /// The absolute path of the archive.
    file: String,
    #[serde(flatten)]
    manifest: LogManifest,
}

/// Fails if `file` exists, so that the operator learns this before a long collection.
pub(super) fn require_new_file(file: &Path) -> CliResult<()> {
    if file.exists() {
        let message = format!("{} already exists", file.display());
        return Err(CliError::usage(
            message,
            "remove it, or choose another file",
        ));
    }
    Ok(())
}

/// Has the captain collect the logs, and saves the archive. Exits with 1 if no log could be read.
pub fn logs(ctx: &mut CliContext<'_>, args: &PoolLogsArgs) -> CliResult {
    args.request.validate().map_err(CliError::Usage)?;
    if let Some(file) = &args.file {
        require_new_file(file)?;
    }

    let opened = session::open_writable(ctx)?;
    if let Some(name) = &args.request.pool {
        pool::find(&opened.snapshot()?.fleet, name)?;
    }

    // The archive arrives through the active captain's cache.
    pooldeck_client::require_observations(&*opened.store)?;
    let command = CommandKind::CollectLogs(args.request.clone());
    let CommandResult::Logs(key) = session::submit_for_result(ctx, &opened, command)? else {
        return Err(session::unexpected_result());
    };
    let (file, manifest) = pooldeck_client::save_logs(&*opened.store, &key, args.file.as_deref())?;

    let exit = CliExit::failure_if(manifest.files.is_empty());
    let file = file.display().to_string();
    if ctx.flags.json {
        ctx.print_json(&PoolLogsJson { file, manifest })?;
        return Ok(exit);
    }

    for missing in &manifest.missing {
        let subject = format!("missing {}", missing.subject());
        ctx.warn(missing.error.clone().context(subject))?;
    }
    for log in manifest.files.iter().filter(|log| log.truncated) {
        ctx.warn(format!(
            "{} is truncated to its last {} bytes",
            log.path, log.bytes
        ))?;
    }
    ctx.print(format!("wrote {file}: {}", manifest.summary()))?;
    Ok(exit)
}
