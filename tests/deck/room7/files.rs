//! Writes the fixture to disk with current timestamps, for process tests.

use jiff::{SignedDuration, Timestamp};
use pooldeck::{
    deck::FleetStatus,
    store::{Commit, Store, snapshot::Snapshot, sqlite::SqliteStore},
};

/// The room's store in a folder of its own.
pub struct Files {
    folder: tempfile::TempDir,
    /// What it says.
    pub world: FleetStatus,
    /// When it was made.
    pub now: Timestamp,
}

impl Files {
    /// Writes it.
    pub fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let now = Timestamp::from_second(Timestamp::now().as_second()).unwrap();
        let (from, later) = (super::store(), now.duration_since(super::now()));
        let to = SqliteStore::open(&folder.path().join("store.db")).unwrap();
        let lasts = from.list("").unwrap().into_iter();
        let writes = lasts.map(|(key, it)| (key, Some(moved(&it.value, later))));
        let commit = Commit {
            writes: writes.collect(),
            ..Commit::default()
        };
        to.commit(&commit).unwrap();
        let seen = from.read_cache("").unwrap().into_iter();
        let seen = seen.map(|(key, value)| (key, Some(moved(&value, later))));
        to.write_cache(&seen.collect()).unwrap();
        let world = FleetStatus::new(Snapshot::read(&to).unwrap(), now);
        Self { folder, world, now }
    }

    /// A captain holds its lease, for as long as one lasts.
    pub fn lead(&self) {
        let store = SqliteStore::open(&self.folder.path().join("store.db")).unwrap();
        store.campaign("ops1 on jump1").unwrap().unwrap();
    }

    /// Its place, as `--store` takes it.
    pub fn store(&self) -> String {
        format!("sqlite:{}/store.db", self.folder.path().display())
    }
}

/// Each time in it so much later.
fn moved(json: &str, later: SignedDuration) -> String {
    let parts = json.split('"').map(|text| match text.parse::<Timestamp>() {
        Ok(at) => (at + later).to_string(),
        Err(_) => text.to_owned(),
    });
    parts.collect::<Vec<_>>().join("\"")
}
