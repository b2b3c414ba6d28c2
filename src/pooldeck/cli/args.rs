//! Commands and their arguments. Doc comments on variants and fields are the `--help` text.

use std::{ffi::OsString, net::SocketAddr, num::ParseIntError, path::PathBuf};

use clap::{
    ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum,
    parser::ValueSource, value_parser,
};
use pooldeck_commands::{Arguments, Spec, registry};
use pooldeck_model::{
    BackupLocation, PoolName, RunId, ServerName, auth::access::parse_subject, usage::HistoryRange,
};

use super::{
    filter::{ServerFilter, StateFilter},
    flags::{self, CommandFlags, DisplayFlags, GlobalFlags},
    help, tips,
};

const ABOUT: &str = "Manage on-premises servers as pools, each a kubeadm Kubernetes cluster

Without a command, opens the dashboard.
Each command has its own help, such as `pooldeck help pool create`.";

const EXIT_CODES: &str = "Exit codes:
  0    Success
  1    Failed or rejected
  2    Invalid arguments or inventory
  3    The run needs operator action
  130  Cancelled";

/// The position in a help listing of the registry's first command, after those defined in this module.
const REGISTRY_DISPLAY_ORDER: usize = 100;

/// A parsed command line.
#[derive(Debug)]
pub struct Cli {
    /// `None` opens the dashboard, unless `change` is set.
    pub command: Option<CliCommand>,
    /// A command of the registry, with its arguments.
    pub change: Option<(&'static Spec, Box<dyn Arguments>)>,
    pub global: GlobalFlags,
    pub display: DisplayFlags,
    pub flags: CommandFlags,
}

impl Cli {
    /// Returns the definition of all commands.
    pub fn command() -> clap::Command {
        let mut root = RootArgs::command();
        for (spec, order) in registry().iter().zip(REGISTRY_DISPLAY_ORDER..) {
            let usage = format!("{} {}", spec.path, spec.example);
            let command = spec
                .command()
                .args(flags::shared(spec.flags))
                .after_help(example(usage.trim_end()))
                .display_order(order);

            root = match spec.path.split_once(' ') {
                Some((group, _)) => root.mut_subcommand(group, |parent| parent.subcommand(command)),
                None => root.subcommand(command),
            };
        }

        help::arrange(root, "")
    }

    /// Parses `args`, the first of which is the program name.
    pub fn try_parse_from(
        args: impl IntoIterator<Item = impl Into<OsString>>,
    ) -> Result<Self, clap::Error> {
        let args: Vec<OsString> = args.into_iter().map(Into::into).collect();

        // clap would quote the key in its error.
        if args
            .iter()
            .any(|arg| arg.to_string_lossy().contains("AGE-SECRET-KEY-"))
        {
            return Err(Self::command().error(
                clap::error::ErrorKind::InvalidValue,
                "an argument contains an age private key; a recipient is the public key (`age1...`), and `--identity` takes a file",
            ));
        }

        let matches = Self::command()
            .try_get_matches_from(&args)
            .map_err(|error| tips::suggest(&Self::command(), &args, error))?;

        // A subcommand belongs either to the registry or to `CliCommand`.
        let mut change = None;
        let mut command = None;
        if let Some((spec, own_matches)) = find_change(&matches) {
            change = Some((spec, spec.arguments(own_matches)?));
        } else if matches.subcommand().is_some() {
            command = Some(CliCommand::from_arg_matches(&matches)?);
        }

        let display = DisplayFlags::from_arg_matches(&matches)?;
        let global = global_flags(&matches, command.as_ref())?;

        if matches.subcommand().is_some() && display != DisplayFlags::default() {
            return Err(conflict("dashboard options cannot precede a command"));
        }
        if global.api.is_some() && (global.store.is_some() || global.inventory.is_some()) {
            return Err(conflict(
                "`--api` (or POOLDECK_API) cannot be used with `--store` or `--inventory`",
            ));
        }
        if flags::has_unused_output(&matches) {
            return Err(conflict("this command does not support `--output`"));
        }

        Ok(Self {
            command,
            change,
            global,
            display,
            flags: CommandFlags::from_matches(&matches),
        })
    }
}

/// Returns the global flags, without the values from the environment that must not apply.
///
/// The environment names the real fleet. A demo must not write to that, and a flag that selects a
/// fleet in another way takes precedence over it.
fn global_flags(
    matches: &ArgMatches,
    command: Option<&CliCommand>,
) -> Result<GlobalFlags, clap::Error> {
    let mut global = GlobalFlags::from_arg_matches(matches)?;
    let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    let is_demo = matches!(command, Some(CliCommand::Demo(_)));

    if !is_flag("store") && (is_demo || is_flag("api")) {
        global.store = None;
    }

    let selects_local_fleet = !is_flag("api") && (is_flag("store") || is_flag("inventory"));
    if is_demo || selects_local_fleet {
        global.api = None;
    }
    Ok(global)
}

fn conflict(message: &str) -> clap::Error {
    Cli::command().error(clap::error::ErrorKind::ArgumentConflict, message)
}

/// Returns the registry's command that the matches select, with its own matches.
fn find_change(root: &ArgMatches) -> Option<(&'static Spec, &ArgMatches)> {
    let (first, matches) = root.subcommand()?;
    match matches.subcommand() {
        Some((second, matches)) => Some((
            pooldeck_commands::find(&format!("{first} {second}"))?,
            matches,
        )),
        None => Some((pooldeck_commands::find(first)?, matches)),
    }
}

#[derive(Debug, Parser)]
#[command(name = "pooldeck", version, about = ABOUT, long_about = None, after_help = EXIT_CODES)]
#[command(max_term_width = 100, disable_help_flag = true, arg = flags::help())]
#[command(arg = flags::output().help("Output format, for commands that have JSON output"))]
struct RootArgs {
    #[command(subcommand)]
    command: Option<CliCommand>,
    #[command(flatten)]
    display: DisplayFlags,
    #[command(flatten)]
    global: GlobalFlags,
}

/// Formats the example at the end of a command's help.
pub(super) fn example(args: &str) -> String {
    format!("Example:\n  pooldeck {args}")
}

/// Top-level commands.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    #[command(flatten)]
    Fleet(FleetCommand),
    /// Rebuild a lost store from the servers, without changing them
    #[command(args = [flags::plan_only(), flags::yes(), flags::output()])]
    #[command(after_help = example("recover --from-servers --plan-only"))]
    Recover(RecoverArgs),
    /// Show a read-only status display for a wall-mounted screen
    #[command(after_help = example("wall --via ssh:jump1 --dim"))]
    Wall(WallArgs),
    /// Try pooldeck on a simulated fleet
    #[command(after_help = example("demo --servers 100"))]
    Demo(DemoArgs),
    /// Run the captain, which probes servers and executes runs
    ///
    /// Other commands start a temporary captain when needed. In production, run it as a systemd
    /// service.
    #[command(after_help = example("captain --inventory /etc/pooldeck/inventory"))]
    Captain(CaptainArgs),
    /// Print the JSON Schema of `-o json` output or of the pools file
    #[command(after_help = example("schema --pools"))]
    Schema {
        /// Describe the file that `apply` reads
        #[arg(long)]
        pools: bool,
    },
    /// Print the completion script for a shell
    #[command(after_help = example("completions bash"))]
    Completions {
        /// Shell name
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    #[command(after_help = example("man ~/.local/share/man/man1"))]
    Man {
        /// Output directory
        directory: PathBuf,
    },
    /// Print the version of pooldeck
    #[command(after_help = example("version"))]
    Version,
}

/// Commands that inspect or change a fleet.
#[derive(Debug, Subcommand)]
pub enum FleetCommand {
    /// Write a first inventory
    ///
    /// Creates inventory/hosts.yaml, or the path given with --inventory, and enables the servers for
    /// use in pools. Connects to nothing, and fails if an inventory already exists. To extend one, use
    /// `pooldeck server add`.
    #[command(arg = flags::output())]
    #[command(after_help = example("init s01=ops@10.0.0.11 s02=ops@10.0.0.12"))]
    Init(HostArgs),
    /// Create, inspect and change pools
    #[command(subcommand)]
    Pool(PoolCommand),
    /// Create and change pools to match a file
    ///
    /// Previews all changes, then makes them one at a time and follows each run. Omitted fields and
    /// pools are left alone. Exits with 0 only if every pool is then in sync.
    #[command(args = [flags::plan_only(), flags::yes(), flags::verbose(), flags::output()])]
    #[command(after_help = example("apply -f pools.yaml"))]
    Apply(super::apply::ApplyArgs),
    /// Show how pools differ from a file
    ///
    /// Changes nothing. Exits with 1 if a pool differs or has an open or failed run.
    #[command(arg = flags::output(), after_help = example("diff -f pools.yaml"))]
    Diff(super::diff::FileArgs),
    /// Give pools a load balancer, ingress, storage and monitoring
    #[command(subcommand)]
    Addon(super::addon::AddonCommand),
    /// Inspect and maintain servers
    #[command(subcommand)]
    Server(ServerCommand),
    /// Create and delete virtual machines on Proxmox VE
    #[command(subcommand)]
    Vm(super::vm::VmSubcommand),
    /// Show the coming week, shut the fleet down or start it, and change its settings
    #[command(subcommand)]
    Fleet(SettingsCommand),
    /// Inspect and control runs (current and past operations)
    #[command(subcommand)]
    Run(RunCommand),
    /// Validate and export the Ansible inventory
    #[command(subcommand)]
    Inventory(InventoryCommand),
    /// List and acknowledge current alerts
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Test the delivery of alerts to chat, email and ticket systems
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Create and revoke tokens for the HTTP API
    #[command(subcommand)]
    Token(super::token::TokenCommand),
    /// Show the store and its captains, or migrate to another store
    #[command(subcommand)]
    Store(super::store::StoreCommand),
    /// Show the captain, pools, spares, open runs and alerts
    #[command(arg = flags::output(), after_help = example("status"))]
    Status {
        /// Exit like a Nagios check: 0 OK, 1 warning, 2 critical, 3 unknown
        #[arg(long)]
        check: bool,
    },
    /// Show current and past CPU, memory and disk usage of servers
    ///
    /// For the usage of pods by namespace or label, see `pooldeck pool usage`.
    #[command(arg = flags::output(), after_help = example("top --pool web --range 24h"))]
    Top(TopArgs),
    /// Predict a failure of servers or zones, or a drain in any cluster
    ///
    /// For a failure, shows whether etcd keeps quorum, which workloads become unschedulable or lose local
    /// data, and whether the spares suffice. `--remove` and `--reboot` preview the drain of a node in any
    /// Kubernetes cluster, and need no inventory or store. Changes nothing.
    #[command(args = [flags::output(), flags::verbose()], after_help = example("what-if --zone r1"))]
    WhatIf(super::what_if::WhatIfArgs),
    /// List the certificates, keys, tokens and releases that expire
    ///
    /// Each raises an alert when its notice period begins.
    #[command(arg = flags::output(), after_help = example("deadlines -o json"))]
    Deadlines,
    /// Show past runs, commands, automatic decisions, outages, reboots and alerts
    ///
    /// Lists them newest first. Outages, reboots and alerts are recorded only while a captain runs.
    #[command(arg = flags::output(), after_help = example("timeline --since 12h --pool web"))]
    Timeline(super::timeline::TimelineArgs),
    /// Check the store, captain and servers for inconsistencies
    ///
    /// Changes nothing. Exits with 1 if a check fails.
    #[command(arg = flags::output(), after_help = example("doctor"))]
    Doctor,
    /// Collect versions, settings, alerts, runs and logs into an archive for a bug report
    ///
    /// Masks secrets. Changes nothing, and works while the captain or a pool is down: what cannot be
    /// read is reported and skipped.
    #[command(arg = flags::output(), after_help = example("support-bundle --mask-names"))]
    SupportBundle(super::support_bundle::SupportBundleArgs),
}

#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// List pools with their health and resource usage
    #[command(arg = flags::verbose().help("Also show used, requested and allocatable resources"))]
    #[command(arg = flags::output(), after_help = example("pool list --state degraded"))]
    List(StateFilter),
    /// Show a pool's health, capacity and servers
    #[command(arg = flags::verbose().help("Also show settings, certificates, past runs and warning events"))]
    #[command(arg = flags::output(), after_help = example("pool show web"))]
    Show {
        /// Pool name
        name: PoolName,
    },
    /// Print pools as a file for `pooldeck apply`
    #[command(arg = flags::output().value_parser(["yaml", "json"]).default_value("yaml"))]
    #[command(after_help = example("pool export web"))]
    Export {
        /// Pool names [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<PoolName>,
    },
    /// Show CPU, memory and volume claims by namespace or label, images, pods per node and start-up times
    ///
    /// Without a pool, or with --from, it sums the resource-hours of each team over a period.
    #[command(arg = flags::output().value_parser(["table", "json", "csv"]))]
    #[command(after_help = example("pool usage web --by label --range 30d -o csv"))]
    Usage(super::pool_usage::PoolUsageArgs),
    /// Collect kubelet, containerd, kernel and control-plane logs and events into an archive
    ///
    /// Changes nothing on the servers. Logs that cannot be read are reported and skipped. Exits with
    /// 1 if none can be read.
    #[command(arg = flags::output(), after_help = example("pool logs web --since 30m"))]
    Logs(super::pool_logs::PoolLogsArgs),
    /// Print or merge a personal, expiring and revocable kubeconfig
    #[command(args = [flags::plan_only(), flags::confirm(), flags::output()])]
    #[command(after_help = example("pool kubeconfig web --user alice --role edit --namespace shop --ttl 8h"))]
    Kubeconfig(super::access::KubeconfigArgs),
    /// List the access that `pool kubeconfig` has issued
    #[command(arg = flags::output(), after_help = example("pool list-grants web"))]
    ListGrants {
        /// Pool name
        name: PoolName,
    },
    /// Revoke one grant, or all grants of a user
    #[command(args = [flags::plan_only(), flags::output()])]
    #[command(after_help = example("pool revoke-grant web alice"))]
    RevokeGrant {
        /// Pool name
        name: PoolName,
        /// User name or grant ID
        #[arg(value_name = "USER|GRANT", value_parser = parse_subject)]
        subject: String,
    },
    /// Create a key for encrypting backups, and print its public key
    ///
    /// Keep a copy of the file off the captain's host: no backup can be restored without it.
    #[command(after_help = example("pool create-backup-key backup.key"))]
    CreateBackupKey {
        /// New file for the private key
        file: PathBuf,
    },
    /// List a pool's backups, newest first
    #[command(arg = flags::output(), after_help = example("pool list-backups web"))]
    ListBackups {
        /// Pool name
        name: PoolName,
        /// Directory or `s3://BUCKET/PREFIX` [default: the pool's backup destination]
        #[arg(long, value_name = "LOCATION", value_parser = BackupLocation::from_argument)]
        from: Option<BackupLocation>,
    },
}

#[derive(Debug, Subcommand)]
pub enum ServerCommand {
    /// List servers with their pool, state and capacity
    #[command(arg = flags::output(), after_help = example("server list --state spare --sort memory"))]
    List(ServerFilter),
    /// Show a server's hardware, node status and preflight findings
    #[command(arg = flags::output(), after_help = example("server show s01"))]
    Show {
        /// Server name
        name: ServerName,
    },
    /// Print or follow the log of the kubelet, containerd, the kernel, a control-plane component or a pod
    ///
    /// Reads it over SSH, so it works while the API server is down. Masks credentials and control characters.
    #[command(arg = flags::output(), after_help = example("server logs s01 kube-apiserver --follow"))]
    Logs(super::server_logs::ServerLogsArgs),
    /// Open a shell on a server with your own ssh, using the inventory's address, user and bastion
    ///
    /// Exits with the status of the shell, or with 255 if it cannot connect. It does not work with --api or --read-only.
    #[command(after_help = example("server ssh s01 -- uptime"))]
    Ssh(super::server_ssh::ServerSshArgs),
    /// Add servers to the inventory
    ///
    /// Extends the file that `pooldeck init` wrote, and enables the servers for use in pools. For any
    /// other inventory, it changes nothing and prints the lines to add. Connects to nothing.
    #[command(args = [flags::plan_only(), flags::output()])]
    #[command(after_help = example("server add s04=ops@10.0.0.14"))]
    Add(HostArgs),
    /// Show SSH host keys and add them to your known_hosts file
    #[command(args = [flags::yes(), flags::output()], after_help = example("server trust s01 s02"))]
    Trust {
        /// Server names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<ServerName>,
    },
}

#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Show the fleet's settings
    #[command(arg = flags::output(), after_help = example("fleet show"))]
    Show,
    /// Show the coming week: schedules, maintenance windows and free capacity
    #[command(arg = flags::output(), after_help = example("fleet capacity"))]
    Capacity,
}

#[derive(Debug, Subcommand)]
pub enum RunCommand {
    /// List runs, newest first
    #[command(arg = flags::output(), after_help = example("run list --pool web --state failed"))]
    List {
        /// Show only the runs of this pool
        #[arg(long, value_name = "NAME")]
        pool: Option<PoolName>,
        #[command(flatten)]
        state: StateFilter,
    },
    /// Show the state of a run and its steps
    #[command(args = [flags::wait(), flags::verbose(), flags::output()])]
    #[command(after_help = example("run show 3 --wait"))]
    Show {
        /// Run ID
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Print a run's events and step output
    #[command(arg = flags::output(), after_help = example("run logs 3"))]
    Logs {
        /// Run ID
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Print the procedure to finish or roll back a run without a captain
    #[command(arg = flags::output(), after_help = example("run manual 3"))]
    Manual {
        /// Run ID
        #[arg(value_parser = run_id)]
        id: RunId,
        /// Print manual.sh, the standalone script that runs these steps
        #[arg(long, conflicts_with = "output")]
        script: bool,
    },
}

fn run_id(text: &str) -> Result<RunId, ParseIntError> {
    text.parse().map(RunId)
}

#[derive(Debug, Subcommand)]
pub enum InventoryCommand {
    /// Validate the inventory and report every error with its line
    #[command(arg = flags::output())]
    #[command(after_help = example("inventory check --inventory hosts.yaml"))]
    Check,
    /// Print the inventory YAML that enables servers for use in pools
    ///
    /// Save the output as the file that the command names. Without names, lists which servers can
    /// be enabled.
    #[command(arg = flags::output(), after_help = example("inventory enable s01 s02"))]
    Enable {
        /// Server names
        #[arg(value_name = "NAME", conflicts_with = "output")]
        names: Vec<ServerName>,
    },
    /// Copy the servers' SSH host keys from a file into your known_hosts file
    #[command(args = [flags::yes(), flags::output()])]
    #[command(after_help = example("inventory import-host-keys site_known_hosts"))]
    ImportHostKeys {
        /// File in known_hosts format
        file: PathBuf,
    },
    /// Export the fleet as an Ansible inventory with groups for each pool, or as a salt-ssh roster
    #[command(arg = flags::output(), after_help = example("inventory export --list"))]
    Export {
        /// Inventory format
        #[arg(long, value_enum, default_value = "ansible")]
        format: ExportFormat,
        /// Print all hosts as dynamic inventory JSON
        #[arg(long)]
        list: bool,
        /// Print one host's variables as dynamic inventory JSON
        #[arg(long, value_name = "NAME", conflicts_with = "list")]
        host: Option<ServerName>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    Ansible,
    SaltRoster,
}

#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// List alerts, most severe first
    #[command(arg = flags::output(), after_help = example("alert list --pool web"))]
    List(super::alert::AlertListArgs),
}

/// Subcommands of `pooldeck notify`.
#[derive(Debug, Subcommand)]
pub enum NotifyCommand {
    /// Validate notifications.yaml and send a test message
    ///
    /// The file is next to the store. Testing a ticket receiver opens a real ticket. Exits with 1 if
    /// a delivery fails.
    #[command(args = [flags::plan_only(), flags::output()], after_help = example("notify test chat"))]
    Test {
        /// Receiver names [default: all]
        #[arg(value_name = "RECEIVER")]
        receivers: Vec<String>,
    },
}

/// Arguments of `pooldeck init` and `pooldeck server add`.
#[derive(Debug, Args)]
pub struct HostArgs {
    #[arg(
        value_name = "HOST",
        required = true,
        help = "Server as [NAME=][USER@]HOST[:PORT], or a range such as ops@node[01:20]"
    )]
    pub hosts: Vec<String>,
    /// List the servers without enabling them
    #[arg(long)]
    pub disabled: bool,
}

/// Arguments of `pooldeck recover`.
#[derive(Debug, Clone, Args)]
pub struct RecoverArgs {
    /// Use the claims and state backups on the servers, and the running clusters
    #[arg(long, required = true)]
    pub from_servers: bool,
    /// Fleet to recover if the servers belong to several (at least 4 characters of its ID)
    #[arg(long, value_name = "ID")]
    pub fleet: Option<String>,
    /// Continue without these unreachable servers or pools
    #[arg(long, value_name = "NAME", num_args = 1..)]
    pub without: Vec<String>,
    /// Ignore the state backups on the servers; use only claims and clusters
    #[arg(long)]
    pub no_backup: bool,
    /// Copy of the lost store's recovery.key, which unlocks the settings, add-ons and VM records
    #[arg(long = "key", value_name = "FILE", conflicts_with = "no_backup")]
    pub keys: Vec<PathBuf>,
}

/// Arguments of `pooldeck wall`.
#[derive(Debug, Args)]
pub struct WallArgs {
    /// View file written by the captain [default: in /run/pooldeck-wall or next to the store]
    #[arg(
        long,
        value_name = "FILE",
        env = "POOLDECK_VIEW",
        hide_env_values = true
    )]
    pub view: Option<PathBuf>,
    /// Read the view by running `pooldeck wall --feed` on another host
    #[arg(long, value_name = "ssh:HOST", conflicts_with_all = ["view", "feed"])]
    pub via: Option<String>,
    /// Time per page when the pools do not fit on one
    #[arg(long, value_name = "SECONDS", default_value_t = 15, value_parser = value_parser!(u32).range(3..=3600))]
    pub page_seconds: u32,
    /// Dim the display from 21:00 to 07:00
    #[arg(long)]
    pub dim: bool,
    /// Ignore the keyboard; exit only on a signal
    #[arg(long)]
    pub ignore_keys: bool,
    /// Print the view as a JSON line whenever it changes, instead of drawing it
    #[arg(long)]
    pub feed: bool,
}

/// Arguments of `pooldeck demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Number of simulated servers
    #[arg(long, value_name = "N", default_value_t = 27, value_parser = value_parser!(u32).range(6..=10_000))]
    pub servers: u32,
    /// Random seed; the same seed produces the same fleet
    #[arg(long, default_value_t = 7)]
    pub seed: u64,
    /// Run without a dashboard, for other commands that use the same --store
    #[arg(long)]
    pub headless: bool,
    /// Open the wall display instead of the dashboard
    #[arg(long, conflicts_with_all = ["headless", "theme", "slow_link"])]
    pub wall: bool,
    #[command(flatten)]
    pub api: ListenArgs,
    #[command(flatten)]
    pub display: DisplayFlags,
}

/// Arguments of `pooldeck top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// Show the combined usage of this pool's workers
    #[arg(long, value_name = "NAME", conflicts_with = "server")]
    pub pool: Option<PoolName>,
    /// Show one server instead of the whole fleet
    #[arg(long, value_name = "NAME")]
    pub server: Option<ServerName>,
    /// Length of the history: 1h, 24h or 30d
    #[arg(long, default_value = "1h", value_parser = parse_range)]
    pub range: HistoryRange,
}

pub(super) fn parse_range(text: &str) -> Result<HistoryRange, &'static str> {
    HistoryRange::from_label(text).ok_or("expected 1h, 24h or 30d")
}

/// Arguments of `pooldeck captain`.
#[derive(Debug, Args)]
pub struct CaptainArgs {
    /// Exit when there are no runs in progress and no clients
    #[arg(long)]
    pub until_idle: bool,
    /// Fail a step after its server has been unreachable for this long
    #[arg(long, value_name = "SECONDS", default_value_t = 900)]
    #[arg(env = "POOLDECK_UNREACHABLE_TIMEOUT", hide_env_values = true)]
    pub unreachable_timeout: u64,
    /// Time between two usage samples of a server; large fleets are sampled less often
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=20))]
    #[arg(env = "POOLDECK_PROBE_INTERVAL", hide_env_values = true)]
    pub probe_interval: u64,
    /// Copy each audit entry, as a line of JSON, to `journal` (standard error) or to a file
    #[arg(long, value_name = "journal|FILE")]
    #[arg(env = "POOLDECK_AUDIT_LOG", hide_env_values = true)]
    pub audit_log: Option<String>,
    /// Detach from the terminal (used when another command starts the captain)
    #[arg(long, hide = true)]
    pub detached: bool,
    /// Write the wall's view to this file [default: next to the store]
    #[arg(
        long,
        value_name = "FILE",
        env = "POOLDECK_VIEW",
        hide_env_values = true
    )]
    pub view: Option<PathBuf>,
    /// Let this Unix group read the view, which then defaults to /run/pooldeck-wall/view.json
    #[arg(
        long,
        value_name = "GROUP",
        env = "POOLDECK_VIEW_GROUP",
        hide_env_values = true
    )]
    pub view_group: Option<String>,
    /// Title shown on the wall
    #[arg(
        long,
        value_name = "NAME",
        env = "POOLDECK_SITE_NAME",
        hide_env_values = true
    )]
    pub site_name: Option<String>,
    #[command(flatten)]
    pub api: ListenArgs,
}

/// The flags that start the HTTP API.
#[derive(Debug, Args)]
pub struct ListenArgs {
    /// Serve the HTTP API and metrics on this address, such as 127.0.0.1:7443
    #[arg(long, value_name = "ADDRESS")]
    #[arg(env = "POOLDECK_LISTEN", hide_env_values = true)]
    pub listen: Option<SocketAddr>,
    /// PEM certificate chain; required unless the address is a loopback address
    #[arg(long, value_name = "FILE", requires_all = ["listen", "tls_key"])]
    #[arg(env = "POOLDECK_TLS_CERT", hide_env_values = true)]
    pub tls_cert: Option<PathBuf>,
    /// PEM private key of the certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    #[arg(env = "POOLDECK_TLS_KEY", hide_env_values = true)]
    pub tls_key: Option<PathBuf>,
}
