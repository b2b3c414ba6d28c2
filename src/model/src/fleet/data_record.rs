//! The durable record of the data that a server holds for its pool, and that earlier pools left on it.
//!
//! Observations are not enough. They are lost in a failover, and neither a dead server nor a
//! destroyed cluster can be asked again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Fleet, Observed, PoolName, ServerName,
    cluster::scheduling::is_default,
    host::stored_data::{DataKind, StoredData},
};

/// Bounds the record of a server that passes through many pools without being released.
const MAX_LEFTOVERS: usize = 4;

/// What is known about the data on one server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataRecord {
    /// The data that was last observed. Outside a pool, this is only what the probe finds.
    #[serde(skip_serializing_if = "is_default")]
    pub held: StoredData,
    /// An earlier release wrote the server's record, and no probe has looked for replicas since.
    #[serde(skip_serializing_if = "is_default")]
    pub awaits_probe: bool,
    /// Oldest first. They last until `server release`.
    #[serde(skip_serializing_if = "is_default")]
    pub leftovers: Vec<Leftover>,
}

/// Data that stayed on a server when it left a pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Leftover {
    /// The pool that left it. Not set for replicas that were first found on a spare.
    pub pool: Option<PoolName>,
    /// Whether that pool was destroyed. A new pool with its name does not own the data.
    pub pool_destroyed: bool,
    pub data: StoredData,
}

impl Leftover {
    pub fn belongs_to(&self, pool: &PoolName) -> bool {
        !self.pool_destroyed && self.pool.as_ref() == Some(pool)
    }

    /// Names who left the data, such as `pool web`.
    pub fn owner(&self) -> String {
        match &self.pool {
            Some(pool) if self.pool_destroyed => format!("the destroyed pool {pool}"),
            Some(pool) => format!("pool {pool}"),
            None => "an earlier installation".to_owned(),
        }
    }

    /// Removes names and paths, unless the reader may see the pool that chose them.
    pub fn redact(&mut self, is_visible: impl Fn(&PoolName) -> bool) {
        if self.pool.as_ref().is_some_and(|pool| !is_visible(pool)) {
            self.data = self.data.without_details();
        }
    }
}

impl DataRecord {
    /// Returns the record of a server that was never probed for replicas.
    pub fn unprobed() -> Self {
        Self {
            awaits_probe: true,
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    /// Returns the server's stored record, updated with the latest observations.
    pub fn current(fleet: &Fleet, observed: &Observed, server: &ServerName) -> Self {
        let mut record = fleet.data.get(server).cloned().unwrap_or_default();
        for leftover in &mut record.leftovers {
            if let Some(pool) = &leftover.pool {
                leftover.pool_destroyed |= !fleet.pools.contains_key(pool);
            }
        }

        if let Some(pool) = fleet.pool_of(server) {
            record.apply_probe(observed, server);
            record.apply_node(observed, &pool.name, server);
            return record;
        }

        // The replicas on a node of an unmanaged cluster are in use, and it may yet be adopted.
        if observed
            .facts(server)
            .is_some_and(|facts| facts.kubernetes.is_empty())
        {
            // Only a new kind counts, or the next probe would undo a release.
            let known = record.held.clone();
            record.apply_probe(observed, server);
            record.add_leftover(None, record.held.only(|kind| !known.has(kind)));
        }
        record
    }

    fn apply_probe(&mut self, observed: &Observed, server: &ServerName) {
        let Some(facts) = observed.facts(server) else {
            return;
        };

        // The cached facts of an unreachable server may be older than the record.
        if observed.current_facts(server).is_some() {
            self.held = self.held.only(|kind| match kind {
                DataKind::CephOsd => facts.devices.signatures_unknown,
                other => !other.is_probed(),
            });
        }
        self.held.merge(&facts.devices.replicas);
        self.awaits_probe = false;
    }

    fn apply_node(&mut self, observed: &Observed, pool: &PoolName, server: &ServerName) {
        let Some(cluster) = observed.pools.get(pool) else {
            return;
        };
        let Some(node) = cluster.nodes.get(server.as_str()) else {
            return;
        };

        self.held = self.held.only(|kind| match kind {
            DataKind::Declared => false,
            DataKind::Volume | DataKind::More => !cluster.volumes_known,
            // The files stay when the pod moves on, and Kubernetes keeps no trace of them.
            DataKind::MountedVolume => true,
            other => other.is_probed(),
        });
        self.held.merge(&node.data);
    }

    /// Returns the data that a storage system must move elsewhere before the server leaves its pool.
    pub fn replicas(&self) -> StoredData {
        self.held.only(DataKind::is_replica)
    }

    /// Records that the held data stays on the server, which leaves `pool`.
    pub fn leave(&mut self, pool: &PoolName) {
        self.add_leftover(Some(pool.clone()), self.held.clone());
        self.held = self.held.only(DataKind::is_probed);
    }

    fn add_leftover(&mut self, pool: Option<PoolName>, data: StoredData) {
        if data.is_empty() {
            return;
        }

        let mut leftovers = self.leftovers.iter_mut();
        if let Some(earlier) =
            leftovers.find(|earlier| earlier.pool == pool && !earlier.pool_destroyed)
        {
            earlier.data.merge(&data);
            return;
        }

        // The remaining leftovers have different owners, so they still exclude every pool.
        if self.leftovers.len() >= MAX_LEFTOVERS {
            self.leftovers.remove(0);
        }
        self.leftovers.push(Leftover {
            pool,
            pool_destroyed: false,
            data,
        });
    }
}

impl Fleet {
    /// Returns the data that earlier pools left on `server`.
    pub fn leftovers(&self, server: &ServerName) -> &[Leftover] {
        self.data
            .get(server)
            .map_or(&[], |record| &record.leftovers)
    }
}
