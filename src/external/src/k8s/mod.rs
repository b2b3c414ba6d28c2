//! Read-only view of Kubernetes clusters. All writes go through step scripts.
//!
//! [`watch`] follows nodes, pods and the other kinds that planning needs, and caches a small summary
//! of each object. Add-ons, webhooks, aggregated APIs, leases and usage are polled. [`snapshot`]
//! combines the summaries into a [`ClusterStatus`]. On request, [`replacements`] makes dry runs for
//! the workloads of a drain.
//!
//! A pool's administrators control its API server, so responses, caches and snapshots all have size
//! limits. A namespace's user or a worker must not be able to reach those: [`oversized`] truncates a
//! large object, and [`watch_cache`] omits objects of the namespace that has the most.

mod addons;
mod api_services;
mod backends;
mod claims;
mod constraints;
mod leaders;
mod limits;
mod log_delivery;
mod node_data;
mod object_filter;
mod origin;
mod oversized;
mod pdb;
mod pods;
pub mod replacements;
mod requests;
mod serving_requests;
pub mod snapshot;
mod system_pods;
mod templates;
#[cfg(test)]
mod test_client;
mod usage;
mod volume_usage;
mod volumes;
mod warnings;
pub mod watch;
mod watch_cache;

use std::fmt;

use async_trait::async_trait;
use pooldeck_model::{ClusterStatus, Pool, Server};
use secrecy::SecretString;

use self::replacements::CheckRequests;

/// Why a watch has ended, with a summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchError {
    Unreachable(String),
    /// The API server sent too much, and is likely to do so again.
    OverLimit(String),
}

impl fmt::Display for WatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Unreachable(summary) | Self::OverLimit(summary)) = self;
        f.write_str(summary)
    }
}

/// A source of cluster snapshots: the real API through an SSH tunnel, or the simulator.
#[async_trait]
pub trait ClusterApi: Send + Sync + 'static {
    /// Watches `pool` through `control_plane` and passes a full snapshot to `on_update` after each
    /// change, at most once a second. Snapshots include the answers to `requests`. Completes only on
    /// failure.
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError;
}
