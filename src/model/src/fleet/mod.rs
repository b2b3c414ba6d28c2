//! The desired state of all servers and pools.
//!
//! [`Fleet`] joins the inventory's servers with the store's records. The submodules define the
//! records that belong to no single pool, and what follows from them:
//!
//! - [`server_state`] decides whether a server is a spare and, if not, why.
//! - [`note`] and [`quarantine`] record why a server is out of service.
//! - [`data_record`] remembers the data on a server's disks.
//! - [`open_run`] says which new run may pass which open one.
//! - [`stay_off`] names the servers that must not be powered on.
//! - [`settings`] has the fleet-wide settings.

pub mod data_record;
pub mod note;
pub mod open_run;
pub mod quarantine;
pub mod server_state;
pub mod settings;
pub mod stay_off;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    FleetId, FleetLabel, FleetSettings, MachineId, Maintenance, PendingCleanup, Pool, PoolName,
    Quarantine, Repos, Role, RunId, Script, Server, ServerName, addon,
    auth::{quota::Quota, tenancy},
    host::power,
};

/// Fleet-wide rate limit: 1,000 servers are each sampled every 20 seconds.
const SAMPLES_PER_SECOND: i64 = 50;

/// Long enough for a normal reboot.
const MIN_STALE_AGE: SignedDuration = SignedDuration::from_mins(3);

/// Desired state: the servers from the inventory and the pools from the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    pub id: FleetId,
    /// Derived from the path of the inventory, for display.
    pub name: Option<String>,
    pub settings: FleetSettings,
    #[serde(default)]
    pub addons: Arc<addon::AddonCatalog>,
    /// Includes pool members that have been removed from the inventory.
    pub servers: BTreeMap<ServerName, Server>,
    pub pools: BTreeMap<PoolName, Pool>,
    /// Servers that left a pool without verified cleanup.
    pub pending_cleanups: BTreeMap<ServerName, PendingCleanup>,
    /// Replaced servers, which no pool may add.
    pub quarantined: BTreeMap<ServerName, Quarantine>,
    /// The machine ID first observed under each name. It stays pinned until `server forget`.
    pub machines: BTreeMap<ServerName, MachineId>,
    /// Incremented by every accepted run that affects the server.
    pub generations: BTreeMap<ServerName, u64>,
    /// The latest open run that has reserved each server.
    pub busy: BTreeMap<ServerName, RunId>,
    #[serde(default)]
    pub open_runs: BTreeMap<RunId, open_run::OpenRun>,
    /// Since when each member has needed OS updates or a reboot.
    pub updates_due: BTreeMap<ServerName, Timestamp>,
    /// The members whose last OS update failed.
    pub failed_updates: BTreeSet<ServerName>,
    /// Maps each duplicate name to the primary name with the same machine ID. Duplicates are never
    /// acted on.
    pub duplicates: BTreeMap<ServerName, ServerName>,
    /// When a run last released each server. Earlier probe results are obsolete.
    pub released_at: BTreeMap<ServerName, Timestamp>,
    /// Maintenance windows, including expired ones. See [`Fleet::maintenance`].
    #[serde(default)]
    pub maintenance_windows: BTreeMap<ServerName, Maintenance>,
    /// The pool that each server last left.
    pub previous_pools: BTreeMap<ServerName, PoolName>,
    /// The stored records that are not empty. See [`data_record::DataRecord::current`].
    #[serde(default)]
    pub data: BTreeMap<ServerName, data_record::DataRecord>,
    /// Servers that a scoped token has had root on.
    pub tenancies: BTreeMap<ServerName, tenancy::Tenancy>,
    /// The scopes of the stored operator tokens, including expired ones.
    pub scopes: BTreeSet<tenancy::Scope>,
    /// The scopes of the stored tokens of every role.
    #[serde(default)]
    pub read_scopes: BTreeSet<tenancy::Scope>,
    /// The quota of each scope that has one, by [`tenancy::Scope::id`].
    #[serde(default)]
    pub quotas: BTreeMap<String, Quota>,
    /// Servers that are off on purpose.
    pub powered_off: BTreeMap<ServerName, power::PoweredOff>,
    /// The restore that replaces each old control plane, until that is cleaned.
    #[serde(default)]
    pub replaced_control_planes: BTreeMap<ServerName, RunId>,
}

impl Fleet {
    /// Makes `script` refuse to run on another machine than the one that is pinned for `server`.
    pub fn bind_to_machine(&self, script: Script, server: &ServerName) -> Script {
        match self.machines.get(server) {
            Some(machine) => script.with("POOLDECK_HOST_MACHINE", machine),
            None => script,
        }
    }

    /// Returns the inventory's `pooldeck_kubernetes` for a pool, which is that of its first enabled
    /// control plane. Without one, returns the pool's own settings.
    pub fn inventory_repos<'a>(&'a self, pool: &'a Pool) -> &'a Repos {
        pool.with_role(Role::ControlPlane)
            .filter_map(|(name, _)| self.servers.get(name))
            .find(|server| server.enabled)
            .map_or(&pool.repos, |server| &server.repos)
    }

    pub fn empty(id: FleetId) -> Self {
        Self {
            id,
            name: None,
            settings: FleetSettings::default(),
            addons: Arc::default(),
            servers: BTreeMap::new(),
            pools: BTreeMap::new(),
            pending_cleanups: BTreeMap::new(),
            quarantined: BTreeMap::new(),
            machines: BTreeMap::new(),
            generations: BTreeMap::new(),
            busy: BTreeMap::new(),
            open_runs: BTreeMap::new(),
            updates_due: BTreeMap::new(),
            failed_updates: BTreeSet::new(),
            duplicates: BTreeMap::new(),
            released_at: BTreeMap::new(),
            maintenance_windows: BTreeMap::new(),
            previous_pools: BTreeMap::new(),
            data: BTreeMap::new(),
            tenancies: BTreeMap::new(),
            scopes: BTreeSet::new(),
            read_scopes: BTreeSet::new(),
            quotas: BTreeMap::new(),
            powered_off: BTreeMap::new(),
            replaced_control_planes: BTreeMap::new(),
        }
    }

    pub fn label(&self) -> FleetLabel {
        FleetLabel::new(&self.id, self.name.as_deref())
    }

    /// Returns the pool that `server` is a member of.
    pub fn pool_of(&self, server: &ServerName) -> Option<&Pool> {
        self.pools
            .values()
            .find(|pool| pool.members.contains_key(server))
    }

    /// Recomputes [`Fleet::duplicates`].
    ///
    /// The primary name is the one in a pool, in a run or pending cleanup, otherwise the first
    /// alphabetically.
    pub fn find_duplicates(&mut self) {
        let mut names_by_machine: BTreeMap<&MachineId, Vec<&ServerName>> = BTreeMap::new();
        for (name, machine) in &self.machines {
            if self.servers.contains_key(name) {
                names_by_machine.entry(machine).or_default().push(name);
            }
        }

        let members: BTreeSet<&ServerName> = self
            .pools
            .values()
            .flat_map(|pool| pool.members.keys())
            .collect();

        let mut duplicates = BTreeMap::new();
        for names in names_by_machine.values().filter(|names| names.len() > 1) {
            // Duplicates are never acted on, so a name that is in use must stay the primary one.
            let in_use = names.iter().copied().find(|&name| {
                members.contains(name)
                    || self.pending_cleanups.contains_key(name)
                    || self.busy.contains_key(name)
            });
            let primary = in_use.unwrap_or(names[0]);

            for &name in names {
                if name != primary {
                    duplicates.insert(name.clone(), primary.clone());
                }
            }
        }
        self.duplicates = duplicates;
    }

    /// Returns the server's maintenance window unless it has expired.
    pub fn maintenance(&self, server: &ServerName, now: Timestamp) -> Option<&Maintenance> {
        let window = self.maintenance_windows.get(server)?;
        window.note.is_active(now).then_some(window)
    }

    /// Returns how many accepted runs have affected the server.
    pub fn generation(&self, server: &ServerName) -> u64 {
        self.generations.get(server).copied().unwrap_or(0)
    }

    /// Returns the time between two samples of one server that the rate limit allows.
    pub fn sample_interval(&self) -> SignedDuration {
        sample_interval(self.servers.len())
    }

    /// Returns the age of the last sample at which a server's status is too old to act on: two
    /// sample intervals, and at least three minutes.
    pub fn stale_after(&self) -> SignedDuration {
        stale_after(self.servers.len())
    }
}

fn sample_interval(servers: usize) -> SignedDuration {
    let servers = i64::try_from(servers).unwrap_or(i64::MAX / 1000);
    SignedDuration::from_millis(servers * 1000 / SAMPLES_PER_SECOND)
}

fn stale_after(servers: usize) -> SignedDuration {
    MIN_STALE_AGE.max(sample_interval(servers) * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_age_grows_with_fleet_size() {
        assert_eq!(stale_after(60), MIN_STALE_AGE);
        assert_eq!(sample_interval(10_000).as_secs(), 200);
        assert_eq!(stale_after(10_000).as_secs(), 400);
    }
}
