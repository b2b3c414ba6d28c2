
use std::time::Duration;

use pooldeck::{
    fleet::{Bytes, PoolName},
    sim::{cluster::PodController, prng::Prng},
};
use tokio::time::sleep;

use crate::{history::Simulation, strikes::random_index};

/// Creates pods at random times, so that they are missing from previews. Most are unmanaged or have
/// local data.
pub async fn create_pods(sim: &Simulation, mut prng: Prng) {
    for number in 0..prng.below(3) {
        sleep(Duration::from_millis(prng.between(100, 15_000))).await;
        let pools: Vec<PoolName> = sim
            .site
            .store
            .with(|it| it.fleet.pools.keys().cloned().collect());
        let Some(pool) = pools.get(random_index(&mut prng, pools.len())) else {
            continue;
        };
        let (bare, local) = (prng.chance(50), prng.chance(50));
        let owner = if bare { PodController::None } else { PodController::Deployment };
        sim.site.rack.cluster(pool.as_str(), |cluster| {
            let set = format!("ci/job{number}");
            cluster.add_pod(&set, owner, 50, Bytes(32 << 20)).local = local;
        });
        sim.trace(|| {
            format!("new pod in {pool}, unmanaged: {bare}, local data: {local}")
        });
    }
}
