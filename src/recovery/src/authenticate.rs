//! Checks the evidence against the pool states that the recovery key authenticates.
//!
//! Root on a server can write any claim and any plain state backup, and can run an API server of its own.

use std::collections::BTreeMap;

use pooldeck_model::{Role, ServerName};
use pooldeck_state::store::Revision;

use super::{
    BackupFile, Evidence, SavedConfiguration,
    evidence::{ClaimedHost, FetchedBackup},
    saved_pool::SavedPool,
};

impl Evidence {
    /// Replaces the plain state backups with the states in `saved`, and ignores each host that claims to be
    /// a control plane of a pool that has others. Changes nothing if `saved` has no states.
    pub fn authenticate(&mut self, saved: &SavedConfiguration) {
        let Some(states) = &saved.pools else { return };
        self.ignore_impostors(states);
        self.replace_backups(states, saved.revision);
    }

    /// Discards everything that an impostor reported, so that it counts as unreachable.
    fn ignore_impostors(&mut self, states: &[SavedPool]) {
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
    }

    /// Makes `states` the only backups, and rejects the plain backup of any other pool.
    fn replace_backups(&mut self, states: &[SavedPool], revision: Revision) {
        // A pool without a backup of its own takes the rest of the file from another pool's.
        let Some(fallback) = self.backups.values().next() else {
            return;
        };

        let mut authentic = BTreeMap::new();
        for state in states {
            let plain = self.backups.get(&state.name).unwrap_or(fallback);
            let file = BackupFile {
                state: state.clone(),
                ..plain.file.clone()
            };
            let backup = FetchedBackup {
                server: plain.server.clone(),
                revision,
                file,
            };
            authentic.insert(state.name.clone(), backup);
        }

        for (pool, backup) in std::mem::replace(&mut self.backups, authentic) {
            if !self.backups.contains_key(&pool) {
                let reason = format!("the authenticated backup has no pool {pool}");
                self.rejected_backups.push((backup.server, reason));
            }
        }
    }

    /// Returns whether `host` claims to be a control plane that neither the pool's state nor the cluster
    /// on a known control plane has. The latter confirms one that joined after the last backup.
    fn is_impostor(&self, host: &ClaimedHost<'_>, states: &[SavedPool]) -> bool {
        if !host.is_control_plane() {
            return false;
        }
        let Some(state) = states.iter().find(|state| state.name == host.pool) else {
            return false;
        };

        // The host chooses the name in its claim, but not its name in the inventory.
        if is_known_control_plane(state, &host.host.server.name) {
            return false;
        }

        // The inventory may have renamed it. Then no server has the old name, and the host matches
        // the member's record.
        if let Some(member) = state.pool.members.get(&host.name)
            && member.role == Role::ControlPlane
            && !self.servers.contains_key(&host.name)
            && host.confirms(&host.name, member)
        {
            return false;
        }

        let is_confirmed_by_cluster = self
            .clusters
            .iter()
            .filter(|(name, _)| is_known_control_plane(state, name))
            .filter_map(|(_, cluster)| cluster.as_ref().ok()?.node_of(host.machine))
            .any(|node| node.role == Role::ControlPlane);
        !is_confirmed_by_cluster
    }
}

fn is_known_control_plane(state: &SavedPool, name: &ServerName) -> bool {
    let member = state.pool.members.get(name);
    member.is_some_and(|member| member.role == Role::ControlPlane)
}
