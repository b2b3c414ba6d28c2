//! `pooldeck server logs`: prints or follows one log of a server.

use std::{
    io,
    sync::{Arc, OnceLock},
    thread,
};

use clap::Args;
use pooldeck_captain::services::logs::SshLogReader;
use pooldeck_client::{LogReader, OpenStore};
use pooldeck_external::ssh::openssh::{OpenSsh, SshOptions};
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    cluster::logs::{LogQuery, LogTail},
};
use pooldeck_state::store::snapshot::Snapshot;
use pooldeck_status::time_zone;
use tokio::runtime::Runtime;

use super::{
    CliContext, CliError, CliExit, CliResult, CommandFlags, GlobalFlags, demo_logs::DemoLogReader,
    ignore_closed_pipe, session,
};

#[derive(Debug, Args)]
pub struct ServerLogsArgs {
    /// Server name
    name: ServerName,
    #[command(flatten)]
    query: LogQuery,
    /// Keep printing new lines
    #[arg(short, long, conflicts_with = "previous")]
    follow: bool,
}

/// Prints the end of a log. With `--follow`, polls for new lines until the process is interrupted.
pub fn logs(ctx: &mut CliContext<'_>, args: &ServerLogsArgs) -> CliResult {
    args.query.validate().map_err(CliError::Usage)?;
    ctx.require_writable()?;
    let opened = if ctx.global.api.is_some() {
        session::open(ctx)?
    } else {
        session::open_writable(ctx)?
    };
    // The reader would load these too, but without printing the inventory's warnings.
    if ctx.global.api.is_none() && !opened.is_demo()? {
        session::load_ssh_options(ctx, &opened.snapshot()?.fleet)?;
    }

    let reader = log_reader(ctx, &opened)?;
    let mut query = args.query.clone();
    loop {
        let tail = reader.read(&opened.snapshot()?, &args.name, &query)?;
        if let Some(gap) = &tail.gap
            && !ctx.flags.json
        {
            ctx.warn(gap)?;
        }

        let written = if args.follow && tail.lines.is_empty() {
            Ok(())
        } else {
            write_tail(ctx, &tail)
        };
        if written.is_err() || !args.follow {
            ignore_closed_pipe(written)?;
            return Ok(CliExit::Success);
        }
        query.advance(&tail);
        thread::sleep(LogQuery::POLL_INTERVAL);
    }
}

fn write_tail(ctx: &mut CliContext<'_>, tail: &LogTail) -> io::Result<()> {
    if ctx.flags.json {
        return ctx.write_json(tail);
    }

    let zone = time_zone::local();
    for line in &tail.lines {
        let time = line
            .at
            .map(|at| zone.to_datetime(at).strftime("%F %T ").to_string());
        writeln!(ctx.stdout, "{}{}", time.unwrap_or_default(), line.text)?;
    }
    Ok(())
}

/// Returns a reader that uses the operator's SSH login or, with `--api`, the captain's.
pub fn log_reader(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<Arc<dyn LogReader>> {
    Ok(match session::api(ctx)? {
        Some(api) => Arc::new(api),
        // A demo's addresses might belong to real machines.
        None if opened.is_demo()? => Arc::new(DemoLogReader::new(&*opened.store)),
        None => Arc::new(OperatorLogReader {
            global: ctx.global.clone(),
            ssh: OnceLock::new(),
        }),
    })
}

/// Sets up SSH at the first read, so that the dashboard's first frame does not wait for the inventory.
struct OperatorLogReader {
    global: GlobalFlags,
    ssh: OnceLock<CliResult<Connection>>,
}

struct Connection {
    reader: SshLogReader,
    /// Keeps the runtime alive, because the reader has only a handle to it.
    _runtime: Runtime,
}

impl OperatorLogReader {
    fn connect(&self, snapshot: &Snapshot) -> CliResult<Connection> {
        let silent = &mut CliContext {
            global: self.global.clone(),
            flags: CommandFlags::default(),
            stdout: &mut io::sink(),
            stderr: &mut io::sink(),
            stdin: &mut io::empty(),
            interactive: false,
        };
        session::load_ssh_options(silent, &snapshot.fleet)?;

        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let transport = Arc::new(runtime.block_on(async { OpenSsh::new(SshOptions::from_env()) })?);
        let reader = SshLogReader {
            transport,
            runtime: runtime.handle().clone(),
        };
        Ok(Connection {
            reader,
            _runtime: runtime,
        })
    }
}

impl LogReader for OperatorLogReader {
    fn read(
        &self,
        snapshot: &Snapshot,
        server: &ServerName,
        query: &LogQuery,
    ) -> Result<LogTail, Diagnostic> {
        match self.ssh.get_or_init(|| self.connect(snapshot)) {
            Ok(connection) => connection.reader.read(snapshot, server, query),
            Err(error) => {
                Err(Diagnostic::new(ErrorKind::Io, "failed to initialize SSH").with_cause(error))
            }
        }
    }
}
