//! Read-only view of Kubernetes clusters. All writes go through step scripts.

pub mod amount;
mod ask;
mod budget;
pub mod kube;
mod owner;
mod pod;
pub mod seen;
mod shelf;
mod volume;
mod warnings;

use std::future::Future;

use secrecy::SecretString;

use crate::fleet::{ClusterStatus, Pool, Server};

/// A source of cluster snapshots: the real API through an SSH tunnel, or the simulator.
pub trait ClusterApi: Send + Sync + 'static {
    /// Watches `pool` through `control_plane` and passes a full snapshot to `on_update` after each
    /// change, at most once a second. Completes only on failure, with the error.
    fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> impl Future<Output = String> + Send;
}
