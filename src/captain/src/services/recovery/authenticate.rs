//! Checks the evidence against the pool states that the recovery key authenticates.
//!
//! Root on a server can write any claim and any plain state backup, and can run an API server of its own.

use std::collections::BTreeMap;

use pooldeck_model::Role;

use super::{
    BackupFile, Evidence, SavedConfiguration,
    evidence::{ClaimedHost, FetchedBackup},
    pool_state::PoolState,
};

impl Evidence {
    /// Replaces the plain state backups with the states in `saved`, and ignores each host that claims to be
    /// a control plane of a pool that has others. Changes nothing if `saved` has no states.
    pub fn authenticate(&mut self, saved: &SavedConfiguration) {
        let Some(states) = &saved.pools else { return };
        let impostors: Vec<_> = self
            .claimed()
            .filter(|host| self.is_impostor(host, states))
            .map(|host| (host.host.server.name.clone(), host.pool))
            .collect();
        for (name, pool) in impostors {
            self.clusters.remove(&name);
            if let Some(host) = self.servers.get_mut(&name) {
                host.facts = Err(format!(
                    "ignored: it claims to be a control plane of {pool}, but the authenticated backup and the pool's other control planes do not confirm that"
                ));
            }
        }
        let Some(any) = self.backups.values().next().cloned() else {
            return;
        };
        let authentic = states.iter().map(|state| {
            let plain = self.backups.get(&state.name).unwrap_or(&any);
            let file = BackupFile {
                state: state.clone(),
                ..plain.file.clone()
            };
            (
                state.name.clone(),
                FetchedBackup {
                    server: plain.server.clone(),
                    revision: saved.revision,
                    file,
                },
            )
        });
        let authentic: BTreeMap<_, _> = authentic.collect();
        for (pool, backup) in std::mem::replace(&mut self.backups, authentic) {
            if !self.backups.contains_key(&pool) {
                let reason = format!("the authenticated backup has no pool {pool}");
                self.rejected_backups.push((backup.server, reason));
            }
        }
    }

    /// Returns whether `host` claims to be a control plane that neither the pool's state nor the cluster
    /// on a known control plane has. The latter confirms one that joined after the last backup.
    fn is_impostor(&self, host: &ClaimedHost<'_>, states: &[PoolState]) -> bool {
        let Some(state) = states.iter().find(|state| state.name == host.pool) else {
            return false;
        };
        // The host chooses the name in its claim, but not its name in the inventory.
        let is_known = |name| {
            state
                .pool
                .members
                .get(name)
                .is_some_and(|member| member.role == Role::ControlPlane)
        };
        let listed = &host.host.server.name;
        let is_renamed = is_known(&host.name)
            && !self.servers.contains_key(&host.name)
            && state
                .pool
                .members
                .get(&host.name)
                .is_some_and(|member| host.confirms(&host.name, member));
        let known = self.clusters.iter().filter(|(name, _)| is_known(name));
        let mut nodes =
            known.filter_map(|(_, cluster)| cluster.as_ref().ok()?.node_of(host.machine));
        host.is_control_plane()
            && !is_known(listed)
            && !is_renamed
            && !nodes.any(|node| node.role == Role::ControlPlane)
    }
}
