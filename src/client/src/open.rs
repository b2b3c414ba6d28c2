//! Opens the store and reads the fleet's status from it.

use std::sync::Arc;

use jiff::Timestamp;
use pooldeck_model::auth::token::Token;
use pooldeck_state::store::{
    Store, StoreError,
    location::{DefaultLocations, StoreLocation},
    record::key,
    snapshot::{Snapshot, SnapshotReader},
};
use pooldeck_status::FleetStatus;

use crate::{ApiClient, remote_store::RemoteStore};

/// A store and the location that it was opened from.
pub struct OpenStore {
    pub store: Arc<dyn Store>,
    pub location: StoreLocation,
}

impl OpenStore {
    /// Opens the store for writing, creating it if necessary.
    pub fn writable(location: StoreLocation) -> Result<Self, StoreError> {
        let store = location.open()?;
        Ok(Self { store, location })
    }

    /// Opens the existing store at `url`, or at the default location.
    pub fn read_only(url: Option<&str>) -> Result<Self, StoreError> {
        let location = StoreLocation::resolve_read_only(url, &DefaultLocations::detect()?)?;
        let store = location.open_read_only()?;
        Ok(Self { store, location })
    }

    /// Connects to the HTTP API at one of the comma-separated `urls`.
    pub fn remote(urls: &str) -> Result<Self, StoreError> {
        let api = ApiClient::from_env(urls).map_err(StoreError::Api)?;
        Ok(Self {
            store: Arc::new(RemoteStore::connect(api)?),
            // The copy has no files on this host.
            location: StoreLocation::Memory,
        })
    }

    pub fn snapshot(&self) -> Result<Snapshot, StoreError> {
        Snapshot::read(self.store.as_ref())
    }

    pub fn status(&self) -> Result<FleetStatus, StoreError> {
        Ok(FleetStatus::new(self.snapshot()?, Timestamp::now()))
    }

    /// Returns a token with the rights of this client, or `None` if it has direct access to the
    /// store. Only an admin sees tokens other than its own.
    pub fn rights<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Token> {
        self.store.remote()?;
        snapshot.tokens.values().max_by_key(|token| token.role)
    }

    /// Returns whether the store belongs to a simulated fleet.
    pub fn is_demo(&self) -> Result<bool, StoreError> {
        Ok(self.store.get(key::DEMO)?.is_some())
    }
}

/// Reads the fleet's status repeatedly, decoding only the records that changed in between.
#[derive(Default)]
pub struct StatusReader {
    reader: Option<SnapshotReader>,
}

impl StatusReader {
    /// Returns the current status. After an error, the next call reads the whole store again.
    pub fn read(
        &mut self,
        store: &dyn Store,
        now: fn() -> Timestamp,
    ) -> Result<FleetStatus, StoreError> {
        let reader = match self.reader.take() {
            Some(mut reader) => {
                reader.refresh(store)?;
                reader
            }
            None => SnapshotReader::new(store)?,
        };
        let snapshot = self.reader.insert(reader).snapshot().clone();
        Ok(FleetStatus::new(snapshot, now()))
    }

    /// Returns the snapshot behind the last status, unless that read failed.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.reader.as_ref().map(SnapshotReader::snapshot)
    }
}
