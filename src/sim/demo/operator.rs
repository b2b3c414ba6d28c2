//! The demo's scripted activity: resizes, outages of spares and a Deployment that scales.

use std::{sync::Arc, time::Duration};

use crate::{
    model::{Bytes, Capacity, PoolName, Role, ServerName, SizeChange},
    plan::{Confirmation, IfBlocked, Plan, Request, Resize, Site, plan},
    sim::{Simulator, cluster::PodController, prng::Prng},
    store::{
        Store, StoreError,
        command::{Command, CommandKind, CommandResult},
        heartbeat::ControllerStatus,
        snapshot::Snapshot,
    },
};

pub const OPERATOR: &str = "simulated operator";
/// The pool that the scripted operator resizes.
const POOL: &str = "batch";
const FIRST_RUN_DELAY: Duration = Duration::from_secs(20);

/// Generates activity until the demo ends, using the same commands as a real operator.
pub async fn operate(sim: Simulator, store: Arc<dyn Store>, seed: u64) {
    let resizing = resize_periodically(&sim, store.as_ref());
    let outages = power_cycle_spares(&sim, store.as_ref(), Prng::new(seed));
    let load = vary_load(&sim, Prng::new(seed ^ 0xff));
    tokio::join!(resizing, outages, load);
}

/// Alternately grows and shrinks the pool by one server.
async fn resize_periodically(sim: &Simulator, store: &dyn Store) {
    sim.clock.sleep(FIRST_RUN_DELAY).await;
    for turn in 0_u64.. {
        let Ok(Some(size)) = worker_capacity(store) else {
            sim.clock.sleep(Duration::from_secs(30)).await;
            continue;
        };
        let cores = if turn % 2 == 0 {
            SizeChange::More(size.cores)
        } else {
            SizeChange::Less(size.cores)
        };
        if resize(sim, store, cores).await.is_err() {
            return;
        }
        sim.clock.sleep(Duration::from_secs(90)).await;
    }
}

fn worker_capacity(store: &dyn Store) -> Result<Option<Capacity>, StoreError> {
    let snapshot = Snapshot::read(store)?;
    let pool = snapshot.fleet.pools.get(POOL);
    let mut sizes = pool
        .into_iter()
        .flat_map(|pool| pool.with_role(Role::Worker));
    Ok(sizes.next().map(|(_, member)| member.capacity))
}

async fn resize(
    sim: &Simulator,
    store: &dyn Store,
    cores: SizeChange<u32>,
) -> Result<(), StoreError> {
    let Ok(pool) = POOL.parse::<PoolName>() else {
        return Ok(());
    };
    let request = Request::Resize(Resize {
        pool,
        cores: Some(cores),
        memory: None,
        add: std::collections::BTreeSet::new(),
        remove: std::collections::BTreeSet::new(),
        shrink: true,
        accept_less: false,
        if_blocked: IfBlocked::Revert,
    });
    let snapshot = Snapshot::read(store)?;
    let site = snapshot
        .captain
        .as_ref()
        .map_or_else(Site::default, ControllerStatus::site);
    let planned = plan(
        &snapshot.fleet,
        &snapshot.observed,
        &request,
        sim.clock.now(),
        &site,
    );
    match planned {
        Ok(plan) if !plan.is_empty() => confirm(sim, store, plan).await,
        // The pool is busy or there is no spare server. Try again next time.
        _ => Ok(()),
    }
}

/// Confirms a plan and waits for its run to end.
async fn confirm(sim: &Simulator, store: &dyn Store, plan: Plan) -> Result<(), StoreError> {
    let typed = match &plan.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { name, .. } => Some(name.clone()),
    };
    let command = Command {
        by: OPERATOR.to_owned(),
        at: sim.clock.now(),
        kind: CommandKind::Confirm {
            plan: Box::new(plan),
            typed,
        },
        result: None,
    };
    let name = command.submit(store)?;
    loop {
        sim.clock.sleep(Duration::from_secs(1)).await;
        let snapshot = Snapshot::read(store)?;
        let answer = snapshot
            .commands
            .get(&name)
            .and_then(|command| command.result.clone());
        let run = match answer {
            Some(CommandResult::Run(run)) => snapshot.runs.get(&run),
            Some(_) => return Ok(()),
            None => continue,
        };
        if run.is_some_and(|run| !run.is_open()) {
            return Ok(());
        }
    }
}

/// Occasionally powers a spare server off and on.
async fn power_cycle_spares(sim: &Simulator, store: &dyn Store, mut prng: Prng) {
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(45, 100)))
            .await;
        let Ok(spare) = spare(sim, store) else {
            return;
        };
        let chosen = spare.get(usize::try_from(prng.below(spare.len() as u64)).unwrap_or(0));
        if let Some(server) = chosen {
            sim.power_off(server);
            sim.clock
                .sleep(Duration::from_secs(prng.between(15, 40)))
                .await;
            sim.power_on(server);
        }
    }
}

/// Returns the powered-on servers that are in no pool or run.
fn spare(sim: &Simulator, store: &dyn Store) -> Result<Vec<ServerName>, StoreError> {
    let fleet = Snapshot::read(store)?.fleet;
    let free = fleet.servers.keys().filter(|server| {
        fleet.pool_of(server).is_none()
            && !fleet.busy.contains_key(*server)
            && sim.machine(server, |machine| machine.power) == Some(true)
    });
    Ok(free.cloned().collect())
}

/// Randomly scales a Deployment up and down.
async fn vary_load(sim: &Simulator, mut prng: Prng) {
    // Bounded, so that the pool never fills up.
    let mut extra_pods = 0;
    loop {
        sim.clock
            .sleep(Duration::from_secs(prng.between(6, 15)))
            .await;
        let more = extra_pods == 0 || extra_pods < 3 && prng.chance(50);
        extra_pods += if more { 1 } else { -1 };
        sim.cluster("web", |cluster| {
            let each = cluster
                .pods
                .iter()
                .find(|pod| pod.workload == "shop/frontend")
                .map(|pod| pod.millicores);
            match each {
                Some(each) if more => {
                    cluster.add_pod(
                        "shop/frontend",
                        PodController::Deployment,
                        each,
                        Bytes(1 << 30),
                    );
                }
                _ => cluster.scale_down("shop/frontend", 4),
            }
        });
    }
}
