//! Suggests what to type instead of an unknown command, flag or argument.

use std::ffi::OsString;

use clap::{
    Command,
    error::{ContextKind, ContextValue, ErrorKind},
};
use pooldeck_planner::plan::command::PROGRAM;

/// Maps commands that do not exist, such as `server drain`, to the ones to suggest.
#[rustfmt::skip]
const GUESSES: &[(&[&str], &[&str])] = &[
    (&["get", "list", "ls"], &["status", "pool list", "server list"]),
    (&["describe", "show"], &["pool show NAME", "server show NAME"]),
    (&["create"], &["pool create NAME"]),
    (&["delete"], &["pool destroy NAME"]),
    (&["scale", "pool scale", "pool grow", "pool shrink"], &["pool resize NAME --cores N"]),
    (&["drain", "cordon", "server drain", "server cordon"], &["server maintain NAME --until TIME --reason TEXT"]),
    (&["uncordon", "server uncordon"], &["server return NAME"]),
    (&["shutdown", "poweroff", "halt"], &["pool shutdown NAME", "fleet shutdown", "server shutdown NAME"]),
    (&["pool stop", "pool poweroff"], &["pool shutdown NAME"]),
    (&["server stop", "server poweroff"], &["server shutdown NAME", "server maintain NAME --until TIME --reason TEXT"]),
    (&["patch", "pool patch", "server patch", "server update"], &["pool reboot POOL --update-os --if-needed"]),
    (&["update", "pool update"], &["pool reboot POOL --update-os --if-needed", "pool upgrade POOL --list", "pool set POOL"]),
    (&["grant", "pool grant"], &["pool kubeconfig NAME --user USER --role edit --ttl 24h"]),
    (&["shell", "exec", "server shell", "server exec"], &["server ssh NAME"]),
    (&["node", "nodes"], &["server list"]),
    (&["cluster", "clusters"], &["pool list"]),
    (&["logs"], &["server logs NAME", "pool logs NAME", "run logs ID"]),
    (&["bugreport", "diagnostics", "must-gather", "sosreport"], &["support-bundle"]),
    (&["usage"], &["top", "pool usage NAME"]),
    (&["history"], &["timeline"]),
    (&["pool top", "server top"], &["top --pool NAME", "top --server NAME"]),
    (&["config", "kubeconfig", "pool get-credentials"], &["pool kubeconfig NAME --merge"]),
    (&["backup", "pool backups"], &["pool backup NAME", "pool list-backups NAME"]),
    (&["server add", "server join"], &["pool resize POOL --add NAME", "inventory enable NAME"]),
    (&["server delete", "server remove", "server rm"], &["pool resize POOL --remove NAME"]),
    (&["server reboot"], &["pool reboot POOL --server NAME", "server power NAME cycle"]),
    (&["addon install"], &["addon enable POOL ADDON"]),
    (&["addon delete", "addon uninstall"], &["addon disable POOL ADDON", "addon remove ADDON"]),
    (&["run stop", "run abort"], &["run cancel ID", "run pause ID"]),
];

/// Maps unknown subcommand names, such as `delete`, to the equivalent ones to suggest.
#[rustfmt::skip]
const SYNONYMS: &[(&[&str], &[&str])] = &[
    (&["get", "ls"], &["list", "show"]),
    (&["describe", "info", "status"], &["show"]),
    (&["delete", "destroy", "remove", "rm"], &["destroy", "delete", "revoke"]),
    (&["add", "new"], &["create"]),
    (&["edit", "update"], &["set"]),
];

/// If `error` reports an unknown command in `args`, suggests the commands with that meaning.
///
/// They replace clap's own suggestions, which are only similar in spelling. Of those, it keeps the ones for a typo.
pub(super) fn suggest(root: &Command, args: &[OsString], mut error: clap::Error) -> clap::Error {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };

    // The parent is the command group that precedes the unknown word, such as `pool`.
    let mut before = args.iter().skip(1).take_while(|arg| *arg != word.as_str());
    let parent = before.find_map(|arg| root.find_subcommand(arg));
    let mut commands = alternatives(parent, word);
    if commands.is_empty() && parent.is_none() {
        // The group may have been left out, as in `resize` for `pool resize`.
        let groups = root
            .get_subcommands()
            .filter(|group| group.find_subcommand(word).is_some());
        commands.extend(groups.map(|group| format!("{} {word}", group.get_name())));
    }

    let misspelled: Vec<_> = match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(names)) => names
            .iter()
            .filter(|name| is_typo(word, name))
            .cloned()
            .collect(),
        _ => Vec::new(),
    };

    error.remove(ContextKind::SuggestedSubcommand);
    if !commands.is_empty() {
        let tips = commands
            .iter()
            .map(|command| format!("use `{PROGRAM} {command}`").into());
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(tips.collect()),
        );
    } else if !misspelled.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(misspelled),
        );
    }
    error
}

/// Returns whether `word` is the start of `name` or one edit away from it. clap's own test is looser, and takes
/// `reset` for `resume`.
fn is_typo(word: &str, name: &str) -> bool {
    name.starts_with(word) || strsim::osa_distance(word, name) <= 1
}

/// Returns the commands to use instead of the subcommand `word` of `parent`, or of the program.
fn alternatives(parent: Option<&Command>, word: &str) -> Vec<String> {
    let prefix = parent.map_or_else(String::new, |parent| format!("{} ", parent.get_name()));
    let guess = format!("{prefix}{word}");
    if let Some((_, commands)) = GUESSES
        .iter()
        .find(|(guesses, _)| guesses.contains(&guess.as_str()))
    {
        return commands
            .iter()
            .map(|command| (*command).to_owned())
            .collect();
    }

    SYNONYMS
        .iter()
        .filter(|(words, _)| words.contains(&word))
        .flat_map(|(_, names)| *names)
        .filter(|name| parent.is_some_and(|parent| parent.find_subcommand(name).is_some()))
        .map(|name| format!("{prefix}{name}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_guess_suggests_commands_that_parse() {
        let parse = |line: &str| Cli::try_parse_from(format!("{PROGRAM} {line}").split(' '));
        for (guesses, commands) in GUESSES {
            for command in *commands {
                let line = command
                    .replace(" ID", " 1")
                    .replace("--cores N", "--cores 1");
                parse(&line.to_lowercase()).expect(command);
                for guess in *guesses {
                    let error = parse(guess).expect_err(guess).to_string();
                    assert!(error.contains(command), "{error}");
                }
            }
        }
    }
}
