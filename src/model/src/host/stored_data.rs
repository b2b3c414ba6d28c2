//! Data on a server's disks that neither a drain moves nor a cleanup deletes.

use std::{collections::BTreeSet, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::error::truncate;

/// The Node annotation that declares data which the probe does not detect.
pub const HOLDS_DATA_ANNOTATION: &str = "pooldeck/holds-data";

/// A pool's administrators choose the names and the number of its volumes, so both are bounded.
const MAX_DETAIL_BYTES: usize = 160;
const MAX_ITEMS: usize = 10;

/// The kind of data on a server, most important first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum DataKind {
    CephOsd,
    CephMonitor,
    Longhorn,
    /// Declared with the Node annotation `pooldeck/holds-data`.
    Declared,
    /// A PersistentVolume whose node affinity names the server.
    Volume,
    /// A `hostPath`, or a node-local PersistentVolume that does not name the server, that a pod has mounted there.
    MountedVolume,
    /// Stands for the items that a long list omits.
    More,
}

impl DataKind {
    /// Returns whether the probe reports this kind. The API server reports the others.
    pub const fn is_probed(self) -> bool {
        matches!(self, Self::CephOsd | Self::CephMonitor | Self::Longhorn)
    }

    /// Returns whether a storage system owns the data, so that pods on any node may depend on it.
    pub const fn is_replica(self) -> bool {
        self.is_probed() || matches!(self, Self::Declared)
    }

    const fn label(self) -> &'static str {
        match self {
            Self::CephOsd => "Ceph OSD data",
            Self::CephMonitor => "Ceph monitor data",
            Self::Longhorn => "Longhorn replicas",
            Self::Declared => "declared data",
            Self::Volume => "a PersistentVolume",
            Self::MountedVolume => "a volume",
            Self::More => "and more",
        }
    }
}

/// One volume, or the data of one storage system.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct DataItem {
    pub kind: DataKind,
    /// Its claim, path or devices, for display. Empty if the reader may not see them.
    detail: String,
}

impl DataItem {
    /// Creates an item from untrusted text, which it shortens and strips of control characters.
    pub fn new(kind: DataKind, detail: &str) -> Self {
        let mut detail = detail.replace(char::is_control, " ");
        truncate(&mut detail, MAX_DETAIL_BYTES);
        Self { kind, detail }
    }
}

impl fmt::Display for DataItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.detail.as_str() {
            "" => f.write_str(self.kind.label()),
            detail => write!(f, "{} ({detail})", self.kind.label()),
        }
    }
}

/// The data on one server. Lists up to ten items, and then one of the kind `more`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct StoredData(BTreeSet<DataItem>);

impl StoredData {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, kind: DataKind) -> bool {
        self.0.iter().any(|item| item.kind == kind)
    }

    /// Adds an item. A full list omits its least important one.
    pub fn insert(&mut self, item: DataItem) {
        self.0.insert(item);
        if self.0.len() <= MAX_ITEMS {
            return;
        }

        while self.0.len() > MAX_ITEMS {
            self.0.pop_last();
        }
        self.0.insert(DataItem::new(DataKind::More, ""));
    }

    /// Adds the items of `other`.
    pub fn merge(&mut self, other: &Self) {
        for item in &other.0 {
            self.insert(item.clone());
        }
    }

    /// Returns the items of the selected kinds.
    #[must_use]
    pub fn only(&self, is_selected: impl Fn(DataKind) -> bool) -> Self {
        let selected = self.0.iter().filter(|item| is_selected(item.kind));
        selected.cloned().collect()
    }

    /// Returns the kinds of data, without any name or path.
    #[must_use]
    pub fn without_details(&self) -> Self {
        self.0
            .iter()
            .map(|item| DataItem::new(item.kind, ""))
            .collect()
    }
}

impl FromIterator<DataItem> for StoredData {
    fn from_iter<I: IntoIterator<Item = DataItem>>(items: I) -> Self {
        let mut data = Self::default();
        for item in items {
            data.insert(item);
        }
        data
    }
}

impl fmt::Display for StoredData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&items.join(", "))
    }
}
