//! Suggests what to type instead of an unknown command, flag or argument.

use std::ffi::OsString;

use clap::{
    Arg, Command,
    error::{ContextKind, ContextValue, ErrorKind},
};
use pooldeck_model::inventory::nearest;
use pooldeck_planner::plan::command::PROGRAM;

/// Maps commands that do not exist, such as `server drain`, to the ones to suggest.
///
/// Where the choice is not obvious, a command is followed by ` # ` and its purpose.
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
    (&["start", "unstop", "continue"], &[
        "resume # to undo `pooldeck stop`", "run resume ID # to continue a paused run",
        "pool start NAME # to power on a pool", "server start NAME # to power on a spare", "fleet start # to power on everything",
    ]),
    (&["fleet stop"], &["fleet shutdown # to power everything off", "stop # to block new runs and halt automation"]),
    (&["fleet resume"], &["fleet start # to power on everything", "resume # to undo `pooldeck stop`"]),
    (&["pool resume"], &["pool start NAME # to power on a pool", "run resume ID # to continue a paused run"]),
    (&["server enable", "server resume"], &["inventory enable NAME # to let pools use a server", "server return NAME # to end its maintenance or quarantine"]),
    (&["server disable"], &["server maintain NAME --until TIME --reason TEXT # to take it out of service"]),
    (&["pool grants"], &["pool list-grants NAME"]),
    (&["run start", "run continue", "run retry"], &["run resume ID"]),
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
    (&["add", "inventory add", "server create", "server new", "server join"], &["server add HOST # to add a server to the inventory", "pool resize POOL --add NAME # to add a spare to a pool"]),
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

/// Maps flags that a command lacks to the ones with a similar meaning, which it may have.
#[rustfmt::skip]
const FLAG_SYNONYMS: &[(&[&str], &[&str])] = &[
    (&["server", "servers", "node", "nodes", "host", "hosts", "worker", "workers"], &["server", "add", "remove"]),
    (&["add"], &["server"]),
    (&["size", "count", "replicas", "nodes", "workers"], &["cores", "memory"]),
    (&["cores", "cpu", "cpus"], &["min-cores", "max-cores", "quota-cores"]),
    (&["memory", "mem", "ram"], &["memory", "min-memory", "max-memory", "quota-memory"]),
    (&["masters", "ha"], &["control-planes"]),
    (&["since", "range", "from"], &["since", "range"]),
    (&["force"], &["yes", "confirm"]),
    (&["json", "format"], &["output"]),
];

/// Adds tips to `error` if it reports an unknown command, flag or argument in `args`.
///
/// They replace clap's own suggestions, which are only similar in spelling.
pub(super) fn suggest(root: &Command, args: &[OsString], error: clap::Error) -> clap::Error {
    match error.kind() {
        ErrorKind::InvalidSubcommand => suggest_command(root, args, error),
        ErrorKind::UnknownArgument => suggest_argument(root, args, error),
        _ => error,
    }
}

fn suggest_argument(root: &Command, args: &[OsString], mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg).cloned() else {
        return error;
    };

    let mut command = root;
    let mut path = Vec::new();
    for arg in args.iter().skip(1).take_while(|arg| *arg != word.as_str()) {
        if let Some(subcommand) = command.find_subcommand(arg) {
            command = subcommand;
            path.push(subcommand.get_name());
        }
    }

    let tips = match word.strip_prefix("--") {
        Some(flag) => flag_tips(command, flag),
        None if word.starts_with('-') => Vec::new(),
        None => argument_tips(&path.join(" "), &word),
    };
    if !tips.is_empty() {
        error.remove(ContextKind::SuggestedArg);
        // The usage line includes the flag that clap suggests.
        error.remove(ContextKind::Usage);
        set_tips(&mut error, tips);
    } else if !command.has_subcommands() && path != ["server", "ssh"] {
        // clap suggests passing the flag as a value after `--`. Only a remote command has such values.
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Returns the tips for the long flag `name`, which `command` does not have.
fn flag_tips(command: &Command, name: &str) -> Vec<String> {
    if matches!(name, "plan-only" | "dry-run") {
        return vec![if command.has_subcommands() {
            format!("put `--{name}` after the command")
        } else {
            "this command has no dry run; nothing was changed".to_owned()
        }];
    }

    let synonyms = FLAG_SYNONYMS
        .iter()
        .filter(|(names, _)| names.contains(&name))
        .flat_map(|(_, synonyms)| *synonyms);
    let mut tips = Vec::new();
    for &synonym in synonyms {
        let flag = command
            .get_arguments()
            .find(|flag| flag.get_long() == Some(synonym));
        if let Some(help) = flag.and_then(Arg::get_help) {
            tips.push(format!("use `--{synonym}`: {help}"));
        }
    }
    tips
}

/// Returns the tips for a run ID or a name after `stop` or `resume`, which apply to the whole fleet.
fn argument_tips(path: &str, word: &str) -> Vec<String> {
    let is_run = word.parse::<u64>().is_ok();
    let commands = match path {
        "resume" if is_run => vec![format!("run resume {word} # to continue that run")],
        "resume" => vec![
            "run resume ID # to continue a paused run".to_owned(),
            format!("pool start {word} # to power on a pool"),
            format!("server return {word} # to end a server's maintenance"),
        ],
        "stop" if is_run => vec![format!("run pause {word}"), format!("run cancel {word}")],
        "stop" => vec![
            format!("pool shutdown {word} # to power off a pool"),
            format!("server shutdown {word} # to power off a spare"),
        ],
        _ => Vec::new(),
    };
    commands
        .iter()
        .map(|command| command_tip(command))
        .collect()
}

/// Formats a suggestion in the notation of [`GUESSES`].
fn command_tip(suggestion: &str) -> String {
    match suggestion.split_once(" # ") {
        Some((command, purpose)) => format!("use `{PROGRAM} {command}` {purpose}"),
        None => format!("use `{PROGRAM} {suggestion}`"),
    }
}

fn set_tips(error: &mut clap::Error, tips: impl IntoIterator<Item = String>) {
    let tips = tips.into_iter().map(Into::into).collect();
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
}

fn suggest_command(root: &Command, args: &[OsString], mut error: clap::Error) -> clap::Error {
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
        set_tips(
            &mut error,
            commands.iter().map(|command| command_tip(command)),
        );
    } else if !misspelled.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(misspelled),
        );
    }
    error
}

/// Returns whether `word` is the start of `name` or a misspelling of it. clap's own test is looser, and takes
/// `reset` for `resume`.
fn is_typo(word: &str, name: &str) -> bool {
    name.starts_with(word) || nearest(word, [name]).is_some()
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
            for suggestion in *commands {
                let command = suggestion.split(" # ").next().unwrap();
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
