//! `pooldeck server ssh`: replaces this process with the operator's own ssh.

use std::os::unix::process::CommandExt;

use clap::Args;

use super::{CliContext, CliError, CliExit, CliResult, session};
use crate::{
    external::ssh,
    model::{Diagnostic, ErrorKind, ServerName},
};

#[derive(Debug, Args)]
pub struct ServerSshArgs {
    /// Server name
    name: ServerName,
    /// Command to run instead of a shell
    #[arg(last = true)]
    command: Vec<String>,
}

/// The status with which ssh reports its own errors. Any other could come from the remote command.
const SSH_ERROR: u8 = 255;

/// Returns only if ssh cannot be started.
pub fn ssh(ctx: &mut CliContext<'_>, args: &ServerSshArgs) -> CliExit {
    let Err(error) = exec(ctx, args);
    ctx.report(error);
    CliExit::Check(SSH_ERROR)
}

fn exec(ctx: &mut CliContext<'_>, args: &ServerSshArgs) -> CliResult<std::convert::Infallible> {
    let snapshot = session::open_for_ssh(ctx)?.snapshot()?;
    let server = snapshot.fleet.servers.get(&args.name);
    let server = server.ok_or_else(|| CliError::not_found("server", &args.name))?;
    let error = ssh::interactive_command(&server.access)?
        .args(&args.command)
        .exec();
    Err(Diagnostic::new(ErrorKind::Io, "failed to start ssh")
        .with_cause(error)
        .with_hint("install the OpenSSH client")
        .into())
}
