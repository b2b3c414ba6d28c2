//! Drains that start a Deployment's new pod before they evict its only one.

use std::time::Duration;

use pooldeck_fixtures::sampling::is_exhaustive;
use pooldeck_model::{RunId, ServerName};
use pooldeck_planner::ops::{Request, Resize};
use pooldeck_state::{run::Outcome, store::command::CommandKind};
use tokio::time::sleep;

use super::{
    patching::configure,
    results::{POOL, reboot, remove_image, site_with_replicas},
};
use crate::support::{automation::sleep_minutes, site::TestSite};

const PAGE: &str = "shop/page";

fn remove(server: &ServerName) -> Request {
    let request = Resize {
        remove: [server.clone()].into(),
        ..Resize::unchanged(POOL.parse().unwrap())
    };
    request.into()
}

/// Returns how many pods of the Deployment are Ready, and how many are not terminating.
fn pods(site: &TestSite) -> (usize, usize) {
    let now = site.sim.clock.now();
    site.sim
        .cluster(POOL, |cluster| {
            let own = || {
                let running = cluster
                    .pods
                    .iter()
                    .filter(|pod| pod.terminates_at.is_none());
                running.filter(|pod| pod.workload == PAGE)
            };
            let ready = own().filter(|pod| cluster.is_ready(pod, now));
            (ready.count(), own().count())
        })
        .unwrap()
}

fn has_released_pod(site: &TestSite) -> bool {
    site.sim
        .cluster(POOL, |cluster| !cluster.released_pods().is_empty())
        .unwrap()
}

async fn await_release(site: &TestSite) {
    for _ in 0..6000 {
        if has_released_pod(site) {
            return;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("no pod was released");
}

/// Returns the outcome of a run, and whether the Deployment had a Ready pod throughout.
async fn watch(site: &TestSite, run: RunId) -> (Outcome, bool) {
    let mut stayed_up = true;
    let sample = async {
        loop {
            stayed_up &= pods(site).0 > 0;
            sleep(Duration::from_millis(50)).await;
        }
    };
    let outcome = tokio::select! {
        outcome = site.wait_for_outcome(run) => outcome,
        never = sample => never,
    };
    (outcome, stayed_up)
}

#[tokio::test(start_paused = true)]
async fn only_pod_stays_up_through_a_rolling_reboot_unless_the_pool_opts_out() {
    for replaces_first in [true, false] {
        let (site, workers) = site_with_replicas(1);
        site.captain();
        sleep_minutes(1).await;
        configure(&site, |settings| {
            settings.replace_first = Some(replaces_first);
        })
        .await;

        let run = site.start(reboot(&workers)).await;
        assert_eq!(
            watch(&site, run).await,
            (Outcome::Succeeded, replaces_first)
        );
        assert_eq!(pods(&site), (1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn budget_of_one_pod_does_not_block_a_removal() {
    let (site, workers) = site_with_replicas(1);
    site.sim
        .cluster(POOL, |cluster| cluster.budgets.insert(PAGE.to_owned(), 1));
    site.captain();
    sleep_minutes(1).await;

    let run = site.start(remove(&workers[0])).await;
    assert_eq!(site.run(run).plan().summary.pods.protected().count(), 0);
    assert_eq!(watch(&site, run).await, (Outcome::Succeeded, true));
}

#[tokio::test(start_paused = true)]
async fn no_interruption_leaves_an_extra_pod_or_an_outage() {
    // The new pod is Ready after 0.9 seconds, and the old one is gone after less than five.
    let delays = if is_exhaustive() { 0..5000 } else { 450..451 };
    for millis in delays.step_by(450) {
        for (crashes, cancels) in [(false, true), (true, false), (true, true)] {
            let (site, workers) = site_with_replicas(1);
            let captain = site.captain();
            sleep_minutes(1).await;
            let run = site.start(remove(&workers[0])).await;
            await_release(&site).await;
            sleep(Duration::from_millis(millis)).await;

            if crashes {
                captain.abort();
                site.captain();
            }
            if cancels {
                site.submit(CommandKind::Cancel(run)).await;
            }

            let (outcome, stayed_up) = watch(&site, run).await;
            let case = format!("{millis} ms, crash {crashes}, cancel {cancels}: {outcome:?}");
            assert!(stayed_up && !has_released_pod(&site), "{case}");
            assert_eq!(pods(&site), (1, 1), "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_restores_the_pod_on_a_node_that_an_operator_had_cordoned() {
    let (site, workers) = site_with_replicas(1);
    let node = workers[0].to_string();
    site.sim.cluster(POOL, |cluster| {
        cluster.nodes.get_mut(&node).unwrap().unschedulable = true;
    });
    site.captain();
    sleep_minutes(1).await;
    remove_image(&site);

    let run = site.start(remove(&workers[0])).await;
    await_release(&site).await;
    site.submit(CommandKind::Cancel(run)).await;

    assert_eq!(watch(&site, run).await, (Outcome::Cancelled, true));
    assert!(!has_released_pod(&site));
    assert!(
        site.sim
            .cluster(POOL, |cluster| cluster.nodes[&node].unschedulable)
            .unwrap()
    );
}

#[tokio::test(start_paused = true)]
async fn failing_replacement_stops_the_run_without_an_outage() {
    let (site, workers) = site_with_replicas(1);
    site.captain();
    sleep_minutes(1).await;
    remove_image(&site);

    let run = site.start(reboot(&workers[..1])).await;
    site.wait_until("the drain stops", |snapshot| {
        snapshot.runs[&run].needs_operator().then_some(())
    })
    .await;
    let reason = site.run(run).waiting[&workers[0]].to_string();
    assert!(reason.contains("cannot pull its image"), "{reason}");
    assert!(!has_released_pod(&site));
    assert_eq!(pods(&site), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn paused_drain_raises_an_alert_for_its_released_pod() {
    const ALERT: &str = "web/released-pod";

    let (site, workers) = site_with_replicas(1);
    site.captain();
    sleep_minutes(1).await;
    remove_image(&site);

    let run = site.start(remove(&workers[0])).await;
    await_release(&site).await;
    sleep(Duration::from_secs(5)).await;
    assert!(!site.has_alert(ALERT));

    site.submit(CommandKind::Pause(run)).await;
    site.wait_until("the alert", |_| site.has_alert(ALERT).then_some(()))
        .await;
    site.submit(CommandKind::Cancel(run)).await;
    site.wait_for_outcome(run).await;
    assert!(!has_released_pod(&site));
}
