//! Collects recovery data from the servers: probes, claims, each pool's state backup and each
//! control plane's description of its cluster.
//!
//! Collection is read-only and starts no units.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::{StreamExt, stream};
use jiff::Timestamp;
use pooldeck_external::ssh::{Transport, TransportError, probe};
use pooldeck_model::{
    Diagnostic, Facts, FleetId, MachineId, PoolName, RunId, Script, ScriptVerb, Server, ServerName,
    script::{exit, script_output},
    text::json_bytes,
};
use pooldeck_planner::{plan::script::RunEnv, steps::RunsOn};
use secrecy::ExposeSecret;
use tokio::time::timeout;

use super::{
    BackupFile,
    backup::MAX_BACKUP_BYTES,
    evidence::{
        ClaimedHost, ClusterDescription, Evidence, FetchedBackup, HostEvidence, HostHistory,
        select_fleet,
    },
};

const MAX_CONCURRENT_HOSTS: usize = 64;

/// A server that connects but hangs counts as unreachable.
const HOST_TIMEOUT: Duration = Duration::from_secs(15);

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(45);

/// Small enough that a base64-encoded chunk fits the transport's output limit.
const CHUNK_BYTES: usize = 512 << 10;

/// Queries every server of the inventory, and no others. `fleet_prefix` selects the fleet when the
/// claims name several.
///
/// # Errors
/// Fails if no single fleet can be identified.
pub async fn collect_evidence(
    transport: &dyn Transport,
    inventory: &BTreeMap<ServerName, Server>,
    fleet_prefix: Option<&str>,
    use_backup: bool,
    now: impl Fn() -> Timestamp + Sync,
) -> Result<Evidence, Diagnostic> {
    let now = &now;
    let mut queries = Vec::new();
    for (name, server) in inventory {
        queries.push(async move {
            let (facts, history) = match query_host(transport, server, now).await {
                Ok((facts, history)) => (Ok(facts), history),
                Err(error) => (Err(error), HostHistory::default()),
            };
            let host = HostEvidence {
                server: server.clone(),
                facts,
                history,
            };
            (name.clone(), host)
        });
    }
    let servers = stream::iter(queries)
        .buffer_unordered(MAX_CONCURRENT_HOSTS)
        .collect()
        .await;

    let mut evidence = Evidence {
        at: now(),
        fleet: select_fleet(&servers, fleet_prefix)?,
        servers,
        backups: BTreeMap::new(),
        rejected_backups: Vec::new(),
        clusters: BTreeMap::new(),
    };

    // The clusters come first, because they decide whose backups are accepted.
    evidence.clusters = describe_pools(transport, &evidence).await;
    if use_backup {
        load_backups(transport, &mut evidence).await;
    }

    evidence.at = now();
    Ok(evidence)
}

/// Reads a host's facts and its history of steps. An error makes it count as unreachable.
async fn query_host(
    transport: &dyn Transport,
    server: &Server,
    now: &(impl Fn() -> Timestamp + Sync),
) -> Result<(Facts, HostHistory), String> {
    let facts = probe_host(transport, server, now).await?;

    // The fleet is not known yet. A check does not need it.
    let env = RunEnv::new(FleetId(String::new()), RunId(0), None);
    let script = read_only_script(
        &env,
        "host-history",
        ScriptVerb::Check,
        server,
        facts.machine.as_ref(),
    );
    let history = match within(SCRIPT_TIMEOUT, transport.check(server, &script)).await {
        Ok(result) if result.code == exit::OK => HostHistory::parse(&result.output),
        // Without a claim the server is not ours, so a lack of root access does not matter.
        _ if facts.claim.is_none() => HostHistory::default(),
        Ok(result) => return Err(script_output::diagnose(&result.output).summary()),
        Err(error) => return Err(error),
    };

    // A step of the lost captain may have ended since the first probe. The history would then
    // show no running unit, and those facts would lack what the step wrote, such as a claim.
    let current_facts = probe_host(transport, server, now).await?;
    Ok((current_facts, history))
}

async fn probe_host(
    transport: &dyn Transport,
    server: &Server,
    now: &(impl Fn() -> Timestamp + Sync),
) -> Result<Facts, String> {
    let output = within(HOST_TIMEOUT, transport.probe(server)).await?;
    let (facts, ..) = probe::parse(&output.text, now()).map_err(|error| error.to_string())?;
    Ok(facts)
}

/// Loads each pool's newest usable backup, and records why others were rejected.
async fn load_backups(transport: &dyn Transport, evidence: &mut Evidence) {
    let mut pools: BTreeMap<PoolName, Vec<ClaimedHost<'_>>> = BTreeMap::new();
    for host in evidence.claimed() {
        pools.entry(host.pool.clone()).or_default().push(host);
    }

    let mut queries = Vec::new();
    for hosts in pools.values() {
        queries.push(load_pool_backup(transport, evidence, hosts));
    }
    let results: Vec<_> = stream::iter(queries)
        .buffered(MAX_CONCURRENT_HOSTS)
        .collect()
        .await;

    for BackupSearch { accepted, rejected } in results {
        if let Some(backup) = accepted {
            let pool = backup.file.state.name.clone();
            evidence.backups.insert(pool, backup);
        }
        evidence.rejected_backups.extend(rejected);
    }
}

/// The result of looking for one pool's backup.
#[derive(Default)]
struct BackupSearch {
    accepted: Option<FetchedBackup>,
    /// The holders of newer backups, each with the reason for rejecting it.
    rejected: Vec<(ServerName, String)>,
}

/// Finds the newest usable backup on `hosts`, which are claimed for one pool.
///
/// A server of another pool can rewrite its own claim. A holder must therefore be a node of the
/// pool's cluster or, if that is unreachable, a member according to every backup of the pool.
async fn load_pool_backup(
    transport: &dyn Transport,
    evidence: &Evidence,
    hosts: &[ClaimedHost<'_>],
) -> BackupSearch {
    let clusters: Vec<&ClusterDescription> = hosts
        .iter()
        .filter_map(|claimed| {
            evidence
                .clusters
                .get(&claimed.host.server.name)?
                .as_ref()
                .ok()
        })
        .collect();

    let mut candidates = Vec::new();
    for host in hosts {
        let is_in_every_cluster = clusters
            .iter()
            .all(|cluster| cluster.node_of(host.machine).is_some());
        if is_in_every_cluster
            && let Some(revision) = evidence.own_counter(host.host.history.backup.as_ref())
        {
            candidates.push((revision, host));
        }
    }
    candidates.sort_by_key(|(revision, _)| Reverse(*revision));

    let mut search = BackupSearch::default();
    let mut loaded = Vec::new();
    for (revision, host) in candidates {
        let server = host.host.server.name.clone();
        let bytes = download_backup(transport, evidence, host.host).await;
        match bytes.and_then(|bytes| open_backup(&bytes, &evidence.fleet, &host.pool)) {
            Ok(file) => {
                let backup = FetchedBackup {
                    server,
                    revision,
                    file,
                };
                // The cluster has confirmed this holder, so older backups are not needed.
                if !clusters.is_empty() {
                    search.accepted = Some(backup);
                    return search;
                }
                loaded.push((host, backup));
            }
            Err(reason) if loaded.is_empty() => search.rejected.push((server, reason)),
            // A newer backup is readable, so this one is no loss.
            Err(_) => (),
        }
    }

    // Without a cluster, accept the newest backup whose holder is a member in all of them.
    for (host, backup) in &loaded {
        let contradicting = loaded
            .iter()
            .find(|(_, other)| !other.file.state.pool.members.contains_key(&host.name));
        let Some((_, other)) = contradicting else {
            search.accepted = Some(backup.clone());
            break;
        };

        let reason = format!(
            "not a member of pool {} according to the backup on {}",
            host.pool, other.server
        );
        search.rejected.push((backup.server.clone(), reason));
    }
    search
}

/// Downloads a backup in chunks. Each chunk is a `FLEET REVISION SIZE` line followed by base64.
async fn download_backup(
    transport: &dyn Transport,
    evidence: &Evidence,
    host: &HostEvidence,
) -> Result<Vec<u8>, String> {
    let env = fleet_env(evidence, None);
    let mut bytes: Vec<u8> = Vec::new();
    let mut first_header = None;

    loop {
        let script = read_only_script(
            &env,
            "fetch-state",
            ScriptVerb::Fetch,
            &host.server,
            host.machine(),
        )
        .with("POOLDECK_FROM", &bytes.len())
        .with("POOLDECK_COUNT", &CHUNK_BYTES);
        let output = within(SCRIPT_TIMEOUT, transport.fetch(&host.server, &script)).await?;

        // The previous captain may still upload, and chunks of two revisions must not be mixed.
        let (header, body) = output.expose_secret().split_once('\n').unwrap_or_default();
        if first_header.get_or_insert_with(|| header.to_owned()) != header {
            return Err("replaced during the download".to_owned());
        }
        let size: usize = header
            .split_whitespace()
            .nth(2)
            .and_then(|size| size.parse().ok())
            .ok_or("invalid header")?;
        if size > MAX_BACKUP_BYTES {
            return Err(format!("{size} bytes exceeds the size limit"));
        }

        let chunk = STANDARD
            .decode(body.trim())
            .map_err(|error| format!("invalid base64: {error}"))?;
        bytes.extend(&chunk);
        if bytes.len() >= size {
            return Ok(bytes);
        }
        if chunk.len() < CHUNK_BYTES {
            return Err("truncated".to_owned());
        }
    }
}

/// Parses a backup, and checks that it belongs to the fleet and to its holder's pool.
fn open_backup(bytes: &[u8], fleet: &FleetId, pool: &PoolName) -> Result<BackupFile, String> {
    let file: BackupFile =
        json_bytes::parse(bytes).map_err(|error| format!("invalid JSON: {error}"))?;
    if file.fleet != *fleet {
        return Err(format!("belongs to fleet {}", file.fleet));
    }
    if file.state.name != *pool {
        return Err(format!("belongs to pool {}", file.state.name));
    }
    Ok(file)
}

/// Queries the API server on each host that is claimed as a control plane.
async fn describe_pools(
    transport: &dyn Transport,
    evidence: &Evidence,
) -> BTreeMap<ServerName, Result<ClusterDescription, String>> {
    let mut queries = Vec::new();
    for claimed in evidence.claimed().filter(ClaimedHost::is_control_plane) {
        let server = &claimed.host.server;
        let pool = claimed.pool;
        let env = fleet_env(evidence, Some(pool.clone()));
        let script = read_only_script(
            &env,
            "describe-pool",
            ScriptVerb::Fetch,
            server,
            Some(claimed.machine),
        );
        queries.push(async move {
            let output = within(SCRIPT_TIMEOUT, transport.fetch(server, &script)).await;
            let cluster =
                output.and_then(|output| ClusterDescription::parse(output.expose_secret(), &pool));
            (server.name.clone(), cluster)
        });
    }

    stream::iter(queries)
        .buffer_unordered(MAX_CONCURRENT_HOSTS)
        .collect()
        .await
}

/// Awaits a transport call and reduces a failure or timeout to one line for the report.
async fn within<V>(
    limit: Duration,
    call: impl Future<Output = Result<V, TransportError>>,
) -> Result<V, String> {
    match timeout(limit, call).await {
        Ok(result) => result.map_err(|error| error.summary()),
        Err(_) => Err(format!("timed out after {}s", limit.as_secs())),
    }
}

/// Returns the environment for scripts on this fleet's hosts.
///
/// The highest known epoch lets a script pass the fence without raising it.
fn fleet_env(evidence: &Evidence, pool: Option<PoolName>) -> RunEnv {
    RunEnv {
        epoch: evidence.highest_epoch(),
        ..RunEnv::new(evidence.fleet.clone(), RunId(0), pool)
    }
}

/// Builds a script that takes no host lock. With `machine`, it refuses to run on another machine.
fn read_only_script(
    env: &RunEnv,
    name: &'static str,
    verb: ScriptVerb,
    server: &Server,
    machine: Option<&MachineId>,
) -> Script {
    let script = env
        .script(name, verb, &server.name, RunsOn::ControlPlane)
        .with("POOLDECK_STEP", &name);
    match machine {
        Some(machine) => script.with("POOLDECK_HOST_MACHINE", machine),
        None => script,
    }
}
