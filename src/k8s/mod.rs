//! Read-only view of Kubernetes clusters. All writes go through step scripts.

mod addons;
mod backends;
mod claims;
mod constraints;
mod pdb;
mod pods;
mod requests;
mod serving_requests;
pub mod snapshot;
mod system_pods;
mod templates;
mod usage;
mod volumes;
mod warnings;
pub mod watch;
mod watch_cache;

use std::future::Future;

use secrecy::SecretString;

use crate::model::{ClusterStatus, Pool, Server};

/// A source of cluster snapshots: the real API through an SSH tunnel, or the simulator.
pub trait ClusterApi: Send + Sync + 'static {
    /// Watches `pool` through `control_plane` and passes a full snapshot to `on_update` after each
    /// change, at most once a second. Completes only on failure, with a summary.
    fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> impl Future<Output = String> + Send;
}
