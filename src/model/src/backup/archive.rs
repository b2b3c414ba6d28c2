//! What a backup archive says about its pool.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    Cni, Endpoint, FlannelRelease, Member, Pool, PoolName, ServerName, Size, addon::Addons,
    pool::labels::PoolScheduling,
};

/// The archive's `pool.json`: the part of a pool's record that is needed to restore it.
///
/// It has no package or image sources, backup settings or automation. Anyone who has the public key
/// can create an archive, so those are never taken from one.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ArchivedPool {
    pub name: PoolName,
    pub version: String,
    pub endpoint: Endpoint,
    pub adopted: bool,
    pub control_planes: u8,
    pub desired: Size,
    pub pod_cidr: Ipv4Net,
    pub service_cidr: Ipv4Net,
    pub cni: Cni,
    #[serde(default)]
    pub flannel: FlannelRelease,
    /// Read them through [`crate::addon::from_untrusted`].
    #[serde(default)]
    pub addons: Addons,
    #[serde(default)]
    pub scheduling: PoolScheduling,
    pub members: BTreeMap<ServerName, Member>,
}

impl From<&Pool> for ArchivedPool {
    fn from(pool: &Pool) -> Self {
        Self {
            name: pool.name.clone(),
            version: pool.version.clone(),
            endpoint: pool.endpoint.clone(),
            adopted: pool.adopted,
            control_planes: pool.control_planes,
            desired: pool.desired,
            pod_cidr: pool.pod_cidr,
            service_cidr: pool.service_cidr,
            cni: pool.cni,
            flannel: pool.flannel,
            addons: pool.addons.clone(),
            scheduling: pool.scheduling.clone(),
            members: pool.members.clone(),
        }
    }
}

/// The description of an archive whose checksums have been verified. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ArchiveSummary {
    pub pool: ArchivedPool,
    pub taken_at: Timestamp,
    /// Hex SHA-256 of `ca.crt`, which identifies the cluster.
    pub cluster_ca: String,
    /// Hex SHA-256 of the unencrypted archive.
    pub sha256: String,
    /// Size of the unencrypted archive in bytes.
    pub size: u64,
}
