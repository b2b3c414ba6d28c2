//! `pooldeck server ssh`: runs the operator's own ssh.

use clap::Args;
use pooldeck_external::ssh;
use pooldeck_model::{Diagnostic, ErrorKind, ServerName};

use super::{CliContext, CliError, CliExit, CliResult, session};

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

pub fn ssh(ctx: &mut CliContext<'_>, args: &ServerSshArgs) -> CliExit {
    CliExit::Check(run(ctx, args).unwrap_or_else(|error| {
        ctx.report(error);
        SSH_ERROR
    }))
}

/// Waits for ssh and returns its status. This process must outlive it, because it holds the file of a pinned host key.
fn run(ctx: &mut CliContext<'_>, args: &ServerSshArgs) -> CliResult<u8> {
    let snapshot = session::open_for_ssh(ctx)?.snapshot()?;
    let Some(server) = snapshot.fleet.servers.get(&args.name) else {
        return Err(CliError::not_found("server", &args.name));
    };

    let status = ssh::interactive_command(&server.access)?
        .args(&args.command)
        .status()
        .map_err(|error| {
            Diagnostic::new(ErrorKind::Io, "failed to start ssh")
                .with_cause(error)
                .with_hint("install the OpenSSH client")
        })?;

    Ok(status
        .code()
        .and_then(|code| code.try_into().ok())
        .unwrap_or(SSH_ERROR))
}
