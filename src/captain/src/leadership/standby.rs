//! A captain's part in failover: it registers its host, reports its role, and while it is a standby
//! checks that it could take over.

use std::{collections::BTreeMap, convert::Infallible, net::IpAddr, sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use ipnet::IpNet;
use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::Transport;
use pooldeck_model::{
    Epoch, Server, ServerName,
    cluster::cluster_health::RENEW_BEFORE,
    inventory::{self, Environment},
    text::plural::count,
};
use pooldeck_planner::plan::format::list;
use pooldeck_recovery::RecoveryKey;
use pooldeck_state::store::{
    Commit, Store, StoreError,
    failover::{CaptainHost, CaptainProcess, EndpointStatus, FailoverRecord, StandbyCheck},
    json,
    record::{InventoryRecord, key},
    snapshot::decode,
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    captain_state::CaptainState,
    options::{CaptainOptions, InventoryProvider},
};

/// Long enough that fail2ban, with its default settings, does not ban a standby with a wrong key.
const CHECK_INTERVAL: Duration = Duration::from_mins(5);
const WATCH_INTERVAL: Duration = Duration::from_secs(10);
/// How long the active captain must have reached no server before a standby's check counts against it.
const YIELD_AFTER: SignedDuration = SignedDuration::from_mins(1);
const MAX_CONCURRENT_PROBES: usize = 16;
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

type Servers = BTreeMap<ServerName, Server>;

/// Records this host and the addresses of the store's members, which keeps them out of pools. Does
/// nothing for a local store.
pub fn register(store: &dyn Store, options: &CaptainOptions) -> Result<(), StoreError> {
    let Some(replicated) = store.replicated() else {
        return Ok(());
    };
    let addresses = replicated.member_addresses()?;
    FailoverRecord::update(store, |record| {
        record.captains.insert(own_host(options));
        record.member_addresses.clone_from(&addresses);
    })
}

/// Publishes this captain's role: active under `epoch`, or else standby.
pub fn announce(
    store: &dyn Store,
    options: &CaptainOptions,
    epoch: Option<Epoch>,
    check: Option<StandbyCheck>,
) {
    if let Some(replicated) = store.replicated() {
        replicated.announce(Some(CaptainProcess {
            host: own_host(options),
            pid: std::process::id(),
            epoch,
            check,
            key_fingerprint: key_fingerprint(options),
        }));
    }
}

fn key_fingerprint(options: &CaptainOptions) -> Option<String> {
    let key = RecoveryKey::read_pinned(options.recovery_key.as_deref()?);
    Some(key.ok()?.fingerprint())
}

fn own_host(options: &CaptainOptions) -> CaptainHost {
    CaptainHost {
        name: options.host.clone(),
        machine: options.machine.clone(),
    }
}

/// The active captain's view of the running captains and of the store's members. It is refreshed in the
/// background, so that a slow store does not delay the event loop.
pub struct CaptainWatch {
    latest: watch::Receiver<Option<Vec<CaptainProcess>>>,
    members: watch::Receiver<Vec<EndpointStatus>>,
    _task: AbortOnDropHandle<()>,
}

impl CaptainWatch {
    /// Starts polling, or returns `None` for a local store.
    pub fn start(store: &Arc<dyn Store>) -> Option<Self> {
        store.replicated()?;

        let store = Arc::clone(store);
        let (sender, latest) = watch::channel(None);
        let (member_sender, members) = watch::channel(Vec::new());

        let task = tokio::spawn(async move {
            loop {
                // Sleep first, so that captains that start together have all announced themselves.
                sleep(WATCH_INTERVAL).await;

                let store = Arc::clone(&store);
                let read = spawn_blocking(move || {
                    let replicated = store.replicated()?;
                    Some((replicated.captains().ok()?, replicated.endpoints()))
                });
                if let Ok(Some((running, endpoints))) = read.await {
                    sender.send_replace(Some(running));
                    member_sender.send_replace(endpoints);
                }
            }
        });

        Some(Self {
            latest,
            members,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Returns the result of the last successful poll.
    pub fn latest(&self) -> Option<Vec<CaptainProcess>> {
        self.latest.borrow().clone()
    }

    /// Returns the health of the store's members at the last successful poll.
    pub fn members(&self) -> Vec<EndpointStatus> {
        self.members.borrow().clone()
    }
}

/// Returns the host of a standby that has reached servers since this captain lost contact with all of them.
pub fn better_standby(state: &CaptainState, now: Timestamp) -> Option<&str> {
    let snapshot = &state.snapshot;
    let since = state.partition.as_ref()?.since.max(state.started_at);
    if now.duration_since(since) < YIELD_AFTER {
        return None;
    }

    let servers = snapshot.fleet.servers.keys();
    let enabled: Vec<_> = servers.filter(|name| snapshot.is_enabled(name)).collect();
    let mut statuses = enabled
        .iter()
        .filter_map(|name| snapshot.observed.servers.get(*name));
    if statuses.any(|status| status.error.is_none()) {
        return None;
    }

    // The standby must have reached most servers well after the outage began. An earlier check does
    // not show that it is unaffected.
    for captain in snapshot.captain.as_ref()?.captains.as_ref()? {
        if let Some(check) = &captain.check
            && since + YIELD_AFTER <= check.at
            && check.problems.is_empty()
            && check.unreachable.len() * 2 < enabled.len()
        {
            return Some(&captain.host.name);
        }
    }
    None
}

/// Records that `server` runs a member of the store, if its last probe found a member's address.
pub fn reserve_member_host(
    state: &mut CaptainState,
    server: &ServerName,
) -> Result<(), StoreError> {
    let snapshot = &state.snapshot;
    let record = &snapshot.failover;
    if record.member_addresses.is_empty() || record.member_hosts.contains(server) {
        return Ok(());
    }

    let facts = snapshot
        .observed
        .servers
        .get(server)
        .and_then(|status| status.facts.as_ref());
    let assigned = facts
        .into_iter()
        .flat_map(|facts| &facts.addresses)
        .filter_map(|text| Some(text.parse::<IpNet>().ok()?.addr()));
    let mut addresses = assigned.chain(facts.and_then(|facts| facts.ssh_address));
    if !addresses.any(|address: IpAddr| record.member_addresses.contains(&address)) {
        return Ok(());
    }

    let mut record = record.clone();
    record.member_hosts.insert(server.clone());
    let mut commit = Commit::default();
    commit.put(snapshot, key::FAILOVER.to_owned(), Some(json(&record)?));
    state.commit(commit)
}

/// Checks this host now and at intervals, and logs and publishes the result.
///
/// # Errors
/// Returns only if the store fails.
pub async fn check_periodically(
    store: &dyn Store,
    transport: &Arc<dyn Transport>,
    options: &CaptainOptions,
) -> Result<Infallible, StoreError> {
    if store.replicated().is_none() {
        return std::future::pending().await;
    }
    if let Some(lease) = store.lease()? {
        tracing::info!("standby: {} holds the lease", lease.holder);
    }

    let mut previous = None;
    loop {
        let check = check(store, transport.as_ref(), options).await?;
        let problems = problems(&check);
        if previous.as_ref() != Some(&problems) {
            if problems.is_empty() {
                tracing::info!("standby: ready to take over");
            }
            for problem in &problems {
                tracing::warn!("standby: {problem}");
            }
        }
        previous = Some(problems);

        announce(store, options, None, Some(check));
        sleep(CHECK_INTERVAL).await;
        register(store, options)?;
    }
}

/// Describes everything that would hinder a takeover.
fn problems(check: &StandbyCheck) -> Vec<String> {
    let mut problems = check.problems.clone();
    if !check.unreachable.is_empty() {
        problems.push(format!("cannot reach {}", list(&check.unreachable, 5)));
    }
    problems
}

/// Checks what this host needs for a takeover and does not get from the store: the inventory, SSH
/// access, the notification settings, its certificates and the recovery key.
async fn check(
    store: &dyn Store,
    transport: &dyn Transport,
    options: &CaptainOptions,
) -> Result<StandbyCheck, StoreError> {
    let mut check = StandbyCheck {
        at: (options.clock)(),
        problems: Vec::new(),
        unreachable: Vec::new(),
    };

    match read_inventory(&options.source).await {
        Ok(servers) => {
            // Probe first: an active captain that has only just started needs time to store its inventory.
            probe_all(transport, &servers, &mut check).await;
            if let Some(stored) = store.get(key::INVENTORY)? {
                let active: InventoryRecord = decode(key::INVENTORY, &stored.value)?;
                check.problems.extend(compare(&servers, &active.servers));
            }
        }
        Err(errors) => check
            .problems
            .push(format!("the inventory is invalid: {}", list(errors, 1))),
    }

    let has_receivers = store
        .get(key::NOTIFICATIONS)?
        .is_some_and(|stored| stored.value != "{}");
    if let Some(file) = store.local_file(pooldeck_state::store::NOTIFICATIONS_FILE)
        && has_receivers
        && !file.exists()
    {
        let file = file.display();
        check.problems.push(format!(
            "`{file}` is missing, so no notifications would be sent"
        ));
    }

    for certificate in crate::observers::local_certificates::read(store, options) {
        if let Some(at) = certificate.expires
            && at.duration_since(check.at) <= RENEW_BEFORE
        {
            let path = certificate.path.display();
            let date = at.strftime("%F");
            check
                .problems
                .push(format!("`{path}` is valid only until {date}"));
        }
    }

    if let (Some(file), Some(replicated)) = (&options.recovery_key, store.replicated()) {
        let mut active = replicated
            .captains()?
            .into_iter()
            .filter(|captain| captain.epoch.is_some());
        let expected = active.find_map(|captain| captain.key_fingerprint);
        if expected.is_some() && expected != key_fingerprint(options) {
            let file = file.display();
            check.problems.push(format!(
                "`{file}` is not a readable copy of the active captain's recovery key"
            ));
        }
    }

    Ok(check)
}

async fn read_inventory(source: &InventoryProvider) -> Result<Servers, Vec<String>> {
    let path = match source {
        InventoryProvider::Path(path) => path.clone(),
        InventoryProvider::Fixed(servers) => return Ok(servers.clone()),
        InventoryProvider::Dynamic(servers) => return servers.borrow().clone(),
    };
    match spawn_blocking(move || inventory::read_in(&path, &Environment::current())).await {
        Ok(Ok(inventory)) => Ok(inventory.servers),
        Ok(Err(errors)) => Err(errors.iter().map(ToString::to_string).collect()),
        Err(error) => Err(vec![error.to_string()]),
    }
}

/// Logs in to every enabled server. Reports one problem per kind of failure.
async fn probe_all(transport: &dyn Transport, servers: &Servers, check: &mut StandbyCheck) {
    let mut probes = Vec::new();
    for server in servers.values().filter(|server| server.enabled) {
        transport.update_access(server);
        probes.push(async move {
            (
                server,
                timeout(PROBE_TIMEOUT, transport.probe(server)).await,
            )
        });
    }

    let mut results = stream::iter(probes).buffered(MAX_CONCURRENT_PROBES);
    let mut failures: BTreeMap<_, (String, Vec<&ServerName>)> = BTreeMap::new();
    while let Some((server, result)) = results.next().await {
        match result {
            Ok(Ok(_)) => (),
            // A failure such as a rejected login points at this host's setup, not at the network.
            Ok(Err(error)) if !error.kind.may_be_partition() => {
                let (_, names) = failures
                    .entry(error.kind.label())
                    .or_insert_with(|| (error.summary(), Vec::new()));
                names.push(&server.name);
                // The next check must see whether the operator has fixed `known_hosts`.
                transport.clear_host_key_error(&server.name);
            }
            _ => check.unreachable.push(server.name.to_string()),
        }
    }

    for (summary, names) in failures.into_values() {
        check
            .problems
            .push(format!("SSH fails for {}: {summary}", list(names, 3)));
    }
}

/// Describes how the standby's inventory differs from the one in use.
fn compare(own: &Servers, active: &Servers) -> Option<String> {
    let added = own.keys().filter(|name| !active.contains_key(*name));
    let names: Vec<_> = active
        .keys()
        .chain(added)
        .filter(|name| !is_same_entry(own.get(*name), active.get(*name)))
        .collect();
    if names.is_empty() {
        return None;
    }

    let servers = count(names.len(), "server");
    Some(format!(
        "the inventory differs from the active captain's in {servers}: {}",
        list(names, 3)
    ))
}

/// Returns whether both inventories list the server alike. Paths and SSH options may differ by host.
fn is_same_entry(own: Option<&Server>, active: Option<&Server>) -> bool {
    let (Some(own), Some(active)) = (own, active) else {
        return false;
    };

    let mut own = own.clone();
    own.location.clone_from(&active.location);
    own.access.key_file.clone_from(&active.access.key_file);
    own.access.options.clone_from(&active.access.options);
    own == *active
}
