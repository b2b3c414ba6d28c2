//! `pooldeck store`: shows the store and its captains, upgrades it, and moves a fleet to another store.

use std::{fs, path::PathBuf};

use clap::Subcommand;
use jiff::Timestamp;
use pooldeck_client::OpenStore;
use pooldeck_model::{Diagnostic, ErrorKind, text::plural::count};
use pooldeck_state::store::{
    LEASE_TTL, NOTIFICATIONS_FILE, RECOVERY_KEY_FILE, Store, StoreError,
    actor::actor,
    command::CommandKind,
    failover::EndpointStatus,
    location::{DefaultLocations, OpenMode, StoreLocation},
    migrate,
    snapshot::Snapshot,
    upgrade::{FORMAT, Upgrade},
};
use pooldeck_status::{
    Alert, failover,
    failover::{CaptainRole, CaptainRow},
    format::{amount, exact_age},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    CliContext, CliError, CliResult,
    args::example,
    confirm, flags, session,
    table::{BYTES_PER_MIB, field, left_aligned, or_dash, table},
};

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Show the active captain, the standbys and the health of etcd
    #[command(arg = flags::output(), after_help = example("store status"))]
    Status,
    /// Move the fleet to another store, and retire this one
    ///
    /// Stop the captain first. The target must be empty.
    #[command(args = [flags::plan_only(), flags::yes(), flags::output()])]
    #[command(after_help = example("store migrate --to etcd://etcd1,etcd2,etcd3/pooldeck"))]
    Migrate {
        #[arg(long, value_name = "URL", help = "New store, as for --store")]
        to: String,
    },
    /// Convert a store that an earlier release wrote, after backing it up
    ///
    /// Stop the captain first. A captain also does this when it starts. With --plan-only, it checks
    /// that this version can read the store, even while a captain runs.
    #[command(args = [flags::plan_only(), flags::yes(), flags::output()])]
    #[command(after_help = example("store upgrade --plan-only"))]
    Upgrade,
    /// Forget a host that no longer runs a captain or etcd, so that it can join a pool
    #[command(args = [flags::yes(), flags::output()], after_help = example("store forget jump2"))]
    Forget {
        /// Host name of a captain, or server name of an etcd member
        host: String,
    },
}

pub fn dispatch(ctx: &mut CliContext<'_>, command: &StoreCommand) -> CliResult {
    session::require_local(ctx)?;
    match command {
        StoreCommand::Status => status(ctx),
        StoreCommand::Migrate { to } => migrate(ctx, to),
        StoreCommand::Upgrade => upgrade(ctx),
        StoreCommand::Forget { host } => forget(ctx, host),
    }
}

/// Output of `pooldeck store status`.
#[derive(Serialize, JsonSchema)]
pub struct StoreStatusJson {
    store: String,
    fleet: String,
    revision: u64,
    /// This host's recovery key file, or `null` if no captain has created it yet.
    recovery_key: Option<PathBuf>,
    /// The latest epoch, or `null` if no captain has ever run.
    epoch: Option<u64>,
    /// `null` if no captain is active.
    lease_holder: Option<String>,
    /// The active captain's process ID on its host. `null` if it is unknown.
    pid: Option<u32>,
    /// Empty for SQLite.
    captains: Vec<CaptainRow>,
    /// Empty for SQLite.
    endpoints: Vec<EndpointStatus>,
    /// Servers that are never selected, because they run a captain or etcd.
    reserved_servers: Vec<String>,
}

impl StoreStatusJson {
    pub(super) fn read(store: &dyn Store, snapshot: &Snapshot) -> Result<Self, StoreError> {
        let (captains, endpoints) = match store.replicated() {
            Some(replicated) => (
                failover::captains(snapshot, &replicated.captains()?),
                replicated.endpoints(),
            ),
            None => Default::default(),
        };

        let lease = snapshot.lease.as_ref();
        let active_lease = lease.filter(|lease| lease.age <= LEASE_TTL);

        // The heartbeat outlives its captain, whose process ID may have been reused.
        let heartbeat = snapshot.captain.as_ref().filter(|_| active_lease.is_some());

        let servers = snapshot.fleet.servers.keys();
        let reserved = servers.filter(|name| snapshot.host_role(name).is_some());

        Ok(Self {
            store: snapshot.location.clone(),
            fleet: snapshot.fleet.id.to_string(),
            revision: snapshot.revision,
            recovery_key: store
                .local_file(RECOVERY_KEY_FILE)
                .filter(|file| file.exists()),
            epoch: lease.map(|lease| lease.epoch.0),
            lease_holder: active_lease.map(|lease| lease.holder.clone()),
            pid: heartbeat.map(|captain| captain.pid),
            captains,
            endpoints,
            reserved_servers: reserved.map(ToString::to_string).collect(),
        })
    }

    /// Describes the active captain, if there is one: `ops on jump1, process 812, epoch 3`.
    fn describe_captain(&self) -> Option<String> {
        let (holder, epoch) = self.lease_holder.as_ref().zip(self.epoch)?;
        Some(match self.pid {
            Some(pid) => format!("{holder}, process {pid}, epoch {epoch}"),
            None => format!("{holder}, epoch {epoch}"),
        })
    }

    /// Returns the alerts about the captains and the etcd endpoints.
    pub(super) fn findings(&self, snapshot: &Snapshot) -> Vec<Alert> {
        failover::findings(snapshot, &self.captains, &self.endpoints)
    }

    /// Returns the hosts of the standby captains.
    pub(super) fn standbys(&self) -> Vec<&str> {
        self.captains
            .iter()
            .filter(|row| row.role == CaptainRole::Standby)
            .map(|row| row.host.as_str())
            .collect()
    }
}

/// Prints the store and its active captain. For etcd, also lists all captains and endpoints.
fn status(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = OpenStore::read_only(ctx.global.store.as_deref())?;
    migrate::require_not_migrated(&*opened.store)?;
    let snapshot = opened.snapshot()?;
    let status = StoreStatusJson::read(&*opened.store, &snapshot)?;
    if ctx.flags.json {
        return ctx.print_json(&status);
    }

    let mut lines = vec![
        field("Store", &status.store),
        field(
            "Fleet",
            format!("{}, revision {}", status.fleet, status.revision),
        ),
        field("Captain", or_dash(status.describe_captain())),
        field("Reserved", status.reserved_servers.join(", ")),
    ];
    if let Some(file) = &status.recovery_key {
        lines.push(field(
            "Recovery",
            format!("keep a copy of {} on another host", file.display()),
        ));
    }

    if opened.store.replicated().is_some() {
        let now = ctx.now();
        let captains: Vec<_> = status
            .captains
            .iter()
            .map(|row| captain_cells(row, now))
            .collect();
        lines.push(String::new());
        lines.extend(table(
            left_aligned(["HOST", "ROLE", "PID", "CHECK"]),
            &captains,
        ));

        let endpoints: Vec<_> = status.endpoints.iter().map(endpoint_cells).collect();
        lines.push(String::new());
        lines.extend(table(
            left_aligned(["ENDPOINT", "HEALTH", "SIZE"]),
            &endpoints,
        ));
    }

    let exit = ctx.print_all(lines)?;
    for finding in status.findings(&snapshot) {
        ctx.warn(&finding.message)?;
        ctx.hint(&finding.hint)?;
    }
    Ok(exit)
}

fn captain_cells(row: &CaptainRow, now: Timestamp) -> [String; 4] {
    let check = row.check.as_ref().map(|check| {
        let result = match (check.problems.len(), check.unreachable.len()) {
            (0, 0) => "ready".to_owned(),
            (0, servers) => format!("{} unreachable", count(servers, "server")),
            (problems, _) => count(problems, "problem"),
        };
        format!("{result}, {} ago", exact_age(check.at, now))
    });

    [
        row.host.clone(),
        row.role.to_string(),
        or_dash(row.pid),
        or_dash(check),
    ]
}

fn endpoint_cells(status: &EndpointStatus) -> [String; 3] {
    let health = match (&status.error, status.leader) {
        (Some(_), _) => "unhealthy",
        (None, Some(true)) => "healthy, leader",
        (None, _) => "healthy",
    };
    let size = status
        .size_bytes
        .map(|bytes| format!("{} MiB", amount(bytes, BYTES_PER_MIB)));
    [status.endpoint.clone(), health.to_owned(), or_dash(size)]
}

/// Output of `pooldeck store migrate`.
#[derive(Serialize, JsonSchema)]
pub struct MigrationJson {
    from: String,
    to: String,
    fleet: String,
    pools: usize,
    runs: usize,
    open_runs: usize,
    records: usize,
    /// The next captain's epoch is higher than this. `null` with `--plan-only`.
    epoch: Option<u64>,
    /// False with `--plan-only`.
    migrated: bool,
}

impl MigrationJson {
    fn preview_lines(&self, snapshot: &Snapshot) -> Vec<String> {
        let pools = count(self.pools, "pool");
        let runs = count(self.runs, "run");
        vec![
            format!("Migrate fleet {}", snapshot.fleet.id.short()),
            field("From", &self.from),
            field("To", &self.to),
            field(
                "Contents",
                format!("{pools}, {runs} ({} open)", self.open_runs),
            ),
            "No server is changed. The old store can no longer be used afterwards.".to_owned(),
        ]
    }
}

/// Previews the move of the fleet to the store at the URL `to`, and performs it after confirmation.
fn migrate(ctx: &mut CliContext<'_>, to: &str) -> CliResult {
    ctx.require_writable()?;
    let defaults = DefaultLocations::detect()?;
    let from = StoreLocation::resolve(ctx.global.store.as_deref(), &defaults)?;
    let to = StoreLocation::resolve(Some(to), &defaults)?;
    if to == StoreLocation::Memory {
        let hint = "pass `--to etcd://HOST,HOST,HOST/PREFIX` or `--to sqlite:FILE`";
        return Err(CliError::usage(
            "an in-memory store would lose the fleet",
            hint,
        ));
    }

    // The target is only read until the operator has confirmed, so that a preview does not create
    // it.
    let source = from
        .open_as(OpenMode::Existing)?
        .ok_or_else(|| from.not_found())?;
    migrate::check(&*source, to.open_as(OpenMode::ReadOnly)?.as_deref())?;

    let snapshot = Snapshot::read(&*source)?;
    let mut output = MigrationJson {
        from: source.location(),
        to: to.display_name(),
        fleet: snapshot.fleet.id.to_string(),
        pools: snapshot.fleet.pools.len(),
        runs: snapshot.runs.len(),
        open_runs: snapshot.runs.values().filter(|run| run.is_open()).count(),
        records: migrate::records(&*source)?.len(),
        epoch: None,
        migrated: false,
    };

    let preview = output.preview_lines(&snapshot);
    if ctx.flags.plan_only {
        if ctx.flags.json {
            return ctx.print_json(&output);
        }
        return ctx.print_all(preview);
    }
    if ctx.shows_preview() {
        ctx.note_all(&preview)?;
    }
    confirm::yes(ctx, "migrate the store")?;

    let target = to
        .open_as(OpenMode::Create)?
        .ok_or_else(|| to.not_found())?;
    let epoch = migrate::migrate(&*source, &*target, &format!("a migration by {}", actor()))?;
    output.epoch = Some(epoch.0);
    output.migrated = true;

    let mut lines = vec![format!(
        "Copied and verified {}.",
        count(output.records, "record")
    )];
    lines.extend(copy_local_data(ctx, &*source, &*target)?);
    let scheme = if target.replicated().is_some() {
        ""
    } else {
        "sqlite:"
    };
    lines.push(format!(
        "Start each captain with the store {scheme}{}.",
        output.to
    ));

    if ctx.flags.json {
        return ctx.print_json(&output);
    }
    ctx.print_all(lines)
}

/// Copies the cache and the files next to the store, and returns a line for each copied file.
///
/// The fleet has already moved, so a failure to copy is only a warning.
fn copy_local_data(
    ctx: &mut CliContext<'_>,
    source: &dyn Store,
    target: &dyn Store,
) -> CliResult<Vec<String>> {
    if let Err(error) = migrate::copy_cache(source, target) {
        ctx.warn(format!(
            "the usage history and step logs were not copied: {error}"
        ))?;
    }

    let mut lines = Vec::new();
    for name in [NOTIFICATIONS_FILE, RECOVERY_KEY_FILE] {
        match copy_local_file(source, target, name) {
            Ok(None) => (),
            Ok(Some(file)) => lines.push(format!("Copied {name} to {}.", file.display())),
            Err(error) => ctx.warn(error)?,
        }
    }
    Ok(lines)
}

/// Copies the file `name` to the target store's directory and returns the path of the copy.
/// Returns `None` if the source has no such file or the target already has one.
fn copy_local_file(
    source: &dyn Store,
    target: &dyn Store,
    name: &str,
) -> Result<Option<PathBuf>, Diagnostic> {
    let (Some(from), Some(to)) = (source.local_file(name), target.local_file(name)) else {
        return Ok(None);
    };
    if !from.exists() || to.exists() {
        return Ok(None);
    }

    fs::copy(&from, &to).map_err(|error| {
        Diagnostic::new(
            ErrorKind::Io,
            format!("failed to copy `{}`", from.display()),
        )
        .with_cause(error)
        .with_hint(format!("copy it to `{}`", to.display()))
    })?;
    Ok(Some(to))
}

/// Output of `pooldeck store upgrade`.
#[derive(Serialize, JsonSchema)]
pub struct StoreUpgradeJson {
    store: String,
    /// The store's format before the command.
    from_format: u32,
    /// The format that this version uses.
    to_format: u32,
    /// The copy of the store in its previous format. `null` if nothing was changed.
    backup: Option<PathBuf>,
    /// What the upgrade changes that you must know.
    notes: Vec<String>,
}

/// Converts the store to the current format, after confirmation. `--plan-only` only checks that it
/// can.
fn upgrade(ctx: &mut CliContext<'_>) -> CliResult {
    let mode = if ctx.flags.plan_only {
        OpenMode::ReadOnly
    } else {
        ctx.require_writable()?;
        OpenMode::Existing
    };
    let location = session::location(ctx)?;
    let store = location
        .open_for_upgrade(mode)?
        .ok_or_else(|| location.not_found())?;
    let upgrade = Upgrade::prepare(&*store)?;

    let name = store.location();
    let from = upgrade.from;
    let mut backup = None;
    let line = if !upgrade.is_needed() {
        format!("{name} has the current format, {FORMAT}.")
    } else if ctx.flags.plan_only {
        format!("{name} can be upgraded from format {from} to {FORMAT}; nothing was changed.")
    } else {
        confirm::yes(
            ctx,
            &format!("upgrade {name}, which earlier releases then cannot read"),
        )?;
        let file = backup.insert(upgrade.apply(&*store)?).display();
        format!("Upgraded {name} from format {from} to {FORMAT}. Its backup is {file}.")
    };

    if ctx.flags.json {
        return ctx.print_json(&StoreUpgradeJson {
            store: name,
            from_format: from,
            to_format: FORMAT,
            backup,
            notes: upgrade.notes,
        });
    }
    let notes = upgrade.notes.iter().map(|note| format!("note: {note}"));
    ctx.print_all([line].into_iter().chain(notes))
}

/// Forgets a retired captain or etcd member, so that pools can use its host.
fn forget(ctx: &mut CliContext<'_>, host: &str) -> CliResult {
    let opened = session::open_writable(ctx)?;

    let mut members = None;
    if let Some(replicated) = opened.store.replicated() {
        if replicated
            .captains()?
            .iter()
            .any(|captain| captain.host.name == host)
        {
            let message = format!("a captain is running on {host}");
            return Err(CliError::failed(
                ErrorKind::Conflict,
                message,
                "stop it first",
            ));
        }
        members = Some(replicated.member_addresses()?);
    }

    let host = host.to_owned();
    let accepted =
        super::command::submit(ctx, &opened, &CommandKind::ForgetHost { host, members })?;
    ctx.done(accepted.to_string())
}
