//! The `pooldeck` binary: parses the command line and runs the command.

mod start;

use std::{io, io::Write, process::ExitCode};

use clap::Parser;
use pooldeck::{
    cli,
    cli::{Cli, CliContext, CliExit},
};

fn main() -> ExitCode {
    let Cli {
        command: verb,
        common,
        display: drawn,
    } = Cli::parse();
    let (mut out, mut notes) = (io::stdout().lock(), io::stderr());
    let mut input = io::stdin().lock();
    let mut ctx = CliContext {
        common,
        stdout: &mut out,
        stderr: &mut notes,
        stdin: &mut input,
        interactive: cli::is_terminal(),
    };
    let result = match &verb {
        None => start::dashboard(&mut ctx, &drawn),
        Some(verb) => {
            cli::dispatch(&mut ctx, verb).unwrap_or_else(|| start::process(&mut ctx, verb, &drawn))
        }
    };
    let exit = result.unwrap_or_else(|error| {
        let exit = error.exit();
        if exit != CliExit::Success {
            let text = cli::sanitize(&ctx.common.qualify_commands(&error.to_string()));
            drop(writeln!(io::stderr(), "error: {text}"));
        }
        exit
    });
    ExitCode::from(exit.code())
}
