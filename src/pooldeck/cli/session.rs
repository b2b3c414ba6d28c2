//! Connects a command to the store, inventory and captain that the global flags select.
//!
//! A command opens the store with the function that matches what it does:
//!
//! - `open` is for reading. The inventory of another fleet causes only a warning.
//! - `open_writable` is for changes. It rejects such an inventory, and `--read-only`.
//! - `open_for_ssh` is for connecting to servers. It also rejects `--api` and demos.
//! - `open_for_planning` is like `open`, but waits for a captain and current observations.
//!
//! If a command needs a captain and none is running, it starts a temporary one, which exits when
//! idle. That needs a local inventory, and never happens with `--read-only` or an etcd store.

use std::{
    env,
    path::PathBuf,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_client::{ApiClient, CaptainLauncher, OpenStore};
use pooldeck_model::{
    Diagnostic, ErrorKind, Fleet, RunId, SshAccess, SudoPassword,
    inventory::{self, Environment, Inventory},
};
use pooldeck_state::store::{
    StoreError,
    actor::actor,
    command::{CommandKind, CommandResult, Submission},
    etcd_url,
    location::{DefaultLocations, OpenMode, StoreLocation},
    snapshot::SnapshotReader,
    upgrade::{FORMAT, Upgrade},
};
use pooldeck_status::FleetStatus;

use super::{CliContext, CliError, CliResult, wrong_fleet};

/// Opens the store and, unless `--read-only` is set, postpones the captain's idle exit. Warns if
/// the inventory in use belongs to another fleet.
pub fn open(ctx: &mut CliContext<'_>) -> CliResult<OpenStore> {
    let opened = open_store(ctx)?;
    if let Some(mismatch) = wrong_fleet::detect(ctx, &opened)? {
        ctx.warn(mismatch)?;
    }
    register_reader(ctx, opened)
}

/// Records that a client is active, and warns if the observations are on another host.
fn register_reader(ctx: &mut CliContext<'_>, opened: OpenStore) -> CliResult<OpenStore> {
    if let Err(error) = pooldeck_client::require_observations(&*opened.store) {
        ctx.warn(error)?;
    }
    if ctx.global.read_only {
        return Ok(opened);
    }

    // All commands share one record, because none of them removes it on exit.
    match pooldeck_client::write_reader_heartbeat(&*opened.store, "command", Some(ctx.now())) {
        // Inspecting the fleet must work on a full disk and without write permission.
        Ok(()) | Err(StoreError::Full { .. } | StoreError::ReadOnly) => Ok(opened),
        Err(error) => Err(error.into()),
    }
}

/// Returns a client for `--api`, if that is set.
pub fn api(ctx: &CliContext<'_>) -> CliResult<Option<ApiClient>> {
    let client = ctx.global.api.as_deref().map(ApiClient::from_env);
    client.transpose().map_err(CliError::Usage)
}

/// Fails under `--api`.
pub fn require_local(ctx: &CliContext<'_>) -> CliResult<()> {
    if ctx.global.api.is_some() {
        return Err(CliError::usage(
            "this command does not work through the API",
            "run it on the captain's host, without `--api` and POOLDECK_API",
        ));
    }
    Ok(())
}

/// Returns the location that `--store` or the defaults select.
pub(super) fn location(ctx: &CliContext<'_>) -> Result<StoreLocation, StoreError> {
    StoreLocation::resolve(ctx.global.store.as_deref(), &DefaultLocations::detect()?)
}

/// Upgrades the store if it exists and an earlier release wrote it.
pub fn upgrade_store(ctx: &mut CliContext<'_>) -> CliResult<()> {
    if let Some(store) = location(ctx)?.open_for_upgrade(OpenMode::Existing)?
        && store.format()? < FORMAT
    {
        let upgrade = Upgrade::prepare(&*store)?;
        let backup = upgrade.apply(&*store)?;
        let backup = backup.display();
        ctx.note(format!(
            "upgraded the store to format {FORMAT}; its backup is {backup}"
        ))?;
        for note in upgrade.notes {
            ctx.note(note)?;
        }
    }
    Ok(())
}

/// Opens the store for a captain or a recovery. No other command creates an etcd store.
pub fn open_or_create(ctx: &mut CliContext<'_>) -> CliResult<OpenStore> {
    if !uses_etcd(ctx) {
        return open(ctx);
    }

    let location = location(ctx)?;
    if location
        .open_as(OpenMode::Create)?
        .is_some_and(|store| matches!(store.revision(), Ok(0)))
    {
        ctx.note(format!(
            "created a new store at {}",
            location.display_name()
        ))?;
    }
    Ok(OpenStore::writable(location)?)
}

/// Returns whether the store is in etcd. Such a store is served only by permanent captains.
fn uses_etcd(ctx: &CliContext<'_>) -> bool {
    ctx.global
        .store
        .as_ref()
        .is_some_and(|url| url.starts_with(etcd_url::SCHEME))
}

/// Like [`open`], but fails under `--read-only` or with the inventory of another fleet.
pub(super) fn open_writable(ctx: &mut CliContext<'_>) -> CliResult<OpenStore> {
    ctx.require_writable()?;
    let opened = open_store(ctx)?;
    wrong_fleet::refuse(ctx, &opened)?;
    register_reader(ctx, opened)
}

/// Opens the store for a command that connects to servers itself.
///
/// Fails for a demo, whose simulated addresses might belong to real machines.
pub(super) fn open_for_ssh(ctx: &mut CliContext<'_>) -> CliResult<OpenStore> {
    require_local(ctx)?;
    let opened = open_writable(ctx)?;
    if opened.is_demo()? {
        return Err(CliError::failed(
            ErrorKind::FailedPrecondition,
            "this command needs real servers, but the store belongs to a demo",
            "`tests/lab/try` creates real servers on one machine",
        ));
    }

    load_ssh_options(ctx, &opened.snapshot()?.fleet)?;
    Ok(opened)
}

/// Returns whether `access` needs SSH options or a sudo password that this process has not loaded.
fn is_incomplete(access: &SshAccess) -> bool {
    access.option_arguments(None).is_err()
        || (access.sudo_password && SudoPassword::of(access).is_err())
}

/// Reads the operator's inventory if `fleet` has SSH options or sudo passwords, which are not kept in the store.
pub(super) fn load_ssh_options(ctx: &mut CliContext<'_>, fleet: &Fleet) -> CliResult<()> {
    let mut servers = fleet.servers.values();
    if !servers.any(|server| is_incomplete(&server.access)) {
        return Ok(());
    }

    // Reading the inventory makes them available to this process. An error is not fatal: the
    // servers that this command needs may have no such options.
    if let Err(CliError::Inventory(errors)) = inventory(ctx) {
        ctx.warn_all(&errors)?;
    }
    Ok(())
}

/// Opens the store and, unless `--read-only` is set, waits for a captain and current observations.
pub(super) fn open_for_planning(ctx: &mut CliContext<'_>) -> CliResult<OpenStore> {
    let opened = open(ctx)?;
    current_state(ctx, &opened)?;
    Ok(opened)
}

/// Reads the store, after the same wait as [`open_for_planning`].
pub(super) fn current_state(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
) -> CliResult<SnapshotReader> {
    if ctx.global.read_only {
        return Ok(SnapshotReader::new(&*opened.store)?);
    }
    let started = ensure_captain(ctx, opened)?;
    Ok(await_observations(ctx, opened, started)?)
}

/// Waits for current observations, and says what is missing if that takes long.
pub(super) fn await_observations(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    started: Option<Timestamp>,
) -> Result<SnapshotReader, StoreError> {
    let mut notice = WaitNotice::new();
    pooldeck_client::await_observations(&*opened.store, started, |missing| {
        notice.print(ctx, missing);
    })
}

/// Prints what a command is waiting for, after a delay and then at intervals.
struct WaitNotice {
    due: Instant,
}

impl WaitNotice {
    const DELAY: Duration = Duration::from_secs(3);
    const INTERVAL: Duration = Duration::from_secs(10);

    fn new() -> Self {
        Self {
            due: Instant::now() + Self::DELAY,
        }
    }

    fn print(&mut self, ctx: &mut CliContext<'_>, subject: &str) {
        if self.due <= Instant::now() {
            self.due = Instant::now() + Self::INTERVAL;
            // A closed stderr must not abort the command.
            ctx.note(format!("waiting for {subject}")).ok();
        }
    }
}

/// Opens the store, with a launcher if a captain may be started.
///
/// Writes nothing to an existing store, so that the first frame is not delayed. Returns `None` if
/// there is neither a store nor an inventory.
pub fn open_for_dashboard(
    ctx: &mut CliContext<'_>,
) -> CliResult<Option<(OpenStore, Option<CaptainLauncher>)>> {
    if ctx.global.api.is_none() && inventory_path(ctx).is_none() && !uses_etcd(ctx) {
        let url = ctx.global.store.as_deref();
        let location = StoreLocation::resolve_read_only(url, &DefaultLocations::detect()?)?;
        if !location.file().is_some_and(|file| file.exists()) {
            return Ok(None);
        }
    }

    let opened = open_store(ctx)?;
    if !ctx.global.read_only {
        wrong_fleet::refuse(ctx, &opened)?;
    } else if let Some(mismatch) = wrong_fleet::detect(ctx, &opened)? {
        ctx.warn(mismatch)?;
    }
    pooldeck_client::require_observations(&*opened.store)?;

    if !can_start_captain(ctx) || !wrong_fleet::may_start_captain(ctx, &opened)? {
        return Ok(Some((opened, None)));
    }

    let launcher = launcher(ctx, &opened)?;
    if !pooldeck_client::has_captain(&*opened.store)? {
        let log = launcher.log().display();
        ctx.note(format!(
            "starting a captain; it exits when idle (log: {log})"
        ))?;
    }
    Ok(Some((opened, Some(launcher))))
}

/// Returns whether there is an inventory or a store to open.
pub(super) fn has_fleet(ctx: &CliContext<'_>) -> bool {
    let url = ctx.global.store.as_deref();
    let location =
        DefaultLocations::detect().and_then(|defaults| StoreLocation::resolve(url, &defaults));
    let is_new = location.is_ok_and(|location| location.file().is_some_and(|file| !file.exists()));
    ctx.global.api.is_some() || !is_new || inventory_path(ctx).is_some()
}

/// Opens the store that the flags select. Creates a missing SQLite file only if there is an
/// inventory.
fn open_store(ctx: &mut CliContext<'_>) -> CliResult<OpenStore> {
    if let Some(urls) = &ctx.global.api {
        return Ok(OpenStore::remote(urls)?);
    }
    let url = ctx.global.store.as_deref();
    if ctx.global.read_only {
        return Ok(OpenStore::read_only(url)?);
    }

    let location = location(ctx)?;
    // An empty store looks like a lost fleet, so never create one needlessly or silently.
    let new_file = location.file().filter(|file| !file.exists());
    if new_file.is_some() && inventory_path(ctx).is_none() {
        return Err(no_inventory());
    }

    let opened = OpenStore::writable(location)?;
    if let Some(file) = new_file {
        ctx.note(format!("created a new store at {}", file.display()))?;
    }
    Ok(opened)
}

/// Returns the fleet's status, starting a captain to refresh it if possible.
///
/// Without a captain, returns the stored status with a warning.
pub(super) fn status(ctx: &mut CliContext<'_>) -> CliResult<FleetStatus> {
    let opened = open(ctx)?;

    if can_start_captain(ctx) && wrong_fleet::may_start_captain(ctx, &opened)? {
        match ensure_captain(ctx, &opened) {
            Ok(None) => (),
            Ok(started) => {
                await_observations(ctx, &opened, started)?;
            }
            // An earlier captain has loaded the inventory, so there is a stored status to show.
            Err(CliError::Failed(error)) if opened.snapshot()?.inventory.loaded_at.is_some() => {
                ctx.warn(error)?;
            }
            Err(error) => return Err(error),
        }
    }
    if !pooldeck_client::has_captain(&*opened.store)? {
        ctx.warn("no captain is running; this information may be out of date")?;
    }

    let status = opened.status()?;
    let inventory = &status.snapshot.inventory;
    if let Some(error) = inventory.blocking_error() {
        if inventory.loaded_at.is_none() {
            return Err(CliError::Usage(error));
        }
        ctx.warn(error)?;
        ctx.note("showing the servers of the last valid inventory")?;
    }
    Ok(status)
}

/// Returns the absolute path of the inventory, if one is configured or at a default location.
/// A local inventory says nothing about the fleet behind `--api`.
pub fn inventory_path(ctx: &CliContext<'_>) -> Option<PathBuf> {
    if ctx.global.api.is_some() {
        return None;
    }
    let cwd = env::current_dir().unwrap_or_default();
    inventory::find(
        ctx.global.inventory.as_deref(),
        &Environment::current(),
        &cwd,
    )
    .map(|path| cwd.join(path))
}

/// Returns the errors in the inventory's files, or none if the captain reads a different inventory.
pub(super) fn inventory_errors(ctx: &CliContext<'_>, status: &FleetStatus) -> Vec<Diagnostic> {
    let loaded = &status.snapshot.inventory;
    let is_same = inventory_path(ctx).is_some_and(|path| {
        loaded.loaded_at.is_none() || loaded.path == path.display().to_string()
    });
    match inventory(ctx) {
        Err(CliError::Inventory(errors)) if is_same => errors,
        _ => Vec::new(),
    }
}

/// Reads the operator's inventory. Fails under `--api`.
pub(super) fn inventory(ctx: &CliContext<'_>) -> CliResult<Inventory> {
    require_local(ctx)?;
    let mut path = inventory_path(ctx).ok_or_else(no_inventory)?;

    // Prefer a relative path, because it appears in every error message.
    if let Ok(cwd) = env::current_dir()
        && let Ok(relative) = path.strip_prefix(cwd)
        && !relative.as_os_str().is_empty()
    {
        path = relative.to_owned();
    }

    inventory::read_in(&path, &Environment::current())
        .map_err(|errors| CliError::Inventory(errors.into_iter().map(Into::into).collect()))
}

pub fn no_inventory() -> CliError {
    CliError::Usage(
        Diagnostic::new(ErrorKind::NotFound, "no inventory found")
            .with_cause("POOLDECK_INVENTORY is unset, no ansible.cfg sets `inventory`, and ./inventory and ~/.config/pooldeck/inventory do not exist")
            .with_hint("create one with `pooldeck init HOST...`, pass an Ansible inventory with `--inventory PATH`, or try `pooldeck demo`"),
    )
}

fn can_start_captain(ctx: &CliContext<'_>) -> bool {
    !ctx.global.read_only && !uses_etcd(ctx) && inventory_path(ctx).is_some()
}

fn launcher(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<CaptainLauncher> {
    let inventory = inventory_path(ctx).ok_or_else(no_inventory)?;
    CaptainLauncher::new(opened, inventory).map_err(CliError::Usage)
}

/// Starts a captain if none is running, and returns the time at which it did so.
pub(super) fn ensure_captain(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
) -> CliResult<Option<Timestamp>> {
    if pooldeck_client::has_captain(&*opened.store)? {
        return Ok(None);
    }
    if uses_etcd(ctx) {
        return Err(CliError::failed(
            ErrorKind::Unavailable,
            "no captain is active",
            "a standby takes over within 15 s; if `pooldeck store status` lists none, start the captain's service",
        ));
    }

    ctx.require_writable()?;
    // The new captain would replace the fleet's servers with those of this inventory.
    wrong_fleet::refuse(ctx, opened)?;

    let started = ctx.now();
    let launcher = launcher(ctx, opened)?;
    let child = launcher.spawn()?;
    let pid = child.id();
    let log = launcher.log().display();
    ctx.note(format!(
        "started a captain, process {pid}; it exits when idle (log: {log})"
    ))?;
    launcher.await_lease(child)?;
    Ok(Some(started))
}

/// Starts a captain if the flags allow it. Returns whether one is running.
pub(super) fn try_ensure_captain(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult<bool> {
    if can_start_captain(ctx) {
        ensure_captain(ctx, opened)?;
        return Ok(true);
    }
    Ok(pooldeck_client::has_captain(&*opened.store)?)
}

/// The result of a command that the captain accepted.
#[derive(strum::Display)]
pub(super) enum Accepted {
    #[strum(to_string = "run {0} accepted")]
    Run(RunId),
    /// The command is complete; the captain's message.
    #[strum(to_string = "{0}")]
    Done(String),
}

/// Submits a command and waits for its result. A rejection is an error.
pub(super) fn submit_for_result(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    submission: impl Into<Submission>,
) -> CliResult<CommandResult> {
    ctx.require_writable()?;
    let submission = submission.into();

    // These are harmless to another fleet, and a pause or a stop may be urgent.
    if !matches!(
        submission.kind,
        CommandKind::Check(_)
            | CommandKind::Refresh(_)
            | CommandKind::CheckSources(_)
            | CommandKind::Pause(_)
            | CommandKind::PauseAfterServer(_)
            | CommandKind::Stop { .. }
    ) {
        wrong_fleet::refuse(ctx, opened)?;
    }

    let subject = wait_subject(&submission.kind);
    let mut notice = WaitNotice::new();
    let result = pooldeck_client::submit(&*opened.store, &actor(), submission, || {
        notice.print(ctx, subject);
        ensure_captain(ctx, opened).map(drop)
    })?;

    match result {
        CommandResult::Rejected(error) => Err(error.into()),
        result => Ok(result),
    }
}

/// Returns the words after "waiting for" in the notice about a slow command.
fn wait_subject(kind: &CommandKind) -> &'static str {
    match kind {
        CommandKind::Refresh(stale) if !stale.workloads_on.is_empty() => {
            "the checks of the affected workloads"
        }
        CommandKind::Check(_) | CommandKind::Refresh(_) => "probes and preflight checks",
        CommandKind::CheckSources(_) | CommandKind::RetrySudo(_) => {
            "preflight checks, repositories and registries"
        }
        CommandKind::Confirm(_) | CommandKind::Resume(_) => {
            "the captain to check the servers and the Kubernetes API again"
        }
        CommandKind::CheckPackages(_) => "the members to read their package lists",
        CommandKind::Power { .. } => "the BMC",
        CommandKind::ReadBackups(_) => "the captain to read the backups",
        CommandKind::CollectLogs(_) => "the captain to collect the logs",
        _ => "the captain",
    }
}

/// Like [`submit_for_result`], for a command that returns no data.
pub(super) fn submit(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    submission: impl Into<Submission>,
) -> CliResult<Accepted> {
    match submit_for_result(ctx, opened, submission)? {
        CommandResult::Run(id) => Ok(Accepted::Run(id)),
        CommandResult::Done(message) => Ok(Accepted::Done(message)),
        _ => Err(unexpected_result()),
    }
}

pub(super) fn unexpected_result() -> CliError {
    Diagnostic::new(ErrorKind::Internal, "unexpected response from the captain").into()
}
