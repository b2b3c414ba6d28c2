//! etcd backend, shared by captains on several hosts. See "The etcd store" in `docs/protocol.md`.
//!
//! Records and the lease are in etcd. Each process reads them from an in-memory mirror, which a
//! thread updates ten times per second. The cache is a file on each host.

mod cache;
mod connection;
mod layout;
mod mirror;
mod presence;
mod replica;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, ToSocketAddrs},
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::Duration,
};

use etcd_client::{GetOptions, ResponseHeader, Txn, TxnOp};
use pooldeck_model::{Epoch, FleetId};

use self::{
    cache::{HostCache, Owner},
    connection::{ATTEMPT_TIMEOUT, Connection},
    layout::{CAPTAINS, HEAD, Head, Keys},
    presence::Presence,
    replica::Replica,
};
use super::{
    Commit, Lease, RestoredState, Revision, Store, StoreError, Versioned,
    failover::{CaptainProcess, EndpointStatus, Replicated},
    host,
    location::{EtcdLocation, OpenMode},
    memory::with_prefix,
};

/// How often the mirror is updated. Unlike a watch, which goes quiet on a member that is cut off,
/// polling with quorum reads also proves that the mirror is current.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The default `--etcd-prefix` of kube-apiserver.
const KUBERNETES_PREFIX: &str = "/registry/";

/// A [`Store`] backed by etcd.
pub struct EtcdStore {
    shared: Arc<Shared>,
    cache: HostCache,
    location: EtcdLocation,
    read_only: bool,
}

/// The state that the polling thread uses too.
struct Shared {
    replica: Replica,
    presence: Mutex<Presence>,
    /// The last epoch that this process acquired. Its holder writes the checkpoints.
    epoch: Mutex<Option<Epoch>>,
}

impl EtcdStore {
    /// Connects and loads the records. Returns `None` if there is no store and `mode` does not
    /// create one. Unless it is read-only, the location's directory must exist.
    ///
    /// # Errors
    /// If etcd is unavailable or denies access, the prefix holds other data, or a new store would
    /// be in the etcd of a Kubernetes cluster.
    pub fn open(location: &EtcdLocation, mode: OpenMode) -> Result<Option<Self>, StoreError> {
        let connection = Connection::new(&location.url)?;
        let keys = Keys::new(&location.url.prefix);

        let head = connection.read(ATTEMPT_TIMEOUT, vec![TxnOp::get(keys.of(HEAD), None)])?;
        if head.is_empty() {
            if mode != OpenMode::Create {
                return Ok(None);
            }
            create(&connection, &keys)?;
        }

        let replica = Replica::load(connection, keys)?;
        let read_only = mode == OpenMode::ReadOnly;
        let cache = if read_only {
            HostCache::open_read_only(&location.cache_file())?
        } else {
            HostCache::open(
                &location.cache_file(),
                &replica.mirror().meta.head.value.fleet,
            )?
        };

        let shared = Arc::new(Shared {
            replica,
            presence: Mutex::default(),
            epoch: Mutex::default(),
        });

        // With only a weak reference, the thread ends when the store is dropped.
        let weak = Arc::downgrade(&shared);
        thread::Builder::new()
            .name("etcd-poll".to_owned())
            .spawn(move || poll(&weak))
            .map_err(|error| StoreError::Backend(error.to_string()))?;

        Ok(Some(Self {
            shared,
            cache,
            location: location.clone(),
            read_only,
        }))
    }

    fn replica(&self) -> &Replica {
        &self.shared.replica
    }

    /// Returns the replica, or fails if the store was opened read-only.
    fn writable(&self) -> Result<&Replica, StoreError> {
        if self.read_only {
            return Err(StoreError::location(
                format!("`{}` is open for reading only", self.location.url),
                "remove `--read-only`",
            ));
        }
        Ok(self.replica())
    }

    fn latest_owner(&self) -> Owner {
        Owner::latest(&self.replica().mirror().meta)
    }
}

impl Store for EtcdStore {
    fn fleet(&self) -> FleetId {
        self.latest_owner().fleet
    }

    fn location(&self) -> String {
        self.location.url.to_string()
    }

    fn local_file(&self, name: &str) -> Option<PathBuf> {
        Some(self.location.local_file(name))
    }

    fn format(&self) -> Result<u32, StoreError> {
        Ok(self.replica().current()?.meta.head.value.format)
    }

    fn replicated(&self) -> Option<&dyn Replicated> {
        Some(self)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.replica().sync()
    }

    fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        Ok(self.replica().current()?.records.get(key).cloned())
    }

    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Versioned>, StoreError> {
        Ok(with_prefix(&self.replica().current()?.records, prefix))
    }

    fn commit(&self, commit: &Commit) -> Result<(), StoreError> {
        commit.check_size()?;
        self.writable()?.commit(commit)
    }

    fn version(&self) -> Result<u64, StoreError> {
        let records = self.replica().current()?.version;
        Ok(records + self.cache.version()?)
    }

    fn revision(&self) -> Result<Revision, StoreError> {
        Ok(self.replica().current()?.revision())
    }

    fn write_cache(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        self.cache.write(values)
    }

    fn read_cache(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        self.cache.read(prefix, &self.latest_owner())
    }

    fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError> {
        let Some(epoch) = self.writable()?.campaign(holder)? else {
            return Ok(None);
        };

        // A Kubernetes cluster may have started to use this etcd since the store was created.
        let fleet = self.fleet();
        let prepared = require_no_kubernetes(&self.replica().connection)
            .and_then(|()| self.cache.adopt(&Owner { fleet, epoch }));
        if let Err(error) = prepared {
            // If this fails too, the lease expires on its own.
            drop(self.resign(epoch));
            return Err(error);
        }

        *lock(&self.shared.epoch) = Some(epoch);
        Ok(Some(epoch))
    }

    fn renew(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.writable()?.renew(epoch)
    }

    fn resign(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.writable()?.resign(epoch)
    }

    fn lease(&self) -> Result<Option<Lease>, StoreError> {
        let mirror = self.replica().current()?;
        let record = &mirror.meta.epoch.value;
        if record.epoch == Epoch(0) {
            return Ok(None);
        }

        // etcd expires the lease itself, so it was valid when the mirror was last confirmed.
        let age = match mirror.meta.lease {
            Some(_) => mirror.confirmed.elapsed(),
            None => Duration::MAX,
        };
        Ok(Some(Lease {
            epoch: record.epoch,
            holder: record.holder.clone(),
            age,
        }))
    }

    fn restore(&self, expected: Revision, state: &RestoredState) -> Result<(), StoreError> {
        self.writable()?.restore(expected, state)?;
        self.cache.clear(&state.fleet)
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }

    fn is_durable(&self) -> bool {
        true
    }
}

impl Replicated for EtcdStore {
    fn has_observations(&self) -> Result<bool, StoreError> {
        Ok(self.cache.owner()? == Some(self.latest_owner()))
    }

    fn announce(&self, captain: Option<CaptainProcess>) {
        let mut presence = lock(&self.shared.presence);
        presence.wanted = captain;

        // The process is about to exit, so the polling thread would be too late.
        if presence.wanted.is_none() && self.replica().current().is_ok() {
            drop(presence.publish(self.replica()));
        }
    }

    fn captains(&self) -> Result<Vec<CaptainProcess>, StoreError> {
        let Replica {
            connection, keys, ..
        } = self.replica();
        let pairs = connection.read(ATTEMPT_TIMEOUT, vec![keys.list(CAPTAINS)])?;
        pairs
            .iter()
            .map(|pair| layout::decode(pair.value()))
            .collect()
    }

    fn tls_files(&self) -> Option<super::etcd_url::TlsFiles> {
        self.location.url.tls.clone()
    }

    fn endpoints(&self) -> Vec<EndpointStatus> {
        let replica = self.replica();
        replica
            .connection
            .endpoints
            .iter()
            .map(|endpoint| check_endpoint(replica, endpoint))
            .collect()
    }

    fn member_addresses(&self) -> Result<BTreeSet<IpAddr>, StoreError> {
        // Fail at once during an outage, instead of waiting for the request's retries.
        drop(self.replica().current()?);
        let connection = &self.replica().connection;
        let reply = connection.request(|mut client| async move { client.member_list().await })?;

        let urls = reply
            .members()
            .iter()
            .flat_map(|member| member.peer_urls().iter().chain(member.client_urls()));
        let authorities: BTreeSet<&str> = urls
            .filter_map(|url| Some(url.split_once("://")?.1))
            .chain(connection.endpoints.iter().map(String::as_str))
            .collect();

        Ok(authorities
            .into_iter()
            .filter_map(|authority| authority.to_socket_addrs().ok())
            .flatten()
            .map(|address| address.ip())
            .filter(|address| !address.is_loopback())
            .collect())
    }
}

/// Checks the health of one member with a quorum read, and asks for its status.
fn check_endpoint(replica: &Replica, endpoint: &str) -> EndpointStatus {
    let key = replica.keys.of(HEAD);
    let reply = replica.connection.ask(endpoint, |mut client| async move {
        client.get(key, None).await?;
        // With authentication enabled, some versions of etcd show this only to root.
        Ok(client.status().await.ok())
    });

    let Ok(Some(status)) = reply else {
        return EndpointStatus {
            endpoint: endpoint.to_owned(),
            leader: None,
            size_bytes: None,
            error: reply.err(),
        };
    };

    let member = status.header().map(ResponseHeader::member_id);
    let alarms = status.errors().join("; ");
    EndpointStatus {
        endpoint: endpoint.to_owned(),
        leader: Some(member == Some(status.leader())),
        size_bytes: status.db_size().try_into().ok(),
        error: (!alarms.is_empty()).then_some(alarms),
    }
}

/// Updates the mirror, refreshes this captain's presence and writes checkpoints, until the store is
/// dropped. A step that fails is repeated at the next poll.
fn poll(shared: &Weak<Shared>) {
    loop {
        thread::sleep(POLL_INTERVAL);
        let Some(shared) = shared.upgrade() else {
            return;
        };
        if shared.replica.poll().is_err() {
            continue;
        }

        let mut presence = lock(&shared.presence);
        if presence.is_due() {
            drop(presence.publish(&shared.replica));
        }
        drop(presence);

        let epoch = *lock(&shared.epoch);
        if let Some(epoch) = epoch {
            drop(shared.replica.compact(epoch));
        }
    }
}

/// Creates an empty store, unless another process just has.
fn create(connection: &Connection, keys: &Keys) -> Result<(), StoreError> {
    require_no_kubernetes(connection)?;

    // An unused prefix yields no result, and a store yields both. One result means keys without a head.
    let ranges = vec![first_key(&keys.of("")), TxnOp::get(keys.of(HEAD), None)];
    if connection.read(ATTEMPT_TIMEOUT, ranges)?.len() == 1 {
        return Err(StoreError::location(
            format!(
                "etcd has keys below `{}` that are not a pooldeck store",
                keys.of("")
            ),
            "choose another prefix",
        ));
    }

    let head = layout::encode(&Head::new(host::new_fleet_id()?, 0))?;
    let txn = Txn::new().when([keys.absent(HEAD)]);
    connection.write(&txn.and_then([TxnOp::put(keys.of(HEAD), head, None)]))?;
    Ok(())
}

/// Rejects the etcd of any Kubernetes cluster. If it were a pool's, the captain would lose its store
/// exactly when that pool needs repair.
fn require_no_kubernetes(connection: &Connection) -> Result<(), StoreError> {
    match connection.read(ATTEMPT_TIMEOUT, vec![first_key(KUBERNETES_PREFIX)]) {
        Ok(found) if !found.is_empty() => Err(StoreError::location(
            "this etcd belongs to a Kubernetes cluster",
            "run a separate etcd for the store, on hosts that are in no pool",
        )),
        // If access is denied, this etcd uses roles, which kubeadm does not set up.
        Ok(_) | Err(StoreError::InvalidLocation(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the operation that reads at most one key under `prefix`, without its value.
fn first_key(prefix: &str) -> TxnOp {
    let options = GetOptions::new()
        .with_prefix()
        .with_keys_only()
        .with_limit(1);
    TxnOp::get(prefix, Some(options))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Replies are decoded before anything is changed, so a poisoned lock guards consistent data.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
