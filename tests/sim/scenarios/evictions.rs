//! How a drain treats each kind of workload, also while its writes fail.

use pooldeck_fixtures::sampling::sample;
use pooldeck_model::{Bytes, ServerName};
use pooldeck_planner::ops::{Request, Resize};
use pooldeck_sim::{
    ApiFault,
    cluster::{PodController, SimVolume},
};
use pooldeck_state::run::Outcome;

use super::results::{POOL, reboot, site_with_replicas};
use crate::support::{automation::sleep_minutes, site::TestSite};

const WORKLOAD: &str = "shop/page";

/// Returns a site whose first worker has all pods of [`WORKLOAD`].
async fn start(
    owner: PodController,
    pods: usize,
    volume: Option<SimVolume>,
) -> (TestSite, ServerName) {
    let (site, workers) = site_with_replicas(0);
    let now = site.sim.clock.now();
    site.sim.cluster(POOL, |cluster| {
        for _ in 0..pods {
            let pod = cluster.add_pod(WORKLOAD, owner, 10, Bytes(1 << 20));
            pod.node = Some(workers[0].to_string());
            pod.ready_at = now;
            pod.volume.clone_from(&volume);
        }
    });

    site.captain();
    sleep_minutes(1).await;
    (site, workers[0].clone())
}

fn remove(server: &ServerName) -> Request {
    Request::Resize(Resize {
        remove: [server.clone()].into(),
        ..Resize::unchanged(POOL.parse().unwrap())
    })
}

fn ready_pods(site: &TestSite) -> usize {
    let now = site.sim.clock.now();
    let counts = site
        .sim
        .cluster(POOL, |cluster| cluster.ready_count(WORKLOAD, now));
    counts.unwrap().0
}

/// The invariants check the pace of the evictions.
#[tokio::test(start_paused = true)]
async fn replicas_move_one_at_a_time_despite_conflicts_and_lost_responses() {
    for owner in sample(1, [PodController::Deployment, PodController::StatefulSet]) {
        for fault in [
            None,
            Some(ApiFault::Conflicts),
            Some(ApiFault::LosesResponses),
        ] {
            let volume = (owner == PodController::StatefulSet).then_some(SimVolume::Network);
            let (site, server) = start(owner, 3, volume).await;
            let run = site.start(remove(&server)).await;

            site.sim.set_api_fault(POOL, fault);
            sleep_minutes(1).await;
            site.sim.set_api_fault(POOL, None);

            site.expect_success(run).await;
            assert_eq!(ready_pods(&site), 3, "{owner:?} {fault:?}");
            site.assert_consistent();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_that_is_briefly_ready_does_not_release_the_last_replica() {
    let (site, server) = start(PodController::Deployment, 2, None).await;
    let now = site.sim.clock.now();
    site.sim.cluster(POOL, |cluster| {
        cluster.crashing.insert(WORKLOAD.to_owned(), now)
    });

    let run = site.start(remove(&server)).await;
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(reason.contains("keeps crashing"), "{reason}");
    assert_eq!(ready_pods(&site), 1);
}

#[tokio::test(start_paused = true)]
async fn pod_with_a_local_volume_returns_with_its_node() {
    let (site, server) = start(PodController::StatefulSet, 1, None).await;
    site.sim.cluster(POOL, |cluster| {
        let pod = cluster.pods.iter_mut().find(|pod| pod.workload == WORKLOAD);
        pod.unwrap().volume = Some(SimVolume::Local(server.to_string()));
    });
    sleep_minutes(1).await;

    let run = site.start(reboot(&[server])).await;
    site.expect_success(run).await;
    assert_eq!(ready_pods(&site), 1);
}

#[tokio::test(start_paused = true)]
async fn run_is_degraded_only_if_an_evicted_job_has_no_retries() {
    for backoff_limit in [0, 1] {
        let (site, server) = start(PodController::Job, 1, None).await;
        site.sim.cluster(POOL, |cluster| {
            cluster.jobs.get_mut(WORKLOAD).unwrap().backoff_limit = backoff_limit;
        });

        let run = site.start(reboot(&[server])).await;
        match site.wait_for_outcome(run).await {
            Outcome::Succeeded => assert_eq!(backoff_limit, 1),
            Outcome::Degraded(error) if backoff_limit == 0 => {
                assert!(
                    error.to_string().contains("BackoffLimitExceeded"),
                    "{error}"
                );
            }
            outcome => panic!("{backoff_limit}: {outcome:?}"),
        }
    }
}
