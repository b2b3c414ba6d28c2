//! Commands whose standard streams are closed or redirected.

use std::{io, process::Command};

use pooldeck::cli::{self, Cli, CliContext, CliExit};
use pooldeck_model::ScriptVerb;
use pooldeck_sim::ScriptFault;

use super::{SIZES, support::CliFleet};

const CREATE: &str = "pool create web --control-plane-server s04 --server s02 --wait";

/// Returns a fleet on which the run of [`CREATE`] fails.
fn failing_fleet() -> CliFleet {
    let fleet = CliFleet::new(&SIZES).probed();
    let server = "s02".parse().unwrap();
    fleet
        .rack
        .inject_fault(&server, "join", ScriptVerb::Apply, ScriptFault::Fails(1), 1);
    fleet
}

fn command(fleet: &CliFleet, line: &str) -> Command {
    let dir = fleet.dir.path();
    let mut command = Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    command
        .args(line.split(' '))
        .arg(format!("--store=sqlite:{}/store.db", dir.display()))
        .env_remove("POOLDECK_INVENTORY")
        .env("HOME", dir)
        .current_dir(dir);
    command
}

fn closed_pipe() -> io::PipeWriter {
    let (_, writer) = io::pipe().unwrap();
    writer
}

#[test]
fn closed_stdout_does_not_change_the_exit_status() {
    let fleet = failing_fleet();
    for (line, code) in [
        ("server list", 0),
        ("completions bash", 0),
        (&format!("{CREATE} --yes"), 1),
        ("run show 1 --wait", 1),
        ("run show 1 --wait -o json", 1),
    ] {
        let output = command(&fleet, line)
            .stdout(closed_pipe())
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    }
}

#[test]
fn prompt_that_cannot_be_written_fails_the_command() {
    let fleet = CliFleet::new(&SIZES).probed();
    let command = command(&fleet, CREATE);
    let words = [command.get_program()]
        .into_iter()
        .chain(command.get_args());
    let parsed = Cli::try_parse_from(words).unwrap();
    let (spec, arguments) = parsed.change.unwrap();
    let ctx = &mut CliContext {
        global: parsed.global,
        flags: parsed.flags,
        stdout: &mut io::sink(),
        stderr: &mut closed_pipe(),
        stdin: &mut io::empty(),
        interactive: true,
    };

    let error = cli::execute(ctx, spec, &*arguments).unwrap_err();
    assert!(matches!(error, cli::CliError::Io(_)), "{error}");
    assert_eq!(ctx.report(error), CliExit::Failure);
}
