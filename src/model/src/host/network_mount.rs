//! Network file systems that servers have mounted, and the `hostPath` data on them.
//!
//! Many sites mount one NFS export on every server, and give it to pods as a `hostPath`. That data follows
//! its pod, which only the servers' probes can show.

use std::{collections::BTreeSet, net::IpAddr, path::Path, sync::Arc};

use serde::{Deserialize, Serialize};

use super::stored_data::DataKind;
use crate::{
    ClusterStatus, NodeStatus, Observed, Pool,
    cluster::pods::{LocalStorage, NamedPod},
};

/// A writable mount of a network file system.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkMount {
    /// Such as `nas:/export`.
    pub source: String,
    /// The mount point.
    pub target: String,
}

impl NetworkMount {
    /// Returns whether the node with this name and address exports the mount itself.
    fn is_served_by(&self, node: &str, address: Option<IpAddr>) -> bool {
        // NFS and GlusterFS write `HOST:PATH`, and CIFS `//HOST/SHARE`.
        let host = match self.source.strip_prefix("//") {
            Some(share) => share.split('/').next(),
            None => self.source.rsplit_once(':').map(|(host, _)| host),
        };
        let host = host.unwrap_or_default().trim_matches(['[', ']']);

        if let Ok(ip) = host.parse::<IpAddr>() {
            return ip.is_loopback() || Some(ip) == address;
        }
        let first_label = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
        host == "localhost" || first_label(host) == first_label(node)
    }
}

/// Returns the mounts that every node for workloads has. Empty if one of those has not been probed.
pub fn shared_mounts(pool: &Pool, observed: &Observed) -> BTreeSet<NetworkMount> {
    let mounts = pool.workload_nodes().map(|(name, _)| {
        let facts = observed.facts(name);
        facts.map_or_else(BTreeSet::new, |facts| facts.devices.network_mounts.clone())
    });
    mounts
        .reduce(|shared, own| &shared & &own)
        .unwrap_or_default()
}

impl ClusterStatus {
    /// Stops counting the `hostPath` data on the pool's [`shared_mounts`] as local, except on a node
    /// that exports them.
    pub fn discount_shared_mounts(&mut self, mounts: &BTreeSet<NetworkMount>) {
        if mounts.is_empty() {
            return;
        }
        for (name, node) in &mut self.nodes {
            let mut remote = mounts.clone();
            remote.retain(|mount| !mount.is_served_by(name, node.internal_ip));
            discount(node, &remote);
        }
    }
}

fn discount(node: &mut NodeStatus, mounts: &BTreeSet<NetworkMount>) {
    let Some(pods) = &mut node.evictable else {
        return;
    };
    if !pods.named.iter().any(|pod| is_shared(pod, mounts)) {
        return;
    }

    let pods = Arc::make_mut(pods);
    for pod in pods.named.iter_mut().filter(|pod| is_shared(pod, mounts)) {
        if !pod.is_unused_volume() {
            pods.on_shared_mounts.insert(pod.workload_key());
        }

        pod.host_paths.clear();
        pod.storage.remove(&LocalStorage::HostPath);
        if pod.storage.is_empty() {
            pod.local_data = false;
            pod.local_volume = false;
        }
    }
    pods.named
        .retain(|pod| pod.loses_data() || !pod.blocked_by.is_empty());

    // The node's list does not say which pod each item is from, so it stays while any pod may have one.
    let has_files =
        |pod: &NamedPod| pod.local_volume || pod.storage.contains(&LocalStorage::HostPath);
    if !pods.named.iter().any(has_files) {
        node.data = node.data.only(|kind| kind != DataKind::MountedVolume);
    }
}

fn is_shared(pod: &NamedPod, mounts: &BTreeSet<NetworkMount>) -> bool {
    let is_on_mount = |path: &String| {
        let path = Path::new(path);
        mounts.iter().any(|mount| path.starts_with(&mount.target))
    };
    !pod.host_paths.is_empty() && pod.host_paths.iter().all(is_on_mount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_serves_a_mount_from_its_own_name_or_address() {
        for (source, expected) in [
            ("s03:/export", true),
            ("S03.example.org:/export", true),
            ("10.0.0.3:/export", true),
            ("[::1]:/export", true),
            ("localhost:volume", true),
            ("//s03/share", true),
            ("s030:/export", false),
            ("10.0.0.30:/export", false),
            ("10.0.0.3:6789,10.0.0.4:6789:/", false),
        ] {
            let mount = NetworkMount {
                source: source.to_owned(),
                target: "/mnt".to_owned(),
            };
            let found = mount.is_served_by("s03", "10.0.0.3".parse().ok());
            assert_eq!(found, expected, "{source}");
        }
    }
}
