//! `pooldeck completions` and `pooldeck man`: files generated from the command definitions.

use std::{fs, path::Path};

use clap_complete::Shell;
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_planner::plan::command::PROGRAM;

use super::{Cli, CliContext, CliExit, CliResult};

/// Prints the completion script for `shell`.
pub fn completions(ctx: &mut CliContext<'_>, shell: Shell) -> CliResult {
    // The generator panics on a write error, such as a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), PROGRAM, &mut script);
    ctx.write_stdout(&script)?;
    Ok(CliExit::Success)
}

/// Writes one page of section 1 for each command into `directory`, which is created if necessary.
pub fn man_pages(ctx: &mut CliContext<'_>, directory: &Path) -> CliResult {
    let shown = directory.display();
    fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Cli::command(), directory))
        .map_err(|error| {
            Diagnostic::new(ErrorKind::Io, format!("failed to write to {shown}"))
                .with_cause(error)
                .with_hint("choose a writable directory, such as ~/.local/share/man/man1")
        })?;
    ctx.print_all([format!("wrote the man pages to {shown}")])
}
