//! The simulator's cluster.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use jiff::Timestamp;
use pooldeck_external::k8s::ClusterApi;
use pooldeck_model::{BootId, Bytes, FleetId, Role, Script, ScriptVerb};
use pooldeck_sim::{
    Clock, Simulator,
    cluster::PodController,
    fleet::{self, Anomalies},
    populate::{self, PoolTemplate},
};
use pooldeck_state::store::{host::BootTime, memory::MemoryStore};

use crate::cluster::{APP, App, Cluster, Kind, User};

const POOL: PoolTemplate = PoolTemplate {
    name: "web",
    env: None,
    protected: false,
    workers: 2,
    addons: &[],
};

pub async fn create(namespace: &'static str) -> Cluster {
    let start = Timestamp::from_second(1_800_000_000).unwrap();
    let mut fleet = fleet::generate(12, 1, Clock::starting(start, 1)).unwrap();
    let boot_time = || BootTime {
        boot: BootId("virtual".to_owned()),
        uptime: Duration::ZERO,
    };
    let store = MemoryStore::with(FleetId("91c2aabbccddeeff".to_owned()), Arc::new(boot_time));
    let pools = populate::populate_with_workloads(
        &mut fleet,
        &store,
        &[POOL],
        &Anomalies::default(),
        |_, _| (),
    );
    let pool = pools.unwrap().remove(0);

    let (control_plane, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    let claim = fleet.sim.claim(control_plane).unwrap();
    let call = Script::new("drain", ScriptVerb::Apply)
        .with("POOLDECK_FLEET", &claim.fleet)
        .with("POOLDECK_EPOCH", &claim.epoch);
    let session = fleet
        .sim
        .open_session(&fleet.inventory[control_plane], &call)
        .await;

    Cluster {
        api: session.unwrap(),
        user: Box::new(fleet.sim),
        namespace,
        workers: pool
            .with_role(Role::Worker)
            .map(|(name, _)| name.to_string())
            .collect(),
    }
}

#[async_trait]
impl User for Simulator {
    async fn deploy(&self, namespace: &str, app: App) {
        let workload = format!("{namespace}/{APP}");
        let controller = match app.kind {
            Kind::Deployment => PodController::Deployment,
            Kind::StatefulSet => PodController::StatefulSet,
            Kind::Job => PodController::Job,
        };

        self.cluster(POOL.name, |cluster| {
            for _ in 0..app.replicas {
                cluster
                    .add_pod(&workload, controller, 0, Bytes(0))
                    .finalizer = app.finalizer;
            }
            if app.budgets > 0 {
                cluster.budgets.insert(workload.clone(), app.min_available);
            }
            cluster
                .obstacles
                .entry(workload)
                .or_default()
                .has_second_budget = app.budgets > 1;
        });
    }
}
