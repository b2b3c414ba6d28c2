//! Arranges `--help` by task, and gives flags the aliases that users know from other tools.

use clap::{Arg, Command};
use pooldeck_commands::{TaskGroup, command_groups, flag_groups};

/// The groups of the flags that many commands share. They follow a command's own flags.
#[rustfmt::skip]
const SHARED_FLAGS: &[TaskGroup] = &[
    ("Preview and confirmation", &["plan-only", "yes", "confirm", "plan"]),
    ("Output", &["wait", "no-wait", "verbose", "output"]),
];

/// The width of a list of commands. clap does not wrap a template to the terminal.
const LIST_WIDTH: usize = 80;

/// The heading of the flags that follow a grouped list of commands.
pub(super) const OPTIONS_HEADING: &str = "Options:";

/// Applies the groups and aliases to the command at `path` and to all commands below it.
pub(super) fn arrange(command: Command, path: &str) -> Command {
    if !command.has_subcommands() {
        return group_flags(command.mut_args(add_aliases), flag_groups(path));
    }

    let command = command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        arrange(subcommand, path.trim_start())
    });
    match command_groups(path) {
        [] => command,
        groups => group_commands(command, groups),
    }
}

fn add_aliases(flag: Arg) -> Arg {
    match flag.get_long() {
        Some("plan-only") => flag.visible_alias("dry-run"),
        Some("cores") => flag.visible_alias("cpu").alias("cpus"),
        Some("min-cores") => flag.aliases(["min-cpu", "min-cpus"]),
        Some("max-cores") => flag.aliases(["max-cpu", "max-cpus"]),
        Some("quota-cores") => flag.aliases(["quota-cpu", "quota-cpus"]),
        _ => flag,
    }
}

/// Lists the flags of `command` under the headings of `groups`, and then the shared flags.
fn group_flags(mut command: Command, groups: &[TaskGroup]) -> Command {
    for &(heading, names) in groups.iter().chain(SHARED_FLAGS) {
        for (order, &name) in names.iter().enumerate() {
            let flag = command
                .get_arguments()
                .find(|flag| flag.get_long() == Some(name));
            let Some(id) = flag.map(|flag| flag.get_id().clone()) else {
                continue;
            };

            // clap orders the headings by their first flag, and `mut_arg` moves a flag to the end.
            command = command.mut_arg(id, |flag| flag.help_heading(heading).display_order(order));
        }
    }
    command
}

/// Lists the subcommands of `parent` under the headings of `groups`.
///
/// clap has headings only for options, so the list becomes part of the help template.
fn group_commands(parent: Command, groups: &[TaskGroup]) -> Command {
    let header = parent.get_styles().get_header();
    let literal = parent.get_styles().get_literal();
    let lengths = parent
        .get_subcommands()
        .map(|command| command.get_name().len());
    let width = lengths.max().unwrap_or(0);
    let indent = format!("  {:width$}  ", "");

    let mut lines = vec!["{about-with-newline}\n{usage-heading} {usage}".to_owned()];
    for (heading, names) in groups {
        lines.push(format!("\n{header}{heading}:{header:#}"));
        for command in names.iter().filter_map(|name| parent.find_subcommand(name)) {
            let name = command.get_name();
            let about = command
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            let about =
                textwrap::wrap(&about, LIST_WIDTH - indent.len()).join(&format!("\n{indent}"));
            lines.push(format!("  {literal}{name:width$}{literal:#}  {about}"));
        }
    }
    lines.push(format!(
        "\n{header}{OPTIONS_HEADING}{header:#}\n{{options}}{{after-help}}"
    ));

    parent.help_template(lines.join("\n"))
}
