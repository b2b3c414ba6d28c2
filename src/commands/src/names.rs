//! The pools, servers, runs and alerts that a command names.
//!
//! Resolving and planning read the whole fleet, and their errors describe it. A token must therefore
//! be [allowed to use](super::Authorizer::names) each name first.

use clap::ArgMatches;
use pooldeck_model::{PoolName, RunId, ServerName};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::metadata::AlertId;

/// The names in a command's arguments.
#[derive(Debug, Default)]
pub struct Names {
    pub(super) pools: Vec<PoolName>,
    pub(super) servers: Vec<ServerName>,
    pub(super) runs: Vec<RunId>,
    pub(super) alerts: Vec<AlertId>,
}

impl Names {
    /// Finds the names by their types, so that a new argument needs no entry here.
    pub(super) fn in_arguments(matches: &ArgMatches) -> Self {
        Self {
            pools: values_of_type(matches),
            servers: values_of_type(matches),
            runs: values_of_type(matches),
            alerts: values_of_type(matches),
        }
    }

    /// Returns the names in a request that a client has resolved itself.
    pub fn in_request(request: &Request) -> Self {
        let mut pools = Vec::from_iter(request.pool());
        let servers: Vec<&ServerName> = match request {
            Request::Move(request) => {
                pools.extend(request.servers.values().chain([&request.to]));
                request.servers.keys().collect()
            }
            Request::Create(create) => create
                .servers
                .union(&create.control_plane_servers)
                .collect(),
            Request::Resize(resize) => resize.add.union(&resize.remove).collect(),
            Request::ResizeControlPlanes(resize) => resize.add.union(&resize.remove).collect(),
            Request::Replace(replace) => replace.with.iter().chain([&replace.server]).collect(),
            Request::Restore(restore) => restore.control_plane_servers.iter().collect(),
            Request::Reboot(reboot) => reboot.servers.iter().collect(),
            Request::TestPool(test) => test.servers.iter().collect(),
            Request::Prewarm(prewarm) => prewarm.servers.iter().collect(),
            Request::ShutdownSpares(shutdown) => shutdown.servers.iter().collect(),
            Request::StartSpares(start) => start.servers.iter().collect(),
            Request::Drill(drill) => drill.server.iter().collect(),
            Request::Adopt(adopt) => vec![&adopt.from],
            Request::Clean(clean) => vec![&clean.server],
            Request::Repair(repair) => vec![&repair.server],
            Request::Maintain(maintain) => vec![&maintain.server],
            Request::Return(request) => vec![&request.server],
            Request::SetEndpoint(_)
            | Request::Destroy(_)
            | Request::Restart(_)
            | Request::Shutdown(_)
            | Request::Start(_)
            | Request::RenewCerts(_)
            | Request::RotateEncryptionKey(_)
            | Request::Upgrade(_)
            | Request::Reconfigure(_)
            | Request::RepairPool(_)
            | Request::SetSources(_)
            | Request::SetScheduling(_)
            | Request::Backup(_)
            | Request::EnableAddons(_)
            | Request::UpgradeAddons(_)
            | Request::DisableAddons(_) => Vec::new(),
        };

        Self {
            pools: pools.into_iter().cloned().collect(),
            servers: servers.into_iter().cloned().collect(),
            ..Self::default()
        }
    }
}

/// Returns the values of every argument that parses to `T`.
fn values_of_type<T: Clone + Send + Sync + 'static>(matches: &ArgMatches) -> Vec<T> {
    matches
        .ids()
        .filter_map(|id| matches.try_get_many::<T>(id.as_str()).ok()?)
        .flatten()
        .cloned()
        .collect()
}
