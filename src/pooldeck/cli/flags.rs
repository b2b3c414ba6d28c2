//! Flags that several commands share.

use std::{
    ffi::OsString,
    path::{self, PathBuf},
};

use clap::{Arg, ArgAction, ArgMatches, Args, arg, parser::ValueSource};
use pooldeck_commands::SharedFlag;
use pooldeck_model::hint::shell_word;
use pooldeck_planner::plan::command::PROGRAM;

const GLOBAL_HEADING: &str = "Global options";
const STORE_VARIABLE: &str = "POOLDECK_STORE";

/// The fewest characters to which a plan ID or a fleet ID can be abbreviated.
pub(super) const MIN_ID_PREFIX: usize = 4;

/// Flags that select the fleet. They may appear before or after the subcommand.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = GLOBAL_HEADING)]
pub struct GlobalFlags {
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        help = "Inventory file, directory or ansible.cfg [default: $POOLDECK_INVENTORY, ./ansible.cfg, ./inventory, ~/.config/pooldeck/inventory]"
    )]
    pub inventory: Option<PathBuf>,
    #[arg(long, global = true, value_name = "URL")]
    #[arg(env = STORE_VARIABLE, hide_env_values = true)]
    #[arg(help = "State store: sqlite:FILE or etcd://HOST,HOST,HOST/PREFIX")]
    pub store: Option<String>,
    #[arg(long, global = true, value_name = "URL")]
    #[arg(
        help = "Use a captain's HTTP API, with the token in $POOLDECK_TOKEN or $POOLDECK_TOKEN_FILE"
    )]
    #[arg(env = "POOLDECK_API", hide_env_values = true)]
    pub api: Option<String>,
    /// Reject all changes and do not start a captain
    #[arg(long, global = true)]
    pub read_only: bool,
}

impl GlobalFlags {
    /// Returns the arguments that make another `pooldeck` process use the same fleet.
    pub fn fleet_args(&self) -> Vec<OsString> {
        let mut args = Vec::new();

        // A store that comes from the environment needs no flag: the other process inherits it.
        let inherited = std::env::var(STORE_VARIABLE).ok();
        if let Some(store) = &self.store
            && self.store != inherited
        {
            args.extend(["--store".into(), store.into()]);
        }
        if let Some(api) = &self.api {
            args.extend(["--api".into(), api.into()]);
        }
        if let Some(inventory) = &self.inventory {
            let inventory = path::absolute(inventory).unwrap_or_else(|_| inventory.clone());
            args.extend(["--inventory".into(), inventory.into()]);
        }
        args
    }

    /// Returns `pooldeck` followed by [`Self::fleet_args`], quoted for a shell.
    pub fn program(&self) -> String {
        let mut words = vec![PROGRAM.to_owned()];
        words.extend(
            self.fleet_args()
                .iter()
                .map(|arg| shell_word(&arg.to_string_lossy())),
        );
        words.join(" ")
    }
}

/// Flags of the dashboard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct DisplayFlags {
    /// Colour theme: palette, light, dark, colour-blind, mono or a theme file
    #[arg(long, value_name = "NAME|FILE")]
    pub theme: Option<String>,
    /// Use only ASCII characters (automatic if the locale is not UTF-8)
    #[arg(long)]
    pub ascii: bool,
    /// Limit background updates to about 150 bytes per second
    #[arg(long)]
    pub slow_link: bool,
}

/// Values of the output, confirmation and waiting flags.
///
/// A subcommand opts in with `#[command(args = ...)]` and the functions below, so that its help
/// lists only flags that it honours. The others keep their default values.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub struct CommandFlags {
    pub json: bool,
    pub csv: bool,
    pub plan_only: bool,
    /// Prefix of the plan ID that the operator reviewed.
    pub plan: Option<String>,
    pub verbose: bool,
    pub yes: bool,
    pub confirm: Option<String>,
    /// `None` if neither `--wait` nor `--no-wait` was given.
    pub wait: Option<bool>,
}

impl CommandFlags {
    pub(super) fn from_matches(root: &ArgMatches) -> Self {
        let matches = leaf(root);
        let is_set = |id| matches!(matches.try_get_one::<bool>(id), Ok(Some(true)));
        let value = |id| matches.try_get_one::<String>(id).ok().flatten().cloned();

        let wait = if is_set("wait") {
            Some(true)
        } else if is_set("no-wait") {
            Some(false)
        } else {
            None
        };

        Self {
            json: explicit_output(matches).or(explicit_output(root)) == Some("json"),
            csv: explicit_output(matches) == Some("csv"),
            plan_only: is_set("plan-only"),
            plan: value("plan"),
            verbose: is_set("verbose"),
            yes: is_set("yes"),
            confirm: value("confirm"),
            wait,
        }
    }
}

/// Returns the matches of the innermost subcommand.
fn leaf(matches: &ArgMatches) -> &ArgMatches {
    matches
        .subcommand()
        .map_or(matches, |(_, inner)| leaf(inner))
}

/// Returns the value of `--output`, which may be its default, or `None` if the command lacks the
/// flag.
fn output_format(matches: &ArgMatches) -> Option<&str> {
    matches
        .try_get_one::<String>("output")
        .ok()?
        .map(String::as_str)
}

/// Returns the value of `--output` if it was given on the command line.
fn explicit_output(matches: &ArgMatches) -> Option<&str> {
    let format = output_format(matches)?;
    if matches.value_source("output") == Some(ValueSource::CommandLine) {
        Some(format)
    } else {
        None
    }
}

/// Returns whether a leading `--output` is not followed by a command that has this flag.
pub(super) fn has_unused_output(root: &ArgMatches) -> bool {
    explicit_output(root).is_some()
        && (root.subcommand().is_none() || output_format(leaf(root)).is_none())
}

/// Returns the arguments for `flags`, followed by `--output`.
pub(super) fn shared(flags: &[SharedFlag]) -> Vec<Arg> {
    let arguments = flags.iter().map(|flag| match flag {
        SharedFlag::PlanOnly => plan_only(),
        SharedFlag::Plan => plan(),
        SharedFlag::Yes => yes(),
        SharedFlag::Confirm => confirm(),
        SharedFlag::Wait => wait(),
        SharedFlag::NoWait if flags.contains(&SharedFlag::Wait) => no_wait(),
        SharedFlag::NoWait => arg!(--"no-wait" "Return once the captain has accepted the change"),
        SharedFlag::Verbose => verbose(),
    });
    arguments.chain([output()]).collect()
}

/// Returns `--help` as a global flag. clap's own would be listed above the groups of a command.
pub(super) fn help() -> Arg {
    arg!(-h --help "Print help")
        .action(ArgAction::Help)
        .global(true)
        .help_heading(GLOBAL_HEADING)
}

pub(super) fn output() -> Arg {
    arg!(-o --output <FORMAT> "Output format")
        .value_parser(["table", "json"])
        .default_value("table")
}

pub(super) fn plan_only() -> Arg {
    arg!(--"plan-only" "Print the preview without changing anything")
}

fn plan() -> Arg {
    arg!(--plan <ID> "Proceed only if the plan still has this ID (at least 4 characters)")
        .value_parser(plan_id)
}

pub(super) fn plan_id(prefix: &str) -> Result<String, &'static str> {
    match prefix.len() {
        ..MIN_ID_PREFIX => Err("give at least 4 characters of the plan ID"),
        _ => Ok(prefix.to_owned()),
    }
}

pub(super) fn verbose() -> Arg {
    arg!(-v --verbose "Show all details, and script output while following a run")
}

pub(super) fn yes() -> Arg {
    arg!(-y --yes "Skip the yes/no prompt")
}

pub(super) fn confirm() -> Arg {
    arg!(--confirm <NAME> "Confirm a destructive change with the name that the prompt asks for")
}

pub(super) fn wait() -> Arg {
    arg!(--wait "Follow the run until it ends or needs operator action")
}

pub(super) fn no_wait() -> Arg {
    arg!(--"no-wait" "Return without following the run (the default without a terminal)")
        .overrides_with("wait")
}
