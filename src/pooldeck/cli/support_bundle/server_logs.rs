//! Selects the servers whose logs go into a support bundle, and collects them as `pool logs` does.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
};

use flate2::read::GzDecoder;
use jiff::Timestamp;
use pooldeck_captain::services::logs::Collection;
use pooldeck_client::OpenStore;
use pooldeck_external::ssh::openssh::{OpenSsh, SshOptions};
use pooldeck_model::{
    ErrorKind, PoolName, Role, ServerName,
    cluster::logs::{LogManifest, LogRequest},
    text::plural::count,
};
use pooldeck_state::{
    run::Outcome,
    store::{
        Store,
        actor::actor,
        command::{CommandKind, CommandResult},
    },
};
use pooldeck_status::{AlertTarget, FleetStatus, progress::RunProgress};

use super::{Bundle, MAX_LOG_BYTES, SupportBundleArgs, recent_runs};
use crate::cli::{CliContext, CliError, CliResult, session};

/// How many servers' logs are collected, besides those that the operator names.
const MAX_SERVERS: usize = 24;

fn is_managed(status: &FleetStatus, name: &ServerName) -> bool {
    let fleet = &status.snapshot.fleet;
    let server = fleet.servers.get(name);
    fleet.pool_of(name).is_some() || server.is_some_and(|server| server.enabled)
}

/// Checks that pooldeck may read the logs of each named server, which must be enabled in the
/// inventory or be a pool member.
pub fn require_managed(status: &FleetStatus, names: &[ServerName]) -> CliResult<()> {
    match names.iter().find(|name| !is_managed(status, name)) {
        None => Ok(()),
        Some(name) if status.server(name).is_none() => Err(CliError::not_found("server", name)),
        Some(name) => Err(CliError::usage(
            format!("{name} is not enabled for pooldeck"),
            "remove it from `--server`",
        )),
    }
}

/// Returns the servers whose logs are collected: those that the operator named, that failed in a run or
/// have an alert, then control planes, then workers.
fn select_servers(
    status: &FleetStatus,
    args: &SupportBundleArgs,
    now: Timestamp,
) -> BTreeSet<ServerName> {
    let failed = recent_runs(status)
        .filter(|run| run.outcome != Some(Outcome::Succeeded))
        .filter(|run| run.is_open() || now.duration_since(run.last_event_at) <= args.since)
        .flat_map(|run| RunProgress::new(run, now).servers)
        .filter(|server| server.error.is_some())
        .map(|server| server.name);

    let alerting = status
        .alerts
        .iter()
        .filter_map(|alert| match &alert.target {
            AlertTarget::Server(name) => Some(name.clone()),
            _ => None,
        });

    let members = [Role::ControlPlane, Role::Worker]
        .into_iter()
        .flat_map(|role| {
            let rows = status
                .servers
                .iter()
                .filter(move |row| row.role == Some(role));
            rows.map(|row| row.name.clone())
        });

    let mut selected = BTreeSet::new();
    for name in failed
        .chain(alerting)
        .chain(members)
        .filter(|name| is_managed(status, name))
    {
        if selected.len() < MAX_SERVERS {
            selected.insert(name);
        }
    }

    // The named servers do not count towards the limit.
    selected.extend(args.servers.iter().cloned());
    selected
}

pub fn log_request(
    pool: Option<PoolName>,
    servers: Vec<ServerName>,
    args: &SupportBundleArgs,
) -> LogRequest {
    LogRequest {
        pool,
        since: args.since,
        limit_bytes: MAX_LOG_BYTES,
        servers,
        recipient: None,
    }
}

/// Adds the logs of each pool's servers, and of the servers outside pools.
pub fn add_server_logs(
    ctx: &mut CliContext<'_>,
    bundle: &mut Bundle,
    opened: &OpenStore,
    status: &FleetStatus,
    args: &SupportBundleArgs,
) -> CliResult<()> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for name in select_servers(status, args, ctx.now()) {
        let pool = status.snapshot.fleet.pool_of(&name);
        groups
            .entry(pool.map(|pool| pool.name.clone()))
            .or_default()
            .push(name);
    }

    for (pool, servers) in groups {
        let directory = pool.as_ref().map_or("logs/spares".to_owned(), |pool| {
            format!("logs/pools/{pool}")
        });
        ctx.note(format!(
            "collecting the logs of {} into {directory}",
            count(servers.len(), "server")
        ))?;

        let request = log_request(pool, servers, args);
        let collected = collect(ctx, opened, status, &request);

        match collected.and_then(|(manifest, archive)| Ok((manifest, unpack(&archive)?))) {
            Ok((manifest, files)) => {
                for (path, text) in files {
                    bundle.files.insert(format!("{directory}/{path}"), text);
                }
                for missing in manifest.missing {
                    bundle.add_missing(missing.subject(), missing.error.into());
                }
            }
            Err(error) => bundle.add_missing(directory, error),
        }
    }
    Ok(())
}

/// Returns the manifest and the archive of the requested logs, from the captain or else over SSH.
fn collect(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    status: &FleetStatus,
    request: &LogRequest,
) -> CliResult<(LogManifest, Vec<u8>)> {
    let error = match collect_through_captain(ctx, request) {
        Ok(collected) => return Ok(collected),
        Err(error) => error,
    };

    // An API client never connects to servers, and a demo's addresses might belong to real machines.
    if ctx.global.api.is_some() || opened.is_demo()? {
        return Err(error);
    }
    collect_directly(status, request, ctx.now())
}

fn require_captain(store: &dyn Store) -> CliResult<()> {
    if pooldeck_client::has_captain(store)? {
        return Ok(());
    }

    let hint = "start the captain, or run this command on its host";
    Err(CliError::failed(
        ErrorKind::Unavailable,
        "no captain is running",
        hint,
    ))
}

/// Asks a running captain, which may be the only user with SSH access to the servers.
fn collect_through_captain(
    ctx: &mut CliContext<'_>,
    request: &LogRequest,
) -> CliResult<(LogManifest, Vec<u8>)> {
    let store = session::open_writable(ctx)?.store;
    require_captain(&*store)?;
    pooldeck_client::require_observations(&*store)?;

    let command = CommandKind::CollectLogs(request.clone());
    match pooldeck_client::submit(&*store, &actor(), command, || require_captain(&*store))? {
        CommandResult::Logs(key) => Ok(pooldeck_client::take_logs(&*store, &key)?),
        CommandResult::Rejected(error) => Err(error.into()),
        _ => Err(session::unexpected_result()),
    }
}

/// Reads the logs over this user's own SSH logins.
fn collect_directly(
    status: &FleetStatus,
    request: &LogRequest,
    now: Timestamp,
) -> CliResult<(LogManifest, Vec<u8>)> {
    let snapshot = &status.snapshot;
    let epoch = snapshot.lease.as_ref().map(|lease| lease.epoch);
    let collection = Collection::new(&snapshot.fleet, epoch.unwrap_or_default(), request, now)?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let transport = OpenSsh::new(SshOptions::from_env())?;
        Ok(collection.run(&transport).await?)
    })
}

/// Returns the files of a log archive, by their paths within its directory.
fn unpack(archive: &[u8]) -> io::Result<Vec<(String, String)>> {
    let mut files = Vec::new();
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let mut entry = entry?;
        let path: PathBuf = entry.path()?.components().skip(1).collect();
        files.push((path.display().to_string(), io::read_to_string(&mut entry)?));
    }
    Ok(files)
}
