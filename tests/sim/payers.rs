
use pooldeck::{
    fleet::{PoolName, Role, ServerName},
    plan::{Clean, Destroy, Request},
    store::{note::MetadataUpdate, record::CommandKind, snapshot::Snapshot},
};

use crate::{history::Simulation, wishes::confirm};

/// Does what the controller leaves to an operator: destroys pools that lost every control plane and
/// cleans reachable servers pending cleanup.
pub async fn finish_cleanup(sim: &Simulation) {
    for pool in sim.site.store.with(|it| pools_without_control_plane(sim, it)) {
        let without_drain = true;
        confirm(
            sim,
            &Request::Destroy(Destroy {
                pool,
                without_drain,
            }),
        )
        .await;
        sim.wait_until_idle().await;
    }
    let pending = |it: &Snapshot| -> Vec<ServerName> { it.fleet.pending_cleanups.keys().cloned().collect() };
    for server in sim.site.store.with(pending) {
        if sim.lost.lock().unwrap().contains(&server) || sim.initial[&server].0 {
            continue;
        }
        // A server in maintenance cannot be cleaned.
        if sim
            .site
            .store
            .with(|it| it.fleet.maintenance_windows.contains_key(&server))
        {
            let update = MetadataUpdate::EndMaintenance(server.clone());
            sim.submit(CommandKind::UpdateMetadata(update)).await;
        }
        // Request a probe: after a login failure the server is probed only every three minutes.
        sim.submit(CommandKind::Check(vec![server.clone()])).await;
        confirm(sim, &Request::Clean(Clean { server })).await;
        sim.wait_until_idle().await;
    }
}

fn pools_without_control_plane(sim: &Simulation, it: &Snapshot) -> Vec<PoolName> {
    let lost = sim.lost.lock().unwrap();
    let pools = it.fleet.pools.values();
    let gone = pools.filter(|pool| {
        let mut control_planes = pool.with_role(Role::ControlPlane);
        control_planes.all(|(name, _)| lost.contains(name))
    });
    gone.map(|pool| pool.name.clone()).collect()
}
