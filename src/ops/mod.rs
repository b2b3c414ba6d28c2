//! Operations: each module turns one kind of request into a plan.

pub mod clean;
pub mod create;
pub mod destroy;
pub mod maintain;
pub mod resize;

use std::collections::BTreeSet;

use ipnet::Ipv4Net;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::model::{Bytes, Capacity, PoolName, Repos, ServerName, SizeChange};

/// An operation with its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Create(Create),
    Resize(Resize),
    Destroy(Destroy),
    Clean(Clean),
    Maintain(Maintain),
    Return(Return),
}

/// Creates a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Create {
    pub pool: PoolName,
    /// Total worker capacity. A zero component is unconstrained.
    pub desired: Capacity,
    /// 1, 3 or 5.
    pub control_planes: u8,
    /// For example `v1.33.13`. Defaults to the inventory's version, then to the tested one.
    pub version: Option<String>,
    /// Workers by name. Selected automatically if empty.
    pub servers: BTreeSet<ServerName>,
    /// Defaults to a free /16.
    pub pod_cidr: Option<Ipv4Net>,
    /// Defaults to a free /16.
    pub service_cidr: Option<Ipv4Net>,
    /// Overrides the inventory's repositories.
    pub sources: Option<Repos>,
    /// Accept up to 5% less capacity than requested.
    pub accept_less: bool,
}

/// Resizes a pool by absolute or relative capacity, by named servers, or both.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resize {
    pub pool: PoolName,
    /// Logical CPUs.
    pub cores: Option<SizeChange<u32>>,
    pub memory: Option<SizeChange<Bytes>>,
    pub add: BTreeSet<ServerName>,
    pub remove: BTreeSet<ServerName>,
    /// Allow an absolute size that removes workers.
    pub shrink: bool,
    /// Accept up to 5% less capacity than requested.
    pub accept_less: bool,
    pub if_blocked: IfBlocked,
}

impl Resize {
    /// Returns a request that keeps the membership and only syncs stale routes.
    pub const fn unchanged(pool: PoolName) -> Self {
        Self {
            pool,
            cores: None,
            memory: None,
            add: BTreeSet::new(),
            remove: BTreeSet::new(),
            shrink: false,
            accept_less: false,
            if_blocked: IfBlocked::Back,
        }
    }
}

/// What to do when a drain is still blocked at its timeout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IfBlocked {
    /// Wait for the operator.
    Wait,
    /// Uncordon the server and keep it in the pool.
    #[default]
    Back,
    /// Keep the server and suggest another one to remove.
    Another,
}

/// Destroys a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Destroy {
    pub pool: PoolName,
    /// Skip pod eviction. Required when the Kubernetes API is down.
    pub without_drain: bool,
}

/// Cleans up a server that left a pool without verified cleanup.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Clean {
    pub server: ServerName,
}

/// Drains a worker for maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Maintain {
    pub pool: PoolName,
    pub server: ServerName,
    /// When the maintenance is expected to end. The worker is not uncordoned automatically.
    pub until: Timestamp,
    pub reason: String,
}

/// Ends the maintenance of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Return {
    pub pool: PoolName,
    pub server: ServerName,
}

impl Request {
    /// Labels the capacity figures of the preview.
    pub const fn capacity_label(&self) -> &'static str {
        match self {
            Self::Maintain(_) | Self::Return(_) => "in service",
            _ => "hw",
        }
    }

    /// Returns the worker that enters or leaves maintenance.
    pub const fn maintenance_target(&self) -> Option<&ServerName> {
        match self {
            Self::Maintain(Maintain { server, .. }) | Self::Return(Return { server, .. }) => {
                Some(server)
            }
            _ => None,
        }
    }

    /// Returns the pool that the request concerns, if any.
    pub const fn pool(&self) -> Option<&PoolName> {
        match self {
            Self::Create(Create { pool, .. })
            | Self::Resize(Resize { pool, .. })
            | Self::Destroy(Destroy { pool, .. })
            | Self::Maintain(Maintain { pool, .. })
            | Self::Return(Return { pool, .. }) => Some(pool),
            Self::Clean(_) => None,
        }
    }
}
