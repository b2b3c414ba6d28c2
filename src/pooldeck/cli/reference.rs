//! Generates `docs/reference/cli.md` from the `--help` text.

use clap::Command;

use super::{Cli, help::OPTIONS_HEADING};

const INTRODUCTION: &str = "# Command reference

<!-- Generated from src/pooldeck/cli. Update with: UPDATE_DOCS=1 cargo test --test cli reference -->

Commands that change servers show a preview and ask for confirmation. In scripts, pass `--yes`.
Destructive changes ask for a name instead, which only `--confirm NAME` can supply. Use `--plan ID`
to apply exactly the plan that you reviewed with `--plan-only`. Without a terminal, it is required if
the plan harms workloads or data as a side effect.

With `-o json`, a command prints one JSON document to stdout. Progress goes to stderr. Unknown values
are `null`, and a command that is rejected prints `{\"errors\": [...]}`. Run `pooldeck schema` for the
JSON Schema of every document.

The global options are listed only once, in the first section.
";

/// Returns the command reference as Markdown.
pub fn reference() -> String {
    let mut sections = vec![INTRODUCTION.to_owned()];
    add_sections(&Cli::command(), &[], &mut sections);
    sections.join("\n")
}

/// Appends the help of `command` and, recursively, that of its subcommands.
fn add_sections(command: &Command, parents: &[&str], sections: &mut Vec<String>) {
    let path = [parents, &[command.get_name()]].concat();
    let name = path.join(" ");
    let help = command
        .clone()
        .bin_name(&name)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .term_width(100)
        .render_long_help()
        .to_string();

    // A group of commands has only the global options, which are not repeated.
    let help = help.trim_end().trim_end_matches(OPTIONS_HEADING);
    let lines: Vec<&str> = help.trim_end().lines().map(str::trim_end).collect();
    let level = "#".repeat(path.len().max(2));
    sections.push(format!(
        "{level} {name}\n\n```text\n{}\n```\n",
        lines.join("\n")
    ));

    for subcommand in command.get_subcommands() {
        add_sections(subcommand, &path, sections);
    }
}
