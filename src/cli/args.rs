//! Command-line arguments. Doc comments in this file are the `--help` text.

use std::{ffi::OsString, path, path::PathBuf};

use clap::{ArgAction, Args, Parser, Subcommand, ValueEnum};
use ipnet::Ipv4Net;

use crate::{
    model::{Bytes, PoolName, RunId, ServerName, SizeChange},
    plan::{
        IfBlocked,
        command::{PROGRAM, quoted, replace_program},
    },
    store::metadata::ProblemId,
    tui::Theme,
};

/// Runs a fleet of servers as resource pools: one Kubernetes cluster per pool, previewed, confirmed, proved.
///
/// Without a verb: the deck, and a captain that observes where there is none.
#[derive(Debug, Parser)]
#[command(name = "pooldeck", version, after_help = format!("{ASKS}\n{EXIT_CODES}"), max_term_width = 100, disable_help_subcommand = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Option<CliCommand>,
    /// Flags of every verb.
    #[command(flatten)]
    pub common: CommonArgs,
    /// Flags of what is drawn.
    #[command(flatten)]
    pub display: DisplayArgs,
}

/// Flags of what is drawn on a terminal: the deck, also of the demo.
#[derive(Debug, Clone, Args)]
pub struct DisplayArgs {
    /// Colours of the deck: palette, light, dark, colour-blind, mono, or a theme file [else `POOLDECK_THEME`, `NO_COLOR`, ~/.config/pooldeck/theme.yaml].
    #[arg(long, global = true, value_name = "NAME|FILE", value_parser = theme)]
    pub theme: Option<String>,
    /// Draw the deck with ASCII only, as happens by itself where the locale is not UTF-8.
    #[arg(long, global = true)]
    pub ascii: bool,
    /// For a slow line: one picture a second, no clock, no bars; happens by itself while writing is slow.
    #[arg(long, global = true)]
    pub slow_link: bool,
}

fn theme(name: &str) -> Result<String, String> {
    Theme::of_name(name)
        .map(|_| name.to_owned())
        .map_err(|error| error.to_string())
}

/// Who is asked before what; `tests/cli/table.rs` holds each verb to it.
pub(super) const ASKS: &str = "asks first, `--yes` answers: whatever lets something be done on a server, trusts one or forgets one. What only writes a word down\n  (ack, unack, set, maintain and return of a server in no pool), looks, or holds something back (stop, pause) asks nobody;\n  but `set --unprotected` wants the name of a pool on which a key press would be enough from then on.\n  A name that is to be typed is given with `--confirm`, and by nothing else.";

pub(super) const EXIT_CODES: &str = "exit: 0 done · 1 refused or failed · 2 usage or inventory · 3 stuck, or waits for a person · 130 cancelled";

/// Flags of every verb.
#[derive(Debug, Clone, Args)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a flag of its own on the command line"
)]
pub struct CommonArgs {
    /// Inventory, a folder or a file [else `POOLDECK_INVENTORY`, ./inventory, ~/.config/pooldeck/inventory].
    #[arg(long, global = true, value_name = "DIR")]
    pub inventory: Option<PathBuf>,
    /// Where the fleet's state is kept, such as sqlite:FILE.
    #[arg(long, global = true, value_name = "URL")]
    pub store: Option<String>,
    /// How to print.
    #[arg(short = 'o', long, global = true, value_enum, value_name = "table|json", hide_possible_values = true, default_value_t = OutputFormat::Table)]
    pub output: OutputFormat,
    /// Print the preview and change nothing.
    #[arg(long, global = true)]
    pub plan_only: bool,
    /// Do it only if the plan still is the one with this id (4 characters or more).
    #[arg(long, global = true, value_name = "ID")]
    pub plan: Option<String>,
    /// Confirm what needs no more than a key press.
    #[arg(long, global = true)]
    pub yes: bool,
    /// Confirm what wants a name typed.
    #[arg(long, global = true, value_name = "NAME")]
    pub confirm: Option<String>,
    /// Refuse everything that changes something, and start no captain.
    #[arg(long, global = true)]
    pub read_only: bool,
    /// Follow the run to its end, or until it waits for a person (the default on a terminal).
    #[arg(long, global = true, overrides_with = "no_wait")]
    pub wait: bool,
    /// Return as soon as the run was accepted.
    #[arg(long, global = true, overrides_with = "wait")]
    pub no_wait: bool,
}

impl CommonArgs {
    /// The flags that say which fleet is meant, as they were given: without them another shell means another one.
    pub fn fleet_flags(&self) -> Vec<OsString> {
        let store = self.store.as_ref().map(OsString::from);
        let inventory = self.inventory.as_ref();
        let inventory = inventory.map(|it| path::absolute(it).unwrap_or_else(|_| it.clone()));
        let given = [
            ("--store", store),
            ("--inventory", inventory.map(Into::into)),
        ];
        given
            .into_iter()
            .filter_map(|(flag, value)| Some([flag.into(), value?]))
            .flatten()
            .collect()
    }

    /// How this program is called with these flags, as a shell reads it.
    pub fn program(&self) -> String {
        let word = |it: OsString| {
            let word = it.to_string_lossy().into_owned();
            let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=".contains(c);
            if word.chars().all(plain) {
                word
            } else {
                quoted(&word)
            }
        };
        let flags = self.fleet_flags().into_iter().map(word);
        let words = [PROGRAM.to_owned()].into_iter().chain(flags);
        words.collect::<Vec<_>>().join(" ")
    }

    /// The text with its command lines called with these flags: who copies a hint is not to act on another fleet.
    pub fn qualify_commands(&self, text: &str) -> String {
        replace_program(&self.program(), text)
    }
}

/// How to print.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Columns for people.
    Table,
    /// One document with units in its names.
    Json,
}

/// What can be done.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Servers: what they are, how they are.
    #[command(subcommand)]
    Server(ServerCommand),
    /// Pools: make, resize, end.
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Runs: what is being done and was done.
    #[command(subcommand)]
    Run(RunCommand),
    /// Start nothing new; survives restarts.
    Stop {
        /// Pause the open runs as well.
        #[arg(long)]
        all: bool,
        /// Lift it again.
        #[arg(long, conflicts_with = "all")]
        clear: bool,
    },
    /// What is wrong now.
    #[command(subcommand)]
    Problem(ProblemCommand),
    /// One look over everything that could be silently wrong, each with what to do; exit 1 when something is.
    Doctor,
    /// The operator's list of servers.
    #[command(subcommand)]
    Inventory(InventoryCommand),
    /// Make the store of a lost machine again; shows first what it would be, and writes to no server.
    Recover(RecoverArgs),
    /// The room on a screen that hangs there: large, read only, without keys.
    Wall(WallArgs),
    /// A simulated fleet, to try everything without hardware.
    Demo {
        /// How many servers.
        #[arg(long, value_name = "N", default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        servers: u32,
        /// The same seed makes the same fleet.
        #[arg(long, value_name = "S", default_value_t = 7)]
        seed: u64,
        /// No deck: keep the fleet alive for other processes on the same --store.
        #[arg(long)]
        headless: bool,
    },
    /// The process that acts (a systemd unit in ordinary use).
    Captain {
        /// End when nobody looks and nothing runs.
        #[arg(long)]
        until_idle: bool,
        /// So many seconds a server may be out of reach before a step on it has failed.
        #[arg(
            long,
            value_name = "SECONDS",
            env = "POOLDECK_AWAY",
            default_value_t = 900
        )]
        away: u64,
        /// Leave the terminal's session: for a captain that another verb starts.
        #[arg(long, hide = true)]
        detached: bool,
        /// Where and for whom the wall's view is written.
        #[command(flatten)]
        publish: PublishArgs,
    },
}

/// Verbs of pools.
#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// All pools.
    List,
    /// One pool, its servers and settings.
    Show {
        /// Which.
        name: PoolName,
    },
    /// Print its administrator's kubeconfig, a secret.
    Kubeconfig {
        /// Which.
        name: PoolName,
    },
    /// Write what brings it back into a new file, a secret.
    Backup {
        /// Which.
        name: PoolName,
        /// The file, or the folder for it.
        #[arg(long, value_name = "FILE|FOLDER")]
        to: PathBuf,
    },
    /// Change what people see and how it is confirmed.
    Set {
        /// Which.
        name: PoolName,
        /// A word beside its name, such as PROD; empty removes it.
        #[arg(long, value_name = "TAG")]
        env: Option<String>,
        /// Taking servers away wants its name typed (the default).
        #[arg(long)]
        protected: bool,
        /// A key press is enough.
        #[arg(long, conflicts_with = "protected")]
        unprotected: bool,
    },
    /// A new pool.
    Create(CreateArgs),
    /// Another size, or other servers.
    Resize(ResizeArgs),
    /// End a pool; its servers become clean and spare.
    Destroy {
        /// Which.
        name: PoolName,
        /// Do not evict pods first; the only way when its API is gone.
        #[arg(long)]
        without_drain: bool,
    },
}

/// What `pool create` takes.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Its name.
    pub name: PoolName,
    /// Workers' CPUs in all.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub cores: u32,
    /// Workers' memory in all, such as 192GiB.
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<Bytes>,
    /// How many control planes: 1, 3 or 5.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub control_planes: u8,
    /// Kubernetes' version, such as v1.33.13.
    #[arg(long, value_name = "vX.Y.Z")]
    pub version: Option<String>,
    /// Workers picked by hand; chosen when none is.
    #[arg(long, value_name = "S", num_args = 1..)]
    pub server: Vec<ServerName>,
    /// Range of pods' addresses.
    #[arg(long, value_name = "C")]
    pub pod_cidr: Option<Ipv4Net>,
    /// Range of services' addresses.
    #[arg(long, value_name = "C")]
    pub service_cidr: Option<Ipv4Net>,
    /// Take a set that is up to 5 % short.
    #[arg(long)]
    pub accept_less: bool,
}

/// What `pool resize` takes.
#[derive(Debug, Args)]
pub struct ResizeArgs {
    /// Which.
    pub name: PoolName,
    /// Workers' CPUs in all, or a step with a sign.
    #[arg(long, value_name = "N|+N|-N", allow_hyphen_values = true)]
    pub cores: Option<SizeChange<u32>>,
    /// Workers' memory in all, or a step with a sign.
    #[arg(long, value_name = "SIZE|+SIZE|-SIZE", allow_hyphen_values = true)]
    pub memory: Option<SizeChange<Bytes>>,
    /// Servers to add.
    #[arg(long, value_name = "S", num_args = 1..)]
    pub add: Vec<ServerName>,
    /// Servers to remove.
    #[arg(long, value_name = "S", num_args = 1..)]
    pub remove: Vec<ServerName>,
    /// A bare number may be smaller than now.
    #[arg(long)]
    pub shrink: bool,
    /// Take a set that is up to 5 % short.
    #[arg(long)]
    pub accept_less: bool,
    /// What happens when a drain is blocked until its deadline: wait for a person, put the server back, or put it back and name
    /// another.
    #[arg(
        long,
        value_enum,
        value_name = "wait|back|another",
        default_value = "revert",
        hide_possible_values = true
    )]
    pub if_blocked: IfBlockedArg,
}

/// The answer to a blocked drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum IfBlockedArg {
    /// Wait for a person.
    Wait,
    /// Put the server back.
    Revert,
    /// Put it back and end by naming another, with the command.
    Suggest,
}

impl From<IfBlockedArg> for IfBlocked {
    fn from(blocked: IfBlockedArg) -> Self {
        match blocked {
            IfBlockedArg::Wait => Self::Wait,
            IfBlockedArg::Revert => Self::Revert,
            IfBlockedArg::Suggest => Self::Suggest,
        }
    }
}

/// Verbs of servers.
#[derive(Debug, Subcommand)]
pub enum ServerCommand {
    /// All servers.
    List,
    /// One server, all that is known.
    Show {
        /// Which.
        name: ServerName,
    },
    /// Look at them now, all when none is named.
    Check {
        /// Which.
        #[arg(value_name = "NAME")]
        names: Vec<ServerName>,
    },
    /// Remove what pooldeck left on it.
    Clean {
        /// Which.
        name: ServerName,
    },
    /// Leave it alone while people work on it; the pods of a pool's worker go first.
    Maintain {
        /// Which.
        name: ServerName,
        /// Until when: 2h, 18:30, "2026-11-23 08:00".
        #[arg(long, value_name = "TIME")]
        until: String,
        /// Why, in a few words.
        #[arg(long, value_name = "WHY", allow_hyphen_values = true)]
        reason: String,
    },
    /// Nobody works on it any more: it may be taken, or its pool may use it again.
    Return {
        /// Which.
        name: ServerName,
    },
    /// Accept host keys, after showing them.
    Trust {
        /// Which.
        #[arg(value_name = "NAME", required = true)]
        names: Vec<ServerName>,
    },
    /// Another machine has this name now: forget the old one.
    Forget {
        /// Which.
        name: ServerName,
    },
}

/// Verbs of runs.
#[derive(Debug, Subcommand)]
pub enum RunCommand {
    /// All runs, the newest first.
    List,
    /// Who did what, and how it ended, the newest first.
    History,
    /// One run, step by step.
    Show {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// What its steps printed.
    Logs {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// How to finish it, or take it back, without pooldeck: the commands, by server.
    ByHand {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Start nothing new in it.
    Pause {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Go on with it.
    Resume {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Say what becomes of a server that it waits for.
    Answer {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
        /// About which server.
        server: ServerName,
        /// Keep waiting for its pods, put it back into its pool, name another server instead, evict by force what one budget keeps,
        /// or go on without a newcomer.
        #[arg(value_enum)]
        answer: ResolveAction,
        /// With `evict`: the disruption budget that is overridden, for this run and server alone.
        #[arg(long, value_name = "NAMESPACE/NAME", required_if_eq("answer", "evict"))]
        budget: Option<String>,
    },
    /// End it: each server is undone, or finished where it is too late for that.
    Cancel {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Undo what it changed.
    Rollback {
        /// Which.
        #[arg(value_parser = run_id)]
        id: RunId,
    },
}

/// What can be answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ResolveAction {
    /// Its drain has its whole time again, and then waits for a person.
    KeepWaiting,
    /// It is uncordoned and stays in its pool.
    PutBack,
    /// The same, and the run ends by naming another server that would do.
    Another,
    /// Pods that the named budget keeps are deleted all the same.
    Evict,
    /// The run goes on without this newcomer.
    GoOnWithout,
}

fn run_id(text: &str) -> Result<RunId, String> {
    text.parse()
        .map(RunId)
        .map_err(|_| "a run has a number, such as 12".to_owned())
}

/// Verbs of problems.
#[derive(Debug, Subcommand)]
pub enum ProblemCommand {
    /// Worst first; exit 0 none, 1 warnings, 2 critical, 3 not known: a monitoring check.
    List,
    /// Somebody knows of it until then: it does not count, unless it becomes another or a worse one.
    Ack {
        /// Which, as `problem list` names it.
        #[arg(value_name = "PROBLEM")]
        id: ProblemId,
        /// Until when: 2h, 18:30, "2026-11-23 08:00".
        #[arg(long, value_name = "TIME")]
        until: String,
        /// Why, in a few words.
        #[arg(long, value_name = "WHY", allow_hyphen_values = true)]
        reason: String,
    },
    /// It counts again.
    Unack {
        /// Which, as `problem list` names it.
        #[arg(value_name = "PROBLEM")]
        id: ProblemId,
    },
}

/// Verbs of the inventory.
#[derive(Debug, Subcommand)]
pub enum InventoryCommand {
    /// Read it and name every mistake with its line.
    Check,
    /// Which servers could be offered, and what is on each; with names, the lines that offer them.
    Offer {
        /// Which; none: all are shown.
        #[arg(value_name = "NAME")]
        names: Vec<ServerName>,
    },
    /// Host keys of the servers.
    Hosts {
        /// What to do with them.
        #[command(subcommand)]
        verb: HostsCommand,
    },
    /// The fleet with its pools, for another tool.
    Export {
        /// For which tool.
        #[arg(long, value_enum, value_name = "ansible", default_value = "ansible")]
        format: ExportFormat,
        /// As Ansible's dynamic inventory: everything.
        #[arg(long, action = ArgAction::SetTrue)]
        list: bool,
        /// As Ansible's dynamic inventory: one server.
        #[arg(long, value_name = "NAME", conflicts_with = "list")]
        host: Option<ServerName>,
    },
}

/// Verbs of host keys.
#[derive(Debug, Subcommand)]
pub enum HostsCommand {
    /// Take the servers' keys out of a known_hosts file into your own.
    ImportKeys {
        /// In the format of `~/.ssh/known_hosts`.
        file: PathBuf,
    },
}

/// Tools that the fleet can be exported for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    /// Ansible's YAML inventory.
    Ansible,
}

/// Where a lost store is made again from, and what it goes on without.
#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// From the claims on the servers, a copy of the store on one of them, and the clusters.
    #[arg(long, required = true)]
    pub from_servers: bool,
    /// Which fleet, where the servers are claimed by several (4 characters of its id or more).
    #[arg(long, value_name = "ID")]
    pub fleet: Option<String>,
    /// Servers that do not answer, and pools whose control plane does not, that nothing else is known of.
    #[arg(long, value_name = "NAME", num_args = 1..)]
    pub without: Vec<String>,
    /// Ignore the state backups on the servers; use only claims and clusters
    #[arg(long)]
    pub no_backup: bool,
}

/// What `wall` takes.
#[derive(Debug, Args)]
pub struct WallArgs {
    /// The view's file [else the readers' place, else beside the store].
    #[arg(long, value_name = "FILE", env = "POOLDECK_VIEW")]
    pub view: Option<PathBuf>,
    /// Read it on another host: one ssh that runs `pooldeck wall --feed` there.
    #[arg(long, value_name = "ssh:HOST", conflicts_with_all = ["view", "feed"])]
    pub via: Option<String>,
    /// How long a page is shown, where one does not hold all.
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = clap::value_parser!(u32).range(3..=3600))]
    pub page_seconds: u32,
    /// Dark from nine in the evening to seven in the morning.
    #[arg(long)]
    pub dim: bool,
    /// Take no key at all, where a keyboard is in reach: only a signal ends it.
    #[arg(long)]
    pub ignore_keys: bool,
    /// No screen: print the view as one line of JSON whenever it changes.
    #[arg(long)]
    pub feed: bool,
}

/// What the captain takes for the wall.
#[derive(Debug, Default, Args)]
pub struct PublishArgs {
    /// Write the wall's view to this file [else beside the store].
    #[arg(long, value_name = "FILE", env = "POOLDECK_VIEW")]
    pub view: Option<PathBuf>,
    /// Let this group read it; without --view it is then at /run/pooldeck-wall.
    #[arg(long, value_name = "GROUP", env = "POOLDECK_VIEW_GROUP")]
    pub view_group: Option<String>,
    /// What people call the room.
    #[arg(long, value_name = "NAME", env = "POOLDECK_ROOM")]
    pub room: Option<String>,
}
