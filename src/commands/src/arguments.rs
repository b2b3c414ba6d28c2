//! The arguments of the commands that are not simply the request of an operation. Doc comments on
//! fields are the help text in the CLI and the API.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

use clap::{ArgGroup, Args, ValueEnum};
use ipnet::Ipv4Net;
use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, Cni, Diagnostic, ErrorKind, FleetSettingsUpdate, Note, PoolName, PoolUpdate,
    RunId, ServerName, Size, SizeChange,
    addon::{AddonName, Assignment},
    fleet::note::{parse_expiry, parse_moment},
    hint,
    host::{
        power::PowerAction,
        vm::{VmCommand, VmRequest},
    },
    name::TokenName,
    pool::{
        fit::Fit,
        labels::{LabelSelector, PoolScheduling},
        window::Window,
    },
    shell, suggest,
    units::parse_count,
};
use pooldeck_planner::{
    ops::{self, Request},
    plan::{IfBlocked, addons::AddonSelection, procedures::endpoint::EndpointRequest},
};
use pooldeck_state::{
    run::{AnswerRequest, Reply},
    store::{
        command::{BackupQuery, CommandKind},
        metadata::{AlertId, MetadataUpdate},
    },
};
use pooldeck_status::{FleetStatus, time_zone};

use super::{Arguments, Intent, State, runs};

type Resolved = Result<Intent, Diagnostic>;

impl<T: Into<Request>> From<T> for Intent {
    fn from(request: T) -> Self {
        Self::Run(request.into())
    }
}

#[expect(clippy::unnecessary_wraps, reason = "ends a `resolve` method")]
const fn command(kind: CommandKind) -> Resolved {
    Ok(Intent::Command(kind))
}

fn update(update: MetadataUpdate) -> Resolved {
    command(CommandKind::UpdateMetadata(update))
}

impl State<'_> {
    /// Parses a weekly window. One without a time zone gets the caller's, so that it means the same on
    /// the captain's host.
    pub(super) fn window(&self, text: Option<&str>) -> Result<Option<Window>, Diagnostic> {
        text.map(|text| Window::parse(text, time_zone::name(self.zone).as_deref()))
            .transpose()
    }

    /// Parses an optional time, which is local unless it has an offset.
    pub(super) fn moment(&self, text: Option<&str>) -> Result<Option<Timestamp>, Diagnostic> {
        text.map(|text| parse_moment(text, self.now, self.zone))
            .transpose()
    }

    /// Returns the server's pool, or `None` if it is in no pool.
    fn pool_of(&self, server: &ServerName) -> Result<Option<PoolName>, Diagnostic> {
        let fleet = &self.snapshot.fleet;
        if !fleet.servers.contains_key(server) {
            return Err(Diagnostic::not_found("server", server));
        }
        Ok(fleet.pool_of(server).map(|pool| pool.name.clone()))
    }

    /// Returns the server's pool, and fails if it is in none.
    fn member_pool(&self, server: &ServerName) -> Result<PoolName, Diagnostic> {
        self.pool_of(server)?.ok_or_else(|| {
            Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("{server} is not in a pool"),
            )
            .with_hint(format!("see {}", shell!("pooldeck server show {}", server)))
        })
    }
}

/// The arguments of a command that are also its request.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Operation<T: Args> {
    #[command(flatten)]
    request: T,
}

impl<T: Args + Into<Request> + Clone + Debug> Arguments for Operation<T> {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        Ok(Intent::Run(self.request.clone().into()))
    }
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct Upgrade {
    #[command(flatten)]
    request: ops::Upgrade,
    /// Show the versions that the pool's repositories offer, and change nothing
    #[arg(long, conflicts_with_all = ["version", "containerd", "runc", "flannel", "load_balancer"])]
    list: bool,
}

impl Arguments for Upgrade {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        if !self.list {
            return Ok(self.request.clone().into());
        }
        let pool = super::find_pool(state.snapshot, &self.request.pool)?;
        command(CommandKind::CheckPackages(pool.name.clone()))
    }
}

#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct FitArgs {
    /// Pods that must fit, as `PODSxCPU,MEMORY[,Ngpu]`, such as 60x1,4GiB
    #[arg(long, value_name = "PODS")]
    fit: Option<Fit>,
    /// The pods must still fit after any N servers have failed
    #[arg(long, value_name = "N", requires = "fit")]
    survive: Option<u8>,
}

impl FitArgs {
    pub(super) fn read(&self) -> Option<Fit> {
        self.fit.map(|fit| fit.surviving(self.survive.unwrap_or(0)))
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("pods").args(["fit", "survive"]).multiple(true).conflicts_with_all(["cores", "memory", "gpus", "accept_less"]))]
pub struct Create {
    /// Pool name
    #[arg(value_name = "NAME")]
    pool: PoolName,
    /// Minimum total CPU cores of the workers
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = parse_count::<u32>)]
    cores: u32,
    /// Minimum total memory installed in the workers, such as 192GiB
    #[arg(long, value_name = "SIZE")]
    memory: Option<Bytes>,
    /// Minimum total GPUs of the workers
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = parse_count::<u32>)]
    gpus: u32,
    #[command(flatten)]
    fit: FitArgs,
    /// Number of control planes: 1, 3 or 5 [default: the fewest that include the named servers]
    #[arg(long, value_name = "N")]
    control_planes: Option<u8>,
    /// Use this server as a control plane (repeatable); any others are selected automatically
    #[arg(long = "control-plane-server", value_name = "SERVER", num_args = 1..)]
    control_plane_servers: Vec<ServerName>,
    /// Kubernetes version, such as 1.36 or v1.37.3
    #[arg(long)]
    version: Option<String>,
    /// Use these servers as workers instead of selecting them automatically
    #[arg(long = "server", value_name = "SERVER", num_args = 1..)]
    servers: Vec<ServerName>,
    /// Select only servers that match this label selector; 'zone!=r1' excludes a zone
    #[arg(long, value_name = "SELECTOR")]
    only: Option<LabelSelector>,
    /// IPv4 range for pods
    #[arg(long, value_name = "CIDR")]
    pod_cidr: Option<Ipv4Net>,
    /// IPv4 range for Services
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<Ipv4Net>,
    /// Pod network plugin
    #[arg(long, value_enum, default_value_t)]
    cni: Cni,
    #[command(flatten)]
    scheduling: PoolScheduling,
    #[command(flatten)]
    endpoint: EndpointRequest,
    #[command(flatten)]
    addons: AddonSelection,
    #[command(flatten)]
    security: pooldeck_model::pool::security::SecurityRequest,
    /// Accept up to 5% less than the requested size
    #[arg(long)]
    accept_less: bool,
}

impl Arguments for Create {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        let named: BTreeSet<_> = self.control_plane_servers.iter().cloned().collect();
        let fewest = ops::Create::control_planes_for(named.len());

        Ok(Intent::from(ops::Create {
            pool: self.pool.clone(),
            desired: Capacity::new(self.cores, self.memory.unwrap_or_default())
                .with_gpus(self.gpus),
            fit: self.fit.read(),
            scheduling: self.scheduling.clone(),
            control_planes: self.control_planes.unwrap_or(fewest),
            control_plane_servers: named,
            version: self.version.clone(),
            servers: self.servers.iter().cloned().collect(),
            only: self.only.clone().unwrap_or_default(),
            pod_cidr: self.pod_cidr,
            service_cidr: self.service_cidr,
            cni: self.cni,
            endpoint: self.endpoint.clone(),
            addons: self.addons.clone(),
            sources: None,
            security: self.security.clone(),
            accept_less: self.accept_less,
        }))
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args(["cores", "memory", "gpus", "fit", "control_planes", "add", "remove"]))]
#[command(group = ArgGroup::new("pods").args(["fit", "survive"]).multiple(true).conflicts_with_all(["cores", "memory", "gpus", "accept_less"]))]
pub struct Resize {
    /// Pool name
    #[arg(value_name = "NAME")]
    pool: PoolName,
    /// Total CPU cores of the workers, or a change such as +16 or -8
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    #[arg(value_parser = parse_count::<SizeChange<u32>>)]
    cores: Option<SizeChange<u32>>,
    /// Total memory installed in the workers, or a change such as +64GiB
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    memory: Option<SizeChange<Bytes>>,
    /// Total GPUs of the workers, or a change such as +2
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    #[arg(value_parser = parse_count::<SizeChange<u32>>)]
    gpus: Option<SizeChange<u32>>,
    #[command(flatten)]
    fit: FitArgs,
    /// Number of control planes: 1, 3 or 5; --add and --remove then name control planes
    #[arg(long, value_name = "N", conflicts_with_all = ["cores", "memory", "gpus", "fit", "survive", "shrink", "accept_less", "if_blocked", "keep_until", "only"])]
    control_planes: Option<u8>,
    /// Servers to add
    #[arg(long, value_name = "SERVER", num_args = 1..)]
    add: Vec<ServerName>,
    /// Servers to remove
    #[arg(long, value_name = "SERVER", num_args = 1..)]
    remove: Vec<ServerName>,
    /// Select only servers that match this label selector; 'zone!=r1' excludes a zone
    #[arg(long, value_name = "SELECTOR")]
    only: Option<LabelSelector>,
    /// Allow a total below the current size, or remove the workers that --fit does not need
    #[arg(long)]
    shrink: bool,
    /// Accept up to 5% less than the requested size
    #[arg(long)]
    accept_less: bool,
    /// What to do when a blocked drain times out
    #[arg(long, value_enum, value_name = "ACTION", default_value = "skip")]
    if_blocked: IfBlocked,
    /// Keep autoscaling from reversing the change before this time, such as 3d or "2027-01-11 08:00"
    #[arg(long, value_name = "TIME")]
    keep_until: Option<String>,
}

impl Resize {
    /// Returns whether the arguments shrink a pool of the `desired` size to no size at all.
    fn shrinks_to_zero(&self, desired: Size) -> bool {
        let names_only_size = self.add.is_empty() && self.remove.is_empty() && self.gpus.is_none();
        if !self.shrink || !names_only_size || (self.cores.is_none() && self.memory.is_none()) {
            return false;
        }

        // A total of zero drops one minimum. That is valid while the pool keeps another one.
        let no_cores = self.cores.map_or(desired.cores.is_none(), |cores| {
            matches!(cores, SizeChange::To(0))
        });
        let no_memory = self.memory.map_or(desired.memory.is_none(), |memory| {
            matches!(memory, SizeChange::To(Bytes(0)))
        });
        no_cores && no_memory && desired.gpus.is_none()
    }
}

impl Arguments for Resize {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        // The planner reads a total of zero as "no minimum", and would keep the workers.
        let pool = state.snapshot.fleet.pools.get(&self.pool);
        if self.shrinks_to_zero(pool.map(|pool| pool.desired).unwrap_or_default()) {
            return Err(Diagnostic::invalid_input(
                "a pool needs at least one worker",
                format!(
                    "give the size to keep, or delete the pool with {}",
                    shell!("pooldeck pool destroy {}", self.pool)
                ),
            ));
        }

        let pool = self.pool.clone();
        let add = self.add.iter().cloned().collect();
        let remove = self.remove.iter().cloned().collect();

        if let Some(count) = self.control_planes {
            return Ok(ops::ResizeControlPlanes {
                pool,
                count,
                add,
                remove,
            }
            .into());
        }

        Ok(Intent::from(ops::Resize {
            pool,
            cores: self.cores,
            memory: self.memory,
            gpus: self.gpus,
            add,
            remove,
            only: self.only.clone().unwrap_or_default(),
            shrink: self.shrink,
            accept_less: self.accept_less,
            if_blocked: self.if_blocked,
            fit: self.fit.read(),
            keep_until: state.moment(self.keep_until.as_deref())?,
            cause: pooldeck_model::pool::target::ResizeCause::Operator,
        }))
    }
}

/// Resolves to an inspection of the backup, whose result is the request to plan.
impl Arguments for ops::Restore {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        command(CommandKind::ReadBackups(BackupQuery::Inspect(Box::new(
            self.clone(),
        ))))
    }
}

impl Arguments for PoolUpdate {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        if *self == Self::new(self.pool.clone()) {
            return Err(Diagnostic::invalid_input(
                "no change requested",
                "give at least one setting; `pooldeck pool set --help` lists them",
            ));
        }

        // A blank window removes the current one.
        let mut update = self.clone();
        let text = self.patching.window.as_deref();
        if let Some(window) = state.window(text.filter(|text| !text.trim().is_empty()))? {
            update.patching.window = Some(window.into());
        }
        command(CommandKind::SetPool(Box::new(update)))
    }
}

impl Arguments for FleetSettingsUpdate {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        command(CommandKind::SetFleet(*self))
    }
}

impl Arguments for ops::shutdown::ShutdownOptions {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        self.validate()?;
        command(CommandKind::ShutdownFleet(*self))
    }
}

impl Arguments for ops::start::StartOptions {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        self.validate()?;
        command(CommandKind::StartFleet(*self))
    }
}

/// Pins the name, node and address, so that the captain creates the VM that was previewed.
impl Arguments for VmRequest {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        let request = state.snapshot.plan_vm(self)?.request();
        command(CommandKind::Vm(VmCommand::Create(request)))
    }
}

#[derive(Debug, Args)]
pub struct SetDefaultAddons {
    /// Add-on names
    #[arg(value_name = "ADDON", required_unless_present = "none")]
    addons: Vec<AddonName>,
    /// Setting for new pools (repeatable)
    #[arg(long, value_name = "[ADDON.]KEY=VALUE")]
    set: Vec<Assignment>,
    /// Give new pools no add-ons
    #[arg(long, conflicts_with_all = ["addons", "set"])]
    none: bool,
}

impl Arguments for SetDefaultAddons {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        command(CommandKind::SetDefaultAddons(
            self.addons.clone(),
            self.set.clone(),
        ))
    }
}

#[derive(Debug, Args)]
pub struct Check {
    /// Server names [default: all]
    #[arg(value_name = "NAME")]
    servers: Vec<ServerName>,
}

impl Arguments for Check {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        let servers = self.servers.clone();

        // A rejected sudo password is tried again only on request, since failures can lock the account.
        if servers
            .iter()
            .any(|server| state.snapshot.is_sudo_password_refused(server))
        {
            return command(CommandKind::RetrySudo(servers));
        }
        command(CommandKind::CheckSources(servers))
    }
}

#[derive(Debug, Args)]
pub struct Move {
    /// Server names
    #[arg(value_name = "NAME", required = true)]
    servers: Vec<ServerName>,
    /// Destination pool
    #[arg(long, value_name = "POOL")]
    to: PoolName,
}

impl Arguments for Move {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        let to = self.to.clone();
        let mut servers = BTreeMap::new();
        for server in &self.servers {
            let from = state.pool_of(server)?.ok_or_else(|| {
                let message = format!("cannot move {server}: it is in no pool");
                Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint!(
                    "add it with {}",
                    suggest!("pool resize", "{to} --add {server}")
                ))
            })?;
            servers.insert(server.clone(), from);
        }

        Ok(ops::Move { servers, to }.into())
    }
}

#[derive(Debug, Args)]
struct NoteArgs {
    /// End time, such as 2h, 18:30 or "2026-11-23 08:00" (local time)
    #[arg(long, value_name = "TIME")]
    until: String,
    /// Short explanation for other operators
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    reason: String,
}

impl NoteArgs {
    /// Validates the arguments and returns the end time and the reason.
    fn read(&self, state: &State<'_>) -> Result<(Timestamp, String), Diagnostic> {
        let until = parse_expiry(&self.until, state.now, state.zone)?;
        let note = Note::new("", state.now, until, &self.reason)?;
        Ok((until, note.reason))
    }
}

#[derive(Debug, Args)]
pub struct Maintain {
    /// Server name
    #[arg(value_name = "NAME")]
    server: ServerName,
    #[command(flatten)]
    note: NoteArgs,
}

impl Arguments for Maintain {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        let server = self.server.clone();
        let (until, reason) = self.note.read(state)?;
        let window = state.snapshot.fleet.maintenance_windows.get(&server);
        let is_drained = window.is_some_and(|window| window.run.is_some());

        if let Some(pool) = state.pool_of(&server)?
            && !is_drained
        {
            return Ok(Intent::from(ops::Maintain {
                pool,
                server,
                until,
                reason,
            }));
        }

        // A spare or an already drained member needs only the note.
        update(MetadataUpdate::Maintain {
            server,
            until,
            reason,
        })
    }
}

#[derive(Debug, Args)]
pub struct Return {
    /// Server name
    #[arg(value_name = "NAME")]
    server: ServerName,
}

impl Arguments for Return {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        let server = self.server.clone();
        let fleet = &state.snapshot.fleet;

        // A server that is both quarantined and in maintenance ends its maintenance first.
        if fleet.quarantined.contains_key(&server)
            && !fleet.maintenance_windows.contains_key(&server)
        {
            return update(MetadataUpdate::EndQuarantine(server));
        }

        // Only a member has a node to uncordon, which takes a run.
        match state.pool_of(&server)? {
            Some(pool) => Ok(ops::Return { pool, server }.into()),
            None => update(MetadataUpdate::EndMaintenance(server)),
        }
    }
}

#[derive(Debug, Args)]
pub struct Repair {
    /// Server name
    #[arg(value_name = "NAME")]
    server: ServerName,
    /// Reboot a NotReady node without a drain, instead of the diagnosed remedy
    #[arg(long)]
    reboot: bool,
}

impl Arguments for Repair {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        Ok(Intent::from(ops::Repair {
            pool: state.member_pool(&self.server)?,
            server: self.server.clone(),
            reboot: self.reboot,
        }))
    }
}

#[derive(Debug, Args)]
pub struct Replace {
    /// Server name
    #[arg(value_name = "NAME")]
    server: ServerName,
    /// Spare to add (repeatable) [default: the closest match]
    #[arg(long, value_name = "SERVER")]
    with: Vec<ServerName>,
    /// Only add the spares; use this while the worker may still be running
    #[arg(long)]
    keep_node: bool,
}

impl Arguments for Replace {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        Ok(Intent::from(ops::Replace {
            pool: state.member_pool(&self.server)?,
            server: self.server.clone(),
            with: self.with.iter().cloned().collect(),
            keep_node: self.keep_node,
        }))
    }
}

#[derive(Debug, Args)]
pub struct Power {
    /// Server name
    #[arg(value_name = "NAME")]
    server: ServerName,
    /// Power action
    action: PowerAction,
}

impl Arguments for Power {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        command(CommandKind::Power {
            server: self.server.clone(),
            action: self.action,
        })
    }
}

#[derive(Debug, Args)]
pub struct DeleteVm {
    /// VM name
    #[arg(value_name = "NAME")]
    server: ServerName,
    /// Remove only pooldeck's record, and change nothing in Proxmox
    #[arg(long)]
    forget: bool,
}

impl Arguments for DeleteVm {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        command(CommandKind::Vm(VmCommand::Delete {
            name: self.server.clone(),
            forget: self.forget,
        }))
    }
}

#[derive(Debug, Args)]
pub struct Pause {
    /// Run ID
    #[arg(value_name = "ID")]
    run: RunId,
    /// First finish and uncordon the servers that are being changed
    #[arg(long)]
    after_server: bool,
}

impl Arguments for Pause {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        let run = self.run;
        if self.after_server {
            command(CommandKind::PauseAfterServer(run))
        } else {
            command(CommandKind::Pause(run))
        }
    }
}

/// Defines commands that have one positional argument, from which `$kind` builds the command.
macro_rules! simple_commands {
    ($($name:ident($field:ident: $type:ty, $value:literal, $help:literal) => $kind:expr,)*) => {$(
        #[derive(Debug, Args)]
        pub struct $name {
            #[arg(value_name = $value, help = $help)]
            $field: $type,
        }

        impl Arguments for $name {
            fn resolve(&self, _: &State<'_>) -> Resolved {
                command($kind(self.$field.clone()))
            }
        }
    )*};
}

simple_commands! {
    Resume(run: RunId, "ID", "Run ID") => CommandKind::Resume,
    Cancel(run: RunId, "ID", "Run ID") => CommandKind::Cancel,
    Rollback(run: RunId, "ID", "Run ID") => CommandKind::Rollback,
    Forget(server: ServerName, "NAME", "Server name") => CommandKind::Forget,
    Release(server: ServerName, "NAME", "Server name") => CommandKind::Release,
    RemoveAddon(addon: AddonName, "ADDON", "Add-on name") => CommandKind::RemoveAddon,
    RevokeToken(token: TokenName, "NAME", "Token name") => CommandKind::RevokeToken,
    Unacknowledge(alert: AlertId, "ID", "Alert ID, as shown by `pooldeck alert list`")
        => |id| CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(id)),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ResolveAction {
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

#[derive(Debug, Args)]
pub struct Resolve {
    /// Run ID
    #[arg(value_name = "ID")]
    run: RunId,
    /// Server that blocks the run
    server: ServerName,
    /// How to continue
    #[arg(value_enum)]
    action: ResolveAction,
    /// Limit `force` to the pods that this PodDisruptionBudget alone blocks
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pdb: Option<String>,
}

impl Resolve {
    /// Returns the reply that forces what holds the server now: a held step, such as a gate, or else
    /// the blockers of its drain. The reply lists them, so it does not cover any that appear later.
    fn force_reply(&self, state: &State<'_>) -> Result<Reply, Diagnostic> {
        let id = self.run;
        let server = &self.server;
        let run = runs::open_run(state.snapshot, id)?;

        if self.pdb.is_none()
            && let Some(held) = run.held_step(server)
        {
            return Ok(held.force());
        }
        let Some(drain) = run.blocked_drain(server) else {
            let reason = format!("has no blocked drain or closed gate on {server}");
            return Err(runs::refusal(id, &reason));
        };

        let mut overrides = drain.overrides();
        if let Some(pdb) = &self.pdb {
            overrides.retain(|key| key.strip_prefix("pdb:") == Some(pdb));
            if overrides.is_empty() {
                let reason = format!("has no pod on {server} that is blocked by PDB {pdb} alone");
                return Err(runs::refusal(id, &reason));
            }
        }
        Ok(Reply::Force(overrides))
    }
}

impl Arguments for Resolve {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        if self.pdb.is_some() && self.action != ResolveAction::Force {
            return Err(Diagnostic::invalid_input(
                "`--pdb` applies only to `force`",
                "remove `--pdb`",
            ));
        }

        let run = self.run;
        let server = self.server.clone();
        let reply = match self.action {
            ResolveAction::Wait => Reply::Wait,
            ResolveAction::Skip => Reply::Skip,
            ResolveAction::Suggest => Reply::Suggest,
            ResolveAction::Cancel => return command(CommandKind::Cancel(run)),
            ResolveAction::Force => self.force_reply(state)?,
        };
        command(CommandKind::Decide(AnswerRequest { run, server, reply }))
    }
}

#[derive(Debug, Args)]
pub struct Acknowledge {
    /// Alert ID, as shown by `pooldeck alert list`
    #[arg(value_name = "ID")]
    alert: AlertId,
    #[command(flatten)]
    note: NoteArgs,
}

impl Arguments for Acknowledge {
    fn resolve(&self, state: &State<'_>) -> Resolved {
        let alert = self.alert.clone();
        let (until, reason) = self.note.read(state)?;

        // The acknowledgement records the severity, because it ends if the alert gets more severe.
        let status = FleetStatus::new(state.snapshot.clone(), state.now);
        let severity = status
            .alert(&alert)
            .ok_or_else(|| Diagnostic::not_found("alert", &alert))?
            .severity();

        update(MetadataUpdate::Acknowledge {
            alert,
            severity,
            until,
            reason,
        })
    }
}

#[derive(Debug, Args)]
pub struct Stop {
    /// Also pause the runs in progress
    #[arg(long)]
    all: bool,
}

impl Arguments for Stop {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        command(CommandKind::Stop { all: self.all })
    }
}

#[derive(Debug, Args)]
pub struct ClearStop;

impl Arguments for ClearStop {
    fn resolve(&self, _: &State<'_>) -> Resolved {
        command(CommandKind::ClearStop)
    }
}
