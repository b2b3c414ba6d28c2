//! The `pooldeck` binary: parses the command line and runs the command.

mod start;

use std::{
    env,
    io::{self, IsTerminal},
    process::ExitCode,
};

use pooldeck::{
    captain,
    cli::{self, Cli, CliCommand, CliContext},
    client::declarative::PoolFile,
    wall::feed::FeedMessage,
};

fn main() -> ExitCode {
    let args = Cli::try_parse_from(env::args_os()).unwrap_or_else(|error| error.exit());
    if matches!(
        args.command,
        Some(CliCommand::Captain(_) | CliCommand::Demo(_))
    ) {
        captain::use_one_malloc_arena();
    }
    let ctx = &mut CliContext {
        global: args.global,
        flags: args.flags,
        interactive: io::stdin().is_terminal() && io::stderr().is_terminal(),
        stdout: &mut io::stdout().lock(),
        stderr: &mut io::stderr(),
        stdin: &mut io::stdin().lock(),
    };
    let result = match &args.command {
        None => match &args.change {
            Some((spec, arguments)) => cli::execute(ctx, spec, &**arguments),
            None => start::dashboard(ctx, &args.display),
        },
        Some(CliCommand::Fleet(command)) => cli::dispatch(ctx, command),
        Some(CliCommand::Recover(args)) => start::recover(ctx, args),
        Some(CliCommand::Wall(args)) => start::wall(ctx, args),
        Some(CliCommand::Demo(args)) => start::demo(ctx, args),
        Some(CliCommand::Captain(args)) => start::captain(ctx, args),
        Some(CliCommand::Completions { shell }) => cli::completions(ctx, *shell),
        Some(CliCommand::Man { directory }) => cli::man_pages(ctx, directory),
        Some(CliCommand::Schema { pools: true }) => ctx.print_json(&PoolFile::schema()),
        Some(CliCommand::Schema { pools: false }) => ctx.print_json(&cli::schema::<FeedMessage>()),
    };
    ExitCode::from(result.unwrap_or_else(|error| ctx.report(error)).code())
}
