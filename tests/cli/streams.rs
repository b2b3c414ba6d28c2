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

/// Returns the output of a command with `2>&1`.
fn merged_output(fleet: &CliFleet, line: &str) -> String {
    let (reader, writer) = io::pipe().unwrap();
    let mut child = command(fleet, line)
        .stdout(writer.try_clone().unwrap())
        .stderr(writer)
        .spawn()
        .unwrap();
    let output = io::read_to_string(reader).unwrap();
    child.wait().unwrap();
    output
}

#[test]
fn error_of_a_step_is_printed_once() {
    let fleet = failing_fleet();
    let followed = merged_output(&fleet, &format!("{CREATE} --yes"));
    let (_, failure) = followed.split_once("s02  join: failed: ").expect(&followed);
    let message = failure.lines().next().unwrap();

    for output in [&followed, &merged_output(&fleet, "run show 1")] {
        assert_eq!(output.matches(message).count(), 1, "{output}");
    }
}

#[test]
fn verbose_output_does_not_repeat_the_error_of_a_step() {
    let output = merged_output(&failing_fleet(), &format!("{CREATE} --yes -v"));
    let (_, failure) = output.split_once("s02  join: failed: ").expect(&output);
    let (message, rest) = failure.split_once('\n').unwrap();

    // The indented lines are the output of the script.
    let mut events = rest.lines().filter(|line| !line.starts_with(' '));
    assert!(!events.any(|line| line.contains(message)), "{output}");
}

#[test]
fn redirected_result_quotes_the_error() {
    let output = failing_fleet().run(&format!("{CREATE} --yes"));
    let (_, failure) = output.stderr.split_once("s02  join: failed: ").unwrap();
    let message = failure.lines().next().unwrap();
    assert_eq!(output.stdout.matches(message).count(), 1, "{output:?}");
}

#[test]
fn json_error_is_printed_once_for_each_reader() {
    let fleet = CliFleet::new(&SIZES).probed();
    let line = "pool show missing -o json";

    let merged = merged_output(&fleet, line);
    assert!(
        merged.contains("\"errors\"") && !merged.contains("error: "),
        "{merged}"
    );
    assert!(fleet.run(line).stderr.contains("error: "));
}
