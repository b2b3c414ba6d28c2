//! Clusters that were built with kubeadm alone, which `pool adopt` can take over.

use jiff::SignedDuration;
use pooldeck_model::{Role, ServerName, pool::release::DEFAULT_VERSION};

use crate::{cluster::SimCni, host::KubeadmState, simulator::SimState};

/// The `controlPlaneEndpoint` of these clusters.
pub const ENDPOINT: &str = "k8s.staging.example:6443";

/// Stands in for the pool name until the cluster is adopted. No pool can have this name.
pub const UNMANAGED: &str = "(unmanaged)";

/// Makes the hosts a running cluster, and returns its key in [`SimState::clusters`]. Returns `None`
/// without a control plane.
pub fn build(
    world: &mut SimState,
    control_planes: &[ServerName],
    workers: &[ServerName],
) -> Option<u64> {
    let id = world.create_cluster(UNMANAGED, control_planes.first()?);
    let since = world.now() - SignedDuration::from_hours(24 * 90);

    let cluster = world.clusters.get_mut(&id)?;
    cluster.cni = Some(SimCni::Other);
    cluster.is_hand_built = true;
    ENDPOINT.clone_into(&mut cluster.endpoint);
    cluster.etcd = control_planes
        .iter()
        .map(|name| (name.clone(), true))
        .collect();
    cluster.config = [
        ("kubernetesVersion", DEFAULT_VERSION),
        ("podSubnet", "10.244.0.0/16"),
        ("serviceSubnet", "10.96.0.0/12"),
    ]
    .map(|(key, value)| (key, value.to_owned()))
    .into();

    for (names, role) in [
        (control_planes, Role::ControlPlane),
        (workers, Role::Worker),
    ] {
        for name in names {
            let host = world.machines.get_mut(name)?;
            host.foreign.cluster = Some(format!("https://{ENDPOINT}"));
            host.foreign.containers = 0;
            host.disk.endpoint = Some(ENDPOINT.to_owned());
            host.disk.packages = Some(DEFAULT_VERSION.to_owned());
            host.disk.etcd = role == Role::ControlPlane;
            host.disk.kubernetes = Some(KubeadmState {
                cluster: id,
                pool: UNMANAGED.to_owned(),
                role,
                finished: true,
                startup_taint: false,
                since,
            });
            host.disk.kubelet = true;
            host.boot.kubelet = true;
            world.register(name);
        }
    }

    world.advance();
    Some(id)
}
