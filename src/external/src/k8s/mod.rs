//! Access to Kubernetes clusters: a watch for previews and status, and a session for each step.
//!
//! [`watch`] follows nodes, pods and the other kinds that planning needs, and caches a small summary
//! of each object. Add-ons, webhooks, aggregated APIs, leases and usage are polled. [`snapshot`]
//! combines the summaries into a [`ClusterStatus`]. On request, [`replacements`] makes dry runs for
//! the workloads of a drain. [`unmanaged`] uses both to preview a cluster that is not a pool, or a
//! [`recording`] of one.
//!
//! The definitions of a workload, a healthy pod, local data and a budget are those of the drain, in
//! [`pooldeck_cluster::objects`].
//!
//! A pool's administrators control its API server, so responses, caches and snapshots all have size
//! limits. A namespace's user or a worker must not be able to reach those: `oversized` truncates a
//! large object, and `watch_cache` omits objects of the namespace that has the most.

mod addons;
mod api_services;
mod backends;
mod claims;
mod constraints;
mod coredns;
mod leaders;
mod limits;
mod lists;
mod log_delivery;
mod node_data;
mod object_filter;
mod origin;
mod oversized;
mod owners;
mod pdb;
mod pod_metrics;
mod pod_roles;
mod pods;
pub mod recording;
mod replace_first;
pub mod replacements;
mod requests;
mod restarts;
mod retries;
mod services;
mod serving_requests;
pub mod session;
pub mod snapshot;
mod system_pods;
mod templates;
#[cfg(test)]
mod test_client;
pub mod unmanaged;
mod usage;
mod volume_usage;
mod volumes;
mod warnings;
pub mod watch;
mod watch_cache;
mod webhooks;

use std::fmt;

use async_trait::async_trait;
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_model::{ClusterStatus, Pool, Script, Server};
use secrecy::SecretString;

use self::replacements::CheckRequests;
use crate::ssh::{ScriptOutput, TransportError};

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

/// Why a session was not opened.
#[derive(Debug, Clone)]
pub enum SessionError {
    Transport(TransportError),
    /// `api-session.sh` has exited with one of the codes in [`pooldeck_model::script::exit`], or with
    /// 3 if no API server accepts a connection.
    Refused(ScriptOutput),
}

/// The Kubernetes API of the pools: the real one through SSH, or the simulator.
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

    /// Opens a session through `control_plane`, for the step with the name and variables of `call`.
    ///
    /// The control plane checks its machine ID. Unless the verb is `check`, which must not write, it
    /// also checks its claim and epoch, and a later fence closes the session.
    async fn open_session(
        &self,
        control_plane: &Server,
        call: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError>;
}
