//! Commands and their arguments. Doc comments on variants and fields are the `--help` text.

use std::{ffi::OsString, net::SocketAddr, num::ParseIntError, path::PathBuf};

use clap::{
    ArgGroup, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum,
    parser::ValueSource, value_parser,
};
use ipnet::Ipv4Net;
use jiff::Timestamp;

use super::flags::{self, CommandFlags, DisplayFlags, GlobalFlags};
use crate::{
    model::{
        BackupLocation, Bytes, Cni, Diagnostic, Note, PoolName, ReadyTimeout, RunId, ServerName,
        SizeChange, note::parse_expiry, power::PowerAction, usage::HistoryRange,
    },
    plan::IfBlocked,
    status::time_zone,
    store::metadata::AlertId,
};

const ABOUT: &str = "Manage on-premises servers as pools, each a kubeadm Kubernetes cluster

Without a command, opens the dashboard.";

const EXIT_CODES: &str = "Exit codes:
  0    Success
  1    Failed or rejected
  2    Invalid arguments or inventory
  3    The run needs operator action
  130  Cancelled";

/// A parsed command line.
#[derive(Debug)]
pub struct Cli {
    /// `None` opens the dashboard.
    pub command: Option<CliCommand>,
    pub global: GlobalFlags,
    pub display: DisplayFlags,
    pub flags: CommandFlags,
}

impl Cli {
    /// Returns the definition of all commands.
    pub fn command() -> clap::Command {
        RootArgs::command()
    }

    /// Parses `args`, the first of which is the program name.
    pub fn try_parse_from(
        args: impl IntoIterator<Item = impl Into<OsString>>,
    ) -> Result<Self, clap::Error> {
        let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
        // clap would quote the key in its error.
        if args
            .iter()
            .any(|it| it.to_string_lossy().contains("AGE-SECRET-KEY-"))
        {
            return Err(Self::command().error(
                clap::error::ErrorKind::InvalidValue,
                "an argument contains an age private key; a recipient is the public key (`age1...`), and `--identity` takes a file",
            ));
        }
        let matches = Self::command().try_get_matches_from(args)?;
        let RootArgs {
            command,
            display,
            mut global,
        } = RootArgs::from_arg_matches(&matches)?;
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        // The environment names the real fleet, which a demo must not fill and a flag overrides.
        let is_demo = matches!(command, Some(CliCommand::Demo(_)));
        if !is_flag("store") && (is_demo || is_flag("api")) {
            global.store = None;
        }
        if is_demo || !is_flag("api") && (is_flag("store") || is_flag("inventory")) {
            global.api = None;
        }
        if command.is_some() && display != DisplayFlags::default() {
            return Err(Self::command().error(
                clap::error::ErrorKind::ArgumentConflict,
                "dashboard options cannot precede a command",
            ));
        }
        if global.api.is_some() && (global.store.is_some() || global.inventory.is_some()) {
            return Err(Self::command().error(
                clap::error::ErrorKind::ArgumentConflict,
                "`--api` (or POOLDECK_API) cannot be used with `--store` or `--inventory`",
            ));
        }
        if flags::has_unused_output(&matches) {
            return Err(Self::command().error(
                clap::error::ErrorKind::ArgumentConflict,
                "this command does not support `--output`",
            ));
        }
        Ok(Self {
            command,
            global,
            display,
            flags: CommandFlags::from_matches(&matches),
        })
    }
}

#[derive(Debug, Parser)]
#[command(name = "pooldeck", version, about = ABOUT, long_about = None, after_help = EXIT_CODES)]
#[command(max_term_width = 100, disable_help_subcommand = true)]
#[command(arg = flags::output().help("Output format, for commands that have JSON output"))]
struct RootArgs {
    #[command(subcommand)]
    command: Option<CliCommand>,
    #[command(flatten)]
    display: DisplayFlags,
    #[command(flatten)]
    global: GlobalFlags,
}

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
}

/// Commands that inspect or change a fleet.
#[derive(Debug, Subcommand)]
pub enum FleetCommand {
    /// Write a first inventory
    ///
    /// Creates inventory/hosts.yaml, or the path given with --inventory, and enables the servers for
    /// use in pools. Connects to nothing, and fails if an inventory already exists.
    #[command(arg = flags::output())]
    #[command(after_help = example("init s01=ops@10.0.0.11 s02=ops@10.0.0.12"))]
    Init {
        #[arg(
            value_name = "HOST",
            required = true,
            help = "Server as [NAME=][USER@]HOST[:PORT], or a range such as ops@node[01:20]"
        )]
        hosts: Vec<String>,
        /// List the servers without enabling them
        #[arg(long)]
        disabled: bool,
    },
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
    /// Show and change fleet-wide settings
    #[command(subcommand)]
    Fleet(SettingsCommand),
    /// Inspect and control runs (operations in progress or finished)
    #[command(subcommand)]
    Run(RunCommand),
    /// Validate and export the Ansible inventory
    #[command(subcommand)]
    Inventory(InventoryCommand),
    /// List and acknowledge current alerts
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Check the delivery of alerts to chat, email and ticket systems
    #[command(subcommand)]
    Notify(NotifyCommand),
    /// Create and revoke tokens for the HTTP API
    #[command(subcommand)]
    Token(super::token::TokenCommand),
    /// Show the store and its captains, or migrate to another store
    #[command(subcommand)]
    Store(super::store::StoreCommand),
    /// Show current and past CPU, memory and disk usage
    #[command(arg = flags::output(), after_help = example("usage --pool web --range 24h"))]
    Usage(UsageArgs),
    /// Check the store, captain and servers for inconsistencies
    ///
    /// Changes nothing. Exits with 1 if a check fails.
    #[command(arg = flags::output(), after_help = example("doctor"))]
    Doctor,
    /// Emergency stop: block new runs until cleared, even across restarts
    #[command(arg = flags::output(), after_help = example("stop --all"))]
    Stop {
        /// Also pause the runs in progress
        #[arg(long)]
        all: bool,
        /// Clear the emergency stop
        #[arg(long, conflicts_with = "all")]
        clear: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// List pools with their health and resource usage
    #[command(arg = flags::output(), after_help = example("pool list -o json"))]
    List,
    /// Show a pool's settings, servers, certificates and warnings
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
    #[command(arg = flags::output().value_parser(["table", "json", "csv"]))]
    #[command(after_help = example("pool usage web --by label --range 30d -o csv"))]
    Usage(super::pool_usage::PoolUsageArgs),
    /// Collect kubelet, containerd and control-plane logs and events into an archive
    ///
    /// Changes nothing on the servers. Logs that cannot be read are reported and skipped. Exits with
    /// 1 if none can be read.
    #[command(arg = flags::output(), after_help = example("pool logs web --since 30m"))]
    Logs(super::pool_logs::PoolLogsArgs),
    /// Create a pool from spare servers
    #[command(args = flags::operation())]
    #[command(after_help = example("pool create web --cores 48 --memory 192GiB"))]
    Create(Box<CreateArgs>),
    /// Take over an existing kubeadm cluster without restarting anything
    #[command(args = flags::operation(), after_help = example("pool adopt legacy --from s01 --plan-only"))]
    Adopt(crate::ops::Adopt),
    /// Resize a pool by cores, memory, control planes or specific servers
    #[command(args = flags::operation())]
    #[command(after_help = example("pool resize web --cores +16 --plan-only"))]
    Resize(ResizeArgs),
    /// Drain, reboot and uncordon a pool's servers in turn
    #[command(args = flags::operation(), after_help = example("pool reboot web --update-os"))]
    Reboot(crate::ops::Reboot),
    /// Reboot a server under sample load, and report errors, latency and recovery time
    #[command(args = flags::operation(), after_help = example("pool drill web --server s03 --wait"))]
    Drill(crate::ops::Drill),
    /// Repair etcd (compact, defragment, clear alarms, remove stale members), the virtual IP or Flannel
    #[command(args = flags::operation(), after_help = example("pool repair web --plan-only"))]
    Repair(crate::ops::RepairPool),
    /// Renew the control planes' certificates, even if they have expired
    #[command(args = flags::operation(), after_help = example("pool renew-certs web"))]
    RenewCerts(crate::ops::RenewCerts),
    /// Upgrade Kubernetes on the control planes, a canary worker and then the other workers
    #[command(args = flags::operation(), after_help = example("pool upgrade web --version 1.37.4 --plan-only"))]
    Upgrade(crate::ops::Upgrade),
    /// Roll the inventory's kubeadm, kubelet, kube-proxy and containerd settings through a pool
    #[command(args = flags::operation(), after_help = example("pool reconfigure web --plan-only"))]
    Reconfigure(crate::ops::Reconfigure),
    /// Delete a pool's cluster and return its servers to the spares
    #[command(args = flags::operation(), after_help = example("pool destroy web --confirm web"))]
    Destroy {
        /// Pool name
        name: PoolName,
        /// Do not evict pods first (required if the API server is unreachable)
        #[arg(long)]
        without_drain: bool,
    },
    /// Configure a pool's auto-heal, autoscaling, backups, protection, environment tag and usage label
    #[command(args = [flags::confirm(), flags::output()])]
    #[command(after_help = example("pool set web --auto-heal auto --autoscale auto --min-cores 32 --max-cores 128"))]
    Set(Box<SetArgs>),
    /// Apply the inventory's repositories, proxy, CAs and registry settings to a pool
    #[command(args = flags::operation(), after_help = example("pool set-sources web --plan-only"))]
    SetSources(crate::ops::SetSources),
    /// Serve a pool's API on a virtual IP or through a load balancer
    ///
    /// Without --vip or --endpoint, applies the current endpoint to every node again.
    #[command(args = flags::operation(), after_help = example("pool set-endpoint web --vip 10.0.0.100"))]
    SetEndpoint(crate::ops::SetEndpoint),
    /// Print the admin kubeconfig, or issue and revoke limited, expiring access
    #[command(args = [flags::plan_only(), flags::output()])]
    #[command(after_help = example("pool kubeconfig web --user alice --role edit --namespace shop --ttl 8h"))]
    Kubeconfig(super::access::KubeconfigArgs),
    /// Back up etcd, the cluster certificates and the configuration now
    #[command(args = flags::operation(), after_help = example("pool backup web --yes --wait"))]
    Backup(crate::ops::Backup),
    /// Restore etcd from a backup, on the same control planes or on spares
    #[command(args = flags::operation())]
    #[command(after_help = example("pool restore web --from s3://backups/web --identity backup.key --plan-only"))]
    Restore(crate::ops::Restore),
    /// List a pool's backups, newest first
    #[command(arg = flags::output(), after_help = example("pool backups web"))]
    Backups {
        /// Pool name
        name: PoolName,
        /// Directory or `s3://BUCKET/PREFIX` [default: the pool's backup destination]
        #[arg(long, value_name = "LOCATION", value_parser = BackupLocation::from_argument)]
        from: Option<BackupLocation>,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Pool name
    pub name: PoolName,
    /// Minimum total CPU cores of the workers
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub cores: u32,
    /// Minimum total memory of the workers, such as 192GiB
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<Bytes>,
    /// Number of control planes: 1, 3 or 5 [default: the fewest that include the named servers]
    #[arg(long, value_name = "N")]
    pub control_planes: Option<u8>,
    /// Use this server as a control plane (repeatable); any others are selected automatically
    #[arg(long, value_name = "SERVER", num_args = 1..)]
    pub control_plane_server: Vec<ServerName>,
    /// Kubernetes version, such as 1.36 or v1.37.3
    #[arg(long)]
    pub version: Option<String>,
    /// Use these servers as workers instead of selecting them automatically
    #[arg(long, num_args = 1..)]
    pub server: Vec<ServerName>,
    /// IPv4 range for pods
    #[arg(long, value_name = "CIDR")]
    pub pod_cidr: Option<Ipv4Net>,
    /// IPv4 range for Services
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<Ipv4Net>,
    /// Pod network plugin
    #[arg(long, value_enum, default_value_t)]
    pub cni: Cni,
    #[command(flatten)]
    pub endpoint: crate::plan::endpoint::EndpointRequest,
    #[command(flatten)]
    pub addons: crate::plan::addons::AddonSelection,
    /// Accept up to 5% less than the requested size
    #[arg(long)]
    pub accept_less: bool,
}

#[derive(Debug, Args)]
pub struct ResizeArgs {
    /// Pool name
    pub name: PoolName,
    /// Total CPU cores of the workers, or a change such as +16 or -8
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub cores: Option<SizeChange<u32>>,
    /// Total memory of the workers, or a change such as +64GiB
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    pub memory: Option<SizeChange<Bytes>>,
    /// Number of control planes: 1, 3 or 5; --add and --remove then name control planes
    #[arg(long, value_name = "N", conflicts_with_all = ["cores", "memory", "shrink", "accept_less", "if_blocked"])]
    pub control_planes: Option<u8>,
    /// Servers to add
    #[arg(long, value_name = "SERVER", num_args = 1..)]
    pub add: Vec<ServerName>,
    /// Servers to remove
    #[arg(long, value_name = "SERVER", num_args = 1..)]
    pub remove: Vec<ServerName>,
    /// Allow a total below the current size
    #[arg(long)]
    pub shrink: bool,
    /// Accept up to 5% less than the requested size
    #[arg(long)]
    pub accept_less: bool,
    /// What to do when a blocked drain times out
    #[arg(long, value_enum, value_name = "ACTION", default_value = "skip")]
    pub if_blocked: IfBlockedArg,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum IfBlockedArg {
    /// Wait for `pooldeck run resolve`
    Wait,
    /// Uncordon the server and keep it in the pool
    Skip,
    /// Skip, then suggest another server to remove
    Suggest,
}

impl From<IfBlockedArg> for IfBlocked {
    fn from(arg: IfBlockedArg) -> Self {
        match arg {
            IfBlockedArg::Wait => Self::Wait,
            IfBlockedArg::Skip => Self::Revert,
            IfBlockedArg::Suggest => Self::Suggest,
        }
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct SetArgs {
    /// Pool name
    pub name: PoolName,
    /// Tag shown next to the pool name, such as PROD; an empty value removes it
    #[arg(long, group = "change", value_name = "TAG", value_parser = crate::model::Pool::parse_env)]
    pub env: Option<String>,
    /// Require the pool name to confirm every server removal (the default for new pools)
    #[arg(long, group = "change")]
    pub protected: bool,
    /// Allow a yes/no confirmation for removing less than a quarter of the pool
    #[arg(long, group = "change", conflicts_with = "protected")]
    pub unprotected: bool,
    /// Label of pods, volume claims or namespaces for `pool usage --by label` (initially team)
    #[arg(long, group = "change", value_name = "KEY", value_parser = crate::model::pool_usage::parse_label_key)]
    pub usage_label: Option<String>,
    #[command(flatten)]
    pub automation: super::automation::AutomationArgs,
    #[command(flatten)]
    pub backups: super::backup::BackupArgs,
}

#[derive(Debug, Subcommand)]
pub enum ServerCommand {
    /// List servers with their pool, state and capacity
    #[command(arg = flags::output(), after_help = example("server list"))]
    List,
    /// Show a server's hardware, node status and preflight findings
    #[command(arg = flags::output(), after_help = example("server show s01"))]
    Show {
        /// Server name
        name: ServerName,
    },
    /// Probe servers and run the read-only preflight checks; exits with 1 on errors
    #[command(arg = flags::output(), after_help = example("server check s01 s02"))]
    Check {
        /// Server names [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<ServerName>,
    },
    /// Install packages and images on spares, so that they only have to join
    #[command(args = flags::operation(), after_help = example("server prewarm s07 s08 --pool web"))]
    Prewarm(crate::ops::Prewarm),
    /// Move a worker to another pool
    #[command(args = flags::operation(), after_help = example("server move s03 --to batch"))]
    Move {
        /// Server name
        name: ServerName,
        /// Destination pool
        #[arg(long, value_name = "POOL")]
        to: PoolName,
    },
    /// Remove what a former pool left on a server
    #[command(args = flags::operation(), after_help = example("server clean s01"))]
    Clean {
        /// Server name
        name: ServerName,
    },
    /// Put a server into maintenance, draining it first if it is in a pool
    #[command(args = flags::operation())]
    #[command(after_help = example("server maintain s01 --until 2h --reason firmware"))]
    Maintain {
        /// Server name
        name: ServerName,
        #[command(flatten)]
        note: NoteArgs,
    },
    /// Repair a node with the remedy that fits its fault, then test it
    #[command(args = flags::operation(), after_help = example("server repair s03"))]
    Repair {
        /// Server name
        name: ServerName,
        /// Reboot a NotReady node without a drain, instead of the diagnosed remedy
        #[arg(long)]
        reboot: bool,
    },
    /// Replace a worker or control plane with spares and quarantine it
    #[command(args = flags::operation(), after_help = example("server replace s03 --with s09"))]
    Replace {
        /// Server name
        name: ServerName,
        /// Spare to add (repeatable) [default: the closest match]
        #[arg(long, value_name = "SERVER")]
        with: Vec<ServerName>,
        /// Only add the spares; use this while the worker may still be running
        #[arg(long)]
        keep_node: bool,
    },
    /// End a server's quarantine or maintenance, uncordoning it if it is in a pool
    #[command(args = flags::operation(), after_help = example("server return s01"))]
    Return {
        /// Server name
        name: ServerName,
    },
    /// Read or change a server's power through its BMC (Redfish or IPMI)
    #[command(args = [flags::plan_only(), flags::yes(), flags::confirm(), flags::output()])]
    #[command(after_help = example("server power s01 cycle"))]
    Power {
        /// Server name
        name: ServerName,
        /// Power action
        action: PowerAction,
    },
    /// Show SSH host keys and add them to your known_hosts file
    #[command(args = [flags::yes(), flags::output()], after_help = example("server trust s01 s02"))]
    Trust {
        /// Server names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<ServerName>,
    },
    /// Discard the recorded machine ID of a replaced or reinstalled server
    #[command(args = [flags::yes(), flags::output()], after_help = example("server forget s01"))]
    Forget {
        /// Server name
        name: ServerName,
    },
}

#[derive(Debug, Args)]
pub struct NoteArgs {
    /// End time, such as 2h, 18:30 or "2026-11-23 08:00" (local time)
    #[arg(long, value_name = "TIME")]
    until: String,
    /// Short explanation for other operators
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    reason: String,
}

impl NoteArgs {
    /// Validates the arguments and returns the end time and the reason.
    pub(super) fn resolve(&self, now: Timestamp) -> Result<(Timestamp, String), Diagnostic> {
        let until = parse_expiry(&self.until, now, &time_zone::local())?;
        Ok((until, Note::new("", now, until, &self.reason)?.reason))
    }
}

#[derive(Debug, Subcommand)]
pub enum SettingsCommand {
    /// Show the fleet's settings
    #[command(arg = flags::output(), after_help = example("fleet show"))]
    Show,
    /// Change the fleet's settings
    #[command(arg = flags::output(), after_help = example("fleet set --warm-spares 2"))]
    #[command(group = ArgGroup::new("change").required(true).multiple(true))]
    Set {
        /// Spares to keep warm for each pool; the captain prewarms them without confirmation
        #[arg(long, group = "change", value_name = "N")]
        warm_spares: Option<u32>,
        /// Spares that autoscaling leaves for healing
        #[arg(long, group = "change", value_name = "N")]
        reserve_spares: Option<u32>,
        /// Servers that auto-heal may act on per pool and hour; with 0 it only proposes
        #[arg(long, group = "change", value_name = "N")]
        max_repairs_per_hour: Option<u32>,
        /// How long to wait for a node whose pods are still starting (initially 15m)
        #[arg(long, group = "change", value_name = "DURATION")]
        ready_timeout: Option<ReadyTimeout>,
    },
}

#[derive(Debug, Subcommand)]
pub enum RunCommand {
    /// List runs, newest first
    #[command(arg = flags::output(), after_help = example("run list"))]
    List,
    /// Show the audit log of operator actions and run results
    #[command(arg = flags::output(), after_help = example("run history"))]
    History,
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
    /// Pause a run after its current steps finish
    #[command(arg = flags::output(), after_help = example("run pause 3"))]
    Pause {
        /// Run ID
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Resume a paused run
    #[command(args = [flags::yes(), flags::wait(), flags::verbose(), flags::output()])]
    #[command(after_help = example("run resume 3"))]
    Resume {
        /// Run ID
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Decide how a run continues when it is blocked on a server
    #[command(args = [flags::yes(), flags::confirm(), flags::output()])]
    #[command(after_help = example("run resolve 3 s02 force"))]
    Resolve(ResolveArgs),
    /// Cancel a run
    ///
    /// Each server is rolled back, or completed if it has started an irreversible step.
    #[command(args = [flags::yes(), flags::wait(), flags::no_wait(), flags::verbose(), flags::output()])]
    #[command(arg = flags::confirm(), after_help = example("run cancel 3"))]
    Cancel {
        /// Run ID
        #[arg(value_parser = run_id)]
        id: RunId,
    },
    /// Like cancel, but record the run as rolled back if every change could be undone
    #[command(args = [flags::yes(), flags::wait(), flags::no_wait(), flags::verbose(), flags::output()])]
    #[command(arg = flags::confirm(), after_help = example("run rollback 3"))]
    Rollback {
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

#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// Run ID
    #[arg(value_parser = run_id)]
    pub id: RunId,
    /// Server that blocks the run
    pub server: ServerName,
    /// How to continue
    #[arg(value_enum)]
    pub action: ResolveAction,
    /// Limit `force` to the pods that this PodDisruptionBudget alone blocks
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub pdb: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ResolveAction {
    /// Restart the drain timeout, and never give up automatically
    Wait,
    /// Continue without this server; a draining one is uncordoned and stays in its pool
    Skip,
    /// Skip, then suggest another server to remove
    Suggest,
    /// Override what holds the blocked pods, after a preview
    Force,
    /// Cancel the whole run
    Cancel,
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
    ///
    /// Exits like a Nagios check: 0 OK, 1 warning, 2 critical, 3 unknown.
    #[command(arg = flags::output(), after_help = example("alert list"))]
    List,
    /// Silence an alert until a given time, unless it gets more severe
    #[command(arg = flags::output())]
    #[command(after_help = example("alert ack s04/unreachable --until 2h --reason RMA"))]
    Ack {
        /// Alert ID, as shown by `pooldeck alert list`
        id: AlertId,
        #[command(flatten)]
        note: NoteArgs,
    },
    /// Remove an acknowledgement
    #[command(arg = flags::output(), after_help = example("alert unack s04/unreachable"))]
    Unack {
        /// Alert ID, as shown by `pooldeck alert list`
        id: AlertId,
    },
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
    #[arg(long, value_name = "N", default_value_t = 24, value_parser = value_parser!(u32).range(6..=10_000))]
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

/// Arguments of `pooldeck usage`.
#[derive(Debug, Args)]
pub struct UsageArgs {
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
#[command(next_help_heading = "HTTP API")]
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
