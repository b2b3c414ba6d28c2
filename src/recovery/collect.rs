//! Collects recovery data from the servers: probes, claims, the latest store backup and each
//! control plane's description of its cluster.
//!
//! Collection is read-only and starts no units.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::OpenOptionsExt,
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use secrecy::ExposeSecret;
use tokio::time::timeout;

use super::{
    ClusterDescription, Evidence, FetchedBackup, HostEvidence, HostHistory, highest_epoch,
    select_fleet,
};
use crate::{
    model::{
        Epoch, FleetId, MachineId, PoolName, Role, RunId, Script, ScriptVerb, Server, ServerName,
        script::exit,
    },
    plan::{RunsOn, script::RunEnv},
    ssh::{Transport, probe},
    store::{Store, snapshot::Snapshot, sqlite::SqliteStore},
};

const MAX_CONCURRENT_HOSTS: usize = 64;
/// A server that connects but hangs counts as unreachable.
const HOST_TIMEOUT: Duration = Duration::from_secs(15);
/// Small enough that a base64-encoded chunk fits the transport's output limit.
const CHUNK_BYTES: usize = 512 << 10;

/// Queries every listed server. `named` selects the fleet when the claims mention several.
///
/// # Errors
/// If no single fleet can be identified.
pub async fn collect_evidence<T: Transport>(
    transport: &T,
    listed: &BTreeMap<ServerName, Server>,
    named: Option<&str>,
    now: impl Fn() -> Timestamp + Sync,
) -> Result<Evidence, String> {
    let servers = query_hosts(transport, listed.values().cloned().collect(), &now).await;
    let fleet = select_fleet(&servers, named)?;
    let mut found = Evidence {
        at: now(),
        fleet,
        servers,
        backup: None,
        rejected_backups: Vec::new(),
        clusters: BTreeMap::new(),
    };
    load_latest_backup(transport, &mut found).await;
    let unlisted = unlisted_claimed_servers(&found);
    found
        .servers
        .extend(query_hosts(transport, unlisted, &now).await);
    found.clusters = describe_pools(transport, &found).await;
    found.at = now();
    Ok(found)
}

async fn query_hosts<T: Transport>(
    transport: &T,
    servers: Vec<Server>,
    now: &(impl Fn() -> Timestamp + Sync),
) -> BTreeMap<ServerName, HostEvidence> {
    let queries = servers.into_iter().map(|server| async move {
        let evidence = query_host(transport, server, now).await;
        (evidence.server.name.clone(), evidence)
    });
    stream::iter(queries)
        .buffer_unordered(MAX_CONCURRENT_HOSTS)
        .collect()
        .await
}

async fn query_host<T: Transport>(
    transport: &T,
    server: Server,
    now: &(impl Fn() -> Timestamp + Sync),
) -> HostEvidence {
    let mut host_state = HostHistory::default();
    let facts = async {
        let probed = timeout(HOST_TIMEOUT, transport.probe(&server)).await;
        let text = probed.map_err(|_| "it did not answer in time".to_owned())?;
        let text = text.map_err(|error| error.to_string())?.text;
        let (facts, _) = probe::parse(&text, now()).map_err(|error| error.to_string())?;
        let script = read_only_script(
            "witness",
            ScriptVerb::Check,
            &server,
            None,
            facts.machine.as_ref(),
        );
        match transport.check(&server, &script).await {
            Ok(result) if result.code == exit::OK => {
                host_state = HostHistory::parse(&result.output)
            }
            // Without a claim the server is not ours, so a lack of root access does not matter.
            _ if facts.claim.is_none() => (),
            Ok(result) => return Err(result.output),
            Err(error) => return Err(error.to_string()),
        }
        Ok(facts)
    };
    let facts = facts.await;
    HostEvidence {
        server,
        facts,
        history: host_state,
    }
}

/// Loads the latest readable backup and records an error for each unreadable one.
async fn load_latest_backup<T: Transport>(transport: &T, found: &mut Evidence) {
    let backups = found.servers.values().filter_map(|it| {
        let (fleet, revision) = it.history.backup.as_ref()?;
        (*fleet == found.fleet.0).then(|| (*revision, it.clone()))
    });
    let mut backups: Vec<(u64, HostEvidence)> = backups.collect();
    backups.sort_by_key(|(revision, it)| (std::cmp::Reverse(*revision), it.server.name.clone()));
    for (revision, it) in backups {
        let backup = match download_backup(transport, found, &it).await {
            Ok(bytes) => open_backup(&bytes, &found.fleet),
            Err(reason) => Err(reason),
        };
        match backup {
            Ok((snapshot, facts)) => {
                found.backup = Some(FetchedBackup {
                    server: it.server.name,
                    revision,
                    snapshot,
                    records: facts,
                });
                return;
            }
            Err(reason) => found.rejected_backups.push((it.server.name, reason)),
        }
    }
}

/// Downloads a backup in chunks. Fails if it is replaced during the download.
async fn download_backup<T: Transport>(
    transport: &T,
    found: &Evidence,
    it: &HostEvidence,
) -> Result<Vec<u8>, String> {
    let mut bytes: Vec<u8> = Vec::new();
    let mut header = None;
    loop {
        let identity = Some((&found.fleet, highest_epoch(found), None));
        let script = read_only_script(
            "fetch-copy",
            ScriptVerb::Fetch,
            &it.server,
            identity,
            it.machine(),
        )
        .with("POOLDECK_FROM", &bytes.len())
        .with("POOLDECK_COUNT", &CHUNK_BYTES);
        let page = transport.fetch(&it.server, &script).await;
        let page = page.map_err(|error| error.to_string())?;
        let (first, rest) = page.expose_secret().split_once('\n').unwrap_or_default();
        if header.get_or_insert_with(|| first.to_owned()) != first {
            return Err("another copy took its place while it was read".to_owned());
        }
        let size = first.split_whitespace().nth(2);
        let size: usize = size
            .and_then(|it| it.parse().ok())
            .ok_or("it has no size")?;
        let chunk = STANDARD.decode(rest.trim());
        let chunk = chunk.map_err(|error| format!("it is no base64: {error}"))?;
        if chunk.is_empty() && bytes.len() < size {
            return Err("it ends too early".to_owned());
        }
        bytes.extend(chunk);
        if size <= bytes.len() {
            return Ok(bytes);
        }
    }
}

/// Opens a backup as a temporary SQLite store and returns its snapshot and raw records.
fn open_backup(
    bytes: &[u8],
    fleet: &FleetId,
) -> Result<(Snapshot, BTreeMap<String, String>), String> {
    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let file = directory.path().join("copy.db");
    let mut options = fs::OpenOptions::new();
    let created = options.create_new(true).write(true).mode(0o600).open(&file);
    created
        .and_then(|mut created| std::io::Write::write_all(&mut created, bytes))
        .map_err(|error| error.to_string())?;
    let all = || {
        let store = SqliteStore::open(&file)?;
        Ok((Snapshot::read(&store)?, store.list("")?))
    };
    let read: Result<_, crate::store::StoreError> = all();
    let (snapshot, all) = read.map_err(|error| error.to_string())?;
    if snapshot.fleet.id != *fleet {
        return Err(format!("it is a copy of fleet {}", snapshot.fleet.id));
    }
    let facts = all.into_iter().map(|(key, it)| (key, it.value));
    Ok((snapshot, facts.collect()))
}

/// Servers that are claimed in the backup but missing from the inventory, at their last known
/// address.
fn unlisted_claimed_servers(found: &Evidence) -> Vec<Server> {
    let Some(backup) = &found.backup else {
        return Vec::new();
    };
    let fleet = &backup.snapshot.fleet;
    let members = fleet.pools.values().flat_map(|pool| pool.members.keys());
    let claimed = members
        .chain(fleet.pending_cleanups.keys())
        .chain(fleet.busy.keys());
    let missing: BTreeSet<&ServerName> = claimed
        .filter(|name| !found.servers.contains_key(*name))
        .collect();
    let servers = missing
        .into_iter()
        .filter_map(|name| fleet.servers.get(name));
    servers.cloned().collect()
}

/// Asks each server claimed as a control plane to describe its pool.
async fn describe_pools<T: Transport>(
    transport: &T,
    found: &Evidence,
) -> BTreeMap<ServerName, Result<ClusterDescription, String>> {
    let mut control_planes: Vec<(HostEvidence, PoolName)> = Vec::new();
    for it in found.servers.values() {
        let claim = it.claim().filter(|claim| claim.belongs_to(&found.fleet));
        let Some(claim) = claim.filter(|claim| claim.role == Role::ControlPlane.as_str()) else {
            continue;
        };
        if let Ok(pool) = claim.pool.parse() {
            control_planes.push((it.clone(), pool));
        }
    }
    let identity = (found.fleet.clone(), highest_epoch(found));
    let queries = control_planes.into_iter().map(|(it, pool)| {
        let identity = identity.clone();
        async move {
            let describe_pools = describe_pool(transport, &identity, &it, &pool).await;
            (it.server.name, describe_pools)
        }
    });
    stream::iter(queries)
        .buffer_unordered(MAX_CONCURRENT_HOSTS)
        .collect()
        .await
}

async fn describe_pool<T: Transport>(
    transport: &T,
    (fleet, epoch): &(FleetId, Epoch),
    it: &HostEvidence,
    pool: &PoolName,
) -> Result<ClusterDescription, String> {
    let identity = Some((fleet, *epoch, Some(pool)));
    let script = read_only_script(
        "describe-pool",
        ScriptVerb::Fetch,
        &it.server,
        identity,
        it.machine(),
    );
    let output = timeout(HOST_TIMEOUT * 3, transport.fetch(&it.server, &script)).await;
    match output {
        Ok(Ok(output)) => ClusterDescription::parse(output.expose_secret(), pool),
        Ok(Err(error)) => Err(error.summary()),
        Err(_) => Err("it did not answer in time".to_owned()),
    }
}

/// Builds a read-only script. The fleet ID and epoch let it pass the fence without raising it.
fn read_only_script(
    name: &'static str,
    verb: ScriptVerb,
    server: &Server,
    identity: Option<(&FleetId, Epoch, Option<&PoolName>)>,
    machine: Option<&MachineId>,
) -> Script {
    let no_fleet = FleetId(String::new());
    let (fleet, epoch, pool) = identity.unwrap_or((&no_fleet, Epoch(0), None));
    let env = RunEnv {
        epoch,
        ..RunEnv::new(fleet.clone(), RunId(0), pool.cloned())
    };
    let script = env
        .script(name, verb, &server.name, RunsOn::ControlPlane)
        .with("POOLDECK_STEP", &name);
    match machine {
        Some(machine) => script.with("POOLDECK_HOST_MACHINE", machine),
        None => script,
    }
}
